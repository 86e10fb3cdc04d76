"""Reading partitions without a group: forwards, backwards and by timestamp."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Container, Sequence
from threading import Event
from typing import TYPE_CHECKING, Any

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from openmessaging.drivers.kafka.clients import Consumer
from openmessaging.drivers.kafka.codec import placement_of, to_records
from openmessaging.drivers.kafka.failures import IGNORED, is_retriable, translate_error
from openmessaging.drivers.kafka.login import blame_login
from openmessaging.drivers.kafka.topics import Topic
from openmessaging.drivers.mapping import consecutive, packed
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.system.attempts import Attempts
from openmessaging.system.threads import in_thread

if TYPE_CHECKING:
    from confluent_kafka import Message

_READ_TIMEOUT = 20.0
"""How long to wait for a message or the end of a partition, in seconds."""
_POLL_TIMEOUT = 0.1
"""The poll timeout in seconds; a read notices cancellation between polls."""
_MAX_CONCURRENT = 64
"""The limit of concurrent reads."""
_IDLE = 4
"""Clients kept for later reads."""
_STALE = (KafkaError._TRANSPORT, KafkaError._DESTROY_BROKER, KafkaError._UNKNOWN_PARTITION)
"""If a reused consumer fails with one of these errors, the read is tried once more with a new consumer.

Its connection may have closed, or its credentials may have changed, while it was idle. librdkafka reports
`_DESTROY_BROKER` when it has lost all connections and starts again from the bootstrap servers.
"""
_STEPS_BACK = (1, 16, 256, 4096, 65_536, 1 << 62)
"""How far `read_before` looks back: offsets may be missing, after compaction and behind transactions."""
_SAMPLE, _SAMPLE_EACH = 2_000, (10, 200)
"""The number of newest records sampled to detect a topic's partitioner: in total, and the range per partition."""
Position = tuple[str, int, int]
"""Topic, partition and offset."""


