"""Which stored messages are live, that is, still needed, and how many bytes they take.

Reclaiming, quotas and the reports of disk use all ask here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import cached_property
from typing import Literal

import msgspec

from openmessaging.broker.atomic.prepared_partition import PreparedPartition
from openmessaging.broker.offset_set import OffsetSet
from openmessaging.broker.queue import TOPIC_RETENTION_MS, Partition, Queue
from openmessaging.broker.state import State
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.storage.index import IndexEntry, PartitionIndexes

SAMPLES = 64
"""Where live and settled messages mix, at most this many batches are looked at."""
_GOLDEN = 0.6180339887498949
"""Multiples of it spread evenly, and fall in step with no pattern of sends."""

Reason = Literal["unacknowledged", "no_group", "retention", "table", "delayed", "prepared"]


class Holder(msgspec.Struct, frozen=True, rename="camel"):
    """Live bytes of a queue, and why they are kept."""

    queue: str
    """Full name; empty for prepared messages."""
    reason: Reason
    """Why the messages cannot be deleted yet."""
    group: str
    """With `unacknowledged`, the group that is furthest behind."""
    live_bytes: int
    """The size of these messages in bytes."""


class Needed:
    """A partition's live offsets at one moment: none below `first`, all from `all_from` on, and some in between.

    It is made under the lock from the offset at which the `unread` messages begin, and the sets of `pending` ones
    before that. They are combined when first used, which needs no lock.
    """

    def __init__(self, partition: Partition, unread: int, pending: Iterable[OffsetSet] = ()) -> None:
        self.partition = partition
        self._unread = max(unread, partition.start)
        self._pending = [each.copy() for each in pending if each.size]
        self.first = min([self._unread, *(each.first() for each in self._pending)])
        if isinstance(partition, DelayedPartition):  # it has its own bitmap
            self.first = partition.floor

    @cached_property
    def _between(self) -> OffsetSet:
        largest, *others = sorted(self._pending, key=lambda each: -each.size) or [OffsetSet()]
        for other in others:
            largest.update(other)
        return largest

    @cached_property
    def all_from(self) -> int:
        """The offset from which all are live."""
        return self._between.run_start(self._unread)

    @property
    def kept_from(self) -> int:
        """The offset to which the partition can be trimmed. Between holes, only a pass moves its start."""
        first = min(self.first, self.partition.visible)
        return first if first >= self.partition.compacted else self.partition.start

    def count(self, start: int, end: int) -> int:
        """How many of `[start, end)` are live."""
        if isinstance(self.partition, DelayedPartition):
            return self.partition.pending_in(start, end)
        some = self._between.count(start, min(end, self._unread))
        return some + max(end - max(start, self._unread), 0)

    def covers(self, later: Needed, end: int) -> bool:
        """Return whether all offsets below `end` that are live at a later moment were live at this one."""
        end = min(end, self.all_from)
        if later._unread < end and self.count(later._unread, end) < end - later._unread:
            return False
        return not any(each.count_not_in(self._between, end) for each in later._pending)


class LiveBytes:
    """Measures the live messages of a state. Thread-safe; `lock` guards the state."""

    def __init__(self, state: State, indexes: PartitionIndexes, lock: AbstractContextManager[object]) -> None:
        self._state = state
        self._indexes = indexes
        self._lock = lock

    def needed_locked(self, partition: Partition) -> Needed:
        """Find a partition's live offsets. Limits of age and size do not count: they move the partition's start."""
        queue = partition.queue
        if isinstance(partition, DelayedPartition):
            return Needed(partition, partition.end)
        if isinstance(partition, PreparedPartition):
            return Needed(partition, partition.end, [partition.undecided])
        if _reason(queue) != "unacknowledged":
            return Needed(partition, partition.start)

        cursors = [group.cursors[partition.number] for group in queue.groups.values()]
        unread = min(partition.visible, *(cursor.next for cursor in cursors))
        if queue.topic is not None:
            unread = min(unread, self.older_than(partition, TOPIC_RETENTION_MS))
        return Needed(partition, unread, [cursor.pending for cursor in cursors])

    def needed(self, partition: Partition) -> Needed:
        """As `needed_locked`."""
        with self._lock:
            return self.needed_locked(partition)

    def older_than(self, partition: Partition, age_ms: int) -> int:
        """Return the offset below which all messages are older than an age. A jump of the clock ages none of them."""
        visible = partition.visible
        entry = self._indexes.find_time(partition.id, self._indexes.clock_watch.ago(age_ms))
        return visible if entry is None else min(entry.base_offset, visible)

    def mixed_end(self, needed: Needed) -> int:
        """The offset from which all batches are wholly live."""
        entry = self._indexes.next(needed.partition.id, needed.all_from)
        if entry is None or entry.base_offset >= needed.all_from:
            return needed.all_from
        return entry.base_offset + entry.count

    def size(self, needed: Needed, end: int) -> int:
        """The live bytes below an offset at which a batch ends. An estimate where live and settled messages mix."""
        partition, first = needed.partition, needed.first
        if needed.count(partition.start, end) >= end - partition.start:
            return self._indexes.size(partition.id, first, end).bytes
        mixed_end = min(self.mixed_end(needed), end)
        middle = min(max(partition.compacted, first), mixed_end)
        # A batch that was thinned out spans more offsets than it has messages, so those are counted as a whole.
        thinned = self._sampled(needed, first, middle, lambda live, _: live > 0)
        if thinned:
            stored = self._indexes.size(partition.id, partition.start, middle).bytes
            messages = max(partition.compacted - partition.start - partition.holes, 1)
            thinned = min(thinned, stored * needed.count(first, partition.compacted) // messages)
        mixed = self._sampled(needed, middle, mixed_end, lambda live, count: live / count)
        return thinned + mixed + self._indexes.size(partition.id, mixed_end, end).bytes

    def _sampled(self, needed: Needed, start: int, end: int, share: Callable[[int, int], float]) -> int:
        """The bytes of a range, each batch weighted by a function of its live offsets and all its offsets."""
        found = 0.0
        for entry, size in self.samples(needed.partition.id, start, end):
            found += size * share(needed.count(entry.base_offset, entry.base_offset + entry.count), entry.count)
        return int(found)

    def samples(self, number: int, start: int, end: int) -> Iterator[tuple[IndexEntry, float]]:
        """Batches of a range, each with the bytes that it stands for."""
        batches, size = self._indexes.size(number, start, end)
        if batches <= SAMPLES:
            while start < end and (entry := self._indexes.next(number, start)) and entry.base_offset < end:
                yield entry, entry.size
                start = entry.base_offset + entry.count
            return
        for sample in range(1, SAMPLES + 1):
            if entry := self._indexes.at_byte(number, start, int(sample * _GOLDEN % 1 * size)):
                yield entry, size / SAMPLES

    def of_partition(self, partition: Partition) -> int:
        """A partition's live bytes. They are measured again only after it has changed."""
        needed, end = self.needed(partition), partition.end
        state = partition.indexed, needed.first, end, needed.count(needed.first, end)
        known, size = partition.measured
        if known != state:
            size = self.size(needed, end)
            partition.measured = state, size
        return size

    def of(self, wanted: Callable[[str], bool]) -> int:
        """The live bytes of the queues that are selected by full name."""
        with self._lock:
            queues = [queue for queue in self._state.queues.values() if wanted(queue.name)]
            found = [each for queue in queues for each in (*queue.partitions, *queue.delayed_partitions.values())]
        return sum(map(self.of_partition, found))

    def holders(self) -> list[Holder]:
        """Everything that keeps bytes alive, the largest first."""
        with self._lock:
            queues = list(self._state.queues.values())
            prepared = self._state.prepared.prepared_partition
        found = [Holder("", "prepared", "", self.of_partition(prepared))] if prepared else []
        for queue in queues:
            with self._lock:
                partitions, delayed = list(queue.partitions), list(queue.delayed_partitions.values())
                reason, group = _reason(queue), ""
                if reason == "unacknowledged":
                    lag, group = max((each.lag(), each.name) for each in queue.groups.values())
                    if queue.topic is not None and 2 * lag < sum(each.visible - each.start for each in partitions):
                        reason, group = "retention", ""
            found.append(Holder(queue.name, reason, group, sum(map(self.of_partition, partitions))))
            found.append(Holder(queue.name, "delayed", "", sum(map(self.of_partition, delayed))))
        return sorted((each for each in found if each.live_bytes), key=lambda each: -each.live_bytes)


def _reason(queue: Queue) -> Reason:
    if queue.compact:
        return "table"
    if queue.config.get("retention", "consumed") != "consumed":
        return "retention"
    # The source of a route keeps its messages.
    return "no_group" if all(group.is_route for group in queue.groups.values()) else "unacknowledged"
