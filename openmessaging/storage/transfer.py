"""Copies the files of a running store to another node, and installs them there in place of its own.

The files travel as one stream of bytes, in pieces. They arrive beside the node's own under temporary names. Writing the
file `installing` is the point of no return: a crash before it leaves the old store, a crash after it the new one.
"""

from __future__ import annotations

import os
import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate

import msgspec

from openmessaging.model.errors import Code, ErrorKind, bad_argument, error
from openmessaging.storage import snapshot
from openmessaging.storage.files import contents, damage_error, failed, read_record, write_record
from openmessaging.storage.history import History
from openmessaging.storage.log import Log
from openmessaging.storage.recovery import (
    INSTALLING,
    CleanMark,
    check_clean,
    load_segments,
    save_history,
    segment_read,
    write_clean,
)
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES, crc_extend, damaged, segment_name
from openmessaging.storage.segment.reader import SegmentCheck
from openmessaging.system.disk import Disk, File

DIRECTORIES = ("log", "snapshots", "index", "timers", "proofs")
"""What an installation replaces as a whole."""
SUFFIX = ".incoming"
SYNC_BYTES = 8 << 20
"""Received bytes after which they are synced, so that other syncs on the disk never wait for more."""
SMALL_BYTES = 32 << 10
"""Files up to this size are read at once, so that thousands of quiet partitions do not hold a descriptor each."""

_NAME = re.compile(rf"({'|'.join(DIRECTORIES)})/\w[\w.-]*")
_UNFINISHED = (".tmp", ".new", SUFFIX)
_AGAIN = "Start the transfer again"


class FileInfo(msgspec.Struct, frozen=True, array_like=True):
    """A file by its name in the store, such as `index/7.idx`, and the number of its bytes that are sent."""

    name: str
    size: int


class FileList(msgspec.Struct, frozen=True):
    """The files and history that make up a store up to an entry."""

    end: CleanMark
    history: History
    files: list[FileInfo]

    @property
    def index(self) -> int:
        """The index of the last entry."""
        return self.end.last_index

    @property
    def term(self) -> int:
        """The term of the last entry."""
        return self.history.term_at(self.index)

    def begins_after(self, position: int) -> bool:
        """Whether the log in these files no longer has a position."""
        return min(file.name for file in self.files if file.name.startswith("log/")) > f"log/{segment_name(position)}"

    @property
    def log_bytes(self) -> int:
        """The size of the segments."""
        return sum(file.size for file in self.files if file.name.startswith("log/"))

    @property
    def size_bytes(self) -> int:
        """The length of the stream."""
        return sum(file.size for file in self.files)


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """Bytes of one file, at an offset in the stream. The CRC also covers the offset and the file list."""

    offset: int
    crc: int
    data: bytes


class _Stream:
    """The layout and checksums on which sender and receiver agree."""

    def __init__(self, files: FileList) -> None:
        self._starts = [0, *accumulate(file.size for file in files.files)]
        self._seed = crc_extend(0, msgspec.msgpack.encode(files.files))
        self.size = self._starts[-1]

    def locate(self, offset: int) -> tuple[int, int, int]:
        """The number of the file that holds an offset, the offset in that file, and the bytes from there on."""
        number = bisect_right(self._starts, offset) - 1
        return number, offset - self._starts[number], self._starts[number + 1] - offset

    def crc(self, offset: int, data: bytes) -> int:
        """The CRC of a piece."""
        return int(crc_extend(crc_extend(self._seed, offset.to_bytes(8, "big")), data))


def store_files(disk: Disk, root: str) -> list[str]:
    """The names of a store's files apart from its log. Snapshots come first: the others may be newer, but not older."""
    return [
        f"{directory}/{name}"
        for directory in DIRECTORIES[1:]
        for name in disk.list(os.path.join(root, directory))
        if not name.endswith(_UNFINISHED)
    ]


