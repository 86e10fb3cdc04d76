"""Schemas from values: inferring one, adjusting one to changed data, and checking data against one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from openmessaging.records.record import Field, FieldType, Schema

PLAIN = {field_type: Schema(field_type) for field_type in FieldType}
"""The optional schema of each type, without any details."""
UNKNOWN = Schema(FieldType.JSON)
"""The schema of a value that has only been null so far."""
NO_VALUES = Schema(FieldType.STRING, doc="no values")
"""The schema that a source gives a column that has been empty so far."""
ZONED_TIME = Schema(FieldType.STRING, name="timetz")
"""The schema of the text of a time of day with its offset."""
DURATION = Schema(FieldType.JSON, name="duration")
"""The schema of a `timedelta`, which only Parquet has a type for."""
INTEGER_BITS = {FieldType.INT8: 8, FieldType.INT16: 16, FieldType.INT32: 32, FieldType.INT64: 64}

_CACHED = 1024
CLASS_TYPES = {
    bool: FieldType.BOOLEAN,
    int: FieldType.INT64,
    float: FieldType.FLOAT64,
    str: FieldType.STRING,
    bytes: FieldType.BYTES,
    Decimal: FieldType.DECIMAL,
    datetime: FieldType.DATETIME,
    date: FieldType.DATE,
    time: FieldType.TIME,
    UUID: FieldType.UUID,
    list: FieldType.ARRAY,
    tuple: FieldType.ARRAY,
    dict: FieldType.STRUCT,
}
_shared: dict[tuple[Any, ...], tuple[Schema, Schema]] = {}


def per_schema[T](function: Callable[[Schema], T]) -> Callable[[Schema], T]:
    """Cache a function by the identity of its argument, because schemas have no hash."""
    cache: dict[int, tuple[Schema, T]] = {}

    def cached(schema: Schema) -> T:
        entry = cache.get(id(schema))
        if entry is None:
            if len(cache) >= _CACHED:
                cache.clear()
            entry = cache[id(schema)] = schema, function(schema)  # holding the schema keeps its id from being reused
        return entry[1]

    return cached


fields_of = per_schema(lambda schema: {field.name: field.schema for field in schema.fields})
"""A struct's fields by name. The dict is shared."""
nullable = per_schema(lambda schema: schema if schema.optional else replace(schema, optional=True))
"""The same schema, but optional."""


def with_fields(struct: Schema, fields: dict[str, Schema]) -> Schema:
    """A struct with other fields. The same arguments give the same object."""
    key = (id(struct), *fields, *map(id, fields.values()))
    return _share(
        key,
        struct,
        lambda: replace(struct, fields=tuple(map(Field, fields, fields.values(), strict=False)), default_value=None),
    )


def with_items(container: Schema, values: Schema, keys: Schema | None = None) -> Schema:
    """An array or map of other items. The same arguments give the same object."""
    key = (id(container), id(values), id(keys))
    return _share(key, container, lambda: replace(container, value_schema=values, key_schema=keys, default_value=None))


def _share(key: tuple[Any, ...], base: Schema, make: Callable[[], Schema]) -> Schema:
    entry = _shared.get(key)
    if entry is None:
        if len(_shared) >= _CACHED:
            _shared.clear()
        entry = _shared[key] = base, make()
    return entry[1]


def type_of(value: Any) -> FieldType:
    """The widest type of a value's kind; JSON for null and for classes that have no type."""
    found = CLASS_TYPES.get(type(value))
    if found is None:
        found = next((name for kind, name in CLASS_TYPES.items() if isinstance(value, kind)), FieldType.JSON)
    if found == "int64" and not -(1 << 63) <= value < 1 << 63:
        return FieldType.DECIMAL
    if found == "datetime" and value.tzinfo is not None:
        return FieldType.TIMESTAMP
    if found == "struct" and not has_text_keys(value):
        return FieldType.MAP
    return found


def has_text_keys(value: dict[Any, Any]) -> bool:
    """Whether all keys of a dict are strings."""
    try:
        "".join(value)  # several times faster than looking at each
    except TypeError:
        return False
    return True


def fit(schema: Schema, value: Any, *, partial: bool = False) -> Schema:
    """The schema of a value, keeping as much of `schema` as is still true. From `UNKNOWN`, all of it is inferred.

    With `partial`, fields that the value lacks stay in the schema, as for a deleted row.
    """
    if value is None:
        return nullable(schema)
    if schema is UNKNOWN or not _holds(schema, value):
        schema = PLAIN[type_of(value)]
    if schema.field_type == "struct":
        return _fit_struct(schema, value, partial)
    if schema.field_type in ("array", "map"):
        is_map = schema.field_type == "map"
        keys = _fit_all(schema.key_schema, value) if is_map else None
        values = _fit_all(schema.value_schema, value.values() if is_map else value)
        if values is not schema.value_schema or keys is not schema.key_schema:
            return with_items(schema, values, keys)
    return schema


