"""Hides the names that `dialect.with_twins_renamed` has made, so that users see those of the definition."""

from __future__ import annotations

import copy
from typing import Any

from openmessaging.schemas.formats.protobuf.dialect import TWIN
from openmessaging.schemas.formats.protobuf.values import is_map, is_repeated


def as_written(name: str) -> str:
    """A name as the definition has it."""
    return TWIN.sub("", name)


def file_as_written(file: Any) -> Any:
    """A copy of a FileDescriptorProto with the names of the definition."""
    parts = [file := copy.deepcopy(file)]
    for part in parts:
        for key in ("message_type", "nested_type", "enum_type", "field", "value"):
            parts += getattr(part, key, ())
        for key in ("name", "json_name"):
            if TWIN.search(name := getattr(part, key, "")):
                setattr(part, key, as_written(name))
    return file


def renamed(kind: Any, value: Any, *, compiled: bool) -> Any:
    """The value of a message with the `compiled` names of fields and enum values, or with those of the definition."""
    if not isinstance(value, dict) or kind.file.name.startswith("google/protobuf/"):
        return value

    def names(members: Any) -> dict[str, str]:
        pairs = ((as_written(each.name), each.name) for each in members)
        return dict(pairs if compiled else ((new, old) for old, new in pairs))

    def single(field: Any, item: Any) -> Any:
        if field.enum_type and isinstance(item, str):
            return names(field.enum_type.values).get(item, item)
        return renamed(field.message_type, item, compiled=compiled) if field.message_type else item

    result, keys = {}, names(kind.fields)
    for key, item in value.items():
        new = keys.get(key, key)
        field = kind.fields_by_name.get(new if compiled else key)
        if field is None:
            result[new] = item
        elif is_map(field) and isinstance(item, dict):
            result[new] = {at: single(field.message_type.fields_by_number[2], each) for at, each in item.items()}
        elif is_repeated(field) and isinstance(item, list):
            result[new] = [single(field, each) for each in item]
        else:
            result[new] = single(field, item)
    return result
