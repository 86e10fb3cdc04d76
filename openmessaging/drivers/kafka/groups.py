"""Kafka consumer groups: one id across all queues, with a committed offset and metadata per partition."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec

from openmessaging.drivers.kafka import overflow
from openmessaging.drivers.kafka.clients import Consumer
from openmessaging.drivers.kafka.failures import is_retriable, kafka_code, translate_error
from openmessaging.drivers.kafka.login import blame_login, native_settings
from openmessaging.drivers.kafka.progress import NOTHING_OPEN, Progress, decode_metadata, is_ours
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.survey import client_ids, survey
from openmessaging.drivers.kafka.topics import NAMING, UNSEEN, Topic, Topics
from openmessaging.drivers.naming import Naming, in_use
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSTimeOutException,
    bad_argument,
    error,
)
from openmessaging.model.spi import GroupConfig, GroupInfo
from openmessaging.system.attempts import Attempts
from openmessaging.system.threads import in_thread

GROUP_NAMING = Naming(".", forbidden=r"\x00")
"""Kafka allows any group id, but librdkafka truncates it at a NUL."""
BROADCAST = "oms-broadcast-"
"""The prefix of broadcast groups, which commit no offsets."""
_FORBIDDEN = KafkaError.GROUP_AUTHORIZATION_FAILED
_COUNTED = 100
"""Up to this lag, a partition's messages are read for an exact count."""
_MAX_CONCURRENT = 32
"""The limit of concurrent group clients, which mostly wait for coordinators."""
_FEW = 8
"""The most consumer groups whose offsets are fetched with one client each. For more, `survey` starts a process."""
_CACHE_TTL = 30.0
"""How long a group's topics are cached, in seconds."""
_REQUEST_TIMEOUT = 2.0
"""The timeout of one request for committed offsets, in seconds."""


