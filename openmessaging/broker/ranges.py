"""Sets of offsets as sorted bounds: `[0, 5, 9, 10]` holds 0 to 4 and 9. Memory grows with the gaps, not the offsets."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence

Range = tuple[int, int]
"""`[start, end)`."""


def holds(bounds: list[int], start: int, end: int) -> bool:
    """Whether all of `[start, end)` is in the set."""
    at = bisect_right(bounds, start)
    return at & 1 == 1 and end <= bounds[at]


def within(bounds: list[int], start: int, end: int) -> list[Range]:
    """The parts of `[start, end)` that are in the set."""
    return subtract(bounds[bisect_right(bounds, start) & ~1 : bisect_left(bounds, end) + 1 & ~1], start, end)


def subtract(bounds: list[int], start: int, end: int) -> list[Range]:
    """Remove `[start, end)` in place; return the ranges actually removed."""
    left = bisect_left(bounds, start)
    right = bisect_right(bounds, end)
    before = [start] if left & 1 else []
    after = [end] if right & 1 else []
    taken = before + bounds[left:right] + after
    bounds[left:right] = before + after
    return [(taken[i], taken[i + 1]) for i in range(0, len(taken), 2) if taken[i] < taken[i + 1]]


def extend(bounds: list[int], start: int, end: int) -> None:
    """Append `[start, end)` in place; it must follow all offsets in the set."""
    if start < end:
        if bounds and bounds[-1] == start:
            bounds[-1] = end
        else:
            bounds += (start, end)


def pairs(bounds: list[int]) -> list[Range]:
    """The set as ranges."""
    return list(zip(bounds[::2], bounds[1::2], strict=True))


def size(bounds: list[int]) -> int:
    """How many offsets the set holds."""
    return sum(bounds[1::2]) - sum(bounds[::2])


def from_offsets(offsets: Sequence[int]) -> list[Range]:
    """Merge offsets, in any order and with duplicates, into disjoint ranges."""
    if len(offsets) == 1:
        return [(offsets[0], offsets[0] + 1)]
    if offsets and offsets == list(range(offsets[0], offsets[0] + len(offsets))):
        return [(offsets[0], offsets[-1] + 1)]
    found: list[Range] = []
    for offset in sorted(set(offsets)):
        if found and found[-1][1] == offset:
            found[-1] = (found[-1][0], offset + 1)
        else:
            found.append((offset, offset + 1))
    return found
