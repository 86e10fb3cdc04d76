"""Encodes the long lists of a snapshot outside the store's lock, in pieces so short that none holds the GIL for long.

The bytes are those that one call of the encoder would give.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

import msgspec

PIECE_ITEMS = 256


class _Header(NamedTuple):
    """MessagePack's first bytes for a collection whose length has 4, 16 and 32 bits."""

    fixed: int
    short: bytes
    long: bytes

    def encode(self, length: int) -> bytes:
        if length < 16:
            return bytes((self.fixed | length,))
        if length < 1 << 16:
            return self.short + length.to_bytes(2)
        return self.long + length.to_bytes(4)


_ARRAY = _Header(0x90, b"\xdc", b"\xdd")
_MAP = _Header(0x80, b"\xde", b"\xdf")


class LongList:
    """Stands for a list that is encoded later. `pieces` yields a number of items and their bytes, and needs no lock."""

    def __init__(self, pieces: Iterable[tuple[int, bytes]], header: _Header = _ARRAY) -> None:
        self.pieces = pieces
        self.header = header


def later(kind: Any, items: Iterable[object], per_piece: int = PIECE_ITEMS) -> Any:
    """Return a `LongList` of items of a type. Neither the items nor their collection may change any more."""
    return LongList(_pieces(kind, iter(items), per_piece))


def lists_later(lists: Iterable[tuple[int, list[int]]]) -> LongList:
    """Return a `LongList` that is stored as a map from numbers to lists of numbers, each of which may be long."""

    def pieces() -> Iterator[tuple[int, bytes]]:
        for key, values in lists:
            yield 1, encode_items(int, [key]) + _ARRAY.encode(len(values))
            for _, data in _pieces(int, iter(values), PIECE_ITEMS):
                yield 0, data

    return LongList(pieces(), _MAP)


def encode_items(kind: Any, items: list[Any]) -> bytes:
    """Encode the items of a list without its header. Raises msgspec.DecodeError if they do not read back as `kind`."""
    data = msgspec.msgpack.encode(items)
    _decoder(kind).decode(data)
    return data[len(_ARRAY.encode(len(items))) :]


class Outline:
    """A value that is encoded except for its long lists."""

    def __init__(self, value: object) -> None:
        self._lists: list[LongList] = []
        self.without_lists = msgspec.msgpack.encode(value, enc_hook=self._leave_out)
        """The value with an empty list for each long one."""

        # Names and messages may contain any bytes, but not the digest of themselves.
        self._marker = hashlib.sha256(self.without_lists).digest()
        marker = msgspec.Raw(self._marker)
        self._marked = msgspec.msgpack.encode(value, enc_hook=lambda _: marker)

    def fill(self, pause: Callable[[], object]) -> list[bytes]:
        """Return the bytes of the whole value in parts, calling `pause` between pieces. It can be called once."""
        first, *others = self._marked.split(self._marker)
        parts = [first]
        for long_list, following in zip(self._lists, others, strict=True):
            total = 0
            pieces = []
            for count, data in long_list.pieces:
                total += count
                pieces.append(data)
                pause()
            parts += [long_list.header.encode(total), *pieces, following]
        return parts

    def _leave_out(self, value: object) -> msgspec.Raw:
        if not isinstance(value, LongList):
            raise TypeError(f"a value of type {type(value).__name__} cannot be encoded")
        self._lists.append(value)
        return msgspec.Raw(value.header.encode(0))


def _pieces(kind: Any, items: Iterator[object], per_piece: int) -> Iterator[tuple[int, bytes]]:
    while piece := list(islice(items, per_piece)):
        yield len(piece), encode_items(kind, piece)


@cache
def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(list[kind])
