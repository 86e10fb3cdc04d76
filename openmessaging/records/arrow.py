"""Schemas as Arrow's types and back, and values as its arrays. Arrow alone would cut and round what does not fit.

`stored` asks for the types of a file. Without it they are those that every query engine takes: text for JSON and for a
column without values, and decimals of 38 digits, since DuckDB lets a product of short ones overflow.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal
from functools import partial
from typing import Any
from uuid import UUID

import pyarrow as pa

from openmessaging.records.inference import DURATION, INTEGER_BITS, PLAIN, UNKNOWN, type_of
from openmessaging.records.lossless import REFUSALS, Convert, cast, to_decimal, to_number
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.typed_json import dumps, loads
from openmessaging.records.widening import DIGITS, WIDE_DIGITS

_WIDE = Context(WIDE_DIGITS)
_SCALE = 9
"""The scale of a decimal whose schema names none."""
_TYPES = {
    FieldType.INT8: pa.int8(),
    FieldType.INT16: pa.int16(),
    FieldType.INT32: pa.int32(),
    FieldType.INT64: pa.int64(),
    FieldType.FLOAT32: pa.float32(),
    FieldType.FLOAT64: pa.float64(),
    FieldType.BOOLEAN: pa.bool_(),
    FieldType.STRING: pa.string(),
    FieldType.BYTES: pa.binary(),
    FieldType.DATE: pa.date32(),
    FieldType.TIME: pa.time64("us"),
    FieldType.DATETIME: pa.timestamp("us"),
    FieldType.TIMESTAMP: pa.timestamp("us", "UTC"),
}
_FIELD_TYPES = {str(kind): name for name, kind in _TYPES.items()} | {
    str(pa.uuid()): FieldType.UUID,
    str(pa.date64()): FieldType.DATE,
    "large_string": FieldType.STRING,
    "string_view": FieldType.STRING,
    "halffloat": FieldType.FLOAT32,
    "uint8": FieldType.INT16,
    "uint16": FieldType.INT32,
    "uint32": FieldType.INT64,
}
_SURE: dict[str, type] = {"boolean": bool, "float64": float, "bytes": bytes, "date": date, "string": str}
"""The class whose instances a type holds without a closer look."""


class Unfit(ValueError):
    """A value that its column does not hold. `path` has the names that lead to its field."""

    def __init__(self, reason: str, path: tuple[str, ...] = (), *, may_widen: bool = True) -> None:
        super().__init__(reason)
        self.path = path
        self.may_widen = may_widen
        """Whether a column that is inferred from this value too could hold it."""

    def __str__(self) -> str:
        return f"{'.'.join(self.path) or 'the value'} {self.args[0]}"


def to_arrow(schema: Schema, *, stored: bool = False) -> Any:
    """The Arrow type of a column. A UUID is text, because Spark reads no other."""
    kind, part = schema.field_type, partial(to_arrow, stored=stored)
    if schema is UNKNOWN or (kind == "struct" and not schema.fields):  # which neither DuckDB nor Parquet has
        return pa.null() if stored else pa.string()
    if kind == "struct":
        return pa.struct({each.name: part(each.schema) for each in schema.fields})
    if kind == "array":
        return pa.list_(part(schema.value_schema or UNKNOWN))
    if kind == "map":
        keys, items = schema.key_schema or UNKNOWN, schema.value_schema or UNKNOWN
        return pa.map_(to_arrow(keys, stored=stored and keys.field_type == "decimal"), part(items))
    if kind == "decimal":
        precision = min(int(schema.parameters.get("precision", DIGITS)), WIDE_DIGITS) if stored else DIGITS
        scale = min(max(int(schema.parameters.get("scale", _SCALE)), 0), precision)
        return (pa.decimal256 if precision > DIGITS else pa.decimal128)(precision, scale)
    if kind == "json" and stored:
        return pa.duration("us") if schema == DURATION else pa.json_()
    return _TYPES.get(kind, pa.string())


def from_arrow(kind: Any, *, null: Schema = UNKNOWN) -> Schema:
    """The schema of an Arrow type; JSON for one that records lack. `null` stands for the type without values."""
    part = partial(from_arrow, null=null)
    if pa.types.is_struct(kind):
        return Schema(FieldType.STRUCT, tuple(Field(field.name, part(field.type)) for field in kind))
    if pa.types.is_map(kind):
        return Schema(FieldType.MAP, key_schema=part(kind.key_type), value_schema=part(kind.item_type))
    if hasattr(kind, "value_type"):
        is_encoding = pa.types.is_dictionary(kind) or pa.types.is_run_end_encoded(kind)
        return part(kind.value_type) if is_encoding else Schema(FieldType.ARRAY, value_schema=part(kind.value_type))
    if pa.types.is_decimal(kind):
        return Schema(FieldType.DECIMAL, parameters={"precision": str(kind.precision), "scale": str(kind.scale)})
    if pa.types.is_uint64(kind):
        return part(pa.decimal128(20))
    if pa.types.is_timestamp(kind):
        return PLAIN[FieldType.TIMESTAMP if kind.tz else FieldType.DATETIME]
    if pa.types.is_time(kind):
        return PLAIN[FieldType.TIME]
    if pa.types.is_duration(kind):
        return DURATION
    if pa.types.is_null(kind):
        return null
    return PLAIN[_FIELD_TYPES.get(str(kind), FieldType.BYTES if "binary" in str(kind) else FieldType.JSON)]


def in_microseconds(kind: Any) -> Any:
    """An Arrow type with microseconds in place of nanoseconds, which Python lacks."""

    def coarse(leaf: Any) -> Any:
        if getattr(leaf, "unit", None) != "ns":
            return leaf
        if pa.types.is_timestamp(leaf):
            return pa.timestamp("us", leaf.tz)
        return pa.time64("us") if pa.types.is_time(leaf) else pa.duration("us")

    return with_leaves(kind, coarse)


def without_times(kind: Any) -> Any:
    """An Arrow type with text for times of day, which Spark has only behind a setting."""
    return with_leaves(kind, lambda leaf: pa.string() if pa.types.is_time(leaf) else leaf)


def with_leaves(kind: Any, change: Callable[[Any], Any]) -> Any:
    """An Arrow type in which each type that has no parts is changed."""
    if not pa.types.is_nested(kind):
        return change(kind)
    parts = [kind.field(at) for at in range(kind.num_fields)]
    changed = [each.with_type(with_leaves(each.type, change)) for each in parts]
    if changed == parts:
        return kind
    if pa.types.is_map(kind):
        return pa.map_(*changed[0].type)
    return pa.struct(changed) if pa.types.is_struct(kind) else pa.list_(changed[0])


def needs_parsing(kind: Any) -> bool:
    """Whether an Arrow type has JSON or a map. Arrow 21 makes no dict of a map that is within another."""
    parts = (kind.field(at).type for at in range(kind.num_fields))
    return isinstance(kind, pa.JsonType | pa.MapType) or (
        not pa.types.is_union(kind) and any(map(needs_parsing, parts))
    )


def to_values(array: Any) -> list[Any]:
    """The values of an array, with dicts for maps and its JSON parsed. Raises ValueError or OverflowError."""
    values: list[Any] = array.to_pylist()
    return [_parsed(each, array.type) for each in values] if needs_parsing(array.type) else values


def native(value: Any) -> Any:
    """A value with those of Python in place of the scalars and arrays of NumPy, pandas and Arrow. Raises ValueError."""
    if isinstance(value, dict):
        return {native(key): native(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return list(map(native, value))
    if type(value).__module__.partition(".")[0] not in ("numpy", "pandas", "pyarrow"):
        return value
    if isinstance(value, pa.Array | pa.ChunkedArray):
        return to_values(value.cast(in_microseconds(value.type)))
    if isinstance(value, pa.Scalar):
        return native(pa.repeat(value, 1))[0]
    if type(value).__name__ in ("NAType", "NaTType"):
        return None
    if getattr(value, "ndim", 0) and hasattr(value, "tolist"):
        return list(map(native, value))
    if getattr(value, "nanosecond", 0):
        raise ValueError("the time is more precise than microseconds")
    if hasattr(value, "to_pydatetime"):
        return value.to_pydatetime()
    if str(getattr(value, "dtype", "")).endswith("[ns]"):  # whose `item` is a count
        return native(pa.array([value]))[0]
    return value.item() if hasattr(value, "item") else value


def _parsed(value: Any, kind: Any) -> Any:
    if value is None or not needs_parsing(kind):
        return value
    if pa.types.is_struct(kind):
        return {each.name: _parsed(value[each.name], each.type) for each in kind}
    if pa.types.is_map(kind):
        if len(items := {key: _parsed(each, kind.item_type) for key, each in value}) < len(value):
            raise ValueError("a map has a duplicate key")
        return items
    return [_parsed(each, kind.value_type) for each in value] if kind.num_fields else value and loads(value.encode())


def to_array(values: Iterable[Any], schema: Schema, path: tuple[str, ...] = (), *, stored: bool = False) -> Any:
    """The array of a column's values. Raises Unfit."""
    prepare, sure = preparer(schema, stored=stored), _SURE.get(schema.field_type)
    try:
        prepared = [each if each is None or type(each) is sure else prepare(each) for each in values]
        kind = to_arrow(schema, stored=stored)
        plain = with_leaves(kind, lambda leaf: getattr(leaf, "storage_type", leaf))
        return widened(pa.array(prepared, plain), kind)
    except (*REFUSALS, pa.ArrowException) as cause:
        raise _within(path, cause) from None


