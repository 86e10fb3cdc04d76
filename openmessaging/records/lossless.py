"""Implicit casts: they keep a value, or raise one of `REFUSALS`."""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import msgspec

from openmessaging.records.digits import as_float, is_long
from openmessaging.records.inference import INTEGER_BITS
from openmessaging.records.record import FieldType, Schema

Convert = Callable[[Any], Any]
REFUSALS = (ValueError, TypeError, ArithmeticError)

_INTEGER = re.compile(r"0|-?[1-9][0-9]*")
_NUMBER = re.compile(r"-?((0|[1-9][0-9]*)(\.[0-9]*)?|\.[0-9]+)(e[-+]?[0-9]{1,4})?|nan|[-+]?inf(inity)?", re.IGNORECASE)
_FRACTION = re.compile(r"[.,]([0-9]+)")
_FLOAT32 = struct.Struct("<f")


def accepts(convert: Convert, values: Iterable[Any]) -> bool:
    """Whether a cast takes all values."""
    try:
        for each in values:
            convert(each)
    except REFUSALS:
        return False
    return True


def cast(schema: Schema) -> Convert:
    """The function that gives a value other than null the type of a schema. Text and nested values stay as they are."""
    if schema.field_type == "decimal" and "precision" in schema.parameters:
        return partial(to_decimal, int(schema.parameters["precision"]), int(schema.parameters.get("scale", 0)), False)
    return _CASTS.get(schema.field_type, lambda same: same)


def to_number(value: Any) -> Decimal:
    """The exact number in a value; for a float, the one that it is printed as."""
    if isinstance(value, str) and not _NUMBER.fullmatch(value):
        raise ValueError("as a number it would not be the same text" if re.search(r"\d", value) else "not a number")
    if not isinstance(value, str | int | float | Decimal):
        raise TypeError("not a number")
    return Decimal(repr(value) if isinstance(value, float) else value)


def integer_of(bits: int, is_unsigned: bool = False) -> Callable[[Any], int]:
    """The cast to an integer of a size."""
    lowest = 0 if is_unsigned else -(1 << bits - 1)
    highest = lowest + (1 << bits) - 1

    def convert(value: Any) -> int:
        if type(value) is int and lowest <= value <= highest:
            return value
        number = Decimal(value) if type(value) is float else to_number(value)
        if not number.is_finite() or number != number.to_integral_value():
            raise ValueError("not an integer")
        if isinstance(value, str) and not _INTEGER.fullmatch(value):
            raise ValueError("as an integer it would not be the same text")
        if not lowest <= number <= highest:
            raise ValueError(f"it is outside {lowest} to {highest}")
        return int(number)

    return convert


def to_boolean(value: Any) -> bool:
    """A boolean, also from 0, 1 and their words."""
    return value if type(value) is bool else msgspec.convert(value, bool, strict=False)


def to_float64(value: Any) -> float:
    """A double with the digits of a number. A `Number` that has more is rounded, with a warning."""
    if isinstance(value, float):
        return value if type(value) is float else as_float(value)
    number = to_number(value)
    nearest = float(number)
    # Programs print a float with as few digits as identify it, or with 17. An integer has to be exact.
    printed = () if isinstance(value, int) else (repr(nearest), f"{nearest:.17g}")
    if number.is_finite() and number != Decimal(nearest) and all(number != Decimal(text) for text in printed):
        raise ValueError(f"it would be rounded to {nearest!r}")
    return nearest


def _same_digits(value: Any) -> float:
    """As `to_float64`, but a decimal's 17th digit is not taken for a way to print a float."""
    nearest = to_float64(value)
    if isinstance(value, Decimal) and value.is_finite() and value != to_number(nearest):
        raise ValueError(f"it would be rounded to {nearest!r}")
    return nearest


def nearest32(number: float) -> float:
    """The nearest float of four bytes."""
    try:
        return float(_FLOAT32.unpack(_FLOAT32.pack(number))[0])
    except OverflowError:
        return math.copysign(math.inf, number)


