"""The rows in a rows event. Source: `Rows_event` in MySQL's source documentation, and "ROWS_EVENT_V1" in MariaDB's."""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from openmessaging.connectors.builtin.mysql.charsets import Decode
from openmessaging.connectors.builtin.mysql.fields import Read, Unread, field_of
from openmessaging.connectors.builtin.mysql.jsonb import Patched
from openmessaging.connectors.builtin.mysql.packed import inflate
from openmessaging.connectors.builtin.mysql.tablemap import Column, Cursor, TableMap, Type, Unreadable
from openmessaging.connectors.builtin.sql.losses import Losses
from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.builtin.sql.types import ColumnType
from openmessaging.connectors.builtin.sql.values import Row

__all__ = ["DELETES", "INSERTS", "ROWS_EVENTS", "Definition", "RowDecoder", "Unreadable"]

INSERTS, _UPDATES, DELETES = {23, 30, 166, 169}, {24, 31, 39, 167, 170}, {25, 32, 168, 171}
_VERSION_2 = {30, 31, 32, 39, 169, 170, 171}
_COMPRESSED = range(166, 172)
_PARTIAL = 39
ROWS_EVENTS = frozenset(INSERTS | _UPDATES | DELETES)
"""The types of the events that have rows."""

_INDEX_COLUMN = re.compile(r"DB_ROW_HASH_\d+|!hidden!.*", re.DOTALL)
"""The names of the columns behind MariaDB's long unique indexes and MySQL's indexes on expressions."""
_IMPLICIT_PERIOD = "row_start", "row_end"
_NO_END = {datetime(1970, 1, 1, tzinfo=UTC) + timedelta(0, 2**bits, -1) for bits in (31, 32)}
"""The end of a present row in a system-versioned table: the greatest TIMESTAMP, before MariaDB 11.5 and since."""


class Definition(NamedTuple):
    """A table as it is declared today. That of a table which is gone is empty."""

    types: Mapping[str, ColumnType] = {}
    key: tuple[str, ...] = ()
    row_end: str | None = None
    """In a system-versioned table that declares it, the column with the end of a row's time."""
    unlogged: tuple[str, ...] = ()
    """The generated columns, if the server leaves them out of some rows."""
    notes: Mapping[str, str] = {}
    """How its columns compare."""


_Layout = list[tuple[str, int, int, Read]]
"""For each column in a row: its name, its bit among the nulls, and its field's size and function."""


