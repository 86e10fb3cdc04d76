"""PostgreSQL's text for values, read as a record's values. Source: its manual, "Data Types"."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

from openmessaging.connectors.builtin.sql.losses import Losses
from openmessaging.connectors.builtin.sql.values import Convert
from openmessaging.records.record import FieldType, Schema

_PART = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[{}]|[^{},]+', re.DOTALL)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)


def parser(schema: Schema, column: str) -> Convert:
    """The function that reads a column's text, with ISO dates and bytes in hex. `column` names it in warnings."""
    losses = Losses(column)
    if schema.value_schema:
        is_json = schema.value_schema.field_type is FieldType.JSON
        return partial(_array, _scalar(schema.value_schema.field_type, losses), is_json, losses)
    return _scalar(schema.field_type, losses)


def _scalar(kind: FieldType, losses: Losses) -> Convert:
    match kind:
        case FieldType.JSON:
            return losses.json
        case FieldType.DATE:
            return partial(_moment, date.fromisoformat, date.min, date.max, losses)
        case FieldType.DATETIME:
            return partial(_moment, datetime.fromisoformat, datetime.min, datetime.max, losses)
        case FieldType.TIMESTAMP:
            return partial(_moment, _utc, datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC), losses)
    return _PLAIN[kind]


def _moment(parse: Convert, first: date, last: date, losses: Losses, text: str) -> Any:
    try:
        return parse(text)
    except ValueError, OverflowError:
        if not text.endswith("infinity"):
            raise ValueError("its year is not between 1 and 9999") from None
    losses.report(text, "are read as the end of the year 9999 or, if negative, the start of the year 1")
    return first if text[0] == "-" else last


def _utc(text: str) -> datetime:
    moment = datetime.fromisoformat(text)
    return moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)


def _time(text: str) -> time:
    if text.startswith("24"):  # which Python and the driver would read as 00:00
        raise ValueError("a record's times end at 23:59:59.999999")
    return time.fromisoformat(text)


def _bytes(text: str) -> bytes:
    if not text.startswith("\\x"):
        raise ValueError("bytea_output is not hex")
    return bytes.fromhex(text[2:])


def _array(item: Convert, is_json: bool, losses: Losses, text: str) -> list[Any]:
    if text[0] == "[":
        bounds, _, text = text.partition("=")
        losses.report(f"an array with the bounds {bounds}", "keep their items, but not their lower bounds")
    if is_json and text.startswith("{{"):
        raise ValueError(
            "an array of JSON with several dimensions cannot be distinguished from an array of JSON arrays"
        )
    open_lists: list[list[Any]] = [[]]
    for part in _PART.findall(text):
        if part == "{":
            open_lists.append([])
        elif part == "}":
            closed = open_lists.pop()
            open_lists[-1].append(closed)
        elif part[0] == '"':
            open_lists[-1].append(item(_ESCAPE.sub(r"\1", part[1:-1]) if "\\" in part else part[1:-1]))
        else:
            open_lists[-1].append(None if part == "NULL" else item(part))
    whole: list[Any] = open_lists[0][0]
    return whole


_PLAIN: dict[FieldType, Convert] = {
    FieldType.INT16: int,
    FieldType.INT32: int,
    FieldType.INT64: int,
    FieldType.FLOAT32: float,
    FieldType.FLOAT64: float,
    FieldType.BOOLEAN: "t".__eq__,
    FieldType.STRING: str,
    FieldType.BYTES: _bytes,
    FieldType.DECIMAL: Decimal,
    FieldType.TIME: _time,
    FieldType.UUID: UUID,
}
