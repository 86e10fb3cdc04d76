"""How the columns of a table or query are selected and converted, so that no value changes on the way."""

from __future__ import annotations

import json
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from openmessaging.connectors.builtin.sql.database import MYSQL
from openmessaging.connectors.builtin.sql.types import schema_of_column, schema_of_oid, schema_of_values
from openmessaging.connectors.builtin.sql.values import Convert, conversion
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.record import FieldType, Schema

_SAMPLE = 500
"""The number of values that decide the type of a column that declares none."""


def describe(
    connection: sa.Connection, source: sa.FromClause
) -> tuple[dict[str, tuple[Schema, Convert]], list[sa.ColumnElement[Any]]]:
    """Find the schema and conversion of each column of a table or subquery, and the expressions that select them."""
    dialect = connection.dialect.name
    with connection.execute(sa.select(sa.text("*")).select_from(source).where(sa.false())) as result:
        described: list[tuple[str, Any]] = list(zip(result.keys(), result.cursor.description, strict=True))
    # MySQL leaves invisible columns out of `*`.
    described += [(name, None) for name in source.c.keys() if name not in dict(described)]  # noqa: SIM118
    columns: dict[str, tuple[Schema, Convert]] = {}
    expressions: list[sa.ColumnElement[Any]] = []
    for name, description in described:
        if name in columns:
            raise ConnectException(f"The query has two columns named {name!r}. Rename one with AS")
        declared = source.c[name].type if name in source.c else sa.types.NullType()
        # An expression without a type, so that a value that cannot be read fails its row instead of the fetch.
        expression: sa.ColumnElement[Any] = sa.column(sa.quoted_name(name, quote=True))
        if dialect == "postgresql":
            schema = schema_of_oid(description[1], description[4], description[5])
            if schema.field_type is FieldType.STRING:
                # concat gives the text that CDC has. A cast would add /32 to an address, and trim a char(n).
                expression = sa.case((sa.func.num_nulls(expression) == 0, sa.func.concat(expression)))
            elif schema.field_type is FieldType.TIMESTAMP:
                # In the server's time zone, the end of 9999 may lie in a year that Python lacks.
                expression = sa.func.timezone("UTC", expression)
        else:
            sample = sa.select(expression).select_from(source).where(expression.is_not(None)).limit(_SAMPLE)
            found = schema_of_column(declared) or schema_of_values(connection.scalars(sample))
            schema = found or Schema(FieldType.STRING)
        convert = conversion(schema)
        if dialect != "postgresql" and isinstance(declared, sa.JSON):
            convert = _parse_json
        elif isinstance(declared, mysql.BIT | mysql.FLOAT):
            # As they are, MySQL sends bits as bytes and rounds a FLOAT to six digits.
            expression = expression.op("+")(sa.literal_column("0"))
        elif dialect in MYSQL and isinstance(declared, sa.Date | sa.DateTime):
            convert = _zero_as_null(convert)
        columns[str(name)] = schema, convert
        expressions.append(expression.label(f"oms_{len(expressions)}"))
    return columns, expressions


def _parse_json(value: Any) -> Any:
    return json.loads(value) if isinstance(value, str | bytes) else value


def _zero_as_null(convert: Convert) -> Convert:
    # The driver leaves a date such as 0000-00-00 as text.
    return lambda value: None if isinstance(value, str) else convert(value)
