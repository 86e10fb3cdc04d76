"""Counts the offsets in a group's backlog whose messages were removed by compaction or thinning.

Only the stored batches tell which those are. They are read once after each pass, a few at a time, and remembered.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.offset_set import OffsetSet
from openmessaging.broker.stored import Contents

READ_AT_ONCE = 500
"""Messages per step."""


@dataclass(slots=True)
class Survivors:
    """The offsets from `start` to `end` that still have a message."""

    generations: tuple[int, int]
    """Those of the partition and of its index, for which this holds."""
    start: int
    end: int
    offsets: OffsetSet = field(default_factory=OffsetSet)


def read_more(group: Group, contents: Contents) -> bool:
    """Read some of the batches that `count` needs for a group; return False if there were none left."""
    return any(_read_more(cursor, contents) for cursor in group.cursors if cursor.partition.compacted)


def count(cursor: Cursor, contents: Contents) -> int:
    """Count a cursor's unsettled offsets that have no message. It first reads all that `read_more` has not."""
    partition = cursor.partition
    start, end = _first_in_doubt(cursor), partition.compacted
    if start >= end:
        return 0
    if cursor.next <= partition.start:
        return partition.holes

    while _read_more(cursor, contents):
        pass

    survivors = _survivors(cursor, start).offsets
    unread = max(end - cursor.next, 0) - survivors.count(cursor.next, end)
    pending = cursor.pending.count_not_in(survivors, end) if start < cursor.next else 0
    return unread + pending


def _first_in_doubt(cursor: Cursor) -> int:
    # Thinning removes nothing that was delivered and is not settled.
    has_undelivered = cursor.waiting.size > cursor.waiting.retries
    return cursor.floor() if cursor.partition.queue.compact or has_undelivered else cursor.next


def _survivors(cursor: Cursor, start: int) -> Survivors:
    partition = cursor.partition
    known, generations = partition.survivors, (partition.generation, partition.indexed)
    if known is None or known.generations != generations or start < known.start:
        known = partition.survivors = Survivors(generations, start, start)
    return known


def _read_more(cursor: Cursor, contents: Contents) -> bool:
    partition = cursor.partition
    start = _first_in_doubt(cursor)
    if start >= partition.compacted or cursor.next <= partition.start:
        return False

    survivors = _survivors(cursor, start)
    offset = max(survivors.end, partition.start)
    if offset >= partition.compacted:
        return False

    stop, holes = contents.live(partition.id, offset, partition.compacted, READ_AT_ONCE)
    for first, last in [*holes, (stop, stop)]:
        survivors.offsets.add(offset, first)
        offset = last
    survivors.end = stop
    return True
