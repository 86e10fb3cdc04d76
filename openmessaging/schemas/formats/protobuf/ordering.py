"""Puts the parts of a FileDescriptorProto whose order means nothing into one order."""

from __future__ import annotations

import copy
from typing import Any


def ordered(file: Any) -> Any:
    """A sorted copy. Messages keep their order, since data names them by index; the entries of maps go first."""
    file = copy.deepcopy(file)
    public = {file.dependency[index] for index in file.public_dependency}
    file.dependency.sort()
    file.public_dependency[:] = [index for index, name in enumerate(file.dependency) if name in public]
    messages = list(file.message_type)
    for message in messages:
        message.nested_type.sort(key=lambda each: each.name if each.options.map_entry else "~")
        messages += message.nested_type
        _sort_fields(message)
        message.extension_range.sort(key=lambda each: each.start)
        _merge_reserved(message, gap=0)
    for parent in (file, *messages):
        parent.extension.sort(key=lambda each: (each.extendee, each.number))
        parent.enum_type.sort(key=lambda each: each.name)
        for enum in parent.enum_type:
            _sort_values(enum)
            _merge_reserved(enum, gap=1)
    return file


def _sort_fields(message: Any) -> None:
    oneofs = [each.name for each in message.oneof_decl]
    message.field.sort(key=lambda each: (oneofs[each.oneof_index] if each.HasField("oneof_index") else "", each.number))


def _sort_values(enum: Any) -> None:
    default = enum.value[0].number
    enum.value.sort(key=lambda each: (each.number != default, each.number))


def _merge_reserved(parent: Any, gap: int) -> None:
    """Sort what is reserved, and join ranges of which one starts `gap` after the end of the other."""
    parent.reserved_name.sort()
    ranges = sorted((each.start, each.end) for each in parent.reserved_range)
    del parent.reserved_range[:]
    for start, end in ranges:
        if parent.reserved_range and parent.reserved_range[-1].end + gap == start:
            parent.reserved_range[-1].end = end
        else:
            parent.reserved_range.add(start=start, end=end)
