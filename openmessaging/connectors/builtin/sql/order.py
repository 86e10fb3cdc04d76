"""Reading rows in the order of their key, so that a read can go on after any of them.

Only the database compares keys. Python would sort text, UUIDs and enums differently.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from openmessaging.connectors.builtin.sql.database import MYSQL
from openmessaging.connectors.builtin.sql.values import as_text

Mark = list[Any]
"""The key of a row as JSON values."""

POSTGRES_ORDERS = """SELECT attname, concat(atttypid, '/', attcollation) FROM pg_attribute JOIN pg_type t
    ON t.oid = atttypid WHERE attrelid = {} AND typcategory <> 'C' AND NOT (typcategory = 'E' AND typtype = 'd')
    AND NOT (typcategory = 'N' AND typtype = 'b' AND starts_with(typname, 'reg'))"""
"""SQL for the type and collation of each column of a table that can be compared with the text of a value."""
# Not if only a prefix is indexed or a part descends, since sorting without the index looks at 1,024 bytes.
# In other character sets, a key may come back from Unicode as another one.
_MYSQL_ORDERS = """SELECT c.column_name, CONCAT_WS('/', c.column_type, c.collation_name)
    FROM information_schema.columns c JOIN information_schema.statistics s ON s.column_name = c.column_name
    WHERE c.table_schema = COALESCE(:schema, DATABASE()) AND c.table_name = :name
    AND s.table_schema = COALESCE(:schema, DATABASE()) AND s.table_name = :name
    AND s.index_name = 'PRIMARY' AND s.sub_part IS NULL AND s.collation = 'A' AND c.data_type NOT IN ('float', 'double')
    AND COALESCE(c.character_set_name, 'binary') REGEXP '^(utf|ucs2|latin1|ascii|binary)'"""
_TYPES = {kind.__name__: kind for kind in (datetime, date, Decimal, UUID, bytes)}
"""Types that JSON lacks. An offset holds such a value as `[type, text]`."""


class KeyOrder:
    """The order of a table's primary key. Make one with `of`."""

    def __init__(self, dialect: str, table: sa.Table, signature: str) -> None:
        self.signature = signature
        """Text that changes whenever the order may."""
        self._dialect, self._table = dialect, table
        self._columns = [column_named(column.name) for column in table.primary_key]
        # These sort by their number, but would be compared as text.
        numbered = mysql.ENUM | mysql.SET | mysql.BIT
        self._compared = [
            column.op("+")(sa.literal_column("0")) if isinstance(declared.type, numbered) else column
            for column, declared in zip(self._columns, table.primary_key, strict=True)
        ]

    @staticmethod
    def of(connection: sa.Connection, table: sa.FromClause) -> KeyOrder | None:
        """The order of a table; None if it has no key, or one that does not compare in the way that it sorts."""
        if not isinstance(table, sa.Table) or not (key := [str(column.name) for column in table.primary_key]):
            return None
        dialect, names = connection.dialect.name, {"schema": table.schema, "name": str(table.name)}
        if dialect == "postgresql":
            statement = POSTGRES_ORDERS.format("to_regclass(concat_ws('.', quote_ident(:schema), quote_ident(:name)))")
            orders = {row[0]: row[1] for row in connection.execute(sa.text(statement), names)}
        elif dialect in MYSQL:
            orders = {row[0]: row[1] for row in connection.execute(sa.text(_MYSQL_ORDERS), names)}
        else:
            orders = dict.fromkeys(key if dialect == "sqlite" else (), "")
        if not set(key) <= orders.keys():
            return None
        return KeyOrder(dialect, table, repr([(name, orders[name]) for name in key]))

    def select(self, expressions: Sequence[sa.ColumnElement[Any]], after: Mark | None) -> sa.Select[Any]:
        """The statement for the rows after a mark. Each row ends with what `mark` needs."""
        marks = [sa.cast(each, sa.Text) if self._dialect == "postgresql" else each for each in self._compared]
        labelled = [each.label(f"oms_key_{number}") for number, each in enumerate(marks)]
        statement = sa.select(*expressions, *labelled).select_from(self._table).order_by(*self._columns)
        if self._dialect in MYSQL:
            statement = statement.with_hint(self._table, "FORCE INDEX (PRIMARY)")
        return statement.where(later_than(self._dialect, self._compared, after)) if after else statement

    def mark(self, row: Sequence[Any]) -> Mark | None:
        """The mark of a selected row; None if its key cannot be compared."""
        values = row[-len(self._columns) :]
        for value, column in zip(values, self._table.primary_key, strict=True):
            is_date = self._dialect in MYSQL and isinstance(column.type, sa.Date | sa.DateTime)
            if value is None or (is_date and isinstance(value, str)):  # such as 0000-00-00
                return None
        return [to_json(value) for value in values]


def column_named(name: str) -> sa.ColumnClause[Any]:
    """A column without a type. It is always quoted, since SQLAlchemy does not know every key word."""
    return sa.column(sa.quoted_name(name, quote=True))


def later_than(dialect: str, columns: Sequence[sa.ColumnElement[Any]], mark: Mark) -> sa.ColumnElement[bool]:
    """The condition for the rows that sort after a mark, in the form for which the database uses an index."""
    values = [parameter(from_json(value)) for value in mark]
    if dialect in ("postgresql", "sqlite"):
        return sa.tuple_(*columns) > sa.tuple_(*values)
    equal = [column == value for column, value in zip(columns, values, strict=True)]
    return sa.or_(*(sa.and_(*equal[:index], column > values[index]) for index, column in enumerate(columns)))


def parameter(value: Any) -> sa.ColumnElement[Any]:
    """A value that goes to the driver as it came from it."""
    return sa.type_coerce(value, sa.types.TypeEngine())


def to_json(value: Any) -> Any:
    """A value of a key as an offset holds it."""
    if isinstance(value, int | float | str):
        return value
    kind = "bytes" if isinstance(value, memoryview) else type(value).__name__
    return [kind, msgspec.to_builtins(value)] if kind in _TYPES else as_text(value)


def from_json(value: Any) -> Any:
    """The inverse of `to_json`."""
    return msgspec.convert(value[1], _TYPES[value[0]]) if isinstance(value, list) else value
