"""Reading a segment from front to back: the one loop that recovery, replay, verify and dump share."""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import reduce

from openmessaging.storage.files import damage_error
from openmessaging.storage.segment.format import (
    ENTRY,
    ENTRY_HEADER_BYTES,
    ENTRY_MAGIC,
    ENTRY_MARK,
    KIND_AT,
    LAG_UNKNOWN,
    SEGMENT_HEADER_BYTES,
    crc_extend,
    decode_entry_header,
    decode_segment_header,
    occupied,
)

CHUNK_BYTES = 1 << 20
LARGE_BYTES = 128 << 10
"""From this size on a body is read by itself: in a chunk it would be copied for the CRC and again for the caller."""
_AFTER_LARGE_BYTES = 4096
"""The size of the read after a large entry: small, because the next entry is probably large too."""
POINT_ENTRIES = 256
POINT_BYTES = 64 * 1024
_CRC_AND_SIZE = struct.Struct(">II")

Read = Callable[[int, int], bytes]
"""Reads (position, size), shorter where the bytes end."""
Walked = tuple[int, int, int, int, int, int, bytes, int]
"""Position, size, lag, index, term, kind, then the chunk that holds the body and where in it the body begins."""


def walk(read: Read, position: int, index: int, seed: int) -> Iterator[Walked]:
    """Yield whole, checked entries from a position on, as long as their indexes follow one another without a gap.

    Stops at the first bytes that are not such an entry, be it the end, a torn entry or damage: recovery tells which.
    """
    unpack = ENTRY.unpack_from
    want = CHUNK_BYTES
    while True:
        chunk = read(position, want)
        end = len(chunk)
        at = 0
        while end - at >= ENTRY_HEADER_BYTES:
            crc, size, magic, _, kind_lag, found, term = unpack(chunk, at)
            after = at + ((size + 8) & ~7)
            if after > end:
                break
            # the CRC covers the size check and the kind: comparing it is comparing them
            if magic != ENTRY_MAGIC or found != index or crc_extend(seed, chunk[at + 4 : after]) != crc:
                return
            yield position, size, kind_lag & LAG_UNKNOWN, index, term, kind_lag >> 24, chunk, at + ENTRY_HEADER_BYTES
            position += after - at
            at = after
            index += 1
        header = decode_entry_header(chunk, at)
        if header is None and end - at >= ENTRY_HEADER_BYTES:
            return
        need = occupied(header.size) if header else 0
        if header is None or need < LARGE_BYTES:
            if end < want and at == 0:
                return
            want = max(min(4 * want, CHUNK_BYTES), need)
            continue
        body = read(position + ENTRY_HEADER_BYTES, header.size - ENTRY_HEADER_BYTES)
        pad = read(position + header.size, need - header.size)
        pieces = chunk[at + 4 : at + ENTRY_HEADER_BYTES], body, pad
        if header.index != index or sum(map(len, pieces)) != need - 4 or reduce(crc_extend, pieces, seed) != header.crc:
            return
        yield position, header.size, header.lag, index, header.term, chunk[at + KIND_AT], body, 0
        position += need
        index += 1
        want = _AFTER_LARGE_BYTES


def hop(read: Read, position: int, index: int, target: int) -> int:
    """The position of entry `target`, by following the sizes from entry `index`; -1 when the headers do not lead there.

    Does not check CRCs: the entry's reader does.
    """
    while index < target:
        header = decode_entry_header(read(position, ENTRY_HEADER_BYTES))
        if header is None or header.index != index:
            return -1
        position += occupied(header.size)
        index += 1
    return position


