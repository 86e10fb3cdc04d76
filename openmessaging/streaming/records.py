"""The rows of a table as the records of messages: a JSON body, a key and properties.

Where the values of a row do not tell the types of its columns, a property has their schema.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from openmessaging.connectors.converters import base
from openmessaging.connectors.converters.base import SCHEMA, TYPES
from openmessaging.model.arguments.conversion import WRONG, as_key
from openmessaging.model.errors import OMSRuntimeException, bad_argument, bad_format
from openmessaging.model.message import Record
from openmessaging.records.arrow import from_arrow, in_microseconds, native, to_values, with_leaves
from openmessaging.records.digits import Number, as_number
from openmessaging.records.inference import INTEGER_BITS
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.schema_text import write_schema
from openmessaging.records.typed_json import as_text, dumps
from openmessaging.records.widening import DIGITS
from openmessaging.schemas.framing import ID_PROPERTIES
from openmessaging.streaming.bodies import BODY
from openmessaging.streaming.columns import has_integers, has_numbers, noting_integers, read_as
from openmessaging.streaming.fitting import parts_of
from openmessaging.streaming.rows import MESSAGE_COLUMNS, OPERATION, PROPERTIES

_OF_THE_OLD_BODY = (SCHEMA, TYPES, *ID_PROPERTIES)
_PLAIN = (pa.null(), pa.bool_(), pa.string(), pa.large_string(), pa.string_view())
_BINARY = (pa.binary(), pa.large_binary(), pa.binary_view())
_UNWRITABLE = (ValueError, TypeError, KeyError, OverflowError)
_TOLD_BY_VALUES = ("boolean", "int64", "float64", "string", "bytes", "date", "time", "datetime", "timestamp", "uuid")
_WHOLE = pa.decimal128(DIGITS, 0)
"""What DuckDB gives for a sum of integers, and also for decimals without places."""
_WIDE = dict.fromkeys(INTEGER_BITS, FieldType.INT64) | {FieldType.FLOAT32: FieldType.FLOAT64}
"""Numbers are sent as 64 bits. With fewer, a query's arithmetic and a sink's column would overflow."""
_MOST_SCHEMA_BYTES = 8 << 10
"""The longest schema that is sent. Systems limit the properties of a message, RocketMQ to 32 KiB."""
_MOST_TIMED = 32
"""The most columns of times and decimals that are written in bulk. With more, `dumps` describes all values as one."""
_NEEDS_ESCAPE = re.compile(r'["\\\x00-\x1f]')
"""The names that msgspec refuses for the fields of a class."""
_IsGuess = Callable[[Any], bool]
_encode = msgspec.json.Encoder(decimal_format="number").encode


def opened(table: Any) -> Any:
    """A `pyarrow.RecordBatchReader` of any kind of table. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    step = "Give a data frame or an Arrow table, such as pyarrow.Table.from_pylist(rows)"
    if not hasattr(table, "__arrow_c_stream__"):
        raise bad_argument(f"table: a {type(table).__name__} is not a table", next_step=step, field="table")
    try:
        if hasattr(type(table), "reset_index"):  # pandas: an index is a column if it has a name, whatever its values
            named = [name for name in table.index.names if name is not None and name not in table]
            table = (table.reset_index(named) if named else table).reset_index(drop=True)
        reader = pa.RecordBatchReader.from_stream(table)
        if type(table).__name__ == "DuckDBPyRelation":
            return read_as(reader, pa.schema(map(noting_integers, reader.schema, table.types, strict=False)))
        return reader
    except (ValueError, TypeError, pa.ArrowException) as cause:
        raise bad_argument(f"table: Arrow cannot read it: {cause}", next_step=step, field="table") from None


