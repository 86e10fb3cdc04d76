"""Runs the groups of Kafka's consumers on the event loop's clock, and keeps native consumers out of them.

A Kafka group spans topics, while a group of the store belongs to one queue. So a group id stands for the groups of its
name in all queues, which hold its offsets, and for its members, which all use one protocol.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

from openmessaging.broker.entry import Entry, MarkGroup, PutMembers
from openmessaging.broker.group import Group
from openmessaging.broker.kafka import group_expiry
from openmessaging.broker.kafka.membership.classic import ClassicGroup
from openmessaging.broker.kafka.membership.consumer import ConsumerGroup, ShareGroup
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka.idle_groups import IdleGroups
from openmessaging.server.kafka.names import group_id_of, group_name
from openmessaging.server.kafka.share_sessions import ShareSessions
from openmessaging.server.kafka.topics import Topics

logger = logging.getLogger("openmessaging.server")
CONSUMER = "consumer"
"""The protocol type of consumers. Others, such as Connect's workers, use groups too."""
AnyGroup = ClassicGroup | ConsumerGroup
_KINDS: dict[str, type[AnyGroup]] = {each.kind: each for each in (ClassicGroup, ConsumerGroup, ShareGroup)}


class Coordinator:
    """The groups of one store, by group id."""

    def __init__(self, topics: Topics, offsets_retention: float | None = None) -> None:
        self.topics = topics
        self._runner = topics.runner
        self._loop = asyncio.get_running_loop()
        self.now = self._loop.time
        self.groups: dict[str, AnyGroup] = {}
        self.shares = ShareSessions(topics)
        self.idle = IdleGroups(topics, offsets_retention, lambda: map(group_name, self.groups))
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._subscribed: dict[str, frozenset[str]] = {}
        for group_id, stored in topics.engine.memberships.items():
            kind = next(kind for name, kind in _KINDS.items() if name in stored)
            self._track(group_id, kind.restored(self.now(), stored))

    def group(self, group_id: str) -> AnyGroup:
        """A group of any type, to look at; an empty one if it is unknown."""
        return self.groups.get(group_id) or ClassicGroup()

    def typed[G: AnyGroup](self, group_id: str, kind: type[G]) -> G:
        """Get or create a group of a given type. Raises KafkaError while its members use another protocol."""
        group = self.groups.get(group_id) or kind()
        if not isinstance(group, kind) or group.kind != kind.kind:
            code = Error.INCONSISTENT_GROUP_PROTOCOL if kind is ClassicGroup else Error.GROUP_ID_NOT_FOUND
            step = "Stop them before you change the protocol, or use another group"
            raise KafkaError(code, f"the group {group_id!r} has members of the {group.kind} protocol. {step}")
        return group

    def ids(self) -> list[str]:
        """The ids for which `find` may have a group, sorted."""
        return sorted({*self.groups, *map(group_id_of, list(self._runner.engine.groups_by_name))})

    def find(self, group_id: str) -> tuple[AnyGroup | None, list[str]]:
        """A group with members or offsets, and its queues. An empty one has the type that it had last."""
        group, stored = self.groups.get(group_id), self.stored(group_id)
        if group is None and stored:
            group = _KINDS[stored[-1].kafka_type or ClassicGroup.kind]()
        return group, [*self.subscribed(group_id), *(each.queue.name for each in stored)]

    def subscribed(self, group_id: str) -> frozenset[str]:
        """The queues that a group's members subscribe to."""
        return self._subscribed.get(group_id, frozenset())

    def stored(self, group_id: str) -> list[Group]:
        """The store's groups of a group id, without those of routes and broadcasts."""
        try:
            found = list(self._runner.engine.groups_by_name.get(group_name(group_id), {}).values())
        except KafkaError:  # no group has so long a name
            return []
        return [group for group in found if not (group.is_route or group.config.broadcast)]

    def _stored_in(self, queue: str, group_id: str) -> Group | None:
        found = self._runner.engine.queues.get(queue)
        return None if found is None else found.groups.get(group_name(group_id))

    def check_may_commit(self, queue: str, group_id: str, refusal: Error) -> None:
        """Raises KafkaError if offsets would take messages from a share group or from native consumers."""
        if (group := self._stored_in(queue, group_id)) is not None and group.kafka_type == ShareGroup.kind:
            raise KafkaError(refusal, f"{group_id!r} is a share group of {queue}. Delete it, or use another group")
        self.check_no_natives(queue, group_id, refusal)

    def check_no_natives(self, queue: str, group_id: str, refusal: Error) -> None:
        """Raises KafkaError while native consumers of a group wait for messages or hold some."""
        if (group := self._stored_in(queue, group_id)) is None:
            return
        if group.is_route or group.id in self._runner.receivers.waiting or any(each.leases for each in group.cursors):
            reason = f"the group {group.name} of {queue} has native consumers. Stop them first, or use another group"
            raise KafkaError(refusal, reason)

    @contextmanager
    def changing[G: AnyGroup](self, group_id: str, kind: type[G]) -> Iterator[G]:
        """A group whose members may change. The changes are stored, and it is forgotten once it has no members."""
        group_name(group_id)  # refuses an id that is too long, before anything changes
        group, queues = self.typed(group_id, kind), self.subscribed(group_id)
        try:
            yield group
        finally:
            self._track(group_id, group)
            self._store(group_id, group, queues)

    def _track(self, group_id: str, group: AnyGroup) -> None:
        name, before = group_name(group_id), self._subscribed.pop(group_id, frozenset())
        after = frozenset(group.members.subscribers)
        self._runner.assigned.difference_update([(queue, name) for queue in before - after])
        if not isinstance(group, ShareGroup):  # native consumers can take part in that
            self._runner.assigned.update([(queue, name) for queue in after - before])
        if (timer := self._timers.pop(group_id, None)) is not None:
            timer.cancel()
        if (deadline := group.next_deadline()) == inf:
            self.groups.pop(group_id, None)
        else:
            self.idle.used(name)
            self.groups[group_id], self._subscribed[group_id] = group, after
            self._timers[group_id] = self._loop.call_at(deadline + 0.001, self._expire, group_id)

    def _store(self, group_id: str, group: AnyGroup, queues: frozenset[str]) -> None:
        def write(changes: dict[str, bytes | None]) -> None:
            left = [self._stored_in(queue, group_id) for queue in sorted(queues - self.subscribed(group_id))]
            marks = [MarkGroup(each.id, group.kind) for each in left if each is not None]
            notes = [note for each in self.stored(group_id) for note in group_expiry.used(self.topics.engine, each)]
            self.topics.change(None, lambda _, now_ms: Entry(now_ms, [*marks, *notes, PutMembers(group_id, changes)]))

        group.save(self.topics.engine.memberships.get(group_id, {}), write)

    def _expire(self, group_id: str) -> None:
        # If it cannot be stored, it is with the group's next change, or the member times out again after a restart.
        with suppress(OMSRuntimeException, KafkaError), self.changing(group_id, type(self.group(group_id))) as group:
            for member in group.expire(self.now()):
                logger.info("Kafka group %r: the member %r timed out and was removed", group_id, member.id)

    def close(self) -> None:
        """Forget all members."""
        self.idle.close()
        for timer in self._timers.values():
            timer.cancel()
        self._runner.assigned.clear()
