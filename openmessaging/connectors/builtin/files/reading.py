"""Reads what is new in one file.

A file's offset is the number of records read and their checksum. To resume, the source reads those records again and
compares. So it notices an edit in any format, and accepts a correction further down. An offset may also have:

    version    the file's version once all of it was read, so that it is not opened again
    file       its identity, by which it is found under another name
    modified   its time of change, or that of a rotated file beside it that is older than the pipeline
    of         for a rotated file that `path` does not match, the name under which it did
    skipped    what was skipped after the last record, and is counted already
"""

from __future__ import annotations

import functools
import io
import zipfile
import zlib
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import IO, Any, NamedTuple

import google_crc32c

from openmessaging.connectors.builtin.files.failures import detail_of, failure_of, is_outage
from openmessaging.connectors.builtin.files.follow.names import generation_of
from openmessaging.connectors.builtin.files.formats import Format, Skipped, Unreadable, decompressed
from openmessaging.connectors.builtin.files.location import File, Local, Remote
from openmessaging.connectors.builtin.files.readers import Item, Readers
from openmessaging.connectors.builtin.files.streams import Window
from openmessaging.connectors.builtin.files.text import Text, ends_line
from openmessaging.connectors.interface import BadRecord, Checkpoint, ConnectException, Context, RetriableException
from openmessaging.connectors.secrets import redact
from openmessaging.records.record import Record

Batch = list[Record | BadRecord | Checkpoint]
Offset = dict[str, Any]
LINES = ("jsonl", "text")
GROWING = (*LINES, "csv")
"""The formats that can be read while they are written."""
START: Offset = {"records": 0, "checksum": 0, "version": None}

_BATCH_RECORDS, _BATCH_BYTES = 1000, 1 << 19
_TAIL_FROM_BYTES = 1 << 20
"""Smaller files are compared whole whenever they grow."""
_MARKS = 64


class CutShort(ConnectException):
    """A file ends in the middle, as one does that is still being written."""


class Outcome(NamedTuple):
    """The result of reading a file."""

    differs: bool = False
    """The records before the offset have changed, and none was yielded."""
    unread: bool = False
    """The file is compressed, and has to settle first."""
    open_line: bool = False
    """Its last line waits for a line end."""


class _Tail(NamedTuple):
    """The place at which a large file of lines continues, which saves comparing it whole whenever it grows."""

    records: int
    checksum: int
    position: int
    line: int
    before: bytes
    expires: float


class _Progress(NamedTuple):
    """How far a pass over a file got."""

    records: int
    checksum: int
    skipped: Counter[str]
    """What was skipped after the last record, by reason."""
    last_batch: Batch
    """The records that are not yielded yet."""


