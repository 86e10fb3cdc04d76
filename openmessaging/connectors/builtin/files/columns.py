"""A column of one file: what its cells are like, its decimal mark or order of day and month, and its values."""

from __future__ import annotations

import math
import re
from collections import Counter
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Literal

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.cells import ANY, DAY_FIRST, MONTH_FIRST, Fault
from openmessaging.connectors.builtin.files.column_types import NUMBERS, Settled, common_kind, lossless, traits_of
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.interface import ConnectException
from openmessaging.records.digits import WITH_DIGITS, Number
from openmessaging.records.inference import NO_VALUES
from openmessaging.records.record import FieldType, Schema

Origin = Literal["csv", "verbatim", "sheet"]
"""The kind of file that cells come from. In the last two, all but `KnownText` has one fixed spelling."""
MISSING = frozenset({"NA", "N/A", "n/a", "#N/A", "NULL", "null", "NaN", "nan", "\\N"})
_DATES = ("date", "datetime", "timestamp")
_LIMITS = {"int32": 1 << 31, "int64": 1 << 63}
_NOT_FINITE = frozenset({"inf", "-inf", "Inf", "-Inf", "Infinity", "-Infinity", "nan", "NaN"})
_SHORT_YEAR = re.compile(r"\d\d?([-/.])\d\d?\1\d\d(?: \d\d?(:\d\d)(:\d\d)?( [AP]M)?)?")
_CODE = re.compile(r"(?:0\d|\+\d{7})\d*|\+\d+ .*")
"""Postal codes, account and phone numbers, which would lose something as numbers."""
_MONEY = re.compile(
    r"price|amount|cost|total|balance|revenue|salary|payment|(?<![a-z])(?:fee|tax|fare)(?![a-z])", re.IGNORECASE
)
# Short cuts for the most common cells.
_WHOLE = re.compile(r"0|-?[1-9][0-9]{0,14}")
_WORDS = re.compile(rf"(?!{cells.MONTH_FIRST_BY_NAME}|true|false|inf|na|n/a|null)[a-z]", re.IGNORECASE | re.ASCII)
_FRACTION = re.compile(r"-?(?:0|[1-9][0-9]{0,6})\.([0-9]{1,2}|[0-9]{4,6})")


