"""Field maps: bodies that are a JSON object of strings, because their system stores every value as text."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from openmessaging.model.formats.codec import schema_of_custom

FIELD_MAP = "redis_fields"
"""The property that marks a message whose body is a field map."""
_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}
Schema = dict[str, Any]


def typed_body(body: bytes, properties: Mapping[str, Any], kind: Any) -> bytes:
    """A body for the decoder of `kind`: a field map with its values converted to the declared types, else unchanged."""
    if not properties.get(FIELD_MAP) or kind in (None, Any, bytes, str):
        return body
    try:
        texts = msgspec.json.decode(body, type=dict[str, str])
        declared, others, required = _members(kind)
    except ValueError, TypeError:
        return body
    values: dict[str, Any] = {name: None for name in required if "null" in declared[name]}  # a null has no field
    for name, text in texts.items():
        types, values[name] = declared.get(name, others), text
        if "string" in types:
            continue
        if "boolean" in types and text.lower() in _BOOLEANS:
            values[name] = _BOOLEANS[text.lower()]
        else:
            with suppress(ValueError):
                values[name] = msgspec.json.decode(text)
    return msgspec.json.encode(values)


@lru_cache(256)
def _members(kind: Any) -> tuple[dict[str, set[str]], set[str], list[str]]:
    """The JSON types of a type's fields, those of any other field, and the names of the required ones."""
    root = msgspec.json.schema(kind, schema_hook=schema_of_custom)
    found = next((each for each in _choices(root, root) if each.get("type") == "object"), None)
    if found is None:  # a parameter that gets the body's only field
        return {}, _types(root, root), []
    declared = {name: _types(schema, root) for name, schema in found.get("properties", {}).items()}
    others = found.get("additionalProperties")
    required = [name for name in found.get("required", ()) if name in declared]
    return declared, _types(others if isinstance(others, dict) else {}, root), required


def _choices(schema: Schema, root: Schema) -> list[Schema]:
    """The members of a union, with references followed."""
    if "$ref" in schema:
        return _choices(root.get("$defs", {}).get(schema["$ref"].rpartition("/")[2], {}), root)
    union = schema.get("anyOf") or schema.get("oneOf")
    return [each for choice in union for each in _choices(choice, root)] if union else [schema]


def _types(schema: Schema, root: Schema) -> set[str]:
    types = set()
    for choice in _choices(schema, root):
        only_numbers = "enum" in choice and not any(isinstance(each, str) for each in choice["enum"])
        types.add(str(choice.get("type", "number" if only_numbers else "string")))
    return types