class Source:
    """The sending side of a transfer. The store may go on meanwhile, but must keep its segments until they are read.

    Args:
        log: the store's log.
        index: the last entry to send, which is committed and durable in this log.
        paths: further files, see `store_files`. They are opened at once, so they may then be replaced or removed.
            Those that are already gone are left out, and so are snapshots after `index`.

    Raises `Code.BAD_PARAMETER` if the files do not make a whole store, `Code.STORAGE_SERVICE_ERROR` if the disk fails.
    """

    def __init__(self, log: Log, index: int, paths: Sequence[str] = ()) -> None:
        if index > log.durable_index():
            raise bad_argument(f"entry {index} is not synced yet", next_step=_AGAIN)
        segments, end = log.segments(), log.position_of(index + 1)
        files: list[FileInfo] = []
        self._readers: list[Callable[[int, int], bytes]] = []
        for segment in [each for each in segments if each.base_index <= index] or segments[:1]:
            size = SEGMENT_HEADER_BYTES + min(segment.size_bytes, end - segment.base_position)
            files.append(FileInfo(f"log/{segment_name(segment.base_position)}", size))
            self._readers.append(partial(log.raw, segment.base_position))
        for name in paths:
            size = self._open(log.disk, os.path.join(log.root, name)) if _snapshot_index(name) <= index else 0
            if size:
                files.append(FileInfo(name, size))
        first = segments[0].base_index
        newest = max(_snapshot_index(file.name) for file in files)
        if newest < first - 1 and any(_snapshot_index(name) >= 0 for name in paths):
            raise bad_argument(f"there is no snapshot between entries {first - 1} and {index}", next_step=_AGAIN)
        mark = CleanMark(index, log.position_of(max(index, first)), end)
        self.files = FileList(mark, log.history.up_to(index), files)
        self._stream = _Stream(self.files)

    def _open(self, disk: Disk, path: str) -> int:
        """Add a reader for a file, unless it is empty or gone; return its size."""
        try:
            file = disk.open(path, read_only=True)
            size = file.size()
            if size > SMALL_BYTES:
                self._readers.append(file.read_at)
            elif size:
                data = file.read_at(0, size)
                self._readers.append(lambda at, count: data[at : at + count])
        except FileNotFoundError:
            return 0
        except OSError as failure:
            raise failed(f"cannot read {path}", failure) from failure
        return size

    def read(self, offset: int, max_bytes: int) -> Piece:
        """The piece at an offset; it ends with its file at the latest.

        Raises `Code.BAD_PARAMETER` if these bytes are not there (any more), `Code.STORAGE_SERVICE_ERROR` if the disk
        fails.
        """
        readers = self._readers
        if not readers or not 0 <= offset < self._stream.size:
            raise bad_argument(f"the transfer is closed, or has no byte {offset:,}", next_step=_AGAIN)
        number, at, left = self._stream.locate(offset)
        name, size = self.files.files[number].name, min(left, max_bytes)
        try:
            data = readers[number](at, size)
        except OSError as failure:
            raise failed(f"cannot read {name}", failure) from failure
        if len(data) < size:
            raise bad_argument(f"{name} has shrunk since the transfer began", next_step=_AGAIN)
        return Piece(offset, self._stream.crc(offset, data), data)

    def close(self) -> None:
        """Let go of the files; each closes when no read uses it."""
        self._readers = []