def preparer(schema: Schema, *, stored: bool = False) -> Convert:
    """The function that checks a value other than null, and returns what `pyarrow.array` takes for its column.

    It raises Unfit.
    """
    kind, part = schema.field_type, partial(preparer, stored=stored)
    if schema is UNKNOWN:
        return _nothing
    if kind == "json":
        return _duration if stored and schema == DURATION else _json
    if kind == "struct":
        parts = {each.name: part(each.schema) for each in schema.fields}
        row = partial(_row, parts, {each.name: _SURE.get(each.schema.field_type) for each in schema.fields})
        return row if parts else lambda value: row(value) or (None if stored else "{}")
    if kind == "array":
        return partial(_list, part(schema.value_schema or UNKNOWN))
    if kind == "map":
        keys = preparer(schema.key_schema or PLAIN[FieldType.STRING])
        return partial(_map, keys, part(schema.value_schema or UNKNOWN))
    if kind in INTEGER_BITS:
        return partial(_number, kind, (int,), cast(schema))
    if kind == "decimal":
        sized = to_arrow(schema, stored=stored)
        declared = int(schema.parameters.get("precision", DIGITS)) - min(int(schema.parameters.get("scale", 0)), 0)
        precision = min(sized.precision, declared)
        name = f"decimal({precision},{sized.scale})"
        return partial(_number, name, (Decimal, int, float), partial(_decimal, precision, sized.scale))
    if kind in ("float32", "float64"):
        return partial(_number, kind, (float, int, Decimal), cast(schema))
    return _text if kind in ("string", "uuid") else partial(_same, kind)


