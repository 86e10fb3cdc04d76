"""The rows of a table or query exactly as the database holds them, for comparing.

It shares no conversion with the sources and sinks, whose mistakes it would otherwise repeat. A value gets the type
that a record would have if that loses nothing, and else stays the database's text.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from openmessaging.connectors.builtin.sql.columns import describe
from openmessaging.connectors.builtin.sql.database import Database
from openmessaging.connectors.builtin.sql.order import KeyOrder, Mark, column_named, parameter
from openmessaging.connectors.builtin.sql.reader import Rows, estimate_rows, fetch
from openmessaging.connectors.builtin.sql.types import Vector
from openmessaging.connectors.builtin.sql.values import Convert, Row
from openmessaging.connectors.builtin.verify import canonical
from openmessaging.records.record import FieldType, Schema

RANGE_ROWS = 50_000
"""The rows of one key range. Each range is a transaction of its own, so that none holds up the database for long."""
_POSTGRES_TEXT = """SET LOCAL datestyle = ISO; SET LOCAL intervalstyle = postgres; SET LOCAL bytea_output = hex;
    SET LOCAL extra_float_digits = 3"""
_ARRAY_PART = re.compile(r'[{}]|"(?:[^"\\]++|\\.)*"|[^{},"]+', re.DOTALL)
_Expression = sa.ColumnElement[Any]


class ExactTable:
    """A table, view or query.

    Args:
        database: where it is.
        source: its definition.
        utc: whether PostgreSQL writes times within text, as in a range, in UTC and not in the server's zone.
        columns: those to read; by default all.
    """

    def __init__(
        self, database: Database, source: sa.FromClause, *, utc: bool, columns: Sequence[str] | None = None
    ) -> None:
        self._database, self._source, self._utc = database, source, utc
        self._columns: dict[str, tuple[_Expression, Convert]] = {}
        self.schemas: dict[str, Schema] = {}
        self.key = [str(column.name) for column in source.primary_key]
        self.condition: str | None = None
        """SQL that the rows meet."""
        self.only = False
        """Whether the rows of tables that inherit from it are left out."""
        with self._connect() as connection:
            self._order, self.estimate = KeyOrder.of(connection, source), estimate_rows(connection, source)
            self.has_row_security = _has_row_security(connection, source)
            """Whether policies may hide rows from this user."""
            for name, (schema, _) in describe(connection, source, columns)[0].items():
                declared = source.c[name].type if name in source.c else None
                if isinstance(declared, mysql.FLOAT) and declared.scale is None:
                    schema = Schema(FieldType.FLOAT32)
                self.schemas[name] = schema
                self._columns[name] = _column(database.dialect, column_named(name), declared, schema)

    def scan(self, columns: Sequence[str], range_rows: int = RANGE_ROWS) -> Iterator[list[Row]]:
        """Yield some columns of all rows, one key range after the other."""
        expressions = self._expressions(columns)
        if self._order is None:
            yield from (self._rows(columns, rows) for rows in self._fetch(sa.select(*expressions)))
            return
        after: Mark | None = None
        skip, count = 0, range_rows
        while count == range_rows:
            statement, count, mark = self._order.select(expressions, after), 0, None
            for rows in self._fetch(statement.limit(range_rows).offset(skip)):
                count, mark = count + len(rows), self._order.mark(rows[-1])
                yield self._rows(columns, rows)
            after, skip = (mark, 0) if mark else (after, skip + count)

    def find(self, columns: Sequence[str], key: Sequence[str], values: Sequence[Sequence[Any]]) -> Iterator[list[Row]]:
        """Yield the rows with some keys, and any that the database's collation takes for the same."""
        matches = [
            sa.and_(*(column_named(name) == self._parameter(value) for name, value in zip(key, each, strict=True)))
            for each in values
        ]
        for rows in self._fetch(sa.select(*self._expressions(columns)).where(sa.or_(*matches))):
            yield self._rows(columns, rows)

    def _parameter(self, value: Any) -> _Expression:
        # In PostgreSQL, text takes the column's type. MySQL would compare it with a number as a float.
        return parameter(str(value) if self._database.dialect == "postgresql" else value)

    @contextmanager
    def _connect(self) -> Iterator[sa.Connection]:
        with self._database.errors(), self._database.engine.connect() as connection:
            if self._database.dialect == "postgresql":
                connection.exec_driver_sql(_POSTGRES_TEXT + "; SET LOCAL timezone = UTC" * self._utc)
            yield connection

    def _expressions(self, columns: Sequence[str]) -> list[_Expression]:
        expressions = [self._columns[name][0] for name in columns] or [sa.literal_column("1")]
        return [each.label(f"oms_{number}") for number, each in enumerate(expressions)]

    def _fetch(self, statement: sa.Select[Any]) -> Iterator[Rows]:
        statement = statement.select_from(self._source)
        if self.condition:
            statement = statement.where(sa.literal_column(f"({self.condition})"))
        if self.only:
            statement = statement.with_hint(self._source, "ONLY")
        with self._connect() as connection, closing(fetch(connection, statement)) as batches:
            yield from batches

    def _rows(self, columns: Sequence[str], rows: Rows) -> list[Row]:
        parsers = [(name, self._columns[name][1]) for name in columns]
        return [
            {name: _parsed(parse, value) for (name, parse), value in zip(parsers, row, strict=False)} for row in rows
        ]


