"""A sheet of an Excel workbook as a table. Its numbers, dates and truth values become cells in one plain spelling."""

from __future__ import annotations

import math
import re
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from datetime import datetime, time, timedelta
from functools import lru_cache
from typing import IO

from openmessaging.connectors.builtin.files.cells import Fault, KnownText, Row
from openmessaging.connectors.builtin.files.excel.workbook import (
    Attributes,
    Content,
    SharedStrings,
    Sheet,
    Workbook,
    column_index,
    unescaped,
)
from openmessaging.connectors.builtin.files.formats import EMPTY_ROW, MAX_RECORD_BYTES, Skipped, Unreadable
from openmessaging.connectors.builtin.files.layout import SAMPLE_BYTES, SAMPLE_ROWS, arrange
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.builtin.files.tables import ABOVE_HEADER, Table

_DAY_MS = 86_400_000
_NO_VALUE = "is a formula without a stored value. Open the workbook in a spreadsheet program and save it"
_NO_DATE = "is formatted as a date, but there is no such day. Correct it, or add the text to `null_values`"
_LITERAL = re.compile(r'"[^"]*"|[\\_*].|\[(?![hms]+\])[^\]]*\]|general|e[-+]|am/pm|a/p')
_Stored = tuple[str, str, str, bool]
"""A cell as the file has it: its type, its style, its value, and whether it is a formula."""
_Range = tuple[int, int, int, int]


def open_sheet(
    file: IO[bytes], name: str, settings: TableSettings, stack: ExitStack
) -> Generator[None, None, Table | None]:
    """The table of a workbook's sheet, which is usable until `stack` closes; None if it is empty. Raises Unreadable."""
    book = Workbook(file)
    sheet = yield from _choose(book, settings.sheet)
    if sheet is None:
        return None
    strings = SharedStrings()
    stack.callback(strings.close)
    yield from book.strings(strings)
    merged = [] if settings.fill_merged is False else (yield from book.merged(sheet))
    name = f"{name}, sheet {sheet.name!r}"
    values = _Values(book, strings, name)
    sample, size = [], 0
    for row in values.rows(sheet, []):
        if row is None:
            yield None
        elif row[0] >= (settings.header or 0):
            sample.append(row)
            size += sum(map(len, row[1])) + 8 * len(row[1])
            if len(sample) == SAMPLE_ROWS or (size > SAMPLE_BYTES and len(sample) > 1):
                break
    if not sample:
        if settings.header:
            raise Unreadable(f"has nothing in or below row {settings.header} of {sheet.name!r}. Correct `header`")
        return None
    width = max(len(row) for _, row in sample)
    layout = arrange(name, [(number, row + [""] * (width - len(row))) for number, row in sample], "", settings)
    width = len(layout.names)
    merged = [each for each in merged if each[0] > layout.header]
    if merged and not settings.fill_merged:
        values.warnings.append(
            f"{name}, row {merged[0][0]}: merged cells have their value only in the first cell. "
            "Set `fill_merged: true` to repeat it in the others, or `false` to leave them empty"
        )

    def rows() -> Iterator[Row | Skipped | None]:
        last = 0
        for row in values.rows(sheet, merged if settings.fill_merged else []):
            if row is None:
                yield None
                continue
            number, cells = row
            if last >= max(layout.header, 1) and number > last + 1:
                yield Skipped(EMPTY_ROW.reason, number - last - 1)
            last = number
            while len(cells) > width and not cells[-1].strip():
                cells.pop()
            yield ABOVE_HEADER if number < layout.header else (number, cells + [""] * (width - len(cells)))

    return Table(name, "sheet", layout, settings, rows, values.warnings)


def _choose(book: Workbook, wanted: str | int | None) -> Generator[None, None, Sheet | None]:
    if wanted is not None:
        found = [sheet for sheet in book.sheets if sheet.name.casefold() == str(wanted).casefold()]
        if isinstance(wanted, int) and wanted <= len(book.sheets):
            return book.sheets[wanted - 1]
        if not found:
            raise Unreadable(f"has no sheet {wanted!r}. Set `sheet` to one of {_names(book.sheets)}")
        return found[0]
    filled = []
    for sheet in book.sheets:
        for row in _stored_rows(book, sheet):
            if row:
                filled.append(sheet)
                break
            yield
    shown = [sheet for sheet in filled if not sheet.hidden] or filled
    if len(shown) > 1:
        raise Unreadable(f"has several sheets with data. Set `sheet` to one of {_names(shown)}")
    return shown[0] if shown else None


def _names(sheets: list[Sheet]) -> str:
    return ", ".join(repr(sheet.name) for sheet in sheets[:30])


def _stored_rows(book: Workbook, sheet: Sheet) -> Iterator[tuple[int, dict[int, _Stored]] | None]:
    """The rows that have cells with content, and None after each piece of the file."""
    ready: list[tuple[int, dict[int, _Stored]]] = []
    cells: dict[int, _Stored] = {}
    content, cell = Content(), {"": ""}
    number, index, size, formula = 0, -1, 0, False

    def start(name: str, attributes: Attributes) -> None:
        nonlocal number, index, cell, formula, size
        if name == "c":
            cell, formula = attributes, False
            index = column_index(cell["r"].rstrip("0123456789")) if "r" in cell else index + 1
        elif name == "row":
            number, index, size = int(attributes.get("r", number + 1)), -1, 0
        elif name == "f":
            formula = True
        else:
            content.start(name)

    def end(name: str) -> None:
        nonlocal cells, size
        if name == "c":
            if (value := content.take()) or formula:
                cells[index] = (cell.get("t", "n"), cell.get("s", "0"), value, formula)
                if (size := size + len(value)) > MAX_RECORD_BYTES or index > 1 << 15:
                    raise _too_long(sheet, number)
        elif name != "row":
            content.end(name)
        elif cells:
            ready.append((number, cells))
            cells = {}

    try:
        for _ in book.parse(sheet.part, start, end, content.add):
            yield from ready
            ready.clear()
            yield None
    except ValueError as error:
        raise Unreadable(f"is damaged in row {number} of {sheet.name!r}: {error}. Save it again as .xlsx") from None


