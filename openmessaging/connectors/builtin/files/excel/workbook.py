"""The parts of an Excel workbook (ECMA-376), parsed as streams: its sheets, shared strings and number formats.

The usual library, openpyxl, holds all strings in memory, trusts a sheet's stated size, and reads a formula without a
stored value as an empty cell.
"""

from __future__ import annotations

import posixpath
import re
import zipfile
from array import array
from collections.abc import Callable, Generator, Iterator
from functools import lru_cache, reduce
from tempfile import SpooledTemporaryFile
from typing import IO, NamedTuple
from urllib.parse import unquote
from xml.parsers import expat

from openmessaging.connectors.builtin.files.formats import MAX_RECORD_BYTES, Unreadable, open_member

_CHUNK_BYTES = 1 << 16
_BOMB_BYTES, _BOMB_RATIO = 64 << 20, 200
"""A part that is larger and more compressed than this is refused. Sheets shrink to about a tenth."""
_MAX_DEPTH, _MAX_NAMES, _MAX_ITEMS, _MAX_STRINGS = 100, 10_000, 500_000, 20_000_000
_STRINGS_IN_MEMORY = 32 << 20
_ESCAPE = re.compile(r"_x([0-9A-Fa-f]{4})_")
_RANGE = re.compile(rb"""mergeCell\s+ref=["']([A-Z]{1,3})(\d{1,7}):([A-Z]{1,3})(\d{1,7})["']""")
_FORMATS = {
    **dict.fromkeys((14, 15, 16, 17, *range(27, 32), 34, 35, 36, *range(50, 59), 71, 72, 73, 74, 81), "d"),
    **dict.fromkeys((18, 19, 20, 21, 32, 33, 45, 47, 75, 76, 78, 80), "h"),
    **dict.fromkeys((22, 77), "d h"),
    **dict.fromkeys((46, 79), "[h]"),
}
"""Excel's built-in number formats that affect a value, among them those of East Asia and Thailand."""
Attributes = dict[str, str]


class Sheet(NamedTuple):
    """A sheet of cells, as opposed to one that is a chart."""

    name: str
    part: str
    hidden: bool