def widened(array: Any, kind: Any, path: tuple[str, ...] = ()) -> Any:
    """Return an array converted to the Arrow type that its column has grown to.

    Raises:
        Unfit: A value would change.
    """
    old = array.type
    if old == kind:
        return array
    if isinstance(array, pa.ChunkedArray):
        return pa.chunked_array([widened(each, kind, path) for each in array.chunks], kind)
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)

    if pa.types.is_struct(kind):
        return _widened_struct(array, kind, path)
    if old.id == kind.id and (pa.types.is_list(kind) or pa.types.is_map(kind)):
        return _widened_collection(array, kind, path)
    if getattr(kind, "storage_type", None) == old:
        return pa.ExtensionArray.from_storage(kind, array)
    return _widened_by_value(array, kind, path)


def _widened_struct(array: Any, kind: Any, path: tuple[str, ...]) -> Any:
    # An array that is not of structs holds empty objects, as the string "{}".
    children = array.flatten() if pa.types.is_struct(array.type) else []

    # If fields have been renamed, they have kept their places.
    has_same_names = children and {*array.type.names} <= {*kind.names}
    names = array.type.names if has_same_names else kind.names
    by_name = dict(zip(names, children, strict=False))

    parts = [widened(by_name.get(each.name, pa.nulls(len(array))), each.type, (*path, each.name)) for each in kind]
    return pa.StructArray.from_arrays(parts, fields=list(kind), mask=array.is_null())