def _too_long(sheet: Sheet, number: int) -> Unreadable:
    return Unreadable(f"has more than {MAX_RECORD_BYTES >> 20} MiB in row {number} of {sheet.name!r}. Shorten it")


class _Values:
    """Gives stored cells the values that a user sees in them."""

    def __init__(self, book: Workbook, strings: SharedStrings, name: str) -> None:
        self._book, self._strings, self._name = book, strings, name
        self._formats = {str(style): _format_kind(code) for style, code in enumerate(book.number_formats())}
        self._doubts_zeros = book.uncalculated
        self.warnings: list[str] = []

    def rows(self, sheet: Sheet, merged: list[_Range]) -> Iterator[Row | None]:
        """The rows that are not empty, each up to its last value, which is repeated over the `merged` ranges."""
        ahead = merged[::-1]
        spans: list[tuple[_Range, _Stored]] = []
        for stored in _stored_rows(self._book, sheet):
            if stored is None:
                yield None
                continue
            number, cells = stored
            while ahead and ahead[-1][0] <= number:
                span = ahead.pop()
                if span[0] == number and span[1] in cells:
                    spans.append((span, cells[span[1]]))
            if spans:
                spans = [each for each in spans if each[0][2] >= number]
                for (_, left, _, right), cell in spans:
                    cells |= dict.fromkeys(range(left, right + 1), cell)
            row, size = [""] * (max(cells) + 1), 0
            for index, cell in cells.items():
                row[index] = text = self._cell(number, *cell)
                if (size := size + len(text)) > MAX_RECORD_BYTES:
                    raise _too_long(sheet, number)
            if any(map(str.strip, row)):
                while not row[-1]:
                    row.pop()
                yield number, row

    def _cell(self, number: int, kind: str, style: str, value: str, formula: bool) -> str:
        if kind in ("str", "inlineStr"):
            return KnownText(unescaped(value)) if value else ""
        if not value:
            return Fault("=").because(_NO_VALUE)
        if kind == "e":
            return Fault(value)
        if kind == "b":
            return "true" if value.strip() in ("1", "true") else "false"
        if formula and value == "0" and self._doubts_zeros:
            self._doubts_zeros = False
            self.warnings.append(
                f"{self._name}, row {number}: a formula has the stored value 0, and the program that wrote the "
                "workbook may not have calculated it. Open it in a spreadsheet program and save it"
            )
        meaning = self._formats.get(style, "")
        try:
            if kind == "s":
                text = self._strings.get(int(value))
                return KnownText(text) if text else ""
            if kind == "d":
                return _iso(value.strip(), meaning)
            return self._number(value.strip(), meaning)
        except ValueError, IndexError:
            return Fault(value[:60]).because("does not match the cell's type. Save the workbook again as .xlsx")

    def _number(self, value: str, meaning: str) -> str:
        if not value.removeprefix("-").isdecimal():
            number = float(value)
            if not math.isfinite(number):
                raise ValueError(value)
            value = str(int(number)) if number.is_integer() and abs(number) < 1e15 else repr(number)
        if not meaning:
            return value
        if meaning.startswith("0"):  # a code with leading zeros
            if not value.isdecimal():
                return value
            digits = list(value.zfill(meaning.count("0")))
            shown = [digits.pop() if mark == "0" else mark for mark in reversed(meaning)]
            return KnownText("".join(digits + shown[::-1]))
        try:
            return self._moment(round(float(value) * _DAY_MS), meaning)
        except OverflowError:
            return Fault(value).because(_NO_DATE)

    def _moment(self, ms: int, meaning: str) -> str:
        if meaning == "duration":
            seconds, rest = divmod(abs(ms), 1000)
            text = f"{'-' * (ms < 0)}{seconds // 3600}:{seconds // 60 % 60:02}:{seconds % 60:02}"
            return KnownText(f"{text}.{rest:03}" if rest else text)
        days = ms // _DAY_MS
        if meaning == "time" and not days:
            return (datetime.min + timedelta(milliseconds=ms)).time().isoformat()
        if self._book.from_1904:
            origin = datetime(1904, 1, 1)
        elif days in (0, 60):  # Excel shows them as 0 January and 29 February 1900
            raise OverflowError
        else:
            origin = datetime(1899, 12, 31 if 0 < days < 60 else 30)
        return _spelled(origin + timedelta(milliseconds=ms), meaning)


def _iso(value: str, meaning: str) -> str:
    if value[2:3] == ":":
        return time.fromisoformat(value).isoformat()
    return _spelled(datetime.fromisoformat(value), meaning if "T" in value else "date")


def _spelled(moment: datetime, meaning: str) -> str:
    """A time that the format hides is kept."""
    return (moment.date() if meaning == "date" and moment.time() == time() else moment).isoformat()


@lru_cache(1024)
def _format_kind(code: str) -> str:
    """The meaning of a cell's number format: date, time, datetime, duration, a pattern of zeros, or nothing."""
    pattern = re.sub(r'[\\"]', "", code)
    if re.fullmatch(r"0[0 -]{0,30}0", pattern):
        return pattern
    code = _LITERAL.sub("", code.lower()).partition(";")[0]
    if "[" in code:
        return "duration"
    day, clock = bool(re.search("[dy]", code)), bool(re.search("[hs]", code))
    return "datetime" if day and clock else "time" if clock else "date" if day or "m" in code else ""