def _fit_struct(schema: Schema, row: dict[str, Any], partial: bool) -> Schema:
    known, classes, changed = fields_of(schema), _sure_classes(schema), {}
    for name, item in row.items():
        kind = type(item)
        if kind is not classes.get(name) or (kind is int and item.bit_length() > 63):
            fitted = fit(known.get(name, UNKNOWN), item, partial=partial)
            if fitted is not known.get(name):
                changed[name] = fitted
    if not changed and (partial or len(row) == len(known)):
        return schema
    fields = known | changed
    return with_fields(schema, fields if partial else {name: fields[name] for name in row})


@per_schema
def _sure_classes(struct: Schema) -> dict[str, type | None]:
    """For each field, the class whose instances fit without a closer look."""
    classes = {CLASS_TYPES[kind]: kind for kind in (bool, int, float, str, bytes, date, time, UUID)}
    return {field.name: classes.get(field.schema.field_type) for field in struct.fields}


def _fit_all(schema: Schema | None, values: Iterable[Any]) -> Schema:
    return _common(schema or UNKNOWN, list(values)) or PLAIN[FieldType.JSON]


def _common(schema: Schema, values: list[Any]) -> Schema | None:
    """`fit` for many values; None if they contradict each other."""
    rows = [each for each in values if each is not None]
    if not (schema is UNKNOWN or schema.field_type == "struct") or set(map(type_of, rows)) != {"struct"}:
        for value in values:
            schema = fit(schema, value, partial=True)
        return None if any(mismatch(schema, value) for value in values) else schema
    # Field by field, because a schema for each row would take quadratic time where the keys are ids.
    schema = PLAIN[FieldType.STRUCT] if schema is UNKNOWN else schema if len(rows) == len(values) else nullable(schema)
    known, columns, changed = fields_of(schema), by_name(rows), {}
    for name in dict.fromkeys((*known, *columns)):
        part = _common(known.get(name, UNKNOWN), columns[name])
        if part is None or (not part.optional and len(columns[name]) < len(rows)):
            return None
        if part is not known.get(name):
            changed[name] = part
    return with_fields(schema, known | changed) if changed else schema


def by_name(rows: Iterable[dict[str, Any]]) -> dict[str, list[Any]]:
    """The values of each field that rows have."""
    found = defaultdict(list)
    for row in rows:
        for name, value in row.items():
            found[name].append(value)
    return found


def mismatch(schema: Schema, value: Any, path: str = "data") -> str | None:
    """The first way in which a value contradicts a schema, or None if it fits."""
    if value is None:
        return None if schema.optional else f"{path} is required, but null or missing"
    if not _holds(schema, value):
        return f"{path} is a {type(value).__name__} that does not fit {schema.field_type}"
    parts: list[tuple[Schema | None, Any, str]] = []
    if schema.field_type == "struct":
        known = fields_of(schema)
        if extra := value.keys() - known.keys():
            return f"{path}.{min(extra)} is not in the schema"
        parts = [(part, value.get(name), f"{path}.{name}") for name, part in known.items()]
    elif schema.field_type == "array":
        parts = [(schema.value_schema, item, f"{path}[{index}]") for index, item in enumerate(value)]
    elif schema.field_type == "map":
        parts = [(schema.key_schema, key, f"a key of {path}") for key in value]
        parts += [(schema.value_schema, item, f"{path}.{key}") for key, item in value.items()]
    return next(filter(None, (mismatch(part or UNKNOWN, item, where) for part, item, where in parts)), None)


def _holds(schema: Schema, value: Any) -> bool:
    """Whether a schema's type can hold a value, without looking at its parts."""
    wanted, found = schema.field_type, type_of(value)
    if wanted == "decimal" and found in ("decimal", "int64"):
        return _has_digits(schema.parameters, Decimal(value))
    if wanted is found or wanted == "json":
        return True
    if found == "int64":
        bits = 54 if wanted == "float64" else INTEGER_BITS.get(wanted)
        return bits is not None and bool(-(1 << bits - 1) <= value < 1 << bits - 1)
    return (wanted, found) in (("float32", "float64"), ("map", "struct"))


def _has_digits(parameters: dict[str, str], value: Decimal) -> bool:
    if not parameters or not value.is_finite() or not value:
        return True
    _, digits, exponent = value.as_tuple()
    scale = int(parameters.get("scale", max(0, -int(exponent))))
    beyond = -int(exponent) - scale
    if beyond > 0 and any(digits[-beyond:]):
        return False
    return "precision" not in parameters or value.adjusted() < int(parameters["precision"]) - scale
