"""The lines of a CSV as rows of cells: quotes, escapes and comments."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Iterable, Iterator

from openmessaging.connectors.builtin.files.cells import KnownText, Row
from openmessaging.connectors.builtin.files.formats import EMPTY_ROW, MAX_RECORD_BYTES, Skipped
from openmessaging.connectors.builtin.files.settings import TableSettings

MAX_COLUMNS = 50_000
FORMULA = re.compile(r"'*(?:[\t\r\n]|\s*[-=+@\uff0d\uff1d\uff0b\uff20])")
"""The start of text that a spreadsheet would run. The sink puts `'` before it, also where there is one already."""
_COMMENT = Skipped("comment lines")
_LETTERS = {"n": "\n", "r": "\r", "t": "\t", "0": "\0"}
_SET_QUOTE = 'Correct the row, or set `quote: ""` if quotes are ordinary characters'


class Malformed(ValueError):
    """A row that cannot be split. The text starts with its line."""


class Unfinished(Malformed):
    """The lines end inside a row."""


def split(
    lines: Iterable[tuple[int, str]],
    delimiter: str,
    settings: TableSettings,
    *,
    strict: bool = True,
    joined: Callable[[int, int], None] | None = None,
) -> Iterator[Row | Skipped]:
    """Yield the rows of numbered lines.

    A line without a quote is split directly, and only the others go through the `csv` module. The loop runs once for
    each row, so its steps are not functions of their own.

    Args:
        lines: The number and the content of each line.
        delimiter: The character between two cells.
        settings: How cells are quoted, escaped and trimmed.
        strict: Whether a malformed row raises Malformed. If False, the rows end there, which suits trying a delimiter.
        joined: Gets the first and last line of a row whose quotes span lines that could each be a row of their own.
    """
    csv.field_size_limit(max(csv.field_size_limit(), MAX_RECORD_BYTES))
    quote = settings.quote
    comment = settings.comment
    verbatim = settings.verbatim
    trim = settings.trim and not verbatim
    padded = trim and delimiter != " "
    source = _Lines(lines, delimiter, settings)
    reader = csv.reader(source, delimiter=delimiter, quotechar=quote or '"', skipinitialspace=padded, strict=strict)

    for line, text in source.rest:
        if comment and text.startswith(comment):
            yield _COMMENT
            continue

        try:
            if source.escapes:
                source.begin(line, text)
                text = source.hide_escaped(text)
            has_quotes = quote and quote in text
            if has_quotes:
                source.begin(line, text)
                cells = next(reader)  # takes further lines while a quote is open
                del cells[MAX_COLUMNS + 1 :]
                if joined and len(source.taken) > 1 and _are_rows(source.taken, delimiter):
                    joined(line, line + len(source.taken) - 1)
            else:
                cells = text.rstrip("\r\n").split(delimiter, MAX_COLUMNS)
        except (csv.Error, Malformed) as error:
            if not strict:
                return
            raise error if isinstance(error, Malformed) else source.mismatch(error) from None

        if trim:
            row = list(map(str.strip, cells))
            has_content = any(row)
        else:
            row = cells
            has_content = any(map(str.strip, cells))

        if len(row) > MAX_COLUMNS:
            if strict:
                raise Malformed(f"line {line} has more than {MAX_COLUMNS:,} fields. Correct it, or set `delimiter`")
        elif has_quotes and (verbatim or (strict and row != cells)):
            # A quoted cell keeps its spaces, and in a verbatim file it is known to be text.
            for index in _quoted(cells, "".join(source.taken), quote, padded):
                row[index] = _known(cells[index]) if verbatim else cells[index]

        if source.escapes:
            row = list(map(source.show_escaped, row))
        yield (line, row) if has_content or verbatim else EMPTY_ROW


def _are_rows(lines: list[str], delimiter: str) -> bool:
    counts = {text.count(delimiter) for text in lines if text.strip()}
    return len(counts) == 1 and 0 not in counts


def _quoted(cells: list[str], text: str, quote: str, padded: bool) -> Iterator[int]:
    """The indexes of the cells that stand in quotes in a row's text, which the `csv` module does not tell."""
    position = 0
    for index, cell in enumerate(cells):
        while padded and text.startswith(" ", position):
            position += 1
        if text.startswith(quote, position):
            yield index
            position += cell.count(quote) + 2
        position += len(cell) + 1


def _known(cell: str) -> KnownText:
    return KnownText(cell[1:] if cell.startswith("'") and FORMULA.match(cell) else cell)


class _Lines:
    """Feeds the `csv` module one row at a time, and keeps a row from growing without bounds.

    That module would drop the backslash of `\\N` and `\\n`. So escaped characters are hidden from it as lone
    surrogates, which decoded text never has.
    """

    def __init__(self, lines: Iterable[tuple[int, str]], delimiter: str, settings: TableSettings) -> None:
        self.rest = iter(lines)
        self.taken: list[str] = []
        """The lines of the current row."""
        self._line = self._size = 0
        self._fresh = False
        self._quote = settings.quote
        escape = settings.escape if settings.escape != settings.quote else None
        self.escapes = re.compile(f"{re.escape(escape)}(\r\n|.)", re.DOTALL) if escape else None
        meanings = {mark: mark for mark in (escape, delimiter, settings.quote, "\r", "\n", "\r\n") if mark}
        if escape == "\\":
            meanings |= _LETTERS | {"N": "\\N"}
        self._hidden = {mark: chr(0xD800 + number) for number, mark in enumerate(meanings)}
        self._shown = {ord(self._hidden[mark]): meaning for mark, meaning in meanings.items()}

    def begin(self, line: int, text: str) -> None:
        self.taken, self._line, self._size, self._fresh = [text], line, len(text), True

    def __iter__(self) -> _Lines:
        return self

    def __next__(self) -> str:
        if self._fresh:
            self._fresh = False
        elif text := self._further():
            self.taken.append(self.hide_escaped(text) if self.escapes else text)
        else:
            raise StopIteration
        return self.taken[-1]

    def _further(self) -> str:
        text = next(self.rest, (0, ""))[1]
        self._size += len(text) + 16  # a short line takes more memory than its text
        if self._size > MAX_RECORD_BYTES:
            raise Malformed(
                f"line {self._line}: the row that starts here is longer than {MAX_RECORD_BYTES >> 20} MiB, "
                f"perhaps because its quotes do not match. {_SET_QUOTE}"
            )
        return text

    def hide_escaped(self, text: str) -> str:
        """A line with its escaped characters hidden, and with the next lines if its end is one of them."""
        assert self.escapes
        parts = []
        while True:
            parts.append(self.escapes.sub(lambda found: self._hidden.get(found[1], found[0]), text))
            if parts[-1].endswith(("\r", "\n")) or not text.endswith(("\r", "\n")):
                return "".join(parts)
            if not (text := self._further()):
                raise Unfinished(
                    f"line {self._line}: the last line end is escaped. Correct the row, or change `escape`"
                )

    def show_escaped(self, cell: str) -> str:
        if cell.isascii():
            return cell
        return "" if cell == self._hidden.get("N") else type(cell)(cell.translate(self._shown))

    def mismatch(self, error: csv.Error) -> Malformed:
        escaped = not self.escapes and any(f"\\{self._quote}" in text for text in self.taken)
        cure = "Set `escape: '\\'` if a backslash escapes quotes, or correct the row" if escaped else _SET_QUOTE
        kind = Unfinished if "unexpected end" in str(error) else Malformed
        return kind(f"line {self._line}: the quotes do not match ({error}). {cure}")
