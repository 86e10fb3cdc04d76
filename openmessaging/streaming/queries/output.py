"""A query's result as CSV, JSON Lines, Parquet or the cells of a table. A value is kept, or refused by its column."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import IO, Any

import pyarrow as pa

from openmessaging.connectors.builtin.files.csv.quoting import QUERY_CSV, header, needs_signing
from openmessaging.connectors.builtin.files.text import encode_lines
from openmessaging.model.errors import bad_argument
from openmessaging.records.arrow import with_leaves
from openmessaging.records.digits import Number
from openmessaging.streaming.columns import has_numbers
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

_Fraction = Callable[[str], Any]
"""Makes the value of a fractional decimal from its digits."""
_ROWS = 5_000
"""The rows that are Python values at one time."""
_INFINITIES = {bits: {(1 << bits - 1) - 1: "infinity", 1 - (1 << bits - 1): "-infinity"} for bits in (32, 64)}
"""The numbers that stand for them in DuckDB's dates and timestamps."""


def write(schema: Any, batches: Iterable[Any], suffix: str, file: IO[bytes]) -> int:
    """Write a result as `.csv`, `.jsonl` or `.parquet`, and count its rows.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    count, names = 0, schema.names
    if suffix != ".csv" and (twice := [name for name in names if names.count(name) > 1]):
        raise bad_argument(f"two columns are named {twice[0]}", next_step="Rename one with AS", field="query")
    if suffix == ".parquet":
        return _write_parquet(schema, batches, file)
    parts = (batch.slice(start, _ROWS) for batch in batches for start in range(0, len(batch), _ROWS))
    if suffix == ".csv":
        return _write_csv(names, parts, file)
    for part in parts:
        rows = zip(*_each(part, _values), strict=True)
        file.write(encode_lines((dict(zip(names, row, strict=True)) for row in rows), as_json=True))
        count += len(part)
    return count


def shown_rows(schema: Any, batches: Iterable[Any], limit: int) -> list[list[str]]:
    """The first rows as text, with numbers aligned and not rounded.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    rows: list[list[str]] = []
    for batch in batches:
        rows += [list(map(_shown, row)) for row in zip(*_each(batch[: limit - len(rows)], _values), strict=True)]
        if len(rows) == limit:
            break
    for at, field in enumerate(schema):
        if pa.types.is_integer(field.type) or pa.types.is_floating(field.type) or pa.types.is_decimal(field.type):
            width = max([len(field.name), *(len(row[at]) for row in rows)])
            for row in rows:
                row[at] = row[at].rjust(width)
    return rows


def _each(batch: Any, convert: Callable[[Any, _Fraction], Any]) -> list[Any]:
    columns = []
    for field, column in zip(batch.schema, batch.columns, strict=True):
        with _refusing(field):
            columns.append(convert(column, Number if has_numbers(field) else str))
    return columns


@contextmanager
def _refusing(field: Any) -> Iterator[None]:
    try:
        yield
    except (OverflowError, ValueError, pa.ArrowException) as cause:
        text = f"the column {field.name} cannot be written in this format: {cause}"
        raise bad_argument(text, next_step="Cast it to varchar", field="query") from None


def _shown(value: Any) -> str:
    return _json(value) if isinstance(value, dict | list) else "" if value is None else str(value)


def _json(value: Any) -> str:
    return encode_lines([value], as_json=True).decode().removesuffix("\n")


def _write_csv(names: list[str], parts: Iterable[Any], file: IO[bytes]) -> int:
    count, is_told = 0, False
    plain, signed = header(names, signed=False), header(names, signed=True)
    for part in parts:
        columns = _each(part, _csv_cells)
        pairs = () if is_told else zip(names, columns, strict=True)
        doubtful = [name for name, cells in pairs if "," in "".join(cells) and any(map(needs_signing, set(cells)))]
        if doubtful and (count or signed == plain):
            text = "%s has text that looks like a number or a date. To keep it, read the CSV with {verbatim: true}"
            _log.warning(text, doubtful[0])
        if not count:
            file.write(_csv_lines([signed if doubtful else plain]))
        file.write(_csv_lines(zip(*columns, strict=True)))
        count, is_told = count + len(part), is_told or bool(doubtful)
    if not count:
        file.write(_csv_lines([plain]))
    return count