class Download:
    """The receiving side of a transfer. It replaces an earlier one, and leaves the store as it is until `install`.

    Raises `Code.BAD_PARAMETER` for a file that is no part of a store, `Code.STORAGE_SERVICE_ERROR` if the disk fails or
    lacks the space.
    """

    def __init__(self, disk: Disk, root: str, files: FileList) -> None:
        for file in files.files:
            if not _NAME.fullmatch(file.name) or file.name.endswith(_UNFINISHED) or file.size <= 0:
                step = "Upgrade this node if the sender runs a newer release"
                raise bad_argument(f"{file.name!r} with {file.size:,} bytes is not a file of a store", next_step=step)
        self._disk, self._root, self.files = disk, root, files
        self.offset = 0
        """Where the next piece must begin."""
        self._stream = _Stream(files)
        self._file: File | None = None
        self._check: SegmentCheck | None = None
        self._unsynced = 0
        self._directories = sorted({os.path.join(root, os.path.dirname(file.name)) for file in files.files})
        finish_install(disk, root)
        try:
            for directory in self._directories:
                disk.make_directory(directory)
            free = disk.free_bytes(root)
        except OSError as failure:
            raise failed(f"cannot receive files in {root}", failure) from failure
        if free < self._stream.size:
            what = f"the leader's files need {self._stream.size:,} bytes, the disk of {root} has {free:,} free"
            raise error(
                Code.STORAGE_SERVICE_ERROR,
                what,
                next_step="Free space; this node's own files are kept until all have arrived",
                kind=ErrorKind.DISK_FULL,
            )

    @property
    def complete(self) -> bool:
        """Whether all pieces have arrived."""
        return self.offset == self._stream.size

    @property
    def damaged_index(self) -> int | None:
        """The entry that is damaged in the sender's log, if that is why `write` has raised."""
        return self._check.damaged_index if self._check else None

    def write(self, piece: Piece) -> None:
        """Store the piece at `offset`, and ignore any other.

        Raises `Code.STORAGE_SERVICE_ERROR` for a damaged piece or file and if the disk fails,
        `Code.UNSUPPORTED_VERSION` for a newer format.
        """
        if piece.offset != self.offset or self.complete:
            return
        number, at, left = self._stream.locate(piece.offset)
        name = self.files.files[number].name
        path, size = self._path(name), len(piece.data)
        if size > left or piece.crc != self._stream.crc(piece.offset, piece.data):
            raise damage_error(f"the piece at byte {at:,} of {path} arrived damaged", next_step="Send it again")
        if at == 0:
            self._check = SegmentCheck(f"the sender's {name}") if name.startswith("log/") else None
        try:
            if self._file is None:
                self._file = self._disk.open(path, create=True)
            self._file.write_uncached(at, piece.data)
            if self._check is not None:  # or replacing the nodes one by one would leave only damaged copies
                self._check.feed(piece.data, last=size == left)
            self._unsynced += size
            if size == left or self._unsynced >= SYNC_BYTES:
                self._file.sync()
                self._unsynced = 0
            if self.offset + size == self._stream.size:
                self._verify()
        except OSError as failure:
            self.discard()  # a failed sync may have lost earlier pieces
            raise failed(f"cannot write {path}", failure) from failure
        if size == left:
            self._file = None
        self.offset += size

    def install(self) -> None:
        """Put the files in place of the store's own, which must be closed.

        Raises `Code.BAD_PARAMETER` if pieces are missing, `Code.STORAGE_SERVICE_ERROR` for a failing disk. After
        `finish_install` the store is then whole: the old one or possibly the new.
        """
        if not self.complete:
            what = f"only {self.offset:,} of {self._stream.size:,} bytes have arrived"
            raise bad_argument(what, next_step="Write the other pieces first")
        try:
            for directory in self._directories:
                self._disk.sync_directory(directory)
            write_record(self._disk, os.path.join(self._root, INSTALLING), self.files)
        except OSError as failure:
            raise failed(f"cannot install files in {self._root}", failure) from failure
        finish_install(self._disk, self._root)

    def discard(self) -> None:
        """Remove what has arrived, unless its installation has begun. `finish_install` deals with what is left."""
        self._file, self.offset = None, 0
        with suppress(OSError):
            if not self._disk.exists(os.path.join(self._root, INSTALLING)):
                _remove_incoming(self._disk, self._root)

    def _verify(self) -> None:
        """Check what opening the store relies on."""
        disk, directory = self._disk, os.path.join(self._root, "log")
        for file in self.files.files:
            if disk.open(self._path(file.name), read_only=True).size() != file.size:
                raise error(
                    Code.STORAGE_SERVICE_ERROR,
                    f"{self._path(file.name)} does not have {file.size:,} bytes",
                    next_step=_AGAIN,
                )
        segments = load_segments(disk, directory, SUFFIX)
        if not segments:
            raise damaged(directory, "no segment has arrived")
        last = segments[-1]
        check_clean(segment_read(disk.open(last.path, read_only=True), last), last, self.files.end)
        damage = None
        for index, name in sorted(((_snapshot_index(file.name), file.name) for file in self.files.files), reverse=True):
            if index >= max(segments[0].base_index - 1, 0):
                problem = snapshot.check_snapshot(contents(disk, self._path(name)), index, name)
                if problem is None:
                    return
                damage = damaged(f"the sender's {name}", problem)
        if damage is not None:
            raise damage

    def _path(self, name: str) -> str:
        return os.path.join(self._root, name + SUFFIX)


def finish_install(disk: Disk, root: str) -> None:
    """Complete an installation that has begun, or remove a partial download: the first step in opening a node's store.

    Raises `Code.STORAGE_SERVICE_ERROR`; it can be repeated.
    """
    marker = os.path.join(root, INSTALLING)
    try:
        files = read_record(disk, marker, FileList)
        if files is None:
            _remove_incoming(disk, root)
            return
        wanted = {file.name for file in files.files}
        for directory in DIRECTORIES:
            _replace_directory(disk, root, directory, wanted)
        save_history(disk, root, files.history)
        write_clean(disk, root, files.end)
        disk.remove(marker)
        disk.sync_directory(root)
    except OSError as failure:
        raise failed(f"cannot install files in {root}", failure) from failure


def remove_state(disk: Disk, root: str) -> None:
    """Delete a store's snapshots and indexes, which must be closed. Raises `Code.STORAGE_SERVICE_ERROR`."""
    try:
        for directory in ("snapshots", "index", "timers"):
            _replace_directory(disk, root, directory, wanted=set())
    except OSError as failure:
        raise failed(f"cannot remove files in {root}", failure) from failure


def _replace_directory(disk: Disk, root: str, directory: str, wanted: set[str]) -> None:
    folder = os.path.join(root, directory)
    for name in disk.list(folder):
        path = os.path.join(folder, name)
        if f"{directory}/{name.removesuffix(SUFFIX)}" not in wanted:
            disk.remove(path)
        elif name.endswith(SUFFIX):
            disk.rename(path, path.removesuffix(SUFFIX))
    if disk.exists(folder):
        disk.sync_directory(folder)


def _remove_incoming(disk: Disk, root: str) -> None:
    for directory in DIRECTORIES:
        for name in disk.list(os.path.join(root, directory)):
            if name.endswith(SUFFIX):
                disk.remove(os.path.join(root, directory, name))


def _snapshot_index(name: str) -> int:
    """The index in a snapshot's name; -1 for other files."""
    stem = name.removeprefix("snapshots/").removesuffix(snapshot.SUFFIX)
    return int(stem) if stem.isdecimal() else -1
