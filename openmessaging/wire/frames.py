"""Framing of the native protocol.

    0        4      5       6          8          12
    | length | kind | flags | reserved | request  | body: MessagePack array
    | u32    | u8   | u8    | u16      | u32      | length - 8 bytes

Integers are big-endian. `length` counts the bytes after itself. `request` matches a response to its request; 0 if
there is no response. Flags and reserved are 0 in version 1, and ignored when they are not.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

HEAD = struct.Struct(">IB3xI")
_HEAD_BYTES = HEAD.size
_LENGTH = struct.Struct(">I")
_AFTER_LENGTH = _HEAD_BYTES - 4
_pack_head, _unpack_head = HEAD.pack, HEAD.unpack_from
MAX_REQUEST = 0xFFFF_FFFF
_LARGE_BYTES = 16 << 10


class Kind:
    """Frame types. `spec/protocol.md` gives the sender and body of each.

    Plain integers, because they are quicker than the members of an enum, and each frame needs many.
    """

    HELLO: Final = 1
    WELCOME: Final = 2
    SEND: Final = 3
    STORED: Final = 4
    FETCH: Final = 5
    DELIVERED: Final = 6
    SETTLE: Final = 7
    SETTLED: Final = 8
    CALL: Final = 9
    RESULT: Final = 10
    ERROR: Final = 11
    CANCEL: Final = 12
    PING: Final = 13
    PONG: Final = 14
    GOAWAY: Final = 15
    RPC: Final = 16
    RECEIVED: Final = 17
    RPC_REQUEST: Final = 18
    DONE: Final = 19
    STARTED: Final = 20


KIND_NAMES = {number: name for name, number in vars(Kind).items() if name.isupper()}


class ProtocolError(Exception):
    """The peer violated the protocol; the connection must be closed."""


class Frame(msgspec.Struct, gc=False):
    """One frame."""

    kind: int
    """A `Kind`, or a number that a newer version knows."""
    request: int
    body: bytes | memoryview
    """A large body is a view of immutable bytes."""
    skipped: int = 0
    """The length of an oversized frame that was discarded; `body` is then empty."""


def encode_frame(kind: int, request: int, body: bytes = b"") -> bytes:
    """Encode a frame."""
    return _pack_head(_AFTER_LENGTH + len(body), kind, request) + body


def encode_head(kind: int, request: int, size: int) -> bytes:
    """Encode the header for a body of `size` bytes."""
    return _pack_head(_AFTER_LENGTH + size, kind, request)


class FrameReader:
    """Splits a byte stream into frames.

    `max_bytes` limits the frame length, and with it the memory a peer can consume: longer frames are never buffered. If
    `skips` is set, they are returned without their body instead of raising.
    """

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.skips = False
        self._skipping = 0
        self._kept: list[bytes] = []
        self._size = 0
        self._wanted = 4

    def feed(self, data: bytes) -> list[Frame]:
        """Add received bytes and return the completed frames. Raises ProtocolError for an invalid length."""
        size = len(data)
        if self._skipping:
            passed = min(size, self._skipping)
            self._skipping -= passed
            return self.feed(data[passed:]) if passed < size else []
        if not self._size and _HEAD_BYTES <= size <= _LARGE_BYTES:  # fast path: exactly one frame
            length, kind, request = _unpack_head(data)
            if length == size - 4 <= self.max_bytes:
                return [Frame(kind, request, data[_HEAD_BYTES:])]
        if self._size:
            self._kept.append(data)
            self._size += size
            if self._size < self._wanted:  # join the chunks of a large frame only once
                return []
            data = b"".join(self._kept)
            self._kept, self._size = [], 0
        frames: list[Frame] = []
        at, end, limit = 0, len(data), self.max_bytes
        while end - at >= _HEAD_BYTES:
            length, kind, request = _unpack_head(data, at)
            stop = at + 4 + length
            if stop > end or length > limit or length < _AFTER_LENGTH:
                break
            body = data if length < _LARGE_BYTES else memoryview(data)
            frames.append(Frame(kind, request, body[at + _HEAD_BYTES : stop]))
            at = stop
        if at < end:
            if self.skips and end - at >= _HEAD_BYTES and length > limit:
                frames.append(Frame(kind, request, b"", length))
                self._skipping = 4 + length
                return frames + self.feed(data[at:])
            self._keep(data[at:])
        return frames

    def _keep(self, rest: bytes) -> None:
        """Buffer an incomplete frame and validate its length."""
        self._kept, self._size, self._wanted = [rest], len(rest), 4
        if len(rest) >= 4:
            (length,) = _LENGTH.unpack_from(rest)
            if self.skips and length > self.max_bytes:
                self._wanted = _HEAD_BYTES  # the header has the request id
                return
            if not _AFTER_LENGTH <= length <= self.max_bytes:
                raise ProtocolError(
                    f"a frame of {length:,} bytes, the limits are {_AFTER_LENGTH} and {self.max_bytes:,}"
                )
            self._wanted = 4 + length
