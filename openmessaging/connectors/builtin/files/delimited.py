"""CSV files. They are read twice: once to infer the types of the columns, and once for the records."""

from __future__ import annotations

import csv
import io
import logging
import re
from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import msgspec

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.columns import NUMBERS, Column
from openmessaging.connectors.builtin.files.formats import Entry
from openmessaging.connectors.builtin.files.layout import Layout, Row, TableSettings, detect, split
from openmessaging.connectors.builtin.files.text import SET_ENCODING, Text
from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.connectors.record import Field, FieldType, Record, Schema

_log = logging.getLogger(__name__)

_SAMPLE_LINES = 200
_TOTAL = re.compile(
    r"((grand |sub)?total[es]?|totaal|sum|summe|somme|suma|gesamt(summe)?|итого|合计|合計) ?:?", re.IGNORECASE
)


def read_csv(reopen: Callable[[], Text], settings: TableSettings) -> Iterator[Entry | None]:
    """Yield the rows of a file as typed records, and None now and then during the first pass."""
    text = reopen()
    file = text.name
    layout = detect(file, list(islice(_lines(text), _SAMPLE_LINES + (settings.header or 0))), settings)
    if layout is None:
        if any(line.strip() for line in reopen().lines()):
            raise ConnectException(f"{file} has no header in its first {_SAMPLE_LINES} lines. Set `header` to its line")
        return
    columns = [
        Column(
            file,
            name or _unused(number, layout),
            settings.columns.get(name),
            settings.date_format,
            settings.null_values,
        )
        for number, name in enumerate(layout.names, 1)
    ]
    count = 0
    # pandas numbers the rows from 0 and R from 1, in a first column without a name.
    numbered_from = {0, 1} if settings.columns and not layout.names[0] else set()
    for (line, row), last in _above_footer(_rows(reopen(), layout, settings), settings.footer or 0):
        if last and count and settings.footer is None and _is_total(file, (line, row), columns, count):
            _log.warning("%s: skipped the totals in line %d. Set `footer: 1` to confirm it", file, line)
            break
        if _fits(row, layout):
            for column, cell in zip(columns, row, strict=False):
                column.observe(cell, line)
        if numbered_from:
            numbered_from = {first for first in numbered_from if row[0] == str(first + count)}
        count += 1
        if count % 500 == 0:
            yield None
    conventions = {convention for column in columns if column.infer() != "string" for convention in column.evidence}
    for column in columns:
        column.infer_type(conventions, settings.decimal, layout.delimiter)

    order = [layout.names.index(name) for name in settings.columns]
    order += [
        index for index, name in enumerate(layout.names) if index not in order and (name or columns[index].counts)
    ]
    if numbered_from and 0 in order:
        _log.warning("%s: skipped the first column, which has no name and only numbers the rows", file)
        order.remove(0)
    kept = [(index, columns[index]) for index in order]
    schema = Schema(FieldType.STRUCT, tuple(Field(column.name, column.schema()) for _, column in kept))
    for number, (line, row) in enumerate(islice(_rows(reopen(), layout, settings), count), 1):
        raw = "\x1f".join(row).encode()
        try:
            if not _fits(row, layout):
                cure = f"Correct the row (a value with {layout.delimiter!r} needs quotes), or set `delimiter`"
                if len(row) == layout.width == len(columns) + 1 and row[0] == str(number):
                    cure = "The header has no field for the row numbers. Add one, or in R set row.names = FALSE"
                raise ValueError(f"{file}, line {line}: expected {len(columns)} fields, found {len(row)}. {cure}")
            row += [""] * (len(columns) - len(row))
            yield raw, Record({column.name: column.convert(row[index], line) for index, column in kept}, schema=schema)
        except ValueError as error:
            below = count - number + 1
            hint = f". If the table ends above it, set `footer: {below + (settings.footer or 0)}`"
            body = _encode([row], layout.delimiter).removesuffix(b"\r\n")
            yield raw, BadRecord(body, ValueError(f"{error}{hint if below <= min(5, number - 1) else ''}"))


def _unused(number: int, layout: Layout) -> str:
    name = f"column_{number}"
    while name in layout.names:
        name += "_"
    return name


def _lines(text: Text) -> Iterator[str]:
    try:
        yield from map(bytes.decode, text.lines())
    except UnicodeDecodeError as error:
        byte = error.object[error.start]
        raise ConnectException(f"{text.name}, line {text.line}: byte {byte:#x} is not UTF-8. {SET_ENCODING}") from None


def _rows(text: Text, layout: Layout, settings: TableSettings) -> Iterator[Row]:
    """The rows below the header, without its repeats in files that were joined."""
    # A title need not be valid CSV.
    lines = ("\n" if text.line < layout.header else line for line in _lines(text))
    header = None
    try:
        for line, row in split(lines, layout.delimiter, settings):
            if line == layout.header:
                header = row
            elif row != header or len(row) == 1:
                yield line, row
    except csv.Error as error:
        if not (text.growing and "unexpected end" in str(error)):
            cure = 'Correct the row, or set `quote: ""` if quotes are ordinary characters'
            raise ConnectException(f"{text.name}, {error}. {cure}") from None


def _above_footer(rows: Iterator[Row], footer: int) -> Iterator[tuple[Row, bool]]:
    """All but the last `footer` rows, each with whether it is the last one yielded."""
    ahead = deque(islice(rows, footer + 1))
    for row in rows:
        yield ahead.popleft(), False
        ahead.append(row)
    if len(ahead) > footer:
        yield ahead[0], True


def _fits(row: list[str], layout: Layout) -> bool:
    """Whether a row has the header's width, apart from trailing delimiters in the header or in most rows."""
    width = len(layout.names)
    return len(row) == width or (len(row) == layout.width and not any(row[width:] + layout.names[len(row) :]))


def _is_total(file: str, last: Row, columns: list[Column], count: int) -> bool:
    """Whether the last row holds totals. Raises ConnectException if it could be data as well."""
    line, row = last
    pairs = list(zip(columns, row, strict=False))
    labels = [(column, cell) for column, cell in pairs if cell and not cells.numbers(cell)]
    gaps = [column for column, cell in pairs if not cell and column.counts.total() == count]
    if len(labels) == 1 and _TOTAL.fullmatch(labels[0][1]):
        if labels[0][0].infer() != "string":
            return True
        doubtful = True
    elif labels:  # a note such as "Source: ..."
        doubtful = count > 2 and len(gaps) == len(columns) - 1 > 1 and labels[0][0] is columns[0]
    else:  # sums without a label
        doubtful = count > 2 and not row[0] and any(column.infer() not in NUMBERS for column in gaps)
    if doubtful:
        raise ConnectException(
            f"{file}, line {line}: the last row looks like totals or a note. "
            "Set `footer: 1` to skip it, or `footer: 0` to read it"
        )
    return False


def encode_csv(rows: list[dict[str, Any]], names: list[str]) -> bytes:
    """A file with a header, as RFC 4180 describes it. Values other than text are written as in JSON."""
    return _encode([names, *([_cell(row.get(name)) for name in names] for row in rows)], ",")


def _cell(value: Any) -> str:
    if value is None or isinstance(value, str | float):
        return "" if value is None else str(value)
    return msgspec.json.encode(value).decode().strip('"')


def _encode(rows: list[list[str]], delimiter: str) -> bytes:
    buffer = io.StringIO()
    csv.writer(buffer, delimiter=delimiter).writerows(rows)
    return buffer.getvalue().encode()
