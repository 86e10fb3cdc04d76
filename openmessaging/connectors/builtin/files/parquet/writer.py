"""The writing of Parquet files: records as Arrow tables, whose columns widen as the records ask for."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq

from openmessaging.connectors.builtin.files.formats import Compression
from openmessaging.records import arrow
from openmessaging.records.arrow import Unfit, from_arrow, to_array, to_arrow, without_times
from openmessaging.records.digits import keeps_digits, stored_as
from openmessaging.records.inference import PLAIN, UNKNOWN, fields_of, has_text_keys, with_fields, with_items
from openmessaging.records.record import FieldType, Schema
from openmessaging.records.widening import Conflict, infer_rows, widen
from openmessaging.system.logs import get_logger

_warn = lru_cache(256)(get_logger(__name__).warning)
"""Logs each warning once."""


def to_table(runs: Iterable[tuple[Schema | None, list[dict[str, Any]]]], earlier: Any = None) -> Any:
    """One table of runs of rows, with the fields of the rows, their schemas and an earlier table. Raises ValueError."""
    before = pa.struct(earlier or ())
    columns, rows = from_arrow(before), []
    by_schema: dict[int, tuple[Schema, list[dict[str, Any]]]] = {}
    for schema, run in runs:
        named = [each if has_text_keys(each) else {str(key): each[key] for key in each} for each in run]
        by_schema.setdefault(id(schema), (schema or UNKNOWN, []))[1].extend(named)
        rows += named
    with _explained():
        columns = infer_rows(rows, columns, [_declared(*each) for each in by_schema.values()])
        arrays = {
            name: to_array([row.get(name) for row in rows], column, (name,), stored=True)
            for name, column in (fields_of(columns) or {"value": UNKNOWN}).items()
        }
        _warn_of_empty(columns, ())
        table = pa.table(arrays)
        return _conformed(table, _for_readers(pa.struct(table.schema), before))


def _declared(schema: Schema, values: list[Any]) -> Schema:
    """What a writer's schema says of a column. JSON without a value may only mean that its type was not known."""
    if schema.fields:
        rows = [each for each in values if isinstance(each, dict)]
        parts = fields_of(schema).items()
        return with_fields(schema, {name: _declared(part, [row.get(name) for row in rows]) for name, part in parts})
    if schema.field_type == "array" and schema.value_schema:
        items = [item for each in values if isinstance(each, list | tuple) for item in each]
        return with_items(schema, _declared(schema.value_schema, items))
    if keeps_digits(schema) and stored_as(schema) is schema:
        return PLAIN[FieldType.DECIMAL]
    return UNKNOWN if schema.field_type == "json" and all(each is None for each in values) else schema


def _warn_of_empty(schema: Schema, path: tuple[str, ...]) -> None:
    if path and schema.field_type == "struct" and not schema.fields:
        _warn(
            f"The column {'.'.join(path)} has only empty objects, which Parquet cannot store. They are written as null"
        )
    for name, part in fields_of(schema).items() if schema.fields else ():
        _warn_of_empty(part, (*path, name))
    if schema.value_schema:
        _warn_of_empty(schema.value_schema, path)


def _for_readers(kind: Any, earlier: Any) -> Any:
    """An Arrow type with text for UUIDs and times of day, which Spark lacks, unless a folder has begun without."""
    if earlier == pa.uuid() or pa.types.is_time(earlier):
        return earlier
    if kind.id != earlier.id or not kind.num_fields:
        return without_times(kind)
    if pa.types.is_struct(kind):
        old = {each.name: each.type for each in earlier}
        return pa.struct([each.with_type(_for_readers(each.type, old.get(each.name, pa.null()))) for each in kind])
    items = _for_readers(kind.field(0).type, earlier.field(0).type)
    return pa.map_(*items) if pa.types.is_map(kind) else pa.list_(items)


def _conformed(table: Any, row: Any) -> Any:
    present, nothing = dict(zip(table.column_names, table.columns, strict=True)), pa.nulls(len(table))
    return pa.table(
        {each.name: arrow.widened(present.get(each.name, nothing), each.type, (each.name,)) for each in row}
    )


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except (Conflict, Unfit) as cause:
        raise ValueError(f"The column {cause}. Give it one type with a `cast` transform") from None


def schema_of(file: IO[bytes]) -> Any:
    """The Arrow schema of a file."""
    return pq.read_schema(file)


def widened(file: IO[bytes], schema: Any) -> Any:
    """The table of a file, with the columns of a schema as well as its own."""
    table = pq.ParquetFile(file, pre_buffer=False).read(use_threads=False)
    with _explained():
        columns = widen(from_arrow(pa.struct(schema)), from_arrow(pa.struct(table.schema)))
        return _conformed(table, _for_readers(to_arrow(columns, stored=True), pa.struct(schema)))


def encode_parquet(table: Any, compression: Compression | None) -> bytes:
    """The file of a table."""
    buffer = pa.BufferOutputStream()
    pq.write_table(table, buffer, compression=compression or "snappy")
    return bytes(buffer.getvalue())
