"""Whether a value survives in a column of the target, and the form in which the driver gets it.

Databases round, cut, pad and reinterpret without an error. The functions here raise ValueError instead.
"""

from __future__ import annotations

import json
import math
import re
import struct
from decimal import Decimal
from functools import partial
from typing import Any

import msgspec

from openmessaging.connectors.builtin.sql.values import Convert, as_text
from openmessaging.records.digits import as_float
from openmessaging.records.lossless import (
    integer_of,
    nearest32,
    to_boolean,
    to_bytes,
    to_date,
    to_datetime,
    to_decimal,
    to_float32,
    to_float64,
    to_number,
    to_time,
    to_timestamp,
    to_uuid,
    with_places,
)

_DURATION = re.compile(r"-?[0-9]{1,3}:[0-9]{2}(:[0-9]{2}(\.[0-9]+)?)?")
_INFINITY = re.compile(r"-?infinity")
_LONG_DIGITS = re.compile(r"[0-9]{19}")
_NUL_IN_JSON = re.compile(r"(?<!\\)(\\\\)*\\u0000")
_BITS = {"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "integer": 32, "bigint": 64}
_TEXT_BYTES = {"tinytext": 2**8 - 1, "text": 2**16 - 1, "mediumtext": 2**24 - 1, "longtext": 2**32 - 1}
_BELOW_FIELD = {
    "year": r"mon|day|:",
    "month": r"day|:",
    "day": r":",
    "hour": r":(?!00(:00)?$)",
    "minute": r":\d+:(?!00$)",
}
"""The part of PostgreSQL's text that an interval column would drop, by the column's last field."""


def type_name(declared: str) -> str:
    """The first word of a type, in lower case."""
    return re.split(r"[ (\[]", declared, maxsplit=1)[0].lower()


def fit(declared: str, dialect: str) -> Convert:
    """The function that prepares a value other than None for a column.

    Args:
        declared: the column's type as the database writes it, such as `numeric(9,2)`.
        dialect: `postgresql`, `mysql`, `mariadb` or `sqlite`.
    """
    name = type_name(declared)
    found = re.search(r"\(([-\d, ]+)\)", declared)
    sizes = [int(size) for size in found[1].split(",")] if found else []
    if dialect == "sqlite":
        return _for_sqlite(name)
    if dialect in ("mysql", "mariadb"):
        return _for_mysql(name, sizes, declared, dialect)
    if declared.endswith("[]"):
        return partial(_array, _for_postgres(name, sizes, declared[:-2].lower()), name in ("json", "jsonb"))
    return _for_postgres(name, sizes, declared.lower())


def _for_postgres(name: str, sizes: list[int], declared: str) -> Convert:
    size = sizes[0] if sizes else None
    places = 6 if size is None else size
    match name:
        case "smallint" | "integer" | "bigint":
            return integer_of(_BITS[name])
        case "real" | "double":
            return partial(_signed_zero, to_float32 if name == "real" else to_float64)
        case "numeric":
            return partial(to_decimal, sizes[0], sum(sizes[1:]), True) if sizes else _any_decimal
        case "boolean":
            return to_boolean
        case "text" | "character" | "varchar":
            is_padded = name == "character" and "varying" not in declared
            sized = partial(_padded if is_padded else _characters, size or 0)
            return _without_nul if size is None else lambda value: sized(_without_nul(value))
        case "name":
            return partial(_octets, 63)
        case '"char"':
            return partial(_octets, 1)
        case "bytea":
            return to_bytes
        case "date":
            return partial(_or_text, _INFINITY, to_date)
        case "timestamp":
            moment = to_timestamp if "with time zone" in declared else to_datetime
            return partial(_or_text, _INFINITY, partial(moment, places))
        case "time":
            has_zone = "with time zone" in declared
            end_of_day = re.compile(r"24:00:00([-+][\d:]+)?" if has_zone else "24:00:00")
            return partial(_or_text, end_of_day, partial(to_time, places, has_zone))
        case "interval":
            return partial(_interval, places, _BELOW_FIELD.get(declared.split()[-1]))
        case "money":
            return _money
        case "uuid":
            return _uuid
        case "json" | "jsonb":
            return _json if name == "json" else _jsonb
    return lambda value: value if isinstance(value, bytes) else _without_nul(value)


def _for_mysql(name: str, sizes: list[int], declared: str, dialect: str) -> Convert:
    size = sizes[0] if sizes else 0
    if name in _BITS:
        return integer_of(_BITS[name], is_unsigned="unsigned" in declared)
    if name in _TEXT_BYTES:
        return partial(_mysql_text, _TEXT_BYTES[name])
    match name:
        case "bool":
            return integer_of(8)
        case "bit":
            return integer_of(size, is_unsigned=True)
        case "year":
            return _year
        case "float" | "double":
            return partial(_mysql_float, name == "float", sizes[1] if len(sizes) > 1 else None)
        case "decimal" | "numeric":
            return partial(to_decimal, size, sum(sizes[1:]), False)
        case "char" | "varchar":
            return partial(_padded if name == "char" else _characters, size)
        case "binary" | "varbinary":
            return partial(_sized_bytes, size if name == "binary" else 0, size)
        case "tinyblob" | "blob" | "mediumblob" | "longblob":
            return to_bytes
        case "enum" | "set":
            labels = [_unescaped(label) for label in re.findall(r"'((?:''|[^'])*)'", declared)]
            return partial(_labels, frozenset(labels), name == "set")
        case "date":
            return to_date
        case "datetime" | "timestamp":
            return partial(to_datetime, size)  # the session's time zone is UTC
        case "time":
            return partial(_duration, size)
        case "uuid":
            return _uuid
        case "json":
            return _mysql_json if dialect == "mysql" else _json  # MariaDB keeps the text
        case "vector":
            return _vector
    return _other


def _for_sqlite(name: str) -> Convert:
    """SQLite heeds no sizes, but converts what it can to the kind of the column."""
    match name:
        case "":
            return _not_nan
        case "integer" | "smallint" | "bigint":
            return integer_of(64)
        case "real" | "float" | "double":
            return lambda value: _not_nan(to_float64(value))
        case "numeric" | "decimal":
            return _sqlite_number
        case "boolean":
            return to_boolean
        case "blob":
            return to_bytes
        case "date":
            return lambda value: to_date(value).isoformat()
        case "datetime" | "timestamp":
            return lambda value: to_datetime(6, value).isoformat(" ", "microseconds")
        case "time":
            return lambda value: to_time(6, False, value).isoformat("microseconds")
        case "json" | "jsonb":
            return _sqlite_json
    return as_text


def _other(value: Any) -> Any:
    """A value for a type whose text the server parses, and refuses if it is wrong."""
    return value if isinstance(value, bytes) else as_text(value)


def _or_text(pattern: re.Pattern[str], convert: Convert, value: Any) -> Any:
    """Convert a value, unless it is the text of one that PostgreSQL has and Python lacks."""
    return value if type(value) is str and pattern.fullmatch(value) else convert(value)


_small = integer_of(16)


def _year(value: Any) -> int:
    if (year := _small(value)) and not 1901 <= year <= 2155:
        raise ValueError("it is outside 1901 to 2155")  # MySQL takes 24 for 2024
    return year


def _signed_zero(convert: Convert, value: Any) -> Any:
    # As a literal, -0.0 is a numeric, which has no negative zero.
    return (number := convert(value)) or str(number)


def _mysql_float(is_single: bool, places: int | None, value: Any) -> float:
    number = to_float32(value) if is_single else to_float64(value)
    if not math.isfinite(number):
        raise ValueError("MySQL has only finite numbers")
    if places is not None:
        rounded = round(number, places)
        if not math.isclose(nearest32(rounded) if is_single else rounded, number, rel_tol=4e-16):
            raise ValueError(f"it would be rounded to {places} places")
    return number


def _not_nan(value: Any) -> Any:
    if isinstance(value, float) and math.isnan(value):
        raise ValueError("SQLite would store NULL")
    return value


def _any_decimal(value: Any) -> Decimal | str:
    number = value if type(value) is Decimal else to_number(value)
    return number if number.is_finite() else str(number)  # psycopg2 writes an infinite Decimal as NaN


def _sqlite_number(value: Any) -> int | float:
    if isinstance(value, float):
        value = as_float(value)
    elif (number := to_number(value)).is_finite():
        if -(2**63) <= number < 2**63 and number == number.to_integral_value():
            return int(number)
        if Decimal(repr(float(number))) != number:
            raise ValueError(f"it would be rounded to {float(number)!r}")
    return float(_not_nan(float(value)))


def _money(value: Any) -> str:
    text = as_text(value)
    if re.fullmatch(r"-?\$?[\d,]*\.\d{2}0*[1-9]\d*|[-\d.]+[eE]-\d+", text):
        raise ValueError("it would be rounded to 2 places")
    return text


def _without_nul(value: Any) -> str:
    if "\0" in (text := value if type(value) is str else as_text(value)):
        raise ValueError("PostgreSQL's text cannot hold a NUL character")
    return text


def _characters(most: int, value: Any) -> str:
    # The servers refuse longer text, unless the excess is spaces.
    if len(text := as_text(value)) > most:
        raise ValueError(f"it has {len(text)} characters")
    return text


def _octets(most: int, value: Any) -> str:
    if len(text := as_text(value)) * 4 > most and (size := len(text.encode())) > most:
        raise ValueError(f"it has {size} bytes")
    return text


def _mysql_text(most: int, value: Any) -> str:
    # The size depends on the character set, so it is left to the server unless that would cut spaces.
    return _octets(most, text) if (text := as_text(value))[-1:].isspace() else text


def _padded(length: int, value: Any) -> str:
    """Text for CHAR(n), where spaces at the end mean nothing. Text that fills the column comes from one like it."""
    text = _characters(length, value)
    if len(text) < length and text.endswith(" "):
        raise ValueError("its trailing spaces would be lost")
    return text.rstrip(" ")


def _unescaped(label: str) -> str:
    escapes = {"''": "'", "\\\\": "\\", "\\n": "\n", "\\r": "\r", "\\0": "\0"}
    return re.sub(r"''|\\[\\nr0]", lambda found: escapes[found[0]], label)


def _labels(labels: frozenset[str], is_set: bool, value: Any) -> str:
    """Text for ENUM or SET, which would take a label in another case, and a number for the label at that place."""
    text = as_text(value)
    for label in filter(None, text.split(",")) if is_set else [text]:
        # MySQL shows a label's characters beyond U+FFFF as question marks, so it has to judge those itself.
        if label not in labels and max(label, default="") <= "\uffff":
            raise ValueError("it is not among the labels")
    return text


def _sized_bytes(least: int, most: int, value: Any) -> bytes:
    if not least <= len(data := to_bytes(value)) <= most:
        raise ValueError(f"it has {len(data)} bytes" + (", and would be padded with zeros" * (len(data) < least)))
    return data


def _uuid(value: Any) -> str:
    return str(to_uuid(value))


def _vector(value: Any) -> bytes:
    if isinstance(value, list):
        return b"".join(struct.pack("<f", to_float32(item)) for item in value)
    return to_bytes(value)


def _duration(places: int, value: Any) -> str:
    if not _DURATION.fullmatch(text := as_text(value)):
        raise ValueError("not hours:minutes:seconds")  # MySQL takes 1230 for 00:12:30, and drops a date or zone
    return with_places(places, text)


def _interval(places: int, dropped: str | None, value: Any) -> str:
    if ":" in (text := as_text(value)):
        with_places(places, text)
    if dropped and text != "00:00:00" and re.search(dropped, text):
        raise ValueError("its smaller units would be lost")
    return text


def _json(value: Any, *, has_nan: bool = False) -> str:
    return json.dumps(msgspec.to_builtins(value, enc_hook=as_float), allow_nan=has_nan)


def _jsonb(value: Any) -> str:
    if "\\u0000" in (text := _json(value)) and _NUL_IN_JSON.search(text):
        raise ValueError("jsonb cannot hold \\u0000")
    return text


def _exact_integer(text: str) -> None:
    if not -(2**63) <= int(text) < 2**64:
        raise ValueError(f"the number {text:.40} would be rounded")


def _mysql_json(value: Any) -> str:
    if _LONG_DIGITS.search(text := _json(value)):
        json.loads(text, parse_int=_exact_integer)
    return text


def _sqlite_json(value: Any) -> str:
    if type(value) is int:  # a document that is one number is stored as a number
        integer_of(64)(value)
    return _json(value, has_nan=True)


def _array(item: Convert, of_documents: bool, value: Any) -> str:
    """A list as PostgreSQL's text for an array. Text stays as it is. Among documents, a list is no dimension."""
    if isinstance(value, str):
        return value
    if not isinstance(value, list | tuple):
        raise TypeError("not a list")
    parts = []
    for each in value:
        if each is None:
            parts.append("NULL")
        elif isinstance(each, list) and not of_documents:
            parts.append(_array(item, False, each))
        else:
            text = "\\x" + fitted.hex() if isinstance(fitted := item(each), bytes) else str(fitted)
            parts.append('"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"')
    return "{" + ",".join(parts) + "}"
