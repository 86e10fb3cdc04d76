"""Explaining a refused record, and deciding whether the record or the table is at fault.

A row of a source table is valid there. If the target could hold it after an ALTER TABLE, the target is at fault, and
the rows after this one would fail as well. That stops the task whatever its tolerance, with the statement to run.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

import sqlalchemy as sa

from openmessaging.connectors.builtin.sql.alter import Alter
from openmessaging.connectors.builtin.sql.database import error_code
from openmessaging.connectors.builtin.sql.definition import KNOWN, Definition, declared_schemas
from openmessaging.connectors.builtin.sql.fit import fit, type_name
from openmessaging.connectors.builtin.sql.types import schema_of_values
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.recopy import command
from openmessaging.records.lossless import REFUSALS
from openmessaging.records.record import FieldType, Record, Schema
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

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


def copy_again(record: Record) -> str:
    """The next step when the rows that a record's table already has in the target are wrong."""
    extensions = record.extensions or {}
    name = ".".join(extensions[part] for part in ("schema", "table") if extensions.get(part))
    return f"copy the table again with {command('recopy', name or '--all')}"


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
        reason = f"column {column!r} ({declared or 'untyped':.60}) of {self._name} cannot hold {shown:.60}"
        if isinstance(record.key, dict) and record.key and field not in record.key:
            reason += f" (row {', '.join(f'{name}={part!s:.40}' for name, part in record.key.items())})"
        reason += f": {cause}"
        schema = declared_schemas([record]).get(field) or schema_of_values([value])
        if schema is None or definition.system not in KNOWN:
            return ValueError(reason)
        wider = definition.type_for(column, schema)
        # A schema states no length for text, so it does not show that more than this one value is too long.
        is_text = schema.field_type is FieldType.STRING
        is_length = is_text and re.search("char|text|enum|set", type_name(declared)) is not None
        with suppress(*REFUSALS):
            fit(wider, definition.system)(value)
            if not self._alter.can_retype(column, wider):
                if not is_table_row(record):
                    return ValueError(reason)
                step = self._replace(record, column, wider)
                return TableFault(
                    f"The {reason}. Its values cannot be converted to the source's type, so {step}", record
                )
            statement = self._alter.retype(column, wider)
            if is_table_row(record) and not is_length:
                return TableFault(f"The {reason}. Its type at the source is wider. Run: {statement}", record)
            if is_length or not is_text:
                return ValueError(f"{reason}. To keep such values, run: {statement}")
        return ValueError(reason)

    def conversion(self, record: Record, column: str, schema: Schema) -> str:
        """The warning for a column that takes a field's values, but as another kind."""
        declared, wanted = self._definition.columns[column].declared, self._definition.type_for(column, schema)
        return (
            f"The column {column!r} of {self._name} is {declared}, but the source's values need {wanted}, and are "
            f"converted. If its type has changed at the source, {self._replace(record, column, wanted)}"
        )

    def collision(self, record: Record, column: str, stored: Any, value: Any) -> Exception:
        """A key equals another under the column's collation."""
        return refusal(
            record,
            f"The column {column!r} of {self._name} treats the keys {stored!r:.60} and {value!r:.60} as equal, so a "
            f"row would overwrite another. Run: {self._alter.unfold(column)}",
        )

    def renamed_key(self, record: Record, key: Sequence[str], new: Sequence[str], gone: Sequence[str]) -> Exception:
        """The table has no values for the fields `new` of the key, and the record none for the columns `gone`."""
        columns, primary_key = self._definition.columns, self._definition.primary_key
        plain = [name for name in gone if not columns[name].is_automatic]
        likely = [name for name in plain if name in primary_key], plain, [name for name in gone if name in primary_key]
        reason = f"The key of the records is now ({', '.join(key)}), but {self._name} has no values for {new[0]!r}"
        anew = f"drop {self._name} and {copy_again(record)}"
        old, schemas = next((names for names in likely if len(names) == len(new)), []), declared_schemas([record])
        pairs = list(zip(old, new, strict=False))
        if pairs and not any(self._definition.converts(was, schemas[now]) for was, now in pairs if now in schemas):
            steps = [self._alter.drop(name) for name in new if name in columns]
            steps += [self._alter.rename(*pair) for pair in pairs]
            step = f"If it is new, {anew}. If it was renamed at the source, run: {'; '.join(steps)}"
            return TableFault(f"{reason}. {step}", record)
        return TableFault(f"{reason}. Add and fill that column, or {anew}", record)

    def check_new(self, record: Record, new: Sequence[sa.Column[Any]], gone: Sequence[str], may_add: bool) -> None:
        """Raise unless columns can be added for a record, and warn if they may be old ones under new names.

        Args:
            record: The first record that needs a new column.
            new: The columns that the table lacks.
            gone: The table's columns for which the record has no field.
            may_add: Whether `auto_evolve` is on.
        """
        columns = self._definition.columns
        gone = [name for name in gone if not columns[name].is_automatic] if is_table_row(record) else []
        required = [name for name in gone if columns[name].is_required] if record.operation else []
        pairs = self._renamed(record, new, required if len(required) == len(new) else gone)
        if may_add and not required:
            if gone:
                self._warn_of_rename(record, pairs, gone[-1], str(new[0].name))
            return

        statements = [] if may_add else [self._alter.add(column) for column in new]
        if required:
            statements.append(self._without(record, required))
            reason = f"{self._name} has no column {new[0].name!r} but needs {required[0]!r}"
        else:
            reason = f"{self._name} has no column {new[0].name!r}, and auto_evolve is off"

        if pairs:
            renames = "; ".join(self._alter.rename(*pair) for pair in pairs)
            advice = f"If it was renamed at the source, run: {renames}. Otherwise run"
        elif gone:
            advice = f"If columns were renamed at the source, {copy_again(record)}. First run"
        else:
            advice = "Run"
        raise refusal(record, f"{reason}. {advice}: {'; '.join(statements)}")

    def _warn_of_rename(self, record: Record, pairs: Sequence[tuple[str, str]], lacked: str, added: str) -> None:
        """Warn that a column is added while another is absent. `pairs` has the likely old and new names, if any."""
        alternative = ""
        if pairs:
            lacked, added = pairs[0]
            moves = "; ".join(self._alter.move(*pair) for pair in pairs)
            alternative = (
                f". You can move the values instead, as long as none was set to NULL since. To move them, run: {moves}"
            )

        log.warning(
            "%s gets the column %r, and the records lack its column %r. If columns were renamed at the source, the "
            "older rows have their values under the old names, so %s%s",
            self._name,
            added,
            lacked,
            copy_again(record),
            alternative,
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
            raise TableFault(f"{reason}. The source has a different key. Run: {self._alter.loosen(key)}", record)
        raise TableFault(
            f"{reason}. The source has no key, or a deferrable one that rows may share for a moment. Set `key` if a "
            f"later row is to overwrite an earlier one. For an exact copy, run: {self._alter.loosen(())}",
            record,
        )

    def _renamed(self, record: Record, new: Sequence[sa.Column[Any]], gone: Sequence[str]) -> list[tuple[str, str]]:
        """The old and the new name of each new column; none unless each stands just where one that is gone stood.

        A renamed column keeps its place. If the places do not agree, names may have passed from one to another.
        """
        added, schemas = {str(column.name) for column in new}, declared_schemas([record])
        fields = [field.name for field in record.schema.fields] if record.schema else []
        kept = {field.lower() for field in fields if field not in added}
        columns = [name for name in self._definition.columns if name in gone or name.lower() in kept]
        if len(columns) != len(fields):
            return []
        pairs = [(old, now) for old, now in zip(columns, fields, strict=True) if old.lower() != now.lower()]
        fits = all(
            old in gone and now in added and not self._definition.converts(old, schemas[now]) for old, now in pairs
        )
        return pairs if fits else []

    def _replace(self, record: Record, column: str, kind: str) -> str:
        return f"{copy_again(record)}. First run: {self._alter.replace(column, kind)}"

    def _without(self, record: Record, columns: Collection[str]) -> str:
        """The statement after which the table takes rows that lack some columns."""
        key: Sequence[str] = self._definition.primary_key
        if set(key) & set(columns):
            key = list(record.key) if isinstance(record.key, dict) else ()
        return self._alter.loosen(key, columns)
