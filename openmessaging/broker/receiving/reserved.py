"""Messages that are for one group only: its redriven dead letters. Other groups, later ones too, skip them."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge

from openmessaging.broker.offset_set import OffsetSet

Reserved = dict[str, OffsetSet]
"""A partition's reserved offsets. By the group's name, so that one which is deleted and created again gets them."""
Reservation = tuple[int, int, str]
"""The start and the end of a range, and its group's name."""


def add(reserved: Reserved, start: int, end: int, group: str) -> None:
    """Reserve a range."""
    reserved.setdefault(group, OffsetSet()).add(start, end)


def trim(reserved: Reserved, start: int) -> None:
    """Forget the ranges that end at or before an offset."""
    for group, offsets in list(reserved.items()):
        offsets.trim(offsets.run_start(start + 1))
        if not offsets.size:
            del reserved[group]


def for_others(reserved: Reserved, group: str, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the parts of `[start, end)` that a group must skip, in order."""
    return iter(merge(*[offsets.ranges(start, end) for name, offsets in reserved.items() if name != group]))


def capture(reserved: Reserved) -> Iterator[Reservation]:
    """Return the present ranges in order. Later changes do not affect the iterator, so it needs no lock."""
    return iter(merge(*[_whole_ranges(offsets.copy(), group) for group, offsets in reserved.items()]))


def _whole_ranges(offsets: OffsetSet, group: str) -> Iterator[Reservation]:
    for _, end in offsets.ranges():
        if end not in offsets:  # otherwise only its page ends here
            yield offsets.run_start(end), end, group
