"""Encodes MessagePack, and proves that it can be read back before it is stored.

msgspec encodes a struct whatever its fields hold, and checks their types only when it decodes. So a single value of the
wrong type would make an entry unreadable, and with it the whole store. `Format.encode` therefore decodes what it has
just encoded.

Releases 0.1.0 and 0.2.0 did not do this. `Format.decode` converts the wrong types that they may have stored, such as
`4.0` to `4`, or `17` to `"17"`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error

if TYPE_CHECKING:
    from msgspec.inspect import StructType, Type

Note = Callable[[str], object]
"""A callback for each converted value. It gets a description such as "Trim.start is stored as float, not int"."""
Settings = Mapping[type, tuple[str, type]]
"""Maps a struct class to the name of its plain dict field, and to the struct that this dict is converted to for use."""

_LOG = logging.getLogger("openmessaging.store")
_FAILURES = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError, OMSRuntimeException)
"""What encoding and decoding raise for a bad value. OMSRuntimeException comes from a `__post_init__`."""
_LARGEST = (1 << 63) - 1
_encode = msgspec.msgpack.Encoder().encode


@lru_cache(maxsize=256)
def log_once(what: str) -> None:
    """Log a conversion once, since a log may have the same wrong type in every entry. This is the default `Note`."""
    _LOG.warning("%s: an earlier release stored it unchecked, and it is converted as it is read", what)


class Format[T]:
    """The encoding of one type. `settings` applies to the items of a list."""

    def __init__(self, kind: type[T], settings: Settings | None = None) -> None:
        self._kind: Any = kind
        self._settings = settings or {}
        self._decode: Callable[[bytes | memoryview], Any] = msgspec.msgpack.Decoder(kind).decode

    def encode(self, value: T) -> tuple[bytes, T]:
        """Return the bytes of a value, and the value as a reader will decode it.

        Raises `Code.BAD_PARAMETER`, naming the field, unless the two values are the same.
        """
        try:
            data = _encode(value)
            decoded = self.decode_strictly(data)
            if decoded == value or _same(value, decoded):
                return data, decoded
        except _FAILURES:
            pass

        name, bad_value, kind = self._find_bad_value("value", value, self._kind) or ("value", value, self._kind)
        type_name = kind.__name__ if isinstance(kind, type) else str(kind).replace("typing.", "")
        step = "Nothing was changed. Give a value of that type: an int has at most 64 bits, a str is valid Unicode"
        text = f"{name}: {_shown(bad_value)} cannot be stored as {type_name}"
        raise error(Code.BAD_PARAMETER, text, next_step=step, field=name, kind=ErrorKind.BAD_ARGUMENT)

    def decode_strictly(self, data: bytes | memoryview) -> T:
        """Decode bytes whose types must be right. Raises msgspec.DecodeError, or what a `__post_init__` raises."""
        found = self._decode(data)
        settings = self._settings
        if settings:
            for item in found:
                if item.__class__ in settings:
                    field, kind = settings[item.__class__]
                    msgspec.convert(getattr(item, field), kind, builtin_types=(bytes,))
        return found  # type: ignore[no-any-return]

    def decode(self, data: bytes | memoryview, note: Note = log_once) -> T:
        """Decode bytes, and convert fields of a wrong type. Raises msgspec.DecodeError."""
        try:
            return self.decode_strictly(data)
        except _FAILURES as failure:
            converter = _Converter(self._settings)
            try:
                untyped = msgspec.msgpack.decode(data)
                converted = converter.fit(untyped, _type_info(self._kind), "")
                found: T = self._decode(_encode(converted))
            except _FAILURES:
                raise msgspec.DecodeError(str(failure)) from failure

        for what in converter.notes:
            note(what)
        return found

    def _find_bad_value(self, name: str, value: object, kind: Any) -> tuple[str, object, Any] | None:
        """Return the name, value and declared type of the innermost part that is not decoded as it was given."""
        with suppress(RecursionError):  # a value that contains itself
            for part in self._parts(name, value, kind):
                if found := self._find_bad_value(*part):
                    return found
        with suppress(*_FAILURES):
            if _same(value, msgspec.msgpack.decode(_encode(value), type=kind)):
                return None
        return name, value, kind

    def _parts(self, name: str, value: object, kind: Any) -> Iterator[tuple[str, object, Any]]:
        """Yield the name, value and declared type of each part of a value."""
        if isinstance(value, msgspec.Struct):
            settings_field, settings_type = self._settings.get(type(value), ("", None))
            for field in msgspec.structs.fields(value):
                declared = settings_type if field.name == settings_field else field.type
                yield field.name, getattr(value, field.name), declared
        elif isinstance(value, dict) and isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            for field in msgspec.structs.fields(kind):
                if field.name in value:
                    yield field.name, value[field.name], field.type
        elif isinstance(value, list | tuple):
            for item in value:
                if isinstance(item, msgspec.Struct):
                    yield name, item, type(item)


def _shown(value: object) -> str:
    if isinstance(value, int) and value.bit_length() > 64:  # `repr` refuses the largest
        return f"an int of {value.bit_length()} bits"
    return f"{value!r:.80} ({type(value).__name__})"


def _same(given: Any, found: Any) -> bool:
    """Compare a value with its decoded form. A tuple equals a list, a dict equals its struct, and NaN equals NaN."""
    if isinstance(found, msgspec.Struct):
        if isinstance(given, dict):
            return all(_same(given[name], getattr(found, name)) for name in found.__struct_fields__ if name in given)
        return type(given) is type(found) and _same(msgspec.structs.astuple(given), msgspec.structs.astuple(found))

    if isinstance(found, list | tuple):
        return (
            isinstance(given, list | tuple) and len(given) == len(found) and all(map(_same, given, found, strict=False))
        )
    if isinstance(found, dict):
        return isinstance(given, dict) and _same(list(given.items()), list(found.items()))
    if isinstance(found, float) and math.isnan(found):
        return isinstance(given, float) and math.isnan(given)
    return bool(given == found)


@cache
def _type_info(kind: Any) -> Type:
    from msgspec.inspect import type_info

    return type_info(kind)


class _Converter:
    """Converts values that were decoded without types to their declared types.

    The result must never change, because every node of a cluster and every later replay has to arrive at the same
    state. A value of the wrong shape, such as a number in place of a struct, is left for the strict decoder to refuse.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.notes: dict[str, None] = {}

    def fit(self, value: Any, kind: Type, place: str) -> Any:
        """Return a value converted to the type `kind`. `place` names its field, for `notes`."""
        from msgspec import inspect as types

        match kind:
            case types.UnionType() if value is None and kind.includes_none:
                return None
            case types.UnionType():
                return self.fit(value, _union_member(value, kind.types), place)
            case types.StructType():
                return self._struct(value, kind)
            case types.ListType() | types.VarTupleType() if isinstance(value, list):
                return [self.fit(item, kind.item_type, place) for item in value]
            case types.TupleType() if isinstance(value, list):
                return [self.fit(item, each, place) for item, each in zip(value, kind.item_types, strict=True)]
            case types.NamedTupleType() if isinstance(value, list):
                return [self.fit(item, each.type, place) for item, each in zip(value, kind.fields, strict=True)]
            case types.DictType() if isinstance(value, dict):
                keys, values = kind.key_type, kind.value_type
                return {self.fit(key, keys, place): self.fit(item, values, place) for key, item in value.items()}
        wanted, convert = _SCALARS.get(type(kind).__name__, (type(value), None))
        is_int_for_float = type(value) is int and wanted is float
        if convert is None or type(value) is wanted or is_int_for_float:
            return value
        self.notes[f"{place} is stored as {type(value).__name__}, not {wanted.__name__}"] = None
        return convert(value)

    def _struct(self, value: Any, kind: StructType) -> Any:
        settings_field, settings_type = self._settings.get(kind.cls, ("", None))
        places: Any
        if kind.array_like and isinstance(value, list):
            first_field = 0 if kind.tag is None else 1
            places = zip(range(first_field, len(value)), kind.fields, strict=False)
        elif not kind.array_like and isinstance(value, dict):
            places = [(field.encode_name, field) for field in kind.fields if field.encode_name in value]
        else:
            return value

        for key, field in places:
            wanted = _type_info(settings_type) if field.name == settings_field else field.type
            value[key] = self.fit(value[key], wanted, f"{kind.cls.__name__.lstrip('_')}.{field.name}")
        return value


