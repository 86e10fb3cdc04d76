"""The `dlt` sink."""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import dlt
from dlt.common.destination import Destination
from msgspec.structs import replace

from openmessaging.connectors import plugins
from openmessaging.connectors.builtin.dlt.errors import classify
from openmessaging.connectors.builtin.dlt.table import START_ANEW, Table
from openmessaging.connectors.builtin.keys import KeySetting, check_tombstone, is_tombstone
from openmessaging.connectors.builtin.sql.faults import TableFault, is_table_row, refusal
from openmessaging.connectors.builtin.sql.naming import Origin, check_template, collision, fill
from openmessaging.connectors.interface import Context
from openmessaging.records.record import Record
from openmessaging.records.typed_json import as_text
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_DELETED = "_deleted"
_ORIGIN = "x-oms-origin"
"""The hint in which dlt's schema keeps the source table of a table, also over a restart."""


class DltSink:
    """Loads records into a dlt destination, which creates and alters the tables.

    Rows with a primary key are merged, so a repeated batch changes nothing. Other rows are appended.

    Args:
        destination: The destination's name in dlt, such as `duckdb`, `bigquery` or `snowflake`, or `module:function`.
        arguments: The keyword arguments of the destination, such as `credentials`.
        dataset: The schema or dataset that holds the tables. By default, it is the pipeline's name followed by
            `_dataset`.
        table: The table's name. It may contain `{queue}`, and the `{table}` and `{schema}` that a row came from. By
            default, it is `{table}`, which is the queue's name for a record that did not come from a table.
        primary_key: The columns that identify a row. By default, these are the fields of the record's key. A list
            applies to all tables, and a mapping such as `{visits: [day, page]}` to the tables that it names. With `[]`,
            all rows are appended.
    """

    batch = {"count": 50_000, "bytes": 16 << 20, "seconds": 5}  # noqa: RUF012

    def __init__(
        self,
        *,
        destination: str,
        arguments: dict[str, Any] | None = None,
        dataset: str | None = None,
        table: str | None = None,
        primary_key: list[str] | dict[str, list[str]] | None = None,
    ) -> None:
        self._table = table or "{table}"
        check_template(self._table)
        self._name, self._arguments = destination, arguments or {}
        self._dataset, self._primary_key = dataset, primary_key
        self._pipeline_name = ""
        self._keyless: set[str] = set()
        """The tables without a key that have been warned of."""
        self._key_setting = KeySetting("primary_key")
        self._pipeline: Any = None
        self._directory: tempfile.TemporaryDirectory[str] | None = None

    def start(self, context: Context) -> None:
        """Find the destination. Nothing connects before the first batch."""
        self._pipeline_name = re.sub(r"\W", "_", context.pipeline)
        try:
            if ":" in self._name:
                self._destination = plugins.load(self._name, context.directory)(**self._arguments)
            else:
                self._destination = Destination.from_reference(self._name, **self._arguments)
        except Exception as error:
            raise classify(error, f"The dlt destination {self._name}") from error

    def put(self, records: list[Record]) -> None:
        """Load a batch, and return when the destination has it."""
        with self._errors():
            self._open()
            naming, capabilities = self._pipeline.naming, self._destination.capabilities()
            known = self._pipeline.default_schema.tables if self._pipeline.default_schema_name else {}
        tables: dict[str, list[Record]] = {}
        origins: dict[str, Origin] = {}
        for record in records:
            name = naming.normalize_tables_path(fill(self._table, record, self._pipeline_name))
            if record.operation == "update":
                self._key_setting.check(name, record, self._set_key(record))
            if "{table}" in self._table:
                origin = fill("{schema}", record, ""), fill("{table}", record, self._pipeline_name)
                first = origins.setdefault(name, tuple(known.get(name, {}).get(_ORIGIN) or origin))
                if first != origin:
                    raise collision(name, first, origin)
            if record.operation == "truncate":
                tables[name] = []
            tables.setdefault(name, []).append(record)
        resources = [
            self._resource(Table(name, known, naming, capabilities), part, origins.get(name))
            for name, part in tables.items()
        ]
        with self._errors():
            self._pipeline.run(resources).raise_on_failed_jobs()
            for load in self._pipeline.list_completed_load_packages():  # each is a copy of its batch
                shutil.rmtree(self._pipeline.get_load_package_info(load).package_path)

    def row_of(self, record: Record) -> tuple[str, object] | None:
        """The table and the key of the row that a record overwrites; None if it adds one."""
        key, row = self._key_of([record]), _fields(record)
        table = fill(self._table, record, self._pipeline_name)
        if not key or any(row.get(name) is None for name in key):
            return None
        return table, tuple(row[name] for name in key)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.stop()  # or dlt would load the failed batch in place of the next one
            raise classify(error, f"The dlt destination {self._name}", of_records=True) from error

    def _open(self) -> None:
        if self._pipeline is not None:
            return
        # The destination keeps dlt's schema and the queue keeps the records, so nothing local has to last.
        self._directory = tempfile.TemporaryDirectory(prefix="oms-dlt-")
        self._pipeline = dlt.pipeline(
            self._pipeline_name,
            pipelines_dir=self._directory.name,
            destination=self._destination,
            dataset_name=self._dataset,
        )
        if self._pipeline.config.restore_from_destination:
            self._pipeline.sync_destination()

    def _set_key(self, record: Record) -> list[str] | None:
        """The key that the settings give to a record's table."""
        if isinstance(self._primary_key, dict):
            return self._primary_key.get(fill(self._table, record, self._pipeline_name))
        return self._primary_key

    def _how_to_key(self, record: Record) -> str:
        name = fill(self._table, record, self._pipeline_name)
        return (
            f"If some columns identify its rows and are never null, set `primary_key: {{{name}: [COLUMN, ...]}}`. "
            "Otherwise use the sql sink"
        )

    def _key_of(self, records: list[Record]) -> list[str]:
        if records and (key := self._set_key(records[0])) is not None:
            return key
        return next((list(record.key) for record in records if isinstance(record.key, dict)), [])

    def _warn_of_no_key(self, table: Table, record: Record, consequence: str) -> None:
        if table.name not in self._keyless:
            self._keyless.add(table.name)
            log.warning("%s has no key, so %s. %s", table.name, consequence, self._how_to_key(record))

    def _resource(self, table: Table, records: list[Record], origin: Origin | None) -> Any:
        """The dlt resource that loads the records of one table. Only the first record can be a truncate."""
        is_truncated = records[0].operation == "truncate"
        changes = records[1:] if is_truncated else records
        is_own_key = self._set_key(records[0]) is None
        key = self._key_of(changes or records)
        changes = self._prepare_deletes(table, changes, key, is_own_key=is_own_key)

        delete = next((record for record in changes if record.operation == "delete"), None)
        rows = self._rows(table, changes, key, is_own_key=is_own_key, deletes=delete is not None)
        columns: Any = dict(table.new)
        # dlt writes the first load of a lake table without a merge, so it would store the deletes as rows.
        starts_empty = is_truncated or (table.table_format is not None and not table.has_data)
        if delete and starts_empty:
            rows = [row for row in rows if not row.get(_DELETED)]
        elif delete:
            self._check_can_delete(table, delete)
            columns[_DELETED] = {"data_type": "bool", "hard_delete": True}

        disposition = "merge" if key else "append"
        resource = dlt.resource(
            [rows],
            name=table.name,
            write_disposition="replace" if is_truncated else disposition,
            primary_key=[table.column_name(name) for name in key] or None,
            columns=columns or None,
            file_format=table.file_format or "preferred",
        )
        return resource.apply_hints(additional_table_hints={_ORIGIN: list(origin)}) if origin else resource

    def _prepare_deletes(
        self, table: Table, records: list[Record], key: list[str], *, is_own_key: bool
    ) -> list[Record]:
        """Turn tombstones into deletes. Without a key nothing can be deleted, so warn of that instead."""
        tombstone = next(filter(is_tombstone, records), None)
        if key:
            return _with_tombstones_as_deletes(table, records, key) if tombstone else records

        if is_own_key and records and records[0].operation:
            self._warn_of_no_key(table, records[0], "an update or delete at its source will stop the sink")
        if tombstone:
            self._warn_of_no_key(table, tombstone, "a tombstone adds a row of nulls and deletes none")
        return records

    def _check_can_delete(self, table: Table, delete: Record) -> None:
        if table.table_format == "iceberg" and self._destination.destination_type == "dlt.destinations.filesystem":
            raise TableFault(
                f"dlt cannot delete a row of the Iceberg table {table.name}. Use `preferred_table_format: delta` with "
                "another `dataset`, or keep deleted rows by dropping deletes with a `filter`",
                delete,
            )

    def _rows(
        self, table: Table, records: list[Record], key: list[str], *, is_own_key: bool, deletes: bool
    ) -> list[dict[str, Any]]:
        """Convert records to rows, and keep the last one of each key. A delete is a row with `_DELETED`."""
        is_marked = deletes or table.existing.get(_DELETED, {}).get("hard_delete")
        is_new_key = table.existing and not table.existing.keys() >= set(map(table.column_name, key))
        rows: dict[Any, dict[str, Any]] = {}
        for number, record in enumerate(records):
            row = _fields(record) if key else _data(record)
            if is_own_key and is_table_row(record) and (is_new_key or self._key_of([record]) != key):
                raise TableFault(f"The source of {table.name} has a different key than before. {START_ANEW}", record)
            for name in key:
                if row.get(name) is None:
                    raise self._lacks_key(table, record, name, is_null=name in row)
            if is_marked and _DELETED in row:
                raise refusal(record, f"The field {_DELETED} would delete its row of {table.name}. Rename it")

            if record.operation != "delete":
                row = table.row(record, row)
            elif key:
                row = table.row(record, {name: row[name] for name in key}) | {_DELETED: True}
            else:
                reason = f"A row of {table.name} cannot be deleted without a key"
                raise refusal(record, f"{reason}. {self._how_to_key(record)}")

            # Of several rows with one key, dlt would keep any.
            rows[_key_texts(row, key) if key else number] = row

        return list(rows.values())

    def _lacks_key(self, table: Table, record: Record, field: str, *, is_null: bool) -> Exception:
        """The error for a record in which a field of the key is null or absent."""
        reason = f"A row of {table.name} has no {field}. Check `primary_key`"
        if is_null:
            return ValueError(reason)
        if isinstance(self._primary_key, list):
            reason += ": a list applies to all tables. Use `{TABLE: [COLUMN, ...]}` for one table"
        return refusal(record, reason)

    def stop(self) -> None:
        """Remove dlt's working directory."""
        if self._pipeline is not None and self._pipeline.is_active:
            self._pipeline.deactivate()
        if self._directory is not None:
            self._directory.cleanup()
        self._pipeline = self._directory = None


