"""A schema as short ASCII text, for a property of a message.

    {"id":"int64!","price":["decimal",{"parameters":{"scale":"2"}}]}

A type is its name, with `!` if it is required, or a pair of that and its details. An optional struct without details is
the object of its fields.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from openmessaging.records import typed_json
from openmessaging.records.compact import pack, unpack
from openmessaging.records.inference import per_schema
from openmessaging.records.record import Field, FieldType, Schema

_PARTS = ("key_schema", "value_schema")


@per_schema
def write_schema(schema: Schema) -> str:
    """The text of a schema."""
    return pack(_short(schema))


@lru_cache(1024)
def read_schema(text: str) -> Schema:
    """The schema of a text; the same text gives the same object. Raises ValueError."""
    try:
        return _full(unpack(text))
    except ValueError, TypeError, AttributeError, RecursionError:
        raise ValueError("the schema in the message's properties is damaged") from None


def _short(schema: Schema) -> Any:
    name = schema.field_type + ("" if schema.optional else "!")
    details = {part: _short(value) for part in _PARTS if (value := getattr(schema, part))}
    for part in ("name", "version", "doc", "parameters"):
        if (value := getattr(schema, part)) not in (None, {}):
            details[part] = value
    if schema.default_value is not None:
        body, types = typed_json.dumps(schema.default_value)
        details["default_value"] = [body.decode(), types]
    if schema.fields:
        fields = {field.name: _short(field.schema) for field in schema.fields}
        if name == "struct" and not details:
            return fields
        details["fields"] = fields
    return [name, details] if details else name


def _full(short: Any) -> Schema:
    if isinstance(short, dict):
        short = ["struct", {"fields": short}]
    elif isinstance(short, str):
        short = [short, {}]
    name, details = short
    details |= {part: _full(details[part]) for part in _PARTS if part in details}
    details["fields"] = tuple(Field(field, _full(part)) for field, part in details.get("fields", {}).items())
    if "default_value" in details:
        body, types = details["default_value"]
        details["default_value"] = typed_json.loads(body.encode(), types)
    return Schema(FieldType(name.removesuffix("!")), optional=not name.endswith("!"), **details)
