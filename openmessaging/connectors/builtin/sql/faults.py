"""Why a table refuses a record, and whose fault that is.

A row of a source table is valid there. If the target could hold it after an ALTER TABLE, the target is at fault, and
the rows after this one would fail as well. That stops the task whatever its tolerance, with the statement to run.
"""

from __future__ import annotations

import logging
import re
import sqlite3
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

import sqlalchemy as sa

from openmessaging.connectors.builtin.sql.alter import Alter
from openmessaging.connectors.builtin.sql.database import error_code
from openmessaging.connectors.builtin.sql.definition import KNOWN, Definition, column_type, declared_schemas
from openmessaging.connectors.builtin.sql.fit import REFUSALS, fit, type_name
from openmessaging.connectors.builtin.sql.types import schema_of_values
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.record import FieldType, Record

log = logging.getLogger(__name__)

_NOT_NULL = ("23502", 1364, sqlite3.SQLITE_CONSTRAINT_NOTNULL)
_DUPLICATE = ("23505", 1062, sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY)


class TableFault(ConnectException):
    """A target table cannot take the rows of its source, from `record` on."""

    def __init__(self, reason: str, record: Record) -> None:
        super().__init__(reason)
        self.record = record


def is_table_row(record: Record) -> bool:
    """Whether a record is a row of a source table, with that table's schema."""
    return record.schema is not None and (record.operation is not None or "table" in (record.extensions or ()))


def refusal(record: Record, reason: str) -> Exception:
    """The exception for a fault that all rows of a table would share, and that other records have singly."""
    return TableFault(reason, record) if is_table_row(record) else ValueError(reason)


