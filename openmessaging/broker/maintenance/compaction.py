"""Compaction: keeps only the newest message per key. Partitions take turns, one pass at a time.

See `docs/design/disk-space.md`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf

from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.maintenance.rewrite import (
    Rewrite,
    Stored,
    batch_end,
    read,
    room_for_a_pass,
    segment_bytes,
    share_of,
)
from openmessaging.broker.maintenance.steps import Rounds, Steps, cost
from openmessaging.broker.queue import THINNED, Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import HOLE
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.kafka import stored as kafka
from openmessaging.model.offset_table import OffsetTable

_LOG = logging.getLogger("openmessaging.store")
MAX_KEYS = 1 << 20
"""Approximate maximum of new keys per pass (24 to 72 MB); the rest waits for the next."""
MIN_DIRTY = 1_000
MIN_BYTES = 1 << 20
"""A pass needs that many new messages, or this many new bytes."""
REVIEW_INTERVAL = 3_600.0
"""Seconds after which a table with few changes is read to see whether they have freed much."""
_REVIEW_RATE = 10_000
"""A large table waits longer, so that on average no more than this many bytes a second are read."""
_GAIN = 0.25
"""The share of its bytes that such a table must lose to be rewritten."""


@dataclass(slots=True)
class _Turns:
    """The history of a partition's compaction passes, which decides when the next is due."""

    read_at: float
    """When it was last read, or first seen."""
    dirty: int = 0
    """The new messages that were then found not to be worth a pass."""
    has_tombstones: bool = True
    failures: int = 0
    failure: OMSRuntimeException | None = None
    retry_at: float = 0.0
    seen: tuple[object, ...] = ()
    """Its state when it was last found not to be due, which holds until `look_at`."""
    look_at: float = 0.0

    def has_grown_much(self, clean: int, dirty: int, share: float, *, disk_is_short: bool) -> bool:
        """Return whether so many messages have arrived since the last review that the next one is due at once."""
        if dirty > 2 * self.dirty and dirty >= share * clean:
            return True
        return disk_is_short and 8 * (dirty - self.dirty) > clean + self.dirty


