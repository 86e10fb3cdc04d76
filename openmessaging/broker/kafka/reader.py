"""Reads a partition as Kafka's batches, from an offset or by time."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving.filter_match import matching_offsets
from openmessaging.broker.runner import Runner
from openmessaging.filters import compile_condition
from openmessaging.model.batch import ATTRIBUTES_AT, EXPIRES, HEADER
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.kafka import batch, stored
from openmessaging.model.kafka.batch import PREFIX, UNCOUNTED, KafkaRecord
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.model.limits import READ_BYTES
from openmessaging.storage.index import IndexEntry

LEADER_EPOCH = 0
"""The leader epoch of every partition. It never changes, since readers see nothing that the next leader may lack."""
_BLOCK = 4096
"""The number of offsets per entry of the in-memory time index."""
_WORK = 30_000
"""The work of one fetch, in converted messages. It keeps the answer far within a client's timeout."""
_BATCH_WORK = 3
_RECORD_BYTES = 100
"""The estimated size of a converted record without its value."""


class Budget:
    """The limits of one fetch, and how much it has read. `partitions` of them have messages, and share the work."""

    def __init__(self, max_bytes: int, partitions: int = 1) -> None:
        self.max_bytes = max_bytes
        self.bytes = self.batches = self.work = 0
        self.work_each = max(_WORK // max(partitions, 1), 1)
        self.exhausted = False
        """Whether a limit has left messages unread."""


class Gap:
    """A range of offsets `[start, end)` with no record to deliver, such as expired or filtered ones.

    Some clients move on by one offset at most when they get no record. The next read still goes on from `end`.
    """

    __slots__ = ("config", "end", "start")

    def __init__(self) -> None:
        self.start = self.end = 0
        self.config: object = None
        """The queue's settings when the range was found. A new filter makes the range invalid."""


class Watcher(Protocol):
    """A callback for the next change of a partition."""

    watched: int
    """The id of the partition among whose readers it waits, or 0. Guarded by the store's lock."""

    def __call__(self) -> None:
        """Note the change, and reset `watched`. Called from any thread."""


class TopicReader:
    """Reads the topics of a store. Its methods take the store's lock, and may be called from any thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._latest: dict[int, tuple[int, dict[int, int]]] = {}
        """By partition id: its generation, and the latest time in each complete block that was searched."""

    def watch(self, partition: Partition, watcher: Watcher) -> bool:
        """Register for a partition's next change; False if it has ceased to be a topic's since it was looked up."""
        runner = self._runner
        with runner.lock:
            if runner.engine.partitions.get(partition.id) is not partition or partition.queue.priority_partitions:
                return False
            if watcher.watched != partition.id:
                runner.readers.forget(watcher.watched, watcher)
                runner.readers.add(partition.id, watcher)
                watcher.watched = partition.id
            return True

    def unwatch(self, watchers: Iterable[Watcher]) -> None:
        """Undo `watch`."""
        with self._runner.lock:
            for each in watchers:
                self._runner.readers.forget(each.watched, each)

    def steps(
        self,
        partition: Partition,
        offset: int,
        max_bytes: int,
        budget: Budget,
        aborted: dict[int, int] | None,
        gap: Gap,
    ) -> Iterator[Sequence[bytes | memoryview]]:
        """Read from an offset, and yield the buffers of each batch. The first batch of a fetch may exceed the limits.

        A batch whose records are all left out has no buffers, since some clients cannot read empty ones. Only if no
        record follows does one batch stand for them all, so that the reader gets past.

        With `aborted` the read ends at the last stable offset, and each aborted transaction that it meets is added: the
        producer id by the first offset.

        Raises KafkaError for an offset outside the partition, and for a damaged batch: skipping it would go unnoticed.
        """
        _check_range(partition, offset)
        if offset < partition.start == partition.visible:
            yield [_spanning(offset, partition.start)]
            return

        # Continue after the gap that the last read found, if this read starts inside it.
        if gap.config is not partition.queue.config or not gap.start <= offset < gap.end:
            gap.config = partition.queue.config
            gap.start = gap.end = offset
        asked_offset = offset
        offset = known_gap_end = gap.end

        end = partition.high_watermark if aborted is None else partition.visible
        byte_limit = min(budget.bytes + max_bytes, budget.max_bytes)
        work_limit = min(budget.work + budget.work_each, _WORK)
        has_records = False
        for entry in self._entries(partition, offset, end):
            if aborted and entry.base_offset > offset:  # compacted just now, and the reader would miss an abort marker
                break

            is_too_large = budget.batches and budget.bytes + entry.size - HEADER.size > byte_limit
            if budget.work >= work_limit or is_too_large:
                budget.exhausted = True
                break

            try:
                data, next_offset = self._batch(partition, entry, offset, budget, aborted)
                _check_range(partition, offset)  # it may have been deleted just now
                offset = next_offset
            except KafkaError:
                if has_records:  # The next fetch reports the error.
                    break
                raise
            budget.work += _BATCH_WORK

            is_empty = len(data) == batch.HEADER.size
            if is_empty:
                if not has_records:
                    gap.end = offset
                yield ()
                continue

            if budget.batches and budget.bytes + len(data) > byte_limit:  # it has grown by its conversion
                budget.exhausted = True
                break

            has_records = True
            budget.bytes += len(data)
            budget.batches += 1
            yield _placed(data, entry)

            was_cut_short = offset < entry.base_offset + entry.count
            if was_cut_short:
                budget.exhausted = True
                break

        if not has_records and gap.end > asked_offset:
            if gap.end > known_gap_end:  # A gap that was reported before must not end the fetch's wait.
                budget.bytes += batch.HEADER.size
            yield [_spanning(asked_offset, gap.end)]

    def batch_with(self, partition: Partition, entry: IndexEntry, start: int, end: int) -> tuple[bytes, memoryview]:
        """A batch with at least its records from `start` to `end`, as buffers. Raises KafkaError as `fetch`."""
        data, base = self._read(partition, entry), entry.base_offset
        if stored.is_kafka(data):
            return _placed(memoryview(data)[HEADER.size :], entry)
        records = [x for x in stored.kafka_records(data, partition.queue.compact) if start <= base + x.delta < end]
        return _placed(memoryview(batch.encode(records, batch.Header(last_delta=end - base - 1))), entry)

    def _batch(
        self, partition: Partition, entry: IndexEntry, offset: int, budget: Budget, aborted: dict[int, int] | None
    ) -> tuple[memoryview, int]:
        """A batch in Kafka's form, and the offset after it. It spans the records that are left out, even all, so that
        readers get past them."""
        data, base, count = self._read(partition, entry), entry.base_offset, entry.count
        as_it_is = stored.is_kafka(data) and (not partition.queue.config.get("filter") or stored.is_marker(data))
        if aborted is not None and partition.transactions.aborted and (header := stored.transactional_header(data)):
            first = partition.transactions.aborted_from(header.producer_id, base)
            if first is not None:
                aborted[first], as_it_is = header.producer_id, True
        if as_it_is:
            return memoryview(data)[HEADER.size :], base + count
        records = [each for each in self._records(partition, entry, data) if base + each.delta >= offset]
        budget.work += count
        size = 0
        for at, record in enumerate(records):
            size += len(record.value or b"") + _RECORD_BYTES
            if at and size > READ_BYTES:  # a compressed native batch may hold more than a client accepts
                records, count = records[:at], record.delta
                break
        attributes = stored.kafka_attributes(data) if records else 0
        return memoryview(
            batch.encode(records, batch.Header(attributes=attributes, last_delta=count - 1))
        ), base + count

    def _records(self, partition: Partition, entry: IndexEntry, data: bytes) -> list[KafkaRecord]:
        """A batch's records, without those that are deleted, have expired, or miss the queue's filter."""
        runner, base, queue = self._runner, entry.base_offset, partition.queue
        records = [each for each in stored.kafka_records(data, queue.compact) if base + each.delta >= partition.start]
        if text := queue.config.get("filter"):
            matches = set(matching_offsets(stored.as_native(data), compile_condition(text), partition, entry))
            records = [each for each in records if base + each.delta in matches]
        if data[ATTRIBUTES_AT] & EXPIRES and base + entry.count > partition.clean_end:
            with runner.lock:
                expiries = runner.contents.expiries(partition.id, base, base + entry.count)
            now_ms = runner.clock.now_ms()
            records = [each for each in records if not 0 < expiries[each.delta] <= now_ms]
        return records

    def find_time(self, partition: Partition, timestamp_ms: int) -> tuple[int, int]:
        """Offset and time of the first record whose own time is at or after the given one; -1 twice if there is none.

        The index has only store times, so the first search in a partition reads the header of each batch before it.
        """
        for start, latest_ms in self._blocks(partition):
            for entry in self._entries(partition, start, start + _BLOCK) if latest_ms >= timestamp_ms else ():
                if self._latest_ms(partition, entry) >= timestamp_ms:
                    for record in self._records(partition, entry, self._read(partition, entry)):
                        if record.timestamp_ms >= timestamp_ms:
                            return entry.base_offset + record.delta, record.timestamp_ms
        return -1, -1

    def find_latest(self, partition: Partition) -> tuple[int, int]:
        """As `find_time`, for the record with the latest time."""
        return self.find_time(partition, max((latest_ms for _, latest_ms in self._blocks(partition)), default=0))

    def _blocks(self, partition: Partition) -> Iterator[tuple[int, int]]:
        """The first offset of each block, and the latest time in the batches that overlap it."""
        first, end = partition.start, partition.high_watermark
        generation, known = self._latest.get(partition.id, (-1, {}))
        current = generation == partition.indexed
        known = {start: latest_ms for start, latest_ms in known.copy().items() if current and start >= first}
        self._latest[partition.id] = partition.indexed, known
        for start in range(first - first % _BLOCK, end, _BLOCK):
            if (latest_ms := known.get(start)) is None:
                entries = self._entries(partition, start, start + _BLOCK)
                latest_ms = max((self._latest_ms(partition, entry) for entry in entries), default=-1)
                if start + _BLOCK <= end:
                    known[start] = latest_ms
            yield start, latest_ms

    def _latest_ms(self, partition: Partition, entry: IndexEntry) -> int:
        found = stored.latest_ms(self._read(partition, entry, stored.BOTH_HEADERS))
        if found is None or entry.base_offset < partition.start:
            records = self._records(partition, entry, self._read(partition, entry))
            return max((record.timestamp_ms for record in records), default=-1)
        return found

    def _entries(self, partition: Partition, offset: int, end: int) -> Iterator[IndexEntry]:
        runner = self._runner
        while offset < end:
            with runner.lock:
                if partition.id not in runner.engine.partitions:
                    raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
                if (offset := max(offset, partition.start)) >= min(end, partition.high_watermark):
                    return
                entry = runner.contents.entry(partition.id, offset)
            yield entry
            offset = entry.base_offset + entry.count

    def _read(self, partition: Partition, entry: IndexEntry, head_bytes: int = 0) -> bytes:
        """A verified batch as it is stored, or only its first bytes."""
        try:
            if head_bytes:
                return self._runner.storage.read(entry.position, min(entry.size, head_bytes))
            data = self._runner.contents.read(partition.id, entry, convert=False)
        except OMSRuntimeException as failure:
            if failure.kind == ErrorKind.OUT_OF_RANGE:  # its segment was reclaimed just now, and clients retry this
                raise KafkaError(Error.NOT_LEADER_OR_FOLLOWER) from failure
            raise
        if not data:
            reason = f"offset {entry.base_offset} is damaged. Go on at {entry.base_offset + entry.count}"
            raise KafkaError(Error.CORRUPT_MESSAGE, f"{partition.queue.name}, partition {partition.number}: {reason}")
        return data


def _check_range(partition: Partition, offset: int) -> None:
    # Compaction moves the start of a queue that is no topic, but takes nothing that a reader needs.
    start = 0 if partition.queue.compact and partition.queue.topic is None else partition.start
    if not start <= offset <= partition.end:
        raise KafkaError(Error.OFFSET_OUT_OF_RANGE)


def _spanning(offset: int, end: int) -> bytes:
    """A batch that moves a reader from its offset to `end`, as one whose last records were compacted away.

    It has a blank record just before that offset, which clients drop: an empty batch sends kafka-go back to offset 1.
    """
    base, records = (offset - 1, [KafkaRecord(0, -1, None, None)]) if offset else (0, [])
    return batch.encode(records, batch.Header(base, last_delta=min(end - base, 1 << 31) - 1))


def _placed(found: memoryview, entry: IndexEntry) -> tuple[bytes, memoryview]:
    """A batch with its base offset."""
    return PREFIX.pack(entry.base_offset, len(found) - UNCOUNTED, LEADER_EPOCH), found[PREFIX.size :]
