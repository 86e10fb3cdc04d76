"""The tables that a sink writes: finding, creating and extending them as its records need."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any

import sqlalchemy as sa

from openmessaging.connectors.builtin.sql import offsets
from openmessaging.connectors.builtin.sql.alter import Alter
from openmessaging.connectors.builtin.sql.database import MYSQL
from openmessaging.connectors.builtin.sql.definition import Definition, declared_schemas, new_columns
from openmessaging.connectors.builtin.sql.faults import copy_again, is_table_row, refusal
from openmessaging.connectors.builtin.sql.late_changes import LateChanges
from openmessaging.connectors.builtin.sql.migrating import Migrator
from openmessaging.connectors.builtin.sql.naming import Origin, TableName, collision, label
from openmessaging.connectors.builtin.sql.target import Target
from openmessaging.connectors.captured import UNSURE
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.migrations import note_of, read_migrations
from openmessaging.records.record import Record, Schema
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_SYSTEM_COLUMNS = ("tableoid", "xmin", "cmin", "xmax", "cmax", "ctid")


class Tables:
    """The target tables of one sink, with that sink's settings."""

    def __init__(self, key: list[str] | None, *, upserts: bool, may_create: bool, may_add: bool) -> None:
        self.targets: dict[TableName, Target] = {}
        """The tables that are prepared. Once it is cleared, their definitions are read again."""
        self._key, self._upserts, self._may_create, self._may_add = key, upserts, may_create, may_add
        self._origins: dict[str, Origin] = {}
        self._seen: dict[TableName, set[str]] = {}
        """The columns that each table has had."""
        self._keys: dict[TableName, list[str]] = {}
        """The source's key, as it was last checked against each table."""
        self._checked: dict[TableName, Schema | None] = {}
        self._migrated: dict[TableName, tuple[str, list[str]]] = {}
        """The note of migrations and the fields that each table was last checked against."""
        self._late: dict[TableName, LateChanges] = {}
        self._warnings: set[str] = set()

    def check_origins(
        self, connection: sa.Connection, context: Context, name: TableName, records: list[Record]
    ) -> None:
        """Raise ConnectException if a table would get the rows of two source tables."""
        ignores_case = connection.dialect.name == "sqlite" or getattr(connection.dialect, "_casing", None)
        target = label(name).lower() if ignores_case else label(name)
        sources = (record.extensions for record in records if record.extensions and record.extensions.get("schema"))
        for origin in {(each["schema"], each.get("table", "")): None for each in sources}:
            if target not in self._origins:
                exists = sa.inspect(connection).has_table(name[1], name[0])
                self._origins[target] = (exists and offsets.owner(connection, context, target)) or origin
            if self._origins[target] != origin:
                # The first table's records may all be acknowledged, and a restarted task would see only the second's.
                with suppress(sa.exc.DBAPIError):
                    offsets.keep_owner(connection, context, target, self._origins[target])
                raise collision(label(name), self._origins[target], origin)

    def update_late(self, connection: sa.Connection, context: Context, name: TableName, records: list[Record]) -> None:
        """Give the changes from before a migration that the sink has followed the present columns, in place."""
        if not (self._may_add and self._upserts and any(record.operation for record in records)):
            return

        late = self._late.setdefault(name, LateChanges(context, label(name)))
        if name not in self.targets:
            late.load(connection)
        late.remember(connection, records[0])

        if changes := late.select(records):
            self._reflect(connection, name)
            late.update(changes, self.targets.get(name))

    def migrate(self, connection: sa.Connection, name: TableName, records: list[Record], *, is_copy: bool) -> None:
        """Follow the migrations that some changes tell, or warn. Only the copy of one source table is altered."""
        note = next(filter(None, map(note_of, records)), None)
        if not note:
            return
        fields = list({field: None for record in records for field in record.data})
        if name in self.targets and self._migrated.get(name) == (note, fields):
            return
        if not self._reflect(connection, name):
            return

        migrations = read_migrations(note)
        missing = self._missing(connection, name, fields, records)
        if missing and is_copy and self._may_add and self._upserts:
            migrator = Migrator(connection, self.targets[name], migrations)
            for column in missing:
                migrator.provide(column)
            self._reflect(connection, name)

        if self._migrated.get(name) != (note, fields):
            migrator = Migrator(connection, self.targets[name], migrations)
            is_stale = any(each.is_transformed for each in migrations) or any(map(migrator.is_stale, fields))
            if is_stale and self.targets[name].has_rows(connection):
                text = "The older rows of %s may lack columns that were renamed or added. To fix it, %s"
                log.warning(text, label(name), copy_again(records[0]))
        self._migrated[name] = note, fields

    def prepare(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        """Create the table or add columns, as far as the records need it."""
        fields = list({field: None for record in records for field in record.data})
        has_same_key = self._keys.get(name) == _key_fields(records[-1])
        if name in self.targets and has_same_key and not self._missing(connection, name, fields, records):
            return
        _check_name(connection, name[1], records[0])

        # After a truncate, it does not matter what the table has lost.
        is_emptied = any(record.operation == "truncate" for record in records)
        seen = set() if is_emptied else self._seen.get(name, set())
        if not self._reflect(connection, name):
            if is_emptied:
                self._seen.pop(name, None)
            rows = [each for each in records if each.data and _tells_types(each)]
            if not rows:
                return  # there is nothing to truncate or delete
            self._create(connection, name, rows)
            has_lost_rows = seen or (not is_emptied and _changes_earlier_row(records[0]))
            if has_lost_rows:
                self._warn_of_loss(f"The table {label(name)}", "rows", records[0])
            self._reflect(connection, name)

        missing = self._missing(connection, name, fields, records)
        for record in _first_of_each_schema(records):
            self._check_key(connection, self.targets[name], record)
        self._keys[name] = _key_fields(records[-1])

        if missing:
            self._add_columns(connection, name, missing, records, seen)

    def _add_columns(
        self,
        connection: sa.Connection,
        name: TableName,
        missing: list[sa.Column[Any]],
        records: list[Record],
        seen: set[str],
    ) -> None:
        """Add columns to a table, and warn of those in `seen`: the table had them before, so their values are lost."""
        target = self.targets[name]
        first = next(record for record in records if missing[0].name in record.data)
        target.faults.check_new(first, missing, _gone(target, first), self._may_add)

        for column in missing:
            statement = Alter(target.definition).add(column)
            connection.exec_driver_sql(statement, execution_options={"no_parameters": True})
            if column.name in seen:
                self._warn_of_loss(f"The column {column.name!r} of {label(name)}", "values", first)
        self._reflect(connection, name)

    def check_types(self, name: TableName, record: Record) -> None:
        """Warn, once each, of the columns that have converted the values of a captured row to another kind."""
        if record.operation == "delete" and _is_unsure(record):
            return  # it has no values from which transforms could infer the types of their fields
        if not (record.operation and name in self.targets) or self._checked.get(name) == record.schema:
            return
        target, self._checked[name] = self.targets[name], record.schema
        for field, schema in declared_schemas([record]).items():
            if not (column := target.column_of(field)) or not target.definition.converts(column, schema):
                continue
            if (warning := target.faults.conversion(record, column, schema)) not in self._warnings:
                self._warnings.add(warning)
                log.warning("%s", warning)

    def _warn_of_loss(self, part: str, content: str, record: Record) -> None:
        step = f". To get them, {copy_again(record)}" if is_table_row(record) else ""
        log.warning("%s was missing in the target, and is created without its earlier %s%s", part, content, step)

    def _reflect(self, connection: sa.Connection, name: TableName) -> bool:
        """Read a table's definition again, and return whether it exists."""
        if definition := Definition.find(connection, *name):
            self.targets[name] = Target(connection, definition)
            self._seen[name] = self._seen.get(name, set()) | definition.columns.keys()
        return definition is not None

    def _missing(
        self, connection: sa.Connection, name: TableName, fields: list[str], records: list[Record]
    ) -> list[sa.Column[Any]]:
        target = self.targets[name]
        return _new_columns(connection, [field for field in fields if not target.column_of(field)], records, ())

    def _check_key(self, connection: sa.Connection, target: Target, record: Record) -> None:
        """Raise TableFault if the rows of the table cannot be found by the key that the source has now."""
        key = self._key or (list(record.key) if isinstance(record.key, dict) else [])
        primary_key = target.definition.primary_key
        new = [field for field in key if target.column_of(field) not in primary_key]
        if not self._upserts or not new:
            return
        gone = _gone(target, record)
        is_lost = any(target.definition.columns[name].is_required for name in gone if name in primary_key)
        absent = [field for field in new if not target.column_of(field)]
        if not absent and is_lost and target.has_rows(connection):
            absent = [field for field in new if not target.has_rows(connection, field)]
        if absent and (is_lost or (self._key is None and target.has_rows(connection))):
            raise target.faults.renamed_key(record, key, absent, gone)

    def _create(self, connection: sa.Connection, name: TableName, records: list[Record]) -> None:
        if not self._may_create:
            raise ConnectException(f"There is no table {label(name)}. Create it, or set auto_create: true")
        key = given_key(records[0], self._key) if self._upserts or self._key else ()
        # If the key is renamed within the batch, the table gets the shape from before that.
        records = list(takewhile(lambda record: all(field in record.data for field in key), records))
        fields = list({field: None for record in records for field in record.data})
        if not (columns := _new_columns(connection, fields, records, key)):
            raise ValueError(f"Cannot create {label(name)} from fields that are all null. Create it yourself")
        offsets.forget(connection, label(name), *name)
        table = sa.Table(name[1], sa.MetaData(), *columns, sa.PrimaryKeyConstraint(*key), schema=name[0], quote=True)
        table.create(connection)


def given_key(record: Record, setting: list[str] | None) -> Sequence[str]:
    """The fields of the setting `key`, or else of a record's own key. Raises if one has no value."""
    key = tuple(setting if setting is not None else record.key if isinstance(record.key, dict) else ())
    for field in key:
        if field not in record.data:
            reason = f"The key {field!r} is not among the fields {', '.join(record.data)}"
            raise refusal(record, f"{reason}. If it was renamed, change `key`")
        if record.data[field] is None:
            where = f" in a row of {table}" if (table := (record.extensions or {}).get("table")) else ""
            raise ValueError(f"The key {field!r} is null{where}. The fields are: {', '.join(record.data)}")
    return key


def _new_columns(
    connection: sa.Connection, fields: list[str], records: list[Record], key: Sequence[str]
) -> list[sa.Column[Any]]:
    """The columns for some fields. Raises if the database would refuse their names, or take two for one."""
    seen: dict[str, str] = {}
    columns = new_columns(fields, records, key, connection.dialect)
    for field in (str(column.name) for column in columns):
        record = next(record for record in records if field in record.data)
        _check_name(connection, field, record)
        if connection.dialect.name == "postgresql" and field in _SYSTEM_COLUMNS:
            raise refusal(
                record, f"PostgreSQL has a system column {field!r} in every table. Rename it with a transform"
            )
        if connection.dialect.name != "postgresql" and (other := seen.setdefault(field.lower(), field)) != field:
            raise refusal(
                record, f"The fields {other!r} and {field!r} differ only in case. Rename one with a transform"
            )
    return columns


def _check_name(connection: sa.Connection, name: str, record: Record) -> None:
    """Raise for a name that the database would refuse or shorten."""
    size, longest, unit = len(name.encode()), connection.dialect.max_identifier_length, "bytes"
    if connection.dialect.name in MYSQL:
        size, longest, unit = len(name), 64, "characters"
    if not 0 < size <= longest or "\0" in name:
        reason = f"{name!r} cannot name a table or column (1 to {longest} {unit}). Rename it with a transform"
        raise refusal(record, reason)


def _first_of_each_schema(records: list[Record]) -> list[Record]:
    """The first table row of each schema, in order. These show how the source's table has changed."""
    firsts = {id(record.schema): record for record in reversed(records) if record.data and is_table_row(record)}
    return [record for record in records if firsts.get(id(record.schema)) is record]


def _key_fields(record: Record) -> list[str]:
    return list(record.key) if is_table_row(record) and isinstance(record.key, dict) else []


def _changes_earlier_row(record: Record) -> bool:
    return is_table_row(record) and record.operation in ("update", "delete") and not _is_unsure(record)


def _tells_types(record: Record) -> bool:
    """Return whether a table may be created from a record. The key of a tombstone may be the text of a number."""
    return record.operation != "delete" or (record.schema is not None and not _is_unsure(record))


def _is_unsure(record: Record) -> bool:
    return UNSURE in (record.extensions or ())


def _gone(target: Target, record: Record) -> list[str]:
    """The columns that neither a record nor its schema has a field for."""
    fields = {*record.data, *(field.name for field in (record.schema.fields if record.schema else ()))}
    present = {target.column_of(field) for field in fields}
    return [name for name in target.definition.columns if name not in present]
