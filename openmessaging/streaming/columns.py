"""The columns that a class declares, and what SQL and Arrow's JSON reader ask of columns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import inspect

from openmessaging.records.arrow import from_arrow, native, to_arrow
from openmessaging.records.inference import PLAIN, UNKNOWN, ZONED_TIME, fields_of
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.widening import DIGITS, infer
from openmessaging.streaming.fitting import DECIMAL_TEXT, parts_of

_JSON = PLAIN[FieldType.JSON]
_SCALARS: dict[type, FieldType] = {
    inspect.BoolType: FieldType.BOOLEAN,
    inspect.IntType: FieldType.INT64,
    inspect.FloatType: FieldType.FLOAT64,
    inspect.StrType: FieldType.STRING,
    inspect.UUIDType: FieldType.STRING,
    inspect.TimeDeltaType: FieldType.STRING,
    inspect.BytesType: FieldType.BYTES,
    inspect.DecimalType: FieldType.DECIMAL,
    inspect.DateTimeType: FieldType.TIMESTAMP,
    inspect.DateType: FieldType.DATE,
    inspect.TimeType: FieldType.TIME,
}
_OBJECTS = (inspect.DataclassType, inspect.StructType, inspect.TypedDictType)
_NOTE = b"oms.type"
"""The key in a field's metadata that says what its type does not."""
_SCALE = b"oms.scale"
_DIGITS = b"oms.digits"
"""The key for the declared digits of a decimal without places, such as MySQL's BIGINT UNSIGNED."""
_INT64_DIGITS = 18
_DEPTH = 16
"""The deepest nesting of a class's columns. What is deeper, as in a recursive class, is JSON text."""


class NotInSample(ValueError):
    """The error for a valid body that does not fit the columns inferred from the sample."""


def declared(kind: Any) -> Schema | None:
    """The schema of a dataclass, Struct or TypedDict; None for anything else."""
    try:
        info = inspect.type_info(kind)
    except TypeError, NameError:
        return None
    schema = _declared(info, 0)
    return schema if schema.field_type == "struct" else None


def _declared(info: inspect.Type, depth: int) -> Schema:
    if depth > _DEPTH:
        return _JSON
    if isinstance(info, inspect.Metadata):
        return _declared(info.type, depth)
    if isinstance(info, inspect.UnionType):
        kinds = [each for each in info.types if not isinstance(each, inspect.NoneType)]
        return _declared(kinds[0], depth) if len(kinds) == 1 else _JSON
    if isinstance(info, _OBJECTS) and info.fields and not getattr(info, "array_like", False):
        fields = (_field(each, depth + 4) for each in info.fields)
        return Schema(FieldType.STRUCT, tuple(fields))
    if isinstance(info, inspect.CollectionType):
        return Schema(FieldType.ARRAY, value_schema=_declared(info.item_type, depth + 1))
    if isinstance(info, inspect.EnumType):
        return infer([each.value for each in info.cls], report=lambda _: None)
    if isinstance(info, inspect.LiteralType):
        return infer(info.values, report=lambda _: None)
    return PLAIN[_SCALARS.get(type(info), FieldType.JSON)]


def _field(field: inspect.Field, depth: int) -> Field:
    """A class's field with its default, which msgspec leaves out of a dataclass that it has decoded."""
    schema = _declared(field.type, depth)
    if field.default not in (msgspec.NODEFAULT, msgspec.UNSET, None):
        schema = msgspec.structs.replace(schema, default_value=as_values(field.default))
    return Field(field.encode_name, schema)


def as_values(instance: Any) -> Any:
    """An instance of a class as dicts, lists and the values that Arrow knows."""
    return msgspec.to_builtins(instance, builtin_types=(bytes, datetime, date, time, Decimal), enc_hook=_native)


def _native(value: Any) -> Any:
    if (found := native(value)) is value:
        raise TypeError(f"a {type(value).__name__} cannot be written")
    return found


def as_row(schema: Schema, value: Any) -> Any:
    """The values of an instance with its class's defaults, and without what is no field, such as a Struct's tag."""
    if schema.fields and value is not None:
        return {name: as_row(part, value.get(name, part.default_value)) for name, part in fields_of(schema).items()}
    if schema.value_schema and value:
        return [as_row(schema.value_schema, each) for each in value]
    return value


def arrow_field(field: Field) -> Any:
    """A column as a `pyarrow.Field`, with a note where Arrow's type does not say all."""
    schema, notes = field.schema, {}
    if any(each is UNKNOWN for each in parts_of(schema)):
        notes[_NOTE] = b"unknown"
    elif schema == ZONED_TIME:
        notes[_NOTE] = b"timetz"
    if any(each.field_type == "decimal" and "precision" not in each.parameters for each in parts_of(schema)):
        notes[_SCALE] = b"open"
    elif schema.field_type == "decimal" and schema.parameters.get("scale") == "0":
        notes[_DIGITS] = schema.parameters["precision"].encode()
    return pa.field(field.name, to_arrow(schema), metadata=notes or None)


def has_open_scale(field: Any) -> bool:
    """Whether an `arrow_field` has decimals of no declared size, so that later ones may have more places."""
    return _SCALE in (field.metadata or ())