def _csv_lines(rows: Iterable[Iterable[str]]) -> bytes:
    return "".join(",".join(row) + "\n" for row in rows).encode()


def _csv_cells(column: Any, fraction: _Fraction) -> list[str]:
    values, kind = _values(column, fraction), column.type
    if pa.types.is_primitive(kind) or pa.types.is_decimal(kind):  # numbers, times and truth values need no quotes
        return list(map(_shown, values))
    return [str(value) if isinstance(value, bool | datetime) else QUERY_CSV.cell(value) for value in values]


def _values(column: Any, fraction: _Fraction = str) -> list[Any]:
    """A column as Python values, with text for those that Python or JSON lacks."""
    kind = column.type
    if pa.types.is_nested(kind):
        return _nested(column, fraction)
    if getattr(kind, "unit", None) == "ns":  # Python's times end at microseconds
        column = column.cast(pa.string())
    try:
        values: list[Any] = column.to_pylist()
    except OverflowError:
        return list(map(_distant, column))
    if pa.types.is_decimal(kind):  # DuckDB's sums of integers are decimals
        return [None if each is None else fraction(f"{each:f}") if kind.scale else int(each) for each in values]
    if pa.types.is_interval(kind):
        return [each and f"P{each.months}M{each.days}DT{Decimal(f'{each.nanoseconds}e-9'):.6f}S" for each in values]
    return values


def _distant(moment: Any) -> Any:
    try:
        return _INFINITIES[moment.type.bit_width].get(moment.value) or moment.as_py()
    except OverflowError:
        raise ValueError("it has a day outside the years 1 to 9999") from None


def _nested(column: Any, fraction: _Fraction) -> list[Any]:
    values_of = partial(_values, fraction=fraction)
    kind = column.type
    if pa.types.is_union(kind):  # DuckDB leaves all members null but one
        members = zip(*(values_of(column.field(at)) for at in range(kind.num_fields)), strict=True)
        return [next((each for each in row if each is not None), None) for row in members]
    if pa.types.is_struct(kind):
        names, rows = kind.names, zip(column.is_valid().to_pylist(), *map(values_of, column.flatten()), strict=True)
        return [dict(zip(names, row, strict=True)) if is_valid else None for is_valid, *row in rows]
    build: Any = list
    if pa.types.is_map(kind):
        column, build = column.cast(pa.list_(kind.field(0))), dict
        keys, values = map(values_of, column.flatten().flatten())
        items = list(zip((key if type(key) is str else _json(key).strip('"') for key in keys), values, strict=True))
    else:
        items = values_of(column.flatten())
    end = 0
    return [
        None if size is None else build(items[end : (end := end + size)]) for size in column.value_lengths().to_pylist()
    ]


def _write_parquet(schema: Any, batches: Iterable[Any], file: IO[bytes]) -> int:
    import pyarrow.parquet as pq

    count, fields = 0, []
    for field in schema:
        with _refusing(field):
            fields.append(field.with_type(with_leaves(field.type, _stored_type)))
            pq.ParquetWriter(pa.MockOutputStream(), pa.schema(fields[-1:])).close()
    with pq.ParquetWriter(file, pa.schema(fields)) as writer:
        for batch in batches:
            writer.write_batch(pa.record_batch(_each(batch, lambda column, _: _stored(column)), schema=writer.schema))
            count += len(batch)
    return count


def _stored_type(kind: Any) -> Any:
    """Arrow writes no intervals to Parquet, and readers round or refuse a decimal of more than 38 digits."""
    if pa.types.is_interval(kind):
        return pa.string()
    return pa.decimal128(38, kind.scale) if pa.types.is_decimal256(kind) else kind


def _stored(column: Any) -> Any:
    kind = with_leaves(column.type, _stored_type)
    if kind != column.type:
        column = pa.array(_values(column), kind) if pa.types.is_interval(column.type) else column.cast(kind)
    if "decimal" in str(kind):
        column.validate(full=True)  # a hugeint has up to 39 digits, in a type of 38
    return column
