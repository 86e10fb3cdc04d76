"""Checks the values that `values.read` returns against annotations, and makes the objects that those name.

msgspec does this only for the innermost types. It refuses unions such as `str | Path`, and classes whose annotations
are imported for type checkers alone, and real tasks have both. What cannot be checked passes as it is.
"""

from __future__ import annotations

import inspect
import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from pathlib import PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

import msgspec

from openmessaging.model.arguments.conversion import from_numpy, is_numpy_scalar, with_article
from openmessaging.model.formats import pydantic_types
from openmessaging.tasks.arguments import models
from openmessaging.tasks.workflows.outcome import Outcome

Convert = Callable[[Any], Any]
"""Returns a value as one of a type, or raises ValueError."""
_SCALARS = (str, int, float, bytes, NoneType, date, time, timedelta, Decimal, UUID, Enum)
_COLLECTIONS = (list, tuple, set, frozenset)


def resolved(annotation: Any, names: Mapping[str, Any]) -> Any:
    """An annotation as a type, with `Any` for each name that is unknown at run time."""
    if annotation is inspect.Parameter.empty:
        return Any
    unknown: dict[str, Any] = {}
    while True:
        try:
            holder = SimpleNamespace(__annotations__={"it": annotation})
            return get_type_hints(holder, {}, {**names, **unknown}, include_extras=True)["it"]
        except NameError as failure:
            if not failure.name or failure.name in unknown:
                return Any
            unknown[failure.name] = Any
        except TypeError, AttributeError, SyntaxError:
            return Any


def converter(kind: Any) -> Convert:
    """The function that converts to a type."""
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if (meant := getattr(origin, "__supertype__", None) or getattr(origin, "__value__", None)) is not None:
        lazy = cache(lambda: converter(meant))  # a NewType, or an alias, which may name itself
        return lambda value: lazy()(value)
    if origin in (Union, UnionType):
        return partial(_to_union, arguments, [converter(each) for each in arguments])
    if origin is Literal:
        return partial(_to_literal, arguments)
    if pydantic_types.is_pydantic(kind if origin is Annotated else origin):
        return models.reader(kind)
    if origin is Annotated:
        is_limited = any(isinstance(each, msgspec.Meta) for each in arguments)
        return partial(msgspec.convert, type=kind) if is_limited else converter(arguments[0])
    if not isinstance(origin, type) or origin is object or getattr(origin, "_is_protocol", False):
        return _as_it_is
    return _class_converter(origin, arguments)


def _class_converter(kind: type, arguments: tuple[Any, ...]) -> Convert:
    if _is_numpy_scalar_class(kind):
        return partial(_to_numpy, kind)
    if issubclass(kind, (*_SCALARS, PurePath)):
        return partial(_to_scalar, kind)
    if kind is Outcome and arguments:
        return partial(_to_outcome, converter(arguments[0]))
    if is_dataclass(kind) or issubclass(kind, msgspec.Struct) or hasattr(kind, "__required_keys__"):
        return partial(_to_object, kind)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return partial(_to_named_tuple, kind)
    parts = [converter(each) for each in arguments if each is not Ellipsis]
    if issubclass(kind, Mapping):
        return partial(_to_dict, *[*parts, _as_it_is, _as_it_is][:2])
    if kind is tuple and arguments and Ellipsis not in arguments:
        return partial(_to_tuple, parts)
    if issubclass(kind, Iterable) and any(issubclass(each, kind) for each in _COLLECTIONS):
        return partial(_to_collection, kind, parts[0] if parts else _as_it_is)
    return _as_it_is


def _as_it_is(value: Any) -> Any:
    return value


def _to_scalar(kind: type[Any], value: Any) -> Any:
    if isinstance(value, kind) or (kind is float and type(value) is int):
        return value
    if issubclass(kind, Enum):
        return kind(value)
    if issubclass(kind, PurePath):
        return kind(_expect(value, (str, PurePath), "a path"))
    if kind.__base__ in (str, int, float) and kind is not bool:  # such as Django's SafeString
        return kind(msgspec.convert(value, kind.__base__))
    return msgspec.convert(value, kind)  # other languages send dates and the like as text


def _is_numpy_scalar_class(kind: type) -> bool:
    """Return whether a class is a scalar type of numpy that has instances, unlike `numpy.integer`."""
    return kind.__module__ == "numpy" and kind in sys.modules["numpy"].ScalarType


def _to_numpy(kind: type, value: Any) -> Any:
    """Make a numpy scalar if it equals the value. Otherwise the value stays as it is, since numpy would round it."""
    numpy = sys.modules["numpy"]
    would_drop_zone = getattr(value, "tzinfo", None) is not None
    would_be_a_size = issubclass(kind, numpy.flexible) and not isinstance(value, str | bytes)
    if would_drop_zone or would_be_a_size:
        return value

    with suppress(TypeError, ValueError, ArithmeticError), numpy.errstate(all="ignore"):
        scalar = kind(value)
        is_nan = value != value and scalar != scalar
        if is_numpy_scalar(scalar) and (is_nan or from_numpy(scalar) == value):
            return scalar
    return value


