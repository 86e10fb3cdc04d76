"""Writing to a mirror's target, preserving ids and order, exactly once where possible.

With UNIQUE, source offsets serve as a named producer's sequence numbers, so messages and position are stored
atomically. Otherwise positions are checkpointed in a file; after a failure, messages stored since the checkpoint are
read back and skipped.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from openmessaging.mirror.reader import Taken, begin_at, taken
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSUnsupportException, bad_argument
from openmessaging.model.formats.stored import MIRROR_POSITIONS
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.message import Record, body_too_large, partition_of_key
from openmessaging.model.spi import Capability, Driver, OutgoingBatch, ProducerEpoch, Unique
from openmessaging.model.timing import NEVER, Timing, expires_ms
from openmessaging.runtime.failures import LogLimiter
from openmessaging.system import ownership
from openmessaging.system.attempts import Attempts

_LOG = logging.getLogger("openmessaging.mirror")


class Mark(msgspec.Struct, frozen=True):
    """The checkpoint of one source partition."""

    position: int
    """The offset before which everything is in the target."""
    at_ms: int
    """When it was saved; all later messages were sent after this time."""
    history: str = ""
    """The token that detects a recreated or restored source queue."""
    follows: str = ""
    """The history that was stored with the last message, if the position has since passed offsets without one."""


class State:
    """A file of positions, replaced whole by each change; it is on the disk when `save` returns."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._queues: dict[str, dict[int, Mark]] = {}
        if path.exists():
            stored = path.read_bytes()
            MIRROR_POSITIONS.check_json(stored, str(path))
            try:
                self._queues = msgspec.json.decode(stored, type=dict[str, dict[int, Mark]])
            except msgspec.DecodeError as cause:
                step = "Delete it to start again, or give another --state"
                raise bad_argument(f"{path} is not a mirror's state file: {cause}", next_step=step) from cause

    def mark(self, queue: str, number: int) -> Mark | None:
        """The checkpoint of a partition of a queue (full name); None before the first `save`."""
        return self._queues.get(queue, {}).get(number)

    def save(self, queue: str, number: int, position: int, history: str = "", follows: str = "") -> None:
        """Record that all messages of a partition before a position are in the target."""
        self._queues.setdefault(queue, {})[number] = Mark(position, time.time_ns() // 1_000_000, history, follows)
        ownership.make_directories(str(self.path.parent))
        beside = self.path.with_name(self.path.name + ".new")
        with open(beside, "wb", opener=lambda path, flags: ownership.open_file(path, flags, 0o666)) as file:
            file.write(msgspec.json.encode(self._queues))
            file.flush()
            os.fsync(file.fileno())
        ownership.replace(str(beside), str(self.path))


BATCH_BYTES = 1 << 20
PATIENCE = 60.0
"""Seconds for which a target that cannot be reached is tried again."""
SKEW_MS = 10_000
"""Allowed clock skew between the target and this machine."""
READ_MESSAGES = 1_000

PartitionAndPriority = tuple[int, int | None]
"""Partition and priority of the messages of a batch."""


class Writer:
    """Writes one queue. `like_source`: whether it has the same partitions as the source."""

    def __init__(self, driver: Driver, queue: str, partitions: int, like_source: bool) -> None:
        self._driver = driver
        self._queue = queue
        self._partitions = partitions
        self._like_source = like_source
        self._refusals = LogLimiter(PATIENCE)
        self._priority = Capability.PRIORITY in driver.capabilities
        self._expiry = Capability.EXPIRY in driver.capabilities

    async def write(self, messages: Sequence[Taken], producer: ProducerEpoch | None = None, history: str = "") -> None:
        """Store messages; returns when they are durable. `producer`: numbers them, and keeps `history` with them. Tries
        again for `PATIENCE` seconds when the target cannot be reached, and for as long as it is full.

        Raises `Code.MESSAGE_BODY_TOO_LARGE` for a body that the target does not take, and what the driver raises.
        """
        begin, attempts = time.time(), Attempts(PATIENCE, first=0.2, longest=2.0)
        left = messages
        while True:
            try:
                if left:
                    await self._store_when_room(left, producer, history)
                return
            except OMSRuntimeException as failure:
                if not (failure.retryable or failure.indefinite) or not await attempts.pause():
                    raise
            if producer is None:
                there = await self.stored_since(int(begin * 1000))
                left = [each for each in messages if each.message_id not in there]

    async def _store_when_room(self, messages: Sequence[Taken], producer: ProducerEpoch | None, history: str) -> None:
        attempts = Attempts(longest=1.0)
        while True:
            try:
                return await self._store(messages, producer, history)
            except OMSRuntimeException as failure:
                if failure.kind != ErrorKind.QUEUE_FULL:
                    raise
                self._refusals.suppressed(now := time.monotonic())
                if self._refusals.passes(failure.code, now):
                    _LOG.warning("the mirror waits for room in its target: %s", failure.reason)
            await attempts.pause()

    async def _store(self, messages: Sequence[Taken], producer: ProducerEpoch | None, history: str) -> None:
        batches = self.batches(messages)
        if producer is None:
            await self._driver.send(batches)
            return
        last = messages[-1].offset
        assert last is not None
        number = last - len(messages) + 1
        for batch in batches:
            batch.unique = Unique(producer.name, producer.epoch, number, metadata=history)
            number += batch.batch.count
        await self._driver.commit(batches, ())

    def batches(self, messages: Sequence[Taken]) -> list[OutgoingBatch]:
        """Messages as batches: those of a partition in their order."""
        placed: dict[PartitionAndPriority, list[Record]] = {}
        for each in messages:
            if len(each.record.data) > self._driver.max_body_bytes:
                where = f"{self._queue}, partition {each.partition}, offset {each.offset}"
                raise body_too_large(len(each.record.data), self._driver.max_body_bytes).located(where)
            placed.setdefault(self._placement(each), []).append(each.record)
        now_ms = time.time_ns() // 1_000_000
        found: list[OutgoingBatch] = []
        for (partition, priority), records in placed.items():
            for part in _parts(records):
                timing = Timing(None, True) if self._expiry and any(map(_expires, part)) else None
                found.append(OutgoingBatch(self._queue, partition, encode_own(part, now_ms), priority, timing))
        return found

    def _placement(self, message: Taken) -> PartitionAndPriority:
        key = message.record.message_key
        if self._like_source and message.partition < self._partitions:  # the source may get more
            partition = message.partition
        elif key is not None:
            partition = partition_of_key(key, self._partitions)
        else:
            partition = message.partition % self._partitions
        priority = (message.record.headers or {}).get("priority") if self._priority else None
        return partition, None if priority == DEFAULT_PRIORITY else priority

    async def stored_since(self, since_ms: int) -> set[str]:
        """Ids of the messages that the target stored since a time of this machine's clock; none where it cannot be
        read."""
        found: set[str] = set()
        if Capability.BROWSE not in self._driver.capabilities:
            return found
        info = await self._driver.describe_queue(self._queue)
        for number, (first, end) in enumerate(info.offsets):
            try:
                at = await begin_at(self._driver, info, number, f"ts:{since_ms - SKEW_MS}")
            except OMSUnsupportException:
                at = first
            while at < end:
                deliveries = await self._driver.read(self._queue, number, at, READ_MESSAGES)
                if not deliveries:
                    break
                messages = taken(deliveries)
                found.update(each.message_id for each in messages)
                at = max([at + 1, *(each.offset + 1 for each in messages if each.offset is not None)])
        return found


def _parts(records: Sequence[Record]) -> list[list[Record]]:
    """Records as lists of about a megabyte."""
    found: list[list[Record]] = [[]]
    size = 0
    for record in records:
        more = len(record.data) + (len(msgspec.msgpack.encode(record.properties)) if record.properties else 0)
        if found[-1] and size + more > BATCH_BYTES:
            found.append([])
            size = 0
        found[-1].append(record)
        size += more
    return found


def _expires(record: Record) -> bool:
    headers = record.headers or {}
    return expires_ms(headers.get("bornTimestamp") or 0, headers) != NEVER
