"""The `sql` sink: records as rows, each batch in one transaction."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby, takewhile
from typing import Any, Literal

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.builtin.sql import offsets
from openmessaging.connectors.builtin.sql.alter import Alter
from openmessaging.connectors.builtin.sql.database import MYSQL, Database, split_name
from openmessaging.connectors.builtin.sql.definition import Definition, new_columns
from openmessaging.connectors.builtin.sql.faults import TableFault, is_table_row, refusal
from openmessaging.connectors.builtin.sql.target import Target
from openmessaging.connectors.interface import ConnectException, Context, RetriableException, Secret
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
        self._keeps_tables_apart = "{table}" in table
        self._origins: dict[TableName, tuple[str, str]] = {}
        self._has_offsets = False

    def start(self, context: Context) -> None:
        """Check that the database can be reached."""
        self._context = context
        if not (context.dry_run and self.database.is_missing_file()):
            with self.database.errors():
                self.database.engine.connect().close()

    def put(self, records: Sequence[Record]) -> None:
        """Write all of the records or none. If a table has to be altered, those before the one that shows it."""
        if self._context.dry_run:
            return
        rows = [(self.table_of(record), _as_row(record)) for record in records]
        if time.monotonic() - self._reflected_at >= self._reflect_interval:
            self._targets.clear()
            self._reflected_at = time.monotonic()
        fault = None
        while rows:
            was_cached = bool(self._targets)
            try:
                self._write(rows)
                break
            except ConnectException as failure:
                self._targets.clear()
                self._has_offsets = False
                if was_cached and not isinstance(failure, RetriableException):
                    continue  # somebody may have altered or dropped a table
                if not isinstance(failure, TableFault):
                    raise
                # The earlier records have the table's old shape, and might not fit it once it is altered.
                fault = failure
                rows = rows[: [id(record) for _, record in rows].index(id(fault.record))]
        if fault:
            stop = ConnectException(str(fault))
            stop.put_index = len(rows)
            raise stop

    def stop(self) -> None:
        """Close the connection."""
        self.database.engine.dispose()

    def table_of(self, record: Record) -> TableName:
        """The schema, or None, and the name of the table that a record goes to."""
        queue = record.queue or self._context.pipeline
        names = {"table": queue, "schema": "", **(record.extensions or {}), "queue": queue}
        schema, table = self._table
        fill = partial(_PLACEHOLDER.sub, lambda found: names[found[1]])
        name = (schema and fill(schema)) or None, fill(table)
        if self._keeps_tables_apart and names["schema"]:
            self._check_origin(name, (names["schema"], names["table"]))
        return name

    def row_of(self, record: Record) -> tuple[str, object] | None:
        """The table and the key of the row that a record overwrites; None if it adds one, or that is not known."""
        with suppress(ValueError, ConnectException):
            name, row = self.table_of(record), _as_row(record)
            if (self.mode == "upsert" or row.operation == "delete") and (key := self._key_of(name, row)):
                return _text(name), tuple(row.data[field] for field in key)
        return None

    def _check_origin(self, name: TableName, origin: tuple[str, str]) -> None:
        # MySQL's setting is known once the sink has connected.
        ignores_case = self.database.dialect == "sqlite" or getattr(self.database.engine.dialect, "_casing", 0)
        first = self._origins.setdefault((name[0], name[1].lower()) if ignores_case else name, origin)
        if first == origin:
            return
        if first[1] == origin[1]:
            raise ConnectException(
                f"Tables of the schemas {first[0]} and {origin[0]} would overwrite each other's rows in "
                f'{_text(name)}. Set table: "{{schema}}_{{table}}", or a fixed name to merge them'
            )
        raise ConnectException(
            f"The tables {'.'.join(first)} and {'.'.join(origin)} would overwrite each other's rows in {_text(name)}. "
            "Give one of them a sink of its own, with `when` and another `table`"
        )

    def _write(self, rows: list[tuple[TableName, Record]]) -> None:
        tables = defaultdict(list)
        for name, record in rows:
            tables[name].append(record)
        with self.database.errors(rows=True), self.database.engine.connect() as connection:
            connection.execution_options(writes=True)
            # Definitions come first, because MySQL commits the open transaction on each.
            for name, records in tables.items():
                _define(connection, partial(self._prepare, connection, name, records))
                self._prepare_offsets(connection, name, records)
            if self.database.dialect == "sqlite":
                connection.exec_driver_sql("BEGIN IMMEDIATE")
            overwritten = {name for name, records in tables.items() if self._overwrites(connection, name, records)}
            repeated: set[int] = set()
            for name, records in tables.items() if self._has_offsets else ():
                is_idempotent = partial(self._is_idempotent, name)
                repeated.update(map(id, offsets.claim(connection, self._context, _text(name), records, is_idempotent)))
            pending = (row for row in rows if id(row[1]) not in repeated and row[0] in self._targets)
            for (name, action, key, _), run in groupby(pending, lambda row: self._statement(*row)):
                target, records = self._targets[name], [record for _, record in run]
                if action == "truncate":
                    target.truncate(connection)
                elif action == "change":
                    target.change(connection, records, key, name in overwritten)
                elif action == "delete":
                    target.delete(connection, records, key)
                elif action == "upsert" and key:
                    target.upsert(connection, records, key)
                else:
                    target.insert(connection, records)
            connection.commit()

    def _statement(self, name: TableName, record: Record) -> tuple[TableName, str, Sequence[str], object]:
        """What consecutive records must share to be written by one statement."""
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

    def _overwrites(self, connection: sa.Connection, name: TableName, records: list[Record]) -> bool:
        """Whether a create without a key may meet its own row from an earlier attempt, or is meant to replace one."""
        first = next(filter(self._is_keyless_change, records), None)
        if first is None or not self._key_of(name, first):
            return False
        if self.key is not None or not isinstance(first.offset, int):
            return True
        return not offsets.are_kept(connection, self._context, _text(name)) and self._targets[name].has_rows(connection)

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
        if self.key is None and self._is_keyless_change(record):
            return False
        # A repeated change may break a constraint, if a later one gave its unique value away or deleted its parent.
        is_constrained = self._targets[name].definition.is_constrained
        return self.mode == "upsert" and not is_constrained and bool(self._key_of(name, record))

    def _prepare(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        """Create the table or add columns, as far as the records need it."""
        fields = list({field: None for record in records for field in record.data})
        if name in self._targets and not self._missing(connection, name, fields, records):
            return
        _check_name(connection, name[1], records[0])
        if not self._reflect(connection, name):
            if not fields:
                return  # only truncates
            self._create(connection, name, [record for record in records if record.data])
            self._reflect(connection, name)
        target, missing = self._targets[name], self._missing(connection, name, fields, records)
        # The first record of each schema shows how the source's table has changed.
        shapes = {id(record.schema): record for record in reversed(records) if record.data and is_table_row(record)}
        for record in (record for record in records if shapes.get(id(record.schema)) is record):
            self._check_key(connection, target, record)
        if not missing:
            return
        first = next(record for record in records if missing[0].name in record.data)
        target.faults.check_new(first, missing, _gone(target, first), self._auto_evolve)
        for column in missing:
            statement = Alter(target.definition).add(column)
            connection.exec_driver_sql(statement, execution_options={"no_parameters": True})
        self._reflect(connection, name)

    def _reflect(self, connection: sa.Connection, name: TableName) -> bool:
        """Read a table's definition again, and return whether it exists."""
        if definition := Definition.find(connection, *name):
            self._targets[name] = Target(connection, definition)
        return definition is not None

    def _missing(
        self, connection: sa.Connection, name: TableName, fields: list[str], records: list[Record]
    ) -> list[sa.Column[Any]]:
        target = self._targets[name]
        return _new_columns(connection, [field for field in fields if not target.column_of(field)], records, ())

    def _check_key(self, connection: sa.Connection, target: Target, record: Record) -> None:
        """Raise TableFault if the rows of the table cannot be found by the key that the source has now."""
        key = self.key or (list(record.key) if isinstance(record.key, dict) else [])
        primary_key = target.definition.primary_key
        new = [field for field in key if target.column_of(field) not in primary_key]
        if self.mode != "upsert" or not new:
            return
        gone = _gone(target, record)
        is_lost = any(target.definition.columns[name].is_required for name in gone if name in primary_key)
        absent = [field for field in new if not target.column_of(field)]
        if not absent and is_lost and target.has_rows(connection):
            absent = [field for field in new if not target.has_rows(connection, field)]
        if absent and (is_lost or (self.key is None and target.has_rows(connection))):
            raise target.faults.renamed_key(record, key, absent, gone)

    def _create(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        if not self._auto_create:
            raise ConnectException(f"There is no table {_text(name)}. Create it, or set auto_create: true")
        key = self._key_of(name, records[0]) if self.mode == "upsert" or self.key else ()
        # If the key is renamed within the batch, the table gets the shape from before that.
        records = list(takewhile(lambda record: all(field in record.data for field in key), records))
        fields = list({field: None for record in records for field in record.data})
        if not (columns := _new_columns(connection, fields, records, key)):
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


def _new_columns(
    connection: sa.Connection, fields: list[str], records: list[Record], key: Sequence[str]
) -> list[sa.Column[Any]]:
    """The columns for some fields. Raises if the database would refuse their names, or take two for one."""
    seen: dict[str, str] = {}
    columns = new_columns(fields, records, key, connection.dialect)
    for field in (str(column.name) for column in columns):
        record = next(record for record in records if field in record.data)
        _check_name(connection, field, record)
        if connection.dialect.name != "postgresql" and (other := seen.setdefault(field.lower(), field)) != field:
            raise refusal(
                record, f"The fields {other!r} and {field!r} differ only in case. Rename one with a transform"
            )
    return columns


def _check_name(connection: sa.Connection, name: str, record: Record) -> None:
    """Raise for a name that the database would refuse or shorten."""
    longest, unit = (
        (64, "characters") if connection.dialect.name in MYSQL else (connection.dialect.max_identifier_length, "bytes")
    )
    if not 0 < len(name.encode() if unit == "bytes" else name) <= longest or "\0" in name:
        reason = f"{name!r} cannot name a table or column (1 to {longest} {unit}). Rename it with a transform"
        raise refusal(record, reason)


def _gone(target: Target, record: Record) -> list[str]:
    """The columns that neither a record nor its schema has a field for."""
    fields = {*record.data, *(field.name for field in (record.schema.fields if record.schema else ()))}
    present = {target.column_of(field) for field in fields}
    return [name for name in target.definition.columns if name not in present]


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