def _to_literal(allowed: tuple[Any, ...], value: Any) -> Any:
    for each in allowed:
        if value == (each.value if isinstance(each, Enum) else each):
            return each
    raise ValueError(f"Expected one of {', '.join(map(repr, allowed))}")


def _to_union(kinds: tuple[Any, ...], converters: list[Convert], value: Any) -> Any:
    if type(value) in kinds:
        return value
    reasons = []
    # A list stays a list for `set[int] | list[int]`, and a dict becomes the class that has all its fields.
    for _, convert in sorted(zip(kinds, converters, strict=True), key=lambda pair: not _is_like(pair[0], value)):
        try:
            return convert(value)
        except ValueError as failure:
            reasons.append(str(failure))
    raise ValueError("; or: ".join(reasons))


def _is_like(kind: Any, value: Any) -> bool:
    origin = get_origin(kind) or kind
    if isinstance(value, dict) and isinstance(origin, type) and origin is not dict:
        return value.keys() == (getattr(origin, "model_fields", None) or _field_converters(origin)).keys()
    return origin is type(value)


def _to_collection(kind: type, convert: Convert, value: Any) -> Any:
    if isinstance(value, kind) and not isinstance(value, _COLLECTIONS):  # a dict is an Iterable too
        return value
    items = [_at(at, convert, each) for at, each in enumerate(_expect(value, _COLLECTIONS, with_article(kind)))]
    return (kind if kind in _COLLECTIONS else type(value))(items)


def _to_tuple(converters: list[Convert], value: Any) -> tuple[Any, ...]:
    if len(_expect(value, (list, tuple), "a tuple")) != len(converters):
        raise ValueError(f"Expected {len(converters)} items, got {len(value)}")
    return tuple(_at(at, converters[at], each) for at, each in enumerate(value))


def _to_named_tuple(kind: Any, value: Any) -> Any:
    known = _field_converters(kind)
    return kind(*_to_tuple([known.get(name, _as_it_is) for name in kind._fields], value))


def _to_dict(to_key: Convert, convert: Convert, value: Any) -> dict[Any, Any]:
    def key_of(key: Any) -> Any:
        try:
            return to_key(key)
        except ValueError:
            if not isinstance(key, str) or not re.fullmatch("0|-?[1-9][0-9]*", key):
                raise
        return to_key(int(key))  # the keys of other languages' JSON are texts

    return {_at(key, key_of, key): _at(key, convert, each) for key, each in _expect(value, (dict,), "a dict").items()}


def _to_object(kind: Any, value: Any) -> Any:
    known, pairs = _field_converters(kind), _expect(value, (dict,), with_article(kind)).items()
    # `x: int = None` is common, and harmless.
    given = {name: each if each is None else _at(name, known.get(name, _as_it_is), each) for name, each in pairs}
    if issubclass(kind, dict):
        return given
    is_struct = issubclass(kind, msgspec.Struct)
    in_init = dict.fromkeys(kind.__struct_fields__, True) if is_struct else {f.name: f.init for f in fields(kind)}
    try:
        made = kind(**{name: each for name, each in given.items() if in_init.get(name)})
    except TypeError as cause:
        raise ValueError(str(cause)) from None
    for name in given.keys() & in_init.keys():  # `__post_init__` has already changed them once, at the sender
        (msgspec.structs.force_setattr if is_struct else object.__setattr__)(made, name, given[name])
    return made


def _to_outcome(convert_result: Convert, value: Any) -> Outcome[Any]:
    outcome: Outcome[Any] = _to_object(Outcome, value)
    if outcome.result is None:
        return outcome

    return msgspec.structs.replace(outcome, result=_at("result", convert_result, outcome.result))


@cache
def _field_converters(kind: type) -> dict[str, Convert]:
    found = {}
    for base in reversed(kind.__mro__):
        names = {**getattr(sys.modules.get(base.__module__), "__dict__", {}), base.__name__: base}
        for name, annotation in get_annotations(base, format=Format.FORWARDREF).items():
            found[name] = converter(resolved(annotation, names))
    return found


def _expect(value: Any, kinds: tuple[type, ...], name: str) -> Any:
    if not isinstance(value, kinds):
        raise ValueError(f"Expected {name}, got `{type(value).__name__}`")
    return value


def _at(place: object, convert: Convert, value: Any) -> Any:
    try:
        return convert(value)
    except ValueError as failure:
        raise ValueError(f"[{place!r}]: {failure}") from None
