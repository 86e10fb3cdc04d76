"""The type of a column: one that holds many values, or the values of two other types.

A wider type may still lack a single value, as a double lacks 2**53 + 1. The conversion refuses that one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime, time, timedelta
from decimal import Decimal
from itertools import chain
from math import isfinite
from typing import Any

from msgspec.structs import replace

from openmessaging.records.digits import is_long, stored_as
from openmessaging.records.inference import (
    DURATION,
    INTEGER_BITS,
    NO_VALUES,
    PLAIN,
    UNKNOWN,
    by_name,
    fields_of,
    per_schema,
    type_of,
)
from openmessaging.records.lossless import accepts, cast, to_number
from openmessaging.records.record import Field, FieldType, Schema

DIGITS, WIDE_DIGITS = 38, 76
"""The most digits of a decimal in DuckDB and Spark, and in Arrow."""
MOST_FIELDS = 1_000
"""Objects that have more fields among them, and few of them each, are keyed by ids. Their column is a map."""
MIXED = Schema(FieldType.JSON, name="mixed")
"""The schema of values that have no common type."""

_PADDED_PLACES = 18
"""The most places that are given to zeros. Those of MySQL's DECIMAL(65,30) would leave 8 digits before the point."""
_LARGE = Schema(FieldType.INT64, name="large")
"""Integers of which a double would round some."""
_DOUBLE, _TEXT = PLAIN[FieldType.FLOAT64], PLAIN[FieldType.STRING]
_FLOATS = frozenset((FieldType.FLOAT32, FieldType.FLOAT64))
_NUMBERS = _FLOATS | {*INTEGER_BITS, FieldType.DECIMAL}
_EMPTY = {FieldType.STRUCT: PLAIN[FieldType.STRUCT], FieldType.MAP: Schema(FieldType.MAP, (), UNKNOWN, UNKNOWN)}
_OBJECTS = frozenset((FieldType.STRUCT, FieldType.MAP))


class Conflict(ValueError):
    """Two types of one field that no type holds both of. `path` has the names that lead to the field."""

    def __init__(self, path: tuple[str, ...], before: Schema, after: Schema) -> None:
        was, now = ("an integer beyond 2**53" if each == _LARGE else each.field_type for each in (before, after))
        super().__init__(f"{'.'.join(path)} was {was} and is now {now}")
        self.path, self.before, self.after = path, before, after


Report = Callable[[Conflict], object] | None
"""A callback for conflicts, whose fields then become `MIXED`. Without one, they are raised."""


@per_schema
def as_column(schema: Schema) -> Schema:
    """A writer's schema as that of a column: optional throughout, and without defaults."""
    if schema is UNKNOWN or schema == NO_VALUES:
        return UNKNOWN
    schema = stored_as(schema)
    if schema.field_type == "decimal" and int(schema.parameters.get("precision", 0)) > DIGITS:
        return PLAIN[FieldType.DECIMAL]  # its values seldom need as many
    return replace(
        schema,
        optional=True,
        default_value=None,
        fields=tuple(Field(each.name, as_column(each.schema)) for each in schema.fields),
        key_schema=schema.key_schema and as_column(schema.key_schema),
        value_schema=schema.value_schema and as_column(schema.value_schema),
    )


def widen(before: Schema, after: Schema, path: tuple[str, ...] = (), report: Report = None) -> Schema:
    """Return the narrowest column type that holds the values of two types. New fields follow the old ones.

    Raises:
        Conflict: No type holds both, and there is no `report`.
    """
    if after is UNKNOWN or after is before:
        return before
    if before is UNKNOWN:
        return after

    kinds = {before.field_type, after.field_type}
    if kinds == {"struct"}:
        return _wider_struct(before, after, path, report)
    if kinds <= _OBJECTS or kinds == {"array"}:
        return _wider_collection(before, after, path, report)

    if kinds <= _NUMBERS:
        would_round = kinds & _FLOATS and _LARGE in (before, after)
        if not would_round:
            wider = _wider_number(before, after)
            return before if wider == before else wider

    if kinds == {"string", "uuid"} or (kinds == {"string"} and before.name != after.name):
        return _TEXT
    if len(kinds) == 1 or before == MIXED or (before.field_type, after.field_type) == ("string", "time"):
        return before
    return _mixed(Conflict(path, before, after), report)


