"""The columns of one table of a dlt destination: their types from the records' schema, and the values that fit them.

Left to itself, dlt guesses types from first values, rounds what does not fit, keeps one of two fields whose names it
normalizes alike, and takes some private-use characters at the start of a text for the marks of its own types.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any

from dlt.common.data_types import coerce_value, py_type_to_sc_type
from dlt.common.json import custom_encode, custom_pua_decode, custom_pua_remove

from openmessaging.connectors.builtin.sql.faults import TableFault, is_table_row, refusal
from openmessaging.connectors.builtin.sql.fit import fit
from openmessaging.connectors.builtin.sql.values import Convert, Row, as_text
from openmessaging.records.digits import with_floats
from openmessaging.records.lossless import REFUSALS
from openmessaging.records.record import FieldType, Record, Schema

Column = dict[str, Any]
"""A column in dlt's schema."""
START_ANEW = "Set another `dataset`, and copy the tables again with `oms connect recopy`"

_MOST_DIGITS = 38
_TYPES: dict[FieldType, Column] = {
    **{FieldType(f"int{bits}"): {"data_type": "bigint"} for bits in (8, 16, 32, 64)},
    FieldType.FLOAT32: {"data_type": "double"},
    FieldType.FLOAT64: {"data_type": "double"},
    FieldType.BOOLEAN: {"data_type": "bool"},
    FieldType.STRING: {"data_type": "text"},
    FieldType.UUID: {"data_type": "text"},
    FieldType.BYTES: {"data_type": "binary"},
    FieldType.DATE: {"data_type": "date"},
    FieldType.TIME: {"data_type": "time"},
    FieldType.DATETIME: {"data_type": "timestamp", "timezone": False},
    FieldType.TIMESTAMP: {"data_type": "timestamp"},
}
_AS_POSTGRES = {"bool": "boolean", "binary": "bytea", "timestamp": "timestamp with time zone"}
"""dlt's types that PostgreSQL has under another name."""
_NUMBERS = ("bigint", "double", "decimal", "bool")
_MARKED = (
    "dlt would treat U+{:04X} as a type marker. To load such text, set DLT_JSON_TYPED_PUA_START=0xfdd0 in the "
    "environment"
)


