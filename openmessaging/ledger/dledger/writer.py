"""Writes entries as a new DLedger directory."""

from __future__ import annotations

import os
from collections.abc import Iterable

from openmessaging.ledger.dledger.format import (
    BLANK,
    BLANK_MAGIC,
    HEADER,
    MAX_ENTRY_BYTES,
    NORMAL,
    UNIT,
    Layout,
    checksums,
    file_name,
)
from openmessaging.model.errors import Code, error
from openmessaging.storage.files import replace_whole
from openmessaging.storage.inspect import DumpEntry
from openmessaging.system import Disk

_BUFFER_BYTES = 4 << 20


class _Stream:
    """The files of `data/` or `index/`, written front to back. They are sparse, like DLedger's own."""

    def __init__(self, disk: Disk, directory: str, file_bytes: int) -> None:
        disk.make_directory(directory)
        self._disk, self._directory, self._file_bytes = disk, directory, file_bytes
        self._parts: list[bytes] = []
        self._written = self.position = 0

    @property
    def room(self) -> int:
        return self._file_bytes - self.position % self._file_bytes

    def begin_at(self, position: int) -> None:
        skipped = position % self._file_bytes
        self._written = self.position = position - skipped
        if skipped:
            self.blank(skipped)

    def add(self, data: bytes) -> None:
        self._parts.append(data)
        self.position += len(data)
        if self.position - self._written >= _BUFFER_BYTES or not self.position % self._file_bytes:
            self.flush()

    def blank(self, size: int) -> None:
        self._parts.append(BLANK.pack(BLANK_MAGIC, size))
        self.position += size
        self.flush()

    def flush(self) -> None:
        if self._parts:
            offset = self._written % self._file_bytes
            file = self._disk.open(os.path.join(self._directory, file_name(self._written - offset)), create=True)
            file.truncate(self._file_bytes)
            file.write_at(offset, self._parts)
            file.sync()
            file.close()
            if not offset:
                self._disk.sync_directory(self._directory)
        self._parts, self._written = [], self.position


def write(disk: Disk, directory: str, entries: Iterable[DumpEntry], layout: Layout) -> None:
    """Write consecutive entries durably.

    Raises `Code.MESSAGE_BODY_TOO_LARGE` for one that is too large, and OSError.
    """
    data = _Stream(disk, os.path.join(directory, "data"), layout.data_file_bytes)
    units = _Stream(disk, os.path.join(directory, "index"), layout.index_file_bytes)
    largest = min(MAX_ENTRY_BYTES, layout.data_file_bytes - BLANK.size)
    term = 0
    for number, entry in enumerate(entries):
        magic, index, term, body = entry.kind, entry.index, entry.term, entry.body
        size = HEADER.size + len(body)
        if size > largest:
            reason = f"entry {index} takes {size:,} bytes, but DLedger allows {largest:,}"
            raise error(
                Code.MESSAGE_BODY_TOO_LARGE, reason, next_step="Export this log with `oms ledger dump --json` instead"
            )
        if not number:
            data.begin_at(layout.first_position)
            units.begin_at(index * UNIT.size)
        if size + BLANK.size > data.room:
            data.blank(data.room)
        checked = layout.unchecked_from is None or index < layout.unchecked_from
        crcs = checksums(magic, index, term, body) if checked else (0, 0)
        units.add(UNIT.pack(NORMAL if index in layout.indexed_as_normal else magic, data.position, size, index, term))
        data.add(HEADER.pack(magic, size, index, term, data.position, 0, *crcs, len(body)) + body)
    data.flush()
    units.flush()
    replace_whole(disk, os.path.join(directory, "currterm"), [b"currTerm=%d\nvoteLeader=\n" % term])
