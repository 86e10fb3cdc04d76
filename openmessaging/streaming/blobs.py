"""Compressed byte strings that are kept in files, so that a table need not fit in memory."""

from __future__ import annotations

import os
import tempfile
import threading
import weakref
import zlib
from collections.abc import Mapping
from contextlib import suppress
from typing import IO, NamedTuple

import pyarrow as pa

from openmessaging.model.errors import Code, error

_MEMORY_BYTES = 32 << 20
"""New blobs move to a temporary file once they take more than this."""
_CODEC = "zstd"


class Extent(NamedTuple):
    """The place of a blob in a file."""

    start: int
    size: int
    plain_size: int
    checksum: int


class Blobs:
    """Numbered blobs that never change: those of a saved file, and new ones. Several threads may read them.

    The files are closed when nothing refers to the blobs any more.

    Args:
        file: the saved file, if there is one.
        saved: the extent of each blob in it.
    """

    def __init__(self, file: IO[bytes] | None = None, saved: Mapping[int, Extent] | None = None) -> None:
        self.file = file
        self.saved = dict(saved or {})
        self._extents = dict(self.saved)
        self._last_number = max(self.saved, default=0)
        self._scratch = tempfile.SpooledTemporaryFile(_MEMORY_BYTES, prefix="oms-table-")  # noqa: SIM115
        self._lock = threading.Lock()
        weakref.finalize(self, _close, self._scratch, file)

    def add(self, data: bytes) -> int:
        """Keep a blob, and return its number.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if the disk has no room for it.
        """
        compressed = pa.compress(data, _CODEC, asbytes=True)
        with self._lock:
            try:
                start = self._scratch.seek(0, os.SEEK_END)
                self._scratch.write(compressed)
                self._scratch.flush()
            except OSError as cause:
                text = f"cannot keep the rows of a table in a temporary file: {cause}"
                step = "Free some disk space, or set TMPDIR to another directory"
                raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=step) from None

            self._last_number += 1
            self._extents[self._last_number] = Extent(start, len(compressed), len(data), zlib.crc32(compressed))
            return self._last_number

    def read(self, number: int) -> pa.Buffer:
        """Return a blob. Raises as `compressed`."""
        return pa.decompress(self.compressed(number), self._extents[number].plain_size, _CODEC)

    def extent(self, number: int) -> Extent:
        """Return the sizes and the checksum of a blob."""
        return self._extents[number]

    def compressed(self, number: int) -> bytes:
        """Return a blob as it is stored.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if its file has been damaged.
        """
        extent = self._extents[number]
        file = self.file if self.file and number in self.saved else self._scratch
        with self._lock:
            file.seek(extent.start)
            data = file.read(extent.size)

        if zlib.crc32(data) != extent.checksum:
            text = "a file with the rows of a table was damaged while it was read"
            raise error(Code.STORAGE_SERVICE_ERROR, text, next_step="Read the table again")
        return data

    def add_table(self, table: pa.Table) -> int:
        """Keep an Arrow table as a blob. Raises as `add`."""
        stream = pa.BufferOutputStream()
        with pa.ipc.new_stream(stream, table.schema) as writer:
            writer.write_table(table)
        return self.add(stream.getvalue())

    def read_table(self, number: int) -> pa.Table:
        """Return a table that `add_table` was given."""
        return pa.ipc.open_stream(self.read(number)).read_all()


def _close(*files: IO[bytes] | None) -> None:
    for file in filter(None, files):
        with suppress(OSError):  # a full disk has been reported already
            file.close()