class Faults:
    """The exceptions for the records that one table refuses. Columns are given by their names."""

    def __init__(self, definition: Definition) -> None:
        self._definition, self._alter = definition, Alter(definition)
        self._name = definition.table.fullname

    def misfit(self, record: Record, field: str, column: str, cause: Exception) -> Exception:
        """A value does not fit its column."""
        definition, value = self._definition, record.data[field]
        declared = definition.columns[column].declared
        shown = repr(value[:61] if isinstance(value, str | bytes) else value)
        reason = f"column {column!r} ({declared or 'untyped':.60}) of {self._name} cannot hold {shown:.60}: {cause}"
        schema = declared_schemas([record]).get(field) or schema_of_values([value])
        if schema is None or definition.system not in KNOWN:
            return ValueError(reason)
        key_columns = len(definition.primary_key) if column in definition.primary_key else 0
        wider = column_type(schema, definition.dialect, key_columns).compile(definition.dialect)
        # A schema states no length for text, so it does not show that more than this one value is too long.
        is_text = schema.field_type is FieldType.STRING
        is_length = is_text and re.search("char|text|enum|set", type_name(declared)) is not None
        with suppress(*REFUSALS):
            fit(wider, definition.system)(value)
            statement = self._alter.retype(column, wider)
            if is_table_row(record) and not is_length:
                return TableFault(f"The {reason}. Its type at the source is wider. Run: {statement}", record)
            if is_length or not is_text:
                return ValueError(f"{reason}. To keep such values, run: {statement}")
        return ValueError(reason)

    def collision(self, record: Record, column: str, stored: Any, value: Any) -> Exception:
        """A key equals another under the column's collation."""
        return refusal(
            record,
            f"The column {column!r} of {self._name} takes the keys {stored!r:.60} and {value!r:.60} for one, so a row "
            f"would overwrite another. Run: {self._alter.unfold(column)}",
        )

    def renamed_key(self, record: Record, key: Sequence[str], new: Sequence[str], gone: Sequence[str]) -> Exception:
        """The table has no values for the fields `new` of the key, and the record none for the columns `gone`."""
        columns, primary_key = self._definition.columns, self._definition.primary_key
        plain = [name for name in gone if not columns[name].is_automatic]
        likely = [name for name in plain if name in primary_key], plain, [name for name in gone if name in primary_key]
        reason = f"The key of the records is now ({', '.join(key)}), but {self._name} has no values for {new[0]!r}"
        if old := next((names for names in likely if len(names) == len(new)), None):
            steps = [self._alter.drop(name) for name in new if name in columns]
            steps += [self._alter.rename(*pair) for pair in zip(old, new, strict=True)]
            return TableFault(f"{reason}. If it was renamed at the source, run: {'; '.join(steps)}", record)
        return TableFault(f"{reason}. Add and fill that column, or drop {self._name} and copy the table again", record)

    def check_new(self, record: Record, new: Sequence[sa.Column[Any]], gone: Sequence[str], may_add: bool) -> None:
        """Raise unless columns can be added for a record, and warn if they may be old ones under new names."""
        columns = self._definition.columns
        gone = [name for name in gone if not columns[name].is_automatic] if is_table_row(record) else []
        required = [name for name in gone if columns[name].is_required] if record.operation else []
        old = required if len(required) == len(new) else gone[-len(new) :]
        pairs = list(zip(old, (str(column.name) for column in new), strict=False))
        renames = "; ".join(self._alter.rename(*pair) for pair in pairs)
        if required or not may_add:
            steps = [] if may_add else [self._alter.add(column) for column in new]
            steps += [self._without(record, required)] if required else []
            reason = f"{self._name} has no column {new[0].name!r}"
            reason += f" but needs {required[0]!r}. " if required else ", and auto_evolve is off. "
            reason += f"If it was renamed at the source, run: {renames}. Otherwise run: " if pairs else "Run: "
            raise refusal(record, reason + "; ".join(steps))
        if pairs:
            log.warning(
                "%s gets the column %r, and the records lack its column %r. If that was renamed at the source, the "
                "older rows have their values under the old name. To move them, run: %s",
                self._name,
                *reversed(pairs[0]),
                "; ".join(self._alter.move(*pair) for pair in pairs),
            )

    def check_insert(self, record: Record, given: Collection[str], cause: BaseException | None) -> None:
        """Raise TableFault if the database refused a new row for the table's shape. It had the columns `given`."""
        if not is_table_row(record):
            return
        columns = self._definition.columns
        missing = [name for name, column in columns.items() if column.is_required and name not in given]
        if missing and error_code(cause) in _NOT_NULL:
            reason = f"{self._name} needs a value for {missing[0]!r}, which the source's rows lack"
            raise TableFault(f"{reason}. Run: {self._without(record, missing)}", record)

    def check_duplicate(self, record: Record, key: Sequence[str], cause: BaseException | None) -> None:
        """Raise TableFault if a row broke the primary key because the source has another `key`, or none."""
        definition, primary_key = self._definition, self._definition.primary_key
        if error_code(cause) not in _DUPLICATE or not primary_key or set(key) == set(primary_key):
            return
        name = definition.table.primary_key.name if definition.system == "postgresql" else "PRIMARY"
        is_named = definition.system == "sqlite" or re.search(f"{re.escape(str(name))}['\"]", str(cause))
        if definition.has_unique and not is_named:
            return
        reason = f"Two rows have the same ({', '.join(primary_key)}), the primary key of {self._name}"
        if key:
            raise TableFault(f"{reason}. The source's key is another. Run: {self._alter.loosen(key)}", record)
        raise TableFault(
            f"{reason}. The source has no key, or a deferrable one that rows may share for a moment. Set `key` if a "
            f"later row is to overwrite an earlier one. For an exact copy, run: {self._alter.loosen(())}",
            record,
        )

    def _without(self, record: Record, columns: Collection[str]) -> str:
        """The statement after which the table takes rows that lack some columns."""
        key: Sequence[str] = self._definition.primary_key
        if set(key) & set(columns):
            key = list(record.key) if isinstance(record.key, dict) else ()
        return self._alter.loosen(key, columns)
