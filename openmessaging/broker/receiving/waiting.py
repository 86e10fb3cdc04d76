"""The messages of a cursor that wait for a retry, or behind another message of their key.

There may be millions. They are kept in chunks of arrays, which the garbage collector need not walk. A change touches
one chunk, and a snapshot shares the chunks until they change.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from operator import attrgetter
from typing import Any, NamedTuple

CHUNK_SPANS = 256
"""A chunk with more spans is split."""
_LATEST_MS = 1 << 62
"""Later due times, which the first releases accepted, might not fit an array."""
_EMPTY: list[Any] = []
"""Shared by all cursors in which no message has waited yet, and never changed."""

Row = tuple[int, int, int, int]
"""The fields of a `Span`."""


class Span(NamedTuple):
    """Messages `start` to `end` (exclusive), all delivered `attempt` times so far and not due before `visible_ms`."""

    start: int
    end: int
    attempt: int
    visible_ms: int

    @property
    def is_retry(self) -> bool:
        """Whether its messages have failed, or were put off without counting the delivery."""
        return bool(self.attempt or self.visible_ms)


class _Chunk:
    """Neighbouring spans as columns in order of offset, with their starts once more in order of due time."""

    __slots__ = (
        "attempts",
        "due_starts",
        "due_times",
        "encoded",
        "ends",
        "epoch",
        "retries",
        "size",
        "starts",
        "times",
    )

    def __init__(self, rows: Sequence[Row], epoch: int) -> None:
        self.starts, self.ends, self.attempts, self.times = (array("q", each) for each in zip(*rows, strict=True))
        by_time = sorted(zip(self.times, self.starts, strict=True))
        self.due_times, self.due_starts = (array("q", each) for each in zip(*by_time, strict=True))
        self.size = sum(self.ends) - sum(self.starts)
        self.retries = sum(end - start for start, end, attempt, time in rows if attempt or time)
        self.epoch = epoch
        self.encoded: tuple[int, bytes] | None = None
        """Its bytes in a snapshot, after the shift of the clock for which they hold."""

    def copy(self, epoch: int) -> _Chunk:
        copy = _Chunk.__new__(_Chunk)
        for column in ("starts", "ends", "attempts", "times", "due_times", "due_starts"):
            setattr(copy, column, getattr(self, column)[:])
        copy.size = self.size
        copy.retries = self.retries
        copy.epoch = epoch
        copy.encoded = None
        return copy

    def earliest(self) -> tuple[int, int]:
        return self.due_times[0], self.due_starts[0]

    def row(self, place: int) -> Row:
        return self.starts[place], self.ends[place], self.attempts[place], self.times[place]

    def rows(self) -> list[Row]:
        return list(zip(self.starts, self.ends, self.attempts, self.times, strict=True))

    def insert(self, row: Row) -> None:
        start, end, attempt, time = row
        place = bisect_left(self.starts, start)
        self.starts.insert(place, start)
        self.ends.insert(place, end)
        self.attempts.insert(place, attempt)
        self.times.insert(place, time)

        rank = self._rank(time, start)
        self.due_times.insert(rank, time)
        self.due_starts.insert(rank, start)

        self.size += end - start
        if attempt or time:
            self.retries += end - start

    def delete(self, row: Row) -> None:
        start, end, attempt, time = row
        place = bisect_left(self.starts, start)
        del self.starts[place], self.ends[place], self.attempts[place], self.times[place]

        rank = self._rank(time, start)
        del self.due_times[rank], self.due_starts[rank]

        self.size -= end - start
        if attempt or time:
            self.retries -= end - start

    def _rank(self, time: int, start: int) -> int:
        """Find a span's place in the order of due time."""
        times = self.due_times
        return bisect_left(self.due_starts, start, bisect_left(times, time), bisect_right(times, time))


