"""The detection of a table's delimiter and header from its first rows."""

from __future__ import annotations

import re
from collections import Counter
from typing import NamedTuple

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.cells import Row
from openmessaging.connectors.builtin.files.csv.splitting import MAX_COLUMNS, split
from openmessaging.connectors.builtin.files.formats import Skipped
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.interface import ConnectException

SAMPLE_ROWS, SAMPLE_BYTES = 200, 4 << 20
"""The rows and bytes that are sampled to detect a table's layout."""
_DELIMITERS = "\t;,|"
_Lines = list[tuple[int, str]]


class NoHeader(ConnectException):
    """The `row` that would be the header has a number or a date."""

    def __init__(self, reason: str, row: Row) -> None:
        super().__init__(reason)
        self.row = row


class Layout(NamedTuple):
    """The shape of a table."""

    delimiter: str
    """Empty for a sheet."""
    header: int
    """The last line on which a row starts that is not data."""
    names: list[str]
    """The columns in the file's order; empty for one without a name."""
    width: int
    """The number of fields in most rows."""
    warning: str | None = None


def detect(file: str, lines: _Lines, settings: TableSettings) -> Layout | None:
    """The layout of a CSV that starts with these numbered lines; None if they are empty."""
    if not lines:
        return None

    hint = _delimiter_hint(lines[0], settings)
    first = settings.header or (2 if hint else 1)
    lines = [line for line in lines if line[0] >= first]
    delimiters = _possible_delimiters(lines, hint, settings)
    comments = 0
    if settings.header is None and not settings.comment and not settings.verbatim:
        comments = _comments(lines, delimiters, settings)

    delimiter, rows = _best(lines[comments:], delimiters, settings)
    for line, row in rows:
        if len(row) > MAX_COLUMNS:
            reason = f"{file}, line {line} has more than {MAX_COLUMNS:,} fields"
            raise ConnectException(f"{reason}. Correct it, or set `delimiter`")
    if settings.header and not rows:
        raise ConnectException(f"{file}, line {settings.header} has no column names. {_set_header(delimiter)}")
    if not rows:
        return None

    layout = arrange(file, rows, delimiter, settings)
    if settings.header == 0:
        return layout._replace(header=first - 1)
    if comments:
        cure = 'Set `comment: "#"` or `header` to confirm it'
        return layout._replace(warning=f"{file}: skipped the lines above the header in line {layout.header}. {cure}")
    if settings.header is None and layout.names[0].startswith("# "):
        cure = 'Set `header` to confirm it, or `comment: "#"` to skip it'
        return layout._replace(warning=f"{file}: took line {layout.header} for the header, not a comment. {cure}")
    return layout


def _delimiter_hint(line: tuple[int, str], settings: TableSettings) -> str | None:
    """The delimiter that a first line such as `sep=;` names, as Excel understands it."""
    number, text = line
    if number != 1 or settings.verbatim:
        return None
    found = re.match(r'"?sep=(.)', text, re.IGNORECASE)
    return found[1] if found else None


def _possible_delimiters(lines: _Lines, hint: str | None, settings: TableSettings) -> str:
    """The characters that are worth trying as the delimiter."""
    if settings.delimiter:
        return settings.delimiter
    if not settings.verbatim:
        return hint or _DELIMITERS

    # The first line decides. A single column gets a delimiter that no text has.
    unquoted = re.sub(r'"[^"]*"', "", "".join(text for _, text in lines)).partition("\n")[0]
    return next((mark for mark in ",;\t|" if mark in unquoted), "\x1f")