class Workbook:
    """An open workbook. Its methods raise Unreadable."""

    def __init__(self, file: IO[bytes]) -> None:
        file.seek(0)
        start = file.read(4)
        if start == b"\xd0\xcf\x11\xe0":
            raise Unreadable("has a password, or is in the old .xls format. Save it as .xlsx without a password")
        if not b"PK".startswith(start[:2]):
            raise Unreadable("is not a workbook. If it is text, set `format: csv`; else save it as .xlsx")
        try:
            self._archive = zipfile.ZipFile(file)
        except zipfile.BadZipFile:
            raise Unreadable("is cut short or damaged. Check that the file is complete") from None
        self._members = {each.filename.replace("\\", "/").lstrip("/").lower(): each for each in self._archive.filelist}
        main = next((part for kind, part in self._related("").values() if kind == "officeDocument"), "")
        if not main.endswith(".xml"):
            raise Unreadable("is not an .xlsx workbook. Save it as one, or as CSV")
        related = self._related(main)
        self._parts = dict(related.values())
        self.sheets: list[Sheet] = []
        self.from_1904 = self.uncalculated = False
        for _, name, attributes in self._elements(main, "sheet", "workbookPr", "calcPr"):
            self.from_1904 |= attributes.get("date1904") in ("1", "true")
            self.uncalculated |= attributes.get("fullCalcOnLoad") in ("1", "true")
            link = next((value for key, value in attributes.items() if key.endswith(":id")), "")
            if name == "sheet" and link in related and related[link][0] == "worksheet":
                hidden = attributes.get("state", "visible") != "visible"
                self.sheets.append(Sheet(unescaped(attributes.get("name", "")), related[link][1], hidden))

    def parse(
        self,
        part: str,
        start: Callable[[str, Attributes], None],
        end: Callable[[str], None],
        text: Callable[[str], None] | None = None,
    ) -> Iterator[None]:
        """Call the handlers with the elements of a part, named without their prefix. Yields after each piece."""
        parser, depth, size = expat.ParserCreate(), 0, 0

        def opened(name: str, attributes: Attributes) -> None:
            nonlocal depth
            depth += 1
            start(name.rpartition(":")[2] if ":" in name else name, attributes)

        def closed(name: str) -> None:
            nonlocal depth
            depth -= 1
            end(name.rpartition(":")[2] if ":" in name else name)

        def refuse(*_: object) -> None:
            raise Unreadable(
                f"has a document type declaration in {part}, which no spreadsheet program writes. Save it again as "
                ".xlsx"
            )

        parser.buffer_text = True
        parser.StartElementHandler, parser.EndElementHandler, parser.CharacterDataHandler = opened, closed, text
        parser.StartDoctypeDeclHandler = refuse
        try:
            for chunk in self._chunks(part):
                parser.Parse(chunk)
                size += len(chunk)
                if depth > _MAX_DEPTH or len(parser.intern) > _MAX_NAMES or size - parser.CurrentByteIndex > 4 << 20:
                    raise Unreadable(
                        f"has XML in {part} of a form that no spreadsheet program writes. Save it again as .xlsx"
                    )
                yield
            parser.Parse(b"", True)
            yield
        except expat.ExpatError as error:
            raise Unreadable(f"has faulty XML in {part}: {error}. Save it again as .xlsx") from None

    def _chunks(self, part: str) -> Iterator[bytes]:
        member = self._members.get(part.lower())
        if member is None:
            raise Unreadable(f"lacks its part {part}. Save it again as .xlsx")
        if member.file_size > max(_BOMB_BYTES, _BOMB_RATIO * member.compress_size):
            raise Unreadable(
                f"has a part {part} that unpacks from {member.compress_size:,} to {member.file_size:,} bytes. "
                f"Above {_BOMB_BYTES >> 20} MiB, the limit is {_BOMB_RATIO} times the size. Save the sheet as CSV"
            )
        try:
            with open_member(self._archive, member) as content:
                yield from iter(lambda: content.read(_CHUNK_BYTES), b"")
        except zipfile.BadZipFile as error:
            raise Unreadable(f"is damaged: {error}. Get the file again") from None

    def _elements(self, part: str, *names: str) -> list[tuple[str, str, Attributes]]:
        """The elements of a small part that have one of the names: the parent's name, the name, the attributes."""
        found, path, size = [], [""], 0

        def start(name: str, attributes: Attributes) -> None:
            nonlocal size
            if name in names:
                found.append((path[-1], name, attributes))
                size += 300 + sum(len(value) + 50 for value in attributes.values())
            path.append(name)

        def end(_: str) -> None:
            path.pop()

        for _ in self.parse(part, start, end):
            if size > 128 << 20:
                raise Unreadable(f"has more than 128 MiB of styles or sheet names in {part}. Save the sheet as CSV")
        return found

    def _related(self, part: str) -> dict[str, tuple[str, str]]:
        """The kind and name of each part that a part refers to, by the id of the reference."""
        folder, name = posixpath.split(part)
        links = posixpath.join(folder, "_rels", f"{name}.rels")
        return {
            each.get("Id", ""): (
                each.get("Type", "").rpartition("/")[2],
                posixpath.normpath(posixpath.join(folder, unquote(each.get("Target", "")))).lstrip("/"),
            )
            for _, _, each in (self._elements(links, "Relationship") if links.lower() in self._members else ())
        }

    def number_formats(self) -> list[str]:
        """The number format of each style of cells; empty for a plain number."""
        elements = self._elements(self._parts["styles"], "numFmt", "xf") if "styles" in self._parts else []
        codes = {str(number): code for number, code in _FORMATS.items()}
        codes |= {each["numFmtId"]: each.get("formatCode", "") for parent, _, each in elements if parent == "numFmts"}
        return [codes.get(each.get("numFmtId", ""), "") for parent, _, each in elements if parent == "cellXfs"]

    def merged(self, sheet: Sheet) -> Generator[None, None, list[tuple[int, int, int, int]]]:
        """The merged ranges of a sheet, sorted: top row, left column, bottom row, right column. Yields now and then."""
        found, rest = [], b""
        for count, chunk in enumerate(self._chunks(sheet.part), 1):
            done, _, rest = (rest[-100:] + chunk).rpartition(b"<")
            for left, top, right, bottom in _RANGE.findall(done):
                found.append((int(top), column_index(left.decode()), int(bottom), column_index(right.decode())))
            if len(found) > _MAX_ITEMS:
                raise Unreadable(f"has more than {_MAX_ITEMS:,} merged ranges. Set `fill_merged: false`")
            if count % 100 == 0:
                yield
        return sorted(found)

    def strings(self, store: SharedStrings) -> Iterator[None]:
        """Load the texts that cells refer to by number. Yields now and then."""
        content = Content()

        def end(name: str) -> None:
            if name == "si":
                store.append(content.take())
            else:
                content.end(name)

        if "sharedStrings" in self._parts and self._parts["sharedStrings"].lower() in self._members:
            yield from self.parse(self._parts["sharedStrings"], lambda name, _: content.start(name), end, content.add)


