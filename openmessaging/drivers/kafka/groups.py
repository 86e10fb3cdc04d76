"""Kafka consumer groups: one id across all queues, with a committed offset and metadata per partition."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from openmessaging.drivers.kafka.failures import is_retriable, translate_error
from openmessaging.drivers.kafka.offsets import decode_metadata
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.topics import NAMING, Topic, Topics, awaited, native_name
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.destination import split_name
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import GroupConfig, GroupInfo
from openmessaging.system.threads import in_thread

T = TypeVar("T")
BROADCAST = "oms-broadcast-"
"""The prefix of broadcast groups, which commit no offsets."""
_COUNTED = 100
"""Up to this lag, a partition's messages are read for an exact count."""
_MAX_CONCURRENT = 32
"""The limit of concurrent group clients, which mostly wait for coordinators."""
_CACHE_TTL = 30.0
"""How long a group's topics are cached, in seconds."""
_REQUEST_TIMEOUT = 2.0
"""The timeout of one request for committed offsets, in seconds."""


class Groups:
    """Consumer group administration.

    Offsets are read and committed by a consumer that has the group's id but never joins, because librdkafka's admin
    client crashes (SIGSEGV, 2.16.0) while a coordinator is moving:
    https://github.com/confluentinc/librdkafka/issues/5040.
    """

    def __init__(
        self, settings: Mapping[str, Any], admin: AdminClient, topics: Topics, reader: Reader, timeout: float
    ) -> None:
        self._settings = settings
        self._admin = admin
        self._reader = reader
        self._topics = topics
        self._timeout = timeout
        self._room = asyncio.Semaphore(_MAX_CONCURRENT)
        self._queues: dict[str, tuple[float, set[str]]] = {}
        """Group -> (cache expiry, topics)."""

    async def _ask(self, group: str, work: Callable[[Consumer], T]) -> T:
        """Run `work` with a client for the group, retrying while the coordinator is not ready."""

        def ask() -> T:
            client = Consumer({**self._settings, "group.id": NAMING.group(group), "enable.auto.commit": False})
            try:
                until = time.monotonic() + self._timeout
                while True:
                    try:
                        return work(client)
                    except KafkaException as failure:
                        if not is_retriable(failure.args[0]) or time.monotonic() > until:
                            raise
                        time.sleep(0.05)
            finally:
                client.close()

        try:
            async with self._room:
                return await in_thread(ask)
        except KafkaException as failure:
            raise translate_error(failure, f"group {group}") from failure

    async def committed(self, groups: Sequence[str], topic: Topic | None = None) -> list[list[TopicPartition]]:
        """Each group's committed offsets for one topic or all; an empty list for an unknown group."""
        if topic is None:
            positions = await self._topics.all_partitions() if groups else []
        else:
            positions = [TopicPartition(topic.native, at) for at in range(topic.partitions)]

        def ask(client: Consumer) -> list[TopicPartition]:
            return [each for each in committed(client, positions) if each.offset >= 0]

        return await asyncio.gather(*[self._ask(group, ask) for group in groups])

    async def commit(self, group: str, positions: Sequence[TopicPartition]) -> None:
        """Set offsets of a group without members. Raises 1400 where it has some."""

        def move(client: Consumer) -> None:
            for each in client.commit(offsets=list(positions), asynchronous=False) or ():
                if each.error is not None:
                    raise KafkaException(each.error)

        self._queues.pop(group, None)
        try:
            await self._ask(group, move)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER:
                raise
            step = "Stop them first: Kafka moves only groups without consumers"
            raise error(1400, f"group {group!r} has consumers", next_step=step) from failure

    async def positions(self, queue: str, to: str | Sequence[int | None]) -> dict[int, int]:
        """Resolve a position to an offset per partition. Raises 1418 for an invalid position."""
        topic = await self._topics.find(queue)
        spans = await self._topics.offsets(queue, topic.partitions)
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
            raise error(1418, f"{to!r} is not a valid position", next_step=step, field="position")
        wanted = [
            (TopicPartition(topic.native, at), OffsetSpec.for_timestamp(max(value, 0))) for at in range(len(spans))
        ]
        found = await self._topics.list_offsets(wanted)
        return {at: offset if offset >= 0 else spans[at][1] for at, offset in enumerate(found)}

    async def names(self) -> list[str]:
        """The sorted names of all groups whose ids are valid encodings."""
        found = await awaited(self._admin.list_consumer_groups(request_timeout=self._timeout), "groups")
        names = [_plain(each.group_id) for each in found.valid if not each.group_id.startswith(BROADCAST)]
        return sorted(name for name in names if name is not None)

    async def readers(self, queue: str) -> list[str]:
        """The groups with offsets for a queue. Cached, because the lookup needs a client per group."""
        names, now = await self.names(), time.monotonic()
        self._queues = {name: known for name, known in self._queues.items() if name in names and known[0] > now}
        fresh = [name for name in names if name not in self._queues]
        for name, positions in zip(fresh, await self.committed(fresh), strict=True):
            self._queues[name] = (now + _CACHE_TTL, {each.topic for each in positions})
        native = native_name(queue)
        return [name for name in names if name in self._queues and native in self._queues[name][1]]

    async def list(self, queue: str | None) -> list[GroupInfo]:
        """All groups with offsets, one per queue that they read."""
        infos: list[GroupInfo] = []
        names = await self.names() if queue is None else await self.readers(queue)
        topic = await self._topics.find(queue) if queue is not None and names else None
        for name, positions in zip(names, await self.committed(names, topic), strict=True):
            for native in sorted({each.topic for each in positions}):
                full = NAMING.full(native)
                if full is not None and full[1] is None:
                    infos.append(await self._info(full[0], name, positions))
        return infos

    async def describe(self, queue: str, group: str) -> GroupInfo:
        """One group. Raises 1404."""
        [positions] = await self.committed([group], await self._topics.find(queue))
        if not positions:
            step = "List the groups; one that has settled nothing yet is not known"
            raise error(1404, f"group {group!r} of {queue!r} does not exist", next_step=step)
        return await self._info(queue, group, positions)

    async def _info(self, queue: str, group: str, positions: Sequence[TopicPartition]) -> GroupInfo:
        topic = await self._topics.find(queue)
        spans = await self._topics.offsets(queue, topic.partitions)
        mine = {each.partition: each for each in positions if each.topic == topic.native}
        floors: list[int] = []
        lag = retrying = 0
        for at, span in enumerate(spans):
            place = mine.get(at) or TopicPartition(topic.native, at, span[0])
            floors.append(_within(place.offset, span))
            _, settled, attempts = decode_metadata(place.offset, place.metadata)
            lag += await self._left(queue, at, floors[at], span[1], settled)
            retrying += len(attempts)
        return GroupInfo(
            group,
            queue,
            lag,
            in_flight=0,
            retrying=retrying,
            floors=floors,
            dead_letter_queue=queue_of(queue, group),
            oldest_ms=None,
            config=GroupConfig(),
        )

    async def _left(self, queue: str, partition: int, floor: int, end: int, settled: set[int]) -> int:
        """The number of unsettled messages. A small lag is counted by reading, because transaction markers would look
        like unconsumed messages."""
        if not floor < end:
            return 0
        if end - floor > _COUNTED:
            return end - floor - len([offset for offset in settled if floor <= offset < end])
        return len(set(await self._reader.offsets(queue, partition, floor, _COUNTED)) - settled)

    async def delete(self, queue: str, group: str) -> None:
        """Delete a group. Raises 1404; 1400 where it has consumers, or offsets of other queues, which Kafka's client
        deletes only together."""
        await self.describe(queue, group)
        [positions] = await self.committed([group])
        others = {each.topic for each in positions} - {native_name(queue)}
        if others:
            step = "Delete it with Kafka's own tools, which can leave the others"
            raise error(1400, f"group {group!r} also reads {', '.join(sorted(others))}", next_step=step)
        native = NAMING.group(group)
        await awaited(self._admin.delete_consumer_groups([native], request_timeout=self._timeout)[native], group)


def _plain(native: str) -> str | None:
    """Decode a Kafka group id; None if it is not a valid encoding."""
    found = NAMING.full(native)
    if found is None:
        return None
    name = split_name(found[0])[1]
    return name if NAMING.group(name) == native else None


def _within(offset: int, span: tuple[int, int]) -> int:
    return min(max(offset, span[0]), span[1])


def committed(client: Consumer, positions: Sequence[TopicPartition]) -> list[TopicPartition]:
    """Fetch a group's committed offsets with a short timeout, because the client may not notice that the coordinator is
    back.

    Raises KafkaException, also if one of the partitions has a retriable error.
    """
    found: list[TopicPartition] = client.committed(list(positions), _REQUEST_TIMEOUT)
    for each in found:
        if each.error is not None and is_retriable(each.error):
            raise KafkaException(each.error)
    return found
