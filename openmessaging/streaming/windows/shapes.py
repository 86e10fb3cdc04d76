"""The kinds of windows: which rows belong together, and when a window closes. Times are in ms. Does no I/O."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import chain, repeat
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from openmessaging.model.window_checkpoint import Layout
from openmessaging.streaming.rows import OFFSET, PARTITION

EVENT_TIME, SESSION_KEY, WINDOW = "_oms_time", "_oms_key", "_oms_window"
"""Columns that the user never sees. `WINDOW` is an index into the lists of `Closed`."""
_IN_ORDER = [(EVENT_TIME, "ascending"), (PARTITION, "ascending"), (OFFSET, "ascending")]
_MOST_ROWS = 500_000
"""The rows of overlapping windows that are copied at once."""


class Closed(msgspec.Struct):
    """The windows that a new watermark closes, in the order of their ends."""

    watermark: int
    """The new watermark. It stops short of the requested one if the windows have too many rows for one step."""
    starts: list[int]
    ends: list[int]
    keys: list[str] | None
    """The key of each session."""
    tables: list[Any]
    """For each queue the rows of these windows, sorted by window and time."""
    rest: Open


class Open(msgspec.Struct):
    """The rows that are in a window which is still open."""

    tables: list[Any]
    horizon: int
    """The earliest time that such a row has, now or later."""
    due: int | None
    """The lowest watermark that closes one of them."""


class Fixed:
    """Tumbling and hopping windows. They begin at the multiples of `every`, and exclude their end."""

    def __init__(self, size: int, every: int) -> None:
        self.length = size
        self._every = every

    def first_due(self, time: int) -> int:
        """The end of the first window that contains a time."""
        return (time - self.length) // self._every * self._every + self._every + self.length

    def late_before(self, watermark: int) -> int:
        """The time before which a row belongs to a closed window."""
        return self.first_due(watermark) - self._every

    def still_open(self, tables: Sequence[Any], watermark: int) -> Open:
        """Drop the rows whose windows have all closed."""
        horizon = self.first_due(watermark) - self.length
        rest = [table.filter(pc.greater_equal(table[EVENT_TIME], horizon)) for table in tables]
        earliest = _earliest(rest)
        return Open(rest, horizon, None if earliest is None else self.first_due(max(earliest, watermark)))

    def close(self, tables: Sequence[Any], closed_to: int | None, watermark: int) -> Closed:
        """Close the windows that end after `closed_to` and not after `watermark`."""
        before = self.late_before(watermark)
        due = [table.filter(pc.less(table[EVENT_TIME], before)).sort_by(_IN_ORDER) for table in tables]
        times = [table[EVENT_TIME].to_pylist() for table in due]
        ends: list[int] = []
        spans: list[list[range]] = []
        copied = 0
        while (end := self._next_end(times, closed_to)) is not None and end <= watermark:
            if copied >= _MOST_ROWS:
                watermark = ends[-1]
                break
            ends.append(end)
            spans.append([range(bisect_left(each, end - self.length), bisect_left(each, end)) for each in times])
            copied += sum(map(len, spans[-1]))
            closed_to = end
        windows = [_numbered(table, [each[at] for each in spans]) for at, table in enumerate(due)]
        starts = [end - self.length for end in ends]
        return Closed(watermark, starts, ends, None, windows, self.still_open(tables, watermark))

    def _next_end(self, times: list[list[int]], closed_to: int | None) -> int | None:
        """The end of the next window that has a row."""
        if closed_to is None:
            return min((self.first_due(each[0]) for each in times if each), default=None)
        start = self.first_due(closed_to) - self.length
        firsts = [each[at] for each in times if (at := bisect_left(each, start)) < len(each)]
        return self.first_due(max(min(firsts), closed_to)) if firsts else None


def _numbered(table: Any, spans: list[range]) -> Any:
    rows = pa.array(list(chain.from_iterable(spans)), pa.int64())
    numbers = chain.from_iterable(repeat(number, len(span)) for number, span in enumerate(spans))
    return table.take(rows).append_column(WINDOW, pa.array(list(numbers), pa.int64()))


class Sessions:
    """Session windows: the rows of a key that are at most `gap` apart. A session ends `gap` after its last row."""

    def __init__(self, gap: int) -> None:
        self.length = gap

    def first_due(self, time: int) -> int:
        """The lowest watermark that can close the session of a row."""
        return time + self.length + 1

    def late_before(self, watermark: int) -> int:
        """The time before which a row may belong to a closed session."""
        return watermark

    def still_open(self, tables: Sequence[Any], watermark: int) -> Open:
        """Drop the rows of closed sessions."""
        return self.close(tables, None, watermark).rest

    def close(self, tables: Sequence[Any], _closed_to: int | None, watermark: int) -> Closed:
        """Close the sessions that end before `watermark`."""
        rows = pa.concat_tables([table.select([SESSION_KEY, EVENT_TIME]) for table in tables])
        if not len(rows):
            empty = [_numbered(table, []) for table in tables]
            return Closed(watermark, [], [], [], empty, Open(list(tables), watermark, None))
        sessions, session_of_row = self._sessions(rows)
        is_closed = pc.less(sessions["end"], watermark)
        order = pc.sort_indices(sessions, [("end", "ascending"), ("key", "ascending")])
        count = pc.sum(is_closed).as_py()
        numbers = pc.sort_indices(order).cast(pa.int64()).take(session_of_row)  # the closed ones come first
        windows, rest, at = [], [], 0
        for table in tables:
            own, at = numbers.slice(at, len(table)), at + len(table)
            closing = table.append_column(WINDOW, own).filter(pc.less(own, count))
            windows.append(closing.sort_by([(WINDOW, "ascending"), *_IN_ORDER]))
            rest.append(table.filter(pc.greater_equal(own, count)))
        closed = sessions.take(order[:count]).to_pydict()
        earliest = _earliest(rest)
        horizon = watermark if earliest is None else min(earliest, watermark)
        due = sessions["end"][order[count].as_py()].as_py() + 1 if count < len(sessions) else None
        return Closed(watermark, closed["start"], closed["end"], closed["key"], windows, Open(rest, horizon, due))

    def _sessions(self, rows: Any) -> tuple[Any, Any]:
        """A table of the sessions, and for each row the index of its session there."""
        keys = rows[SESSION_KEY].combine_chunks()
        codes, times = keys.dictionary_encode().indices, rows[EVENT_TIME].combine_chunks()  # they sort faster than text
        order = pc.sort_indices(
            pa.table([codes, times], ["key", "time"]), [("key", "ascending"), ("time", "ascending")]
        )
        codes, times = codes.take(order), times.take(order)
        apart = pc.greater(pc.subtract(times[1:], times[:-1]), self.length)
        breaks, edge = pc.or_(pc.not_equal(codes[1:], codes[:-1]), apart), pa.array([True])
        begins, ends = pa.concat_arrays([edge, breaks]), pa.concat_arrays([breaks, edge])
        columns = [keys.take(order.filter(begins)), times.filter(begins), pc.add(times.filter(ends), self.length)]
        indexes = pc.subtract(pc.cumulative_sum(begins.cast(pa.int64())), 1)
        return pa.table(columns, ["key", "start", "end"]), indexes.take(pc.sort_indices(order))


def _earliest(tables: Sequence[Any]) -> int | None:
    return min((pc.min(table[EVENT_TIME]).as_py() for table in tables if len(table)), default=None)


Shape = Fixed | Sessions


def shape_of(layout: Layout) -> Shape:
    """The kind of windows that a layout describes."""
    return Fixed(layout.size, layout.every) if layout.size and layout.every else Sessions(layout.gap or 0)
