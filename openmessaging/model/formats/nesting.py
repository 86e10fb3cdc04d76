"""Walks through the values that are nested in collections, dataclasses, Structs and pydantic models."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from types import NoneType
from typing import Any

import msgspec

_SCALARS = frozenset((str, int, float, bool, bytes, NoneType))


def objects_in(value: Any) -> Iterator[Any]:
    """Yield a value and everything inside it once, except built-in strings, bytes, numbers and None."""
    pending = [value]
    seen: dict[int, Any] = {}  # It holds the objects, so that their ids are not reused.

    while pending:
        current = pending.pop()
        if type(current) in _SCALARS or id(current) in seen:
            continue

        seen[id(current)] = current
        yield current
        pending.extend(_children(current))


def _children(value: Any) -> Iterable[Any]:
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if isinstance(value, Mapping):
        return [*value.keys(), *value.values()]
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    if hasattr(type(value), "__pydantic_fields_set__"):
        return [*vars(value).values(), value.model_extra]
    if is_dataclass(value):
        return [getattr(value, field.name, None) for field in fields(value)]
    return ()
