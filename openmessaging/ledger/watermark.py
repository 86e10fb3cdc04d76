"""The file by which a member notices that its log has lost its end, or that its directory is a copy.

A log cannot show this by itself: cut at an entry, it looks like one whose last write was torn. So after each sync, and
before anything is acknowledged, its last entry is noted here. The note is written but not synced, which makes it exact
after a crash of the process, and a lower bound after a power cut. See `docs/design/replication.md`.
"""

from __future__ import annotations

import os
import struct
import threading
from contextlib import closing, suppress
from math import inf
from typing import NamedTuple

import google_crc32c

from openmessaging.ledger.raft import Doubt
from openmessaging.storage.files import contents, failed
from openmessaging.storage.history import History
from openmessaging.storage.segment.writer import NO_SPACE
from openmessaging.system.disk import Disk, File

WATERMARK = "watermark"
SYNC_INTERVAL = 1.0
"""Seconds between syncs of the file, which bounds how far a power cut sets it back."""

_FIELDS = struct.Struct(">16sQqqQ")
"""The file's own id, then a `Mark`. A CRC-32C follows. All of it is in one sector, which a disk writes whole."""


class Mark(NamedTuple):
    """What a member is known to have had on its disk."""

    last_term: int = 0
    last_index: int = -1
    """With `last_term`, the last synced entry."""
    commit_index: int = -1
    vote_term: int = 0


class Verdict(NamedTuple):
    """The result of comparing a member's log and vote with its watermark."""

    doubt: Doubt | None = None
    reason: str = ""
    commit_index: int = -1
    """The last entry of the log that is known to be committed."""


def judge(disk: Disk, directory: str, history: History, last_index: int, vote_term: int) -> Verdict:
    """Compare a member's log and vote with the file. Release 0.2.0 wrote none. Raises OSError."""
    path = os.path.join(directory, WATERMARK)
    if not disk.exists(path):
        return Verdict()
    data = contents(disk, path)
    fields, crc = data[: _FIELDS.size], data[_FIELDS.size : _FIELDS.size + 4]
    if len(fields) < _FIELDS.size or crc != _crc(fields):
        return Verdict(Doubt.COPIED, f"{path} is damaged, so its log cannot be checked")
    file_id, *numbers = _FIELDS.unpack(fields)
    mark = Mark(*numbers)
    if (history.term_at(last_index), last_index) < (mark.last_term, mark.last_index):
        reason = f"its log ends at entry {last_index}, but entry {mark.last_index} had been synced"
        return Verdict(Doubt.SHORTER, reason)
    if vote_term < mark.vote_term:
        return Verdict(Doubt.OLDER, f"its vote is of term {vote_term}, but it had reached term {mark.vote_term}")
    # Release 0.2.0 may have run on the directory since, and replaced the marked entry.
    same_log = mark.last_index <= last_index and history.term_at(mark.last_index) == mark.last_term
    committed = mark.commit_index if same_log else -1
    if file_id != _id_of(disk, path):
        return Verdict(Doubt.COPIED, "its files are a copy, which may be an old one", committed)
    return Verdict(commit_index=committed)


class Watermark:
    """The open file.

    Any thread may call any method, and each raises `Code.STORAGE_SERVICE_ERROR` for a failing disk.

    Opening replaces what `judge` has read, so a doubt must be saved first.
    """

    def __init__(self, disk: Disk, directory: str, mark: Mark) -> None:
        self.commit_index = mark.commit_index
        self.vote_term = mark.vote_term
        """Both are set by the owner, and go into the next write."""
        self._disk = disk
        self._path = os.path.join(directory, WATERMARK)
        self._lock = threading.Lock()
        self._last = mark.last_term, mark.last_index
        self._file: File | None = None
        self._id = b""
        self._written = self._synced = b""
        self._sync_at = -inf
        self._open()

    def _open(self) -> None:
        """Begin a new file, so that an older copy is noticed even if it is written over this one."""
        disk, new = self._disk, self._path + ".tmp"
        try:
            try:
                if disk.exists(new):
                    disk.remove(new)
                self._begin(new)
                disk.rename(new, self._path)
            except OSError as failure:
                if failure.errno not in NO_SPACE:
                    raise
                if not disk.exists(self._path):  # a node must start on a full disk, or nobody could free space
                    return
                self._begin(self._path)
            disk.sync_directory(os.path.dirname(self._path))
            self._file = disk.open(self._path)
        except OSError as failure:
            raise failed(f"cannot write {self._path}", failure) from failure

    def _begin(self, path: str) -> None:
        with closing(self._disk.open(path, create=True)) as file:
            self._id = _id_of(self._disk, path)
            self._written = self._synced = self._encode()
            file.write_at(0, [self._written + _crc(self._written)])
            file.sync()

    def raise_to(self, term: int, index: int) -> None:
        """Note that the log is synced up to an entry."""
        with self._lock:
            self._last = term, index
            self._write()

    def lower_to(self, term: int, index: int) -> None:
        """Allow the log to end at an entry, durably, before later ones are deleted."""
        with self._lock:
            if (term, index) < self._last:
                self._last = term, index
                self._write(needed=True)
                self._sync()

    def maintain(self, now: float = inf) -> None:
        """Write what has changed, and sync it if that is due. No commit waits for this."""
        with self._lock:
            due = now >= self._sync_at
            if due and self._file is None:
                self._sync_at = now + SYNC_INTERVAL
                self._open()
            self._write()
        if due and self._written != self._synced:
            self._sync_at = now + SYNC_INTERVAL
            self._sync()

    def rewrite(self) -> None:
        """Write and sync the file although nothing has changed."""
        with self._lock:
            self._write(again=True)
        self._sync()

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()

    def _encode(self) -> bytes:
        term, index = self._last
        return _FIELDS.pack(self._id, term, index, min(self.commit_index, index), self.vote_term)

    def _write(self, *, needed: bool = False, again: bool = False) -> None:
        if self._file is not None and ((fields := self._encode()) != self._written or again):
            try:
                self._file.write_at(0, [fields + _crc(fields)])
            except OSError as failure:
                if needed or failure.errno not in NO_SPACE:  # overwriting takes space on some file systems
                    raise failed(f"cannot write {self._path}", failure) from failure
            else:
                self._written = fields

    def _sync(self) -> None:
        if self._file is not None:
            written = self._written
            try:
                self._file.sync()
            except OSError as failure:
                raise failed(f"cannot sync {self._path}", failure) from failure
            self._synced = written


def remove(disk: Disk, directory: str) -> None:
    """Accept a directory as it is. Raises OSError."""
    with suppress(FileNotFoundError):
        disk.remove(os.path.join(directory, WATERMARK))
    disk.sync_directory(directory)


def _id_of(disk: Disk, path: str) -> bytes:
    return disk.file_id(path).to_bytes(16, "big")


def _crc(fields: bytes) -> bytes:
    return int(google_crc32c.value(fields)).to_bytes(4, "big")