def infer(values: Iterable[Any], known: Schema = UNKNOWN, path: tuple[str, ...] = (), report: Report = None) -> Schema:
    """The column `known`, widened to hold values; the same object if it does. Takes linear time. Raises Conflict."""
    if known is not UNKNOWN and known.field_type == "json":
        return known
    for kind, alike in _by_kind(values).items():
        held = None if known is UNKNOWN else known.field_type
        if kind == "decimal" and (held is None or held in _NUMBERS):
            known = _of_numbers(alike, known, path, report)
        elif kind in _OBJECTS and (held is None or held in _OBJECTS):
            known = _of_objects(alike, widen(known, _EMPTY[kind], path, report), path, report)
        elif kind == "array" and held in (None, kind):
            items = infer(chain.from_iterable(alike), known.value_schema or UNKNOWN, path, report)
            known = _with_items(known if held else PLAIN[kind], None, items)
        elif held == kind:
            continue
        elif all(isinstance(each, timedelta) for each in alike):
            known = widen(known, DURATION, path, report)
        else:
            known = widen(known, PLAIN[type_of(alike[0]) if kind == "decimal" else kind], path, report)
    return known


def infer_rows(
    rows: Sequence[dict[str, Any]], known: Schema | None, written: Iterable[Schema] = (), report: Report = None
) -> Schema:
    """The columns `known`, widened to hold rows. Raises Conflict.

    `written` are the schemas that their writers named. A type of theirs counts unless something contradicts it.
    """
    known = known or PLAIN[FieldType.STRUCT]
    values, named = by_name(rows), by_name(fields_of(as_column(each)) for each in written)
    is_first_whole = rows and named.keys() <= rows[0].keys()
    fields = {}
    for name in values | named if is_first_whole else named | values:
        column = before = fields_of(known).get(name, UNKNOWN)
        try:
            for schema in named.get(name, ()):
                column = widen(column, schema)
            fields[name] = infer(values.get(name, ()), column, (name,))
        except Conflict:
            fields[name] = infer(values.get(name, ()), before, (name,), report)
    return _grown(known, fields)


def _mixed(conflict: Conflict, report: Report) -> Schema:
    if report is None:
        raise conflict
    report(conflict)
    return MIXED


def _by_kind(values: Iterable[Any]) -> dict[FieldType, list[Any]]:
    """The values other than null by their type, with all numbers as decimals."""
    present = [each for each in values if each is not None]
    if len(set(map(type, present))) == 1 and not isinstance(present[0], dict | datetime | time):
        return {_kind(present[0]): present}
    found = defaultdict(list)
    for value in present:
        found[_kind(value)].append(value)
    return found


def _kind(value: Any) -> FieldType:
    kind = type_of(value)
    if kind == "time" and value.tzinfo:  # neither Arrow nor Parquet has such a type
        return FieldType.STRING
    return FieldType.DECIMAL if kind in _NUMBERS else kind


def _grown(struct: Schema, fields: dict[str, Schema]) -> Schema:
    known = fields_of(struct)
    if all(known.get(name) is each for name, each in fields.items()):
        return struct
    return replace(struct, fields=tuple(Field(*each) for each in (known | fields).items()))


def _wider_struct(before: Schema, after: Schema, path: tuple[str, ...], report: Report) -> Schema:
    known = fields_of(before)
    fields = {}
    for name, schema in fields_of(after).items():
        fields[name] = widen(known.get(name, UNKNOWN), schema, (*path, name), report)

    return _grown(before, fields)


def _wider_collection(before: Schema, after: Schema, path: tuple[str, ...], report: Report) -> Schema:
    """Widen two arrays or maps. A struct that meets a map becomes a map."""
    before = _as_map(before, path, report)
    after = _as_map(after, path, report)

    keys = before.key_schema and widen(before.key_schema, after.key_schema or UNKNOWN, path, report)
    items = widen(before.value_schema or UNKNOWN, after.value_schema or UNKNOWN, path, report)
    return _with_items(before, keys, items)


def _with_items(schema: Schema, keys: Schema | None, items: Schema) -> Schema:
    is_same = keys is schema.key_schema and items is schema.value_schema
    return schema if is_same else replace(schema, key_schema=keys, value_schema=items)


def _as_map(schema: Schema, path: tuple[str, ...], report: Report) -> Schema:
    if schema.field_type != "struct":
        return schema
    items = UNKNOWN
    for field in schema.fields:
        items = widen(items, field.schema, path, report)
    return Schema(FieldType.MAP, key_schema=_TEXT if schema.fields else UNKNOWN, value_schema=items)


