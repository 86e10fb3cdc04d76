"""Reclaims disk space: applies retention and deletes segments that are no longer needed.

Queues share segments, so one slow queue could hold the space of all. If little of the oldest segment is live, that part
is appended again, the index is updated, and the segment is deleted.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator

from openmessaging.broker.entry import Entry, Generation, Placed, Reclaim, Trim, decode
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.queue import TOPIC_RETENTION_MS, Partition
from openmessaging.broker.runner import Runner
from openmessaging.broker.timers import delays
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.broker.topics import trimming
from openmessaging.model.batch import HEADER, Batch
from openmessaging.storage.interface import SegmentInfo

COPY_SHARE = 0.25
"""A segment is copied forward when at most this share of its bytes is still needed."""
EXPIRE_INTERVAL = 60.0
"""Seconds between the checks of `expire_topics`."""
_COPY_BATCHES = 256
_COPY_BYTES = 1 << 20
"""Maximum bytes copied per entry, which bounds how long the lock is held."""


class SegmentBatches:
    """One partition's batches in a segment: end offsets and cumulative sizes, 16 bytes per batch."""

    def __init__(self) -> None:
        self.ends = array("Q")
        self.bytes = array("Q")

    def add(self, end: int, size: int) -> None:
        """Add a batch; a copy of an older one may follow newer ones."""
        if self.ends and end < self.ends[-1]:
            at = bisect_right(self.ends, end)
            self.ends.insert(at, end)
            self.bytes.insert(at, self.bytes[at - 1] if at else 0)
            for later in range(at, len(self.bytes)):
                self.bytes[later] += size
        else:
            self.ends.append(end)
            self.bytes.append(size + (self.bytes[-1] if self.bytes else 0))

    def beyond(self, limit: int) -> int:
        """Bytes of the batches that do not end at or before an offset."""
        dead = bisect_right(self.ends, limit)
        return self.bytes[-1] - (self.bytes[dead - 1] if dead else 0)

    def last_end(self, limit: int) -> int:
        """The end of the last batch that ends at or before an offset, 0 for none."""
        dead = bisect_right(self.ends, limit)
        return self.ends[dead - 1] if dead else 0