class RowDecoder:
    """Reads the rows of a table while the log describes it in one way. `decoders` has one for each text's collation."""

    def __init__(self, table: TableMap, today: Definition, decoders: Mapping[int, Decode | None]) -> None:
        self._label = table.label
        undeclared = {column.name: column for column in table.columns if column.name not in today.types}
        self._hidden, self._row_end = _internal_columns(table, today, undeclared)
        self._layouts: dict[bytes, _Layout] = {}
        self._documents = [column.name for column in table.columns if column.type is Type.JSON]

        fields = {}
        for column in table.columns:
            declared = today.types.get(column.name)
            losses = Losses(f"{table.label}.{column.name}")
            fields[column.name] = field_of(column, declared, decoders.get(column.collation), losses)
        self._fields = fields

        columns = {name: (each.schema, each.convert) for name, each in fields.items() if name not in self._hidden}
        # A unique index that stands in for a primary key is none to the snapshot.
        key = [name for name in table.key if name in columns] if today.key or not today.types else []
        # A column that was dropped since may have been a generated one.
        dropped = undeclared if today.types else ()
        self._dispensable = {*self._hidden, *dropped} - {*key, self._row_end}
        self.format = RowFormat(columns, key, table.database, table.name, today.notes)

    @property
    def is_versioned(self) -> bool:
        """Whether the table is system-versioned."""
        return self._row_end is not None

    def changes(self, event_type: int, body: bytes) -> list[tuple[Row | None, Row | None]]:
        """The old and the new row of each change in an event, which is given without its common header and checksum.

        Both are None for a change to the history of a system-versioned table. Raises Unreadable.
        """
        has_old, has_new = event_type not in INSERTS, event_type not in DELETES
        changes: list[tuple[Row | None, Row | None]] = []
        old = new = None
        try:
            before, after, position = self._header(event_type, body)
            if event_type in _COMPRESSED:
                body, position = inflate(body[position:]), 0
            while position < len(body):
                if has_old:
                    old, position = _row(before, body, position)
                if old is not None and event_type == _PARTIAL:
                    new, position = self._patched_row(after, body, position, old)
                elif has_new:
                    new, position = _row(after, body, position)
                changes.append((old, new))
            if position > len(body):
                raise IndexError("it ends early")
        except (IndexError, ValueError, ArithmeticError, struct.error) as cause:
            raise Unreadable(f"a change to {self._label} in an unknown format ({cause})") from None
        if self._hidden or self._row_end:
            return [(self._visible(old), self._visible(new)) for old, new in changes]
        return changes

    def _header(self, event_type: int, body: bytes) -> tuple[_Layout, _Layout, int]:
        """The layouts of the old and the new rows, and the position of the first."""
        cursor = Cursor(body, 8 + (int.from_bytes(body[8:10], "little") if event_type in _VERSION_2 else 0))
        if (count := cursor.integer()) != len(self._fields):
            raise ValueError("its columns are not those of its table")
        before = self._layout(cursor.take((count + 7) // 8))
        after = self._layout(cursor.take((count + 7) // 8)) if event_type in _UPDATES else before
        return before, after, cursor.position

    def _layout(self, present: bytes) -> _Layout:
        if present not in self._layouts:
            layout: _Layout = []
            for number, (name, field) in enumerate(self._fields.items()):
                if present[number // 8] >> number % 8 & 1:
                    layout.append((name, 1 << len(layout), field.size, field.read))
                elif name not in self._dispensable:
                    raise Unreadable(
                        f"a change to {self._label} without the column {name} (binlog_row_image was not FULL)"
                    )
            if not layout:
                raise ValueError("it has no columns")
            self._layouts[present] = layout
        return self._layouts[present]

    def _patched_row(self, layout: _Layout, body: bytes, position: int, old: Row) -> tuple[Row, int]:
        """The row after an update that may give only the changes to its JSON documents."""
        cursor = Cursor(body, position)
        patched = int.from_bytes(cursor.take((len(self._documents) + 7) // 8), "little") if cursor.integer() & 1 else 0
        row, position = _row(layout, body, cursor.position)
        for number, name in enumerate(self._documents):
            if patched >> number & 1 and row.get(name) is not None:
                row[name] = Patched(old.get(name, b""), row[name])
        return row, position

    def _visible(self, row: Row | None) -> Row | None:
        """A row as a query would show it."""
        if row is None or (self._row_end and row[self._row_end] not in _NO_END):
            return None
        for name in self._hidden:
            row.pop(name, None)
        return row


def _row(layout: _Layout, body: bytes, start: int) -> tuple[Row, int]:
    end = start + (len(layout) + 7) // 8
    nulls = int.from_bytes(body[start:end], "little")
    row: Row = {}
    for name, bit, size, read in layout:
        if nulls & bit:
            row[name] = None
            continue
        if size >= 0:
            start, end = end, end + size
        elif size == -1:
            start, end = end + 1, end + 1 + body[end]
        else:
            start = end - size
            end = start + int.from_bytes(body[end:start], "little")
        try:
            row[name] = read(body[start:end])
        except ValueError as cause:
            row[name] = Unread(body[start:end], cause)
    return row, end


def _internal_columns(
    table: TableMap, today: Definition, undeclared: Mapping[str, Column]
) -> tuple[list[str], str | None]:
    """The logged columns that records leave out, and the column that ends a row's time if the table is versioned."""
    hidden = [name for name in undeclared if _INDEX_COLUMN.fullmatch(name)]
    hidden += today.unlogged

    row_end = today.row_end if any(column.name == today.row_end for column in table.columns) else None
    if all(_is_instant(undeclared.get(name)) for name in _IMPLICIT_PERIOD):
        hidden += _IMPLICIT_PERIOD
        row_end = _IMPLICIT_PERIOD[1]

    if table.key == ["my_row_id"] and "my_row_id" in undeclared and not today.key:
        hidden += table.key  # a key that MySQL generated, and is set not to show
    return hidden, row_end


def _is_instant(column: Column | None) -> bool:
    return column is not None and column.type is Type.TIMESTAMP2 and column.size == 6