def _widened_collection(array: Any, kind: Any, path: tuple[str, ...]) -> Any:
    # This makes a copy, because `from_arrays` takes no mask together with the offsets of a slice.
    array = pa.concat_arrays([array])

    items = widened(array.values, kind.field(0).type, path)
    parts = items.flatten() if pa.types.is_map(kind) else [items]
    return type(array).from_arrays(array.offsets, *parts, type=kind, mask=array.is_null())


def _widened_by_value(array: Any, kind: Any, path: tuple[str, ...]) -> Any:
    """Convert an array through Python's values, which works for any two types."""
    values = to_values(array)
    if kind == pa.uuid():
        return pa.array([None if each is None else _uuid(each, path) for each in values], kind)

    if pa.types.is_map(kind):
        values = [{} if each == "{}" else each and _without_nulls(each) for each in values]

    becomes_json = pa.types.is_string(kind) and array.type != pa.uuid() and not pa.types.is_time(array.type)
    if becomes_json:
        return to_array(values, PLAIN[FieldType.JSON], path, stored=False)
    return to_array(values, from_arrow(kind), path, stored=True)


def _without_nulls(row: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in row.items() if value is not None}


def _uuid(text: str, path: tuple[str, ...]) -> bytes:
    with suppress(ValueError):
        if str(value := UUID(text)) == text:
            return value.bytes
    raise Unfit("is a string that is not a valid UUID", path)


def _within(path: tuple[str, ...], cause: Exception) -> Unfit:
    unfit = cause if isinstance(cause, Unfit) else Unfit(f"cannot be kept: {cause}", may_widen=False)
    unfit.path = path + unfit.path
    return unfit


def _other(value: Any, kind: str) -> Unfit:
    zone = ""
    if isinstance(value, datetime | time):
        zone = " with a time zone" if value.tzinfo else " without a time zone"
    return Unfit(f"is a {type(value).__name__}{zone} that does not fit {kind}")


def _nothing(value: Any) -> None:
    raise Unfit(f"was always null or an empty list, and is now a {type(value).__name__}")


def _json(value: Any) -> str:
    return dumps(value)[0].decode()


def _duration(value: Any) -> timedelta:
    if not isinstance(value, timedelta):
        raise _other(value, "duration")
    return value


def _row(parts: dict[str, Convert], sure: dict[str, type | None], row: Any) -> dict[str, Any]:
    if not isinstance(row, dict):
        raise _other(row, "struct")
    prepared = dict(row)
    for name, value in row.items():
        if type(value) is not sure.get(name):
            if name not in parts:
                raise Unfit("is not in the schema", (str(name),))
            try:
                prepared[name] = None if value is None else parts[name](value)
            except REFUSALS as cause:
                raise _within((name,), cause) from None
    return prepared


def _list(item: Convert, items: Any) -> list[Any]:
    if not isinstance(items, list | tuple):
        raise _other(items, "array")
    return [None if each is None else item(each) for each in items]


def _map(key: Convert, item: Convert, items: Any) -> list[tuple[Any, Any]]:
    if not isinstance(items, dict):
        raise _other(items, "map")
    return [(key(name), None if each is None else item(each)) for name, each in items.items()]


def _number(kind: str, classes: tuple[type, ...], convert: Convert, value: Any) -> Any:
    if not isinstance(value, classes) or type(value) is bool:
        raise _other(value, kind)
    try:
        return convert(value)
    except REFUSALS as cause:
        exact = to_number(value)
        may_widen = isinstance(value, float) or (exact.is_finite() and exact.adjusted() < DIGITS)
        raise Unfit(f"does not fit {kind}: {cause}", may_widen=may_widen) from None


def _decimal(precision: int, scale: int, value: Any) -> Decimal:
    """Arrow counts the zeros at the end as digits."""
    return _WIDE.normalize(to_decimal(precision, scale, False, to_number(value)))


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if not isinstance(value, UUID | time):
        raise _other(value, "string")
    return str(value)


def _same(kind: FieldType, value: Any) -> Any:
    if type_of(value) is not kind or (kind == "time" and value.tzinfo):
        raise _other(value, kind)
    return value