def to_float32(value: Any) -> float:
    """A float of four bytes, given exactly or as it is printed: 0.1 is one, and 1234567.891 is not."""
    number = to_float64(value)
    nearest = nearest32(number)
    if nearest == number or math.isnan(number):
        return nearest
    for digits in range(6 if abs(number) > 1e-37 else 1, 10) if not isinstance(value, int) else ():
        printed = float(f"{nearest:.{digits}g}")
        if printed == number:
            return nearest
        # PostgreSQL prints more digits where these lie halfway between two floats.
        if nearest32(math.nextafter(printed, 0)) == nearest == nearest32(math.nextafter(printed, printed * 2)):
            break
    if abs(number) in (1.2621775e-29, 1.5474251e26, 1.2379401e27):  # powers of two whose shortest text is not nearest
        return nearest
    raise ValueError(f"it would be rounded to {nearest!r}")


def to_decimal(precision: int, scale: int, has_nan: bool, value: Any) -> Decimal:
    """A number that a decimal of this size holds."""
    number = value if type(value) is Decimal else to_number(value)
    if not number.is_finite():
        if has_nan and number.is_nan():
            return number
        raise ValueError("not a finite number")
    if number and number.adjusted() >= precision - scale:
        raise ValueError(f"it is not below 1e{precision - scale}")
    if _has_places(number, scale):
        return number
    # The digits of a float after the 15th are noise, as in 0.1 + 0.2.
    is_noisy = isinstance(value, float) and not is_long(value)
    if is_noisy and _has_places(number := Decimal(f"{value:.15g}"), scale):
        return number
    raise ValueError(f"it would be rounded to {scale} places")


def _has_places(number: Decimal, scale: int) -> bool:
    _, digits, exponent = number.as_tuple()
    excess = -int(exponent) - scale
    return excess <= 0 or not any(digits[-excess:])


def to_bytes(value: Any) -> bytes:
    """Bytes; of text, its UTF-8."""
    if type(value) is bytes:
        return value
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


def _rounded_seconds(places: int) -> ValueError:
    return ValueError(f"its seconds would be rounded to {places} places")


def with_places(places: int, text: str) -> str:
    """The text of a time, if its seconds have at most so many places."""
    if (found := _FRACTION.search(text)) and found[1][places:].strip("0"):
        raise _rounded_seconds(places)
    return text


def to_datetime(places: int, value: Any) -> datetime:
    """A moment without a time zone; one that has a zone is given in UTC."""
    if not isinstance(value, datetime):
        if isinstance(value, int | float | Decimal):
            raise TypeError("a number is not a date; convert it with a transform or in the query")
        if (text := str(value))[:9].isdigit() and len(text) > 8:  # Python takes any digit for the T of 20240101T10
            raise ValueError("not an ISO 8601 date")
        value = datetime.fromisoformat(with_places(6, text))
    moment: datetime = value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value
    if places < 6 and moment.microsecond % 10 ** (6 - places):
        raise _rounded_seconds(places)
    return moment


def to_timestamp(places: int, value: Any) -> datetime:
    """A moment in UTC, which is also the zone of one that has none."""
    return to_datetime(places, value).replace(tzinfo=UTC)


def to_date(value: Any) -> date:
    """A day, also from its midnight."""
    if type(value) is date:
        return value
    if (moment := to_datetime(6, value)).time() != time():
        raise ValueError("it has a time of day")
    return moment.date()


def to_time(places: int, has_zone: bool, value: Any) -> time:
    """A time of day with at most so many places of a second."""
    clock = value if isinstance(value, time) else time.fromisoformat(with_places(6, value))
    if clock.tzinfo and not has_zone:
        raise ValueError("its time zone would be lost")
    if clock.microsecond % 10 ** (6 - places):
        raise _rounded_seconds(places)
    return clock


def to_uuid(value: Any) -> UUID:
    """A UUID, also from its text."""
    return value if isinstance(value, UUID) else UUID(str(value))


_CASTS: dict[FieldType, Convert] = {
    **{kind: integer_of(bits) for kind, bits in INTEGER_BITS.items()},
    FieldType.FLOAT32: to_float32,
    FieldType.FLOAT64: _same_digits,
    FieldType.BOOLEAN: to_boolean,
    FieldType.BYTES: to_bytes,
    FieldType.DECIMAL: to_number,
    FieldType.DATE: to_date,
    FieldType.TIME: partial(to_time, 6, True),
    FieldType.DATETIME: partial(to_datetime, 6),
    FieldType.TIMESTAMP: partial(to_timestamp, 6),
    FieldType.UUID: to_uuid,
}