def find_entries(data: bytes, seed: int, after_index: int) -> Iterator[tuple[int, int, int]]:
    """Search bytes that do not begin with an entry for whole entries with a larger index: yields (at, index, lag)."""
    at = data.find(ENTRY_MARK, 8)
    while at >= 0:
        start = at - 8
        if start % 8 == 0:
            header = decode_entry_header(data, start)
            if header is not None and header.index > after_index:
                end = start + occupied(header.size)
                if end <= len(data) and crc_extend(seed, data[start + 4 : end]) == header.crc:
                    yield start, header.index, header.lag
                    at = end - 1
        at = data.find(ENTRY_MARK, at + 1)


class SegmentCheck:
    """A check of all CRCs in a segment file that arrives in pieces."""

    def __init__(self, name: str) -> None:
        self.damaged_index: int | None = None
        """The entry for which `feed` has raised."""
        self._name = name
        self._seed: int | None = None
        self._index = 0
        self._pieces: list[bytes] = []
        self._missing = SEGMENT_HEADER_BYTES

    def feed(self, piece: bytes, *, last: bool) -> None:
        """Check the entries that a piece completes.

        Raises `Code.STORAGE_SERVICE_ERROR`, `Code.UNSUPPORTED_VERSION` for a newer format.
        """
        self._pieces.append(piece)
        self._missing -= len(piece)
        if self._missing > 0 and not last:
            return
        data, at = b"".join(self._pieces), 0
        if self._seed is None:
            segment = decode_segment_header(data, self._name)
            self._seed, self._index, at = segment.seed, segment.base_index, SEGMENT_HEADER_BYTES
        # Not `walk`: this loop limits how fast a node with small entries is refilled.
        seed, index, unpack = self._seed, self._index, _CRC_AND_SIZE.unpack_from
        end, limit = len(data), len(data) - ENTRY_HEADER_BYTES
        while at <= limit:
            crc, size = unpack(data, at)
            after = at + (size | 7) + 1
            if after > end or crc_extend(seed, data[at + 4 : after]) != crc:
                break
            at = after
            index += 1
        rest = data[at:]
        header = decode_entry_header(rest)
        self._index, self._pieces = index, [rest]
        self._missing = (occupied(header.size) if header else ENTRY_HEADER_BYTES) - len(rest)
        if self._missing <= 0 or (last and rest):
            self.damaged_index = index
            raise damage_error(
                f"entry {index} in {self._name} is damaged", next_step="Have another node send its files"
            )


class Points:
    """A sparse map from index to position: one point per 256 entries or 64 KiB, whichever comes first.

    `before` may be called by any thread at any time, the others under a lock.
    """

    __slots__ = ("_map", "next_index", "next_position")

    def __init__(self) -> None:
        self._map = (array("Q"), array("Q"))
        self.next_index = 0
        self.next_position = 0

    def add(self, index: int, position: int) -> None:
        """Record an entry's position; call it on reaching `next_index` or `next_position`."""
        indexes, positions = self._map
        del positions[len(indexes) :]  # what an interrupted call left behind
        positions.append(position)
        indexes.append(index)
        self.next_index = index + POINT_ENTRIES
        self.next_position = position + POINT_BYTES

    def before(self, index: int) -> tuple[int, int] | None:
        """The nearest point (index, position) at or before an index, None when there is none."""
        indexes, positions = self._map
        nearest = bisect_right(indexes, index) - 1
        return (indexes[nearest], positions[nearest]) if nearest >= 0 else None

    def first(self) -> int | None:
        """The position of the first point, None when there is none."""
        positions = self._map[1]
        return positions[0] if positions else None

    def prepend(self, earlier: Points) -> None:
        """Insert the points of earlier entries."""
        (indexes, positions), (own_indexes, own_positions) = earlier._map, self._map
        self._map = (indexes + own_indexes, positions + own_positions)

    def truncate_after(self, index: int) -> None:
        """Forget the points after an index; the next entry gets one."""
        indexes, positions = self._map
        count = bisect_right(indexes, index)
        self._map = (indexes[:count], positions[:count])
        self.next_index = self.next_position = 0

    def __len__(self) -> int:
        return len(self._map[0])
