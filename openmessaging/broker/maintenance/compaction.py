"""Compaction: keeps only the newest message per key. One partition at a time, in small steps.

A pass finds each key's newest offset among the new messages, then appends the partition's surviving messages to the log
again. A final entry switches to the new batches and their index, and `reclaim` can drop the old ones. A crash thus
leaves the old or the new data, never a mixture. See `docs/design/compaction.md`.
"""

from __future__ import annotations

from collections.abc import Iterator

from openmessaging.broker.entry import AnyOperation, Compact, Entry, Generation, Placed, Trim, decode
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import HEADER, HOLE, Batch, thin
from openmessaging.model.batch import decode as decode_batch
from openmessaging.model.kafka import stored as kafka
from openmessaging.model.message import Record
from openmessaging.model.offset_table import OffsetTable
from openmessaging.storage.index import IndexEntry, IndexRewrite

MAX_KEYS = 1 << 20
"""Approximate maximum of new keys per pass (24 to 72 MB); the rest waits for the next."""
MIN_DIRTY = 1_000
"""Minimum new messages for a pass."""
STEP_MESSAGES = 10_000
"""Approximate messages read per step; other maintenance waits meanwhile."""
_GROUP_BATCHES = 256
_GROUP_BYTES = 1 << 20

Stored = tuple[IndexEntry, bytes, list[Record]]
"""An input batch: its index entry, bytes and messages."""


class Compactor:
    """Compacts a store's queues, on the maintenance thread."""

    def __init__(self, runner: Runner, gil_yield: GilYield) -> None:
        self.min_dirty = MIN_DIRTY
        self.max_keys = MAX_KEYS
        self._runner = runner
        self._gil_yield = gil_yield
        self._pass: Pass | None = None
        self._steps: Iterator[int] = iter(())

    @property
    def active(self) -> bool:
        """Whether a pass has begun and is not done."""
        return self._pass is not None

    @property
    def keep_from(self) -> int | None:
        """Entries of the log from this index on belong to the pass; None without one."""
        return None if self._pass is None else self._pass.first_index

    @property
    def partition(self) -> Partition | None:
        """The partition of the pass."""
        return None if self._pass is None else self._pass.partition

    def begin(self) -> None:
        """Start a pass on a partition with as many new messages as the last pass kept. Raises as `repair_indexes`."""
        if self._pass is not None:
            return
        self.repair_indexes()
        runner = self._runner
        with runner.lock:
            queues = [queue for queue in runner.engine.queues.values() if queue.compact]
        for partition in [partition for queue in queues for partition in queue.partitions]:
            clean = max(partition.compacted - partition.start - partition.holes, 0)
            dirty = _cleanable_end(runner, partition) - max(partition.compacted, partition.start)
            if dirty >= max(clean, self.min_dirty) or (dirty > 0 and self._is_overdue(partition)):
                self._pass = Pass(runner, partition, self.max_keys)
                self._steps = self._pass.steps()
                return

    def _is_overdue(self, partition: Partition) -> bool:
        """Whether a batch other than the newest has waited for a pass longer than its Kafka topic allows."""
        topic = partition.queue.topic
        if topic is None or (lag_ms := topic.settings.get("max.compaction.lag.ms")) is None:
            return False
        oldest = self._runner.indexes.next(partition.id, max(partition.compacted, partition.start))
        if oldest is None or oldest.base_offset + oldest.count >= partition.visible:
            return False
        return oldest.timestamp_ms + int(lag_ms) <= self._runner.clock.now_ms()

    def repair_indexes(self) -> None:
        """Rebuild indexes that a completed pass could not write, before a snapshot or the next pass needs them. Raises
        OMSRuntimeException 1501."""
        runner = self._runner
        with runner.lock:
            behind = [each.id for each in runner.engine.partitions.values() if each.indexed != each.generation]
        for partition_id in behind:
            runner.flush()  # the index must not show a compaction that the log may lose
            with runner.lock:
                if partition_id in runner.engine.partitions:
                    runner.contents.repair(partition_id)

    def step(self) -> None:
        """Run one step of the active pass, if any. Raises OMSRuntimeException 1501 and abandons the pass."""
        if self._pass is None:
            return
        try:
            read = 0
            while read < STEP_MESSAGES and (more := next(self._steps)):
                read += more
                self._gil_yield()
        except StopIteration:
            self._pass = None
        except BaseException:
            self._pass.new.discard()
            self._pass = None
            raise


def _cleanable_end(runner: Runner, partition: Partition) -> int:
    """The offset from which messages are younger than a Kafka topic's minimum compaction lag."""
    topic, end = partition.queue.topic, partition.visible
    if topic is None or not (lag_ms := int(topic.settings.get("min.compaction.lag.ms", 0))):
        return end
    young = runner.indexes.find_time(partition.id, runner.clock.now_ms() - lag_ms)
    return end if young is None else min(max(young.base_offset, partition.compacted), end)


