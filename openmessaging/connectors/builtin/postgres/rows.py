"""The rows of a table in a snapshot. Values are read as text, as the replication stream has them."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from typing import Any

import sqlalchemy as sa
from psycopg2 import extensions
from sqlalchemy.dialects.postgresql.base import PGDialect

from openmessaging.connectors.builtin.postgres.tables import AS_TEXT
from openmessaging.connectors.builtin.sql.order import POSTGRES_ORDERS, Mark, column_named
from openmessaging.connectors.builtin.sql.reader import Rows, TableReader, padded, without_padding
from openmessaging.connectors.builtin.sql.rows import BATCH, RowFormat

_DIALECT = PGDialect(paramstyle="named")  # type: ignore[no-untyped-call]  # which leaves a % as it is


def table_reader(cursor: Any, table: str, oid: int, form: RowFormat, condition: str) -> TableReader:
    """The reader of the rows that meet a condition, in the cursor's open transaction. `table` is its name in SQL."""
    cursor.execute(POSTGRES_ORDERS.format(oid))
    orders = dict(cursor.fetchall())
    key = list(form.key) if set(form.key) <= orders.keys() else []
    places = [list(form.columns).index(name) for name in key]
    cursor.execute(f"EXPLAIN (FORMAT JSON) SELECT FROM {table} WHERE {condition}")
    estimate = int(cursor.fetchone()[0][0]["Plan"]["Plan Rows"])

    def read(after: Mark | None) -> Generator[Rows]:
        rows = cursor.connection.cursor()
        extensions.register_type(AS_TEXT, rows)
        values = [column_named(name).label(f"oms_{number}") for number, name in enumerate(form.columns)]
        # A colon would start a parameter.
        statement = sa.select(*values).select_from(sa.text(table.replace(":", r"\:")))
        statement = statement.where(sa.literal_column(f"({condition})")).order_by(*map(column_named, key))
        if after:
            mark: Any = sa.literal_column(rows.mogrify("%s", [tuple(after)]).decode())
            statement = statement.where(sa.tuple_(*map(column_named, key)).op(">")(mark))
        rows.execute(f"DECLARE snapshot NO SCROLL CURSOR FOR {padded(statement).compile(dialect=_DIALECT)}")
        yield from without_padding(_fetch(rows))
        rows.execute("CLOSE snapshot")

    def mark(row: Sequence[Any]) -> Mark | None:
        return [row[place] for place in places] or None

    return TableReader(form, read, mark, repr([condition, *((name, orders[name]) for name in key)]), estimate)


def _fetch(rows: Any) -> Iterator[Rows]:
    while True:
        rows.execute(f"FETCH {BATCH} FROM snapshot")
        if not rows.rowcount:
            return
        yield rows.fetchall()
