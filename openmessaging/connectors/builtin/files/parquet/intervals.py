"""Parquet's INTERVAL as ISO 8601 text. Arrow gives only its bytes, and Python has no duration with months."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any

from msgspec.structs import replace

from openmessaging.records.record import Field, FieldType, Schema

_Convert = Callable[[Any], Any]


def with_text(schema: Schema, marks: Iterator[bool]) -> tuple[Schema, _Convert]:
    """The schema with text for the bytes of intervals, and the function that gives a value this text.

    `marks` says for each of the file's columns, nested ones in their order, whether it is an interval.
    """
    if schema.fields:
        parts = {field.name: with_text(field.schema, marks) for field in schema.fields}
        fields = tuple(Field(name, part) for name, (part, _) in parts.items())
        return replace(schema, fields=fields), lambda row: row and {name: parts[name][1](row[name]) for name in row}
    if schema.key_schema and schema.value_schema:
        (keys, key), (values, value) = with_text(schema.key_schema, marks), with_text(schema.value_schema, marks)
        schema = replace(schema, key_schema=keys, value_schema=values)
        return schema, lambda pairs: pairs and {key(each): value(pairs[each]) for each in pairs}
    if schema.value_schema:
        values, value = with_text(schema.value_schema, marks)
        return replace(schema, value_schema=values), lambda items: items and list(map(value, items))
    if next(marks, False) and schema.field_type == "bytes":
        return Schema(FieldType.STRING), lambda stored: stored and _text(stored)
    return schema, lambda same: same


def _text(stored: bytes) -> str:
    months, days, milliseconds = struct.unpack("<III", stored)
    seconds = f"{milliseconds // 1000}.{milliseconds % 1000:03}".rstrip("0").rstrip(".")
    return f"P{months}M{days}DT{seconds}S"