def _of_objects(objects: list[dict[Any, Any]], known: Schema, path: tuple[str, ...], report: Report) -> Schema:
    if known.field_type == "map":
        keys = infer(chain.from_iterable(objects), known.key_schema or UNKNOWN, path, report)
        items = chain.from_iterable(each.values() for each in objects)
        return _with_items(known, keys, infer(items, known.value_schema or UNKNOWN, path, report))
    fields, values = fields_of(known), by_name(objects)
    count = len(fields) + sum(name not in fields for name in values)
    if path and len(fields) <= MOST_FIELDS < count and count > 2 * max(map(len, objects)):
        with suppress(Conflict):  # values of several types are no entries of a map
            return _of_objects(objects, _as_map(known, path, None), path, None)
    return _grown(
        known, {name: infer(values[name], fields.get(name, UNKNOWN), (*path, name), report) for name in values}
    )


def _of_numbers(numbers: list[Any], known: Schema, path: tuple[str, ...], report: Report) -> Schema:
    """Return the column type `known`, widened to hold numbers. It becomes a decimal, a double or an integer."""
    floats = [each for each in numbers if isinstance(each, float)]
    # No wider type would hold a decimal that is not a number.
    exact = [each for each in numbers if isinstance(each, int) or (isinstance(each, Decimal) and each.is_finite())]
    if _already_holds(known, numbers, exact):
        return known

    is_float_column = known.field_type in _FLOATS
    has_decimals = known.field_type == "decimal" or any(isinstance(each, Decimal) for each in numbers)
    if not is_float_column and (has_decimals or any(map(is_long, floats))):
        decimal = _as_decimal_column(known, exact, floats)
        if decimal is not None:
            return decimal

    if not floats and not is_float_column:
        return _of_integers(exact, known)

    if accepts(cast(_DOUBLE), exact):
        return widen(known, _DOUBLE, path, report)

    other = PLAIN[FieldType.DECIMAL] if has_decimals else _LARGE
    return _mixed(Conflict(path, _DOUBLE, other), report)


def _already_holds(known: Schema, numbers: list[Any], exact: list[Any]) -> bool:
    """Return whether a column of floats or of small integers holds the numbers as it is."""
    if known.field_type == "float64":
        return accepts(cast(known), exact)

    are_small_integers = known.field_type in ("int8", "int16", "int32") and set(map(type, numbers)) == {int}
    return (are_small_integers or known.field_type == "float32") and accepts(cast(known), numbers)


def _as_decimal_column(known: Schema, exact: list[Any], floats: list[float]) -> Schema | None:
    """Return `known` widened to a decimal, or None if the floats are infinite or would need too many digits."""
    if not all(map(isfinite, floats)):
        return None
    if "precision" in known.parameters and accepts(cast(known), [*exact, *map(to_number, floats)]):
        return known

    found = _of_decimals(exact + floats, known)
    if floats and "precision" in found.parameters:
        return None
    return widen(known, found)


def _of_integers(integers: list[Any], known: Schema) -> Schema:
    magnitude = max(int(max(integers)), ~int(min(integers)))
    if magnitude >= 1 << 63:
        return widen(known, _of_decimals(integers, known))
    if magnitude >= 1 << 53:
        return widen(known, _LARGE)
    return widen(known, PLAIN[FieldType.INT64])


def _of_decimals(numbers: list[Any], known: Schema) -> Schema:
    exact = list(map(to_number, numbers))
    scale = max([_size(known)[1], *map(_places, exact)])
    whole = max([0, *(each.adjusted() + 1 for each in exact if each)])
    return _decimal(WIDE_DIGITS if whole + scale > DIGITS else None, scale)


def _places(number: Decimal) -> int:
    _, digits, exponent = number.as_tuple()
    if (places := -int(exponent)) <= _PADDED_PLACES:
        return places
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0")) if number else places
    return max(places - zeros, _PADDED_PLACES)


def _wider_number(before: Schema, after: Schema) -> Schema:
    kinds = {before.field_type, after.field_type}
    if kinds & _FLOATS:
        return before if len(kinds) == 1 or before.field_type == "float64" else _DOUBLE
    if "decimal" not in kinds:
        return max(before, after, key=lambda each: (INTEGER_BITS[each.field_type], each == _LARGE))
    (one, one_scale), (other, other_scale) = _size(before), _size(after)
    scale = max(one_scale, other_scale)
    if max(one, other) > DIGITS:
        return _decimal(WIDE_DIGITS, scale)
    return _decimal(one and other and min(max(one - one_scale, other - other_scale) + scale, DIGITS), scale)


def _size(number: Schema) -> tuple[int, int]:
    """The precision, which is 0 if it is open, and the scale."""
    return int(number.parameters.get("precision", 0)), max(int(number.parameters.get("scale", 0)), 0)


def _decimal(precision: int | None, scale: int) -> Schema:
    size = {"precision": str(precision)} if precision else {}
    return Schema(FieldType.DECIMAL, parameters=size | {"scale": str(scale)})