def arrange(file: str, rows: list[Row], delimiter: str, settings: TableSettings) -> Layout:
    """The layout of a table with these first rows, of which none is above a `header` that is set."""
    unit = "line" if delimiter else "row"
    place = f"{file}, {unit}"
    cure = _set_header(delimiter)
    if settings.header and rows[0][0] != settings.header:
        raise ConnectException(f"{place} {settings.header} has no column names. {cure}")

    width = Counter(len(row) for _, row in reversed(rows)).most_common(1)[0][0]
    if settings.header == 0:
        return Layout(delimiter, 0, [*settings.columns, *[""] * (width - len(settings.columns))], width)

    if settings.header or settings.verbatim:
        line, header = rows[0]
    elif settings.columns:
        line, header = max(rows, key=lambda row: _declared_in(row[1], settings))
    else:
        line, header = _header(place, rows, cure)

    names = _column_names(header, settings)
    if missing := [name for name in settings.columns if name not in names]:
        raise ConnectException(
            f"{place} {line}: the header lacks {', '.join(missing)}; it has {str(names)[:200]}. "
            f"Correct the header or `columns`. {cure}"
        )
    if twice := [name for name, count in Counter(names).items() if name and count > 1]:
        raise ConnectException(f"{place} {line}: two columns are named {twice[0]!r}. Rename one, or set `header`")

    warning = ""
    if line > rows[0][0]:
        warning = f"{file}: skipped the {unit}s above the header in {unit} {line}. Set `header` to confirm it"
    return Layout(delimiter, line, names, len(names) if settings.verbatim else width, warning)


def _column_names(header: list[str], settings: TableSettings) -> list[str]:
    """The names in a header. One that differs from a declared name only in case or spacing gets the declared name."""
    declared = {_plain(name): name for name in settings.columns}
    names = []
    for name in map(str, header):
        if name in settings.columns:
            names.append(name)
        else:
            as_written = name if settings.verbatim else name.strip()
            names.append(declared.get(_plain(name), as_written))
    return names


def _set_header(delimiter: str) -> str:
    if not delimiter:
        return "Set `header` to the row of the column names (0 if there are none)"
    return "Set `header` to the line of the column names (0 if there are none), or set `delimiter` or `comment`"


def _rows(lines: _Lines, delimiter: str, settings: TableSettings) -> list[Row]:
    return [row for row in split(lines, delimiter, settings, strict=False) if not isinstance(row, Skipped)]


def _best(lines: _Lines, delimiters: str, settings: TableSettings) -> tuple[str, list[Row]]:
    tables = ((delimiter, _rows(lines, delimiter, settings)) for delimiter in delimiters)
    return max(tables, key=lambda table: _score(table[1], table[0], settings))


def _comments(lines: _Lines, delimiters: str, settings: TableSettings) -> int:
    """The number of lines at the start that begin with `#` and are not split like the rows below, as `#id,name` is."""
    count = next((index for index, (_, text) in enumerate(lines) if text.strip() and not text.startswith("#")), 0)
    if not any(text.startswith("#") for _, text in lines[:count]):
        return 0
    delimiter, rows = _best(lines[count:], delimiters, settings)
    if not rows:
        return 0
    first = rows[0][1]
    widths = {len(first), len(first) - (not first[-1])}
    while count:
        above = _rows(lines[count - 1 : count], delimiter, settings)
        if above and (len(above[0][1]) not in widths or (widths == {1} and lines[count - 1][1].startswith("# "))):
            break
        count -= 1
    return count


def _plain(name: str) -> str:
    return re.sub(r"[\s_-]+", "_", name.strip()).casefold()


def _declared_in(row: list[str], settings: TableSettings) -> int:
    if not settings.columns:
        return 0
    return len(set(map(_plain, settings.columns)).intersection(_plain(cell) for cell in set(row) if len(cell) < 1000))


def _score(rows: list[Row], delimiter: str, settings: TableSettings) -> tuple[int, int, bool]:
    """How well a delimiter fits: the declared names that it finds, and the rows that it splits alike."""
    widths = Counter(len(row) for _, row in rows if len(row) > 1)
    alike = max(widths.values()) if widths and (widths.total() * 2 > len(rows) or len(rows[0][1]) > 1) else 0
    declared = max((_declared_in(row, settings) for _, row in rows), default=0)
    return declared, alike, not alike and delimiter == ","


def _header(place: str, rows: list[Row], cure: str) -> Row:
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
        raise ConnectException(f"{place} {line - 1} or {line} may be the header. {cure}")
    if value := next((name for name in names if len(name) <= 100 and (cells.numbers(name) or cells.dates(name))), None):
        raise NoHeader(f"{place} {line}: {value!r} looks like data, not a column name. {cure}", (line, names))
    if filled[index] + (not names[0]) < usual:  # the index of a data frame has no name
        raise ConnectException(f"{place} {line} names only {filled[index]} of {usual} columns. {cure}")
    return line, names