@dataclass
class Reader:
    """Reads files from their offsets, and keeps the offsets up to date."""

    context: Context
    location: Local | Remote
    readers: Readers
    clock: Callable[[], float]
    offsets: dict[str, Offset] = field(default_factory=dict)
    marks: dict[str, dict[int, int]] = field(default_factory=dict)
    """The checksums of a file at the numbers of records where the first and the latest readings ended."""
    _tails: dict[str, _Tail] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._format_of = functools.lru_cache(1 << 16)(self.readers.format_of)  # it is asked at every listing

    def format_of(self, name: str) -> Format:
        """The format of a file, which a rotated one has from its first name. Raises ConnectException."""
        name = self.offsets.get(name, START).get("of", name)
        try:
            return self._format_of(name)
        except ConnectException as unknown:
            try:
                return self._format_of(generation_of(name).base)
            except ConnectException:
                raise unknown from None

    def move(self, name: str, offset: Offset) -> None:
        """Give a name the offset of the other file that has taken this name."""
        self.offsets[name] = offset
        self.forget(name)

    def forget(self, name: str) -> None:
        """Free what is kept in memory for a file."""
        self.marks.pop(name, None)
        self._tails.pop(name, None)

    @contextmanager
    def opened(self, file: File) -> Iterator[IO[bytes]]:
        """A file's stream. Raises FileNotFoundError if it is gone, and ConnectException for any other fault."""
        try:
            with self.location.open(file.name, file) as stream:
                yield stream
        except ConnectException, FileNotFoundError:
            raise
        except Exception as error:
            raise failure_of(file.name, error, "Check the file and its permissions") from error

    def checksums(self, file: File, kind: Format, stored: Offset) -> Generator[int | None]:
        """The checksum of a file after each of its records, and None while there is none yet."""
        with self.opened(file) as stream, parsing(file.name, kind, stream):
            content = decompressed(stream)
            text = Text(content.read, file.name, self.readers.encoding)
            checksum = 0
            for entry in self.readers.entries(kind, stream, text, stored):
                if type(entry) is tuple:
                    checksum = google_crc32c.extend(checksum ^ 1, entry[0])
                    yield checksum
                elif entry is None:
                    yield None

    def has_tail(self, file: File) -> bool:
        """Whether a large file is, by a quick look, still the one that its offset was taken from."""
        if file.name not in self._tails:
            return False
        with self.opened(file) as stream:
            return self._tail(file.name, stream) is not None

    def read(
        self, file: File, *, growing: bool = False, whole_lines: bool = False, floor: float = 0
    ) -> Generator[Batch, None, Outcome]:
        """Yield the records after a file's offset.

        Args:
            file: The file as it was listed.
            growing: Whether the file has changed recently.
            whole_lines: Whether to leave out a last line without a line end, even if the file is not growing.
            floor: The lowest value for the offset's `modified`.
        """
        kind = self.format_of(file.name)
        with self.opened(file) as whole, parsing(file.name, kind, whole):
            stream, plain, open_line = whole, decompressed(whole) is whole, False
            if growing and not plain:
                return Outcome(unread=True)
            if whole_lines and plain and kind in GROWING and not growing:
                end = whole.seek(0, io.SEEK_END)
                open_line = end > 0 and not ends_line(whole, end, self.readers.encoding)
                # What is appended meanwhile, or left by a truncation, may be half a line.
                stream = io.BufferedReader(Window(whole, end=end, size=end), 1 << 16)
            same = yield from self._resume(file, kind, stream, growing or open_line, floor)
            return Outcome(differs=not same, open_line=open_line)

    def _tail(self, name: str, stream: IO[bytes]) -> _Tail | None:
        tail, stored = self._tails.get(name), self.offsets.get(name, START)
        if not tail or self.clock() > tail.expires or tail[:2] != (stored["records"], stored.get("checksum")):
            return None
        return tail if tail.before and _bytes_before(stream, tail.position) == tail.before else None

    def _resume(
        self, file: File, kind: Format, stream: IO[bytes], growing: bool, floor: float
    ) -> Generator[Batch, None, bool]:
        """Yield the records after the stored offset, and then a checkpoint for the end of the file.

        There are two ways to reach the offset. Usually the file is parsed from its start, and the checksum of the
        records up to the offset is compared with the stored one. A large file of lines that was read recently has a
        `_Tail` instead, and `stream` continues from there.

        Returns False, without having yielded a record, if the file no longer begins with the records that were read:
        either it has fewer records than the offset, or their checksum differs.
        """
        name = file.name
        stored = self.offsets.get(name, START)
        tail = self._tail(name, stream)
        content = stream if tail else decompressed(stream)
        text = Text(content.read, name, self.readers.encoding, growing=growing)
        text.line = tail.line if tail else 0

        progress = yield from self._batches(
            file, stream, self.readers.entries(kind, stream, text, stored), stored, tail
        )
        if progress is None or progress.records < stored["records"]:
            return False

        if progress.records == stored["records"]:
            self._count(progress.skipped - Counter(stored.get("skipped")))
        else:
            self._count(progress.skipped)

        # With its version stored, a file is not opened again. So all of it must have been compared.
        is_final = file.reliable and not growing and not tail
        version = file.version if is_final else None
        end: Offset = {"records": progress.records, "checksum": progress.checksum, "version": version}
        end |= _file_fields(file, stored)
        if kind in GROWING and file.modified is not None:
            end["modified"] = max(file.modified, floor, stored.get("modified", 0))
        if progress.skipped:
            end["skipped"] = dict(progress.skipped)
        has_moved = end != self.offsets.get(name)
        self.offsets[name] = end

        is_uncompressed = content is stream
        if kind in GROWING and is_uncompressed:
            self._add_mark(name, progress)
        self._tails.pop(name, None)
        if kind in LINES and is_uncompressed:
            self._keep_tail(name, stream, text, progress, tail)

        yield [*progress.last_batch, Checkpoint(name, end)] if has_moved else progress.last_batch
        return True

    def _batches(
        self,
        file: File,
        stream: IO[bytes],
        entries: Iterable[Item],
        stored: Offset,
        tail: _Tail | None,
    ) -> Generator[Batch, None, _Progress | None]:
        """Skip the records up to the stored offset, and yield the others in batches, each record with its offset.

        While it skips, it yields empty batches so that the task can be stopped. Returns None if the checksum at the
        stored offset differs. The loop runs once for each record, which is why it is not split further.
        """
        name = file.name
        context = self.context
        done_before = context.done
        already_read = stored["records"]
        file_fields = _file_fields(file, stored)
        identity = None if "of" in file_fields else file.identity

        count, checksum = (tail.records, tail.checksum) if tail else (0, 0)
        offset = stored
        batch: Batch = []
        batch_bytes = 0
        skipped: Counter[str] = Counter()  # after the last record so far
        for entry in entries:
            if type(entry) is not tuple:
                if isinstance(entry, Skipped) and count >= already_read:
                    skipped[entry.reason] += entry.times
                elif isinstance(entry, Checkpoint):
                    batch.append(entry)
                elif entry is None:
                    yield []
                continue

            raw, item = entry
            count += 1
            batch_bytes += len(raw)
            checksum = google_crc32c.extend(checksum ^ 1, raw)  # the 1 marks the end of the record before

            if count > already_read:
                if skipped:
                    # The last pass has already counted what followed its last record.
                    self._count(skipped - Counter(stored.get("skipped")) if count == already_read + 1 else skipped)
                    skipped.clear()
                if identity:  # the usual case, without the cost of unpacking
                    offset = {"records": count, "checksum": checksum, "file": identity}
                else:
                    offset = {"records": count, "checksum": checksum, **file_fields}
                if isinstance(item, Record):
                    item.partition = name
                    item.offset = offset
                    batch.append(item)
                else:
                    batch.append(BadRecord(item.body, item.error, name, offset))
            elif count == already_read and stored.get("checksum", checksum) != checksum:
                return None

            if batch_bytes >= _BATCH_BYTES or count % _BATCH_RECORDS == 0:
                if context.total:
                    context.done = done_before + min(stream.tell(), file.size)
                if offset is not stored:
                    self.offsets[name] = offset
                    self.marks.setdefault(name, {count: checksum})
                yield batch
                batch = []
                batch_bytes = 0

        return _Progress(count, checksum, skipped, batch)

    def _add_mark(self, name: str, progress: _Progress) -> None:
        """Remember the checksum at the end of this pass. The first mark and the latest ones are kept."""
        if not progress.records:
            return

        marks = self.marks.setdefault(name, {})
        marks[progress.records] = progress.checksum
        if len(marks) > _MARKS:
            del marks[list(marks)[1]]

    def _keep_tail(self, name: str, stream: IO[bytes], text: Text, progress: _Progress, previous: _Tail | None) -> None:
        """Remember where a large followed file of lines continues, if that place is an exact byte position."""
        is_between_lines = not text.rest or (text.growing and not text.rest.endswith(b"\r"))  # LF may follow a CR
        if text.encoding or not is_between_lines:
            return

        position = stream.tell() - len(text.rest)
        is_followed = self.context.total is None
        if position < _TAIL_FROM_BYTES or not is_followed:
            return

        # A tail inherits its expiry, so that the whole file is compared from time to time.
        expires = previous.expires if previous else self.clock() + max(60, position >> 20)
        before = _bytes_before(stream, position)
        self._tails[name] = _Tail(progress.records, progress.checksum, position, text.line, before, expires)

    def _count(self, skipped: Counter[str]) -> None:
        for reason, times in skipped.items():
            self.context.skip(reason, times)


