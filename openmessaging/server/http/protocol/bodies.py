"""Decodes typed request bodies, so that each name in them is either used or refused.

The API's own types are in camelCase and refuse unknown fields. Some of them contain the settings that a store keeps.
Those are in snake_case, and may skip unknown fields so that a release can read what a later one has written. A request
can spell such a setting in either way, and gets an error for any other name.
"""

from __future__ import annotations

from collections.abc import Collection
from difflib import get_close_matches
from functools import cache
from types import ModuleType
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from openmessaging.model.driver.settings import Backoff, GroupConfig, QueueConfig
from openmessaging.model.errors import OMSRuntimeException, bad_format
from openmessaging.server.http.protocol.request import JSON, invalid_body

Value = TypeVar("Value")
STORED_SETTINGS = (Backoff, GroupConfig, QueueConfig)
"""The stored types that are also parts of request bodies."""


def decode_body(data: bytes, media_type: str, body_type: Any) -> Any:
    """Decode JSON or MessagePack as `body_type`. Raises OMSMessageFormatException if it does not fit."""
    codec = msgspec.json if media_type == JSON else msgspec.msgpack
    try:
        if _has_settings(body_type):
            data = _normalize(data, codec, body_type, "$")
        return codec.decode(data, type=body_type)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
        raise invalid_body(str(cause)) from cause


@cache
def aliases_of(struct: type[msgspec.Struct]) -> dict[str, str]:
    """Map the camelCase spelling of each of a struct's snake_case fields to the field's name."""
    aliases = {}
    for name in struct.__struct_encode_fields__:
        first, *others = name.split("_")
        if others:
            aliases[first + "".join(word.capitalize() for word in others)] = name
    return aliases


def resolve_aliases(members: dict[str, Value], struct: type[msgspec.Struct], path: str = "$") -> dict[str, Value]:
    """Rename the members that are aliases. Raises OMSMessageFormatException if a field has both spellings."""
    aliases = aliases_of(struct)
    for alias, name in aliases.items():
        if alias in members and name in members:
            raise bad_format("body", f"`{path}` has both `{alias}` and `{name}`", next_step="Give one of them")
    return {aliases.get(name, name): value for name, value in members.items()}


def _normalize(data: bytes, codec: ModuleType, struct: type[msgspec.Struct], path: str) -> bytes:
    """Check the names in an encoded object and its settings, and resolve their aliases. Values stay encoded."""
    try:
        members = codec.decode(data, type=dict[str, msgspec.Raw])
    except msgspec.ValidationError:
        return data  # It is not an object. The typed decoder knows whether that is allowed, as null may be.

    members = resolve_aliases(members, struct, path)
    for name in members:
        if name not in struct.__struct_encode_fields__:
            raise _unknown_field(name, struct.__struct_encode_fields__, path)

    for name, nested in _fields_with_settings(struct).items():
        if name in members:
            members[name] = msgspec.Raw(_normalize(bytes(members[name]), codec, nested, f"{path}.{name}"))

    normalized: bytes = codec.encode(members)
    return normalized


def _has_settings(body_type: Any) -> bool:
    return body_type in STORED_SETTINGS or bool(_fields_with_settings(body_type))


@cache
def _fields_with_settings(body_type: Any) -> dict[str, type[msgspec.Struct]]:
    """The fields of a struct that are stored settings or contain some, with their types."""
    info = inspect.type_info(body_type)
    if not isinstance(info, inspect.StructType):
        return {}

    fields = {}
    for field in info.fields:
        struct = _struct_of(field.type)
        if struct is not None and _has_settings(struct):
            fields[field.encode_name] = struct
    return fields


def _struct_of(info: inspect.Type) -> type[msgspec.Struct] | None:
    """The struct that a type stands for, also if it is optional or annotated."""
    if isinstance(info, inspect.StructType):
        return info.cls
    if isinstance(info, inspect.Metadata):
        return _struct_of(info.type)
    if isinstance(info, inspect.UnionType):
        for member in info.types:
            if struct := _struct_of(member):
                return struct
    return None


def _unknown_field(name: str, known: Collection[str], path: str) -> OMSRuntimeException:
    shown = name[:80]
    next_step = f"Use one of {', '.join(known)}"
    if similar := get_close_matches(shown.lower(), known, n=1, cutoff=0.75):
        next_step = f"Did you mean `{similar[0]}`?"
    return bad_format("body", f"`{path}` contains the unknown field `{shown}`", next_step=next_step)
