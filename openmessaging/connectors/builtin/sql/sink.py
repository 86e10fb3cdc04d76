"""The `sql` sink: records as rows, each batch in one transaction."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from typing import Literal

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.builtin.sql import offsets
from openmessaging.connectors.builtin.sql.database import Database, reflect, split_name
from openmessaging.connectors.builtin.sql.target import Target, check_name, new_columns
from openmessaging.connectors.interface import ConnectException, Context, Secret
from openmessaging.connectors.record import Record

REFLECT_INTERVAL = 5.0
"""Seconds after which the tables' definitions are read again, since a column may have got another type."""
_PLACEHOLDER = re.compile(r"\{(\w*)\}")
TableName = tuple[str | None, str]


class SqlSink:
    """A database table, to which inserts, updates, deletes and truncates are applied in order.

    Args:
        url: the database, as in `postgresql://user@host/name`, `mysql://user@host/name` or `sqlite:///file.db`.
        password: the password, if it is not in the URL.
        table: `name` or `schema.name`. It may contain `{queue}`, and the `{table}` and `{schema}` that a row came from.
            For records that came from no table, `{table}` is the queue.
        mode: `upsert` updates the row with the same key, or inserts if there is none or the record has no key.
            `insert` adds a row for each record except deletes and truncates.
        key: the fields that identify a row. The default is the record's key if it has fields, else the table's
            primary key.
        auto_create: whether to create a missing table.
        auto_evolve: whether to add missing columns.
    """

    def __init__(
        self,
        *,
        url: str,
        password: Secret | None = None,
        table: str = "{table}",
        mode: Literal["upsert", "insert"] = "upsert",
        key: list[str] | None = None,
        auto_create: bool = True,
        auto_evolve: bool = True,
    ) -> None:
        if not all(table.split(".")) or set(_PLACEHOLDER.findall(table)) - {"table", "schema", "queue"}:
            raise ValueError(f"table is {table!r}. Give a name, which may contain {{table}}, {{schema}} and {{queue}}")
        self.database = Database(url, password)
        if self.database.dialect == "sqlite" and self.database.engine.url.database in (None, "", ":memory:"):
            raise ValueError("url names no file, so the rows would be lost. Write sqlite:///file.db")
        self._table, self.mode, self.key = split_name(table), mode, key
        self._auto_create, self._auto_evolve = auto_create, auto_evolve
        self._context = Context()
        self._targets: dict[TableName, Target] = {}
        self._reflected_at, self._reflect_interval = 0.0, REFLECT_INTERVAL
        self._drops_schema = "{table}" in table and "{schema}" not in table
        self._source_schemas: dict[TableName, str] = {}
        self._has_offsets = False

    def start(self, context: Context) -> None:
        """Check that the database can be reached."""
        self._context = context
        if not (context.dry_run and self.database.is_missing_file()):
            with self.database.errors():
                self.database.engine.connect().close()

    def put(self, records: Sequence[Record]) -> None:
        """Write all of the records or none."""
        if self._context.dry_run:
            return
        rows = [(self.table_of(record), _as_row(record)) for record in records]
        if time.monotonic() - self._reflected_at >= self._reflect_interval:
            self._targets.clear()
            self._reflected_at = time.monotonic()
        was_cached = bool(self._targets)
        try:
            self._write(rows)
        except ConnectException as failure:
            self._targets.clear()
            self._has_offsets = False
            if type(failure) is not ConnectException or not was_cached:
                raise
            self._write(rows)  # somebody may have altered or dropped a table

    def stop(self) -> None:
        """Close the connection."""
        self.database.engine.dispose()

    def _write(self, rows: list[tuple[TableName, Record]]) -> None:
        tables = defaultdict(list)
        for name, record in rows:
            tables[name].append(record)
        with (
            self.database.errors(rows=True),
            self.database.engine.connect().execution_options(writes=True) as connection,
        ):
            # Definitions come first, because MySQL commits the open transaction on each.
            for name, records in tables.items():
                _define(connection, partial(self._prepare, connection, name, records))
                self._prepare_offsets(connection, name, records)
            if self.database.dialect == "sqlite":
                connection.exec_driver_sql("BEGIN IMMEDIATE")
            repeated: set[int] = set()
            for name, records in tables.items() if self._has_offsets else ():
                is_idempotent = partial(self._is_idempotent, name)
                repeated.update(map(id, offsets.claim(connection, self._context, _text(name), records, is_idempotent)))
            pending = (row for row in rows if id(row[1]) not in repeated and row[0] in self._targets)
            for (name, action, key, _), run in groupby(pending, lambda row: self._statement(*row)):
                target, values = self._targets[name], [record.data for _, record in run]
                if action == "truncate":
                    target.truncate(connection)
                elif action == "delete":
                    target.delete(connection, values, key)
                elif action == "upsert" and key:
                    target.upsert(connection, values, key)
                else:
                    target.insert(connection, values)
            connection.commit()

    def _statement(self, name: TableName, record: Record) -> tuple[TableName, str, Sequence[str], object]:
        """What consecutive records must share to be written by one statement."""
        action = record.operation if record.operation in ("delete", "truncate") else self.mode
        return name, action, self._key_of(name, record), record.data.keys()

    def table_of(self, record: Record) -> TableName:
        """The schema, or None, and the name of the table that a record goes to."""
        queue = record.queue or self._context.pipeline
        names = {"table": queue, "schema": "", **(record.extensions or {}), "queue": queue}
        schema, table = self._table
        fill = partial(_PLACEHOLDER.sub, lambda found: names[found[1]])
        name = (schema and fill(schema)) or None, fill(table)
        origin = names["schema"]
        if self._drops_schema and origin and self._source_schemas.setdefault(name, origin) != origin:
            raise ConnectException(
                f"Tables of the schemas {self._source_schemas[name]} and {origin} would overwrite each other's rows in "
                f'{_text(name)}. Set table: "{{schema}}_{{table}}", or a fixed name to merge them'
            )
        return name

    def _key_of(self, name: TableName, record: Record) -> Sequence[str]:
        if record.operation == "truncate":
            return ()
        if self.key is None and not isinstance(record.key, dict):
            return self._targets[name].primary_key_of(record.data) if name in self._targets else ()
        key = tuple(record.key if self.key is None else self.key)
        for field in key:
            if record.data.get(field) is None:
                raise ValueError(f"The key {field!r} is missing or null. The fields are: {', '.join(record.data)}")
        return key

    def _is_idempotent(self, name: TableName, record: Record) -> bool:
        if record.operation == "truncate":
            return True
        # A repeated change may break a constraint, if a later one gave its unique value away or deleted its parent.
        return self.mode == "upsert" and not self._targets[name].is_constrained and bool(self._key_of(name, record))

    def _prepare(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        """Create the table or add columns, as far as the records need it."""
        fields = list({field: None for record in records for field in record.data})
        target = self._targets.get(name)
        if target and not new_columns(
            [each for each in fields if not target.has(each)], records, (), connection.dialect
        ):
            return
        check_name(name[1], connection.dialect)
        if (table := reflect(connection, *name)) is None:
            if not fields:
                return  # only truncates
            self._create(connection, name, fields, records)
        else:
            target = self._targets[name] = Target(connection, table)
            missing = new_columns([each for each in fields if not target.has(each)], records, (), connection.dialect)
            if not missing:
                return
            if not self._auto_evolve:
                raise ValueError(f"{_text(name)} has no column {missing[0].name!r}. Add it, or set auto_evolve: true")
            for column in missing:
                target.add(connection, column)
        table = reflect(connection, *name)
        connection.commit()
        assert table is not None
        self._targets[name] = Target(connection, table)

    def _create(self, connection: sa.Connection, name: TableName, fields: list[str], records: list[Record]) -> None:
        if not self._auto_create:
            raise ConnectException(f"There is no table {_text(name)}. Create it, or set auto_create: true")
        first = next(record for record in records if record.data)
        key = self._key_of(name, first) if self.mode == "upsert" or self.key else ()
        if not (columns := new_columns(fields, records, key, connection.dialect)):
            raise ValueError(f"Cannot create {_text(name)} from fields that are all null. Create it yourself")
        offsets.forget(connection, _text(name), *name)
        table = sa.Table(name[1], sa.MetaData(), *columns, sa.PrimaryKeyConstraint(*key), schema=name[0], quote=True)
        table.create(connection)

    def _prepare_offsets(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        if self._has_offsets:
            return
        if any(isinstance(record.offset, int) and not self._is_idempotent(name, record) for record in records):
            with self.database.errors(offsets.HOW_TO_CREATE):
                _define(connection, partial(offsets.TABLE.create, connection, checkfirst=True))
            self._has_offsets = True
        elif any(record.operation == "truncate" for record in records):
            self._has_offsets = sa.inspect(connection).has_table(offsets.TABLE.name)


def _define(connection: sa.Connection, change: Callable[[], None]) -> None:
    """Commit a change of definitions, with more attempts in case other tasks are making the same one."""
    for attempts_left in reversed(range(5)):
        try:
            change()
            connection.commit()
            return
        except sa.exc.DBAPIError as cause:
            if not attempts_left or not re.search("already exists|duplicate", str(cause.orig), re.IGNORECASE):
                raise
            connection.rollback()


def _as_row(record: Record) -> Record:
    """A copy whose data is a dict that includes the key's fields. A tombstone becomes a delete."""
    key = record.key if isinstance(record.key, dict) else {}
    if record.operation == "truncate":
        return msgspec.structs.replace(record, data={})
    if record.data is None and key:
        return msgspec.structs.replace(record, data=key, operation="delete")
    if not isinstance(record.data, dict) or not (record.data or key):
        raise ValueError(f"A row needs fields, but the data is {record.data!r:.40}. Wrap it with hoist_field")
    has_key = key.keys() <= record.data.keys()
    return msgspec.structs.replace(record, data=record.data if has_key else key | record.data)


def _text(name: TableName) -> str:
    return ".".join(filter(None, name))
