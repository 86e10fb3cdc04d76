"""Values from the binary log, converted to what a snapshot gives for the same row."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address
from typing import Any
from uuid import UUID

import sqlalchemy as sa
from pymysqlreplication.constants import FIELD_TYPE, NONE_SOURCE

from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.builtin.sql.types import Address, schema_of_column
from openmessaging.connectors.builtin.sql.values import Convert, Row, conversion
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.record import FieldType, Schema


def row_format(table: sa.Table, columns: Sequence[Any]) -> RowFormat:
    """The format of records with the columns of an event, and the types that the table has now."""
    formats = {}
    for column in columns:
        declared = table.c[column.name].type if column.name in table.c else sa.types.NullType()
        is_binary = column.type == FIELD_TYPE.GEOMETRY or column.collation_name == "binary"
        is_address = isinstance(declared, Address)
        schema = schema_of_column(declared) or Schema(FieldType.BYTES if is_binary else FieldType.STRING)
        formats[column.name] = schema, _conversion(column, schema, is_address)
    key = [str(column.name) for column in table.primary_key]
    if not set(key) <= formats.keys():
        key = [column.name for column in columns if column.is_primary]
    return RowFormat(formats, key, str(table.schema), str(table.name))


def row_of(change: dict[str, Any], prefix: str = "") -> Row:
    """The values of a change; for an update, those with the prefix `before_` or `after_`."""
    row: Row = change[f"{prefix}values"]
    for name, reason in change[f"{prefix}none_sources"].items():
        if reason == NONE_SOURCE.COLS_BITMAP:
            raise ConnectException(f"A change lacks the column {name!r}. Every session needs binlog_row_image=FULL")
        if reason == NONE_SOURCE.EMPTY_SET:
            row[name] = set()
    return row


def _conversion(column: Any, schema: Schema, is_address: bool) -> Convert:
    convert = conversion(schema)
    match column.type:
        case FIELD_TYPE.SET:
            return lambda members: ",".join(each for each in column.set_values if each in members)
        case FIELD_TYPE.BIT:
            return lambda bits: convert(int(bits, 2))
        case FIELD_TYPE.YEAR:
            return lambda year: convert(0 if year == 1900 else year)
        case FIELD_TYPE.TIME2:
            return lambda duration: convert(_duration(duration))
        case FIELD_TYPE.JSON:
            return lambda document: convert(_json(document))
        case FIELD_TYPE.BLOB if schema.field_type is FieldType.JSON:
            return json.loads
        case FIELD_TYPE.TIMESTAMP2:
            return lambda moment: None if moment == datetime(1970, 1, 1) else convert(moment)  # the zero timestamp
        case FIELD_TYPE.STRING if column.collation_name == "binary":

            def fixed(value: bytes) -> Any:
                value = value.ljust(column.max_length, b"\0")  # the log leaves out trailing zeros
                if schema.field_type is FieldType.UUID:
                    return UUID(bytes=value)
                return str(ip_address(value)) if is_address else convert(value)

            return fixed
    return convert


def _duration(value: timedelta) -> timedelta:
    # The library counts the fraction of a negative time from the wrong end: it reads -1.25 s as -1.75 s.
    if value.days < 0 and value.microseconds:
        return value + timedelta(seconds=1, microseconds=-2 * value.microseconds)
    return value


def _json(value: Any) -> Any:
    if isinstance(value, dict):
        return {_json(name): _json(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_json, value))
    return value.decode() if isinstance(value, bytes) else value
