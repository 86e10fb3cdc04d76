"""CSV files and sheets as records. They are read twice: once to see what the columns are like, and once to convert."""

from __future__ import annotations

import csv
import io
import re
from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field

from openmessaging.connectors.builtin.files import cells
from openmessaging.connectors.builtin.files.cells import Row
from openmessaging.connectors.builtin.files.column_types import NUMBERS
from openmessaging.connectors.builtin.files.columns import Column, Origin
from openmessaging.connectors.builtin.files.formats import Entry, Skipped
from openmessaging.connectors.builtin.files.layout import Layout
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.records.record import Field, FieldType, Record, Schema

_TOTAL = re.compile(
    r"((grand |sub)?total[es]?|totaal|sum|summe|somme|suma|gesamt(summe)?|итого|合计|合計) ?:?", re.IGNORECASE
)
_STEP = 10_000
"""The cells between two chances to stop the task."""
_REMEMBERED, _REMEMBERED_IN_ALL = 512, 200_000
"""The distinct cells of a column, and of a table, that are not parsed again."""
NOT_REPLAYED = ". New settings do not apply to a dead letter. For such a row, read the files again with `--from-start`"
ABOVE_HEADER = Skipped("rows above the header")
_FOOTER, REPEAT = Skipped("footer rows"), Skipped("repeated headers")


@dataclass
class Table:
    """An open CSV file or sheet."""

    name: str
    origin: Origin
    layout: Layout
    settings: TableSettings
    reopen: Callable[[], Iterator[Row | Skipped | None]]
    """The rows from the header on, and None now and then while there is none."""
    warnings: list[str] = field(default_factory=list)
    """They are complete once all rows were read."""

    @property
    def place(self) -> str:
        """The start of a message about a row, up to its number."""
        return f"{self.name}, {'row' if self.origin == 'sheet' else 'line'}"

    def rows(self) -> Iterator[Row | Skipped | None]:
        """The rows below the header, without its repeats in files that were joined."""
        header, header_line = None, self.layout.header
        for item in self.reopen():
            if item is None or isinstance(item, Skipped):
                yield item
            elif item[0] == header_line:
                header = None if self.origin == "verbatim" or len(item[1]) == 1 else item[1]
            else:
                yield REPEAT if item[1] == header else item

    def raw(self, row: list[str]) -> bytes:
        """The bytes of a row that go into the file's checksum. Stored offsets depend on it."""
        if self.origin == "sheet":
            return "\x1f".join(row).rstrip("\x1f").encode()
        return "\x1f".join(map(str.strip, row) if self.settings.trim else row).encode()

    def fits(self, row: list[str]) -> bool:
        """Whether a row has the header's width, apart from trailing delimiters in the header or in most rows."""
        names = self.layout.names
        width = len(names)
        return len(row) == width or (len(row) == self.layout.width and not any(row[width:] + names[len(row) :]))


@dataclass
class Survey:
    """The result of the first pass over a table."""

    columns: list[Column]
    count: int = 0
    """The number of rows that are data."""
    footer: int = 0
    kept: list[int] = field(default_factory=list)
    """The indexes of the columns that records have, in their order."""
    conventions: set[str] = field(default_factory=set)
    traits: dict[str, set[str]] = field(default_factory=dict)
    """The traits of each column that is not declared."""
    warnings: list[str] = field(default_factory=list)


