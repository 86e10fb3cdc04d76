"""The type of a CSV column, and its decimal mark or order of day and month, decided from all of its cells."""

from __future__ import annotations

import logging
import math
import re
from collections import Counter
from collections.abc import Collection
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Literal

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.cells import ANY, DAY_FIRST, MONTH_FIRST
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.record import FieldType, Schema

_log = logging.getLogger(__name__)

ColumnType = Literal[
    "string", "int32", "int64", "float64", "decimal", "boolean", "date", "time", "datetime", "timestamp"
]
NUMBERS = ("int32", "int64", "float64", "decimal")
NO_VALUES = Schema(FieldType.STRING, doc="no values")
"""The schema of an empty column. Parquet leaves its type open, since the next file may have numbers in it."""
_DATES = ("date", "datetime", "timestamp")
_REMEMBERED = 512
"""The number of distinct cells per column that are not parsed again."""
_LIMITS = {"int32": 1 << 31, "int64": 1 << 63}
_MISSING = frozenset({"NA", "N/A", "n/a", "#N/A", "NULL", "null", "NaN", "nan", "\\N"})
_SHORT_YEAR = re.compile(r"\d\d?([-/.])\d\d?\1\d\d(?: \d\d?(:\d\d)(:\d\d)?( [AP]M)?)?")
_CODE = re.compile(r"(?:0\d|\+\d{7})\d*|\+\d+ .*")
"""Postal codes, account and phone numbers, which would lose something as numbers."""