class Pass:
    """One compaction of one partition."""

    def __init__(self, runner: Runner, partition: Partition, max_keys: int) -> None:
        self._runner = runner
        self.partition = partition
        self.new: IndexRewrite = runner.indexes.rewrite(partition.id)
        self.first_index = runner.storage.max_index() + 1
        self._number = partition.generation + 1
        self._start = partition.start
        self._end = self._limit()
        self._keys = OffsetTable()
        self._max_keys = max_keys
        self._kept = 0
        self._first_kept = self._end
        self._group: list[tuple[Placed, Batch]] = []
        self._group_bytes = 0

    def steps(self) -> Iterator[int]:
        """Run the pass, yielding the messages read per step, or 0 to be resumed later. Raises 1501."""
        for entry, _, records in self._batches(max(self.partition.compacted, self._start)):
            for offset, record in enumerate(records, entry.base_offset):
                if record.message_key is not None:
                    self._keys.put(record.message_key, offset)
            if len(self._keys) >= self._max_keys:
                self._end = min(self._end, entry.base_offset + entry.count)
            yield entry.count
        lost_before = self._tombstones_before()
        for stored in self._batches(self._start):
            self._keep(stored, lost_before)
            yield stored[0].count
        self._write()
        while not self._commit():
            yield 0

    def _limit(self) -> int:
        """The end offset of the pass: before the newest batch, which always stays, and not past any open view."""
        runner, partition = self._runner, self.partition
        with runner.lock:
            seen = runner.views.earliest_end(partition.id, runner.clock.monotonic())
            limit = min(partition.visible - 1, _cleanable_end(runner, partition))
            limit = limit if seen is None else min(limit, seen)
            return max(runner.contents.before(partition.id, limit + 1) or 0, self._start)

    def _tombstones_before(self) -> tuple[int, int]:
        """The offset and store time before which tombstones may be removed."""
        runner, queue = self._runner, self.partition.queue
        with runner.lock:
            settled = self.partition.consumed_before() if queue.groups else self._end
            age_ms = int(float(queue.config.get("tombstone_age", 86_400)) * 1000)
            return settled, runner.clock.now_ms() - age_ms

    def _batches(self, start: int) -> Iterator[Stored]:
        """The batches from an offset to the end of the pass. Damage ends the pass: nothing may be lost by it."""
        runner, number = self._runner, self.partition.id
        at = start
        while at < self._end:
            with runner.lock:
                entry = runner.indexes.next(number, at)
            if entry is None or entry.base_offset >= self._end:
                return
            data = runner.storage.read(entry.position, entry.size)
            at = entry.base_offset + entry.count
            yield entry, data, decode_batch(kafka.as_native(data, hidden=self.partition.hides(data, at - 1)))[2]

    def _keep(self, stored: Stored, lost_before: tuple[int, int]) -> None:
        """Buffer a batch's surviving messages for writing."""
        entry, data, records = stored
        base = entry.base_offset
        dies = entry.timestamp_ms < lost_before[1]
        empty = kafka.empty_values(data) if dies and kafka.is_kafka(data) else ()  # in Kafka only null is a tombstone
        kept = [
            place
            for place, record in enumerate(records)
            if record is not HOLE
            and base + place >= self._start
            and (
                record.message_key is None
                or (
                    self._keys.get(record.message_key) <= base + place
                    and (record.data or not dies or place in empty or base + place >= lost_before[0])
                )
            )
        ]
        if not kept:
            return
        if len(kept) == len(records):
            batch = Batch(data[: HEADER.size], data[HEADER.size :], entry.count)
        else:
            batch = kafka.thin(data, kept) if kafka.is_kafka(data) else thin(data, kept)
        first = base + kept[0]
        self._first_kept = min(self._first_kept, first)
        self._kept += len(kept)
        placed = Placed(self.partition.id, first, batch.count, entry.timestamp_ms)
        if self._group and (len(self._group) == _GROUP_BATCHES or self._group_bytes + batch.size > _GROUP_BYTES):
            self._write()
        self._group.append((placed, batch))
        self._group_bytes += batch.size

    def _write(self) -> None:
        """Append the buffered batches and add them to the new index."""
        group, self._group, self._group_bytes = self._group, [], 0
        if not group:
            return
        runner = self._runner
        operations = [Generation(self.partition.id, self._number)]
        with runner.lock:
            entry = Entry(runner.clock.now_ms(), operations, [x for x, _ in group], [batch for _, batch in group])
            index = runner.stage_locked(entry, reserved=False)
        stored = runner.storage.get(index)
        for (placed, _), (start, size) in zip(group, decode(stored.body)[1], strict=True):
            at = stored.body_position + start
            self.new.add(IndexEntry(placed.base_offset, placed.count, at, size, placed.store_ms))
        runner.flush()

    def _commit(self) -> bool:
        """Switch to the new batches; False while a view needs the old ones. Skips a partition that was purged or
        deleted meanwhile."""
        runner, partition = self._runner, self.partition
        with runner.lock:
            runner.tick_locked()
            if runner.engine.partitions.get(partition.id) is not partition or partition.start != self._start:
                self.new.discard()
                return True
            seen = runner.views.earliest_end(partition.id, runner.clock.monotonic())
            if seen is not None and seen < self._end:
                return False
            start = max(min(self._first_kept, partition.consumed_before()), self._start)
            if partition.queue.topic is not None:  # Kafka's readers take a later start for a loss
                start = self._start
            elif not partition.queue.groups:
                start = self._first_kept
            holes = self._end - start - self._kept
            operations: list[AnyOperation] = [
                Trim(partition.id, start),
                Compact(partition.id, self._number, self._end, holes, self.first_index),
            ]
            runner.stage_locked(Entry(runner.clock.now_ms(), operations))
        runner.flush()
        runner.indexes.replace(self.new, self._end)
        partition.indexed = self._number
        return True
