"""Transforms of what describes a record: its extensions, which Kafka calls headers, and its schemas."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.builtin.transforms import paths
from openmessaging.connectors.builtin.transforms.base import Column, Part, PartTransform, Transform
from openmessaging.connectors.builtin.transforms.structure import ReplaceField
from openmessaging.connectors.following.rows import Effect
from openmessaging.records.inference import UNKNOWN, fit, mismatch, per_schema
from openmessaging.records.record import Record, Schema
from openmessaging.records.typed_json import as_text


class InsertHeader(Transform):
    """Sets extensions to constants.

    Args:
        values: A mapping from extensions to their values. Each value becomes a string.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, values: dict[str, Any]) -> None:
        self._values = {name: as_text(value) for name, value in values.items()}

    def __call__(self, record: Record) -> Record:
        """The record with the extensions."""
        return replace(record, extensions={**(record.extensions or {}), **self._values})


class DropHeaders(Transform):
    """Removes extensions.

    Args:
        headers: The names of the extensions to remove.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, headers: list[str]) -> None:
        self._headers = set(headers)

    def __call__(self, record: Record) -> Record:
        """The record without the extensions."""
        kept = {name: value for name, value in (record.extensions or {}).items() if name not in self._headers}
        return replace(record, extensions=kept or None)


class HeaderFrom(Transform):
    """Copies fields into extensions, as strings. A null or missing field sets no extension.

    Args:
        fields: A mapping from fields to the names of their extensions.
        move: Whether to remove the fields after copying them.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, fields: dict[str, str], move: bool = False, part: Part = "data") -> None:
        if not fields:
            raise ValueError("`fields` is empty. Name at least one")
        self._fields, self._part = fields, part
        if part == "data":
            self._inputs = [Column(path) for path, name in fields.items() if name in ("schema", "table")]
        self._remove = ReplaceField(exclude=list(fields), part=part) if move else None

    def __call__(self, record: Record) -> Record:
        """The record with the extensions."""
        value = getattr(record, self._part)
        if value is None:
            return record
        extensions = dict(record.extensions or {})
        for path, name in self._fields.items():
            item = paths.get(paths.as_row(value), path)
            if item is paths.MISSING and paths.without(value, [path]) != value:
                raise ValueError(f"{path} is inside an array. Use split first")
            if item is not None and item is not paths.MISSING:
                extensions[name] = as_text(item)
        return replace(self._remove(record) if self._remove else record, extensions=extensions or None)


class SetSchemaMetadata(Transform):
    """Sets the name and version of the schema. For a record without a schema, one is inferred from its values.

    Args:
        name: The schema's name. Avro uses it as the name of the record.
        version: The schema's version.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, name: str | None = None, version: int | None = None, part: Part = "data") -> None:
        given = {label: value for label, value in (("name", name), ("version", version)) if value is not None}
        if not given:
            raise ValueError("give `name` or `version`")
        self._part, self._attribute = part, "key_schema" if part == "key" else "schema"
        self._inferred = UNKNOWN
        self._named = per_schema(lambda schema: replace(schema, **given))

    def __call__(self, record: Record) -> Record:
        """The record with the changed schema."""
        schema = getattr(record, self._attribute)
        if schema is None:
            schema = self._inferred = fit(self._inferred, getattr(record, self._part))
        return replace(record, **{self._attribute: self._named(schema)})


class SetMaximumPrecision(PartTransform):
    """Limits the precision that the schema gives to top-level decimals. A value with more digits is an error.

    Args:
        precision: The largest number of digits that the target's columns can hold.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, precision: int, part: Part = "data") -> None:
        if precision < 1:
            raise ValueError("`precision` must be at least 1")
        super().__init__(part)
        self._precision = precision
        self._limited = per_schema(self._decimals)

    def change(self, value: Any, record: Record) -> Any:
        """See `PartTransform.change`."""
        for name, schema in self._limited((record.key_schema if self._on_key else record.schema) or UNKNOWN).items():
            if value.get(name) is not None and mismatch(schema, value[name]):
                raise ValueError(f"field {name} needs more than {self._precision} digits. Raise `precision`")
        return value

    def describe(self, schema: Schema) -> Any:
        """See `PartTransform.describe`."""
        return paths.each_row(schema, lambda fields: fields | self._limited(schema))

    def _decimals(self, schema: Schema) -> dict[str, Schema]:
        limited = {}
        for field in schema.fields:
            given = field.schema.parameters
            if field.schema.field_type == "decimal":
                precision = min(self._precision, int(given.get("precision", self._precision)))
                if int(given.get("scale", 0)) > precision:
                    raise ValueError(f"field {field.name} has more than {precision} decimal places. Cast it instead")
                limited[field.name] = replace(field.schema, parameters=given | {"precision": str(precision)})
        return limited
