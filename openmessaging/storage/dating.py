"""Tells when a partition's batches were really stored, after a wrong clock has stamped some of them.

A batch keeps its *stamp*, the time that the clock showed. Where the stamps of a partition go back, its index records a
`Fall`. Either the clock was ahead before the fall, or it was behind afterwards, and only later times can tell which.
So nothing is rewritten, and each question is answered from the stamps and the present time:

- A batch whose stamp is in the future was stored no later than the next fall, or than the clock's last jump.
- If the clock has since run through the times that it fell back over, it was ahead before the fall.
- If it has got past them without running through them, it was behind after the fall.

A wrong guess dates a batch too late, so that retention keeps it longer and a seek includes it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property, partial
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.storage.clock_watch import JUMP_MS

if TYPE_CHECKING:
    from openmessaging.storage.index import IndexEntry, IndexFile


class Fall(NamedTuple):
    """The clock went back from `from_ms` to `to_ms` before the batch at `offset` was stored."""

    offset: int
    from_ms: int
    to_ms: int

    @property
    def depth_ms(self) -> int:
        """How far the clock went back."""
        return self.from_ms - self.to_ms

    def quarter_ms(self, number: int) -> int:
        """Return the time at which so many quarters of the fall are made up."""
        return self.to_ms + self.depth_ms * number // 4


class Dating:
    """The dates of one partition's batches at one moment. It is used under the lock of the indexes.

    Args:
        partition: The partition's index.
        now_ms: The present time, which is taken to be right.
        future_stored_ms: A time by which all batches with a stamp in the future were stored.
    """

    def __init__(self, partition: IndexFile, now_ms: int, future_stored_ms: int) -> None:
        self._partition = partition
        self._now_ms = now_ms
        self._future_ms = now_ms + JUMP_MS
        self._future_stored_ms = future_stored_ms
        self._ran_through: dict[Fall, bool] = {}

    def date_of(self, entry: IndexEntry) -> int:
        """Return when a batch was stored."""
        stamp_ms = entry.timestamp_ms
        for fall in self._partition.falls:
            if entry.base_offset >= fall.offset:
                if self._was_behind(fall, stamp_ms):
                    return min(max(stamp_ms + fall.depth_ms, fall.from_ms), self._now_ms)
            elif self._was_ahead(fall, stamp_ms):
                return min(fall.to_ms, self._future_stored_ms) if stamp_ms > self._future_ms else fall.to_ms

        return self._future_stored_ms if stamp_ms > self._future_ms else stamp_ms

    def first_since(self, time_ms: int) -> int:
        """Return the number of the first batch that was stored at or after a time, or the index's `total`."""
        partition = self._partition
        for start, end in self._pieces():
            if self.date_of(partition.entry(end - 1)) >= time_ms:
                return partition.search(lambda entry: self.date_of(entry) >= time_ms, start, end)
        return partition.total

    def _was_behind(self, fall: Fall, stamp_ms: int) -> bool:
        """Return whether a stamp after a fall is from a clock that was behind."""
        return fall.from_ms <= self._future_ms and stamp_ms < fall.quarter_ms(2) and not self._has_run_through(fall)

    def _was_ahead(self, fall: Fall, stamp_ms: int) -> bool:
        """Return whether a stamp before a fall is from a clock that was ahead, and which that fall has corrected."""
        if stamp_ms <= fall.to_ms or fall.to_ms > self._future_ms:
            return False
        if stamp_ms > self._future_ms:
            return True
        return stamp_ms <= fall.from_ms and self._has_run_through(fall)

    def _has_run_through(self, fall: Fall) -> bool:
        """Return whether later batches have stamps in both of the middle quarters of a fall."""
        if fall not in self._ran_through:
            middle = pairwise(fall.quarter_ms(number) for number in (1, 2, 3))
            self._ran_through[fall] = all(self._has_stamp(fall.offset, *quarter) for quarter in middle)
        return self._ran_through[fall]

    def _has_stamp(self, offset: int, from_ms: int, until_ms: int) -> bool:
        """Return whether a batch at or after the offset of a fall has a stamp in `[from_ms, until_ms)`."""
        entry = self._partition.entry
        for start, end in self._runs:
            if entry(start).base_offset >= offset:
                number = self._first_stamped(from_ms, start, end)
                if number < end and entry(number).timestamp_ms < until_ms:
                    return True
        return False

    @cached_property
    def _runs(self) -> list[tuple[int, int]]:
        """The ranges of entry numbers between the falls. In each, the stamps never decrease."""
        partition = self._partition
        falls = [partition.search(partial(_begins_from, fall.offset)) for fall in partition.falls]
        return list(pairwise(sorted({partition.first, *falls, partition.total})))

    def _pieces(self) -> Iterator[tuple[int, int]]:
        """Yield ranges of entry numbers in which the dates never decrease, because one rule dates all of a range."""
        borders = {self._future_ms + 1}
        for fall in self._partition.falls:
            borders |= {fall.to_ms + 1, fall.quarter_ms(2), fall.from_ms + 1}

        entry = self._partition.entry
        for start, end in self._runs:
            first_ms, last_ms = entry(start).timestamp_ms, entry(end - 1).timestamp_ms
            cuts = [self._first_stamped(each, start, end) for each in borders if first_ms < each <= last_ms]
            yield from pairwise(sorted({start, *cuts, end}))

    def _first_stamped(self, time_ms: int, start: int, end: int) -> int:
        return self._partition.search(lambda entry: entry.timestamp_ms >= time_ms, start, end)


def _begins_from(offset: int, entry: IndexEntry) -> bool:
    return entry.base_offset >= offset
