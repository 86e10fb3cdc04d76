"""The arguments and results of tasks as JSON. `spec/tasks.md` has the format.

A value that JSON lacks is written with a tag, such as `{"$date": "2026-01-31"}`, so it needs no annotation. The class
of an object is never written: only an annotation of the task can have one made.
"""

from __future__ import annotations

import math
import os
import pathlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from openmessaging.model.arguments.conversion import with_article
from openmessaging.model.formats.codec import to_builtins
from openmessaging.model.formats.times import inexact_time, is_exact_time
from openmessaging.tasks.arguments import models

PLAIN = frozenset((str, int, bool, NoneType))
"""The types whose values are written as they are."""
_UNSET = "$fields.unset"
"""Beside the fields of a model, the names of those that were not set."""


def write(value: Any) -> bytes:
    """Encode a value. Raises TypeError."""
    try:
        return msgspec.json.encode(_tagged(value))
    except RecursionError:
        raise TypeError("the value contains itself, or is nested too deeply") from None
    except ValueError as cause:  # such as half of a surrogate pair
        raise TypeError(str(cause)) from None


def read(data: bytes | msgspec.Raw) -> Any:
    """The inverse of `write`, with a dict for each object. Raises ValueError."""
    data = bytes(data)
    try:
        value = msgspec.json.decode(data)
        return _untagged(value) if b'"$' in data or b'"\\u0024' in data else value
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass or a Struct; None for any other value."""
    if isinstance(value, msgspec.Struct):
        return {name: each for name, each in msgspec.structs.asdict(value).items() if each is not msgspec.UNSET}
    if is_dataclass(value) and not isinstance(value, type):
        return {each.name: getattr(value, each.name) for each in fields(value) if hasattr(value, each.name)}
    return None


def _tagged(value: Any) -> Any:
    """Convert a value to one that JSON can hold, with a tag for each type that JSON lacks."""
    if type(value) in PLAIN:
        return value
    if type(value) is float:
        return value if math.isfinite(value) else {"$float": repr(value)}
    if isinstance(value, Enum):
        return _tagged(value.value)
    if isinstance(value, list):
        return _items(value)

    if isinstance(value, Mapping):
        pairs = [(_tagged(key), _tagged(each)) for key, each in value.items()]
        has_names = all(type(key) is str and key != _UNSET for key, _ in pairs)
        if has_names and pairs and isinstance(value, models.Fields):
            return {**dict(pairs), _UNSET: value.unset}
        looks_like_tag = has_names and len(pairs) == 1 and pairs[0][0].startswith("$")
        if has_names and not looks_like_tag:
            return dict(pairs)
        return {"$dict": pairs}

    if not is_exact_time(value):
        raise inexact_time(value)
    for tag, (kind, to_json, _) in _TAGS.items():
        if isinstance(value, kind):
            return {tag: to_json(value)}

    if models.is_model(value):
        return _tagged(models.written(value))
    found = fields_of(value)
    return _tagged(to_builtins(value) if found is None else found)


def _untagged(value: Any) -> Any:
    if type(value) is list:
        return [_untagged(each) for each in value]
    if type(value) is not dict:
        return value
    if len(value) == 1 and (tag := next(iter(value))).startswith("$"):
        if tag not in _TAGS:
            raise ValueError(f"the tag {tag} is unknown. Upgrade this process, or write such an object as a $dict")
        inner = _untagged(value[tag])
        if type(inner) is not (list if _TAGS[tag][2] in (tuple, set, frozenset, dict) else str):
            raise ValueError(f"a {tag} cannot be read from {with_article(type(inner))}")
        try:
            return _TAGS[tag][2](inner)
        except (TypeError, ValueError, ArithmeticError, LookupError, AttributeError, OSError) as cause:
            raise ValueError(f"a {tag} cannot be read: {cause}") from None
    found = {key: _untagged(each) for key, each in value.items()}
    return models.Fields.of(found, found.pop(_UNSET)) if type(found.get(_UNSET)) is list else found


def _items(values: Any) -> list[Any]:
    return [_tagged(each) for each in values]


def _sorted(values: Any) -> list[Any]:
    """The members of a set in the same order in every process, which `unique=True` needs."""
    return sorted(_items(values), key=msgspec.json.encode)


def _write_datetime(value: datetime) -> str:
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return datetime.isoformat(value) + (f"[{zone}]" if zone else "")


def _read_datetime(text: str) -> datetime:
    moment, _, zone = text.removesuffix("]").partition("[")
    value = datetime.fromisoformat(moment)
    if not zone:
        return value
    local = value.replace(tzinfo=ZoneInfo(zone))  # this keeps a time that the change of the clocks skips
    return local if local.utcoffset() == value.utcoffset() else value.astimezone(local.tzinfo)


_TAGS: dict[str, tuple[Any, Callable[[Any], Any], Callable[[Any], Any]]] = {
    "$datetime": (datetime, _write_datetime, _read_datetime),
    "$date": (date, date.isoformat, date.fromisoformat),
    "$time": (time, time.isoformat, time.fromisoformat),
    "$duration": (
        timedelta,
        lambda it: msgspec.to_builtins(timedelta.__pos__(it)),
        lambda it: msgspec.convert(it, timedelta),
    ),
    "$decimal": (Decimal, str, Decimal),
    "$uuid": (UUID, str, UUID),
    "$path": (pathlib.PurePath, lambda path: str(path).replace(os.sep, "/"), pathlib.Path),  # for workers on any system
    "$bytes": (bytes | bytearray, lambda it: b64encode(it).decode(), lambda it: b64decode(it, validate=True)),
    "$tuple": (tuple, _items, tuple),
    "$set": (set, _sorted, set),
    "$frozenset": (frozenset, _sorted, frozenset),
    "$float": ((), repr, float),
    "$dict": ((), list, dict),
}
"""For each tag, the classes that always get it, and the functions that write and read its value."""
