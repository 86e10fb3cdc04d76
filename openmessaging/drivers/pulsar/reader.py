"""Reading by offset without a group. Pulsar readers are cached for sequential reads."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import msgspec
import pulsar

from openmessaging.drivers.mapping import stored_deliveries
from openmessaging.drivers.pulsar.codec import from_message, undecrypted
from openmessaging.drivers.pulsar.connection import FAILOVER_TIMEOUT, Connection
from openmessaging.drivers.pulsar.failures import translate_error
from openmessaging.drivers.pulsar.offsets import (
    BATCH_INDEX_BITS,
    WIDE,
    Position,
    ends_of,
    entries_of,
    is_compacted,
    position_in,
    position_of,
)
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import shielded

_MAX_READERS = 16
"""The size of the reader cache."""
_EXTRA_WAIT = 0.1
"""Seconds between calls of `has_message_available`."""
_STALLED = 1.0
"""Seconds after which a reader is replaced if an available message does not arrive. Quadrupled each time."""
_COMPACTED_AWAY = 3.0
"""Seconds after which an available message that does not arrive is assumed to be compacted away, or incompletely
chunked."""
_CHUNKS = 64
"""With chunking, a reader starts this many entries early: a message has the position of its last chunk."""


class _Open(msgspec.Struct):
    """One of the client's readers on a partition."""

    handle: Any
    topic: Topic
    partition: int
    start: Position
    """The position before which messages are skipped. It advances, because the client repeats messages after a
    reconnect."""
    compacted: bool = False


