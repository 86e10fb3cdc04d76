"""The base classes of the built-in transforms. None changes the record that it is given, so a retry starts afresh."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Literal

from msgspec.structs import replace

from openmessaging.connectors.builtin.transforms import paths
from openmessaging.connectors.captured import table_of
from openmessaging.connectors.expressions import Input
from openmessaging.connectors.following.rows import Effect
from openmessaging.records.inference import fit, per_schema
from openmessaging.records.record import Record, Schema

Part = Literal["data", "key"]

_log = logging.getLogger("openmessaging.connectors")
_REMEMBERED_FIELDS = 250
"""Keeps an inferred schema from growing without end when every record has other field names."""


class Column:
    """A field of the data that decides where a row ends up. It is used like an `Input`."""

    reads_columns = True

    def __init__(self, path: str) -> None:
        self.text = path

    def is_unknown(self, partial: Record, _: Collection[str]) -> bool:
        """Return whether a record lacks the field."""
        return paths.get(partial.data, self.text) is paths.MISSING


class Transform:
    """A transform that keeps a record's schemas true by itself."""

    keeps_schema = True
    _effect: Effect | None = None
    """How it decides where a table's row ends up, if it does."""
    _inputs: Sequence[Input | Column] = ()
    """What that decision depends on."""
    _hidden: Sequence[str] = ()
    """The fields that it masks or excludes."""
    _kept: Sequence[str] = ()
    """The fields to keep, if it removes all others."""
    _is_mask = False
    """Whether the hidden fields stay, with other values."""
    _selects_fields = False
    """Whether an expression decides which fields the data keeps."""
    _keeps_fields = False
    """Whether it only replaces values, so that each field stays where it is."""
    _unpacks_values = False
    """Whether its result can have fields that were inside a value."""
    _invents_names = False
    """Whether it gives fields names that are neither in its settings nor spellings of the old ones."""
    _flattens_with: str | None = None
    """The delimiter in the new names, if it replaces the structs in the data by their fields."""


class PartTransform(Transform, ABC):
    """Changes the data or the key, and its schema. A null passes unchanged, and so does the data of a truncate.

    `expected` are the paths of optional fields that it works on. The log names those that the first record lacks.
    """

    infers = False
    """Whether the result's schema depends on the values, so that `describe` is only where inference starts."""

    def __init__(self, part: Part, expected: Iterable[str] = ()) -> None:
        self._on_key = part == "key"
        self._effect = Effect.KEYS if self._on_key else None
        self._expected = list(expected)
        self._excused: dict[str, Collection[str]] = {}
        self._plan: Callable[[Schema], list[Any]] = per_schema(
            lambda schema: [self.describe(schema), self.infers or _is_open(schema)]
        )

    @abstractmethod
    def change(self, value: Any, record: Record, /) -> Any:
        """The new value."""

    @abstractmethod
    def describe(self, schema: Schema, /) -> Schema:
        """The new schema. Called once for each schema."""

    def _describe_data(self, schema: Schema) -> Schema:
        """Return the new schema of a record's data, which a transform of the key leaves as it is. For `Step`."""
        return schema if self._on_key else self.describe(schema)

    def __call__(self, record: Record) -> Record:
        """The changed copy of a record."""
        value, schema = (record.key, record.key_schema) if self._on_key else (record.data, record.schema)
        if value is None:
            return record
        is_row = record.operation != "truncate"
        if is_row:
            if self._expected and record.operation != "delete":
                self._warn_of_missing(value, record)
            value = self.change(value, record)
        if schema is not None:
            schema, infers = plan = self._plan(schema)
            if infers and is_row:
                schema = self._infer(plan, value)
        if self._on_key:
            return replace(record, key=value, key_schema=schema)
        return replace(record, data=value, schema=schema)

    def _infer(self, plan: list[Any], value: Any) -> Schema:
        """Start from the last result, so that a field keeps its type in a record where it is null."""
        schema = fit(plan[0], value, partial=True)
        if schema is not plan[0] and _size(schema) <= _REMEMBERED_FIELDS:
            plan[0] = schema
        return schema

    def _excuse(self, table: str, missing: Collection[str]) -> None:
        """Do not warn that a table's rows lack these fields, because they belong to another one. `Step` calls this."""
        self._excused[table] = missing

    def _warn_of_missing(self, value: Any, record: Record) -> None:
        """Log a warning for each configured field that is missing from a record, since its name may be misspelt.

        A field is checked again in later records if it is null here, or if it belongs to another table.
        """
        excused = self._excused.get(table_of(record.extensions), ())
        undecided = []
        for path in self._expected:
            if path in excused:
                undecided.append(path)
                continue

            found = paths.get(value, path)
            if found is None and path in self._hidden:  # a null does not show which fields other records have there
                undecided.append(path)
            elif found is paths.MISSING and paths.without(value, [path]) == value:
                _log.warning("%s: the first record has no field %r. Check its spelling", type(self).__name__, path)

        self._expected = undecided


class FieldTransform(PartTransform):
    """Replaces the values of some fields, or the whole value if no field is named. Nulls and missing fields stay."""

    _keeps_fields = True

    def __init__(self, part: Part, fields: Iterable[str] | None) -> None:
        self._fields = list(dict.fromkeys(fields or ()))
        super().__init__(part, self._fields)

    @abstractmethod
    def convert(self, value: Any, path: str, /) -> Any:
        """The new value of a field."""

    @abstractmethod
    def converted(self, schema: Schema, path: str, /) -> Schema:
        """The new schema of a field."""

    def change(self, value: Any, _: Record) -> Any:
        """See `PartTransform.change`."""
        if not self._fields:
            return self.convert(value, "")

        def convert(row: paths.Row, name: str) -> paths.Row:
            try:
                return row if row[name] is None else {**row, name: self.convert(row[name], path)}
            except ValueError as cause:
                raise ValueError(f"field {path}: {cause}") from None

        paths.as_row(value)
        for path in self._fields:
            value = paths.edit(value, path, convert)
        return value

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""

        def convert(row: paths.Row, name: str) -> paths.Row:
            return {**row, name: self.converted(row[name], path)}

        for path in self._fields:
            schema = paths.edit(schema, path, convert)
        return schema if self._fields else self.converted(schema, "")


def _parts(schema: Schema) -> list[Schema]:
    return [schema.value_schema] if schema.value_schema else [field.schema for field in schema.fields]


def _is_open(schema: Schema) -> bool:
    """Whether values can have fields that the schema does not name."""
    return schema.field_type in ("map", "json") or any(map(_is_open, _parts(schema)))


def _size(schema: Schema) -> int:
    return 1 + sum(map(_size, _parts(schema)))