def _with_tombstones_as_deletes(table: Table, records: list[Record], key: list[str]) -> list[Record]:
    """Replace each tombstone with a delete whose key has the types of its row, or drop it if there is no row."""
    changes = []
    in_batch = {_key_texts(_fields(record), key): record for record in records if not is_tombstone(record)}
    for record in records:
        if not is_tombstone(record):
            changes.append(record)
            continue

        check_tombstone(record, key)
        values = {name: record.key.get(name) for name in key}
        if None in values.values():
            changes.append(record)  # it is refused like any row without its key
        elif same_row := in_batch.get(_key_texts(values, key)):
            changes.append(replace(same_row, operation="delete"))
        elif stored := table.stored_key(values):
            changes.append(replace(record, data=stored, operation="delete"))

    return changes


def _data(record: Record) -> dict[str, Any]:
    return record.data if isinstance(record.data, dict) else {"value": record.data}


def _fields(record: Record) -> dict[str, Any]:
    """The fields of a record's key and data."""
    return record.key | _data(record) if isinstance(record.key, dict) else _data(record)


def _key_texts(row: dict[str, Any], key: list[str]) -> tuple[str, ...]:
    """Return a row's key as text, which is the same for a value and for the message key that is made of it."""
    return tuple(as_text(row.get(name)) for name in key)
