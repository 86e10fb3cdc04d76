"""The settings for CSV, and the detection of a file's delimiter and header from its first lines."""

from __future__ import annotations

import csv
import logging
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.columns import ColumnType
from openmessaging.connectors.builtin.files.formats import MAX_RECORD_BYTES
from openmessaging.connectors.interface import ConnectException

_log = logging.getLogger(__name__)

Row = tuple[int, list[str]]
"""The line on which a row starts, and its cells."""
_SET_HEADER = "Set `header` to the line of the column names (0 if there are none), or set `delimiter`"


@dataclass(frozen=True)
class TableSettings:
    """The settings of `read_files` that concern rows and columns."""

    columns: dict[str, ColumnType]
    delimiter: str | None
    quote: str
    header: int | None
    footer: int | None
    decimal: str | None
    date_format: str | None
    null_values: list[str] | None
    trim: bool
    all_text: bool = False
    comment: str | None = None
    escape: str | None = None
    verbatim: bool | None = None
    sheet: str | int | None = None
    nanoseconds: Literal["fail", "cut"] = "fail"
    folder_columns: bool = True


class Layout(NamedTuple):
    """The shape of a table."""

    delimiter: str
    header: int
    """The last line on which a row starts that is not data."""
    names: list[str]
    """The columns in the file's order; empty for one without a name."""
    width: int
    """The number of fields in most rows."""


def split(lines: Iterable[str], delimiter: str, settings: TableSettings, *, strict: bool = True) -> Iterator[Row]:
    """Yield the rows that are not empty. Raises csv.Error, which starts with the line."""
    csv.field_size_limit(max(csv.field_size_limit(), MAX_RECORD_BYTES))
    reader = csv.reader(
        lines,
        delimiter=delimiter,
        quotechar=settings.quote or None,
        quoting=csv.QUOTE_MINIMAL if settings.quote else csv.QUOTE_NONE,
        skipinitialspace=settings.trim and delimiter != " ",
        strict=strict,
    )
    line = 1
    try:
        for row in reader:
            trimmed = list(map(str.strip, row))
            if any(trimmed):
                yield line, trimmed if settings.trim else row
            line = reader.line_num + 1
    except csv.Error as error:
        raise csv.Error(f"line {line}: the quotes do not match ({error})") from None


def detect(file: str, lines: list[str], settings: TableSettings) -> Layout | None:
    """The layout of a file that starts with these lines; None if they are empty."""
    hint = re.match(r'"?sep=(.)', lines[0], re.IGNORECASE) if lines else None
    first = settings.header or (2 if hint else 1)
    tables = {
        delimiter: [row for row in split(lines, delimiter, settings, strict=False) if row[0] >= first]
        for delimiter in settings.delimiter or (hint[1] if hint else "\t;,|")
    }
    delimiter = max(tables, key=lambda delimiter: _score(tables[delimiter], delimiter, settings))
    rows = tables[delimiter]
    if settings.header and any(lines) and (not rows or rows[0][0] != settings.header):
        raise ConnectException(f"{file}, line {settings.header} has no column names. {_SET_HEADER}")
    if not rows:
        return None
    width = Counter(len(row) for _, row in reversed(rows)).most_common(1)[0][0]
    if settings.header == 0:
        return Layout(delimiter, first - 1, [*settings.columns, *[""] * (width - len(settings.columns))], width)
    if settings.header:
        line, names = rows[0]
    elif settings.columns:
        line, names = max(rows, key=lambda row: _declared_in(row[1], settings))
    else:
        line, names = _header(file, rows)
    declared = {_plain(name): name for name in settings.columns}
    names = [name if name in settings.columns else declared.get(_plain(name), name.strip()) for name in names]
    if missing := [name for name in settings.columns if name not in names]:
        raise ConnectException(
            f"{file}, line {line}: the header lacks {', '.join(missing)}; it has {str(names)[:200]}. "
            f"Correct it or `columns`. {_SET_HEADER}"
        )
    if twice := [name for name, count in Counter(names).items() if name and count > 1]:
        raise ConnectException(f"{file}, line {line}: two columns are named {twice[0]!r}. Rename one, or set `header`")
    if line > rows[0][0]:
        _log.warning("%s: skipped the lines above the header in line %d. Set `header` to confirm it", file, line)
    return Layout(delimiter, line, names, width)


def _plain(name: str) -> str:
    return re.sub(r"[\s_-]+", "_", name.strip()).casefold()


def _declared_in(row: list[str], settings: TableSettings) -> int:
    return len(set(map(_plain, settings.columns)).intersection(map(_plain, row))) if settings.columns else 0


def _score(rows: list[Row], delimiter: str, settings: TableSettings) -> tuple[int, int, bool]:
    """How well a delimiter fits: the declared names that it finds, and the rows that it splits alike."""
    widths = Counter(len(row) for _, row in rows if len(row) > 1)
    alike = max(widths.values()) if widths and (widths.total() * 2 > len(rows) or len(rows[0][1]) > 1) else 0
    declared = max((_declared_in(row, settings) for _, row in rows), default=0)
    return declared, alike, not alike and delimiter == ","


def _header(file: str, rows: list[Row]) -> Row:
    """The first row that names most columns, if what stands above it cannot be part of the table."""
    filled = [sum(map(bool, row)) for _, row in rows]
    usual = Counter(filled).most_common(1)[0][0]
    index = next(index for index, count in enumerate(filled) if count > usual / 2)
    for below in range(index + 1, min(len(rows), 20)):  # "label, value" lines about the export, then a gap
        if max(filled[:below]) <= 2 < usual <= filled[below] and rows[below][0] > rows[below - 1][0] + 1:
            index = below
            break
    line, names = rows[index]
    if index and max(filled[:index]) > 1 and line == rows[index - 1][0] + 1:
        raise ConnectException(f"{file}: the header may be line {line - 1} or line {line}. {_SET_HEADER}")
    if value := next((name for name in names if cells.numbers(name) or cells.dates(name)), None):
        raise ConnectException(f"{file}, line {line}: {value!r} looks like data, not a column name. {_SET_HEADER}")
    if filled[index] + (not names[0]) < usual:  # the index of a data frame has no name
        raise ConnectException(f"{file}, line {line} names only {filled[index]} of {usual} columns. {_SET_HEADER}")
    return line, names
