"""The `sql` sink: records as rows, each batch in one transaction."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Literal

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.builtin.keys import FILTER_NULLS, KeySetting, check_tombstone, is_tombstone
from openmessaging.connectors.builtin.sql import offsets
from openmessaging.connectors.builtin.sql.database import Database, split_name
from openmessaging.connectors.builtin.sql.faults import TableFault
from openmessaging.connectors.builtin.sql.naming import TableName, check_template, fill, label
from openmessaging.connectors.builtin.sql.tables import Tables, given_key
from openmessaging.connectors.builtin.sql.target import Overwrite
from openmessaging.connectors.captured import table_of
from openmessaging.connectors.interface import ConnectException, Context, RetriableException, Secret
from openmessaging.connectors.migrations import note_of
from openmessaging.records.record import Record

REFLECT_INTERVAL = 5.0
"""Seconds after which the tables' definitions are read again, since a column may have got another type."""


class SqlSink:
    """Applies inserts, updates, deletes and truncates to a database table, in order.

    Args:
        url: The database's URL, such as `postgresql://user@host/name`, `mysql://user@host/name` or `sqlite:///file.db`.
        password: The password, if it is not in the URL.
        table: The table to write, as `name` or `schema.name`. It may contain `{queue}`, and the `{table}` and
            `{schema}` that a row came from. For a record that did not come from a table, `{table}` is the queue's name.
        mode: How records are written. `upsert` updates the row with the same key, and inserts a row if there is none or
            the record has no key. `insert` adds a row for each record except deletes and truncates.
        key: The fields that identify a row. By default, these are the fields of the record's key, or the table's
            primary key if the record's key has no fields.
        auto_create: Whether to create the table if it is missing.
        auto_evolve: Whether to add columns that the table lacks.
    """

    keeps_notes = True
    """They tell migrations, and which changes are for rows that the table need not have."""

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
        check_template(table)
        self.database = Database(url, password)
        if self.database.dialect == "sqlite" and self.database.engine.url.database in (None, "", ":memory:"):
            raise ValueError("url names no file, so the rows would be lost. Write sqlite:///file.db")
        self._table, self.mode, self.key = split_name(table), mode, key
        self._context = Context()
        self._tables = Tables(key, upserts=mode == "upsert", may_create=auto_create, may_add=auto_evolve)
        self._targets = self._tables.targets
        self._key_setting = KeySetting("key")
        self._reflected_at, self._reflect_interval = 0.0, REFLECT_INTERVAL
        self._keeps_tables_apart = "{table}" in table
        self._has_offsets = False

    def start(self, context: Context) -> None:
        """Check that the database can be reached."""
        self._context = context
        if not (context.dry_run and self.database.is_missing_file()):
            with self.database.errors():
                self.database.engine.connect().close()

    def put(self, records: Sequence[Record]) -> None:
        """Write the records in one transaction. If one does not fit its table, those before it go first."""
        if self._context.dry_run:
            return
        rows = [(self.table_of(record), _as_row(record, self.key)) for record in records]
        for name, row in rows:
            if self.key and self.mode == "upsert" and row.operation == "update":
                self._key_setting.check(label(name), row, self.key)

        if time.monotonic() - self._reflected_at >= self._reflect_interval:
            self._targets.clear()
            self._reflected_at = time.monotonic()
        written = 0
        try:
            while written < len(rows):
                written += self._write_first(_until_migration(rows[written:]))
        except (ConnectException, ValueError) as failure:
            stop = ConnectException(str(failure)) if isinstance(failure, TableFault) else failure
            stop.put_index = written  # type: ignore[union-attr]
            raise stop from stop.__cause__

    def stop(self) -> None:
        """Close the connection."""
        self.database.engine.dispose()

    def table_of(self, record: Record) -> TableName:
        """The schema, or None, and the name of the table that a record goes to."""
        (schema, table), pipeline = self._table, self._context.pipeline
        return (schema and fill(schema, record, pipeline)) or None, fill(table, record, pipeline)

    def row_of(self, record: Record) -> tuple[str, object] | None:
        """The table and the key of the row that a record overwrites; None if it adds one, or that is not known."""
        with suppress(ValueError, TableFault):
            name = self.table_of(record)
            row = _as_row(record, self.key)
            if (self.mode == "upsert" or row.operation == "delete") and (key := self._key_of(name, row)):
                return label(name), tuple(row.data[field] for field in key)
        return None

    def _write_first(self, rows: list[tuple[TableName, Record]]) -> int:
        """Write the rows up to one that its table refuses, and return their number. Raises if that is the first."""
        while True:
            was_cached = bool(self._targets)
            try:
                self._write(rows)
                return len(rows)
            except ConnectException as failure:
                self._targets.clear()
                self._has_offsets = False
                if was_cached and not isinstance(failure, RetriableException):
                    continue  # somebody may have altered or dropped a table
                if not isinstance(failure, TableFault):
                    raise
                # The earlier records have the table's old shape, and might not fit it once it is altered.
                # They may also bring the column that it lacks.
                if not (rows := rows[: [id(record) for _, record in rows].index(id(failure.record))]):
                    raise

    def _write(self, rows: list[tuple[TableName, Record]]) -> None:
        tables = _by_table(rows)
        with self.database.errors(rows=True), self.database.engine.connect() as connection:
            connection.execution_options(writes=True)
            for name, records in tables.items() if self._keeps_tables_apart else ():
                self._tables.check_origins(connection, self._context, name, records)
                self._tables.update_late(connection, self._context, name, records)
            # Definitions come first, because MySQL commits the open transaction on each.
            for name, records in tables.items():
                migrate = partial(self._tables.migrate, connection, name, records, is_copy=self._keeps_tables_apart)
                _define(connection, migrate)
                _define(connection, partial(self._tables.prepare, connection, name, records))
                self._prepare_offsets(connection, name, records)
            if self.database.dialect == "sqlite":
                connection.exec_driver_sql("BEGIN IMMEDIATE")
            overwrites = {name: self._overwrites(connection, name, records) for name, records in tables.items()}
            repeated: set[int] = set()
            for name, records in tables.items() if self._has_offsets else ():
                is_idempotent = partial(self._is_idempotent, name)
                repeated.update(map(id, offsets.claim(connection, self._context, label(name), records, is_idempotent)))
            pending = (row for row in rows if id(row[1]) not in repeated and row[0] in self._targets)
            for (name, action, key, _), run in groupby(pending, lambda row: self._statement(*row)):
                target, records = self._targets[name], [record for _, record in run]
                if action == "truncate":
                    target.truncate(connection)
                elif action == "change":
                    target.change(connection, records, key, overwrites[name])
                elif action == "delete":
                    target.delete(connection, records, key)
                elif action == "upsert" and key:
                    target.upsert(connection, records, key)
                else:
                    target.insert(connection, records)
            connection.commit()
        for name, records in tables.items():
            self._tables.check_types(name, records[-1])

    def _statement(self, name: TableName, record: Record) -> tuple[TableName, str, Sequence[str], object]:
        """A record's grouping key. Consecutive records with the same one are written by one statement."""
        key = self._key_of(name, record)
        if key and self._is_keyless_change(record):
            return name, "change", key, None
        action = record.operation if record.operation in ("delete", "truncate") else self.mode
        return name, action, key, record.data.keys()

    def _is_keyless_change(self, record: Record) -> bool:
        """Whether a record is a captured change of a table without a key, whose updates are a delete and a create."""
        if record.key is not None or record.operation not in ("create", "delete"):
            return False
        return self.mode == "upsert" and record.schema is not None

    def _overwrites(self, connection: sa.Connection, name: TableName, records: list[Record]) -> Overwrite:
        """The rule for overwriting when a create has no key."""
        first = next(filter(self._is_keyless_change, records), None)
        if first is None or not self._key_of(name, first):
            return "none"
        if self.key is not None or not isinstance(first.offset, int):
            return "any"
        if any(record.operation == "truncate" for record in records):
            return "none"
        # Release 0.2.0 stored no offsets for such rows, so the first batch may meet what it wrote of them.
        is_first = not offsets.are_kept(connection, self._context, label(name))
        return "equal" if is_first and self._targets[name].has_rows(connection) else "none"

    def _key_of(self, name: TableName, record: Record) -> Sequence[str]:
        if record.operation == "truncate":
            return ()
        if self.key is None and not isinstance(record.key, dict):
            return self._targets[name].primary_key_of(record.data) if name in self._targets else ()
        return given_key(record, self.key)

    def _is_idempotent(self, name: TableName, record: Record) -> bool:
        if record.operation == "truncate" or name not in self._targets:
            return True
        if self.key is None and self._is_keyless_change(record):
            return False
        # A repeated change may break a constraint, if a later one gave its unique value away or deleted its parent.
        is_constrained = self._targets[name].definition.is_constrained
        return self.mode == "upsert" and not is_constrained and bool(self._key_of(name, record))

    def _prepare_offsets(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        if self._has_offsets:
            return
        if any(isinstance(record.offset, int) and not self._is_idempotent(name, record) for record in records):
            with self.database.errors(offsets.HOW_TO_CREATE):
                _define(connection, partial(offsets.TABLE.create, connection, checkfirst=True))
            self._has_offsets = True
        elif any(record.operation == "truncate" for record in records):
            self._has_offsets = sa.inspect(connection).has_table(offsets.TABLE.name)


def _until_migration(rows: list[tuple[TableName, Record]]) -> list[tuple[TableName, Record]]:
    """Return the rows before the first whose source table was migrated after an earlier one of them."""
    notes: dict[tuple[TableName, str], str | None] = {}
    for index, (name, record) in enumerate(rows):
        note = note_of(record)
        if notes.setdefault((name, table_of(record.extensions)), note) != note:
            return rows[:index]
    return rows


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


def _by_table(rows: list[tuple[TableName, Record]]) -> dict[TableName, list[Record]]:
    tables = defaultdict(list)
    for name, record in rows:
        tables[name].append(record)

    return tables


def _as_row(record: Record, key_setting: list[str] | None) -> Record:
    """A copy whose data is a dict that includes the key's fields. A tombstone becomes a delete."""
    key = record.key if isinstance(record.key, dict) else {}
    if record.operation == "truncate":
        return msgspec.structs.replace(record, data={})
    if is_tombstone(record):
        check_tombstone(record, key_setting)
        return msgspec.structs.replace(record, data=key, operation="delete")
    if record.data is None:
        raise ValueError(f"The record has no data and no key. Drop it with the transform {FILTER_NULLS}")
    if not isinstance(record.data, dict) or not (record.data or key):
        raise ValueError(f"A row needs fields, but the data is {record.data!r:.40}. Wrap it with hoist_field")
    has_key = key.keys() <= record.data.keys()
    return msgspec.structs.replace(record, data=record.data if has_key else key | record.data)