class Column:
    """A column that first observes every cell, is then given its type, and then converts the cells.

    Args:
        place: the start of a message about a cell, up to the number of its line.
        remembered: the number of distinct cells that are not parsed again.
    """

    def __init__(self, place: str, name: str, settings: TableSettings, origin: Origin, remembered: int = 0) -> None:
        self._prefix, self.name, self._origin, self._remembered = place, name, origin, remembered
        self.declared = settings.columns.get(name)
        self._decimal = settings.decimal
        self._date_format = None if settings.date_format in cells.EPOCHS and not self.declared else settings.date_format
        self._nulls = {"", *(settings.null_values or ())}
        self._missing = MISSING if settings.null_values is None and origin != "verbatim" else frozenset()
        self._numeric = self.declared is None or self.declared in NUMBERS
        self._is_money = bool(_MONEY.search(name))
        self._wordless = not self.declared and not self._date_format
        """Whether a cell that starts with a word is sure to be text."""
        self.type: str = self.declared or "string"
        self.counts: Counter[str] = Counter()
        """The number of cells of each kind. `point` and `comma` are numbers such as 1.234, which have two readings."""
        self.faulty = False
        """Whether a cell has an error in place of a value. Those have no kind."""
        self.evidence: dict[str, tuple[int, str]] = {}
        """For each convention, the line and text of the first cell that is valid under no other."""
        self._first: dict[str, tuple[int, str]] = {}
        """For each kind and trait, the first cell that has it."""
        self._ambiguous: tuple[int, str] | None = None
        self._doubtful_comma: tuple[int, str] | None = None
        """The first cell with a decimal comma in a comma-separated file, unless `decimal` is set."""
        self._only_zeros = True
        self._convention = ANY
        self._settled: Settled | None = None
        self._kinds: dict[str, str] = {}
        self._values: dict[str, Any] = {}

    def _readings(self, cell: str, kind: str | None) -> dict[str, Any]:
        """The possible values of a cell, by convention. With a `kind`, only values of that type are tried.

        This runs for each cell, as `_classify` and `_parse` do, so their steps are not functions of their own.
        """
        text = cell.strip()
        has_fixed_spelling = self._origin != "csv" and type(cell) is str
        in_sheet = has_fixed_spelling and self._origin == "sheet"

        if kind == "string" or (kind is None and _CODE.fullmatch(text)):
            return {}
        if kind == "time" or (kind is None and in_sheet and text[2:3] == ":"):
            return cells.times(text)
        if kind == "boolean" or (kind is None and text.lower() in ("true", "false")):
            return cells.booleans(text)

        may_be_number = kind not in _DATES and (kind or not cells.ISO.fullmatch(text))
        if may_be_number:
            if text in _NOT_FINITE and (kind or has_fixed_spelling) and text not in self._missing:
                return {ANY: float(text)}

            if in_sheet or (has_fixed_spelling and not self._decimal):
                # There are no thousands separators here, so either mark is the decimal mark.
                found = cells.numbers(text.replace(",", "."))
                if "." in found:
                    found = {ANY: found["."]}
                elif ANY not in found:
                    found = {}
            else:
                found = cells.numbers(text)
            if found or kind:
                return found

        if len(text) > 100:
            return {}
        ignores_date_format = in_sheet and self._date_format not in cells.EPOCHS
        return cells.dates(text, None if ignores_date_format else self._date_format)

    def observe(self, text: str, line: int) -> None:
        """Take note of a cell."""
        if text in self._nulls:
            return
        if type(text) is not str:
            if isinstance(text, Fault):
                self.faulty = True
            elif not text.isspace():
                self.counts[self._classify(text, line)] += 1
            return
        kind = self._kinds.get(text)
        if kind is None:
            if text.isspace():
                return
            kind = self._classify(text, line)
            if len(self._kinds) < self._remembered and len(text) < 40:
                self._kinds[text] = kind
        self.counts[kind] += 1

    def _classify(self, text: str, line: int) -> str:
        """Return the kind of a cell, and remember the first cell of each kind and trait.

        The first three branches are short cuts for the most common cells. Any other cell is parsed under every
        convention. It then has no reading (text), one reading, or two, as 1.234 and 01/02/2026 have.
        """
        is_plain = type(text) is str  # a subclass marks a cell that is known to be text
        traits: list[str] = []

        if is_plain and self._numeric and _WHOLE.fullmatch(text):
            if "int64" in self._first and "ungrouped" in self._first:
                return "int64"
            kind = "int64"
            traits = ["ungrouped"]

        elif is_plain and self._numeric and (fraction := _FRACTION.fullmatch(text)):
            kind = "float64"
            traits = ["ungrouped", f"scale {len(fraction[1])}"]
            if text[-1] == "0" and fraction[1] != "0":
                traits.append("padded")
            if not self.evidence.get(".") and self._origin != "sheet":
                self.evidence["."] = (line, text)

        elif "string" in self._first and (self.declared == "string" or (self._wordless and _WORDS.match(text))):
            return "string"

        else:
            readings = self._readings(text, self.declared) if is_plain or self.declared else {}
            if not readings:
                if text.strip() in self._missing:
                    kind = "missing"
                elif _CODE.fullmatch(text):
                    kind = "code"
                else:
                    kind = "string"

            elif len(readings) == 1:
                [(convention, value)] = readings.items()
                kind = _type_of(value, text)
                if kind in NUMBERS and not self.declared and type(value) is not float:
                    traits = traits_of(value, text.strip())
                    is_grouped = not self._decimal and traits and traits[-1].startswith("grouped")
                    if not is_grouped:
                        traits.append("ungrouped")
                if convention:
                    self.evidence.setdefault(convention, (line, text))

            else:
                if DAY_FIRST in readings:
                    kind = _type_of(readings[DAY_FIRST], text)
                else:
                    kind = "point" if "." in text else "comma"
                    traits = ["ungrouped"]
                    if text.rstrip(" )-").endswith("0"):
                        traits.append(f"{kind} padded")
                self._ambiguous = self._ambiguous or (line, text)
                self._only_zeros &= "000" in text

        for trait in (kind, *traits):
            if trait not in self._first:
                self._first[trait] = (line, text[:60])
        return kind

    def forget(self) -> None:
        """Free the memory of the cells that were parsed."""
        self._kinds, self._values = {}, {}

    def kind(self) -> str:
        """The type of the values so far. Numbers such as 1.234 count as whole until the decimal mark is known."""
        if self.declared == "datetime" and self.counts["timestamp"] > self.counts["datetime"]:
            return "timestamp"
        return self.declared or common_kind({"int64" if kind in ("point", "comma") else kind for kind in self.counts})

    def traits(self, in_file: set[str], delimiter: str) -> set[str]:
        """The traits of the cells, under the number and date conventions found in the file."""
        comma = self.evidence.get(",") if delimiter == "," and not self._decimal else None
        if comma and "," in comma[1] and "." not in self.evidence:
            self._doubtful_comma = comma
            if "." in in_file:  # "1,2" beside 19.99 is a list
                self._first.setdefault("odd", comma)
        if self._first and self._is_money:
            self._first["money"] = (0, self.name)
        traits = set(self._first)
        for kind, mark in (("point", "."), ("comma", ",")):
            if kind in traits:
                try:
                    fraction = self._decimal_mark(in_file, delimiter) == mark
                except ConnectException:  # which is raised again if the column does get a type of numbers
                    fraction = True
                traits |= {"float64", "scale 3"} if fraction else {"int64"}
                if fraction and f"{kind} padded" in traits:
                    traits.add("padded")
                    self._first.setdefault("padded", self._first[f"{kind} padded"])
        return traits

    def settle(self, settled: Settled | None, in_file: set[str], delimiter: str) -> None:
        """Decide how cells are converted: to the declared type, or else to the one given."""
        self._settled = None if self.declared else settled
        self.type = self.kind() if self.declared else settled.type if settled else "string"
        if self.type in NUMBERS:
            self._convention = self._decimal_mark(in_file, delimiter)
        elif self.type in _DATES:
            day, month = ((self._date_format or "").find(code) for code in ("%d", "%m"))
            if min(day, month) == 0:
                self._convention = DAY_FIRST if day < month else MONTH_FIRST
            else:
                dotted = self._ambiguous and re.match(r"\d+\.", self._ambiguous[1])  # nowhere month first
                usual = DAY_FIRST if dotted else None
                self._convention = self._choose("date_format", (DAY_FIRST, MONTH_FIRST), in_file, usual)

    def warning(self) -> str | None:
        """A warning about an unexpected inferred type, with the first cell that shows it."""
        if not self._settled or self._origin == "verbatim":
            return None
        first, cure = self._first, "Give it a type in `columns`"
        if self.type == "string":
            if 0 < self.counts["string"] * 2 < self.counts.total() - self.counts["missing"]:
                return f"{self._place(*first['string'])} makes the whole column text. {cure}"
            if self.kind() in NUMBERS and lossless(first.keys()) == Settled("string"):
                grouped = (cell for trait, cell in first.items() if trait.startswith("grouped"))
                cell = first.get("odd") or first.get("padded") or next(grouped)
                return f"{self._place(*cell)} could be a code, so the column stays text. {cure}"
        elif self._settled.lenient and "odd" in first:
            return f"{self._place(*first['odd'])} becomes a number, as it did before the upgrade. {cure}"
        elif self._settled.lenient and self.type == "float64" and "padded" in first:
            return f"{self._place(*first['padded'])} loses its trailing zeros, as the column is already float64. {cure}"
        elif self._doubtful_comma and self.type in NUMBERS:
            cure = 'Set `decimal: ","` to confirm it, or give it the type string in `columns`'
            return f"{self._place(*self._doubtful_comma)} is read with a decimal comma, but could be a list. {cure}"
        return None

    def _decimal_mark(self, in_file: set[str], delimiter: str) -> str:
        usual = "." if delimiter == "," and not self.counts["comma"] else None
        if self.declared in _LIMITS and not self._only_zeros:
            # At worst this makes a fraction of a whole number, which is then refused.
            usual = {",": ".", ";": ","}.get(delimiter)
        return self._decimal or self._choose("decimal", (".", ","), in_file, usual)

    def _choose(self, setting: str, options: tuple[str, str], in_file: set[str], usual: str | None) -> str:
        cure = f'Set `{setting}: "{options[0]}"` or `{setting}: "{options[1]}"`'
        evidence = {convention: cell for convention, cell in self.evidence.items() if convention in options}
        if len(evidence) > 1:
            (line, text), other = evidence.values()
            unit = self._prefix.rpartition(" ")[2]
            raise ConnectException(f"{self._place(*other)} is not written like {text!r} in {unit} {line}. {cure}")
        shown = set(evidence) or in_file.intersection(options)
        if len(shown) == 1:
            return shown.pop()
        if self._ambiguous and (shown or not usual):
            doubt = "decimals or thousands" if setting == "decimal" else "the day or the month first"
            raise ConnectException(f"{self._place(*self._ambiguous)} is ambiguous: it may have {doubt}. {cure}")
        return usual or ANY

    def schema(self) -> Schema:
        """The schema of the type."""
        if self._settled and self._settled.padded:
            return WITH_DIGITS
        return Schema(FieldType(self.type)) if self.declared or self._settled else NO_VALUES

    def convert(self, text: str, line: int) -> Any:
        """The value of a cell. Raises ValueError if it is not of the column's type, or would change in it."""
        kind = self.type
        if type(text) is not str:
            return self._convert_marked(text, line)
        if text in self._nulls:
            return None
        if kind == "string":
            return text
        if text in self._values:
            return self._values[text]
        value = int(text) if kind == "int64" and _WHOLE.fullmatch(text) else self._parse(text, line)
        if len(self._values) < self._remembered and len(text) < 40:
            self._values[text] = value
        return value

    def _convert_marked(self, text: str, line: int) -> Any:
        if text and text in self._nulls:
            return None
        if isinstance(text, Fault):
            if text in self._missing:
                return None
            raise ValueError(f"{self._place(line, text)} {text.reason}")
        return str(text) if self.type == "string" else self._parse(text, line)

    def _parse(self, text: str, line: int) -> Any:
        """The value of a cell in a column that is not text. Raises ValueError if the cell does not fit the type."""
        kind = self.type
        settled = self._settled  # None if the type is declared

        # Short cuts for the most common fractions.
        if kind == "float64" and self._convention == ".":
            if text[-1:] != "0" and _FRACTION.fullmatch(text):
                return float(text)
            if settled and settled.padded and _FRACTION.fullmatch(text):
                return Number(text)

        bare = text.strip()
        if not bare or bare in self._missing:
            return None

        readings = self._readings(text, kind)
        reading = readings.get(ANY, readings.get(self._convention))
        value = None if reading is None else _exactly(reading, kind)
        if not settled:
            if value is None:
                raise ValueError(f"{self._place(line, text)} {self._fault(bare, readings)}")
            return value

        if value is None:
            raise self._not_as_inferred(line, text, "is not a valid")
        if _changes(reading, bare, settled, is_money=self._is_money):
            raise self._not_as_inferred(line, text, "would change as")

        keeps_zeros = kind == "float64" and not settled.lenient
        if keeps_zeros and isinstance(reading, Decimal) and "padded" in traits_of(reading, bare):
            return Number(f"{reading:f}")
        return value

    def _not_as_inferred(self, line: int, text: str, problem: str) -> ValueError:
        """The error for a cell that does not fit the inferred type. It suggests a type that fits this file."""
        traits = set(self._first)
        if self.counts["point"] or self.counts["comma"]:
            traits.add("float64")

        in_this_file = lossless(traits)
        if in_this_file and in_this_file.type != self.type:
            better = in_this_file.type
        elif in_this_file and in_this_file.padded:
            better = "decimal"
        else:
            better = "string"

        return ValueError(
            f"{self._place(line, text)} {problem} {self.type}, the type that the pipeline has inferred for this "
            f"column from other rows. Correct it, or set `columns: {{{self.name}: {better}}}`"
        )

    def _fault(self, text: str, readings: dict[str, Any]) -> str:
        kind = self.type
        if kind in _DATES and not self._date_format and (short := _SHORT_YEAR.fullmatch(text)):
            mark, minutes, seconds, half = short.groups()
            clock = (" %I:%M" if half else " %H:%M") * bool(minutes) + ":%S" * bool(seconds) + " %p" * bool(half)
            return (
                "has a two-digit year, so its order and century are unknown. "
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
        return f"is not a valid {what.get(kind, kind) if readings else kind}. Correct it, or {cure}"

    def _place(self, line: int, text: str) -> str:
        return f"{self._prefix} {line}, column {self.name}: {text[:60]!r}"


def _changes(reading: Any, text: str, settled: Settled, *, is_money: bool) -> bool:
    """Whether a cell that can be read as an inferred type would lose something in it."""
    if settled.type == "boolean":
        return text.lower() not in ("true", "false")
    if settled.type not in NUMBERS or type(reading) is float:
        return False
    if _CODE.fullmatch(text) or (settled.type == "float64" and _type_of(reading, text) == "decimal"):
        return True
    traits = [] if settled.lenient else traits_of(reading, text)
    return "odd" in traits or (
        settled.type == "float64"
        and "padded" in traits
        and not (settled.padded or is_money)
        and f"scale {settled.scale}" not in traits
    )


def _type_of(value: Any, text: str) -> str:
    if type(value) is int:
        return "int64" if abs(value) < _LIMITS["int64"] else "code"
    if isinstance(value, Decimal):
        exact = len(text) < 16 or "e" in text.lower() or Decimal(repr(float(value))) == value
        return "float64" if exact else "decimal"
    if isinstance(value, datetime):
        return "timestamp" if value.tzinfo else "datetime"
    return {float: "float64", bool: "boolean", date: "date", time: "time"}[type(value)]


def _exactly(value: Any, kind: str) -> Any:
    """A reading as a value of a type, or None if that would change it."""
    if type(value) is float:  # infinite, or not a number
        return value if kind == "float64" else None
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
