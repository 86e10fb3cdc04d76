"""The directory in which checkpoints are kept between queries.

A file has a header, blobs, and a table of contents that the header points to. A later checkpoint appends its new blobs
and contents, and then changes the header, so nothing that another process is reading ever changes. Nothing is synced:
all parts have checksums, and a file that fails one is made again.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
import zlib
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path
from struct import Struct
from typing import IO

import msgspec
import platformdirs
from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.formats.stored import QUERY_CHECKPOINT
from openmessaging.streaming.blobs import Blobs, Extent
from openmessaging.streaming.capture.checkpoint.state import Checkpoint, State
from openmessaging.system.files import check_is_private, lock

logger = logging.getLogger("openmessaging.streaming")

_DEFAULT_BYTES = 4 << 30
_SPARE_BYTES = 1 << 30
"""The disk space that the cache leaves free, since a store may need it."""
_UNUSED_SECONDS = 30 * 86_400
"""A checkpoint that no query has used for this long is deleted."""
_HEADER = Struct("<QQI")
"""The start, size and checksum of the table of contents."""
_SUFFIX = ".oms-checkpoint"
_warned: set[Path] = set()
"""The checkpoints whose last saving has failed. A lookup would otherwise log that whenever it is reloaded."""


class _Contents(msgspec.Struct):
    state: State
    extents: dict[int, Extent]


class Cache:
    """The place of one table's checkpoint. Any failure to use it only makes queries slower.

    Args:
        directory: is made when it is first needed.
        limit: the most bytes that the checkpoints of all tables may take.
        identity: JSON values that name the table.
    """

    def __init__(self, directory: Path, limit: int, identity: object) -> None:
        self._directory = directory
        self._limit = limit
        # Each format has files of its own, so none is ever read or replaced by code that does not know it.
        self._name = sha256(msgspec.json.encode([QUERY_CHECKPOINT.newest, identity])).hexdigest()[:32]

    @classmethod
    def from_environment(cls, identity: object) -> Cache | None:
        """Return the user's cache, or None if it is turned off.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a bad limit.
        """
        limit = os.environ.get("OMS_CACHE_BYTES") or str(_DEFAULT_BYTES)
        if not limit.isdecimal():
            step = "Give a number of bytes, or 0 to keep no checkpoints"
            raise bad_argument(f"OMS_CACHE_BYTES is {limit!r}", next_step=step)

        root = os.environ.get("OMS_CACHE_DIR") or platformdirs.user_cache_dir("openmessaging")
        return cls(Path(root, "checkpoints"), int(limit), identity) if int(limit) else None

    def load(self) -> Checkpoint | None:
        """Return the newest checkpoint that is whole, or None."""
        with suppress(OSError):
            check_is_private(self._directory)
            for path in sorted(self._files(self._name), reverse=True):
                with suppress(OSError, ValueError, msgspec.DecodeError, OMSRuntimeException):
                    return _read(path)
        return None

    def save(self, checkpoint: Checkpoint, queue: str) -> None:
        """Keep a checkpoint in place of the earlier one, or log once why that is not possible."""
        place = self._directory / self._name
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            check_is_private(self._directory)
            self._save(checkpoint)
            _warned.discard(place)
        except OSError as cause:
            if place in _warned:
                return

            _warned.add(place)
            text = (
                "%s: the next query has to read these changes again, because no checkpoint can be kept: %s. "
                "Set OMS_CACHE_DIR to another directory, or OMS_CACHE_BYTES to another limit, or to 0"
            )
            logger.warning(text, queue, cause)

    def discard(self, keep: Path | None = None) -> None:
        """Delete the table's checkpoints, or those that are older than `keep`."""
        for path in self._files(self._name):
            if keep is None or path < keep:
                _delete(path)

    def _save(self, checkpoint: Checkpoint) -> None:
        blobs = checkpoint.blobs
        extents = {number: blobs.extent(number) for number in checkpoint.state.blob_numbers()}
        # The extents will begin elsewhere, which may take a few more bytes to say.
        size = _HEADER.size + len(_contents(checkpoint, extents)) + sum(each.size + 8 for each in extents.values())
        if size > self._limit:
            raise OSError(f"it takes {size:,} bytes, and the limit is {self._limit:,}")

        path = Path(blobs.file.name) if blobs.file else None
        growth = size - sum(each.size for number, each in extents.items() if number in blobs.saved)
        if path and path.exists() and path.stat().st_size + growth <= min(2 * size, self._limit):
            self._make_room(path.stat().st_size + growth, growth)
            self._append(path, checkpoint)
        else:
            self._make_room(size, size)
            self._create(checkpoint)

    def _append(self, path: Path, checkpoint: Checkpoint) -> None:
        with open(self._directory / "lock", "ab", opener=_open_privately) as guard:
            try:
                lock(guard.fileno(), wait=False)
            except OSError:
                return  # another query is saving, most likely the same changes

            with suppress(FileNotFoundError), path.open("r+b") as file:
                _write(file, checkpoint, checkpoint.blobs.saved)
        self.discard(keep=path)

    def _create(self, checkpoint: Checkpoint) -> None:
        # Each file has a name of its own, because Windows replaces none that is open.
        path = self._directory / f"{self._name}-{time.time_ns()}-{os.urandom(4).hex()}{_SUFFIX}"
        try:
            with open(path, "xb", opener=_open_privately) as file:
                file.write(bytes(_HEADER.size))
                _write(file, checkpoint, {})
        except BaseException:
            _delete(path)
            raise
        self.discard(keep=path)

    def _make_room(self, size: int, growth: int) -> None:
        """Delete the least recently used checkpoints of other tables, so that one of `size` bytes fits."""
        others = []
        for path in set(self._files()) - set(self._files(self._name)):
            with suppress(FileNotFoundError):
                status = path.stat()
                others.append((status.st_mtime, status.st_size, path))

        total = size
        for used_at, its_size, path in sorted(others, reverse=True):
            total += its_size
            if total > self._limit or used_at < time.time() - _UNUSED_SECONDS:
                _delete(path)

        disk = shutil.disk_usage(self._directory)
        if disk.free - growth < min(_SPARE_BYTES, disk.total // 10):
            raise OSError(f"the disk of {self._directory} is almost full")

    def _files(self, prefix: str = "") -> list[Path]:
        return list(self._directory.glob(f"{prefix}*{_SUFFIX}"))


def _read(path: Path) -> Checkpoint:
    with ExitStack() as stack:
        file = stack.enter_context(path.open("rb"))
        start, size, checksum = _HEADER.unpack(file.read(_HEADER.size).ljust(_HEADER.size))
        if start + size > os.fstat(file.fileno()).st_size:
            raise ValueError("the file is cut short")

        file.seek(start)
        data = file.read(size)
        if zlib.crc32(data) != checksum:
            raise ValueError("the table of contents is damaged")

        contents = msgspec.msgpack.decode(data, type=_Contents)
        blobs = Blobs(file, contents.extents)
        for number in contents.extents:
            blobs.compressed(number)  # damage that is found now costs only time, and not the query
        stack.pop_all()

    with suppress(OSError):
        os.utime(path)
    return Checkpoint(contents.state, blobs)


def _write(file: IO[bytes], checkpoint: Checkpoint, present: dict[int, Extent]) -> None:
    """Append a checkpoint to a file that has the blobs `present` already."""
    blobs = checkpoint.blobs
    extents = {}
    file.seek(0, os.SEEK_END)
    for number in checkpoint.state.blob_numbers():
        if number in present:
            extents[number] = present[number]
        else:
            extents[number] = blobs.extent(number)._replace(start=file.tell())
            file.write(blobs.compressed(number))

    contents = _contents(checkpoint, extents)
    header = _HEADER.pack(file.tell(), len(contents), zlib.crc32(contents))
    file.write(contents)
    file.flush()
    file.seek(0)
    file.write(header)


def _contents(checkpoint: Checkpoint, extents: dict[int, Extent]) -> bytes:
    state = replace(checkpoint.state, steps=checkpoint.alterations.steps)
    return msgspec.msgpack.encode(_Contents(state, extents))


def _open_privately(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _delete(path: Path) -> None:
    with suppress(OSError):  # on Windows it stays while a query reads it, and is deleted by a later one
        path.unlink()
