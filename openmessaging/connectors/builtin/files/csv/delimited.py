"""CSV files, opened as tables and written whole."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import date, time
from decimal import Decimal
from typing import Any

import google_crc32c
import msgspec

from openmessaging.connectors.builtin.files.cells import MONTH_FIRST_BY_NAME, Row
from openmessaging.connectors.builtin.files.columns import MISSING, Origin
from openmessaging.connectors.builtin.files.csv.splitting import FORMULA, Malformed, Unfinished, split
from openmessaging.connectors.builtin.files.formats import EMPTY_ROW, HTML, NOT_DATA, Skipped
from openmessaging.connectors.builtin.files.layout import SAMPLE_BYTES, SAMPLE_ROWS, Layout, detect
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.builtin.files.tables import ABOVE_HEADER, Table
from openmessaging.connectors.builtin.files.text import SET_ENCODING, Text, encode_lines
from openmessaging.connectors.interface import ConnectException

_FROM_SINK = re.compile(r".*\+[^/+]*\+\d{12,}\.csv(\.\w+)?")
_PLACES = 80
_SPECIAL = re.compile(r'[",;|\x00-\x1f]')
_NOT_PLAIN = re.compile(
    rf"[^\w']|\d|{MONTH_FIRST_BY_NAME}"
    rf"|(?:true|false|inf|infinity|{'|'.join(map(re.escape, sorted(MISSING)))}|)$",
    re.IGNORECASE,
)
"""The start of text that could be taken for a value of another type, for null or for a formula."""


def open_csv(
    reopen: Callable[[], Text], settings: TableSettings, stored: Mapping[str, Any]
) -> Generator[None, None, Table | None]:
    """The table of a file; None if it is empty. `stored` is the offset from which it is read."""
    plain = settings.header is None and settings.footer is None and not settings.comment
    if settings.verbatim is None and plain and _FROM_SINK.fullmatch(reopen().name):
        table = _table(reopen, replace(settings, verbatim=True))
        # Release 0.2.0 did not count rows of nulls. A file that it has begun is finished in its way.
        if table is None or (yield from _begins_as_stored(table, stored)):
            return table
    return _table(reopen, settings)


def _begins_as_stored(table: Table, stored: Mapping[str, Any]) -> Generator[None, None, bool]:
    if not stored.get("records") or "checksum" not in stored:
        return True
    count = checksum = 0
    for item in table.rows():
        if item is not None and not isinstance(item, Skipped):
            count, checksum = count + 1, google_crc32c.extend(checksum ^ 1, table.raw(item[1]))
            if count == stored["records"]:
                break
            if count % 1000 == 0:
                yield
    return bool(checksum == stored["checksum"])


def _table(reopen: Callable[[], Text], settings: TableSettings) -> Table | None:
    """Detect the layout of a file from its first lines. Returns None if the file is empty."""
    text = reopen()
    sample, has_more = _sample(text, settings)
    if HTML.match("".join(content for _, content in sample[:20]).encode()):
        raise ConnectException(f"{text.name.partition('?')[0]} {NOT_DATA}")

    layout = detect(text.name, sample, settings)
    if layout is None:
        if has_more:
            raise ConnectException(f"{text.name} has no header in its first {SAMPLE_ROWS} lines. Set `header`")
        if text.line and not sample and settings.header and not text.growing:
            raise ConnectException(f"{text.name} ends before line {settings.header}. Correct `header`")
        return None

    origin: Origin = "verbatim" if settings.verbatim else "csv"
    warnings: list[str] = []

    def warn_of_joined_lines(first: int, last: int) -> None:
        if not warnings:
            warnings.append(
                f"{text.name}: a quote joins the lines {first} to {last} into one row, though each looks like a row. "
                'If quotes are ordinary characters, set `quote: ""`'
            )

    # Many programs write tabs without any quoting, while a tab inside a value is rare.
    joined = warn_of_joined_lines if layout.delimiter == "\t" and not settings.verbatim else None
    return Table(text.name, origin, layout, settings, lambda: _rows(reopen(), layout, settings, joined), warnings)


def _sample(text: Text, settings: TableSettings) -> tuple[list[tuple[int, str]], bool]:
    """The first numbered lines from `header` on, and whether a line with content follows them."""
    sample: list[tuple[int, str]] = []
    size = 0
    for line, content in _lines(text):
        is_leading_comment = settings.comment and not sample and content.startswith(settings.comment)
        if line < (settings.header or 0) or is_leading_comment:
            continue

        is_full = len(sample) == SAMPLE_ROWS or (size > SAMPLE_BYTES and len(sample) > 1)
        if not is_full:
            sample.append((line, content))
            size += len(content)
        elif content.strip():
            return sample, True
    return sample, False


def _lines(text: Text) -> Iterator[tuple[int, str]]:
    try:
        yield from enumerate(map(bytes.decode, text.lines()), 1)
    except UnicodeDecodeError as error:
        byte = error.object[error.start]
        raise ConnectException(f"{text.name}, line {text.line}: byte {byte:#x} is not UTF-8. {SET_ENCODING}") from None


def _rows(
    text: Text, layout: Layout, settings: TableSettings, joined: Callable[[int, int], None] | None
) -> Iterator[Row | Skipped]:
    lines = _lines(text)
    for _ in zip(range(layout.header - 1), lines, strict=False):  # a title need not be valid CSV
        yield ABOVE_HEADER
    rows = split(lines, layout.delimiter, settings, joined=joined)
    try:
        if settings.verbatim and len(layout.names) > 1:
            yield from (EMPTY_ROW if isinstance(row, tuple) and row[1] == [""] else row for row in rows)
        else:
            yield from rows
    except Malformed as error:
        if not (text.growing and isinstance(error, Unfinished)):
            raise ConnectException(f"{text.name}, {error}") from None


@dataclass(frozen=True)
class CsvWriter:
    """Writes files as RFC 4180 describes them. Text is in quotes wherever it could be taken for something else."""

    delimiter: str
    decimal: str
    bom: bool
    escape_formulas: bool

    def encode(self, rows: list[dict[str, Any]], names: list[str]) -> bytes:
        """A file with a header. Values other than text are written as in JSON."""
        names = names or ["value"]
        join, cell = self.delimiter.join, self.cell
        lines = [join(map(cell, names)), *(join(map(cell, map(row.get, names))) for row in rows), ""]
        return "\r\n".join(lines).encode("utf-8-sig" if self.bom else "utf-8")

    def cell(self, value: Any) -> str:
        """A value as it stands between two delimiters."""
        if type(value) is int:
            return str(value)
        if value is None:
            return ""
        if isinstance(value, str):
            return self._text(value)
        if isinstance(value, float | Decimal):
            is_small = isinstance(value, Decimal) and -_PLACES < value.adjusted() < 0  # `str` gives 0E-8
            return (f"{value:f}" if is_small else str(value)).replace(".", self.decimal)
        if isinstance(value, int | date | time):
            return msgspec.json.encode(value).decode().strip('"')
        return self._text(encode_lines([value], as_json=True).decode().removesuffix("\n").strip('"'))

    def _text(self, text: str) -> str:
        if self.escape_formulas and not text[:1].isalnum() and FORMULA.match(text):
            text = f"'{text}"
        elif not (_NOT_PLAIN.match(text) or _SPECIAL.search(text) or text[-1].isspace()):
            return text
        return '"' + text.replace('"', '""') + '"'
