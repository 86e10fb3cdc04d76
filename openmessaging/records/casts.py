"""The casts that a user has asked for by naming a type. Unlike those of `lossless`, they take `007` for 7."""

from __future__ import annotations

import re
import struct
from base64 import b64decode
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import ROUND_DOWN, Context, Decimal
from functools import partial
from math import isfinite
from typing import Any
from uuid import UUID

import msgspec

from openmessaging.records.digits import Number
from openmessaging.records.inference import INTEGER_BITS, PLAIN
from openmessaging.records.lossless import nearest32
from openmessaging.records.record import FieldType, Schema
from openmessaging.records.typed_json import as_text

_BOOLEANS = {"true": True, "t": True, "yes": True, "1": True, "false": False, "f": False, "no": False, "0": False}
_BELOW_MICROSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")


class _Refused(ValueError):
    """A refusal in our own words. Python's messages quote the value, which may be private."""


def caster(name: str, truncate: bool) -> tuple[Schema, Callable[[Any], Any]]:
    """The schema of a type such as `int32` or `decimal(10,2)`, and the function that casts to it."""
    convert: Callable[[Any], tuple[Any, bool]]
    if (sized := re.fullmatch(r"decimal\(([1-9]\d{0,2}), ?(\d+)\)", name)) and int(sized[2]) <= int(sized[1]):
        schema = Schema(FieldType.DECIMAL, parameters={"precision": sized[1], "scale": sized[2]})
        convert = partial(_decimal, Context(int(sized[1]), ROUND_DOWN), Decimal(f"1e-{sized[2]}"))
    elif name in _CASTS:
        schema, convert = PLAIN[FieldType(name)], _CASTS[name]
    else:
        raise ValueError(f"cannot cast to {name!r}. Use {', '.join(_CASTS)} or 'decimal(10,2)' in quotes")

    def cast(value: Any) -> Any:
        try:
            result, exact = convert(value)
        except _Refused:
            raise
        except ValueError, TypeError, LookupError, AttributeError, ArithmeticError:
            raise ValueError(f"this {type(value).__name__} is not a valid {name}, or is out of its range") from None
        if not exact and not truncate:
            raise ValueError(f"{name} would lose a part of this {type(value).__name__}. Set `truncate` to allow that")
        return result

    return schema, cast


def as_declared(schema: Schema | None, value: Any) -> Any:
    """A value in the declared type where JSON has another way to write it. What does not fit is left as it is."""
    if schema is None or value is None:
        return value
    kind = schema.field_type
    if kind == "string":
        return as_text(value)
    if kind == "struct" and isinstance(value, dict):
        return {each.name: as_declared(each.schema, value.get(each.name)) for each in schema.fields}
    if kind == "map" and isinstance(value, dict):
        return {
            as_declared(schema.key_schema, key): as_declared(schema.value_schema, each) for key, each in value.items()
        }
    if kind == "array" and isinstance(value, list):
        return [as_declared(schema.value_schema, each) for each in value]
    # Whoever declares a float asks for the nearest one.
    if kind in ("float32", "float64") and type(value) in (int, float, Decimal, Number):
        nearest = nearest32(float(value)) if kind == "float32" else float(value)
        return nearest if isfinite(nearest) else value
    if kind == "decimal" and type(value) in (str, float, Number):
        return msgspec.convert(str(value), Decimal)
    if kind == "bytes" and isinstance(value, str):
        return b64decode(value, validate=True)
    if kind == "date" and isinstance(value, str):
        return date.fromisoformat(value)
    if kind in ("timestamp", "datetime") and isinstance(value, str):
        value = datetime.fromisoformat(value)
    if kind == "timestamp" and isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return value


def number(value: Any) -> Decimal:
    """The exact number in a value; for a float, the one that it is printed as."""
    if isinstance(value, list | tuple) or (isinstance(value, str) and "_" in value):
        raise ValueError("not a number")
    return Decimal(str(value) if isinstance(value, float) else value)


def parse_iso(text: str) -> tuple[datetime, bool]:
    """The moment in an ISO 8601 text, and whether it has all of the text's digits."""
    if len(text) > 8 and text[:9].isdigit():  # Python would take any digit for the T of 20240101T10
        raise ValueError("not ISO 8601")
    return datetime.fromisoformat(text), not _BELOW_MICROSECONDS.search(text)


def _integer(limit: int, value: Any) -> tuple[int, bool]:
    exact = value if type(value) in (int, float) else number(value)
    if not -limit - 1 < exact < limit:
        raise OverflowError
    return int(exact), int(exact) == exact


def _float64(value: Any) -> tuple[float, bool]:
    if isinstance(value, float) or (type(value) is int and abs(value) <= 1 << 53):
        return float(value), True
    exact = number(value)
    return _compared(float(exact), exact)


def _float32(value: Any) -> tuple[float, bool]:
    exact = number(value)
    result, same = _compared(struct.unpack("<f", struct.pack("<f", float(exact)))[0], exact)
    return float(exact) if same else result, same


def _compared(result: float, exact: Decimal) -> tuple[float, bool]:
    """A float, and whether it gives back the digits of the number that it was made from."""
    if not exact.is_finite():
        return result, True
    if Decimal(result).is_infinite():
        raise OverflowError
    digits = len(bytes(exact.as_tuple().digits).rstrip(b"\0")) or 1
    return result, exact in (Decimal(repr(result)), Decimal(f"{result:.{digits}g}"))


def _decimal(context: Context, unit: Decimal, value: Any) -> tuple[Decimal, bool]:
    exact = number(value)
    result = exact.quantize(unit, context=context)
    return result, result == exact or exact.is_nan()


def _boolean(value: Any) -> tuple[bool, bool]:
    if isinstance(value, str):
        return _BOOLEANS[value.strip().lower()], True
    return bool(number(value)), value in (0, 1)


def _temporal(name: str, value: Any) -> tuple[Any, bool]:
    exact = True
    if name == "time" and isinstance(value, str | time):
        return time.fromisoformat(str(value)), not _BELOW_MICROSECONDS.search(str(value))
    if isinstance(value, str):
        value, exact = parse_iso(value)
    if not isinstance(value, date):
        raise _Refused(f"a {type(value).__name__} has no unit or format. Use timestamp_converter")
    moment = value if isinstance(value, datetime) else datetime.combine(value, time())
    if name == "date":
        return moment.date(), exact and moment.time() == time() and not moment.utcoffset()
    if name == "time":
        return moment.time(), False
    if name == "datetime":
        return (moment.astimezone(UTC).replace(tzinfo=None), False) if moment.tzinfo else (moment, exact)
    if moment.tzinfo is None:
        raise _Refused("the value has no time zone. Cast to datetime, or use timestamp_converter with `timezone`")
    return moment, exact


_CASTS: dict[str, Callable[[Any], tuple[Any, bool]]] = {
    **{name.value: partial(_integer, 1 << bits - 1) for name, bits in INTEGER_BITS.items()},
    "float32": _float32,
    "float64": _float64,
    "boolean": _boolean,
    "string": lambda value: (as_text(value), True),
    "bytes": lambda value: (value if isinstance(value, bytes) else b64decode(value, validate=True), True),
    "uuid": lambda value: (value if isinstance(value, UUID) else UUID(value), True),
    **{name: partial(_temporal, name) for name in ("date", "time", "datetime", "timestamp")},
    "decimal": lambda value: (number(value), True),
}
"""Each returns the new value, and whether nothing was lost."""
