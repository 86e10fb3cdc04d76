"""A set of offsets that stays cheap to count, copy and combine when it has millions of gaps."""

from __future__ import annotations

import sys
from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator

from openmessaging.broker.ranges import Range

PAGE = 4096
"""Offsets per page of the bitmap."""
_END = sys.maxsize


class OffsetSet:
    """A bitmap in pages, of which the empty ones are left out. Each page is an int, so copies share them."""

    __slots__ = ("_numbers", "_pages", "size")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        self._pages: dict[int, int] = {}
        self._numbers: list[int] = []
        """The keys of `_pages`, in order."""
        self.size = 0
        """The number of offsets."""
        for start, end in ranges:
            self.add(start, end)

    def __contains__(self, offset: int) -> bool:
        number, bit = divmod(offset, PAGE)
        return bool(self._pages.get(number, 0) >> bit & 1)

    def copy(self) -> OffsetSet:
        """Return a set that later changes of this one do not affect."""
        copy = OffsetSet()
        copy._pages = self._pages.copy()
        copy._numbers = self._numbers.copy()
        copy.size = self.size
        return copy

    def add(self, start: int, end: int) -> None:
        """Add the offsets `[start, end)`."""
        while start < end:
            number, bit = divmod(start, PAGE)
            length = min(end - start, PAGE - bit)
            start += length

            page = self._pages.get(number, 0)
            if not page:
                insort(self._numbers, number)

            added = ((1 << length) - 1) & ~(page >> bit)
            self._pages[number] = page | added << bit
            self.size += added.bit_count()

    def remove(self, start: int, end: int) -> None:
        """Remove those of the offsets `[start, end)` that are in the set."""
        while start < end:
            number, bit = divmod(start, PAGE)
            length = min(end - start, PAGE - bit)
            start += length

            page = self._pages.get(number, 0)
            removed = ((1 << length) - 1) & (page >> bit)
            self.size -= removed.bit_count()

            if rest := page ^ removed << bit:
                self._pages[number] = rest
            elif page:
                del self._pages[number]
                del self._numbers[bisect_left(self._numbers, number)]

    def trim(self, start: int) -> None:
        """Remove the offsets below `start`."""
        whole_pages = bisect_left(self._numbers, start // PAGE)
        dropped = map(self._pages.pop, self._numbers[:whole_pages])
        self.size -= sum(map(int.bit_count, dropped))
        del self._numbers[:whole_pages]
        self.remove(start - start % PAGE, start)

    def update(self, other: OffsetSet) -> None:
        """Add the offsets of another set."""
        for number, bits in other._pages.items():
            page = self._pages.get(number, 0)
            self._pages[number] = page | bits
            self.size += (bits & ~page).bit_count()
        self._numbers = sorted(self._pages)

    def first(self) -> int:
        """Return the lowest offset. The set must not be empty."""
        number = self._numbers[0]
        return number * PAGE + lowest_bit(self._pages[number])

    def run_start(self, end: int) -> int:
        """Return the lowest offset from which the set has all up to `end`; `end` if it lacks the one before that."""
        while end > 0:
            number, last_bit = divmod(end - 1, PAGE)
            missing = ((2 << last_bit) - 1) & ~self._pages.get(number, 0)
            end = number * PAGE + missing.bit_length()
            if missing:
                break
        return end

    def count(self, start: int, end: int) -> int:
        """Count the offsets in `[start, end)`."""
        if start >= end:
            return 0

        covers_most = 2 * len(self._places(start, end)) > len(self._numbers) + 4
        if covers_most:
            return self.size - self.count(0, start) - self.count(end, _END)
        return sum(bits.bit_count() for _, bits in self._within(start, end))

    def count_not_in(self, other: OffsetSet, end: int) -> int:
        """Count the offsets below `end` that another set lacks."""
        return sum((bits & ~other._pages.get(number, 0)).bit_count() for number, bits in self._within(0, end))

    def ranges(self, start: int = 0, end: int = _END) -> Iterator[Range]:
        """Yield the offsets in `[start, end)` as ranges, in order. A range also ends where its page does."""
        for number, bits in self._within(start, end):
            offset = number * PAGE
            rest = bits
            while rest:
                gap = lowest_bit(rest)
                length = lowest_bit(~(rest >> gap))
                yield offset + gap, offset + gap + length
                offset += gap + length
                rest >>= gap + length

    def _places(self, start: int, end: int) -> range:
        """Find the places in `_numbers` of the pages that overlap a range."""
        return range(bisect_left(self._numbers, start // PAGE), bisect_left(self._numbers, (end + PAGE - 1) // PAGE))

    def _within(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the number of each page that overlaps a range, and its bits within that range."""
        for place in self._places(start, end):
            number = self._numbers[place]
            base = number * PAGE
            bits = self._pages[number]
            if start > base:
                bits &= -1 << (start - base)
            if end < base + PAGE:
                bits &= (1 << (end - base)) - 1
            yield number, bits


def lowest_bit(bits: int) -> int:
    """Return the place of the lowest bit that is set."""
    return (bits & -bits).bit_length() - 1