def wide_integers(inputs: Iterable[Any]) -> dict[str, Any]:
    """Return by name the declared Arrow type of each `arrow_field` whose whole numbers may exceed 64 bits."""
    digits = {field.name: int(field.metadata[_DIGITS]) for field in inputs if _DIGITS in (field.metadata or ())}
    return {name: pa.decimal128(count) for name, count in digits.items() if _INT64_DIGITS < count <= DIGITS}


def with_whole_numbers(result: Any, inputs: Sequence[Any]) -> Any:
    """Type the decimals without places in a table that was computed from the `arrow_field`s in `inputs`.

    A column that is named like one of the `wide_integers` gets its declared type back, however small its values are.
    The others are noted as integers, unless they may come from a decimal that has had no places only so far.
    """
    declared = wide_integers(inputs)
    open_parts = (part for field in inputs if has_open_scale(field) for part in parts_of(from_arrow(field.type)))
    may_gain_places = any(part.parameters.get("scale") == "0" for part in open_parts)

    for index, field in enumerate(result.schema):
        if field.type != pa.decimal128(DIGITS):
            continue

        if not may_gain_places:
            result = result.set_column(index, field.with_metadata({_NOTE: b"integer"}), result[index])
        if field.name in declared:
            with suppress(pa.ArrowInvalid):  # a sum may have more digits
                result = result.set_column(index, field.name, result[index].cast(declared[field.name]))

    return result


def noting_numbers(schema: Any, names: Collection[str]) -> Any:
    """Note that the decimals in some columns of a schema are written as JSON numbers, and not as text."""
    for index, field in enumerate(schema):
        if field.name in names:
            schema = schema.set(index, field.with_metadata({_NOTE: b"number"}))

    return schema


def has_numbers(field: Any) -> bool:
    """Return whether a field has the note of `noting_numbers`."""
    return (field.metadata or {}).get(_NOTE) == b"number"


def noting_integers(field: Any, kind: Any) -> Any:
    """A field that DuckDB has exported from a type, with a note if each decimal(38,0) in it was a HUGEINT."""
    are_integers = "HUGEINT" in str(kind) and "DECIMAL(38,0)" not in str(kind)
    return field.with_metadata({_NOTE: b"integer"}) if are_integers else field


def has_integers(field: Any) -> bool:
    """Whether a field has the note of `noting_integers`."""
    return (field.metadata or {}).get(_NOTE) == b"integer"


def read_as(reader: Any, schema: Any) -> Any:
    """A `pyarrow.RecordBatchReader` with the types and notes of a schema."""

    def batches() -> Iterator[Any]:
        for batch in reader:
            pairs = zip(batch.columns, schema.types, strict=True)
            yield pa.record_batch([it if it.type == kind else it.cast(kind) for it, kind in pairs], schema=schema)

    is_same = schema.equals(reader.schema, check_metadata=True)
    return reader if is_same else pa.RecordBatchReader.from_batches(schema, batches())


def sql_type(field: Any) -> str | None:
    """The type of DuckDB that the text of an `arrow_field` is cast to, if any. As text, zoned times sort wrongly."""
    return "timetz" if (field.metadata or {}).get(_NOTE) == b"timetz" else None


def lacks_type(field: Any) -> bool:
    """Whether an `arrow_field`, or a part of it, has only been null."""
    return pa.types.is_null(field.type) or (field.metadata or {}).get(_NOTE) == b"unknown"


def with_distinct_names(kind: Any) -> Any:
    """An Arrow type in which fields whose names differ only in case are numbered, as `id#1` and `ID#2`.

    SQL would give the first of them for either name. None keeps its name, so that a query must choose.
    """
    if pa.types.is_list(kind):
        return pa.list_(with_distinct_names(kind.value_type))
    if not pa.types.is_struct(kind):
        return kind
    totals, seen, fields = Counter(each.name.lower() for each in kind), Counter[str](), []
    for each in kind:
        seen[folded := each.name.lower()] += 1
        name = f"{each.name}#{seen[folded]}" if totals[folded] > 1 else each.name
        fields.append(each.with_name(name).with_type(with_distinct_names(each.type)))
    return pa.struct(fields)


def may_be_rounded(array: Any) -> bool:
    """Whether a double in it is so large that it may have been an integer with more digits."""
    if pa.types.is_struct(array.type):
        return any(map(may_be_rounded, array.flatten()))
    if pa.types.is_list(array.type):
        return may_be_rounded(array.values)
    return pa.types.is_floating(array.type) and (pc.max(pc.abs(array)).as_py() or 0) >= 1 << 53


def is_plain_json(schema: Schema) -> bool:
    """Whether a schema has only types that Arrow's JSON reader can parse."""
    if schema.field_type == "struct":
        return bool(schema.fields) and all(is_plain_json(each.schema) for each in schema.fields)
    if schema.field_type == "array":
        return is_plain_json(schema.value_schema or UNKNOWN)
    return schema.field_type in ("boolean", "int64", "float64", "string") and schema is not DECIMAL_TEXT
