"""Tells which rows of a poll an earlier poll may have read. Only those can leave a filter or a route."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.captured import UNSURE
from openmessaging.connectors.recopy import RECOPY
from openmessaging.records.inference import INTEGER_BITS
from openmessaging.records.record import Record

_HIGHEST = "highest_key"


class Rereads:
    """Marks the rows that may replace earlier ones. A row whose integer key exceeds all earlier keys is new.

    Args:
        offset: where the source starts.
        timestamp: the column by which it finds changed rows, if any.
        is_possible: whether its settings let it read a row twice.
    """

    def __init__(self, offset: Mapping[str, Any], timestamp: str | None, *, is_possible: bool) -> None:
        self._timestamp = timestamp
        self._is_possible = is_possible
        self._has_polled = bool(offset) and not offset.get(RECOPY)
        self._highest: dict[str, int] = dict(offset.get(_HIGHEST, {}))
        """The highest key that was read, by the name of its column."""

        # These describe the current poll.
        self._may_reread = False
        self._column: str | None = None
        self._new_above: int | None = None

    def begin_poll(self, table: RowFormat, find_highest: Callable[[str], Any], *, hides_key: bool) -> None:
        """Prepare for a poll. `find_highest` returns a column's highest value, for an offset that does not tell it.

        With `hides_key`, the highest key must not be stored in an offset, so any row counts as possibly read before.
        """
        is_possible = self._is_possible and self._timestamp not in table.key
        self._may_reread = is_possible and self._has_polled
        self._has_polled = True

        has_integer_key = len(table.key) == 1 and table.columns[table.key[0]][0].field_type in INTEGER_BITS
        self._column = column = table.key[0] if is_possible and has_integer_key and not hides_key else None
        if column and self._may_reread and column not in self._highest:
            self._raise_highest(column, find_highest(column))
        self._new_above = self._highest.get(column) if column else None

    def mark(self, row: Record) -> None:
        """Note on a row whether it may have been read before, and add the highest key to its offset."""
        is_new = False
        if self._column:
            key = row.key[self._column]
            is_new = self._new_above is not None and isinstance(key, int) and key > self._new_above
            self._raise_highest(self._column, key)
            if row.offset is not None:
                row.offset[_HIGHEST] = self._highest

        if self._may_reread and not is_new:
            row.extensions = {**(row.extensions or {}), UNSURE: "true"}

    def _raise_highest(self, column: str, key: object) -> None:
        if isinstance(key, int):  # a query's key may be null, and SQLite's of any type
            self._highest = {column: max(key, self._highest.get(column, key))}