class Groups:
    """Consumer group administration.

    Offsets are read and committed by a consumer that has the group's id but never joins, because librdkafka's admin
    client crashes (SIGSEGV, 2.16.0) while a coordinator is moving:
    https://github.com/confluentinc/librdkafka/issues/5040.

    A read of `stable` offsets waits while a transaction has offsets pending in the group. Only calls that act on a
    group's offsets ask for that: otherwise one open transaction would hold up the description of every queue.
    """

    def __init__(
        self, settings: Mapping[str, Any], topics: Topics, reader: Reader, snapshots: overflow.Snapshots, timeout: float
    ) -> None:
        self._snapshots = snapshots
        self._settings = settings
        self._reader = reader
        self._topics = topics
        self._timeout = timeout
        self._room = asyncio.Semaphore(_MAX_CONCURRENT)
        self._queues: dict[str, tuple[float, set[str]]] = {}
        """Group -> (cache expiry, topics)."""
        self._surveying = asyncio.Lock()
        self._outdated: set[str] = set()
        """The groups whose offsets this driver has set since `_queues` was last refreshed."""

    async def _ask[T](
        self, group: str, work: Callable[[Consumer], T], patience: float | None = None, *, stable: bool = False
    ) -> T:
        """Run `work` with a client for a group id, retrying while the coordinator is not ready."""
        isolation = "read_committed" if stable else "read_uncommitted"
        settings = {**self._settings, "group.id": group, "enable.auto.commit": False, "isolation.level": isolation}

        def ask() -> T:
            client = Consumer(settings)
            try:
                attempts = Attempts(self._timeout if patience is None else patience, longest=0.1)
                while True:
                    try:
                        return work(client)
                    except KafkaException as failure:
                        _raise_if_forbidden(client)
                        if not is_retriable(failure.args[0]) or not attempts.pause_thread():
                            raise
            finally:
                client.close()

        try:
            async with self._room:
                return await in_thread(ask)
        except KafkaException as failure:
            raise blame_login(translate_error(failure, f"group {group}"), settings) from failure

    async def id_of(self, group: str, topic: Topic) -> str:
        """The id in Kafka of a group that reads a topic."""

        async def exists(spelling: str) -> bool:
            try:
                return bool((await self.committed([spelling], topic))[0])
            except OMSRuntimeException as failure:
                if failure.code not in UNSEEN:
                    raise
                return False

        return await in_use(GROUP_NAMING.group_spellings(group), exists)

    async def is_forbidden(self, group: str) -> bool:
        """Whether the brokers deny the account access to a group. Raises OMSRuntimeException if none answers."""
        for spelling in GROUP_NAMING.group_spellings(group):
            try:
                await self._ask(spelling, lambda client: committed(client, [TopicPartition("oms-check", 0)]))
            except OMSRuntimeException as failure:
                if kafka_code(failure) == _FORBIDDEN:
                    continue
                cause = failure.__cause__
                if isinstance(cause, KafkaException) and (cause.args[0].code() < 0 or is_retriable(cause.args[0])):
                    raise  # negative codes are the client's own
            return False
        return True

    async def starts(self, group: str, topic: Topic, start: str) -> dict[int, int]:
        """Commit and return a group's start offsets for the partitions that have no committed offset.

        This library commits all partitions when it creates a group. So those beyond its commits were added later, and
        are read from their beginning. Other clients commit a partition only when they have read from it.

        An open transaction may outlast any call, so it is the member that waits for it. Nothing is committed then.
        """
        found, is_stable = await self._stable_or_last(group, topic)
        done = {each.partition for each in found}
        known = max(done) + 1 if any(is_ours(each.metadata) for each in found) else topic.partitions
        if done.issuperset(range(known)):
            return {}
        positions = await self.positions(topic, start)
        starts = {at: offset for at, offset in positions.items() if at < known and at not in done}
        try:
            if is_stable:
                await self.commit(group, topic, starts)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_REQUEST:  # the group has active members, so `starts` applies on assignment
                raise
        return starts

    async def _stable_or_last(self, group: str, topic: Topic) -> tuple[Sequence[TopicPartition], bool]:
        """A group's committed offsets, and whether it is known that no open transaction has others."""
        [found] = await self.committed([group], topic)
        if len(found) < topic.partitions:
            with suppress(OMSTimeOutException):
                return (await self.committed([group], topic, stable=True, patience=self._timeout / 3))[0], True
        return found, False

    async def committed(
        self, groups: Sequence[str], topic: Topic | None = None, *, stable: bool = False, patience: float | None = None
    ) -> list[list[TopicPartition]]:
        """Each group id's committed offsets for one topic or all; an empty list for an unknown group."""
        return await asyncio.gather(*map(await self._lookup(groups, topic, stable, patience), groups))

    async def _lookup(
        self, groups: Sequence[str], topic: Topic | None = None, stable: bool = False, patience: float | None = None
    ) -> Callable[[str], Awaitable[list[TopicPartition]]]:
        """A function that fetches a consumer group's committed offsets. Those of many groups are prefetched."""
        if topic is None:
            positions = await self._topics.all_partitions() if groups else []
        else:
            positions = [TopicPartition(topic.native, at) for at in range(topic.partitions)]
        wanted = {(each.topic, each.partition) for each in positions}
        known = {} if stable or len(groups) <= _FEW else await in_thread(self._survey, groups)

        async def offsets_of(group: str) -> list[TopicPartition]:
            if (found := known.get(group)) is None:
                found = await self._ask(group, lambda client: committed(client, positions), patience, stable=stable)
            return [each for each in found if each.offset >= 0 and (each.topic, each.partition) in wanted]

        return offsets_of

    def _survey(self, groups: Sequence[str]) -> dict[str, list[TopicPartition]]:
        return survey(native_settings(self._settings), groups, self._timeout)

    async def client_ids(self, group: str, topic: Topic) -> list[str]:
        """The client ids of a group's members that may read a topic, or none if they cannot be read."""
        return await in_thread(lambda: client_ids(native_settings(self._settings), group, topic.native, self._timeout))

    async def commit(self, group: str, topic: Topic, offsets: Mapping[int, int]) -> None:
        """Set the offsets of an inactive group. Raises `Code.BAD_REQUEST` if it has members."""
        positions = [TopicPartition(topic.native, at, offset, NOTHING_OPEN) for at, offset in offsets.items()]

        def move(client: Consumer) -> None:
            for each in client.commit(offsets=positions, asynchronous=False) or ():
                if each.error is not None:
                    raise KafkaException(each.error)

        try:
            await self._ask(group, move)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER:
                raise
            step = "Stop the consumers first: Kafka can seek a group only while it has none"
            raise error(Code.BAD_REQUEST, f"group {group!r} has consumers", next_step=step) from failure
        finally:
            self._outdated.add(group)

    async def positions(self, topic: Topic, to: str | Sequence[int | None]) -> dict[int, int]:
        """Resolve a position to an offset per partition. Raises `Code.BAD_PARAMETER` for an invalid position."""
        spans = await self._topics.offsets(topic)
        if not isinstance(to, str):
            return {at: _within(offset, spans[at]) for at, offset in enumerate(to) if offset is not None}
        kind, _, number = to.partition(":")
        if to in ("earliest", "latest"):
            return {at: span[to == "latest"] for at, span in enumerate(spans)}
        try:
            value = int(number)
        except ValueError:
            kind = ""
        if kind == "offset":
            return {at: _within(value, span) for at, span in enumerate(spans)}
        if kind != "ts":
            step = "Give `earliest`, `latest`, `offset:<n>` or `ts:<ms>`"
            raise bad_argument(f"{to!r} is not a valid position", next_step=step, field="position")
        wanted = [
            (TopicPartition(topic.native, at), OffsetSpec.for_timestamp(max(value, 0))) for at in range(len(spans))
        ]
        found = await self._topics.list_offsets(wanted)
        return {at: offset if offset >= 0 else spans[at][1] for at, offset in enumerate(found)}

    async def _ids(self) -> list[str]:
        listed = self._topics.admin.list_consumer_groups(request_timeout=self._timeout)
        found = await self._topics.awaited(listed, "groups")
        return sorted(
            each.group_id for each in found.valid if each.group_id and not each.group_id.startswith(BROADCAST)
        )

    async def _readers(self, topic: Topic) -> list[str]:
        """The ids of the groups with offsets for a topic. Cached, because the lookup needs a request per group."""
        async with self._surveying:  # concurrent callers use what the first has found
            ids, now = await self._ids(), time.monotonic()
            usable, self._outdated = set(ids) - self._outdated, set()
            self._queues = {each: known for each, known in self._queues.items() if each in usable and known[0] > now}
            topics = {each: known for each, (_, known) in self._queues.items()}
            fresh = [each for each in ids if each not in topics]
            offsets_of = await self._lookup(fresh)

            async def learn(group: str) -> None:
                topics[group] = {each.topic for each in await offsets_of(group)}
                self._queues[group] = time.monotonic() + _CACHE_TTL, topics[group]  # kept if the caller gives up

            await asyncio.gather(*map(learn, fresh))
        return [each for each in ids if topic.native in topics[each]]

    async def readers(self, topic: Topic) -> list[str]:
        """The names of the groups with offsets for a topic, sorted."""
        return sorted(set(map(GROUP_NAMING.group_of, await self._readers(topic))))

    async def list(self, queue: str | None) -> list[GroupInfo]:
        """All groups with offsets, one per queue that they read."""
        infos: list[GroupInfo] = []
        try:
            topic = None if queue is None else await self._topics.find(queue)
        except OMSDestinationException:
            return []
        ids = await self._ids() if topic is None else await self._readers(topic)
        for group, positions in zip(ids, await self.committed(ids, topic), strict=True):
            names = sorted(filter(None, {NAMING.queue_of(each.topic) for each in positions}))
            infos += [await self._info(topic or await self._topics.find(name), group, positions) for name in names]
        return infos

    async def find(self, group: str, topic: Topic) -> tuple[str, Sequence[TopicPartition]]:
        """A group's id and its offsets for a topic. Raises `Code.DESTINATION_NOT_FOUND`."""
        native = await self.id_of(group, topic)
        [positions] = await self.committed([native], topic)
        if not positions:
            step = "List the groups. Kafka knows a group only after it has settled a message"
            raise error(Code.DESTINATION_NOT_FOUND, f"group {group!r} of {topic.name!r} does not exist", next_step=step)
        return native, positions

    async def describe(self, queue: str, group: str) -> GroupInfo:
        """One group. Raises `Code.DESTINATION_NOT_FOUND`."""
        topic = await self._topics.find(queue)
        return await self._info(topic, *await self.find(group, topic))

    async def _info(self, topic: Topic, native: str, positions: Sequence[TopicPartition]) -> GroupInfo:
        spans = await self._topics.offsets(topic)
        mine = {each.partition: each for each in positions if each.topic == topic.native}
        group = GROUP_NAMING.group_of(native)
        floors: list[int] = []
        lag = retrying = 0
        for at, span in enumerate(spans):
            place = mine.get(at) or TopicPartition(topic.native, at, span[0])
            floors.append(_within(place.offset, span))
            progress = decode_metadata(place.offset, place.metadata)
            progress = await self._snapshots.complete(overflow.queue_of(topic.name, group), progress)
            lag += await self._left(topic, at, floors[at], span[1], progress)
            retrying += sum(offset >= place.offset and count > 0 for offset, count in progress.attempts.items())
        return GroupInfo(
            group,
            topic.name,
            lag,
            in_flight=0,
            retrying=retrying,
            floors=floors,
            dead_letter_queue=queue_of(topic.name, group),
            oldest_ms=None,
            config=GroupConfig(),
        )

    async def _left(self, topic: Topic, partition: int, floor: int, end: int, progress: Progress) -> int:
        """The number of unsettled messages. A small lag is counted by reading, because transaction markers would look
        like unconsumed messages."""
        if not floor < end:
            return 0
        if end - floor > _COUNTED or not topic.allows("READ"):
            return end - floor - sum(max(min(b, end) - max(a, floor), 0) for a, b in progress.settled)
        return sum(not progress.is_settled(at) for at in await self._reader.offsets(topic, partition, floor, _COUNTED))

    async def delete(self, queue: str, group: str) -> None:
        """Delete a group.

        Raises `Code.DESTINATION_NOT_FOUND`; `Code.BAD_REQUEST` if it has consumers, or also has offsets for other
        topics, since Kafka's client can only delete the whole group.
        """
        topic = await self._topics.find(queue)
        native, _ = await self.find(group, topic)
        [positions] = await self.committed([native], stable=True)
        others = {each.topic for each in positions} - {topic.native}
        if others:
            step = "Delete it with Kafka's own tools, which can keep its offsets for the other topics"
            raise error(Code.BAD_REQUEST, f"group {group!r} also reads {', '.join(sorted(others))}", next_step=step)
        deleted = self._topics.admin.delete_consumer_groups([native], request_timeout=self._timeout)
        await self._topics.awaited(deleted[native], group)


def _raise_if_forbidden(client: Consumer) -> None:
    """Raise the group authorization error, if there is one. Requests only time out in that case; the cause arrives by
    polling."""
    while (event := client.poll(0.0)) is not None:
        if (failure := event.error()) is not None and failure.code() == _FORBIDDEN:
            raise KafkaException(failure)


def _within(offset: int, span: tuple[int, int]) -> int:
    return min(max(offset, span[0]), span[1])


def committed(client: Consumer, positions: Sequence[TopicPartition]) -> list[TopicPartition]:
    """Fetch a group's committed offsets with a short timeout, because the client may not notice that the coordinator is
    back.

    Raises KafkaException, also if one of the partitions has a retriable error, or the group is forbidden.
    """
    found: list[TopicPartition] = client.committed(list(positions), _REQUEST_TIMEOUT)
    for each in found:
        if each.error is not None and (is_retriable(each.error) or each.error.code() == _FORBIDDEN):
            raise KafkaException(each.error)
    return found
