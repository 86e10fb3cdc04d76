"""Plain JSON for any value, with a separate description of the types that JSON lacks.

Such values are written as strings. The description has the shape of the value, and leaves out what needs none:

    "decimal"                  this string is a decimal
    {"price": "decimal"}       by the key of an object, or by the index of an array
    ["date"]                   every item
    [null, "int"]              the description of an object, and the type of its keys
    "number"                   this is no string, but a number that keeps its digits, such as 12.50

It comes from the values and not from a schema, so records without one keep their types too.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from math import isfinite
from typing import Any
from uuid import UUID

import msgspec

from openmessaging.records.compact import pack, unpack
from openmessaging.records.digits import Number, as_float, as_json, long_number, may_be_rounded, padded_number
from openmessaging.records.inference import has_text_keys

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode
_decode_long = msgspec.json.Decoder(float_hook=long_number).decode
_decode_padded = msgspec.json.Decoder(float_hook=padded_number).decode
_EXACT = frozenset((str, int, bool, type(None)))
_LISTED_KEYS = 64
"""A larger object is described like an array if its values are alike, because properties are limited in size."""

_WRITERS: dict[type, Callable[[Any], str]] = {
    Decimal: str,
    datetime: datetime.isoformat,
    date: date.isoformat,
    time: time.isoformat,
    timedelta: msgspec.to_builtins,
    UUID: str,
    bytes: lambda value: b64encode(value).decode(),
    float: json.dumps,
}
_BUILTINS: dict[Any, Any] = {dict: dict, float: float, (bytearray, memoryview): bytes, (list, tuple, set): list}
_NAMES = {kind: kind.__name__.lower() for kind in _WRITERS}
_READERS: dict[str, Callable[[str], Any]] = {
    "decimal": Decimal,
    "datetime": datetime.fromisoformat,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timedelta": partial(msgspec.convert, type=timedelta),
    "uuid": UUID,
    "bytes": partial(b64decode, validate=True),
    "float": float,
    "int": int,
    "bool": json.loads,
}


def dumps(value: Any) -> tuple[bytes, str | None]:
    """A value's JSON, and the description of its types if it needs one. Raises ValueError."""
    try:
        written, types = _split(value)
        return _encode(written), None if types is None else pack(types)
    except (TypeError, RecursionError, UnicodeEncodeError) as cause:
        raise ValueError(f"the value cannot be written as JSON: {cause}") from None


def loads(body: bytes, types: str | None = None) -> Any:
    """The inverse of `dumps`. Raises ValueError."""
    try:
        value = _decode_padded(body) if types is not None and _names_numbers(types) else parse(body)
    except (msgspec.DecodeError, ValueError, RecursionError) as cause:
        try:  # other producers write byte order marks and a bare NaN
            value = json.loads(body.decode("utf-8-sig"), parse_float=long_number)
        except ValueError, RecursionError:
            raise ValueError(str(cause)) from None
    return value if types is None else restore(value, types)


def parse(body: bytes) -> Any:
    """Strict JSON, in which a number that is longer than a float keeps its digits. Raises what msgspec does."""
    value = _decode(body)
    return _decode_long(body) if may_be_rounded(body, value) else value


def restore(value: Any, types: str) -> Any:
    """Give parsed JSON the types of a description, in place. Raises ValueError."""
    try:
        return _restore(value, _parse_types(types))
    except ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError, msgspec.DecodeError:
        raise ValueError(f"the JSON does not have the types that were sent with it, {types!s:.200}") from None


def plain(value: Any) -> Any:
    """A value with strings in place of what JSON lacks, and with ordinary floats."""
    written, types = _split(value)
    return _decode(_encode(written)) if _has_numbers(types) else written


def as_text(value: Any) -> str:
    """A value's JSON, without the quotes if that is a string. Raises ValueError."""
    if type(value) is str:
        return value
    body = dumps(value)[0]
    return str(_decode(body)) if body.startswith(b'"') else body.decode()