class Content:
    """Collects the text of a cell or a shared string: its value, or its runs without their phonetic guides."""

    def __init__(self) -> None:
        self._parts: list[str] = []
        self._size = 0
        self._wanted = self._phonetic = False

    def start(self, name: str) -> None:
        """Take note of an element's start."""
        if name == "is":  # some programs write the text twice, as a value too
            self._parts.clear()
        self._wanted = (name == "v" and not self._parts) or (name == "t" and not self._phonetic)
        self._phonetic |= name == "rPh"

    def end(self, name: str) -> None:
        """Take note of an element's end."""
        self._wanted = False
        self._phonetic &= name != "rPh"

    def add(self, text: str) -> None:
        """Take note of characters."""
        if self._wanted:
            self._parts.append(text)
            self._size += len(text) + 8
            if self._size > MAX_RECORD_BYTES:
                raise Unreadable(f"has a cell of more than {MAX_RECORD_BYTES >> 20} MiB. Shorten it")

    def take(self) -> str:
        """The text since the last call."""
        parts, self._parts, self._size = self._parts, [], 0
        return "".join(parts)


class SharedStrings:
    """A list of texts that moves to a temporary file when it is large."""

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(_STRINGS_IN_MEMORY)  # noqa: SIM115
        self._ends = array("Q", [0])

    def append(self, text: str) -> None:
        """Add a text. All are added before one is read."""
        if len(self._ends) > _MAX_STRINGS:
            raise Unreadable(f"has more than {_MAX_STRINGS:,} different strings. Save the sheet as CSV")
        self._ends.append(self._ends[-1] + self._file.write(unescaped(text).encode()))

    def get(self, index: int) -> str:
        """A text by its number. Raises IndexError."""
        start, end = self._ends[index], self._ends[index + 1]
        if index < 0:
            raise IndexError(index)
        self._file.seek(start)
        return self._file.read(end - start).decode()

    def close(self) -> None:
        """Remove the temporary file."""
        self._file.close()


def unescaped(text: str) -> str:
    """A text with the characters that XML cannot hold, which are written as `_x000D_`."""
    if "_x" not in text:
        return text
    text = _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


@lru_cache(20_000)
def column_index(letters: str) -> int:
    """The index of a column such as `AB`, from 0. Raises ValueError."""
    if not re.fullmatch("[A-Z]{1,3}", letters):
        raise ValueError(f"{letters[:20]!r} is not a valid column")
    return reduce(lambda number, letter: number * 26 + ord(letter) - 64, letters, 0) - 1