class Client:
    """A consumer without a group that reads one partition at a time; belongs to one thread at a time."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.consumer = Consumer(settings)
        self.position: Position | None = None
        """The next position to read, or None if unassigned."""

    def read(self, position: Position, maximum: int, waits: Callable[[], bool] = lambda: False) -> list[Message]:
        """Return messages from a position as soon as there are any. At the end of the partition, waits while `waits()`
        is true."""
        topic, partition, offset = position
        if self.position != position and not self._begin(position, waits):
            return []
        self.position = None
        found: list[Message] = []
        late, ended = time.monotonic() + _READ_TIMEOUT, False
        while len(found) < maximum:
            message = self.consumer.poll(0.0 if found else _POLL_TIMEOUT)
            failure = message.error() if message is not None else None
            if message is not None and failure is None:
                found.append(message)
                ended = False
                continue
            if failure is not None and failure.code() in IGNORED:
                continue
            if failure is not None and failure.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(failure)
            ended = ended or failure is not None
            if found or (ended and not waits()):
                break
            if not ended and time.monotonic() > late:
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT, f"{topic} [{partition}] cannot be read"))
        if ended:  # EOF is reported once per assignment, and the next read needs it too
            self.consumer.unassign()
        else:
            self.position = (topic, partition, (found[-1].offset() or offset) + 1)
        return found

    def _begin(self, position: Position, waits: Callable[[], bool]) -> bool:
        """Assign a position; returns False if the partition does not reach it in time."""
        topic, partition, offset = position
        attempts = Attempts(longest=_POLL_TIMEOUT)
        while True:
            low, high = self.consumer.get_watermark_offsets(TopicPartition(topic, partition), _READ_TIMEOUT)
            if offset < high or (offset == high and waits()):
                self.consumer.assign([TopicPartition(topic, partition, max(offset, low))])
                return True
            if not waits():
                return False
            attempts.pause_thread()

    def read_before(self, position: Position) -> Message | None:
        """The message before a position."""
        topic, partition, offset = position
        low, high = self.consumer.get_watermark_offsets(TopicPartition(topic, partition), _READ_TIMEOUT)
        offset = min(offset, high)
        for step in _STEPS_BACK:
            begin = max(offset - step, low)
            last: Message | None = None
            while begin < offset:
                found = self.read((topic, partition, begin), 500)
                before = [message for message in found if (message.offset() or 0) < offset]
                last = before[-1] if before else last
                if not before or len(before) < len(found):
                    break
                begin = (before[-1].offset() or 0) + 1
            if last is not None or offset - step <= low:
                return last
        return None

    def find_time(self, topic: str, partition: int, timestamp_ms: int) -> int:
        """The first offset at or after a time."""
        wanted = [TopicPartition(topic, partition, max(timestamp_ms, 0))]
        found = self.consumer.offsets_for_times(wanted, _READ_TIMEOUT)[0]
        if found.error is not None:
            raise KafkaException(found.error)
        if found.offset >= 0:
            return found.offset
        return self.consumer.get_watermark_offsets(TopicPartition(topic, partition), _READ_TIMEOUT)[1]

    def wait_for_markers(self, topic: str, partition: int, starts: Container[int]) -> None:
        """Wait while the last stable offset is one of `starts`, the first offsets of committed transactions."""
        attempts = Attempts(_READ_TIMEOUT, first=0.005, longest=0.02)
        while self.consumer.get_watermark_offsets(TopicPartition(topic, partition), _READ_TIMEOUT)[1] in starts:
            if not attempts.pause_thread():
                text = f"a committed transaction is still open in {topic} [{partition}]"
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT_QUEUE, text))


class Reader:
    """A pool with one client and thread per read, so that a waiting read or a deleted topic blocks no other."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = {
            **settings,
            "group.id": "oms-reader",  # never joined
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 20,  # delays the end-of-partition event
        }
        self._room = asyncio.Semaphore(_MAX_CONCURRENT)
        self._idle: list[Client] = []
        self._closed = False

    async def read(self, topic: Topic, partition: int, offset: int, maximum: int, wait: float) -> list[Delivery]:
        """Read messages from an offset."""
        position, until, gone = (topic.native, partition, offset), time.monotonic() + wait, Event()

        def waits() -> bool:
            return time.monotonic() < until and not gone.is_set() and not self._closed

        try:
            found = await self._run(lambda client: client.read(position, maximum, waits), position)
        finally:
            gone.set()
        return deliveries(topic.name, partition, found)

    async def read_before(self, topic: Topic, partition: int, offset: int) -> Delivery | None:
        """Read the message before an offset."""
        found = await self._run(lambda client: client.read_before((topic.native, partition, offset)))
        return deliveries(topic.name, partition, [found])[0] if found is not None else None

    async def find_time(self, topic: Topic, partition: int, timestamp_ms: int) -> int:
        """Find the first offset at or after a time."""
        return await self._run(lambda client: client.find_time(topic.native, partition, timestamp_ms))

    async def wait_for_markers(self, topic: Topic, partition: int, starts: Container[int]) -> None:
        """Wait until the committed transactions that begin at these offsets hold up no reader."""
        await self._run(lambda client: client.wait_for_markers(topic.native, partition, starts))

    async def offsets(self, topic: Topic, partition: int, offset: int, maximum: int) -> list[int]:
        """The offsets of actual messages from `offset` on, without transaction markers and compacted offsets."""
        position = (topic.native, partition, offset)
        return [message.offset() or 0 for message in await self._run(lambda client: client.read(position, maximum))]

    async def records(self, topic: Topic, partition: int, offset: int, maximum: int) -> dict[int, Record]:
        """Read up to `maximum` records from `offset` on, and return them by their offsets."""
        position = (topic.native, partition, offset)
        found = await self._run(lambda client: client.read(position, maximum), position)
        return {message.offset() or 0: record for message, record in zip(found, to_records(found), strict=True)}

    async def has(self, topic: Topic, partition: int, offset: int, timestamp_ms: int) -> bool:
        """Whether a partition has a record with this offset and timestamp."""
        found = await self._run(lambda client: client.read((topic.native, partition, offset), 1))
        return [(each.offset(), each.timestamp()[1]) for each in found] == [(offset, timestamp_ms)]

    async def placements(self, topic: Topic, spans: Sequence[tuple[int, int]]) -> list[tuple[int, bool]]:
        """Sample this library's newest keyed records: their times, and whether CRC-32C partitioned them. See
        `partitioners.in_use`."""
        depth = min(max(_SAMPLE // len(spans), _SAMPLE_EACH[0]), _SAMPLE_EACH[1])
        tails = {at: (max(end - depth, first), end) for at, (first, end) in enumerate(spans) if first < end}
        try:
            return await in_thread(self._sample, topic.native, tails) if tails else []
        except KafkaException as failure:
            raise translate_error(failure, topic.native) from failure

    def _sample(self, topic: str, tails: dict[int, tuple[int, int]]) -> list[tuple[int, bool]]:
        found: list[tuple[int, bool]] = []
        consumer = Consumer({**self._settings, "isolation.level": "read_uncommitted"})  # no transaction holds it up
        try:
            consumer.assign([TopicPartition(topic, at, first) for at, (first, _) in tails.items()])
            late = time.monotonic() + _READ_TIMEOUT
            while tails and time.monotonic() < late:
                if (message := consumer.poll(_POLL_TIMEOUT)) is None:
                    continue
                failure, at = message.error(), message.partition() or 0
                if failure is None and (placement := placement_of(message)) is not None:
                    found.append(placement)
                if failure is None or failure.code() == KafkaError._PARTITION_EOF:
                    if at in tails and (failure is not None or (message.offset() or 0) + 1 >= tails[at][1]):
                        del tails[at]
                elif failure.code() not in IGNORED and not is_retriable(failure):
                    raise KafkaException(failure)
        finally:
            consumer.close()
        if tails and not found:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT_QUEUE, "its newest records cannot be read"))
        return found

    async def _run[T](self, work: Callable[[Client], T], position: Position | None = None) -> T:
        try:
            async with self._room:
                return await in_thread(self._work, work, position)
        except KafkaException as failure:
            raise blame_login(translate_error(failure), self._settings) from failure

    def _work[T](self, work: Callable[[Client], T], position: Position | None) -> T:
        """Run `work` with a client that is already at the position, or else an idle or new one. Called in a thread."""
        idle = self._idle
        client = next((each for each in idle[:] if position is not None and each.position == position), None)
        try:
            if client is not None:
                idle.remove(client)
            else:
                client = idle.pop()
        except ValueError, IndexError:  # none, or another thread was quicker
            return self._work_with(Client(self._settings), work)

        try:
            return self._work_with(client, work)
        except KafkaException as failure:
            if failure.args[0].code() not in _STALE:
                raise
        return self._work_with(Client(self._settings), work)

    def _work_with[T](self, client: Client, work: Callable[[Client], T]) -> T:
        """Run `work`, and then keep the client for later or close it."""
        idle = self._idle
        has_failed = True  # then it may have lost its cluster; see `contact.py`
        try:
            found, has_failed = work(client), False
            return found
        finally:
            if len(idle) < _IDLE and not self._closed and not has_failed:
                idle.append(client)
            else:
                client.consumer.close()

    async def close(self) -> None:
        """Close the idle clients."""
        self._closed = True
        while self._idle:
            await in_thread(self._idle.pop().consumer.close)


def deliveries(destination: str, partition: int, messages: list[Message]) -> list[Delivery]:
    """Messages of a partition as deliveries: one for each run of offsets without a gap."""
    found: list[Delivery] = []
    offsets = [message.offset() or 0 for message in messages]
    for run in consecutive(offsets):
        latest_ms = max([message.timestamp()[1] for message in messages[run]])
        records = to_records(messages[run])
        found.append(packed(destination, records, latest_ms, partition=partition, base_offset=offsets[run.start]))
    return found
