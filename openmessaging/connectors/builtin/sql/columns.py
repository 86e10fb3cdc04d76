"""Selecting and converting the columns of a table or query, so that no value changes on the way."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from openmessaging.connectors.builtin.sql import pgtext
from openmessaging.connectors.builtin.sql.database import MYSQL
from openmessaging.connectors.builtin.sql.losses import Losses
from openmessaging.connectors.builtin.sql.order import column_named
from openmessaging.connectors.builtin.sql.types import (
    ColumnType,
    Vector,
    schema_of_column,
    schema_of_oid,
    schema_of_values,
)
from openmessaging.connectors.builtin.sql.values import Convert, as_text, conversion, floats
from openmessaging.connectors.interface import ConnectException
from openmessaging.records.record import FieldType, Schema

_Expression = sa.ColumnElement[Any]
_SAMPLE = 500
"""The number of values that decide the type of a column that declares none."""
_MYSQL_CODES: dict[int, ColumnType] = {4: mysql.FLOAT(), 242: Vector()}
"""The types in a query's result that the driver would round or fail on, by their codes."""
_DRIVER_READS = {
    FieldType.BOOLEAN,
    FieldType.BYTES,
    FieldType.DECIMAL,
    FieldType.FLOAT32,
    FieldType.FLOAT64,
    FieldType.INT16,
    FieldType.INT32,
    FieldType.INT64,
}
"""The types whose every value PostgreSQL's drivers read exactly. The others are selected as text, as CDC has them."""


def describe(
    connection: sa.Connection, source: sa.FromClause, only: Collection[str] | None = None
) -> tuple[dict[str, tuple[Schema, Convert]], list[_Expression]]:
    """Find the schema and conversion of each column of a table or subquery, and the expressions that select them.

    With `only`, the user needs no right to read the other columns.
    """
    named: list[Any] = [column_named(it.name) for it in source.c if it.name in (only or ())]
    with connection.execute(sa.select(*named or [sa.text("*")]).select_from(source).where(sa.false())) as result:
        described: list[tuple[str, Any]] = list(zip(result.keys(), result.cursor.description, strict=True))
    if connection.dialect.name in MYSQL and isinstance(source, sa.Table):
        described = [(column.name, None) for column in named or source.c]  # `*` leaves out invisible columns
    columns: dict[str, tuple[Schema, Convert]] = {}
    expressions: list[_Expression] = []
    for name, description in described:
        if name in columns:
            raise ConnectException(f"The query has two columns named {name!r}. Rename one with AS")
        label = f"{source.fullname}.{name}" if isinstance(source, sa.Table) else f"The query's column {name}"
        # An expression without a type, so that a value that cannot be read fails its row instead of the fetch.
        column: _Expression = column_named(name)
        if connection.dialect.name == "postgresql":
            schema = schema_of_oid(description[1], description[4], description[5])
            expression, convert = _of_postgres(column, schema, label)
        else:
            declared = source.c[name].type if name in source.c else sa.types.NullType()
            if connection.dialect.name in MYSQL and description:
                declared = _MYSQL_CODES.get(description[1], declared)
            schema = schema_of_column(declared) or _sampled(connection, source, column)
            expression, convert = column, Losses(label).json if isinstance(declared, sa.JSON) else conversion(schema)
            if connection.dialect.name in MYSQL and not isinstance(declared, sa.JSON):
                expression, convert = _of_mysql(column, declared, schema, label)
        columns[str(name)] = schema, convert
        expressions.append(expression.label(f"oms_{len(expressions)}"))
    return columns, expressions


def _sampled(connection: sa.Connection, source: sa.FromClause, column: _Expression) -> Schema:
    sample = sa.select(column).select_from(source).where(column.is_not(None)).limit(_SAMPLE)
    return schema_of_values(connection.scalars(sample)) or Schema(FieldType.STRING)


def _of_postgres(column: _Expression, schema: Schema, label: str) -> tuple[_Expression, Convert]:
    if schema.field_type in _DRIVER_READS:
        return column, conversion(schema)
    # In the server's time zone, the end of 9999 may lie in a year that Python lacks.
    value = sa.func.timezone("UTC", column) if schema.field_type is FieldType.TIMESTAMP else column
    # concat gives the text that CDC has. A cast would add /32 to an address, and trim a char(n).
    return sa.case((sa.func.num_nulls(column) == 0, sa.func.concat(value))), pgtext.parser(schema, label)


def _of_mysql(column: _Expression, declared: ColumnType, schema: Schema, label: str) -> tuple[_Expression, Convert]:
    convert = conversion(schema)
    if isinstance(declared, mysql.BIT | mysql.FLOAT):
        # As they are, MySQL sends bits as bytes and rounds a FLOAT to six digits.
        return column.op("+")(sa.literal_column("0")), convert
    if isinstance(declared, Vector):
        return sa.cast(column, sa.BINARY), floats  # PyMySQL takes it for text
    if isinstance(declared, sa.CHAR):
        return column, lambda value: as_text(value).rstrip(" ")  # the mode PAD_CHAR_TO_FULL_LENGTH adds spaces
    if schema.field_type in (FieldType.DATE, FieldType.DATETIME, FieldType.TIMESTAMP):
        losses = Losses(label)
        return column, lambda value: losses.date(value) and convert(value)
    return column, convert
