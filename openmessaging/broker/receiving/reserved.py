"""Messages that are for one group only: its redriven dead letters. Other groups, later ones too, skip them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter

Reserved = list[tuple[int, int, str]]
"""The (start, end, group name) of a partition's reserved ranges, in order. By name, so that a group which is deleted
and created again still gets them."""


def add(reserved: Reserved, start: int, end: int, group: str) -> None:
    """Reserve a range that follows all others."""
    if reserved and reserved[-1][1:] == (start, group):
        start = reserved.pop()[0]
    reserved.append((start, end, group))


def trim(reserved: Reserved, start: int) -> None:
    """Forget the ranges that end at or before an offset."""
    del reserved[: bisect_right(reserved, start, key=itemgetter(1))]


def for_others(reserved: Reserved, group: str, start: int, end: int) -> Iterator[tuple[int, int]]:
    """The parts of `[start, end)` that a group must skip, in order."""
    for at in range(bisect_right(reserved, start, key=itemgetter(1)), len(reserved)):
        first, last, name = reserved[at]
        if max(first, start) >= end:
            return
        if name != group:
            yield max(first, start), min(last, end)