class Reclaimer:
    """Applies retention and drops segments. Called by one thread."""

    def __init__(self, runner: Runner, gil_yield: GilYield) -> None:
        self._runner = runner
        self._gil_yield = gil_yield
        self._scanned: tuple[int, dict[int, SegmentBatches]] | None = None
        self._delayed: list[tuple[int, int, int, int]] = []
        """Delayed batches of the scanned segment: (partition id, start, end, bytes)."""
        self._windows: dict[int, tuple[int, int, int, int]] = {}
        self._expire_at = 0.0
        self.blocked = False
        """Whether the oldest segment only waits for a snapshot to cover it."""

    def run(self, covered: int, keep_from: int | None = None) -> int:
        """Delete unneeded segments up to entry `covered` (by a snapshot) and before `keep_from` (a running compaction);
        return their number. Raises OMSRuntimeException 1501."""
        dropped = 0
        while True:
            self.blocked = False
            segments = self._runner.storage.segments()
            if len(segments) < 2 or self._backup_running():
                return dropped
            first, end_index = segments[0], segments[1].base_index
            if keep_from is not None and end_index > keep_from:
                return dropped
            if end_index > self._runner.engine.reclaimed and not self._vacate(first, end_index, covered):
                return dropped
            self.blocked = end_index > covered + 1
            if self.blocked or not self._drop(end_index):
                return dropped
            dropped += 1

    def expire_topics(self, compacting: Partition | None) -> None:
        """Trim Kafka's topics by their limits, also where other queues keep the segment. Raises 1501.

        The partition that is being compacted is left for the next time, since its pass would have to begin again.
        """
        runner, starts = self._runner, {}
        if not runner.engine.topics or runner.clock.monotonic() < self._expire_at:
            return
        self._expire_at = runner.clock.monotonic() + EXPIRE_INTERVAL
        for queue in list(runner.engine.topics.values()):
            for partition in queue.partitions:
                start = self._expired_before(partition, runner.clock.now_ms())
                if start > partition.start and partition is not compacting:
                    starts[partition] = start
                self._gil_yield()
        if starts:
            trimming.trim(runner, starts)

    def _vacate(self, segment: SegmentInfo, end_index: int, covered: int) -> bool:
        """Trim or copy all batches of a segment; False if too many are live or no snapshot covers it yet."""
        held = self._scan(segment, end_index)
        limits = self._limits(set(map(abs, held)), end_index)
        delayed_partitions = {number for number, _, _, _ in self._delayed}
        counted = limits.keys() - delayed_partitions
        live = sum(of.beyond(limits[abs(number)]) for number, of in held.items() if abs(number) in counted)
        live += self._waiting_bytes()
        if live > segment.size_bytes * COPY_SHARE:
            return False
        if end_index > covered + 1:
            self.blocked = True
            return False
        self._repack()
        groups = self._live(segment.base_index, end_index, limits) if live else ()
        self._switch([self._copy(group) for group in groups], held, limits)
        if self._runner.replicated:
            self._runner.change(lambda _, now_ms: Entry(now_ms, (Reclaim(end_index),)))
        return True

    def _backup_running(self) -> bool:
        """Whether a backup is running."""
        runner = self._runner
        with runner.lock:
            return runner.backup_pins.any(runner.clock.monotonic())

    def _switch(self, copies: list[int], held: dict[int, SegmentBatches], limits: dict[int, int]) -> None:
        """Trim a segment's dead batches, and point the index to `copies`, the entries that now hold its live ones."""
        runner = self._runner
        with runner.lock:
            runner.tick_locked()
            trims = self._trims(held, limits)
            if trims:
                runner.stage_locked(Entry(runner.clock.now_ms(), trims))
        runner.flush()
        for index in copies:  # only now: the index must never point to data that a crash can lose
            entry = runner.storage.get(index)
            decoded, spans = decode(entry.body)
            for placed, (start, _) in zip(decoded.placed, spans, strict=True):
                runner.indexes.relocate(placed.partition_id, placed.base_offset, entry.body_position + start)
        for trim in trims:
            runner.indexes.trim(trim.partition_id, trim.start)

    def _drop(self, end_index: int) -> bool:
        """Delete a vacated segment; False while a backup or another node needs it."""
        runner = self._runner
        runner.indexes.sync()
        self._scanned = None
        with runner.reclaiming:  # not the runner's lock: a directory sync per file would block senders
            return not self._backup_running() and runner.storage.drop_before(end_index) > 0

    def _scan(self, segment: SegmentInfo, end_index: int) -> dict[int, SegmentBatches]:
        """A segment's batches by partition id, cached until it is deleted. Compaction output, which is out of offset
        order, is listed under the negated id."""
        if self._scanned is not None and self._scanned[0] == segment.base_index:
            return self._scanned[1]
        found: dict[int, SegmentBatches] = {}
        self._delayed = []
        partitions = self._runner.engine.partitions
        for placed, data, kept in self._batches(segment.base_index, end_index):
            key = -placed.partition_id if kept else placed.partition_id
            held = found.get(key)
            if held is None:
                held = found[key] = SegmentBatches()
            end = placed.base_offset + placed.count
            held.add(end, len(data[1]))
            if isinstance(partitions.get(placed.partition_id), DelayedPartition):
                self._delayed.append((placed.partition_id, placed.base_offset, end, len(data[1])))
        self._scanned = segment.base_index, found
        return found

    def _waiting_bytes(self) -> int:
        """Bytes of pending delayed messages in the scanned segment."""
        partitions = self._runner.engine.partitions
        return sum(
            size * delayed.pending_in(start, end) // (end - start)
            for number, start, end, size in self._delayed
            if isinstance(delayed := partitions.get(number), DelayedPartition)
        )

    def _repack(self) -> None:
        """Move pending messages out of mostly fired batches, which would otherwise be kept whole until the last one
        fires."""
        for number, start, end, _ in self._delayed:
            while self._repacked(number, start, end):
                pass

    def _repacked(self, number: int, start: int, end: int) -> bool:
        """Move some of a batch's messages if worthwhile; return whether any moved."""
        runner = self._runner
        with runner.lock:
            delayed = runner.engine.partitions.get(number)
            if not isinstance(delayed, DelayedPartition) or not 0 < 2 * delayed.pending_in(start, end) <= end - start:
                return False
            entry = delays.decide_repack(runner.engine, runner.clock.now_ms(), delayed, range(start, end))
            if entry.operations:
                runner.stage_locked(entry)
            return bool(entry.operations)

    def _batches(self, base_index: int, end_index: int) -> Iterator[tuple[Placed, tuple[int, memoryview], bool]]:
        """Each batch of a segment with its position and bytes, and whether a compaction kept it."""
        first = max(base_index, self._runner.engine.reclaimed)  # an earlier leader's segments ended elsewhere
        for entry in self._runner.storage.entries(first, end_index - 1):
            self._gil_yield()
            decoded, spans = decode(entry.body)
            body = memoryview(entry.body)
            kept = any(isinstance(operation, Generation) for operation in decoded.operations)
            for placed, (start, size) in zip(decoded.placed, spans, strict=True):
                yield placed, (entry.body_position + start, body[start : start + size]), kept

    def _limits(self, partition_ids: set[int], end_index: int) -> dict[int, int]:
        """Per partition that still exists: the offset below which messages of a segment may be deleted."""
        runner = self._runner
        with runner.lock:
            now_ms = runner.tick_locked()
            partitions = runner.engine.partitions
            found = [partitions[number] for number in partition_ids if number in partitions]
            consumed = [self._consumed(partition, end_index) for partition in found]
        return {
            partition.id: self._limit(partition, limit, now_ms)
            for partition, limit in zip(found, consumed, strict=True)
        }

    @staticmethod
    def _consumed(partition: Partition, end_index: int) -> int:
        if partition.generation and partition.indexed == partition.generation and end_index <= partition.first_index:
            return max(partition.start, partition.compacted)  # compaction rewrote the surviving messages
        if partition.generation or partition.queue.compact:
            return partition.start
        groups = partition.queue.groups.values()
        only_routed = groups and all(group.is_route for group in groups)  # the source of a route keeps its messages
        if partition.queue.config.get("retention", "consumed") == "consumed" and not only_routed:
            return max(partition.start, partition.consumed_before())
        return partition.start

    def _limit(self, partition: Partition, limit: int, now_ms: int) -> int:
        """The offset below which retention allows deletion: consumed by all groups, older than `retention_age` seconds,
        or beyond `retention_bytes`, whichever frees most."""
        if partition.queue.compact:  # `expire_topics` trims those that have limits
            return min(limit, partition.visible)
        if partition.queue.topic is not None:
            limit = max(partition.start, min(limit, self._stored_before(partition, now_ms - TOPIC_RETENTION_MS)))
        return min(max(limit, self._expired_before(partition, now_ms)), partition.visible)

    def _expired_before(self, partition: Partition, now_ms: int) -> int:
        """The offset below which messages are beyond their queue's limit of age or size."""
        age_ms, size = partition.queue.retention()
        by_age = 0 if age_ms is None else self._stored_before(partition, now_ms - age_ms)
        return by_age if size is None else max(by_age, self._within(partition, size, partition.visible))

    def _stored_before(self, partition: Partition, time_ms: int) -> int:
        """The first offset stored at or after a time; the partition's visible end if there is none."""
        visible = partition.visible
        entry = self._runner.indexes.find_time(partition.id, time_ms)
        return visible if entry is None else min(entry.base_offset, visible)

    def _within(self, partition: Partition, size_bytes: int, visible: int) -> int:
        """The offset from which the newest messages fit in `size_bytes`, computed incrementally."""
        find, number = self._runner.indexes.next, partition.id
        start, end, held, generation = self._windows.get(number, (0, 0, 0, 0))
        if start < partition.start or generation != partition.indexed:
            start = end = partition.start
            held = 0
        while end < visible and (entry := find(number, end)) is not None:
            held += entry.size
            end = entry.base_offset + entry.count
        while held > size_bytes and (entry := find(number, start)) is not None:
            held -= entry.size
            start = entry.base_offset + entry.count
        self._windows[number] = start, end, held, partition.indexed
        return start

    def _live(
        self, base_index: int, end_index: int, limits: dict[int, int]
    ) -> Iterator[list[tuple[Placed, memoryview]]]:
        """Yield a segment's live batches that were not copied yet, in groups that fit one entry."""
        group: list[tuple[Placed, memoryview]] = []
        size = 0
        of: Partition | None = None
        for placed, (position, data), _ in self._batches(base_index, end_index):
            limit = limits.get(placed.partition_id)
            end = placed.base_offset + placed.count
            if limit is None or end <= limit:
                continue
            delayed = self._runner.engine.partitions.get(placed.partition_id)
            if isinstance(delayed, DelayedPartition) and not delayed.pending_in(placed.base_offset, end):
                continue
            entry = self._runner.indexes.find(placed.partition_id, placed.base_offset)
            if entry is None or entry.position != position:
                continue
            label = self._compacted(placed)
            if group and (len(group) == _COPY_BATCHES or size + len(data) > _COPY_BYTES or label is not of):
                yield group
                group, size = [], 0
            of = label
            group.append((placed, memoryview(bytes(data))))  # a view would keep all of its entry in memory
            size += len(data)
        if group:
            yield group

    def _copy(self, group: list[tuple[Placed, memoryview]]) -> int:
        """Append the stored bytes again, with the same offsets; returns the entry's index."""
        of = self._compacted(group[0][0])
        label = [Generation(of.id, of.generation)] if of is not None else []
        runner = self._runner
        batches = [
            Batch(bytes(data[: HEADER.size]), bytes(data[HEADER.size :]), placed.count) for placed, data in group
        ]
        with runner.lock:
            return runner.stage_locked(Entry(runner.clock.now_ms(), label, [placed for placed, _ in group], batches))

    def _compacted(self, placed: Placed) -> Partition | None:
        """The partition of a batch that a compaction kept, None for any other batch."""
        partition = self._runner.engine.partitions.get(placed.partition_id)
        return partition if partition is not None and placed.base_offset < partition.compacted else None

    def _trims(self, held: dict[int, SegmentBatches], limits: dict[int, int]) -> list[Trim]:
        """The `Trim` operations for the messages being deleted."""
        partitions = self._runner.engine.partitions
        ends = {number: of.last_end(limits[number]) for number, of in held.items() if number in limits}
        return [
            Trim(number, end)
            for number, end in ends.items()
            if number in partitions and end > partitions[number].start and not partitions[number].generation
        ]
