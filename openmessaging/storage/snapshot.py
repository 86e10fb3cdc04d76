"""Snapshots: the whole state of the owner after one entry of the log, so that older entries need not be replayed.

snapshots/<index, 20 digits>.snap, integers big-endian

0         8         10         12      16      24      32           36
| magic   | version | ~version | zeros | index | size  | CRC-32C    | state …
| OMS-SNP | u16     | u16      | 4     | u64   | u64   | of 0-32, state |
"""

from __future__ import annotations

import contextlib
import os
import struct

import google_crc32c

from openmessaging.storage.files import failed
from openmessaging.storage.segment.format import newer_format
from openmessaging.system.disk import Disk, File

FORMAT = 1
KEPT = 2
SUFFIX = ".snap"
_HEADER = struct.Struct(">8sHH4xQQ")
_CRC = struct.Struct(">I")
_PIECE_BYTES = 256 << 10
_MAGIC = b"OMS-SNP\0"


class SnapshotStore:
    """The snapshots in a directory, the newest two kept. Calls are made by one thread at a time."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self.problems: list[str] = []
        """Damaged snapshots that `newest` skipped."""
        self._damaged: set[int] = set()

    def save(self, index: int, state: bytes) -> None:
        """Store the state after entry `index`, durable on return; the owner has synced log and indexes before.

        Raises `Code.STORAGE_SERVICE_ERROR` when it cannot be written; the earlier snapshots are then untouched.
        """
        path = os.path.join(self._directory, snapshot_name(index))
        temporary = path + ".tmp"
        try:
            self._disk.make_directory(self._directory)
            self._clear_temporary()
            file = self._disk.open(temporary, create=True)
            _write_in_pieces(file, index, state)
            file.sync()
            file.close()
            self._disk.rename(temporary, path)
            self._disk.sync_directory(self._directory)
            self._damaged.discard(index)
            kept = self._whole()[-KEPT:]
            for old in self.indexes():
                if old not in kept:
                    self._disk.remove(os.path.join(self._directory, snapshot_name(old)))
        except OSError as failure:
            with contextlib.suppress(OSError):
                self._clear_temporary()
            step = "Check the free space and the disk; the store keeps its earlier snapshot"
            raise failed(f"cannot save the snapshot {path}", failure, next_step=step) from failure

    def newest(self) -> tuple[int, bytes] | None:
        """The newest valid snapshot as (index, state), or None.

        Damaged ones are skipped and listed in `problems`; enough log is retained to survive one. Raises
        `Code.UNSUPPORTED_VERSION` if a newer release wrote it.
        """
        self.problems = []
        self._damaged.clear()
        self._settle_names()
        for index in reversed(self.indexes()):
            path = os.path.join(self._directory, snapshot_name(index))
            try:
                data = self._read(path)
                problem = check_snapshot(data, index, path)
            except OSError as failure:
                problem = failure.strerror or str(failure)
            if problem is None:
                return index, data[_HEADER.size + _CRC.size :]
            self.problems.append(f"{path}: {problem}")
            self._damaged.add(index)
        return None

    def indexes(self) -> list[int]:
        """The indexes that have a snapshot, oldest first."""
        stems = [name.removesuffix(SUFFIX) for name in self._disk.list(self._directory) if name.endswith(SUFFIX)]
        return sorted(int(stem) for stem in stems if stem.isdigit())

    def covered_index(self) -> int:
        """The last entry that may be deleted from the log; -1 if none.

        It is the index of the older of the two: should the newest turn out to be damaged, the log after the older one
        is still needed. Those that are known to be damaged do not count.
        """
        indexes = self._whole()
        return indexes[-KEPT] if len(indexes) >= KEPT else -1

    def _whole(self) -> list[int]:
        return [index for index in self.indexes() if index not in self._damaged]

    def _settle_names(self) -> None:
        """Sync renames of a crashed process before the log they cover is deleted."""
        if not self._disk.exists(self._directory):
            return
        try:
            self._disk.sync_directory(self._directory)
        except OSError as failure:
            step = "Check the disk and the directory's permissions"
            raise failed(f"cannot open the snapshots in {self._directory}", failure, next_step=step) from failure

    def _clear_temporary(self) -> None:
        for name in self._disk.list(self._directory):
            if name.endswith(".tmp"):
                self._disk.remove(os.path.join(self._directory, name))

    def _read(self, path: str) -> bytes:
        with contextlib.closing(self._disk.open(path, read_only=True)) as file:
            return file.read_at(0, file.size())


def _write_in_pieces(file: File, index: int, state: bytes) -> None:
    """Write a snapshot. A large one is synced piece by piece, because the log's syncs would wait for one long sync."""
    header = encode_snapshot(index, state)[:-1]
    file.write_at(0, [*header, state[:_PIECE_BYTES]])
    for at in range(_PIECE_BYTES, len(state), _PIECE_BYTES):
        file.write_durable(_HEADER.size + _CRC.size + at, [state[at : at + _PIECE_BYTES]])


def snapshot_name(index: int) -> str:
    """File name of the snapshot after entry `index`."""
    return f"{index:020d}{SUFFIX}"


def encode_snapshot(index: int, state: bytes) -> list[bytes]:
    """The bytes of a snapshot, in pieces."""
    fields = _HEADER.pack(_MAGIC, FORMAT, FORMAT ^ 0xFFFF, index, len(state))
    return [fields, _CRC.pack(google_crc32c.extend(google_crc32c.value(fields), state)), state]


def check_snapshot(data: bytes, index: int, path: str) -> str | None:
    """Describe a snapshot's defect; None if it is valid. Raises `Code.UNSUPPORTED_VERSION`."""
    start = _HEADER.size + _CRC.size
    if len(data) < start:
        return "it is cut short"
    magic, version, complement, found, size = _HEADER.unpack_from(data)
    if magic != _MAGIC or version ^ complement != 0xFFFF:
        return "this is not a snapshot"
    if version != FORMAT:
        raise newer_format(path, version, FORMAT)
    (crc,) = _CRC.unpack_from(data, _HEADER.size)
    if found != index or len(data) != start + size:
        return "its size or index does not match"
    if google_crc32c.extend(google_crc32c.value(data[: _HEADER.size]), data[start:]) != crc:
        return "its CRC does not match"
    return None