class Column:
    """A column that first observes every cell, then infers its type, and then converts the cells."""

    def __init__(
        self,
        file: str,
        name: str,
        declared: ColumnType | None,
        date_format: str | None,
        null_values: Collection[str] | None,
    ) -> None:
        self._file, self.name, self._declared = file, name, declared
        self._date_format = None if date_format in cells.EPOCHS and not declared else date_format
        self._nulls = {"", *(null_values or ())}
        self._missing = _MISSING if null_values is None else frozenset()
        self.type: str = declared or "string"
        self.counts: Counter[str] = Counter()
        """The number of cells of each type."""
        self.evidence: dict[str, tuple[int, str]] = {}
        """For each convention, the line and text of the first cell that is valid under no other."""
        self._first: dict[str, tuple[int, str]] = {}
        self._ambiguous: tuple[int, str] | None = None
        self._only_zeros = True
        self._convention = ANY
        self._kinds: dict[str, str] = {}
        self._values: dict[str, Any] = {}

    def _interpretations(self, text: str, kind: str | None) -> dict[str, Any]:
        if kind in NUMBERS:
            return cells.numbers(text)
        if kind in _DATES:
            return cells.dates(text, self._date_format)
        if kind == "time":
            return cells.times(text)
        if kind == "boolean" or (kind is None and text.lower() in ("true", "false")):
            return cells.booleans(text)
        if kind == "string" or _CODE.fullmatch(text):
            return {}
        return cells.numbers(text) or cells.dates(text, self._date_format)

    def observe(self, text: str, line: int) -> None:
        """Take note of a cell."""
        if text in self._nulls:
            return
        if known := self._kinds.get(text):
            self.counts[known] += 1
            return
        readings = self._interpretations(text.strip(), self._declared)
        if not readings:
            kind = "missing" if text in self._missing else "code" if _CODE.fullmatch(text) else "string"
        elif len(readings) == 1:
            [(convention, value)] = readings.items()
            kind = _type_of(value, text)
            if convention:
                self.evidence.setdefault(convention, (line, text))
        else:
            kind = _type_of(readings[DAY_FIRST], text) if DAY_FIRST in readings else "point" if "." in text else "comma"
            self._ambiguous = self._ambiguous or (line, text)
            self._only_zeros &= "000" in text
        self.counts[kind] += 1
        if len(self._kinds) < _REMEMBERED and len(text) < 40:
            self._kinds[text] = kind
        if kind not in self._first:
            self._first[kind] = (line, text)

    def infer(self) -> str:
        """The type of the cells so far. Numbers such as 1.234 count as whole until the decimal mark is known."""
        kinds = self.counts.keys() - {"missing"}
        if self._declared == "datetime" and self.counts["timestamp"] > self.counts["datetime"]:
            return "timestamp"
        if self._declared or not kinds:
            return self._declared or "string"
        if kinds <= {*NUMBERS, "point", "comma"}:
            return next((kind for kind in ("decimal", "float64") if kind in kinds), "int64")
        if kinds == {"date", "datetime"}:
            return "datetime"
        return kinds.pop() if len(kinds) == 1 and "code" not in kinds else "string"

    def infer_type(self, in_file: set[str], decimal: str | None, delimiter: str) -> None:
        """Decide how cells are converted, given the conventions that the file's columns have evidence for."""
        self.type = self.infer()
        if self.type in NUMBERS:
            usual = "." if delimiter == "," and not self.counts["comma"] else None
            if self._declared in _LIMITS and not self._only_zeros:
                # At worst this makes a fraction of a whole number, which is then refused.
                usual = {",": ".", ";": ","}.get(delimiter)
            self._convention = decimal or self._choose("decimal", (".", ","), in_file, usual)
            fractions = self.counts["point" if self._convention == "." else "comma"]
            if fractions and self.type == "int64" and not self._declared:
                self.type = "float64"
        elif self.type in _DATES:
            day, month = ((self._date_format or "").find(code) for code in ("%d", "%m"))
            if min(day, month) == 0:
                self._convention = DAY_FIRST if day < month else MONTH_FIRST
            else:
                dotted = self._ambiguous and re.match(r"\d+\.", self._ambiguous[1])  # nowhere month first
                usual = DAY_FIRST if dotted else None
                self._convention = self._choose("date_format", (DAY_FIRST, MONTH_FIRST), in_file, usual)
        elif not self._declared and 0 < self.counts["string"] * 2 < self.counts.total() - self.counts["missing"]:
            line, text = self._first["string"]
            _log.warning("%s makes the whole column text. Give it a type in `columns`", self._place(line, text))

    def _choose(self, setting: str, options: tuple[str, str], in_file: set[str], usual: str | None) -> str:
        cure = f'Set `{setting}: "{options[0]}"` or `{setting}: "{options[1]}"`'
        if len(self.evidence) > 1:
            (line, text), other = self.evidence.values()
            raise ConnectException(f"{self._place(*other)} is not written like {text!r} in line {line}. {cure}")
        shown = set(self.evidence) or in_file.intersection(options)
        if len(shown) == 1:
            return shown.pop()
        if self._ambiguous and (shown or not usual):
            doubt = "decimals or thousands" if setting == "decimal" else "the day or the month first"
            raise ConnectException(f"{self._place(*self._ambiguous)} is ambiguous: it may have {doubt}. {cure}")
        return usual or ANY

    def schema(self) -> Schema:
        """The schema of the inferred type."""
        return Schema(FieldType(self.type)) if self.counts or self._declared else NO_VALUES

    def convert(self, text: str, line: int) -> Any:
        """The value of a cell. Raises ValueError if it is not of the column's type."""
        kind = self.type
        if text in self._nulls:
            return None
        if kind == "string":
            return text
        if text in self._values:
            return self._values[text]
        if text in self._missing:
            return None
        readings = self._interpretations(text.strip(), kind)
        value = readings.get(ANY, readings.get(self._convention))
        if value is not None and (value := _exactly(value, kind)) is not None:
            if text in self._kinds:
                self._values[text] = value
            return value
        if kind in _DATES and not self._date_format and (short := _SHORT_YEAR.fullmatch(text)):
            mark, minutes, seconds, half = short.groups()
            clock = (" %I:%M" if half else " %H:%M") * bool(minutes) + ":%S" * bool(seconds) + " %p" * bool(half)
            raise ValueError(
                f"{self._place(line, text)} has a year of two digits, so its order and century are unknown. "
                f'Set `date_format`, such as "%d{mark}%m{mark}%y{clock}" or "%m{mark}%d{mark}%y{clock}"'
            )
        if kind in _DATES and not readings:
            cure = 'set `date_format`, such as "%m/%d/%y %H:%M", or for numbers excel, unix or unix_ms'
        elif kind in NUMBERS and readings.keys() - {ANY, self._convention}:
            cure = "set `decimal` to the file's decimal mark"
        elif readings:
            cure = "change the type in `columns`"
        else:
            cure = "change the type in `columns`, or add the text to `null_values`"
        what = {"datetime": "datetime (without a time zone)", "timestamp": "timestamp (with a time zone)"}
        raise ValueError(
            f"{self._place(line, text)} is not a valid {what.get(kind, kind) if readings else kind}. "
            f"Correct it, or {cure}"
        )

    def _place(self, line: int, text: str) -> str:
        return f"{self._file}, line {line}, column {self.name}: {text[:60]!r}"


def _type_of(value: Any, text: str) -> str:
    if type(value) is int:
        return "int64" if abs(value) < _LIMITS["int64"] else "code"
    if isinstance(value, Decimal):
        exact = len(text) < 16 or "e" in text.lower() or Decimal(repr(float(value))) == value
        return "float64" if exact else "decimal"
    if isinstance(value, datetime):
        return "timestamp" if value.tzinfo else "datetime"
    return {bool: "boolean", date: "date", time: "time"}[type(value)]


def _exactly(value: Any, kind: str) -> Any:
    """A reading as a value of a type, or None if that would change it."""
    if kind in _LIMITS:
        return int(value) if -_LIMITS[kind] <= value < _LIMITS[kind] and value == int(value) else None
    if kind == "float64":
        number = float(value)
        return number if math.isfinite(number) and (type(value) is not int or number == value) else None
    if kind == "decimal":
        return Decimal(value)
    if kind in _DATES:
        moment = value if isinstance(value, datetime) else datetime.combine(value, time())
        if kind == "date":
            return moment.date() if moment.time() == time() else None
        return moment if (moment.tzinfo is not None) == (kind == "timestamp") else None
    return value