class Waiting:
    """Spans of waiting messages, indexed by offset and by due time. Equal neighbours are one span."""

    __slots__ = ("_chunks", "_earliest", "_epoch", "_firsts", "_shift_ms", "retries", "size")

    def __init__(self) -> None:
        self._chunks: list[_Chunk] = _EMPTY
        self._firsts: list[int] = _EMPTY
        """The first offset of each chunk."""
        self._earliest: list[tuple[int, int]] = _EMPTY
        """The time and the start of each chunk's earliest span, in order."""
        self._epoch = 0
        """Counts the snapshots. A chunk of an earlier epoch is copied before it is changed."""
        self._shift_ms = 0
        """How far the clock was set back in all. The times in the chunks are later by so much, except for 0."""
        self.size = 0
        """The number of messages."""
        self.retries = 0
        """The number of those for which `Span.is_retry` holds."""

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[Span]:
        return self.within(0, sys.maxsize)

    def within(self, start: int, end: int) -> Iterator[Span]:
        """Yield the spans that overlap `[start, end)`, in order of offset."""
        return map(self._span, self._rows(start, end))

    def at(self, offset: int) -> Span | None:
        """Return the span that holds an offset."""
        row = self._next_row(offset)
        return self._span(row) if row is not None and row[0] <= offset else None

    def has_due(self, now_ms: int) -> bool:
        """Return whether any message is due."""
        return bool(self._earliest) and self._earliest[0][0] <= now_ms + self._shift_ms

    def due(self, now_ms: int, messages: int) -> list[Span]:
        """Return enough due spans to cover `messages`, earliest first. Removes nothing."""
        found: list[Span] = []
        if not self._earliest:
            return found

        # This merges the chunks. Each joins in once the first span of the one before it is taken.
        chunks = iter(self._earliest)
        heap = [(*next(chunks), 0)]
        while messages > 0 and heap and heap[0][0] <= now_ms + self._shift_ms:
            _, start, rank = heappop(heap)
            chunk = self._chunks[bisect_right(self._firsts, start) - 1]
            span = self._span(chunk.row(bisect_left(chunk.starts, start)))
            found.append(span)
            messages -= span.end - start

            if rank + 1 < len(chunk.starts):
                heappush(heap, (chunk.due_times[rank + 1], chunk.due_starts[rank + 1], rank + 1))
            if rank == 0 and (following := next(chunks, None)):
                heappush(heap, (*following, 0))
        return found

    def due_retries(self, now_ms: int, count: int) -> list[Span]:
        """Return up to `count` spans that had a delay and are due, the earliest of each chunk first."""
        found: list[Span] = []
        for chunk in self._chunks:
            first = bisect_right(chunk.due_times, 0)
            last = bisect_right(chunk.due_times, now_ms + self._shift_ms)
            for start in chunk.due_starts[first:last]:
                found.append(self._span(chunk.row(bisect_left(chunk.starts, start))))
                if len(found) >= count:
                    return found
        return found

    def add(self, start: int, end: int, attempt: int, visible_ms: int) -> None:
        """Add messages that are not waiting yet."""
        time = min(visible_ms, _LATEST_MS) + self._shift_ms if visible_ms > 0 else 0
        for neighbour in self._rows(start - 1, end + 1):
            if neighbour[2:] == (attempt, time):
                start = min(start, neighbour[0])
                end = max(end, neighbour[1])
                self._replace(neighbour, ())
        self._replace(None, [(start, end, attempt, time)])

    def remove(self, start: int, end: int) -> None:
        """Remove any waiting messages in `[start, end)`."""
        for row in self._rows(start, end):
            first, last, attempt, time = row
            rest = []
            if first < start:
                rest.append((first, start, attempt, time))
            if end < last:
                rest.append((end, last, attempt, time))
            self._replace(row, rest)

    def trim(self, start: int) -> None:
        """Remove the messages below an offset, a chunk at a time."""
        count = bisect_right(self._firsts, start) - 1
        if count > 0:
            dropped = self._chunks[:count]
            del self._chunks[:count], self._firsts[:count]
            self.size -= sum(map(attrgetter("size"), dropped))
            self.retries -= sum(map(attrgetter("retries"), dropped))
            self._earliest = [each for each in self._earliest if each[1] >= self._firsts[0]]
        self.remove(0, start)

    def set_back(self, by_ms: int) -> None:
        """Move all due times earlier after the clock was set back."""
        self._shift_ms += by_ms

    def load(self, rows: Sequence[Row]) -> None:
        """Take the spans of a snapshot, which are in order. Nothing may have been added before."""
        for at in range(0, len(rows), CHUNK_SPANS):
            part = [row if row[3] <= _LATEST_MS else (*row[:3], _LATEST_MS) for row in rows[at : at + CHUNK_SPANS]]
            self._attach(len(self._chunks), _Chunk(part, self._epoch))

    def capture(self, encode: Callable[[list[Row]], bytes]) -> Iterator[tuple[int, bytes]]:
        """Freeze the spans for a snapshot. The iterator needs no lock, and yields each chunk's count and bytes.

        `encode` is called only for the chunks that have changed since the last snapshot.
        """
        self._epoch += 1
        return _encode_chunks(self._chunks.copy(), self._shift_ms, encode)

    def _span(self, row: Row) -> Span:
        return Span._make(_shifted(row, self._shift_ms) if self._shift_ms else row)

    def _rows(self, start: int, end: int) -> Iterator[Row]:
        """Yield the rows that overlap a range. Each is looked up anew, so the caller may change them."""
        while start < end and (row := self._next_row(start)) is not None and row[0] < end:
            yield row
            start = row[1]

    def _next_row(self, offset: int) -> Row | None:
        """Find the first row that ends after an offset."""
        number = max(bisect_right(self._firsts, offset) - 1, 0)
        for chunk in self._chunks[number : number + 2]:
            if offset < chunk.ends[-1]:
                return chunk.row(bisect_right(chunk.ends, offset))
        return None

    def _replace(self, old: Row | None, new: Sequence[Row]) -> None:
        """Replace a row by what is left of it, or add one."""
        if not self._chunks:
            self._attach(0, _Chunk(new, self._epoch))
            return

        start = (old or new[0])[0]
        number = max(bisect_right(self._firsts, start) - 1, 0)
        chunk = self._detach(number)
        if chunk.epoch != self._epoch:
            chunk = chunk.copy(self._epoch)

        if old is not None:
            chunk.delete(old)
        for row in new:
            chunk.insert(row)
        self._put_back(number, chunk)

    def _put_back(self, number: int, chunk: _Chunk) -> None:
        """Attach a changed chunk again. A large one is split, and a small one is joined with a small predecessor."""
        count = len(chunk.starts)
        if not count:
            return

        if count > CHUNK_SPANS:
            rows = chunk.rows()
            middle = count * 3 // 4  # most spans are added at the end
            self._attach(number, _Chunk(rows[:middle], self._epoch))
            self._attach(number + 1, _Chunk(rows[middle:], self._epoch))
        elif number and count + len(self._chunks[number - 1].starts) <= CHUNK_SPANS // 2:
            rows = self._detach(number - 1).rows() + chunk.rows()
            self._attach(number - 1, _Chunk(rows, self._epoch))
        else:
            self._attach(number, chunk)

    def _attach(self, number: int, chunk: _Chunk) -> None:
        if self._chunks is _EMPTY:
            self._chunks, self._firsts, self._earliest = [], [], []

        self._chunks.insert(number, chunk)
        self._firsts.insert(number, chunk.starts[0])
        insort(self._earliest, chunk.earliest())
        self.size += chunk.size
        self.retries += chunk.retries

    def _detach(self, number: int) -> _Chunk:
        chunk = self._chunks.pop(number)
        del self._firsts[number]
        del self._earliest[bisect_left(self._earliest, chunk.earliest())]
        self.size -= chunk.size
        self.retries -= chunk.retries
        return chunk


def _shifted(row: Row, shift_ms: int) -> Row:
    start, end, attempt, time = row
    return start, end, attempt, max(time - shift_ms, 0)


def _encode_chunks(
    chunks: list[_Chunk], shift_ms: int, encode: Callable[[list[Row]], bytes]
) -> Iterator[tuple[int, bytes]]:
    for chunk in chunks:
        encoded = chunk.encoded
        if encoded is None or encoded[0] != shift_ms:
            rows = [_shifted(row, shift_ms) for row in chunk.rows()] if shift_ms else chunk.rows()
            encoded = chunk.encoded = shift_ms, encode(rows)
        yield len(chunk.starts), encoded[1]