def survey(table: Table) -> Generator[None, None, Survey]:
    """Look at every cell, in the first pass over a table. Yields now and then, so that the task can be stopped."""
    layout, settings = table.layout, table.settings
    remembered = min(_REMEMBERED, _REMEMBERED_IN_ALL // len(layout.names))
    taken = set(layout.names)
    columns = [
        Column(table.place, name or _unused(number, taken), settings, table.origin, remembered)
        for number, name in enumerate(layout.names, 1)
    ]
    found = Survey(columns, footer=settings.footer or 0)
    # pandas numbers the rows from 0 and R from 1, in a first column without a name.
    numbered_from = {0, 1} if settings.columns and not layout.names[0] else set()

    def observe(line: int, row: list[str]) -> None:
        if table.fits(row):
            for column, cell in zip(columns, row, strict=False):
                column.observe(cell, line)
        if numbered_from:
            numbered_from.intersection_update([first for first in numbered_from if row[0] == str(first + found.count)])
        found.count += 1

    last = yield from _observe_all_but_last(table, observe)
    if last:
        line, row = last
        may_be_total = found.count and settings.footer is None and table.origin != "verbatim"
        if may_be_total and _is_total(table, last, found):
            found.footer = 1
            unit = table.place.rpartition(" ")[2]
            found.warnings.append(f"{table.name}: skipped the totals in {unit} {line}. Set `footer: 1` to confirm it")
        else:
            observe(line, row)
    found.warnings += table.warnings

    found.kept = _kept_columns(table, columns)
    if numbered_from and 0 in found.kept:
        found.warnings.append(f"{table.name}: skipped the first column, which has no name and only numbers the rows")
        found.kept.remove(0)

    found.conventions = {each for column in columns if column.kind() != "string" for each in column.evidence}
    for index in found.kept:
        column = columns[index]
        column.forget()
        if not column.declared:
            found.traits[column.name] = column.traits(found.conventions, layout.delimiter)
    return found


def _observe_all_but_last(table: Table, observe: Callable[[int, list[str]], None]) -> Generator[None, None, Row | None]:
    """Pass the rows above the footer to `observe`, except for the last one, which is returned: it may hold totals."""
    held_back: deque[Row] = deque()
    to_hold_back = (table.settings.footer or 0) + 1
    work = 0
    for item in table.rows():
        if item is None or isinstance(item, Skipped):
            work += 1 if item else _STEP
        else:
            held_back.append(item)
            work += len(item[1]) + (len(item[1][-1]) >> 6)
            if len(held_back) > to_hold_back:
                observe(*held_back.popleft())

        if work >= _STEP:
            work = 0
            yield

    return held_back[0] if len(held_back) == to_hold_back else None


def _kept_columns(table: Table, columns: list[Column]) -> list[int]:
    """The indexes of the columns that records get: first the declared ones, then all others with a name or a value."""
    names = table.layout.names
    kept = [names.index(name) for name in table.settings.columns]
    for index, (name, column) in enumerate(zip(names, columns, strict=True)):
        if not column.declared and (name or column.counts or column.faulty):
            kept.append(index)
    return kept


def convert(table: Table, found: Survey) -> Iterator[Entry | Skipped | None]:
    """Yield the rows as records, once the columns are settled."""
    kept = [(index, found.columns[index]) for index in found.kept]
    schema = Schema(FieldType.STRUCT, tuple(Field(column.name, column.schema()) for _, column in kept))
    width, number, skipped = len(found.columns), 0, 0
    for item in table.rows():
        if item is None or isinstance(item, Skipped):
            yield item
            if (skipped := skipped + 1) % _STEP == 0:
                yield None
            continue
        number += 1
        if number > found.count + found.footer:  # the file has grown since the survey
            return
        if number > found.count:
            yield _FOOTER
            continue
        line, row = item
        raw = table.raw(row)
        try:
            if len(row) != width:
                if not table.fits(row):
                    raise ValueError(f"{table.place} {line}: {_misfit(table, row, number)}")
                row += [""] * (width - len(row))
            yield raw, Record({column.name: column.convert(row[index], line) for index, column in kept}, schema=schema)
        except ValueError as error:
            below = found.count - number + 1
            hint = f". If the table ends above it, set `footer: {below + (table.settings.footer or 0)}`"
            body = io.StringIO()
            csv.writer(body, delimiter=table.layout.delimiter or ",").writerow(row)
            reason = f"{error}{hint if below <= min(5, number - 1) else ''}"
            if "`columns" in reason:
                reason += NOT_REPLAYED
            yield raw, BadRecord(body.getvalue().removesuffix("\r\n").encode(), ValueError(reason))


def _misfit(table: Table, row: list[str], number: int) -> str:
    layout, width = table.layout, len(table.layout.names)
    if table.origin == "sheet":
        return f"{row[-1][:60]!r} stands to the right of the table. Give its column a name in the header, or remove it"
    cure = f"Correct the row (a value with {layout.delimiter!r} needs quotes), or set `delimiter`"
    if len(row) == layout.width == width + 1 and row[0] == str(number):
        cure = "The header has no field for the row numbers. Add one, or in R set row.names = FALSE"
    elif row[0].startswith("#") and not table.settings.comment:
        cure = 'Set `comment: "#"` if this is a comment, or correct the row'
    elif not table.settings.escape and any(cell.endswith("\\") for cell in row):
        cure = "Set `escape: '\\'` if a backslash escapes delimiters and line ends, or correct the row"
    return f"expected {width} fields, found {len(row)}. {cure}"


def _unused(number: int, names: set[str]) -> str:
    name = f"column_{number}"
    while name in names:
        name += "_"
    return name


def _is_total(table: Table, last: Row, found: Survey) -> bool:
    """Whether the last row holds totals. Raises ConnectException if it could be data as well."""
    (line, row), columns, count = last, found.columns, found.count
    pairs = list(zip(columns, row, strict=False))
    labels = [(column, cell) for column, cell in pairs if cell and not cells.numbers(cell)]
    gaps = [column for column, cell in pairs if not cell and column.counts.total() == count]
    if len(labels) == 1 and _TOTAL.fullmatch(labels[0][1].strip()):
        if labels[0][0].kind() != "string":
            return True
        doubtful = True
    elif labels:  # a note such as "Source: ..."
        doubtful = count > 2 and len(gaps) == len(columns) - 1 > 1 and labels[0][0] is columns[0]
    else:  # sums without a label
        doubtful = count > 2 and not row[0] and any(column.kind() not in NUMBERS for column in gaps)
    if doubtful:
        raise ConnectException(
            f"{table.place} {line}: the last row looks like totals or a note. "
            "Set `footer: 1` to skip it, or `footer: 0` to read it"
        )
    return False
