"""Floats that keep their digits: the `12.50` of a CSV, and a JSON number that is longer than a float.

A `Decimal` would keep them too, but it is text in JSON, and a program cannot multiply it by a float.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from decimal import Decimal
from math import isfinite
from typing import Any

import msgspec

from openmessaging.records.record import FieldType, Schema
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

WITH_DIGITS = Schema(FieldType.FLOAT64, parameters={"digits": "kept"})
"""The schema of a column such as prices. A target that can keep the zeros of `12.50` stores it as a decimal."""

_ALIKE = bytes.maketrans(b"123456789.", b"0" * 10)
_LONG = b"0" * 16
_NO_DIGITS = bytes(byte for byte in range(256) if byte not in b"0123456789")


class Number(float):
    """A float that is written, in JSON and as text, with the digits from which it was made."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text

    def __reduce__(self) -> tuple[Any, ...]:
        return Number, (self._text,)


Number.__name__ = "float"  # JMESPath knows a number by the name of its class, and so do messages
_NESTING = frozenset((dict, list, Number))


def keeps_digits(schema: Schema | None) -> bool:
    """Whether a schema is `WITH_DIGITS`, also after it has been in a message."""
    return schema is not None and schema.field_type == "float64" and "digits" in schema.parameters


def as_number(decimal: Schema) -> Schema:
    """The schema of decimals that are written as JSON numbers: floats that keep their digits, and the size."""
    return Schema(FieldType.FLOAT64, parameters=WITH_DIGITS.parameters | decimal.parameters)


def stored_as(schema: Schema) -> Schema:
    """The decimal schema of a field that was sent as a JSON number. Other schemas are returned unchanged."""
    if not keeps_digits(schema) or "scale" not in schema.parameters:
        return schema
    size = {name: value for name, value in schema.parameters.items() if name != "digits"}
    return Schema(FieldType.DECIMAL, optional=schema.optional, parameters=size)


def is_long(value: Any) -> bool:
    """Whether a value is a `Number` with more digits than a float."""
    return type(value) is Number and _is_longer(repr(value), float(value))


def as_json(value: Any) -> msgspec.Raw:
    """The JSON of a `Number`, as an `enc_hook`."""
    if type(value) is not Number:
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return msgspec.Raw(repr(value))


def as_float(value: Any) -> float:
    """A float for a target that has no more digits, also as an `enc_hook`. The first that is rounded gets a warning."""
    if not isinstance(value, float):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    if is_long(value):
        warn_of_rounding()
    return float(value)


def with_floats(value: Any, convert: Callable[[Any], float] = as_float) -> Any:
    """A copy of a value with a plain float for each `Number` in it."""
    if type(value) is dict:
        return {key: with_floats(item, convert) if type(item) in _NESTING else item for key, item in value.items()}
    if type(value) is list:
        return [with_floats(item, convert) if type(item) in _NESTING else item for item in value]
    return convert(value) if type(value) is Number else value


@functools.cache
def warn_of_rounding() -> None:
    """Log the warning, once."""
    _log.warning(
        "A JSON number has more digits than a float, and is rounded to one in this target. "
        "To keep them, give its field a `cast` to decimal or string"
    )


def has_many_digits(text: bytes) -> bool:
    """Whether a text has enough digits in a row for a number that is longer than a float."""
    return _LONG in text.translate(_ALIKE)


def may_be_rounded(body: bytes, value: Any) -> bool:
    """Whether parsed JSON may lack digits of its text. This is many times faster than `long_number` for each float."""
    if not has_many_digits(body):
        return False
    try:
        return msgspec.json.encode(value).translate(None, _NO_DIGITS) != body.translate(None, _NO_DIGITS)
    except UnicodeError, RecursionError:
        return True


def long_number(text: str) -> float | Decimal:
    """A JSON number as a float, which keeps its digits if it has too many. Beyond the floats, it is a decimal."""
    if not isfinite(value := float(text)):
        return Decimal(text)
    return Number(text) if _is_longer(text, value) else value


def padded_number(text: str) -> float | Decimal:
    """As `long_number`, but the zeros at the end of a fraction are kept too, and so is a 17th digit."""
    is_padded = text[-1] == "0" and text[-2] != "." and "e" not in text.lower()
    is_longer = len(text) > 16 and isfinite(value := float(text)) and text != repr(value)
    return Number(text) if is_padded or is_longer else long_number(text)


def _is_longer(text: str, value: float) -> bool:
    """Programs print a float with as few digits as identify it, or with 17."""
    if len(text) < 16 or text == repr(value):
        return False
    try:
        return Decimal(text) not in (Decimal(repr(value)), Decimal(f"{value:.17g}"))
    except ArithmeticError:  # an exponent that no decimal has
        return True