def _has_row_security(connection: sa.Connection, source: sa.FromClause) -> bool:
    if connection.dialect.name != "postgresql" or not isinstance(source, sa.Table):
        return False
    query = "SELECT row_security_active(to_regclass(concat_ws('.', quote_ident(:schema), quote_ident(:name))))"
    return bool(connection.scalar(sa.text(query), {"schema": source.schema, "name": str(source.name)}))


def _parsed(parse: Convert, value: Any) -> Any:
    try:
        return None if value is None else parse(value)
    except ValueError, ArithmeticError, RecursionError:
        return value


def _column(dialect: str, column: _Expression, declared: object, schema: Schema) -> tuple[_Expression, Convert]:
    kind = schema.field_type
    if dialect == "postgresql":
        # In the server's zone, the end of 9999 may lie in a year that Python lacks.
        value = sa.func.timezone("UTC", column) if kind is FieldType.TIMESTAMP else column
        return sa.case((sa.func.num_nulls(column) == 0, sa.func.concat(value))), _of_postgres(schema)
    if isinstance(declared, Vector):
        return column, lambda data: [canonical.shortest(each) for (each,) in struct.iter_unpack("<f", data)]
    if isinstance(declared, mysql.BIT | mysql.FLOAT):
        column = column.op("+")(sa.literal_column("0"))  # or bits would be bytes, and a FLOAT have six digits
    return column, partial(_of_driver, kind, canonical.PARSERS.get(kind))


def _of_driver(kind: FieldType, parse: Callable[[str], Any] | None, value: Any) -> Any:
    if isinstance(value, str):
        return parse(value) if parse else value
    if isinstance(value, timedelta):
        return canonical.duration(value)
    if kind is FieldType.BOOLEAN and value in (0, 1):
        return bool(value)
    if kind is FieldType.DECIMAL and isinstance(value, int | float):
        return Decimal(repr(value))
    if kind is FieldType.TIMESTAMP:
        return canonical.in_utc(value)
    return canonical.shortest(value) if kind is FieldType.FLOAT32 else value


def _of_postgres(schema: Schema) -> Convert:
    match schema.field_type:
        case FieldType.ARRAY if schema.value_schema:
            return partial(_array, _of_postgres(schema.value_schema))
        case FieldType.INT16 | FieldType.INT32 | FieldType.INT64:
            return int
        case FieldType.FLOAT32 | FieldType.FLOAT64:
            return float
        case FieldType.DECIMAL:
            return Decimal
        case FieldType.BOOLEAN:
            return lambda text: text == "t"
        case FieldType.BYTES:
            return lambda text: bytes.fromhex(text[2:])
    return canonical.PARSERS.get(schema.field_type, str)


def _array(item: Convert, text: str) -> Any:
    if not text.startswith("{"):
        return text  # it has bounds, which a list would lose
    open_lists: list[list[Any]] = [[]]
    for part in _ARRAY_PART.findall(text):
        if part == "{":
            open_lists[-1].append(dimension := canonical.Dimension())
            open_lists.append(dimension)
        elif part == "}":
            open_lists.pop()
        elif part.startswith('"'):
            open_lists[-1].append(_parsed(item, re.sub(r"\\(.)", r"\1", part[1:-1], flags=re.DOTALL)))
        else:
            open_lists[-1].append(None if part == "NULL" else _parsed(item, part))
    return open_lists[0][0]