class Table:
    """One table during one load.

    Args:
        name: the table's normalized name.
        tables: the tables that dlt's schema has so far.
        naming: dlt's naming convention.
        capabilities: those of the destination.
    """

    def __init__(self, name: str, tables: Mapping[str, Any], naming: Any, capabilities: Any) -> None:
        self.name = name
        self.new: dict[str, Column] = {}
        """The columns to create."""
        self.existing: dict[str, Column] = {
            name: column for name, column in tables.get(name, {}).get("columns", {}).items() if column.get("data_type")
        }
        self.has_data = bool(tables.get(name, {}).get("x-normalizer", {}).get("seen-data"))
        """Whether a row has ever been loaded. Until then, dlt may know the columns, but has created no table."""
        self.file_format: Any = None
        """The format that the rows need, if not the destination's usual one."""
        self.table_format: str | None = capabilities.preferred_table_format
        """`delta` or `iceberg` for a table in a lake."""
        self._is_duckdb = capabilities.sqlglot_dialect == "duckdb"
        self._tables, self._naming = tables, naming
        self._format = capabilities.preferred_loader_file_format or ""
        self._decimal = capabilities.decimal_precision or (_MOST_DIGITS, 9)
        self._schemas: dict[int, dict[str, Schema]] = {}
        self._names: dict[tuple[str, ...], list[str]] = {}

    def column_name(self, field: str) -> str:
        """The name that dlt gives to a field."""
        return str(self._naming.normalize_path(field)) if field.strip() else "_empty"

    def row(self, record: Record, data: Row) -> Row:
        """Some data of a record as dlt is to get it. Raises ValueError or TableFault for what would be changed."""
        if (declared := self._schemas.get(id(record.schema))) is None:
            parts = (part for schema in (record.key_schema, record.schema) if schema for part in schema.fields)
            declared = self._schemas[id(record.schema)] = {part.name: part.schema for part in parts}
        row: Row = {}
        for (field, value), name in zip(data.items(), self._column_names(record, data), strict=True):
            column, schema = self.existing.get(name) or self.new.get(name), declared.get(field)
            if column is None and schema and (column := self._new_column(name, schema, record)):
                self.new[name] = column
            try:
                if value is None:
                    row[field] = None
                elif schema and column and not self._was_guessed(name, column, schema):
                    row[field] = self._fitted(column, value)
                else:
                    row[field] = self._inferred(record, column, with_floats(value))
            except REFUSALS as cause:
                raise self._misfit(record, name, schema, value, cause) from None
        return row

    def stored_key(self, values: Row) -> Row | None:
        """Convert the values of a key to the types of their columns. Returns None if no stored row can have them."""
        try:
            return {name: self._fitted(self.existing[self.column_name(name)], each) for name, each in values.items()}
        except (KeyError, *REFUSALS):
            return None

    def _column_names(self, record: Record, data: Row) -> list[str]:
        if (names := self._names.get(fields := tuple(data))) is None:
            seen: dict[str, str] = {}
            for field in fields:
                if (other := seen.setdefault(name := self.column_name(str(field)), field)) != field:
                    reason = f"The fields {other!r} and {field!r} would share the column {name} of {self.name}"
                    raise refusal(record, f"{reason}. Rename one with a transform")
            names = self._names[fields] = list(seen)
        return names

    def _new_column(self, name: str, schema: Schema, record: Record) -> Column | None:
        """The column for a field; None for nested data that dlt spreads over columns and tables."""
        if schema.field_type is FieldType.DECIMAL:
            precision = int(schema.parameters.get("precision", _MOST_DIGITS))
            scale = int(schema.parameters.get("scale", 18))
            if "precision" not in schema.parameters:  # later values may have more places; dlt itself would give 9
                scale = max(scale, 9)
            # With all digits, so that the source's column may grow.
            decimal = {"data_type": "decimal", "precision": _MOST_DIGITS, "scale": scale}
            return decimal if 0 <= scale <= precision <= _MOST_DIGITS else {"data_type": "text"}
        if schema.field_type in _TYPES:
            return dict(_TYPES[schema.field_type])
        if not is_table_row(record) or f"{self.name}__{name}" in self._tables:
            return None
        return None if any(other.startswith(f"{name}__") for other in self.existing) else {"data_type": "json"}

    def _was_guessed(self, name: str, column: Column, schema: Schema) -> bool:
        """Whether dlt chose a column's type without the schema, and has its own place for the values that differ."""
        if schema.field_type is FieldType.STRING:
            return bool(column["data_type"] == "timestamp") and f"{name}__v_text" in self.existing
        return schema.field_type not in (*_TYPES, FieldType.DECIMAL) and column["data_type"] != "json"

    def _fitted(self, column: Column, value: Any) -> Any:
        kind = column["data_type"]
        if kind == "json":
            return self._document(with_floats(value))
        if kind in ("decimal", "wei"):
            precision, scale = column.get("precision", self._decimal[0]), column.get("scale", self._decimal[1])
            kind = f"numeric({precision},{scale})"
        elif kind == "timestamp" and isinstance(value, datetime):
            return value
        value = _fit(kind)(value)
        value = float(value) if kind == "double" else value
        if isinstance(value, float | Decimal) and not math.isfinite(value):
            raise ValueError("dlt loads only finite numbers")
        if self._is_duckdb and isinstance(value, Decimal) and value and "E" in str(value):
            self.file_format = "parquet"  # in an INSERT, DuckDB reads a number with an exponent as a float
        self._check_text(value)
        return value

    def _document(self, value: Any) -> Any:
        """A value for a JSON column. dlt parses text for one, and most formats then take a string for JSON again."""
        is_nested, takes_text = isinstance(value, dict | list), "jsonl" not in self._format
        harm = None
        for item in _leaves(value):
            if isinstance(item, str):
                if is_nested and custom_pua_remove(item) is not item:
                    harm = _MARKED.format(ord(item[0]))
            elif isinstance(item, int):
                if not -(1 << 63) <= item < 1 << 64:
                    harm = "dlt loads no integer beyond 64 bits into this destination. Make it a string at the source"
            elif isinstance(item, float) and not math.isfinite(item):
                raise ValueError("dlt loads only finite numbers")
        if harm and not takes_text:
            raise ValueError(harm)
        if is_nested and not harm:
            return value
        text = json.dumps(value, default=custom_encode if is_nested else str)
        return json.dumps(text) if takes_text else text

    def _inferred(self, record: Record, column: Column | None, value: Any) -> Any:
        """A value whose type dlt infers. One that it cannot convert gets a variant column, which loses nothing."""
        if isinstance(value, dict | list):
            if column and column["data_type"] == "json":
                return self._document(value)
            self._check_nested(record, value)
        elif isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
            return self._fitted(column or _TYPES[FieldType.INT64], value)
        elif column is None and isinstance(value, Decimal):
            self._fitted({"data_type": "decimal"}, value)
        elif column and column["data_type"] in _NUMBERS and _converts(column["data_type"], value):
            self._fitted(column, value)
        else:
            self._check_text(value)
        return value

    def _check_nested(self, record: Record, value: dict[Any, Any] | list[Any]) -> None:
        if isinstance(value, dict):
            self._column_names(record, value)
        for item in value.values() if isinstance(value, dict) else value:
            self._inferred(record, None, item)

    def _check_text(self, value: Any) -> None:
        if not isinstance(value, str):
            return
        if "\0" in value and self._format == "insert_values":
            raise ValueError("dlt would drop its NUL characters")
        if custom_pua_decode(value) is not value:
            raise ValueError(_MARKED.format(ord(value[0])))

    def _misfit(self, record: Record, name: str, schema: Schema | None, value: Any, cause: Exception) -> Exception:
        reason = f"column {name!r} of {self.name} cannot hold {value!r:.60}: {cause}"
        if schema and is_table_row(record) and (wider := self._new_column(name, schema, record)):
            try:
                self._fitted(wider, value)
            except REFUSALS:
                return ValueError(reason)
            return TableFault(
                f"The {reason}. The type has changed at the source, and dlt cannot alter a column. {START_ANEW}", record
            )
        return ValueError(reason)


def _leaves(value: Any) -> Iterator[Any]:
    pending = [value]
    while pending:
        if isinstance(item := pending.pop(), dict):
            pending += item.values()
        elif isinstance(item, list):
            pending += item
        else:
            yield item


@lru_cache(256)
def _fit(kind: str) -> Convert:
    if kind == "text":
        return as_text  # other destinations than PostgreSQL take a NUL
    return fit(_AS_POSTGRES.get(kind, kind), "postgresql")


def _converts(kind: Any, value: Any) -> bool:
    """Whether dlt would change the type of a value for a column, or round a decimal."""
    try:
        own = py_type_to_sc_type(type(value))
        if own == kind:
            return bool(kind == "decimal")
        coerce_value(kind, own, value)
    except ValueError, TypeError, SyntaxError, ArithmeticError:
        return False
    return not (isinstance(value, float) and math.isnan(value))  # pandas has NaN for null
