"""Detects when a column that a transform masks or excludes is renamed, so that its values would be revealed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product

from openmessaging.connectors.following.migrated import may_read
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.migrations import Migration, names_of, read_migrations
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.inference import fields_of
from openmessaging.records.record import Field, FieldType, Record, Schema
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


class HiddenColumns:
    """Checks the rows of tables for renamed hidden columns, before the rows pass through the steps."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self._steps = steps
        self._shapes: dict[str, tuple[Schema, str | None]] = {}
        """The schema and the `MIGRATIONS` extension of each table's last row."""
        self._leaks: dict[str, list[tuple[Step, str, str]]] = {}
        """For that row, the steps that hide a column by a former name only, with that name and the present one."""
        self._warnings: set[str] = set()

    def check(self, table: str, row: Record, note: str | None) -> None:
        """Raise ConnectException if a rename would reveal a column. Only warn if that is uncertain.

        `note` is the row's extension `MIGRATIONS`, which lists the renames that the source has seen.
        """
        if row.schema is None or row.operation == "truncate":
            return

        last = self._shapes.get(table)
        if last != (row.schema, note):
            migrations = read_migrations(note)
            self._leaks[table] = list(self._find_leaks(row.schema, migrations))
            self._warn_of_readers(table, migrations)
            if last:
                self._warn_of_replaced(table, last[0], row.schema)
        self._shapes[table] = row.schema, note

        for step, old, new in self._leaks[table]:
            if _may_apply(step, row):
                raise ConnectException(
                    f"The column {old!r} of {table} was renamed to {new!r}, so the transform {step.name} would let "
                    "its values pass. List both the old and the new name in that transform"
                )

    def _find_leaks(self, schema: Schema, migrations: Sequence[Migration]) -> Iterator[tuple[Step, str, str]]:
        for column in schema.fields:
            for old in sorted(set(names_of(column.name, migrations)) - {column.name}):
                for step in self._bypassed(Field(old, column.schema), column):
                    yield step, old, column.name

    def _warn_of_readers(self, table: str, migrations: Sequence[Migration]) -> None:
        """Warn of functions, filters and conditions that may read a renamed column, since they may hide something."""
        for new, old in (pair for each in migrations for pair in each.renamed.items()):
            for step in self._steps:
                knows_both = not step.is_custom and {old, new} <= {*step.tested_fields, *step.hidden_fields}
                if may_read(step.settings_text, Migration(0, dropped=[old])) and not knows_both:
                    self._warn(
                        f"The column {old!r} of {table} was renamed to {new!r}. If the transform {step.name} hides "
                        "values or rows by the old name, it needs the new one too"
                    )

    def _warn_of_replaced(self, table: str, before: Schema, after: Schema) -> None:
        """Warn of what looks like a rename. PostgreSQL's log and polled tables do not report renames."""
        gone = [each for each in before.fields if each.name not in fields_of(after)]
        come = [each for each in after.fields if each.name not in fields_of(before)]
        known = {new for _, _, new in self._leaks[table]}
        for old, new in product(gone, come):
            for step in () if new.name in known else self._bypassed(old, new):
                self._warn(
                    f"{table} has lost the column {old.name!r}, which the transform {step.name} hides, and has gained "
                    f"{new.name!r}, whose values pass. If it was renamed, list the new name in that transform"
                )

    def _bypassed(self, old: Field, new: Field) -> list[Step]:
        """Return the steps that hide a column, or a part of it, which passes under its new name."""
        if not any(step.hidden_fields for step in self._steps):
            return []

        hidden_before, _ = self._trace(old)
        hidden_now, result = self._trace(new)
        _, result_without = self._trace()
        if "" in hidden_now or result == result_without:
            return []
        return [step for part, step in hidden_before.items() if part not in hidden_now]

    def _trace(self, *columns: Field) -> tuple[dict[str, Step], Schema]:
        """Return the step that hides each path within a column ("" for all of it), and the schema after all steps."""
        schema = Schema(FieldType.STRUCT, columns)
        hidden = {}
        for step in self._steps:
            for path, name in product(step.hidden_fields, _leaves(schema)):
                if f"{path}.".startswith(f"{name}."):
                    hidden[path.removeprefix(name)] = step
            schema = step.describe(schema)
        return hidden, schema

    def _warn(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning("%s", text)


def _leaves(schema: Schema, prefix: str = "") -> Iterator[str]:
    """Yield the paths of the fields that are not structs."""
    for field in schema.fields:
        if field.schema.fields:
            yield from _leaves(field.schema, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name


def _may_apply(step: Step, row: Record) -> bool:
    """Tell whether a step may be meant for a row. A condition on columns may itself be misled by the rename."""
    try:
        return step.reads_columns or step.applies(row)
    except TransformError:
        return True
