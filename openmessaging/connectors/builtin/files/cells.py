"""The values that the text of a cell can stand for.

A cell has one reading for each convention under which it is valid. Choosing among them is left to its column.
"""

from __future__ import annotations

import re
import unicodedata
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

Row = tuple[int, list[str]]
"""The line on which a row starts, and its cells."""
ANY = ""
"""The convention of a cell that reads the same under all. The others are decimal marks and orders of a date."""
DAY_FIRST, MONTH_FIRST = "%d/%m/%Y", "%m/%d/%Y"
EPOCHS = {
    "excel": (datetime(1899, 12, 30), 86_400_000),
    "unix": (datetime(1970, 1, 1, tzinfo=UTC), 1000),
    "unix_ms": (datetime(1970, 1, 1, tzinfo=UTC), 1),
}
"""Dates that are written as numbers: the origin, and the milliseconds in a unit."""

_NUMBERS = {
    mark: re.compile(
        rf"([-+]?)(?=[{mark}]?\d)(\d*|[1-9]\d{{0,2}}([{other} '\u2019])\d{{3}}(?:\3\d{{3}})*)"
        rf"(?:[{mark}](\d+))?([eE][-+]?\d{{1,3}})?"
    )
    for mark, other in ((".", ","), (",", "."))
}
# Short cuts for the most common cells.
_FRACTION = re.compile(r"-?\d+\.(?:\d\d?|\d{4,})")
ISO = re.compile(r"\d{4}[-/]\d\d[-/]\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?Z?)?")
_NEGATIVE = re.compile(r"[\u2212\u2013](.+)|\((.+)\)|(.+)-")
_DATE = re.compile(r"(\d{1,4}|[a-z]{3,9})[-/. ] ?(\d\d?|[a-z]{3,9})[-/., ] ?(\d{1,4})(?:(?:t|,? +)(.+))?")
_TIME = re.compile(r"(\d\d?)(:\d\d(?::\d\d(?:[.,]\d{1,6}0*)?)?) ?([ap]m)? ?(?:(z|utc|gmt)|([-+]\d\d(?::?\d\d)?))?")
_MONTH_NAMES = "january february march april may june july august september october november december"
MONTH_FIRST_BY_NAME = rf"(?:{'|'.join(name[:3] for name in _MONTH_NAMES.split())})[a-z]*\W+\d"
"""The pattern of how a date such as `Jan 5, 2025` starts."""
_MONTHS = {name[:end]: month for month, name in enumerate(_MONTH_NAMES.split(), 1) for end in (3, 4, None)}


class KnownText(str):
    """A cell that the file itself marks as text, whatever it looks like."""

    __slots__ = ()


class Fault(str):
    """A cell of a sheet that has no value, such as `#DIV/0!`."""

    reason = "is a formula error. Correct it, or add the text to `null_values`"

    def because(self, reason: str) -> Fault:
        """The same, with another cause and next step."""
        self.reason = reason
        return self


def numbers(text: str) -> dict[str, Any]:
    """The readings of a number by decimal mark: an int, or a Decimal if it has a fraction or an exponent."""
    if len(text) > 100:
        return {}
    if text.removeprefix("-").isdecimal():
        return {ANY: int(text)}
    if _FRACTION.fullmatch(text):
        return {".": Decimal(text)}
    if ":" in text or text.isalpha():
        return {}
    text = re.sub(r"\s", " ", text)
    if negative := _NEGATIVE.fullmatch(text):
        text = "-" + "".join(negative.groups(""))
    readings: dict[str, Any] = {}
    for mark, pattern in _NUMBERS.items():
        if found := pattern.fullmatch(text):
            sign, whole, separator, fraction, exponent = found.groups("")
            whole = sign + whole.replace(separator, "")
            readings[mark] = Decimal(f"{whole}.{fraction}{exponent}") if fraction or exponent else int(whole)
    return _merged(readings)


def dates(text: str, date_format: str | None = None) -> dict[str, Any]:
    """The readings of a date, with or without a time, by the order of day and month."""
    with suppress(ValueError, OverflowError):
        if date_format in EPOCHS:
            origin, unit = EPOCHS[date_format]
            return {ANY: origin + timedelta(milliseconds=round(float(text.replace(",", ".")) * unit))}
        if date_format:
            value = datetime.strptime(text, date_format)
            return {ANY: value if re.search("%[HIXc]", date_format) else value.date()}
        if ISO.fullmatch(text):
            return {ANY: (datetime if len(text) > 10 else date).fromisoformat(text.replace("/", "-"))}
    found = _DATE.fullmatch(unicodedata.normalize("NFKC", text).lower())
    if not found:
        return {}
    first, second, third, rest = found.groups()
    if first.isdecimal() and len(first) == 4:
        orders = {ANY: (first, second, third)}
    elif len(third) != 4:
        return {}  # with two digits, neither the place of the year nor its century is known
    elif first in _MONTHS or second in _MONTHS:
        orders = {ANY: (third, first, second) if first in _MONTHS else (third, second, first)}
    else:
        orders = {DAY_FIRST: (third, second, first), MONTH_FIRST: (third, first, second)}
    clock = times(rest).get(ANY) if rest else None
    if rest and clock is None:
        return {}
    readings = {}
    for order, (year, month, day) in orders.items():
        with suppress(ValueError):
            plain = date(int(year), _MONTHS.get(month) or int(month), int(day))
            readings[order] = plain if clock is None else datetime.combine(plain, clock)
    return _merged(readings)


def times(text: str) -> dict[str, Any]:
    """The reading of a time of day."""
    if found := _TIME.fullmatch(text.lower()):
        hours, rest, half, utc, zone = found.groups("")
        hour = int(hours)
        if half and hour > 12:
            return {}
        if half:
            hour = hour % 12 + 12 * (half == "pm")
        with suppress(ValueError):
            return {ANY: time.fromisoformat(f"{hour:02}{rest}{'Z' if utc else zone}")}
    return {}


def booleans(text: str) -> dict[str, Any]:
    """The reading of a truth value."""
    if text.lower() in ("true", "yes", "t", "y", "1"):
        return {ANY: True}
    return {ANY: False} if text.lower() in ("false", "no", "f", "n", "0") else {}


def _merged(readings: dict[str, Any]) -> dict[str, Any]:
    values = list(readings.values())
    return {ANY: values[0]} if len(values) == 2 and values[0] == values[1] else readings