class Compactor(Rounds):
    """Compacts a store's queues, on the maintenance thread."""

    def __init__(self, runner: Runner, gil_yield: GilYield) -> None:
        self.min_dirty = MIN_DIRTY
        self.max_keys = MAX_KEYS
        super().__init__(gil_yield)
        self._runner = runner
        self._turns: dict[int, _Turns] = {}

    @property
    def failure(self) -> OMSRuntimeException | None:
        """Why a partition's last pass has failed, if that of any has."""
        return next((turns.failure for turns in self._turns.values() if turns.failure), None)

    def begin(self, *, at_rest: bool = False) -> None:
        """Start a round, in which each partition that is due has one pass. Raises as `repair_indexes`."""
        if self._steps is not None:
            return
        self.repair_indexes()
        runner = self._runner
        with runner.lock:
            tables = [each for queue in runner.engine.queues.values() if queue.compact for each in queue.partitions]
        self._turns = {each.id: self._turns.get(each.id) or _Turns(runner.clock.monotonic()) for each in tables}
        if tables:
            self._steps = self._round(tables, at_rest)

    def _round(self, tables: list[Partition], at_rest: bool) -> Steps[None]:
        runner = self._runner
        min_bytes = min(MIN_BYTES, segment_bytes(runner) // (4 * len(tables)) + 1)  # many small tables add up
        for partition in tables:
            turns, now = self._turns[partition.id], runner.clock.monotonic()
            state = partition.visible, partition.start, at_rest, partition.queue.topic, self.min_dirty
            if (state == turns.seen and now < turns.look_at) or now < turns.retry_at:
                continue
            try:
                while runner.indexes.add_up(partition.id):
                    yield cost(1 << 20)
                if (due := self._due(partition, turns, min_bytes, at_rest)) is None:
                    turns.seen = state
                    turns.failure = None
                else:
                    yield from due.steps()
                    left = max(due.end - partition.compacted, 0)
                    self._turns[partition.id] = _Turns(runner.clock.monotonic(), left, due.has_tombstones)
            except OMSRuntimeException as failure:  # it must neither take the others' turns nor fill the log
                turns.retry_at = now + min(2**turns.failures - 1, REVIEW_INTERVAL)
                turns.failures, turns.seen = turns.failures + 1, ()
                turns.failure = failure
                if turns.failures == 3 and failure.code == Code.STORAGE_SERVICE_ERROR:
                    _LOG.warning("%s cannot be compacted: %s", runner.contents.place_of(partition.id), failure)
                raise
            yield cost(messages=100)

    def _due(self, partition: Partition, turns: _Turns, min_bytes: int, at_rest: bool) -> Pass | None:
        """Return the pass that a partition is due for. If there is none, set when to check again."""
        runner = self._runner
        now = runner.clock.monotonic()
        start = partition.start
        clean_end = partition.clean_end
        end = _cleanable_end(runner, partition)
        if partition.id in runner.rewriting:
            return None

        is_held = end < (runner.contents.before(partition.id, partition.visible) or 0)  # by a view or a minimum lag
        turns.look_at = now if is_held else now + 60.0
        if end < max(partition.compacted, start + 1):
            return None

        # The clean part was compacted before, and the dirty part is new.
        clean_bytes = runner.indexes.size(partition.id, start, clean_end).bytes
        dirty_bytes = runner.indexes.size(partition.id, clean_end, end).bytes
        clean = clean_end - start - partition.holes
        dirty = end - clean_end
        share = 0.5 if at_rest else 1.0

        has_enough_new = dirty >= self.min_dirty or dirty_bytes >= min_bytes
        overdue_in = self._overdue_in(partition) if dirty else inf
        is_due = (has_enough_new and dirty_bytes >= share * clean_bytes) or overdue_in <= 0
        may_not_fit = clean_bytes + dirty_bytes > room_for_a_pass(runner)
        if is_due and not may_not_fit:
            return Pass(runner, partition, end, self.max_keys)

        # A few new bytes may replace or delete many old ones. Only a review, which reads the table, can tell.
        review_at = inf
        if has_enough_new or is_due or clean_bytes >= min_bytes:
            if turns.has_grown_much(clean, dirty, share, disk_is_short=may_not_fit):
                review_at = now
            elif dirty > turns.dirty or turns.has_tombstones:
                review_at = turns.read_at + max(REVIEW_INTERVAL, clean_bytes / _REVIEW_RATE)
        if review_at <= now:
            return Pass(runner, partition, end, self.max_keys, min_gain=_GAIN)

        turns.look_at = min(turns.look_at, review_at, now + max(overdue_in, 1.0))
        return None

    def _overdue_in(self, partition: Partition) -> float:
        """Seconds until the oldest new batch has waited for a pass longer than its Kafka topic allows."""
        topic = partition.queue.topic
        if topic is None or (lag_ms := topic.settings.get("max.compaction.lag.ms")) is None:
            return inf
        oldest = self._runner.indexes.next(partition.id, partition.clean_end)
        if oldest is None:
            return inf

        stored_ms = self._runner.indexes.date_of(partition.id, oldest)
        return (stored_ms + int(lag_ms) - self._runner.clock.now_ms()) / 1000

    def repair_indexes(self) -> None:
        """Rebuild indexes that a completed pass could not write, before a snapshot or the next pass needs them.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        runner = self._runner
        with runner.lock:
            behind = [each.id for each in runner.engine.partitions.values() if each.indexed != each.generation]
        for partition_id in behind:
            runner.flush()  # the index must not show a compaction that the log may lose
            with runner.lock:
                if partition_id in runner.engine.partitions:
                    runner.contents.repair(partition_id)


def _cleanable_end(runner: Runner, partition: Partition) -> int:
    """The end of a pass: not past any open view, and in a topic before a last marker and the minimum lag."""
    with runner.lock:
        topic, end = partition.queue.topic, partition.visible
        if topic is not None:
            if partition.transactions.end >= end:  # Kafka's readers need the last marker to reach the end
                end -= 1
            if lag_ms := int(topic.settings.get("min.compaction.lag.ms", 0)):
                end = min(end, runner.live.older_than(partition, lag_ms))
        if (seen := runner.views.earliest_end(partition.id, runner.clock.monotonic())) is not None:
            end = min(end, seen)
        return batch_end(runner, partition, end)


class Pass(Rewrite):
    """One compaction of one partition. It writes nothing unless it frees the share `min_gain` of the bytes."""

    def __init__(self, runner: Runner, partition: Partition, end: int, max_keys: int, min_gain: float = 0.0) -> None:
        super().__init__(runner, partition, end, (partition.generation + 1) & ~THINNED)
        self._keys = OffsetTable()
        self._max_keys = max_keys
        self._min_gain = min_gain
        self.has_tombstones = False
        """Whether some have survived that a later pass may remove."""

    @property
    def end(self) -> int:
        """The offset before which it ends."""
        return self._end

    def _select(self) -> Steps[bool]:
        for entry, _, records in self._batches(self.partition.clean_end):
            for offset, record in enumerate(records, entry.base_offset):
                if record.message_key is not None:
                    self._keys.put(record.message_key, offset)
            if len(self._keys) >= self._max_keys:
                self._end = min(self._end, max(entry.base_offset + entry.count, self.partition.compacted))
            yield cost(entry.size, entry.count)
        lost_before = self._tombstones_before()
        if self._min_gain and not (yield from self._pays(lost_before)):
            return False
        for stored in self._batches(self._start):
            self._keep(stored, self._survivors(stored, lost_before))
            yield cost(stored[0].size, stored[0].count)
        return True

    def _batches(self, start: int) -> Iterator[Stored]:
        return (read(self._runner, self.partition, entry) for entry in self._entries(start))

    def _pays(self, lost_before: tuple[int, int]) -> Steps[bool]:
        """Whether the pass would free enough. Raises `Code.STORAGE_SERVICE_ERROR` if the disk has no room for it."""
        size = kept = 0.0
        for stored in self._batches(self._start):
            size += stored[0].size
            kept += stored[0].size * share_of(stored, self._survivors(stored, lost_before))
            yield cost(stored[0].size, stored[0].count)
        if kept > (1 - self._min_gain) * size:
            return False
        if kept > room_for_a_pass(self._runner):
            text = f"the disk has no room for a second copy of the rows of {self.partition.queue.name}"
            raise error(
                Code.STORAGE_SERVICE_ERROR, text, next_step=f"Make room for {kept:,.0f} bytes", kind=ErrorKind.DISK_FULL
            )
        return True

    def _tombstones_before(self) -> tuple[int, int]:
        """The offset and store time before which tombstones may be removed. As in Kafka, its groups have no say."""
        runner, queue = self._runner, self.partition.queue
        with runner.lock:
            floors = [
                group.cursors[self.partition.number].floor()
                for group in queue.groups.values()
                if not group.kafka_type and not any(cursor.committed for cursor in group.cursors)
            ]
            age_ms = int(float(queue.config.get("tombstone_age", 86_400)) * 1000)
            return min(floors, default=self._end), runner.indexes.clock_watch.ago(age_ms)

    def _survivors(self, stored: Stored, lost_before: tuple[int, int]) -> list[int]:
        """The places of a batch's messages that stay."""
        entry, data, records = stored
        date_of = self._runner.indexes.date_of
        empty = None
        places = []
        for place, record in enumerate(records):
            offset, key = entry.base_offset + place, record.message_key
            if record is HOLE or offset < self._start or (key is not None and self._keys.get(key) > offset):
                continue
            if key is not None and not record.data and offset != self._visible - 1:  # as in Kafka, the newest stays
                if empty is None:  # in Kafka only null is a tombstone
                    empty = kafka.empty_values(data) if kafka.is_kafka(data) else ()
                if place not in empty:
                    if offset < lost_before[0] and date_of(self.partition.id, entry) < lost_before[1]:
                        continue
                    self.has_tombstones = True
            places.append(place)
        return places

    def _holds_locked(self) -> bool:
        seen = self._runner.views.earliest_end(self.partition.id, self._runner.clock.monotonic())
        return seen is None or seen >= self._end
