"""Seekable streams over the content of files."""

from __future__ import annotations

import io
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import IO, Any

_CHUNK_BYTES = 1 << 18


class Window(io.RawIOBase):
    """A stream that ends at `end` however the file grows, and whose errors pass through `guard`.

    Args:
        size: the bytes that the file is known to have. An earlier end counts as a lost connection.
    """

    def __init__(
        self,
        stream: IO[bytes],
        *,
        end: int | None = None,
        size: int = 0,
        guard: Callable[[], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        self._stream, self._end, self._size, self._guard = stream, end, size, guard

    def readable(self) -> bool:
        """True."""
        return True

    def seekable(self) -> bool:
        """True."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Fill a buffer, and return the number of bytes."""
        with self._guard():
            position = self._stream.tell()
            wanted = len(buffer) if self._end is None else min(len(buffer), self._end - position)
            data = self._stream.read(wanted) if wanted > 0 else b""
            if wanted > 0 and not data and position < self._size:
                raise ConnectionError(f"the file ended after {position:,} of {self._size:,} bytes")
        buffer[: len(data)] = data
        return len(data)

    def seek(self, position: int, whence: int = io.SEEK_SET) -> int:
        """Move to a position, and return it."""
        if whence == io.SEEK_END and self._end is not None:
            position, whence = self._end + position, io.SEEK_SET
        with self._guard():
            self._stream.seek(position, whence)
            return self._stream.tell()

    def tell(self) -> int:
        """The position."""
        return self._stream.tell()

    def close(self) -> None:
        """Close the file."""
        with suppress(Exception):  # nothing was written, and its connection may be gone
            self._stream.close()
        super().close()


class Spool(io.RawIOBase):
    """A download that can be read again: what has arrived is kept in a temporary file."""

    def __init__(self, read: Callable[[int], bytes], finish: Callable[[], object]) -> None:
        self._read, self._finish = read, finish
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the stream
        self._position = self._size = 0

    def readable(self) -> bool:
        """True."""
        return True

    def seekable(self) -> bool:
        """True."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Fill a buffer, and return the number of bytes."""
        while self._size <= self._position and self._fetch():
            pass
        self._file.seek(self._position)
        count = self._file.readinto(buffer)
        self._position += count
        return count

    def seek(self, position: int, whence: int = io.SEEK_SET) -> int:
        """Move to a position, and return it. Finding the end takes the whole download."""
        while whence == io.SEEK_END and self._fetch():
            pass
        self._position = max(0, position + (0, self._position, self._size)[whence])
        return self._position

    def close(self) -> None:
        """End the download, and delete the temporary file."""
        if not self.closed:
            self._file.close()
            self._finish()
        super().close()

    def _fetch(self) -> bool:
        data = self._read(_CHUNK_BYTES)
        self._file.seek(self._size)
        self._size += self._file.write(data)
        return bool(data)
