"""Queue statistics: message totals, cheap enough to poll every second, and retained bytes."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from openmessaging.broker import ranges
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.runner import Runner


class QueueTotals(msgspec.Struct, frozen=True, gc=False):
    """A queue's message counts, including expired and compacted messages. `describe` has the exact numbers."""

    name: str
    """Full name."""
    stored: int
    """Messages stored since it was created."""
    messages: int
    """Messages that can still be read."""
    delayed: int
    """Messages that are not due yet."""
    settled: int
    """Of them, those that its groups have settled, once for each group."""
    lag: int
    """Messages that its groups have not settled, once for each group, those in flight included."""
    in_flight: int
    """Messages leased to consumers."""


def totals(queues: Iterable[Queue]) -> list[QueueTotals]:
    """Totals per queue. The cost grows with groups, leases and gaps, not with messages."""
    return list(map(_totals, queues))


def _totals(queue: Queue) -> QueueTotals:
    stored = gone = settled = lag = in_flight = 0
    for partition in queue.partitions:
        stored += partition.visible
        gone += partition.start + partition.holes
    for group in queue.groups.values():
        behind = 0
        for cursor in group.cursors:  # `Group.lag` and `in_flight` in one go, without sorting what they add up
            if cursor.partition.visible > cursor.next:
                behind += cursor.partition.visible - cursor.next
            if cursor.waiting:
                behind += sum(span.end - span.start for span in cursor.waiting)
            if cursor.leases:
                held = sum(ranges.size(lease.left) for lease in cursor.leases.values())
                behind += held
                in_flight += held
        settled += stored - behind
        lag += behind
    delayed = (
        sum(partition.pending for partition in queue.delayed_partitions.values()) if queue.delayed_partitions else 0
    )
    return QueueTotals(queue.name, stored, stored - gone, delayed, settled, lag, in_flight)


class StoredBytes:
    """Counts retained bytes incrementally, at a cost proportional to the change. Not thread-safe."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._windows: dict[int, tuple[int, int, int, int]] = {}
        """By partition: its generation, the offsets that were counted, from and to, and their bytes."""

    def of(self, wanted: Callable[[str], bool]) -> int:
        """Bytes of encoded batches in the queues selected by full name, excluding consumed ones that retention may
        delete."""
        runner = self._runner
        with runner.lock:
            queues = [queue for queue in runner.engine.queues.values() if wanted(queue.name)]
            found = [(each, _first_needed(each), each.end) for queue in queues for each in queue.partitions]
            found += [(each, each.floor, each.end) for queue in queues for each in queue.delayed_partitions.values()]
            self._windows = {number: of for number, of in self._windows.items() if number in runner.engine.partitions}
        return sum(self._count(*each) for each in found)

    def of_partition(self, partition: Partition) -> int:
        """Bytes of the batches that a partition holds."""
        return self._count(partition, partition.start, partition.end)

    def _count(self, partition: Partition, first: int, end: int) -> int:
        find, number, generation = self._runner.indexes.find, partition.id, partition.indexed
        before, start, counted, held = self._windows.get(number, (generation, first, first, 0))
        if start > first or before != generation:  # a group moved back, or it was compacted
            start = counted = first
            held = 0
        while start < first:
            entry = find(number, start)
            if entry is None or counted < first:  # the counted batches were deleted
                start = counted = first
                held = 0
            elif entry.base_offset + entry.count > first:
                break
            else:
                held -= entry.size
                start = entry.base_offset + entry.count
        while counted < end and (entry := self._runner.indexes.next(number, counted)) is not None:
            held += entry.size
            counted = entry.base_offset + entry.count
        self._windows[number] = generation, start, counted, held
        return held


def _first_needed(partition: Partition) -> int:
    queue = partition.queue
    if queue.config.get("retention", "consumed") == "consumed" and queue.groups and not (queue.compact or queue.topic):
        return max(partition.start, partition.consumed_before())
    return partition.start
