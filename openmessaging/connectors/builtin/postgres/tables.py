"""The captured tables: their definitions and rows. Values are read as text, as the replication stream has them."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import date, datetime
from typing import Any, NamedTuple

import psycopg2
from psycopg2 import errors, extensions, extras

from openmessaging.connectors.builtin.postgres.pgoutput import Column
from openmessaging.connectors.builtin.sql.database import Database, split_name
from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.builtin.sql.types import schema_of_oid
from openmessaging.connectors.builtin.sql.values import Convert, Row, conversion, convert_array
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.record import FieldType, Schema

_AS_TEXT = extensions.new_type(tuple(extensions.string_types), "TEXT", lambda text, _: text)
_SESSION = {
    "datestyle": "ISO",
    "intervalstyle": "postgres",
    "timezone": "UTC",
    "bytea_output": "hex",
    "extra_float_digits": "3",
    "row_security": "off",  # an error instead of a snapshot that lacks rows
    "statement_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "lock_timeout": "60s",
    "tcp_keepalives_idle": "30",
    "tcp_keepalives_interval": "10",
    # After half of this, the server asks for a reply, in which psycopg2 may confirm more than it was told to.
    "wal_sender_timeout": "10min",
}
IDENTITY_INDEX = """pg_index i WHERE i.indrelid = c.oid AND i.indimmediate AND i.indisvalid
    AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'n' THEN false ELSE i.indisprimary END"""
"""SQL for the index that identifies the rows of the table `c`."""


class Table(NamedTuple):
    """A table to capture."""

    oid: int
    schema: str
    name: str
    is_partitioned: bool
    key: list[str]

    @property
    def label(self) -> str:
        """Its name in offsets and messages."""
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """Its name in a statement, which includes its partitions but not the tables that inherit from it."""
        return f"{'' if self.is_partitioned else 'ONLY '}{quote(self.schema)}.{quote(self.name)}"


def quote(name: str) -> str:
    """A name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


@contextmanager
def connect(database: Database, *, replication: bool = False) -> Iterator[Any]:
    """A cursor on a new connection that commits each statement."""
    arguments = {**database.arguments, "client_encoding": "UTF8", "fallback_application_name": "oms connect"}
    factory = extras.LogicalReplicationConnection if replication else None
    with closing(psycopg2.connect(**arguments, connection_factory=factory)) as connection:
        if connection.server_version < 13_00_00:
            raise ConnectException("postgres_cdc needs PostgreSQL 13 or later. Upgrade, or use the sql source")
        if not replication:
            connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(";".join(f"SET {name} = '{value}'" for name, value in _SESSION.items()))
        yield cursor


def select(cursor: Any, statement: str, *values: Any) -> list[Any]:
    """The rows of a query."""
    cursor.execute(statement, values or None)
    return list(cursor)


def find_table(cursor: Any, name: str) -> Table:
    """Look up `table` in the search path, or `schema.table`."""
    found = select(
        cursor,
        f"""SELECT c.oid, nspname, relname, relkind = 'p', ARRAY(
            SELECT attname::text FROM pg_attribute, {IDENTITY_INDEX}
            AND attrelid = c.oid AND attnum = ANY(indkey[:indnkeyatts - 1]) ORDER BY array_position(indkey, attnum))
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE c.oid = to_regclass(%s) AND relkind IN ('r', 'p')""",  # noqa: S608 - a constant
        ".".join(quote(part) for part in split_name(name) if part is not None),
    )
    if not found:
        raise ConnectException(f"There is no table {name!r}. Names are case-sensitive, and a view needs the sql source")
    return Table(*found[0])


def current_columns(cursor: Any, table: Table) -> list[Column]:
    """The columns of a table, without generated ones, which PostgreSQL does not replicate."""
    statement = """SELECT false, attname, atttypid, atttypmod FROM pg_attribute
        WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"""
    return [Column(*row) for row in select(cursor, statement, table.oid)]


def row_format(cursor: Any, table: Table, columns: Sequence[Column]) -> RowFormat:
    """The format of a table's records while it has these columns."""
    statement = "SELECT oid, typbasetype, typtypmod FROM pg_type WHERE typtype = 'd'"
    domains = {oid: base for oid, *base in select(cursor, statement)}
    formats = {}
    for _, name, oid, modifier in columns:
        while oid in domains:
            oid, modifier = domains[oid]
        schema = schema_of_oid(oid, *divmod(modifier - 4, 1 << 16))  # a numeric's precision and scale
        formats[name] = schema, _parser(cursor, schema)
    return RowFormat(formats, table.key, table.schema, table.name)


def _parser(cursor: Any, schema: Schema) -> Convert:
    if schema.value_schema:
        item = _parser(cursor, schema.value_schema)
        return lambda text: convert_array(item, extensions.UNICODEARRAY(text, cursor))
    convert = conversion(schema)
    match schema.field_type:
        case FieldType.INT16 | FieldType.INT32 | FieldType.INT64:
            return int
        case FieldType.FLOAT32:
            return float
        case FieldType.BOOLEAN:
            return lambda text: text == "t"
        case FieldType.BYTES:
            return lambda text: bytes.fromhex(text[2:])
        case FieldType.JSON:
            return json.loads
        case FieldType.DATE | FieldType.DATETIME | FieldType.TIMESTAMP:
            kind = date if schema.field_type is FieldType.DATE else datetime
            limits = {"infinity": kind.max, "-infinity": kind.min}
            return lambda text: convert(limits.get(text, text))
    return convert


def read_current(cursor: Any, table: Table, columns: Sequence[str], key: Row, xid: int) -> Row:
    """Read some columns of a row as they are now, after the transaction `xid`; nothing if the row is gone."""
    # A transaction can be in the stream before others see it. It holds this lock until they do.
    deadline = time.monotonic() + 10
    while select(cursor, "SELECT 1 FROM pg_locks WHERE transactionid = %s", str(xid)):
        if time.monotonic() > deadline:
            raise RetriableException(f"Transaction {xid} is not visible yet. It may wait for a synchronous standby")
        time.sleep(0.01)
    rows = cursor.connection.cursor()
    extensions.register_type(_AS_TEXT, rows)
    condition = " AND ".join(f"{quote(name)} = {rows.mogrify('%s', [value]).decode()}" for name, value in key.items())
    try:
        found = select(rows, _query(table, columns, condition))
    except errors.UndefinedColumn:
        remaining = {column.name for column in current_columns(cursor, table)}
        columns = [name for name in columns if name in remaining]
        found = select(rows, _query(table, columns, condition)) if key.keys() <= remaining else []
    return dict(zip(columns, found[0], strict=True)) if found else {}


def _query(table: Table, columns: Sequence[str], condition: str) -> str:
    return f"SELECT {', '.join(map(quote, columns))} FROM {table.sql} WHERE {condition}"  # noqa: S608 - all quoted
