"""Transforms that replace the values of fields."""

from __future__ import annotations

from datetime import time
from decimal import Decimal
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from openmessaging.connectors.builtin.transforms.base import FieldTransform, Part, Transform
from openmessaging.records.casts import caster
from openmessaging.records.inference import PLAIN, UNKNOWN, nullable, type_of, with_fields
from openmessaging.records.logical import EPOCH
from openmessaging.records.record import FieldType, Record, Schema
from openmessaging.records.typed_json import dumps, loads

_BLANKS = {
    "boolean": False,
    "int64": 0,
    "float64": 0.0,
    "decimal": Decimal(0),
    "string": "",
    "bytes": b"",
    "uuid": UUID(int=0),
    "date": EPOCH.date(),
    "time": time(),
    "datetime": EPOCH.replace(tzinfo=None),
    "timestamp": EPOCH,
}


class Cast(FieldTransform):
    """Converts fields to other types. A value that the new type cannot hold is an error.

    Args:
        fields: A mapping from fields to their new types. The types are `int8` to `int64`, `float32`, `float64`,
            `decimal`, `decimal(10,2)`, `boolean`, `string`, `bytes` (from Base64) and `uuid`. Strings in ISO 8601 can
            become `date`, `time`, `datetime` (without a time zone) or `timestamp` (with one).
        to: The new type of the whole value. Use it instead of `fields`.
        truncate: Whether decimal places and parts of a time may be lost. A number out of range is still an error.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(
        self,
        *,
        fields: dict[str, str | None] | None = None,
        to: str | None = None,
        truncate: bool = False,
        part: Part = "data",
    ) -> None:
        if bool(fields) == bool(to):
            raise ValueError("give either `fields`, such as {price: decimal}, or `to`")
        super().__init__(part, fields)
        # YAML reads {a: decimal(10,2)} as two fields, one without a type. The error of `caster` explains that.
        self._casts = {path: caster(name or "", truncate) for path, name in (fields or {"": to}).items()}

    def convert(self, value: Any, path: str) -> Any:
        """See `FieldTransform.convert`."""
        return self._casts[path][1](value)

    def converted(self, schema: Schema, path: str) -> Schema:
        """See `FieldTransform.converted`."""
        return replace(self._casts[path][0], optional=schema.optional, doc=schema.doc)


class MaskField(FieldTransform):
    """Replaces fields by the empty value of their type, such as 0 or "".

    Args:
        fields: The fields to mask.
        replacement: The value to use instead of the empty one. It is cast to the type of each field.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    _is_mask = True

    def __init__(self, *, fields: list[str], replacement: str | int | float | None = None, part: Part = "data") -> None:
        if not fields:
            raise ValueError("`fields` is empty. Name at least one")
        super().__init__(part, fields)
        self._hidden = fields
        self._replacement = replacement
        self._masks = dict(_BLANKS) if replacement is None else {}

    def convert(self, value: Any, _: str) -> Any:
        """See `FieldTransform.convert`."""
        kind = "string" if type(value) is str else type_of(value).value
        if kind in ("array", "map", "struct"):
            return [] if kind == "array" else {}
        if kind not in self._masks:
            try:
                self._masks[kind] = None if kind == "json" else caster(kind, False)[1](self._replacement)
            except ValueError:
                raise ValueError(f"the replacement is not a valid {kind}. Cast the field to string first") from None
        return self._masks[kind]

    def converted(self, schema: Schema, _: str) -> Schema:
        """See `FieldTransform.converted`."""
        if schema.default_value is not None:  # it is the value of the rows that have set none
            schema = replace(schema, default_value=None)
        if schema.fields:
            return with_fields(schema, {field.name: nullable(field.schema) for field in schema.fields})
        if self._replacement is not None and schema.field_type != "string":
            self.infers = True  # the replacement may need a wider type
        return schema


class ParseJson(FieldTransform):
    """Parses strings or bytes as JSON.

    Args:
        fields: The fields to parse. By default, the whole value is parsed.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    infers = True
    _unpacks_values = True

    def __init__(self, *, fields: list[str] | None = None, part: Part = "data") -> None:
        super().__init__(part, fields)

    def convert(self, value: Any, _: str) -> Any:
        """See `FieldTransform.convert`."""
        if not isinstance(value, str | bytes):
            raise ValueError(f"a {type(value).__name__} is not a string. Set `fields` to the fields that hold JSON")
        return loads(value.encode() if isinstance(value, str) else value)

    def converted(self, _: Schema, path: str) -> Schema:
        """See `FieldTransform.converted`."""
        return PLAIN[FieldType.JSON] if path else UNKNOWN


class FormatJson(FieldTransform):
    """Converts values to JSON strings.

    Args:
        fields: The fields to convert. By default, the whole value is converted.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, fields: list[str] | None = None, part: Part = "data") -> None:
        super().__init__(part, fields)

    def convert(self, value: Any, _: str) -> Any:
        """See `FieldTransform.convert`."""
        return dumps(value)[0].decode()

    def converted(self, schema: Schema, _: str) -> Schema:
        """See `FieldTransform.converted`."""
        return Schema(FieldType.STRING, optional=schema.optional, doc=schema.doc)


class SetNull(Transform):
    """Removes the key or the data, and its schema.

    Args:
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, part: Part) -> None:
        self._removed = dict.fromkeys(("key", "key_schema") if part == "key" else ("data", "schema"))

    def __call__(self, record: Record) -> Record:
        """The record without that part."""
        return replace(record, **self._removed)
