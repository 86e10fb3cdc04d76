"""Decodes typed request bodies, so that each name in them is either used or refused.

The API's own types are in camelCase and refuse unknown fields. Some of them contain the settings that a store keeps.
Those are in snake_case, and may skip unknown fields so that a release can read what a later one has written. A request
can spell such a setting in either way, and gets an error for any other name.

Generated clients send null for members that were never set. So null stands for the default, unless it is a value of
the field's type.
"""

from __future__ import annotations

from collections.abc import Collection
from difflib import get_close_matches
from functools import cache
from types import ModuleType
from typing import Any

import msgspec
from msgspec import Raw, inspect

from openmessaging.model.errors import bad_format
from openmessaging.model.headers import LONG_MAX
from openmessaging.server.http.protocol.body_types import aliases_of, alternatives, fields_of, structs_in
from openmessaging.server.http.protocol.request import JSON, invalid_body

NULLS = (Raw(b"null"), Raw(b"\xc0"))
"""Null in JSON and in MessagePack."""


class UnknownField(msgspec.ValidationError):
    """A body has a name that its type lacks. `next_step` lists the known names."""

    def __init__(self, name: str, known: Collection[str], path: str) -> None:
        self.name = name[:80]
        super().__init__(f"`{path}` contains the unknown field `{self.name}`")

        self.next_step = f"Use one of {', '.join(known)}"
        if similar := get_close_matches(self.name.lower(), known, n=1, cutoff=0.75):
            self.next_step = f"Did you mean `{similar[0]}`? {self.next_step}"


def decode_body(data: bytes, media_type: str, body_type: Any) -> Any:
    """Decode JSON or MessagePack as `body_type`. Raises OMSMessageFormatException if it does not fit."""
    try:
        return decode(data, media_type, body_type)
    except UnknownField as cause:
        raise bad_format("body", str(cause), next_step=cause.next_step) from cause
    except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
        raise invalid_body(str(cause)) from cause


def decode(data: bytes, media_type: str, body_type: Any) -> Any:
    """Decode like `decode_body`, for a caller that words its own errors. Raises UnknownField and msgspec's errors."""
    codec = msgspec.json if media_type == JSON else msgspec.msgpack
    if _refuses_unknown_fields(body_type):
        try:
            return codec.decode(data, type=body_type)
        except msgspec.ValidationError:
            pass  # The cause may be an alias or a null. Only such bodies pay for a second pass.

    normalized = _normalize(Raw(data), codec, _type_info(body_type), "$")
    return codec.decode(normalized, type=body_type)


def given_members[Value](members: dict[str, Value], struct: type[msgspec.Struct], path: str = "$") -> dict[str, Value]:
    """Return an object's members under their fields' names, without the nulls that stand for unset fields.

    Unknown names stay. Raises OMSMessageFormatException if a field has both spellings.
    """
    aliases = aliases_of(struct)
    for alias, name in aliases.items():
        if alias in members and name in members:
            raise bad_format("body", f"`{path}` has both `{alias}` and `{name}`", next_step="Give one of them")

    given = {}
    for spelling, value in members.items():
        name = aliases.get(spelling, spelling)
        is_null = value is None or value in NULLS
        if not (is_null and name in _fields_unset_by_null(struct)):
            given[name] = value
    return given


_type_info = cache(inspect.type_info)


@cache
def _refuses_unknown_fields(body_type: Any) -> bool:
    return all(struct.__struct_config__.forbid_unknown_fields for struct in structs_in([body_type]))


def _normalize(value: Raw, codec: ModuleType, info: inspect.Type, path: str) -> Raw:
    """Check the names in a value's objects, resolve aliases and drop unset members. Other values stay encoded."""
    for option in alternatives(info):
        if isinstance(option, inspect.StructType):
            return _normalize_object(value, codec, option.cls, path)
        if isinstance(option, inspect.ListType) and isinstance(option.item_type, inspect.StructType):
            return _normalize_list(value, codec, option, path)
        if isinstance(option, inspect.IntType):
            _check_64_bits(codec.decode(value), path)
    return value


def _check_64_bits(number: object, path: str) -> None:
    """Refuse a setting that generated clients could not read back. Stored types declare no such limit."""
    if isinstance(number, int) and number > LONG_MAX:
        raise msgspec.ValidationError(f"Expected `int` <= {LONG_MAX} - at `{path}`")


def _normalize_object(value: Raw, codec: ModuleType, struct: type[msgspec.Struct], path: str) -> Raw:
    try:
        members = codec.decode(value, type=dict[str, Raw])
    except msgspec.ValidationError:
        return value  # It is not an object. The typed decoder knows whether that is allowed, as null may be.

    fields = fields_of(struct)
    normalized = {}
    for name, member in given_members(members, struct, path).items():
        if name not in fields:
            raise UnknownField(name, fields, path)
        normalized[name] = _normalize(member, codec, fields[name].type, f"{path}.{name}")
    return Raw(codec.encode(normalized))


def _normalize_list(value: Raw, codec: ModuleType, info: inspect.ListType, path: str) -> Raw:
    try:
        items = codec.decode(value, type=list[Raw])
    except msgspec.ValidationError:
        return value

    if info.max_length is not None and len(items) > info.max_length:
        raise msgspec.ValidationError(f"Expected `array` of length <= {info.max_length} - at `{path}`")

    normalized = [_normalize(item, codec, info.item_type, f"{path}[{index}]") for index, item in enumerate(items)]
    return Raw(codec.encode(normalized))


@cache
def _fields_unset_by_null(struct: type[msgspec.Struct]) -> set[str]:
    """Return the optional fields whose types do not have null as a value."""
    nullable = (inspect.NoneType, inspect.AnyType, inspect.RawType)
    return {
        name
        for name, field in fields_of(struct).items()
        if not field.required and not any(isinstance(option, nullable) for option in alternatives(field.type))
    }
