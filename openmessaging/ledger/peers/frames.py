"""Frames of the peer protocol: size (u32), CRC-32C of the payload (u32), payload. Integers are big-endian."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.storage.segment.format import crc_extend

HEADER = struct.Struct(">II")
MAX_FRAME_BYTES = MAX_ENTRY_BYTES + (8 << 20)
"""The largest entry at the end of a full batch."""
_JOIN_BYTES = 2 << 20
"""More than a full batch: a frame in one piece is sent without a thread switch."""
_READ_BYTES = 96 << 10
"""Below the size at which `malloc` maps memory for each read."""


class PeerError(ConnectionError):
    """A peer has refused this node or broken the protocol; the connection is closed."""


def encode_frame(parts: Sequence[bytes]) -> list[bytes]:
    """The frame whose payload is the parts one after the other: in one piece, unless it is too large to copy."""
    size = crc = 0
    for part in parts:
        size += len(part)
        crc = crc_extend(crc, part)
    pieces = [HEADER.pack(size, crc), *parts]
    return pieces if size > _JOIN_BYTES else [b"".join(pieces)]


class FrameReader:
    """Splits a stream into the payloads of its frames."""

    def __init__(self, limit: int = MAX_FRAME_BYTES) -> None:
        self._limit = limit
        self._pieces: list[bytes] = []
        self._crc: int | None = None  # of the frame being read; None while reading a header
        self._size = 0
        self.missing = HEADER.size
        """Bytes up to the end of the current header or frame."""

    @property
    def partial_bytes(self) -> int:
        """Bytes that have arrived of an unfinished frame's payload; 0 between frames."""
        return 0 if self._crc is None else self._size - self.missing

    def read_size(self) -> int:
        """How many bytes to ask the socket for."""
        return _READ_BYTES if self.missing < _READ_BYTES else min(self.missing, 1 << 20)

    def feed(self, data: bytes) -> list[bytes]:
        """The payloads that these bytes complete. Raises ConnectionError at the end (no bytes) and for a bad frame."""
        if not data:
            raise ConnectionResetError("the connection was closed")
        payloads = []
        at, available = 0, len(data)
        while (end := at + self.missing) <= available:
            whole, at = data[at:end], end
            if self._pieces:
                whole, self._pieces = b"".join((*self._pieces, whole)), []
            if self._crc is None:
                self.missing, self._crc = HEADER.unpack(whole)
                self._size = self.missing
                if self.missing > self._limit:
                    raise PeerError("this is not the peer protocol; check the port, and that all nodes or none use TLS")
            elif crc_extend(0, whole) == self._crc:
                payloads.append(whole)
                self.missing, self._crc = HEADER.size, None
            else:
                raise PeerError("a frame fails its checksum; check the network")
        if at < available:
            self._pieces.append(data[at:])
            self.missing -= available - at
        return payloads