class Reader:
    """Reads topics by offsets."""

    def __init__(self, connection: Connection, topics: Topics, settings: Settings) -> None:
        self._connection = connection
        self._topics = topics
        self._early = _CHUNKS if settings.chunks else 0
        self._arguments = settings.decryption
        self._checks_decryption = settings.checks_decryption
        self._readers: dict[tuple[str, int], _Open] = {}
        """The cached readers, by partition and next offset."""

    async def read(self, topic: Topic, partition: int, offset: int, maximum: int, wait: float) -> list[Delivery]:
        """Read messages from an offset; waits for one at the end."""
        name = topic.names[partition]
        reader = self._readers.pop((name, offset), None)
        if reader is not None and reader.topic is not topic:  # of an earlier topic with this name
            await self._connection.release(reader.handle)
            reader = None
        if reader is None:
            stats = await self._topics.internal_stats(topic, partition)
            start = position_of(max(offset, 0))
            if offset >= WIDE:  # keep offsets ascending, even if the long ledger is gone and was not recorded
                topic.layouts[partition].widen(start[0])
            # Read the compacted ledger only for offsets before the log, because it lacks the tombstones of keys that
            # were already read.
            compacted = is_compacted(stats) and all(start[0] < each["ledgerId"] for each in stats["ledgers"])
            reader = await self._open(topic, partition, start, compacted)
        try:
            records = await self._take(reader, maximum, wait)
        except BaseException:
            await shielded(self._connection.release(reader.handle))
            raise
        await self._keep((name, _offset(records[-1]) + 1 if records else offset), reader)
        return _runs(topic.queue, partition, records)

    async def _take(self, reader: _Open, maximum: int, wait: float) -> list[Record]:
        """Read the next messages. Polls, because a blocking read would occupy a thread per waiting caller."""
        loop = asyncio.get_running_loop()
        deadline, polls = loop.time() + wait, Attempts(first=0.001, longest=0.025)
        ask_at, stalled = deadline, _STALLED
        while not (records := _arrived(reader, maximum, self._checks_decryption)):
            if loop.time() >= ask_at:
                if not await self._connection.call(reader.handle.has_message_available):
                    break
                overdue = loop.time() - deadline
                if (reader.compacted or self._early) and overdue > _COMPACTED_AWAY and await self._has_read_all(reader):
                    return _arrived(reader, maximum, self._checks_decryption)
                if overdue > FAILOVER_TIMEOUT:
                    step = "Check the brokers' log"
                    reason = f"{reader.topic.path} does not deliver its next message"
                    raise error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step=step)
                if overdue > stalled:  # after a reconnect, `has_message_available` may stay true for ever
                    stalled *= 4
                    await self._reopen(reader)
                ask_at = loop.time() + _EXTRA_WAIT
            await polls.pause()
        return records

    async def _reopen(self, reader: _Open) -> None:
        fresh = await self._open(reader.topic, reader.partition, reader.start, reader.compacted)
        old, reader.handle = reader.handle, fresh.handle
        await self._connection.release(old)

    async def _has_read_all(self, reader: _Open) -> bool:
        """Whether the broker has nothing more for the readers of a partition. The client says otherwise for ever if
        compaction has removed the last message."""
        stats = await self._topics.internal_stats(reader.topic, reader.partition)
        cursors = [cursor for name, cursor in stats["cursors"].items() if name.startswith("reader-")]
        return any(cursor["waitingReadOp"] for cursor in cursors)

    async def _open(self, topic: Topic, partition: int, start: Position, compacted: bool = False) -> _Open:
        ledger, entry, _ = start
        first = (
            pulsar.MessageId(-1, ledger, max(entry - self._early, 0), -1) if any(start) else pulsar.MessageId.earliest
        )
        handle = await self._connection.call(
            self._connection.client.create_reader,
            topic.names[partition],
            first,
            start_message_id_inclusive=True,
            receiver_queue_size=500,
            is_read_compacted=compacted,
            **self._arguments,
        )
        return _Open(handle, topic, partition, start, compacted)

    async def _keep(self, place: tuple[str, int], reader: _Open) -> None:
        old = self._readers.pop(place, None)
        self._readers[place] = reader
        if old is None and len(self._readers) > _MAX_READERS:
            old = self._readers.pop(next(iter(self._readers)))
        if old is not None:
            await self._connection.release(old.handle)

    async def read_before(self, topic: Topic, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        end = ledger, entry, index = position_of(max(offset, 0))
        for number, held in reversed(entries_of(await self._topics.internal_stats(topic, partition))):
            last = min(held - 1, entry if index else entry - 1) if number == ledger else held - 1
            if number > ledger or last < 0:
                continue
            # Entries without a message of their own are chunks, or markers of the broker.
            for first in dict.fromkeys((last, max(last - _CHUNKS, 0))):
                records = await self._between(topic, partition, (number, first, 0), min(end, (number, last + 1, 0)))
                if records:
                    return _runs(topic.queue, partition, records)[-1]
        return None

    async def newest(self, topic: Topic, partition: int, entries: int) -> list[Record]:
        """The messages in a partition's last entries."""
        for ledger, held in entries_of(await self._topics.internal_stats(topic, partition))[-1:]:
            return await self._between(topic, partition, (ledger, max(held - entries, 0), 0), (ledger, held, 0))
        return []

    async def entry_size(self, topic: Topic, partition: int, ledger: int, entry: int) -> int:
        """The number of messages in an entry; 0 if it is gone."""
        return len(await self._between(topic, partition, (ledger, entry, 0), (ledger, entry + 1, 0)))

    async def _between(self, topic: Topic, partition: int, start: Position, end: Position) -> list[Record]:
        reader = await self._open(topic, partition, start)
        found: list[Record] = []
        try:
            while records := await self._take(reader, 1 << BATCH_INDEX_BITS, 0.0):
                found += [record for record in records if position_of(_offset(record)) < end]
                if position_of(_offset(records[-1])) >= end:
                    break
        finally:
            await self._connection.release(reader.handle)
        return found

    async def find_time(self, topic: Topic, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time, or the end."""
        stats = await self._topics.internal_stats(topic, partition)
        first, end = ends_of(stats, topic.layouts[partition])
        if not entries_of(stats):
            return first if timestamp_ms <= 0 else end
        if timestamp_ms <= 0 and is_compacted(stats):
            return first
        reader = await self._open(topic, partition, (0, 0, 0))
        try:
            if timestamp_ms > 0:
                await self._connection.call(reader.handle.seek, timestamp_ms)
            while records := await self._take(reader, 1, 0.0):  # a seek stops at the start of an entry
                if (records[0].headers or {})["storeTimestamp"] >= timestamp_ms:
                    return _offset(records[0])
            return end
        finally:
            await self._connection.release(reader.handle)

    async def drop(self, names: list[str]) -> None:
        """Close the readers of deleted partitions."""
        for reader in [self._readers.pop(place) for place in list(self._readers) if place[0] in names]:
            await self._connection.release(reader.handle)


def _arrived(reader: _Open, maximum: int, checks_decryption: bool) -> list[Record]:
    """The messages in the client's receiver queue.

    Raises `Code.BAD_PARAMETER` for one that has no offset, or is still encrypted.
    """
    records: list[Record] = []
    layout = reader.topic.layouts[reader.partition]
    read_next = getattr(reader.handle, "_reader", reader.handle).read_next
    try:
        with contextlib.suppress(pulsar.Timeout):
            while len(records) < maximum:
                message = read_next(0)
                if checks_decryption and (unreadable := undecrypted(message)):
                    raise unreadable
                position = position_in(message.message_id())
                if position < reader.start:
                    continue
                offset = layout.offset(*position)
                if offset is None:
                    reason = f"the message {position} of {reader.topic.names[reader.partition]} has no offset"
                    step = "Read the queue in a group. Offsets hold 2,048 messages of a batch, 2^24 entries of a ledger"
                    raise bad_argument(reason, next_step=step, field="offset")
                records.append(from_message(message, offset))
                reader.start = position[0], position[1], position[2] + 1
    except pulsar.PulsarException as failure:
        raise translate_error(failure) from failure
    return records


def _offset(record: Record) -> int:
    return int((record.headers or {})["offset"])


def _runs(queue: str, partition: int, records: list[Record]) -> list[Delivery]:
    """Convert the records that were read from a partition to deliveries."""
    times = [(record.headers or {})["storeTimestamp"] for record in records]
    return stored_deliveries(queue, partition, records, [_offset(record) for record in records], times)
