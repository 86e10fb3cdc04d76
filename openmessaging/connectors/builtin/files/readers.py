"""The reader of each format, and the types that the columns have in all files of a pipeline."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping, Set
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from typing import IO, Any

import google_crc32c

from openmessaging.connectors.builtin.files import tables
from openmessaging.connectors.builtin.files.column_types import ColumnTypes, Settled, common_kind, lossless
from openmessaging.connectors.builtin.files.columns import Column
from openmessaging.connectors.builtin.files.csv.delimited import open_csv
from openmessaging.connectors.builtin.files.failures import is_outage
from openmessaging.connectors.builtin.files.folders import folder_values, with_columns
from openmessaging.connectors.builtin.files.formats import (
    Entry,
    Format,
    Skipped,
    Unreadable,
    decompressed,
    format_of,
    require,
)
from openmessaging.connectors.builtin.files.location import File, Local, Remote
from openmessaging.connectors.builtin.files.settings import TableSettings
from openmessaging.connectors.builtin.files.tables import Survey, Table
from openmessaging.connectors.builtin.files.text import Text, read_json, read_lines
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context, RetriableException
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

Item = Entry | Skipped | Checkpoint | None
_TABLES = ("csv", "xlsx")
_FIRST_FILES, _FIRST_BYTES, _FIRST_BYTES_SHARED = 1000, 256 << 20, 16 << 20
"""The files from which types are inferred. With several tasks, each reads them all."""
_KEPT_COLUMNS = 50_000
"""The columns of those files whose survey is kept until their turn comes."""
_WARNINGS = 10_000


@dataclass
class Readers:
    """Turns the files of one source into records."""

    context: Context
    format: Format | None
    encoding: str | None
    settings: TableSettings
    location: Local | Remote
    follow: bool = False
    listing: list[tuple[File, Format]] = field(default_factory=list)
    """The files of all tasks, in their order. The source keeps it up to date."""

    def __post_init__(self) -> None:
        self._types = ColumnTypes(self.context, self.settings)
        self._begun = {
            name: offset
            for name, offset in self.context.offsets.items()
            if isinstance(offset, dict) and offset.get("records") and "checksum" in offset
        }
        self._upgraded = bool(self._begun) and not self._types.stored
        """Whether the offsets are of a release that gave each file its own types."""
        self._looked_ahead = False
        self._surveys: dict[str, tuple[int | None, Survey]] = {}
        """For files that were looked at ahead of their turn, the checksum of their bytes and what was found."""
        self._warned: set[str] = set()

    def format_of(self, name: str) -> Format:
        """The format of a file. Raises ConnectException if neither the settings nor its name tell it."""
        return self.format or format_of(name, table=bool(self.settings.columns))

    def entries(
        self, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any] | None = None
    ) -> Iterator[Item]:
        """The records of a file, and None now and then while there is none yet.

        Args:
            kind: the file's format.
            stream: its bytes.
            text: the stream as text.
            stored: the offset from which it is read. The records before that are yielded too.
        """
        folders = self._folders(text.name) if kind != "text" else {}
        if kind in ("text", "jsonl") and not folders:
            return read_lines(text, as_json=kind == "jsonl", raw=self.context.raw_json)
        return self._entries(kind, stream, text, stored or {}, folders)

    def _entries(
        self, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any], folders: dict[str, str | None]
    ) -> Iterator[Item]:
        name, entries = text.name, self._own_entries(kind, stream, text, stored)
        try:
            if folders:
                yield from self._look_ahead(stream, text)
                columns = [self._folder_column(name, key) for key in folders]
                values = {each.name: _folder_value(each, folders[each.name]) for each in columns}
                entries = with_columns(entries, values, {each.name: each.schema() for each in columns})
                if kind not in _TABLES:
                    yield self._types.checkpoint()
            yield from entries
        except Unreadable as error:
            raise ConnectException(f"{name} {error}") from None

    def _own_entries(self, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any]) -> Iterator[Item]:
        if kind in _TABLES:
            return self._table_entries(kind, stream, text, stored)
        if unused := ", ".join(self._settings_for(text.name).columns):
            self._warn(f"`columns` does not change the types that {kind} files have. For {unused}, use a `cast`")
        if kind == "parquet":
            require("pyarrow", "connect")
            from openmessaging.connectors.builtin.files.parquet.rows import read_parquet

            return read_parquet(stream, text.name, cut=self.settings.nanoseconds == "cut")
        if kind == "avro":
            require("fastavro", "connect")
            from openmessaging.connectors.builtin.files.avro_rows import read_avro

            return read_avro(stream, text.name)
        return read_json(text) if kind == "json" else read_lines(text, as_json=True)

    def _table_entries(self, kind: Format, stream: IO[bytes], text: Text, stored: Mapping[str, Any]) -> Iterator[Item]:
        name = text.name
        yield from self._look_ahead(stream, text)
        with ExitStack() as stack:
            checksum, found = self._surveys.pop(name, (None, None))
            if found and checksum is not None and (text.growing or checksum != (yield from _checksum(stream))):
                found = None
            table = yield from self._open(name, kind, stream, text.growing, stored, stack)
            if table is None:
                return
            found = found or (yield from tables.survey(table))
            self._settle(found.traits, earlier=self._upgraded and bool(stored.get("records")), shared=False)
            columns = [found.columns[index] for index in found.kept]
            for column in columns:
                column.settle(self._type_of(column.name), found.conventions, table.layout.delimiter)
            notes = [] if self.settings.all_text else map(Column.warning, columns)
            for warning in (table.layout.warning, *found.warnings, *notes):
                self._warn(warning)
            yield self._types.checkpoint()
            yield from tables.convert(table, found)

    def _open(
        self, name: str, kind: Format, stream: IO[bytes], growing: bool, stored: Mapping[str, Any], stack: ExitStack
    ) -> Generator[None, None, Table | None]:
        settings = self._settings_for(name)
        if kind == "xlsx":
            from openmessaging.connectors.builtin.files.excel.sheets import open_sheet

            return open_sheet(stream, name, settings, stack)
        return open_csv(lambda: Text(decompressed(stream).read, name, self.encoding, growing=growing), settings, stored)

    def _type_of(self, column: str) -> Settled | None:
        return Settled("string") if self.settings.all_text else self._types.settled.get(column)

    def _settle(self, traits: Mapping[str, Set[str]], *, earlier: bool = False, shared: bool = True) -> None:
        """Give types to the columns that have none.

        Args:
            traits: what the cells of each column are like.
            earlier: whether by the rules of the release that has read these cells before.
            shared: whether all tasks see these cells.
        """
        for name, seen in traits.items():
            if self._type_of(name) or not (found := lossless(seen)):
                continue
            self._types.settled[name] = Settled(common_kind(seen), lenient=True) if earlier else found
            if self.context.tasks > 1 and (self.follow or not shared):
                self._warn(f"Each task infers the type of {name} from its own files. Name it in `columns`")

    def _look_ahead(self, stream: IO[bytes], text: Text) -> Iterator[None]:
        """Settle types from the first files, once in a run. Those that release 0.2.0 has read come first."""
        if self._looked_ahead or self.settings.all_text:
            return
        self._surveys.clear()  # of a look that was broken off
        files = [each for each in self.listing if each[1] in _TABLES]
        if self._upgraded:
            begun = [each for each in reversed(files) if each[0].name in self._begun]
            halves = [each for each in begun if "version" not in self._begun[each[0].name]]
            for some in (*([each] for each in halves), [] if halves else begun[:10]):
                self._settle((yield from self._traits(some, stream, text)), earlier=True)
        # A type that is stored no longer depends on other files, and a new column is rare.
        if not self._types.settled or self._upgraded:
            unread = [each for each in files if each[0].name not in self._begun]
            self._settle((yield from self._traits(unread, stream, text)))
        self._looked_ahead = True

    def _traits(
        self, files: list[tuple[File, Format]], own: IO[bytes], text: Text
    ) -> Generator[None, None, dict[str, set[str]]]:
        """The traits of each column in the first files. A file that cannot be read says so when its turn comes.

        `own` and `text` are of the file whose turn it is, which is not opened again.
        """
        traits: dict[str, set[str]] = {}
        left = _FIRST_BYTES if self.context.tasks == 1 and not self.context.dry_run else _FIRST_BYTES_SHARED
        room = _KEPT_COLUMNS
        for number, (file, kind) in enumerate(files[:_FIRST_FILES]):
            if (left := left - file.size) < 0 and number:
                break
            # The last line of a followed file may not be complete.
            due = file.name == text.name
            growing, stored = text.growing if due else self.follow and kind == "csv", self._begun.get(file.name, {})
            try:
                with ExitStack() as stack:
                    stream = own if due else stack.enter_context(self.location.open(file.name))
                    table = yield from self._open(file.name, kind, stream, growing, stored, stack)
                    if table is None:
                        continue
                    if set(table.layout.names) <= self.settings.columns.keys() and not traits:
                        break  # nothing to infer
                    checksum = None if due else (yield from _checksum(stream))
                    found = yield from tables.survey(table)
            except RetriableException:
                raise
            except Exception as error:
                if is_outage(error):
                    raise
                continue
            for name, seen in found.traits.items():
                traits.setdefault(name, set()).update(seen)
            if due or (not growing and (room := room - len(found.columns)) >= 0):
                self._surveys[file.name] = checksum, found
        return traits

    def _folders(self, name: str) -> dict[str, str | None]:
        return folder_values(self.location.path, name) if self.settings.folder_columns else {}

    def _settings_for(self, name: str) -> TableSettings:
        """The settings without the declared columns that the folders of a file supply."""
        folders = self._folders(name)
        columns = {column: kind for column, kind in self.settings.columns.items() if column not in folders}
        return replace(self.settings, columns=columns)

    def _folder_column(self, file: str, name: str) -> Column:
        """A folder's column, which is of whole numbers if its values in all folders are, and else text."""
        column = Column(f"{file}, folder", name, self.settings, "verbatim")
        if not column.declared and not self._type_of(name):
            for other in (file, *(each.name for each, _ in self.listing)):
                column.observe(self._folders(other).get(name) or "", 0)
            if traits := column.traits(set(), ","):
                self._settle({name: traits if lossless(traits) == Settled("int64") else {"string"}})
        column.settle(self._type_of(name), set(), ",")
        return column

    def _warn(self, warning: str | None) -> None:
        """Log a warning once, though a followed file is parsed whenever it grows."""
        if warning and warning not in self._warned:
            if len(self._warned) >= _WARNINGS:
                self._warned.clear()
            self._warned.add(warning)
            _log.warning("%s", warning)


def _folder_value(column: Column, text: str | None) -> Any:
    try:
        return None if text is None else column.convert(text, 0)
    except ValueError as error:
        raise ConnectException(str(error).replace(", folder 0, column", ", folder", 1)) from None


def _checksum(stream: IO[bytes]) -> Generator[None, None, int]:
    stream.seek(0)
    checksum = 0
    while chunk := stream.read(1 << 20):
        checksum = google_crc32c.extend(checksum, chunk)
        yield
    return checksum
