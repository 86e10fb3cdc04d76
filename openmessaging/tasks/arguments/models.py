"""Pydantic's models as values of tasks, with what their own JSON loses: which fields were unset, and the types of
values that no annotation names."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from types import NoneType
from typing import Any
from uuid import UUID

from openmessaging.model.arguments.conversion import from_numpy, is_numpy_scalar
from openmessaging.model.formats import pydantic_types

_SCALARS = (str, int, float, bytes, NoneType, date, time, timedelta, Decimal, UUID, PurePath)


class Fields(dict[str, Any]):
    """The fields of a model of which some were not set."""

    unset: list[str]

    @classmethod
    def of(cls, values: dict[str, Any], unset: list[str]) -> Fields:
        """All values, and the names of those that are defaults."""
        made = cls(values)
        made.unset = unset
        return made


def is_model(value: Any) -> bool:
    """Whether a value is an instance of `BaseModel`."""
    return hasattr(type(value), "__pydantic_fields_set__")


def values_of(model: Any) -> dict[str, Any]:
    """The fields of a model by name, with its extra ones."""
    known = type(model).model_fields
    return {name: each for name, each in vars(model).items() if name in known} | (model.model_extra or {})


def written(model: Any) -> Any:
    """A model as values that `values.write` knows."""
    return _completed(pydantic_types.written(model), model)


def reader(kind: Any) -> Callable[[Any], Any]:
    """The inverse of `written` for one of pydantic's types. It also takes plain JSON."""
    from pydantic_core import to_json

    adapter = pydantic_types.adapter(kind)

    def read(data: Any) -> Any:
        try:
            made = adapter.validate_python(data, by_name=True)
        except (ValueError, TypeError, AttributeError) as failure:
            try:  # for strict models, and validators that expect text
                made = adapter.validate_json(to_json(data), by_name=True)
            except ValueError, TypeError, AttributeError:
                raise failure from None
        _restore(data, made)
        return made

    return pydantic_types.hiding_input(read, kind)


def _completed(dumped: Any, source: Any) -> Any:
    from pydantic_core import to_json

    if dumped is source:
        return dumped
    if _is_data(source):
        with suppress(TypeError, ValueError):  # where they differ, the model has a serializer of its own
            if to_json(source, inf_nan_mode="null", fallback=from_numpy) == to_json(dumped, inf_nan_mode="null"):
                return source
        return dumped
    if _is_root(source):
        return _completed(dumped, source.root)
    for place, part in _parts(dumped, source):
        dumped[place] = _completed(dumped[place], part)
    if is_model(source) and isinstance(dumped, dict):
        unset = [key for name, key in _keys(dumped, source).items() if name not in source.model_fields_set]
        return Fields.of(dumped, unset) if unset else dumped
    return dumped


def _restore(data: Any, made: Any) -> None:
    """Mark the fields as unset that were so at the sender."""
    if _is_root(made):
        _restore(data, made.root)
        return
    for place, part in _parts(data, made):
        _restore(data[place], part)
    if isinstance(data, Fields) and is_model(made):
        for name, key in _keys(data, made).items():
            if key in data.unset and (field := type(made).model_fields.get(name)):
                made.model_fields_set.discard(name)
                validates = field.validate_default or made.model_config.get("validate_default")
                if not validates and field.default == data[key]:  # no validator has seen it at the sender
                    vars(made)[name] = field.get_default()


def _parts(data: Any, value: Any) -> list[tuple[Any, Any]]:
    """The parts of a value, each with its place in the written form."""
    if isinstance(data, list | tuple) and isinstance(value, list | tuple | deque) and len(data) == len(value):
        return list(enumerate(value))
    if not isinstance(data, dict):
        return []
    if is_model(value):
        found = values_of(value)
        return [(key, found[name]) for name, key in _keys(data, value).items()]
    if is_dataclass(value):
        return [(each.name, getattr(value, each.name)) for each in fields(value) if each.name in data]
    if isinstance(value, dict) and len(data) == len(value):
        return list(value.items() if data.keys() == value.keys() else zip(data, value.values(), strict=True))
    return []


def _keys(data: dict[str, Any], model: Any) -> dict[str, str]:
    """For each field that is written, its name or its alias."""
    aliases = {name: each.serialization_alias for name, each in type(model).model_fields.items()}
    return {name: key for name in values_of(model) if (key := name if name in data else aliases.get(name, "")) in data}


def _is_root(value: Any) -> bool:
    return getattr(type(value), "__pydantic_root_model__", False)


def _is_data(value: Any) -> bool:
    """Whether a value needs no annotation."""
    if isinstance(value, dict):
        return all(map(_is_data, value.items()))
    if type(value) in (list, tuple, set, frozenset):
        return all(map(_is_data, value))
    return isinstance(value, _SCALARS) or (is_numpy_scalar(value) and not isinstance(value, complex))
