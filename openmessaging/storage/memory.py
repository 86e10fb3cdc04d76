"""The log and the snapshots in memory: the same interfaces, nothing kept; for `oms:memory:` and for tests."""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter

from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.storage.batch import new_entries
from openmessaging.storage.history import History
from openmessaging.storage.interface import AppendHook, AppendResult, EntryBatch, EntryKind, SegmentInfo, StoredEntry
from openmessaging.storage.segment.format import (
    DATA,
    ENTRY_HEADER_BYTES,
    LAG_UNKNOWN,
    body_in,
    encode_head,
    encode_tail,
    hooked_body,
    occupied,
    outside,
    too_large,
)

_CHUNK_ENTRIES = 4096
_SEED = 0
_index_of, _position_of = attrgetter("index"), attrgetter("position")


class _Chunk:
    """Consecutive entries that are dropped together."""

    __slots__ = ("bodies", "index", "position", "positions")

    def __init__(self, index: int, position: int) -> None:
        self.index = index
        self.position = position
        self.bodies: list[bytes] = []
        self.positions: list[int] = []

    def cut(self, number: int) -> None:
        """Forget the entries from a number on."""
        for column in (self.positions, self.bodies):
            del column[number:]


class MemoryLog:
    """A log in memory, which implements `Storage` and `LocalLog`. Nothing outlives the process."""

    def __init__(self) -> None:
        self.term = 0
        self.history = History()
        self._kinds: dict[int, int] = {}
        """The kinds of control entries by index."""
        self._lock = threading.Lock()
        self._chunks = [_Chunk(0, 0)]
        self._next_index = 0
        self._position = 0
        self._durable = -1
        self.on_backlog: Callable[[], None] = self.write_back
        """Never called."""

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Add one entry. See `Storage.append`. `reserved` has no effect in memory."""
        del reserved
        body = parts[0] if len(parts) == 1 else b"".join(parts)
        if len(body) > MAX_ENTRY_BYTES:
            raise too_large(len(body), MAX_ENTRY_BYTES)
        if hook is not None:
            body = hooked_body(hook, parts, self.term, self._next_index, self._position)
        size = ENTRY_HEADER_BYTES + len(body)
        with self._lock:
            index, position = self._next_index, self._position
            chunk = self._chunks[-1]
            number = index - chunk.index
            if number == _CHUNK_ENTRIES:
                chunk = _Chunk(index, position)
                self._chunks = [*self._chunks, chunk]
            elif len(chunk.positions) > number:
                chunk.cut(number)  # Ctrl-C interrupted the last call
            chunk.positions.append(position)
            chunk.bodies.append(body)
            self._position = position + ((size + 8) & ~7)  # no signal handler can run between this line and the next
            self._next_index = index + 1
        return AppendResult(self.term, index, position, size, position + ENTRY_HEADER_BYTES)

    def append_control(self, kind: EntryKind, term: int, body: bytes = b"") -> AppendResult:
        """Add a control entry, see `LocalLog.append_control`."""
        if len(body) > MAX_ENTRY_BYTES:
            raise too_large(len(body), MAX_ENTRY_BYTES)
        self.history = self.history.with_entry(self._next_index, kind, term, body)
        self.term = term
        self._kinds[self._next_index] = kind
        return self.append([body])

    def append_batch(self, batch: EntryBatch) -> None:
        """Add entries of another log, see `LocalLog.append_batch`."""
        for size, kind, term, tail in new_entries(batch, self._next_index, self._position):
            if kind == DATA and term == self.term:
                self.append([body_in(tail, size)])
            else:
                self.append_control(EntryKind(kind), term, body_in(tail, size))

    def truncate_after(self, index: int) -> None:
        """Forget the entries after an index, see `LocalLog.truncate_after`."""
        if index >= self.flush():
            return
        end = self.get(index + 1).position
        with self._lock:
            self._next_index, self._position, self._durable = index + 1, end, index
            self._chunks = [chunk for chunk in self._chunks if chunk.index <= index + 1]
            self._chunks[-1].cut(index + 1 - self._chunks[-1].index)
            self._kinds = {at: kind for at, kind in self._kinds.items() if at <= index}
            self.history = self.history.up_to(index)
            self.term = self.history.term_at(index)

    def flush(self, *, sync: bool = True) -> int:
        """Return the last index. There is nothing to write, but with `sync` all entries count as durable."""
        last = self._next_index - 1
        if sync:
            self._durable = last
        return last

    def prepare(self) -> bool:
        """Return True, since there is nothing to preallocate."""
        return True

    def write_back(self) -> None:
        """Do nothing, since there is nothing to write."""

    def get(self, index: int) -> StoredEntry:
        """Return the entry at an index. See `Storage.get`."""
        if not self.min_index() <= index < self._next_index:
            raise outside(f"index {index}", self.min_index(), self._next_index - 1)
        chunks = self._chunks
        chunk = chunks[bisect_right(chunks, index, key=_index_of) - 1]
        number = index - chunk.index
        position, body = chunk.positions[number], chunk.bodies[number]
        size = ENTRY_HEADER_BYTES + len(body)
        term, kind = self.history.term_at(index) if self.term else 0, self._kinds.get(index, DATA)
        return StoredEntry(term, index, position, size, body, position + ENTRY_HEADER_BYTES, kind)

    def entries(self, from_index: int, to_index: int | None = None, *, control: bool = False) -> Iterator[StoredEntry]:
        """Iterate over a range of entries. See `Storage.entries`."""
        if from_index < self.min_index():
            raise outside(f"index {from_index}", self.min_index(), self._next_index - 1)
        for index in range(from_index, self._next_index if to_index is None else min(to_index + 1, self._next_index)):
            entry = self.get(index)
            if entry.kind == DATA or control:
                yield entry

    def read_batch(self, first: int, last: int, max_bytes: int) -> EntryBatch:
        """Read entries for another log. See `LocalLog.read_batch`."""
        if not self.min_index() <= first <= last < self._next_index:
            raise outside(f"the range {first} to {last}", self.min_index(), self._next_index - 1)
        start = self.get(first).position
        encoded: list[bytes] = []
        for entry in self.entries(first, last, control=True):
            if encoded and entry.position + occupied(entry.size) - start > max_bytes:
                break
            encoded.append(_encoded(entry))
        return EntryBatch(first, first + len(encoded) - 1, start, _SEED, b"".join(encoded))

    def slice(self, position: int, size: int) -> bytes:
        """Return raw bytes, as a file would hold them. See `Storage.slice`."""
        chunks = self._chunks
        if position < chunks[0].position or position + size > self._position or size < 0:
            raise outside(f"positions {position} to {position + size}", self.min_position(), self._position)
        chunk = chunks[bisect_right(chunks, position, key=_position_of) - 1]
        index = chunk.index + bisect_right(chunk.positions, position) - 1
        data = bytearray()
        while len(data) < size:
            entry = self.get(index)
            data += _encoded(entry)[max(position - entry.position, 0) : position + size - entry.position]
            index += 1
        return bytes(data)

    def read(self, position: int, size: int) -> bytes:
        """Return `size` bytes of one entry's body, from a position inside that body.

        Raises:
            OMSRuntimeException: The range is not within one body (`ErrorKind.OUT_OF_RANGE`).
        """
        chunks = self._chunks
        number = bisect_right(chunks, position, key=_position_of) - 1
        if number >= 0 and position < self._position:
            chunk = chunks[number]
            entry = bisect_right(chunk.positions, position) - 1
            body, start = chunk.bodies[entry], position - chunk.positions[entry] - ENTRY_HEADER_BYTES
            if start >= 0 and size >= 0 and start + size <= len(body):
                return body if size == len(body) else body[start : start + size]
        raise outside(f"positions {position} to {position + size}", self.min_position(), self._position)

    def min_index(self) -> int:
        """Return the first index that can be read."""
        return self._chunks[0].index

    def max_index(self) -> int:
        """Return the index of the last appended entry, or -1 if there is none."""
        return self._next_index - 1

    def min_position(self) -> int:
        """Return the first position that can be read."""
        return self._chunks[0].position

    def max_position(self) -> int:
        """Return the position after the last entry."""
        return self._position

    def durable_index(self) -> int:
        """Return the last index that a flush with `sync` has covered, or -1 if there is none."""
        return self._durable

    def segments(self) -> list[SegmentInfo]:
        """Return the segments, oldest first. In memory, a segment is a chunk of 4,096 entries."""
        chunks = self._chunks
        ends = [*[chunk.position for chunk in chunks[1:]], self._position]
        return [
            SegmentInfo(chunk.index, chunk.position, end - chunk.position, "")
            for chunk, end in zip(chunks, ends, strict=True)
        ]

    def drop_before(self, index: int) -> int:
        """Delete the chunks whose entries are all below `index`, except the last. Return how many were deleted."""
        with self._lock:
            keep = max(bisect_right(self._chunks, index, key=_index_of) - 1, 0)
            self._chunks = self._chunks[keep:]
        return keep

    def close(self) -> None:
        """Count all entries as durable."""
        self.flush()


class MemorySnapshots:
    """The in-memory counterpart of `SnapshotStore`; keeps only the newest snapshot."""

    def __init__(self) -> None:
        self._newest: tuple[int, bytes] | None = None

    def save(self, index: int, state: bytes) -> None:
        """Keep the state after entry `index`, in place of the one before."""
        self._newest = index, state

    def newest(self) -> tuple[int, bytes] | None:
        """The snapshot as (index, state), None when there is none yet."""
        return self._newest

    def covered_index(self) -> int:
        """The last entry that may be deleted from the log; -1 if none."""
        return -1 if self._newest is None else self._newest[0]


def _encoded(entry: StoredEntry) -> bytes:
    tail = encode_tail(entry.index, entry.term, entry.body)
    return encode_head(_SEED, entry.size, entry.kind, LAG_UNKNOWN, tail) + tail
