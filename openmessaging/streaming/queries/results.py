"""A result of DuckDB as Arrow batches. DuckDB's own export changes some values: those are kept or refused here."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from openmessaging.streaming.columns import noting_integers, read_as
from openmessaging.streaming.queries.database import quoted

_WIDE = {"uhugeint": pa.decimal256(39, 0), "bignum": pa.decimal256(76, 0)}
_AS_TEXT = {**dict.fromkeys((*_WIDE, "time with time zone", "bit"), "varchar"), "variant": "json"}
_UNFIT = {
    "interval": "abs(hour({})) >= 2562047",  # Arrow counts them in 64 bits of nanoseconds
    "bignum": "length(ltrim({}::varchar, '-')) > 76",
    **dict.fromkeys(("time", "time_ns"), "hour({}) = 24"),
    **dict.fromkeys(("timestamp_s", "timestamp_ms", "timestamp_ns", "timestamptz_ns"), "{}::varchar like '%infinity'"),
}
"""For each type, the condition for a value that would become another one."""


@contextmanager
def arrow_reader(relation: Any, rows: int = 1_000_000, select: Callable[[str], Any] | None = None) -> Iterator[Any]:
    """A relation as a `pyarrow.RecordBatchReader` of batches with up to so many rows.

    With `select`, which runs the query for a list of expressions, the relation gives only the names and types.
    Reading a value that Arrow has no place for raises an error of DuckDB, which names the column.
    """
    kinds, names = relation.types, relation.columns
    places = [f"#{number}" for number in range(1, len(names) + 1)]
    columns = list(map(_column, places, names, kinds, strict=False))
    if select or columns != places:
        named = (f"{column} as {quoted(name)}" for column, name in zip(columns, names, strict=True))
        relation = (select or relation.project)(", ".join(named))
    with relation.to_arrow_reader(rows) as reader:  # while a result is open, its database runs no other query
        fields = reader.schema if columns == places else map(_with_numbers, reader.schema, kinds, strict=False)
        yield read_as(reader, pa.schema(map(noting_integers, fields, kinds, strict=False)))


def _column(place: str, name: str, kind: Any) -> str:
    exported = _exported(kind)
    value = f"{place}::{exported}" if exported else place
    if not (unfit := _unfit(place, kind)):
        return value
    text = f"the column {name} has a value that Arrow cannot hold. Cast it to varchar: ".replace("'", "''")
    refusal = f"error('{text}' || left({place}::varchar, 100))"
    return f"(case when {unfit} then {refusal} else [{value}] end)[1]"  # `case` cannot return an array


def _parts(kind: Any) -> list[tuple[str, Any]]:
    """The names and types of the parts of a nested type."""
    if kind.id not in ("list", "array", "map", "struct", "tuple", "union"):
        return []
    parts: list[tuple[str, Any]] = kind.children
    return parts[1:] if kind.id == "union" else parts[:1] if kind.id == "array" else parts  # without tag and size


def _exported(kind: Any) -> str | None:
    """The type that a type is cast to before the export; None if it can stay."""
    parts = _parts(kind)
    changed = [_exported(part) for _, part in parts]
    if not any(changed) and (kind.id != "struct" or all(name for name, _ in parts)):
        return _AS_TEXT.get(kind.id)
    types = [new or str(part).replace('"NULL"', "integer") for new, (_, part) in zip(changed, parts, strict=True)]
    if kind.id in ("list", "array"):
        return f"{types[0]}[]"
    if kind.id != "map":
        types = [f"{quoted(name or f'element{at + 1}')} {types[at]}" for at, (name, _) in enumerate(parts)]
    return f"{'struct' if kind.id == 'tuple' else kind.id}({', '.join(types)})"


def _unfit(value: str, kind: Any) -> str:
    """The condition under which a value has a part that Arrow cannot hold; empty if it never has."""
    conditions = [_UNFIT.get(kind.id, "").format(value)]
    for number, (name, part) in enumerate(_parts(kind), 1):
        if kind.id not in ("list", "array", "map"):
            is_named = name and kind.id != "tuple"
            conditions.append(_unfit(f"({value}).{quoted(name)}" if is_named else f"({value})[{number}]", part))
        elif each := _unfit("_oms_item", part):
            items = f"map_{name}s({value})" if kind.id == "map" else value
            conditions.append(f"list_bool_or(list_transform({items}, lambda _oms_item: {each}))")
    return " or ".join(filter(None, conditions))


def _with_numbers(field: Any, kind: Any) -> Any:
    """A field with decimals for the numbers that were exported as text. Arrow cannot cast those in a union."""
    own, parts = field.type, [part for _, part in _parts(kind)]
    if kind.id == "map":
        return field.with_type(pa.map_(*map(_with_numbers, (own.key_field, own.item_field), parts, strict=False)))
    if pa.types.is_list(own):
        return field.with_type(pa.list_(_with_numbers(own.value_field, parts[0])))
    if pa.types.is_struct(own) and parts:
        return field.with_type(pa.struct(map(_with_numbers, own, parts, strict=False)))
    return field.with_type(_WIDE.get(kind.id, own))
