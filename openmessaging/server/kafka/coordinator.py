"""Runs the groups of Kafka's consumers on the event loop's clock, and keeps native consumers out of them.

A Kafka group spans topics, while a group of the store belongs to one queue. So a group id stands for the groups of its
name in all queues, which hold its offsets, and for one `AssignedGroup` while it has members.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

from openmessaging.broker.assignment import AssignedGroup
from openmessaging.broker.group import Group
from openmessaging.broker.runner import Runner
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka.names import group_id_of, group_name

logger = logging.getLogger("openmessaging.server")
CONSUMER = "consumer"
"""The protocol type of consumers. Others, such as Connect's workers, use groups too."""


class Coordinator:
    """The groups of one store, by group id."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._loop = asyncio.get_running_loop()
        self.now = self._loop.time
        self.groups: dict[str, AssignedGroup] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._subscribed: dict[str, frozenset[str]] = {}

    def group(self, group_id: str) -> AssignedGroup:
        """A group, to look at or for a heartbeat; an empty one if it is unknown."""
        return self.groups.get(group_id) or AssignedGroup()

    def subscribed(self, group_id: str) -> frozenset[str]:
        """The queues that a group's members subscribe to."""
        return self._subscribed.get(group_id, frozenset())

    def stored(self) -> dict[str, list[Group]]:
        """The store's groups by group id, without those of routes and broadcasts."""
        found: dict[str, list[Group]] = {}
        for group in list(self._runner.engine.groups.values()):
            if not (group.is_route or group.config.broadcast):
                found.setdefault(group_id_of(group.name), []).append(group)
        return found

    def check_no_natives(self, queue: str, group_id: str, refusal: Error) -> None:
        """Raises KafkaError while native consumers of a group wait for messages or hold some."""
        found = self._runner.engine.queues.get(queue)
        group = None if found is None else found.groups.get(group_name(group_id))
        if group is None:
            return
        if group.is_route or group.id in self._runner.receivers.waiting or any(each.leases for each in group.cursors):
            reason = f"the group {group.name} of {queue} has native consumers. Stop them first, or use another group"
            raise KafkaError(refusal, reason)

    @contextmanager
    def changing(self, group_id: str) -> Iterator[AssignedGroup]:
        """A group whose members may change. It is forgotten once it has none."""
        name = group_name(group_id)
        group = self.groups[group_id] = self.group(group_id)
        try:
            yield group
        finally:
            before = self._subscribed.pop(group_id, frozenset())
            after = frozenset[str]().union(*(each.queues for each in group.members.values()))
            self._runner.assigned.difference_update([(queue, name) for queue in before - after])
            self._runner.assigned.update([(queue, name) for queue in after - before])
            if (timer := self._timers.pop(group_id, None)) is not None:
                timer.cancel()
            if (deadline := group.next_deadline()) == inf:
                del self.groups[group_id]
            else:
                self._subscribed[group_id] = after
                self._timers[group_id] = self._loop.call_at(deadline + 0.001, self._expire, group_id)

    def _expire(self, group_id: str) -> None:
        with self.changing(group_id) as group:
            for member in group.expire(self.now()):
                logger.info("Kafka group %r: the member %r timed out and was removed", group_id, member.id)

    def close(self) -> None:
        """Forget all members."""
        for timer in self._timers.values():
            timer.cancel()
        self._runner.assigned.clear()
