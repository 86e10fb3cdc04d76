"""The `file` source.

A file's offset is the number of records read and their checksum. To resume, the source reads those records again and
compares. So it notices an edit in any format, and accepts a correction further down.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import IO, Annotated, Any, Literal, NamedTuple

import google_crc32c
from msgspec import Meta

from openmessaging.connectors.builtin.files.columns import ColumnType
from openmessaging.connectors.builtin.files.formats import Format, decompressed
from openmessaging.connectors.builtin.files.layout import TableSettings
from openmessaging.connectors.builtin.files.location import File, Local, Remote, accessing, locate
from openmessaging.connectors.builtin.files.readers import Readers
from openmessaging.connectors.builtin.files.text import Text
from openmessaging.connectors.interface import BadRecord, Checkpoint, ConnectException, Context
from openmessaging.connectors.record import Record
from openmessaging.model.message import partition_of_key

_log = logging.getLogger(__name__)

Batch = list[Record | BadRecord | Checkpoint]
_BATCH_RECORDS, _BATCH_BYTES = 1000, 1 << 19
_LINES = ("jsonl", "text")
_TAIL_FROM_BYTES = 1 << 20
"""Smaller files are compared whole whenever they grow."""


def read_files(
    context: Context,
    *,
    path: Annotated[str, Meta(min_length=1)],
    format: Format | None = None,
    encoding: str | None = None,
    storage_options: dict[str, Any] | None = None,
    follow: bool = False,
    interval: Annotated[float, Meta(gt=0)] = 1.0,
    settle: Annotated[float, Meta(ge=0)] = 5.0,
    on_change: Literal["fail", "reread"] = "fail",
    columns: dict[str, ColumnType] | None = None,
    delimiter: Annotated[str, Meta(min_length=1, max_length=1)] | None = None,
    quote: Annotated[str, Meta(max_length=1)] = '"',
    header: Annotated[int, Meta(ge=0)] | None = None,
    footer: Annotated[int, Meta(ge=0)] | None = None,
    decimal: Literal[".", ","] | None = None,
    date_format: str | None = None,
    null_values: list[str] | None = None,
    trim: bool = True,
    all_text: bool = False,
    comment: Annotated[str, Meta(min_length=1)] | None = None,
    escape: Annotated[str, Meta(min_length=1, max_length=1)] | None = None,
    verbatim: bool | None = None,
    sheet: str | Annotated[int, Meta(ge=1)] | None = None,
    nanoseconds: Literal["fail", "cut"] = "fail",
    folder_columns: bool = True,
) -> Iterator[Batch]:
    """Read files on disk or in an object store, in the order of their names. Compression is detected.

    Args:
        path: a file, a directory or a glob, also as a URL of fsspec such as `s3://bucket/*.csv`. A directory is read
            with its subdirectories, except for names that start with `.` or `_`.
        format: by default, what each file's suffix says.
        encoding: for text that is neither UTF-8 nor UTF-16, such as `cp1252`.
        storage_options: the settings of the URL's file system, such as `key`, `secret` and `endpoint_url`.
        follow: keep running, and read new files and what is appended.
        interval: the seconds between listings, with `follow`.
        settle: the seconds without a change after which a followed file counts as complete.
        on_change: what to do with a file in which records have changed since they were read.
        columns: the columns that a CSV or a sheet must have, with their types. The types of other columns are
            inferred once, and then hold for all files.
        delimiter: the character between CSV fields. Comma, semicolon, tab and `|` are detected.
        quote: the character around CSV fields; empty for none.
        header: the line or row of the column names. With 0 there is none, and `columns` names them in order.
        footer: the number of rows to skip at the end of a CSV or a sheet, not counting empty ones.
        decimal: the decimal mark of a CSV.
        date_format: a `strptime` format for a CSV's dates; or `excel`, `unix` or `unix_ms` for numbers in columns
            that are declared as dates.
        null_values: the texts that mean null in a CSV, besides the empty one. By default `NA`, `N/A`, `NULL`, `NaN`
            and the like do, but not in text columns.
        trim: remove the white space around CSV values, but not inside quotes.
        all_text: read the columns that `columns` does not name as text, instead of inferring their types.
        comment: the text that starts a comment line in a CSV, such as `#`.
        escape: the character that makes a quote or delimiter after it an ordinary one in a CSV, usually a backslash.
        verbatim: take every line of a CSV below the first as data, with nothing trimmed or skipped, and `""` as empty
            text. By default, only the files of the `file` sink are read so.
        sheet: the name of a workbook's sheet, or its number from 1. It is needed if several have data.
        nanoseconds: what to do with a time in Parquet that is finer than a microsecond.
        folder_columns: add the columns that folders such as `country=DE` name.
    """
    csv = TableSettings(
        columns or {},
        delimiter,
        quote,
        header,
        footer,
        decimal,
        date_format,
        null_values,
        trim,
        all_text,
        comment,
        escape,
        verbatim,
        sheet,
        nanoseconds,
        folder_columns,
    )
    location = locate(path, storage_options)
    readers = Readers(context, format, encoding, csv, location)

    reader = _Reader(context, location, readers, on_change, settle)
    files = reader.find()
    if not files and not follow:
        raise ConnectException(f"There is no file at {location.path}. Check `path`, or set `follow: true` to wait")
    for name in context.offsets.keys() - {file.name for file in files}:
        if isinstance(offset := context.offsets[name], dict) and "version" not in offset:
            _log.warning(
                "%s was read only up to record %s, and is not in this input. Those records are not taken back, so a "
                "copy of it under another name repeats them",
                name,
                offset.get("records"),
            )
    if follow:
        yield from _follow(reader, interval)
        return
    files = list(filter(reader.owns, files))
    context.total, context.done = sum(file.size for file in files), 0
    for file in files:
        reader.format_of(file)  # a stray file stops the run before it starts, not halfway
    for file in files:
        done = context.done + file.size
        yield from reader.read(file)
        context.done = done
        if not reader.offsets[file.name]["records"]:
            if file.name == location.path and not file.size and reader.format_of(file) not in _LINES:
                raise ConnectException(f"{file.name} is empty. Check the program that wrote it")
            _log.warning("%s has no records", file.name)
    versions = {file.name: file.version for file in files}
    for file in reader.find():
        if versions.get(file.name, file.version) != file.version:
            _log.warning("%s changed during the run. Set `follow: true` for files that are being written", file.name)
            yield from reader.read(file)
    context.done = context.total


read_files.parallel = True  # type: ignore[attr-defined]


def _follow(reader: _Reader, interval: float) -> Iterator[Batch]:
    settle = reader.settle
    since: dict[tuple[str, str], float] = {}  # when each version of a file was first seen
    waiting: dict[str, float] = {}  # when a CSV was first seen with rows that are unread
    while True:
        now = time.monotonic()
        files = list(filter(reader.owns, reader.find()))
        since = {(file.name, file.version): since.get((file.name, file.version), now) for file in files}
        for file in files:
            quiet = now - since[file.name, file.version]
            if quiet >= settle:
                waiting.pop(file.name, None)
                yield from reader.read(file)
            elif not quiet:
                kind = reader.format_of(file)
                # A CSV gets time to arrive whole, because its types depend on all rows.
                if kind in _LINES or (kind == "csv" and now - waiting.setdefault(file.name, now) >= settle):
                    waiting.pop(file.name, None)
                    yield from reader.read(file, growing=True)
        deadline = time.monotonic() + interval
        yield []
        while (left := deadline - time.monotonic()) > 0:
            time.sleep(min(left, 0.25))
            yield []


class _Tail(NamedTuple):
    """The place at which a large file of lines continues, which saves comparing it whole whenever it grows."""

    position: int
    line: int
    before: bytes
    expires: float


@dataclass
class _Reader:
    """Reads what is new in a file, and keeps the offsets."""

    context: Context
    location: Local | Remote
    readers: Readers
    on_change: str
    settle: float
    differing: dict[str, float] = field(default_factory=dict)
    """When each growing file was first found to differ from what was read."""
    tails: dict[str, _Tail] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.offsets = dict(self.context.offsets)

    def find(self) -> list[File]:
        with accessing(self.location.path):
            return self.location.find()

    def owns(self, file: File) -> bool:
        return partition_of_key(ascii(file.name), self.context.tasks) == self.context.task

    def format_of(self, file: File) -> Format:
        return self.readers.format_of(file.name)

    def read(self, file: File, *, growing: bool = False) -> Iterator[Batch]:
        stored = self.offsets.get(file.name) or {"records": 0}
        if not isinstance(stored, dict) or not isinstance(stored.get("records"), int):
            raise ConnectException(f'The offset of {file.name} is {stored!r}. Set one like {{"records": 100}}')
        if stored.get("version") == file.version:
            return
        with accessing(file.name):
            try:
                stream = self.location.open(file.name)
            except FileNotFoundError:
                _log.warning("%s was removed before it could be read", file.name)
                self.offsets[file.name] = stored
                return
        with stream, accessing(file.name, "Check that the file is complete, and its `format` and `encoding`"):
            since = self.differing.pop(file.name, time.monotonic())
            if (yield from self._resume(file, stream, stored, growing)):
                return
            if growing and time.monotonic() - since < self.settle:
                self.differing[file.name] = since  # it may be a longer copy that has not caught up yet
                return
            change = f"{file.name} was replaced or edited after {stored['records']:,} of its records were read"
            if self.on_change == "fail":
                raise ConnectException(
                    f"{change}. To read it again from the start, set `on_change: reread`, or give it a new name"
                )
            _log.warning("%s. Reading it again from the start", change)
            yield from self._resume(file, stream, {"records": 0}, growing)

    def _resume(
        self, file: File, stream: IO[bytes], stored: dict[str, Any], growing: bool
    ) -> Generator[Batch, None, bool]:
        """Yield the records after an offset. Returns False, with none yielded, if those before it have changed."""
        name, kind, skip = file.name, self.format_of(file), stored["records"]
        tail = self.tails.pop(name, None)
        if tail and (time.monotonic() > tail.expires or _bytes_before(stream, tail.position) != tail.before):
            tail = None
        content = stream if tail else decompressed(stream)
        if growing and content is not stream:
            return True
        text = Text(content.read, name, self.readers.encoding, growing=growing)
        count, checksum, text.line = (skip, stored["checksum"], tail.line) if tail else (0, 0, 0)
        batch: Batch = []
        size, done = 0, self.context.done
        for entry in self.readers.entries(kind, stream, text):
            if entry is None:
                yield []
                continue
            raw, item = entry
            count += 1
            size += len(raw)
            checksum = google_crc32c.extend(checksum ^ 1, raw)  # the 1 marks the end of the record before
            if count > skip:
                offset = {"records": count, "checksum": checksum}
                if isinstance(item, Record):
                    item.partition, item.offset = name, offset
                    batch.append(item)
                else:
                    batch.append(BadRecord(item.body, item.error, name, offset))
            elif count == skip and stored.get("checksum", checksum) != checksum:
                return False
            if size >= _BATCH_BYTES or count % _BATCH_RECORDS == 0:
                if self.context.total:
                    self.context.done = done + min(stream.tell(), file.size)
                yield batch
                batch, size = [], 0
        if count < skip:
            return False
        # With its version stored, a file is not opened again. So all of it must have been compared.
        version = file.version if file.reliable and not growing and not tail else None
        end = self.offsets[name] = {"records": count, "checksum": checksum, "version": version}
        if kind in _LINES and content is stream and not text.encoding and (growing or not text.rest):
            position = stream.tell() - len(text.rest)
            if position >= _TAIL_FROM_BYTES and self.context.total is None:
                expires = tail.expires if tail else time.monotonic() + max(60, position >> 20)
                self.tails[name] = _Tail(position, text.line, _bytes_before(stream, position), expires)
        yield [*batch, Checkpoint(name, end)] if end != stored else batch
        return True


def _bytes_before(stream: IO[bytes], position: int) -> bytes:
    stream.seek(position - 1024)
    return stream.read(1024)
