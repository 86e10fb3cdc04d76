"""Text that spells dates, times or NaN in every row of a file. DuckDB gives such a field that type."""

from __future__ import annotations

import re
from datetime import date, datetime, time
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.records.inference import PLAIN, by_name
from openmessaging.records.lossless import Convert, accepts
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.widening import MIXED

Path = tuple[str, ...]

_DAY, _CLOCK = r"\d{4}-\d\d-\d\d", r"[0-2]\d(?<!24):\d\d:\d\d(?:\.\d{1,6}0*)?"
_ITEMS = "[]"


def _iso(kind: Any, pattern: re.Pattern[str], text: Any) -> Any:
    if type(text) is not str or not pattern.fullmatch(text):
        raise ValueError(text)
    return kind.fromisoformat(text)


def _float(value: Any) -> float:
    is_exact = type(value) is float or (type(value) is int and abs(value) < 1 << 53)
    if not is_exact and value not in ("NaN", "Infinity", "-Infinity"):
        raise ValueError(value)
    return float(value)


_READERS: dict[FieldType, Convert] = {
    FieldType.DATE: partial(_iso, date, re.compile(_DAY)),
    FieldType.DATETIME: partial(_iso, datetime, re.compile(rf"{_DAY}(?:[T ]{_CLOCK})?")),
    FieldType.TIMESTAMP: partial(_iso, datetime, re.compile(rf"{_DAY}[T ]{_CLOCK}(?:Z|[-+]\d\d(?::?\d\d)?)")),
    FieldType.TIME: partial(_iso, time, re.compile(_CLOCK)),
    FieldType.FLOAT64: _float,
}


class Spellings:
    """The types that the values of each field can be read as."""

    def __init__(self) -> None:
        self._possible: dict[Path, list[FieldType]] = {}

    def observe(self, values: list[Any], schema: Schema, path: Path) -> None:
        """Take note of some values of a field, whose schema holds them."""
        values = [each for each in values if each is not None]
        if not values:
            return
        possible = self._possible.get(path, _READERS)
        self._possible[path] = [kind for kind in possible if accepts(_READERS[kind], values)]
        if schema.field_type == "array" and schema.value_schema:
            self.observe([item for each in values for item in each], schema.value_schema, (*path, _ITEMS))
        elif schema.fields:
            parts = by_name(values)
            for field in schema.fields:
                self.observe(parts[field.name], field.schema, (*path, field.name))

    def keep(self, path: Path) -> None:
        """Leave a field as it is."""
        self._possible[path] = []

    def typed(self, schema: Schema, path: Path) -> tuple[Schema, Convert | None]:
        """A field's schema with the types that were found, and the conversion of its values if they need one."""
        if schema.field_type == "array" and schema.value_schema:
            items, item = self.typed(schema.value_schema, (*path, _ITEMS))
            return replace(schema, value_schema=items), item and (lambda each: each and list(map(item, each)))
        if schema.fields:
            parts = {each.name: self.typed(each.schema, (*path, each.name)) for each in schema.fields}
            changed = {name: convert for name, (_, convert) in parts.items() if convert}
            schema = replace(schema, fields=tuple(Field(name, part) for name, (part, _) in parts.items()))
            return schema, partial(_converted, changed) if changed else None
        kind = next(iter(self._possible.get(path, ())), None)
        if kind and (schema == MIXED if kind == "float64" else schema.field_type == "string"):
            return PLAIN[kind], lambda each: None if each is None else _READERS[kind](each)
        return schema, None


def _converted(changed: dict[str, Convert], row: Any) -> Any:
    return row and row | {name: convert(row.get(name)) for name, convert in changed.items()}