def check_columns(schema: Any, key: str | None = None) -> None:
    """Check that rows of a `pyarrow.Schema` can be sent. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    names = schema.names
    for field in schema:
        if _is_span(field.type):
            text = f"the column {field.name} is {field.type}, which JSON cannot hold"
            raise bad_argument(text, next_step="Cast it to text or to a number", field="table")
        if _is_variant(field):
            text = f"the column {field.name} holds a variant, in Spark's own encoding"
            raise bad_argument(text, next_step="Convert it with to_json, or cast it to a struct", field="table")
    if key is not None and key not in names:
        raise bad_argument(f"key: no column is named {key!r}", next_step=f"There are: {', '.join(names)}", field="key")
    if twice := [name for name in names if names.count(name) > 1]:
        raise bad_argument(f"two columns are named {twice[0]!r}", next_step="Rename one", field="table")


def records_of(
    table: Any,
    key: str,
    *,
    decimals_as_numbers: bool = False,
    is_guess: _IsGuess = pa.types.is_string,
    is_open: bool = True,
) -> list[Record]:
    """The records of an Arrow table or batch that has passed `check_columns`. The column `key` need not exist.

    `is_guess` tells the types that may be mere stand-ins if they have no value, as text is in a scan.
    `is_open` says that decimals of 38 digits may have more places in later tables, as those of a query may.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`) for a value that JSON cannot hold.
    """
    try:
        return _records(table, key, decimals_as_numbers, is_guess, is_open)
    except _UNWRITABLE as cause:
        named = _blamed(
            table.schema.names, lambda name: _records(table.select([name]), key, False, is_guess, is_open), cause
        )
        raise not_json(named, "Cast that column") from named


def record_of(row: Mapping[str, Any], key: str, integers: Mapping[str, Any] | None = None) -> Record:
    """The record of one row, whose values may be those of NumPy, pandas or Arrow. Raises as `records_of`.

    `integers` has the types of `wide_integers`, which the row's decimals of the same names keep if they fit.
    """
    try:
        return _record(row, key, integers or {})
    except _UNWRITABLE as cause:
        named = _blamed(row, lambda name: _record({name: row[name]}, key, {}), cause)
        raise not_json(named, "Convert that value") from named


def _blamed(names: Iterable[str], write: Callable[[str], object], cause: Exception) -> Exception:
    """The error of the first field that cannot be written alone, with its name."""
    for name in names:
        try:
            write(name)
        except _UNWRITABLE as own:
            return ValueError(f"{name}: {own}")
    return cause


def _record(given: Mapping[str, Any], key: str, integers: Mapping[str, Any]) -> Record:
    row = native(dict(given))
    body, types = dumps({name: value for name, value in row.items() if name not in MESSAGE_COLUMNS})

    fields = tuple(Field(name, from_arrow(kind)) for name, kind in integers.items() if _fits(row.get(name), kind))
    schema = write_schema(Schema(FieldType.STRUCT, fields)) if fields else None
    return Record(body, _key(row.get(key)), _properties(_named(row.get(PROPERTIES)), types, schema))


def _fits(value: Any, whole: Any) -> bool:
    """Return whether a value is a decimal without places that an Arrow decimal type holds."""
    return isinstance(value, Decimal) and value.as_tuple().exponent == 0 and value.adjusted() < whole.precision


def _records(table: Any, key: str, decimals_as_numbers: bool, is_guess: _IsGuess, is_open: bool) -> list[Record]:
    """Return a record for each row of a table. `records_of` explains the arguments."""
    exact = {each.name for each in table.schema if not is_open or has_integers(each)}
    columns = _simplified_columns(table, exact)

    keys = _cells(columns.get(key), _key, len(table))
    own_properties = _cells(columns.get(PROPERTIES), _named, len(table))
    fields = _body_fields(columns, own_properties)

    has_raw_bodies = [*fields] == [BODY] and fields[BODY].type in _BINARY
    if has_raw_bodies:
        return list(map(Record, [each or b"" for each in to_values(fields[BODY])], keys, own_properties, strict=False))

    unquoted = {each.name for each in table.schema if decimals_as_numbers or has_numbers(each)}
    integers = {name for name, column in fields.items() if name in exact and column.type == _WHOLE}
    numbers = [name for name in fields if name in unquoted or name in integers]
    bodies, types = _bodies(fields, len(table), numbers)

    typed_fields = tuple(
        Field(name, _as_sent(from_arrow(column.type), name in unquoted, is_open and name not in integers))
        for name, column in fields.items()
        if _has_type(column, is_guess)
    )
    schemas = _schemas(Schema(FieldType.STRUCT, typed_fields), bodies, _may_have_gaps(fields))
    return list(map(Record, bodies, keys, _all_properties(own_properties, types, schemas), strict=False))


def _simplified_columns(table: Any, exact: set[str]) -> dict[str, Any]:
    named = zip(table.schema.names, table.columns, strict=True)
    return {name: _simplified(column, name in exact) for name, column in named}


def _cells(column: Any, convert: Callable[[Any], Any], count: int) -> list[Any]:
    """Return the converted values of a column, or None for each row if the table lacks the column."""
    if column is None:
        return [None] * count
    return list(map(convert, to_values(column)))


def _body_fields(columns: dict[str, Any], own_properties: list[Any]) -> dict[str, Any]:
    """Return the columns that go into the bodies of the messages."""
    fields = {name: column for name, column in columns.items() if name not in MESSAGE_COLUMNS}

    # A copy of captured changes already has the operation in its properties.
    if OPERATION in fields and PROPERTIES in columns:
        operations = [(each or {}).get(base.OPERATION) for each in own_properties]
        if to_values(fields[OPERATION]) == operations:
            del fields[OPERATION]

    return fields


def _may_have_gaps(fields: dict[str, Any]) -> bool:
    """Return whether some body may have a null or an empty list, which does not show its type."""
    return any(column.null_count or column.type.num_fields for column in fields.values())


def _all_properties(
    own_properties: list[Any], types: list[str | None], schemas: list[str | None]
) -> list[dict[str, Any] | None]:
    """Return the properties of each message. Rows without properties of their own share one dict."""
    shared = {each: _properties(None, *each) for each in set(zip(types, schemas, strict=True))}
    if len(shared) == 1 and not any(own_properties):
        return [*shared.values()] * len(own_properties)

    pairs = zip(types, schemas, strict=True)
    return [_properties(own, *pair) if own else shared[pair] for own, pair in zip(own_properties, pairs, strict=True)]


def _schemas(schema: Schema, bodies: list[bytes], may_have_gaps: bool) -> list[str | None]:
    """For each body the text of the schema, or None if it tells as much."""
    text = write_schema(schema)
    if len(text) > _MOST_SCHEMA_BYTES or not schema.fields:
        return [None] * len(bodies)
    if not _is_told_by_values(schema):
        return [text] * len(bodies)
    if not may_have_gaps:
        return [None] * len(bodies)
    return [text if b"null" in each or b"[]" in each else None for each in bodies]


def _has_type(column: Any, is_guess: _IsGuess) -> bool:
    kind = column.type
    if pa.types.is_struct(kind):
        return all(_has_type(each, is_guess) for each in column.flatten())
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return _has_type(pc.list_flatten(column), is_guess)
    if any(each.field_type in ("map", "json") for each in parts_of(from_arrow(kind))):
        return False  # readers take an object for a struct. The type of nulls counts as JSON too
    return column.null_count < len(column) or not is_guess(kind)


def _is_told_by_values(schema: Schema) -> bool:
    if schema.field_type == "struct":
        return all(_is_told_by_values(each.schema) for each in schema.fields)
    if schema.field_type == "array" and schema.value_schema:
        return _is_told_by_values(schema.value_schema)
    return schema.field_type in _TOLD_BY_VALUES and not schema.parameters


def _as_sent(schema: Schema, decimals_as_numbers: bool, is_open: bool) -> Schema:
    """A schema with the types that its numbers have in a message."""
    if schema.field_type == "decimal":
        scale = schema.parameters["scale"]
        if is_open and schema.parameters["precision"] == str(DIGITS):
            schema = replace(schema, parameters={"scale": scale})  # a sink then makes a column for any places
        elif scale == "0":
            return schema
        return as_number(schema) if decimals_as_numbers else schema
    return replace(
        schema,
        field_type=_WIDE.get(schema.field_type, schema.field_type),
        fields=tuple(Field(each.name, _as_sent(each.schema, decimals_as_numbers, is_open)) for each in schema.fields),
        value_schema=schema.value_schema and _as_sent(schema.value_schema, decimals_as_numbers, is_open),
    )


def not_json(cause: object, next_step: str) -> OMSRuntimeException:
    """The error for a row that cannot be written."""
    return bad_format("table", f"a row cannot be written as JSON: {cause}", next_step=next_step)


def _bodies(fields: dict[str, Any], count: int, numbers: list[str]) -> tuple[list[bytes], list[str | None]]:
    """The JSON of each row, and the description of its types if it needs one. Decimals in `numbers` get no quotes.

    Columns of times are written once for each distinct value. Only other columns that JSON has no type for make it
    necessary to look at each row.
    """
    if not fields:
        return [b"{}"] * count, [None] * count

    timed = [name for name, each in fields.items() if pa.types.is_temporal(each.type)]
    exact = [name for name in numbers if pa.types.is_decimal(fields[name].type)]
    are_plain = all(name in timed or name in exact or _is_plain(each) for name, each in fields.items())
    if not are_plain or len(timed + exact) > _MOST_TIMED or any(map(_NEEDS_ESCAPE.search, fields)):
        return _bodies_by_row(fields, numbers)
    return _bodies_by_column(fields, count, timed, exact)


def _bodies_by_row(fields: dict[str, Any], numbers: list[str]) -> tuple[list[bytes], list[str | None]]:
    rows = [dict(zip(fields, each, strict=True)) for each in zip(*map(to_values, fields.values()), strict=True)]
    written = [dumps(row | {name: _as_number(row[name]) for name in numbers}) for row in rows]
    return [body for body, _ in written], [types for _, types in written]


def _bodies_by_column(
    fields: dict[str, Any], count: int, timed: list[str], exact: list[str]
) -> tuple[list[bytes], list[str | None]]:
    """Write rows that all have the same types, which one sample row describes."""
    cells = []
    sample: dict[str, Any] = {name: Number("0.0") for name in exact if fields[name].type.scale}
    for name, column in fields.items():
        if name not in timed:
            cells.append(to_values(column))
            continue

        distinct = pc.unique(column)
        sample[name] = next(iter(distinct.drop_null()[:1].to_pylist()), None)
        texts = _texts(distinct)
        cells.append([texts[at] for at in pc.index_in(column, distinct).to_pylist()])

    bodies = list(map(_encode, map(_row_class(tuple(fields)), *cells, strict=False)))
    _, types = dumps(sample)
    return bodies, [types] * count


def _texts(times: Any) -> list[Any]:
    """Times as `dumps` writes them. Arrow is much faster, which counts where each row has its own."""
    if not pa.types.is_timestamp(times.type) or times.type.tz != "UTC":
        return [msgspec.Raw(dumps(each)[0]) for each in times.to_pylist()]
    pc.min_max(times).as_py()  # raises for a year that Python does not have
    texts = pc.replace_substring(times.cast(pa.timestamp("us")).cast(pa.string()), " ", "T")
    return to_values(pc.binary_join_element_wise(pc.replace_substring(texts, ".000000", ""), "+00:00", ""))


@lru_cache(64)
def _row_class(names: tuple[str, ...]) -> Any:
    """A class whose instances are written as objects with these fields, faster than dicts are."""
    renamed = {f"field_{at}": name for at, name in enumerate(names)}
    return msgspec.defstruct("Row", list(renamed), rename=renamed, gc=False)


def _as_number(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _as_number(each) for key, each in value.items()}
    if isinstance(value, list):
        return list(map(_as_number, value))
    if isinstance(value, Decimal):
        return int(value) if value.as_tuple().exponent == 0 else Number(str(value))
    return value


def _is_plain(column: Any) -> bool:
    """Whether JSON has a type for all values of a column."""
    kind = column.type
    if pa.types.is_struct(kind):
        return all(_is_plain(each) for each in column.flatten())
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return _is_plain(pc.list_flatten(column))
    if kind in (pa.float32(), pa.float64()):
        return pc.all(pc.is_finite(column)).as_py() is not False
    return pa.types.is_integer(kind) or kind in _PLAIN


def _is_span(kind: Any) -> bool:
    """Whether it is, or contains, a length of time or a period of pandas."""
    is_period = getattr(kind, "extension_name", "") == "pandas.period"
    if pa.types.is_duration(kind) or pa.types.is_interval(kind) or is_period:
        return True
    return any(_is_span(kind.field(at).type) for at in range(kind.num_fields))


def _is_variant(field: Any) -> bool:
    """Whether it is, or contains, a variant, which Spark passes as a struct with a marked field."""
    parts = map(field.type.field, range(field.type.num_fields))
    return b"variant" in (field.metadata or ()) or any(map(_is_variant, parts))


def _simplified(column: Any, is_whole_integer: bool) -> Any:
    """A column in microseconds, text for JSON, and 64 bits if they hold it. Raises ValueError for a finer time."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    plain = with_leaves(column.type, lambda leaf: leaf.storage_type if isinstance(leaf, pa.JsonType) else leaf)
    if (coarse := in_microseconds(plain)) != column.type:
        column = column.cast(coarse)
    integers = (pa.uint64(), _WHOLE) if is_whole_integer else (pa.uint64(),)
    with suppress(pa.ArrowInvalid):
        if (narrow := with_leaves(coarse, lambda leaf: pa.int64() if leaf in integers else leaf)) != coarse:
            return column.cast(narrow)
    return column


def _key(value: Any) -> str | None:
    """The key that a producer makes of a value, or else its JSON. None for a null or empty one."""
    if value is None or type(value) is str:
        return value or None
    key = as_key(value)
    return (as_text(value) if key is WRONG else key) or None


def _named(cell: Any) -> dict[str, Any] | None:
    """The values in a cell of `_properties` that are not null, by name. Raises ValueError.

    Polars has a map as a list of structs, as Spark has Kafka's headers, and pandas as a list of pairs.
    """
    if not cell:
        return None
    try:
        if isinstance(cell, list):
            cell = dict((each["key"], each["value"]) if isinstance(each, dict) else each for each in cell)
        return {name: value for name, value in cell.items() if value is not None} or None
    except (*_UNWRITABLE, AttributeError):
        raise ValueError(f"{PROPERTIES} is not a map") from None


def _properties(given: dict[str, Any] | None, types: str | None, schema: str | None) -> dict[str, Any] | None:
    properties = {name: value for name, value in (given or {}).items() if name not in _OF_THE_OLD_BODY}
    return properties | {name: text for name, text in ((TYPES, types), (SCHEMA, schema)) if text} or None
