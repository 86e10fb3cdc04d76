"""Creates segment files: a spare file is preallocated, then gets its header and its name."""

from __future__ import annotations

import contextlib
import errno
import os

from openmessaging.storage.segment.format import (
    FORMAT,
    SEGMENT_HEADER_BYTES,
    decode_segment_header,
    encode_segment_header,
    segment_name,
)
from openmessaging.storage.segment.reader import Points
from openmessaging.system.disk import Disk, File

FIRST_SEGMENT_BYTES = 4 << 20
ZEROS = bytes(256 << 10)
"""The unit of zero-filling. A concurrent sync waits for one unit; smaller ones take longer overall."""
NO_SPACE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
SPARE_SUFFIX = ".tmp"


class Segment:
    """A segment in memory. Its end is where the next one begins, or the end of the log."""

    __slots__ = ("base_index", "base_position", "capacity", "path", "points", "seed", "version")

    def __init__(self, path: str, base_index: int, base_position: int, capacity: int, seed: int, version: int) -> None:
        self.path = path
        self.base_index = base_index
        self.base_position = base_position
        self.capacity = capacity
        """Bytes of the file, its header included."""
        self.seed = seed
        self.version = version
        self.points = Points()
        """Positions of some entries; those from before opening are loaded on demand."""

    @property
    def hard_end(self) -> int:
        """The position after the last byte that fits."""
        return self.base_position + self.capacity - SEGMENT_HEADER_BYTES

    @property
    def soft_end(self) -> int:
        """Where ordinary entries stop: the rest is left for `reserved` ones."""
        return self.hard_end - reserve_bytes(self.capacity)


def reserve_bytes(capacity: int) -> int:
    """Bytes of a segment that are reserved: 1/16, at least 256 KiB, never more than a quarter."""
    return min(max(capacity // 16, 256 * 1024), capacity // 4)


def capacity_for(entry_bytes: int, ordinary: int) -> int:
    """The size of a segment that can take an entry: the ordinary one unless the entry is larger than that."""
    need = SEGMENT_HEADER_BYTES + entry_bytes
    if need + reserve_bytes(ordinary) <= ordinary:
        return ordinary
    return max(ordinary, need + max(need // 8, 512 * 1024) + 4096)


def usable_bytes(free: int, capacity: int, spare: Spare | None) -> int:
    """The ordinary entries that fit into a spare file, and into the segments of a size that free space allows."""
    reserve = reserve_bytes(capacity)
    ready = spare.capacity - reserve_bytes(spare.capacity) if spare else 0
    return ready + max(free - 2 * reserve, 0) // capacity * (capacity - reserve)


def fill_zeros(file: File, start: int, end: int) -> None:
    """Write zeros durably, in pieces small enough not to delay other syncs."""
    for at in range(start, end, len(ZEROS)):
        file.write_durable(at, [ZEROS[: end - at]])


class Spare:
    """A file with its space reserved, waiting to become a segment."""

    __slots__ = ("_directory", "_disk", "capacity", "path")

    def __init__(self, disk: Disk, directory: str, name: str, capacity: int) -> None:
        self._disk = disk
        self._directory = directory
        self.capacity = capacity
        self.path = os.path.join(directory, name + SPARE_SUFFIX)

    def make(self, *, zero_fill: bool, headroom: int = 0) -> None:
        """Reserve the space. Raises OSError (ENOSPC when there is none); nothing is left behind then.

        `headroom` must stay free beside it, and at least twice its reserve: snapshots and indexes need room to be
        written on a full disk, for without a snapshot no segment can be dropped.
        """
        if self._disk.free_bytes(self._directory) < self.capacity + max(2 * reserve_bytes(self.capacity), headroom):
            raise OSError(errno.ENOSPC, "no space for a segment", self.path)
        file = self._disk.open(self.path, create=True)
        try:
            file.allocate(self.capacity)
            if zero_fill:
                fill_zeros(file, 0, self.capacity)
            file.sync()
        except OSError:
            file.close()
            self.discard()
            raise
        file.close()

    def discard(self) -> None:
        """Remove the file; one that is left behind is removed when the log is opened."""
        with contextlib.suppress(OSError):
            self._disk.remove(self.path)

    def publish(self, segment: Segment, header: bytes) -> File:
        """Give the file its header and its name, durably; a file that has a segment's name has a whole header."""
        file = self._disk.open(self.path)
        file.write_at(0, [header])
        file.sync()
        file.close()
        self._disk.rename(self.path, segment.path)
        self._disk.sync_directory(self._directory)
        return self._disk.open(segment.path)


def new_segment(
    directory: str, base_index: int, base_position: int, capacity: int, salt: int, version: int = FORMAT
) -> tuple[Segment, bytes]:
    """A segment that begins at an index and position, and its encoded header."""
    header, seed = encode_segment_header(base_index, base_position, capacity, salt, version)
    path = os.path.join(directory, segment_name(base_position))
    return Segment(path, base_index, base_position, capacity, seed, version), header


def load_segment(file: File, path: str) -> Segment:
    """Read and check a segment's header.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format, `Code.STORAGE_SERVICE_ERROR` for damage.
    """
    header = decode_segment_header(file.read_at(0, SEGMENT_HEADER_BYTES), path)
    return Segment(path, header.base_index, header.base_position, header.capacity, header.seed, header.version)
