"""Queue statistics: message totals, cheap enough to poll every second."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from openmessaging.broker.queue import Queue
from openmessaging.model.queue_content import holds_work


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
    """Messages that its groups have acknowledged or made dead letters, once for each group. Drops do not count."""
    lag: int
    """Messages that its groups have not settled, once for each group, those in flight included. Messages that wait for
    the queue's first group count once."""
    in_flight: int
    """Messages leased to consumers."""


def totals(queues: Iterable[Queue]) -> list[QueueTotals]:
    """Totals per queue. The cost grows with groups and partitions, not with messages."""
    return list(map(_totals, queues))


def awaits_first_group(queue: Queue) -> bool:
    """Return whether a queue has no group, and keeps its messages for one. Logs, tables and dead letters need none."""
    return not queue.groups and not queue.keeps_settled and holds_work(queue.name)


def _totals(queue: Queue) -> QueueTotals:
    stored = gone = lag = in_flight = 0
    settled = queue.books.settled + queue.books.dead
    for partition in queue.partitions:
        stored += partition.visible
        gone += partition.start + partition.holes
    for group in queue.groups.values():
        behind = 0
        for cursor in group.cursors:  # `Group.lag` and `in_flight` in one go
            if cursor.partition.visible > cursor.next:
                behind += cursor.partition.visible - cursor.next
            if pending := cursor.pending.size:
                behind += pending
                in_flight += pending - cursor.waiting.size
        settled += group.books.settled + group.books.dead
        lag += behind
    if awaits_first_group(queue):
        lag = sum(max(each.visible - each.unclaimed, 0) for each in queue.partitions)
    delayed = (
        sum(partition.pending for partition in queue.delayed_partitions.values()) if queue.delayed_partitions else 0
    )
    return QueueTotals(queue.name, stored, stored - gone, delayed, settled, lag, in_flight)