def _union_member(value: Any, members: tuple[Type, ...]) -> Type:
    """Return the member of a union that a value was meant as: a struct by its tag, or else the first member."""
    from msgspec.inspect import StructType

    for member in members:
        if not isinstance(member, StructType) or member.tag is None:
            return member
        if isinstance(value, list) and value[:1] == [member.tag]:
            return member
        if isinstance(value, dict) and value.get(member.tag_field) == member.tag:
            return member
    raise ValueError("an unknown tag")


def _to_float(value: Any) -> float:
    """Convert a value to a float. msgspec writes a Decimal and a timedelta as strings."""
    if isinstance(value, str) and "P" in value:
        return msgspec.convert(value, timedelta).total_seconds()
    return float(value or 0)


def _to_int(value: Any) -> int:
    """Convert a value to an int. It is rounded down, so that an offset skips no message."""
    number = _to_float(value)
    return 0 if math.isnan(number) else int(max(-_LARGEST, min(number, _LARGEST)))


def _to_str(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return value.isoformat() if isinstance(value, datetime) else str(value)


def _to_bytes(value: Any) -> bytes:
    return _to_str(value).encode()


_SCALARS: dict[str, tuple[type, Callable[[Any], object] | None]] = {
    "BoolType": (bool, bool),
    "IntType": (int, _to_int),
    "FloatType": (float, _to_float),
    "StrType": (str, _to_str),
    "BytesType": (bytes, _to_bytes),
}