def _file_fields(file: File, stored: Offset) -> Offset:
    """The fields `file` and `of` of a file's offsets, as far as they are known."""
    fields = {"file": file.identity, "of": stored.get("of")}
    return {key: value for key, value in fields.items() if value}


def _bytes_before(stream: IO[bytes], position: int) -> bytes:
    stream.seek(max(0, position - 1024))
    return stream.read(min(position, 1024))


@contextmanager
def parsing(name: str, kind: Format, stream: IO[bytes]) -> Iterator[None]:
    """Raise a reader's errors as what they are: an outage, a file that is cut short, or a damaged one."""
    try:
        yield
    except Exception as error:
        causes: list[BaseException] = [error]
        while (cause := causes[-1].__cause__ or causes[-1].__context__) and cause not in causes:
            causes.append(cause)
        if outage := next((cause for cause in causes if isinstance(cause, RetriableException)), None):
            raise outage from None
        if isinstance(error, Unreadable):
            raise ConnectException(f"{name} {error}") from None
        is_worded = isinstance(error, ConnectException)
        if not is_worded and (getattr(error, "errno", None) or is_outage(error)):
            raise  # of the disk
        if any(isinstance(cause, EOFError) for cause in causes) or _lacks_end(kind, stream, error):
            worded = f"{name} ends in the middle ({detail_of(error)}). Check that the file is complete"
            raise CutShort(str(error) if is_worded else redact(worded)) from error
        if is_worded:
            raise
        if isinstance(error, MemoryError):
            raise ConnectException(f"{name} needs more memory than is available. Write it in smaller parts") from error
        if isinstance(error, zlib.error) or decompressed(stream) is not stream:
            reason = f"{name} cannot be unpacked and read as {kind} ({detail_of(error)}). Check that it is not damaged"
        else:
            reason = f"{name} cannot be read as {kind} ({detail_of(error)}). Check the file, or set `format`"
        raise ConnectException(redact(reason)) from error


def _lacks_end(kind: str, stream: IO[bytes], error: Exception) -> bool:
    """Whether a file begins as its format does, but lacks the end that a complete one has."""
    if kind == "csv":
        return "unexpected end of data" in str(error)  # in a quoted value
    if kind not in ("parquet", "avro", "xlsx"):
        return False
    stream.seek(0)
    start = stream.read(1 << 20)
    end = _bytes_before(stream, stream.seek(0, io.SEEK_END))
    if kind == "parquet":
        return b"PAR1".startswith(start[:4]) and (len(end) < 12 or not end.endswith((b"PAR1", b"PARE")))
    if kind == "avro":  # the header and each block end with the same 16 bytes
        return b"Obj\x01".startswith(start[:4]) and start.count(end[-16:]) < (2 if len(start) < 1 << 20 else 1)
    return b"PK".startswith(start[:2]) and not zipfile.is_zipfile(stream)