_parse_types = lru_cache(1024)(unpack)


@lru_cache(1024)
def _names_numbers(types: str) -> bool:
    try:
        return _has_numbers(_parse_types(types))
    except ValueError:  # which `restore` reports
        return False


def _has_numbers(types: Any) -> bool:
    if type(types) in (dict, list):
        return any(map(_has_numbers, types.values() if type(types) is dict else types))
    return bool(types == "number")


def _split(value: Any) -> tuple[Any, Any]:
    """A value as JSON can hold it, and its description or None. Parts that need no change are not copied."""
    kind = type(value)
    if kind is dict:
        return _split_items(value, value.items()) if has_text_keys(value) else _split_keys(value)
    if kind is list:
        return _split_items(value, enumerate(value))
    if kind in _EXACT or (kind is float and isfinite(value)):
        return value, None
    if kind is Number:
        return as_json(value), "number"
    if kind in _WRITERS:
        return _WRITERS[kind](value), _NAMES[kind]
    for bases, builtin in _BUILTINS.items():
        if isinstance(value, bases):
            return _split(builtin(value))
    for base, write in _WRITERS.items():
        if isinstance(value, base):
            return write(value), _NAMES[base]
    if hasattr(value, "model_dump"):
        return _split(value.model_dump())
    return _split(msgspec.to_builtins(value, builtin_types=_WRITERS.keys() - {float}, enc_hook=as_float))


def _split_items(value: Any, items: Iterable[tuple[Any, Any]]) -> tuple[Any, Any]:
    written, types = value, {}
    for key, item in items:
        kind = type(item)
        if kind in _EXACT or (kind is float and isfinite(item)):
            continue
        text, described = _split(item)
        if text is not item:
            if written is value:
                written = value.copy()
            written[key] = text
            if described is not None:
                types[key] = described
    if types and (type(value) is list or len(types) > _LISTED_KEYS):
        common = None
        for described in types.values():
            common = _merged(common, described)
        pairs = enumerate(written) if type(value) is list else written.items()
        if all(_means_the_same(common, types.get(key), item) for key, item in pairs):
            return written, [common]
    return written, types or None


def _split_keys(value: dict[Any, Any]) -> tuple[Any, Any]:
    kind, *others = set(map(type, value))
    if others or kind.__name__.lower() not in _READERS:
        raise TypeError("the keys of a dict must all have the same simple type")
    write = _WRITERS.get(kind, json.dumps)
    written, types = _split({write(key): item for key, item in value.items()})
    return written, [types, kind.__name__.lower()]


def _merged(one: Any, other: Any) -> Any:
    if one != other and type(one) is dict and type(other) is dict:
        return {key: _merged(one.get(key), other.get(key)) for key in one | other}
    return one or other


def _means_the_same(common: Any, own: Any, written: Any) -> bool:
    """Whether the description of all items restores one of them as its own description would."""
    if common == own or type(written) not in (str, list, dict, msgspec.Raw) or written == []:
        return True
    if type(common) is dict and type(written) is dict and type(own := own or {}) is dict:
        return all(
            type(key) is str and _means_the_same(common.get(key), own.get(key), written.get(key))
            for key in common | own
        )
    return False


def _restore(value: Any, types: Any) -> Any:
    kind = type(value)
    if kind is str:
        return _READERS[types](value)
    if types is None or (kind is not dict and kind is not list) or not value:
        return value
    if type(types) is dict:
        for key, described in types.items():
            if kind is list:
                value[int(key)] = _restore(value[int(key)], described)
            elif key in value:
                value[key] = _restore(value[key], described)
        return value
    if len(types) == 2:
        return {_READERS[types[1]](key): item for key, item in _restore(value, types[0]).items()}
    (described,) = types
    if kind is list:
        return [_restore(item, described) for item in value]
    return {key: _restore(item, described) for key, item in value.items()}
