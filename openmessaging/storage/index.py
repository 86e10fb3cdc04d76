"""The indexes of all partitions. An index maps an offset or a time to the position of a batch in the log.

New entries wait in memory and are written in blocks; reads go through a bounded cache of blocks. Files are read with
positioned reads, not mapped into memory, so that the process does not grow with the backlog.

An index file is a cache of the log, with a CRC per entry:

index/<partition id>.idx, integers big-endian

0         8         10         12      16             24    28      508         512
| magic   | version | ~version | zeros | partition id | CRC | falls | their CRC |
| OMS-IDX | u16     | u16      | 4     | u64          | u32 | 480   | u32       |

The falls of the clock (see `dating.py`) are up to 20 times | offset u64 | from u64 | to u64 |, and then zeros. Without
any, their CRC is 0. Releases up to 0.5.0 take a header with falls for damaged, and rebuild the index from the log.

entry n at 512 + 32 n, so that it never crosses a sector and can be replaced in place
| base offset 48 bits, time high 16 | position u64 | time low 32, count 32 | size u32 | CRC-32C u32 |
"""

from __future__ import annotations

import contextlib
import os
import struct
import threading
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

import google_crc32c
import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.storage.cache import BlockCache, OpenFiles
from openmessaging.storage.clock_watch import JUMP_MS, ClockWatch, Jump
from openmessaging.storage.dating import Dating, Fall
from openmessaging.storage.files import failed
from openmessaging.storage.segment.format import newer_format
from openmessaging.system.clock import Clock, SystemClock
from openmessaging.system.disk import Disk, File

FORMAT = 1
HEADER_BYTES = 512
ENTRY_BYTES = 32
BLOCK_ENTRIES = 128
_HEADER = struct.Struct(">8sHH4xQ")
_ENTRY = struct.Struct(">QQQII")
_FIELDS = struct.Struct(">QQQI")
_CRC = struct.Struct(">I")
_FALL = struct.Struct(">QQQ")
_FALLS_AT = _HEADER.size + _CRC.size
_MAX_FALLS = 20
_MAGIC = b"OMS-IDX\0"
SUFFIX = ".idx"

_CACHED_BLOCKS = 512
_MAX_BUFFERED = 16_384
"""The number of unwritten entries, in all partitions together, above which all are written."""
_MAX_ADDED = 16_384
"""The number of entries that `add` may queue before the sender itself has to process them."""
_REWRITE_BYTES = 32 << 10
"""The fewest bytes of trimmed entries for which a file is rewritten."""
_SUMMED_BLOCKS = 16
"""The number of blocks whose sizes one call of `add_up` sums."""
_COPY_ENTRIES = 32_768
"""The number of entries that are copied at a time when a file is rewritten."""
_MAX_REWRITE_BUFFERED = 4_096
_MAX_HINTS = 64
_TRUSTED_AFTER_MS = 3_600_000
"""Once the clock has run on for so long after a fall, no further partition records that fall."""
_extend = google_crc32c.extend


_NO_FALL = Jump(0, 0)


class IndexEntry(msgspec.Struct, frozen=True, gc=False):
    """A batch's location: `count` messages from `base_offset` on, `size` bytes at `position` of the log."""

    base_offset: int
    count: int
    position: int
    size: int
    timestamp_ms: int
    """What the clock showed when it was stored. `PartitionIndexes.date_of` makes up for a wrong clock."""


class Size(NamedTuple):
    """The size of a range of a partition."""

    batches: int
    bytes: int


class IndexDamaged(OMSRuntimeException):
    """A partition's index is missing, incomplete or damaged, and must be rebuilt from the log."""

    def __init__(self, partition_id: int, reason: str) -> None:
        super().__init__(
            Code.STORAGE_SERVICE_ERROR,
            f"the index of partition {partition_id} cannot be used: {reason}",
            next_step="Open the store again: the index is rebuilt from the log",
        )
        self.partition_id = partition_id


def encode_header(partition_id: int, falls: Sequence[Fall] = ()) -> bytes:
    """Return the first sector of an index file."""
    fields = _HEADER.pack(_MAGIC, FORMAT, FORMAT ^ 0xFFFF, partition_id)
    packed = b"".join([_FALL.pack(*fall) for fall in falls])
    header = fields + _CRC.pack(google_crc32c.value(fields)) + packed
    return header.ljust(HEADER_BYTES - _CRC.size, b"\0") + _CRC.pack(google_crc32c.value(packed))


def _falls_in(header: bytes) -> list[Fall]:
    slots = _FALL.iter_unpack(header[_FALLS_AT : _FALLS_AT + _MAX_FALLS * _FALL.size])
    return [Fall(*slot) for slot in slots if any(slot)]


def check_header(data: bytes, partition_id: int, path: str) -> str | None:
    """Describe a header's defect, or return None if it is valid.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format.
    """
    if len(data) < HEADER_BYTES:
        return "it is missing or cut short"

    magic, version, complement, _ = _HEADER.unpack_from(data)
    if magic == _MAGIC and version ^ complement == 0xFFFF and version != FORMAT:
        raise newer_format(path, version, FORMAT)
    is_intact = data[:HEADER_BYTES] == encode_header(partition_id, _falls_in(data))
    return None if is_intact else "its header is damaged"


def entry_is_whole(data: bytes, at: int, seed: int) -> bool:
    """Return whether an encoded entry is complete and its CRC matches."""
    end = at + ENTRY_BYTES
    return len(data) >= end and bool(_extend(seed, data[at : end - 4]) == int.from_bytes(data[end - 4 : end], "big"))


def entry_seed(partition_id: int) -> int:
    """Return the CRC seed of a partition's entries."""
    return int(google_crc32c.value(partition_id.to_bytes(8, "big")))


def encode_entry(entry: IndexEntry, seed: int) -> bytes:
    """Return the bytes of an entry, including its CRC."""
    fields = _FIELDS.pack(
        entry.base_offset << 16 | entry.timestamp_ms >> 32,
        entry.position,
        (entry.timestamp_ms & 0xFFFFFFFF) << 32 | entry.count,
        entry.size,
    )
    return fields + _CRC.pack(_extend(seed, fields))


class IndexFile:
    """The index of one partition.

    Its entries are numbered from 0. The first `stored` entries are in the file, and the rest are in memory, in `tail`.
    """

    __slots__ = (
        "_blocks",
        "_cache_id",
        "_files",
        "_hints",
        "_seed",
        "_sums",
        "_window",
        "end_offset",
        "falls",
        "falls_changed",
        "first",
        "last_ms",
        "partition_id",
        "path",
        "recent",
        "stored",
        "suspect",
        "tail",
        "total",
        "unsynced",
    )

    def __init__(
        self, partition_id: int, path: str, files: OpenFiles | None, blocks: BlockCache, cache_id: int
    ) -> None:
        self.partition_id = partition_id
        self.path = path
        self.stored = 0
        self.tail: list[IndexEntry] = []
        self.total = 0
        """The number of entries, including trimmed ones."""
        self.first = 0
        """Number of the first entry that was not trimmed."""
        self.end_offset = 0
        self.last_ms = 0
        self.falls: list[Fall] = []
        """Where the batches' times go back, in the order of the offsets."""
        self.falls_changed = False
        """Whether the file's header has yet to get them."""
        self.recent = IndexEntry(0, 0, 0, 0, 0)
        """The entry found last."""
        self.unsynced = True
        self.suspect = False
        """Whether a sync failed. The OS may then treat unwritten pages as clean, so the file must be rewritten."""

        self._seed = entry_seed(partition_id)
        self._files = files
        """None when everything stays in memory."""
        self._blocks = blocks
        self._cache_id = cache_id
        self._hints: dict[int, int] = {}
        """Entry numbers by offset, for the batches that follow recent lookups."""
        self._window = (0, b"")
        """The block that was read last, with the number of its first entry."""
        self._sums = array("Q", [0])
        """The bytes of the batches before each block of entries, as far as they were added up."""

    def file(self) -> File:
        """Return the open file, which is created if missing. Raises OSError."""
        assert self._files is not None
        return self._files.get(self.path)

    def spill(self) -> None:
        """Write the entries in memory to the file, without a sync. After an OSError they stay in memory."""
        if self.falls_changed and self.stored:
            self.file().write_at(0, [encode_header(self.partition_id, self.falls)])
            self.falls_changed = False
            self.unsynced = True
        if not self.tail:
            return

        data = b"".join([encode_entry(entry, self._seed) for entry in self.tail])
        file = self.file()
        if self.stored == 0:  # overwrite any stale file
            file.truncate(0)
            file.write_at(0, [encode_header(self.partition_id, self.falls), data])
        else:
            file.write_at(HEADER_BYTES + self.stored * ENTRY_BYTES, [data])

        self.stored = self.total
        self.tail = []
        self.unsynced = True

    def add_fall(self, fall: Fall) -> None:
        """Record a fall before the next batch. A full header drops a trimmed fall, or else the smallest."""
        if fall in self.falls:  # Adding the batch was interrupted.
            return

        falls = [*self.falls, fall]
        if len(falls) > _MAX_FALLS:
            is_trimmed = self.search(lambda entry: entry.base_offset >= falls[1].offset) == self.first
            falls.remove(falls[0] if is_trimmed else min(falls, key=lambda each: each.depth_ms))

        self.falls_changed = True
        self.falls = falls

    def entry(self, number: int) -> IndexEntry:
        """Return an entry by its number. Raises IndexDamaged if it is corrupt."""
        if number >= self.stored:
            return self.tail[number - self.stored]

        first, block = self._window
        at = (number - first) * ENTRY_BYTES
        if at < 0 or at >= len(block):
            first = number & -BLOCK_ENTRIES
            at = (number - first) * ENTRY_BYTES
            block = self._block(first, at + ENTRY_BYTES)
            self._window = (first, block)

        offset_time, position, time_count, size, crc = _ENTRY.unpack_from(block, at)
        if _extend(self._seed, block[at : at + ENTRY_BYTES - 4]) != crc:
            raise IndexDamaged(self.partition_id, f"entry {number} of {self.path} is damaged")

        timestamp_ms = (offset_time & 0xFFFF) << 32 | time_count >> 32
        return IndexEntry(offset_time >> 16, time_count & 0xFFFFFFFF, position, size, timestamp_ms)

    def _block(self, first: int, size: int) -> bytes:
        key = (self._cache_id, first)
        block = self._blocks.get(key, size)
        if block is None:
            block = self._read(first, BLOCK_ENTRIES)
            self._blocks.put(key, block)
        return block

    def chunks(self, first: int) -> Iterator[bytes]:
        """Yield the bytes of the file, from the entry `first` to the last. Raises IndexDamaged."""
        return (self._read(number, _COPY_ENTRIES) for number in range(first, self.stored, _COPY_ENTRIES))

    def _read(self, number: int, max_entries: int) -> bytes:
        size = min(self.stored - number, max_entries) * ENTRY_BYTES
        try:
            data = self.file().read_at(HEADER_BYTES + number * ENTRY_BYTES, size)
        except OSError as failure:
            reason = f"cannot read {self.path}: {failure.strerror or failure}"
            raise IndexDamaged(self.partition_id, reason) from failure

        if len(data) < size:
            raise IndexDamaged(self.partition_id, f"{self.path} is cut short after entry {number}")
        return data

    def from_offset(self, offset: int) -> IndexEntry | None:
        """Return the first batch that ends after an offset, or None."""
        number = self.number_from(offset)
        return self.recent if number < self.total else None

    def number_from(self, offset: int) -> int:
        """Return the number of the first batch that ends after an offset, or `total` if there is none.

        That batch becomes `recent`. Each lookup leaves a hint for the next batch, so sequential readers need no search.
        """
        if offset >= self.end_offset:
            return self.total

        hints = self._hints
        number = hints.get(offset, -1)
        if number < self.first or number >= self.total:
            number = self.search(lambda entry: entry.base_offset + entry.count > offset)
            if number >= self.total:
                return number

        entry = self.recent = self.entry(number)
        if len(hints) >= _MAX_HINTS:
            del hints[next(iter(hints))]

        hints[entry.base_offset + entry.count] = number + 1
        return number

    def add_up(self) -> bool:
        """Sum the batch sizes in a few more blocks. Return whether complete blocks are left to sum."""
        sums = self._sums
        blocks = self.total // BLOCK_ENTRIES
        for block in range(len(sums) - 1, blocks)[:_SUMMED_BLOCKS]:
            sums.append(sums[-1] + sum(self._sizes(block, BLOCK_ENTRIES)))
        return len(sums) <= blocks

    def bytes_before(self, number: int) -> int:
        """Return the total size of the batches before an entry."""
        while self.add_up():
            pass
        block, count = divmod(number, BLOCK_ENTRIES)
        return self._sums[block] + sum(self._sizes(block, count))

    def at_byte(self, first: int, byte: int) -> int:
        """Return the number of the batch that holds a byte, or `total` if there is none.

        Bytes are counted from the start of the batch with the number `first`.
        """
        byte += self.bytes_before(first)
        block = bisect_right(self._sums, byte) - 1
        ends = list(accumulate(self._sizes(block, BLOCK_ENTRIES)))
        return block * BLOCK_ENTRIES + bisect_right(ends, byte - self._sums[block])

    def _sizes(self, block: int, count: int) -> list[int]:
        first = block * BLOCK_ENTRIES
        return [self.entry(number).size for number in range(first, min(first + count, self.total))]

    def search(self, holds: Callable[[IndexEntry], bool], start: int = 0, end: int | None = None) -> int:
        """Return the number of the first entry that satisfies a monotonic predicate, or the end if none does.

        It looks at the entries in `[start, end)`, by default at all that were not trimmed.
        """
        low = max(start, self.first)
        high = self.total if end is None else end
        while low < high:
            middle = (low + high) // 2
            if holds(self.entry(middle)):
                high = middle
            else:
                low = middle + 1
        return low

    def relocate(self, base_offset: int, position: int) -> bool:
        """Update a batch's position. Return False if the batch is not indexed. Raises OSError."""
        number = self.number_from(base_offset)
        entry = self.recent if number < self.total else None
        if entry is None or entry.base_offset != base_offset:
            return False

        entry = IndexEntry(base_offset, entry.count, position, entry.size, entry.timestamp_ms)
        if number >= self.stored:
            self.tail[number - self.stored] = entry
        else:
            self.file().write_at(HEADER_BYTES + number * ENTRY_BYTES, [encode_entry(entry, self._seed)])
            self._blocks.forget((self._cache_id, number & -BLOCK_ENTRIES))
            self._window = (0, b"")
            self.unsynced = True

        self.recent = entry
        return True

    def adopt(self, stored: int) -> None:
        """Adopt the first `stored` entries of an existing file."""
        self.stored = self.total = stored

    def renumber(self, cache_id: int) -> None:
        """Renumber from 0 after the entries before `first` were removed."""
        self.stored = max(self.stored - self.first, 0)
        self.total -= self.first
        self.first = 0
        self.suspect = False
        self._cache_id = cache_id
        self._hints.clear()
        self._sums = array("Q", [0])
        self._window = (0, b"")


class PartitionIndexes:
    """Keeps one index for each partition id. All methods may be called from any thread.

    A partition that was not restored starts empty, even if a file of its name exists. After a failed write, the entries
    stay in memory and are written with the next ones.

    Args:
        disk: The file system, or None to keep everything in memory.
        directory: The directory of the index files.
        clock: The store's clock, which tells the times that lie in the future. By default, the system's.
    """

    def __init__(self, disk: Disk | None, directory: str, clock: Clock | None = None) -> None:
        self._disk = disk
        self._directory = directory
        self._lock = threading.RLock()
        self._partitions: dict[int, IndexFile] = {}
        self._files = OpenFiles(disk, 128, writable=True) if disk is not None else None
        self._blocks = BlockCache(_CACHED_BLOCKS)
        self._buffered = 0
        self._added: deque[tuple[int, int, int, int, int, int]] = deque()
        self._cache_ids = 0
        self._abandoned: OMSRuntimeException | None = None
        self._new_files = True
        """Whether the directory needs a sync; initially true, to cover files of an earlier process."""

        self._clock = clock or SystemClock()
        self.clock_watch = ClockWatch(self._clock)
        self._seen_jump: Jump | None = None
        self._last_ms = 0
        """The time of the last batch of any partition."""
        self._fall = _NO_FALL
        """The last fall of the store's times. A partition that was empty or idle then cannot tell it from its own."""
        self._is_rebuilding = False
        self._future_seen = (0, 0)
        """The last `_last_ms` that lay in the future, and when that was first seen."""

        if disk is not None:
            try:
                disk.make_directory(directory)
            except OSError as failure:
                raise self._failed("create", failure) from failure

    def add(self, partition_id: int, base_offset: int, count: int, position: int, size: int, timestamp_ms: int) -> None:
        """Add a partition's next batch. A time that is just below the previous one is raised to it.

        Raises IndexDamaged if `base_offset` is below the index's end.
        """
        added = self._added
        added.append((partition_id, base_offset, count, position, size, timestamp_ms))
        if len(added) >= _MAX_ADDED:
            self.drain()

    def drain(self) -> None:
        """Process the entries queued by `add`."""
        with self._lock:
            self._drain()

    def _drain(self) -> None:
        """Move the queued entries to their partitions. Every read does this first.

        A send thus only pays for appending to a deque.
        """
        if self._abandoned is not None:
            raise self._abandoned.with_traceback(None)

        added = self._added
        for _ in range(len(added)):  # one by one, and no more than these: another thread may continue appending
            partition_id, base_offset, count, position, size, timestamp_ms = added[0]
            partition = self._partitions.get(partition_id) or self._create(partition_id)
            if base_offset < partition.end_offset:
                added.popleft()
                raise IndexDamaged(partition_id, f"offset {base_offset} was added after {partition.end_offset}")

            last_ms = timestamp_ms
            if last_ms < self._last_ms or last_ms < partition.last_ms or last_ms < self._fall.from_ms:
                last_ms = self._stamp_after_fall(partition, base_offset, timestamp_ms)
            self._last_ms = timestamp_ms

            entry = IndexEntry(base_offset, count, position, size, last_ms)
            # No signal handler can run between here and the next call, so the entry is added exactly once.
            partition.tail += (entry,)
            partition.total += 1
            partition.end_offset = base_offset + count
            partition.last_ms = last_ms
            partition.unsynced = True
            added.popleft()

            if self._disk is not None:
                self._buffered += 1
                if len(partition.tail) % BLOCK_ENTRIES == 0:
                    self._spill([partition])

        if self._buffered > _MAX_BUFFERED:
            self._spill(list(self._partitions.values()))

    def _stamp_after_fall(self, partition: IndexFile, base_offset: int, timestamp_ms: int) -> int:
        """Return the time for a batch that is dated before an earlier one, and record a fall unless it is small."""
        fall = Fall(base_offset, partition.last_ms, timestamp_ms)
        if not self._is_rebuilding:
            if timestamp_ms < self._last_ms - JUMP_MS:
                self._fall = Jump(self._last_ms, timestamp_ms)
            elif timestamp_ms > self._fall.to_ms + _TRUSTED_AFTER_MS:
                self._fall = _NO_FALL

            from_ms, to_ms = self._fall
            is_recorded = bool(partition.falls) and partition.falls[-1].from_ms >= from_ms - JUMP_MS
            is_first_since_fall = fall.depth_ms > JUMP_MS or not is_recorded
            if is_first_since_fall and to_ms <= timestamp_ms < from_ms - JUMP_MS:
                fall = Fall(base_offset, max(from_ms, partition.last_ms), to_ms)

        if fall.depth_ms <= JUMP_MS:
            return max(timestamp_ms, partition.last_ms)

        partition.add_fall(fall)
        return timestamp_ms

    @contextlib.contextmanager
    def rebuilding(self) -> Iterator[None]:
        """Let old batches be added again, without taking their times for a fall of the store's clock."""
        with self._lock:
            self._drain()
            last_ms = self._last_ms
            self._is_rebuilding = True
            try:
                yield
                self._drain()
            finally:
                self._is_rebuilding = False
                self._last_ms = last_ms

    def check_clock(self) -> int:
        """Do as `drain`, look for a jump of the clock, and return the time. Call this at least once a second."""
        with self._lock:
            self._drain()
            now_ms = self.clock_watch.now_ms()

            jump = self.clock_watch.last_jump
            if jump is not None and jump is not self._seen_jump:
                self._seen_jump = jump
                self.note_jump(jump)

            # A follower stores the batches of a leader whose clock is ahead.
            if self._last_ms > now_ms + JUMP_MS and self._last_ms != self._future_seen[0]:
                self._future_seen = self._last_ms, now_ms
            return now_ms

    def note_jump(self, jump: Jump) -> None:
        """Record how far the store's clock has fallen. The times of the batches leave out the pause between them."""
        if jump.from_ms - jump.to_ms <= JUMP_MS:
            return

        with self._lock:
            self._drain()
            self._fall = jump
            self._last_ms = min(self._last_ms, jump.to_ms)

    def date_of(self, partition_id: int, entry: IndexEntry) -> int:
        """Return when a batch was stored: its `timestamp_ms`, unless the clock was wrong. Raises IndexDamaged."""
        partition = self._partitions.get(partition_id)
        if partition is None or (not partition.falls and entry.timestamp_ms <= self._clock.now_ms()):
            return entry.timestamp_ms

        with self._lock:
            return self._dating(partition, self.check_clock()).date_of(entry)

    def _dating(self, partition: IndexFile, now_ms: int) -> Dating:
        seen_ms = self._future_seen[1]
        future_stored_ms = max(self.clock_watch.steady_since_ms, seen_ms if seen_ms <= now_ms else 0)
        return Dating(partition, now_ms, min(future_stored_ms, now_ms))

    def find(self, partition_id: int, offset: int) -> IndexEntry | None:
        """Return the batch that holds an offset, or None. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None

            recent = partition.recent
            if recent.base_offset <= offset < recent.base_offset + recent.count:
                return recent

            entry = partition.from_offset(offset)
            return entry if entry is not None and entry.base_offset <= offset else None

    def next(self, partition_id: int, offset: int) -> IndexEntry | None:
        """Return the first batch that holds or follows an offset, or None. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            return partition.from_offset(offset) if partition is not None else None

    def before(self, partition_id: int, offset: int) -> IndexEntry | None:
        """Return the last batch that begins before an offset, or None. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None
            number = partition.search(lambda entry: entry.base_offset >= offset) - 1
            return partition.entry(number) if number >= partition.first else None

    def end_before(self, partition_id: int, position: int) -> int:
        """Return the offset after the last batch that is stored before a position of the log, or 0 if there is none.

        Copies of batches are out of order in the log. So this searches from the end, a block at a time, and may miss a
        few batches between copies.
        """
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return 0

            end = partition.total
            while end - BLOCK_ENTRIES > partition.first and partition.entry(end - BLOCK_ENTRIES).position >= position:
                end -= BLOCK_ENTRIES
            entries = map(partition.entry, reversed(range(partition.first, end)))
            return next((each.base_offset + each.count for each in entries if each.position < position), 0)

    def add_up(self, partition_id: int) -> bool:
        """Do a little of the reading that the first `size` of a long index needs. Return whether more is left."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            return partition is not None and partition.add_up()

    def size(self, partition_id: int, start: int, end: int) -> Size:
        """Return the size of the batches that end after `start`, but not after `end`. Raises IndexDamaged."""
        while start < end and self.add_up(partition_id):  # others get the lock in between
            pass

        with self._lock:
            partition = self._partitions.get(partition_id)
            if start >= end or partition is None:
                return Size(0, 0)

            first = partition.number_from(start)
            last = partition.number_from(end)
            return Size(last - first, partition.bytes_before(last) - partition.bytes_before(first))

    def at_byte(self, partition_id: int, start: int, byte: int) -> IndexEntry | None:
        """Return the batch that holds a byte, or None. Raises IndexDamaged.

        Bytes are counted from the batch that holds or follows the offset `start`.
        """
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None
            number = partition.at_byte(partition.number_from(start), byte)
            return partition.entry(number) if number < partition.total else None

    def rewrite(self, partition_id: int) -> IndexRewrite:
        """Return a new index for the beginning of a partition. Fill it, and then pass it to `replace`."""
        return IndexRewrite(partition_id, self._disk, self._path(partition_id))

    def replace(self, new: IndexRewrite, from_offset: int) -> None:
        """Replace a partition's entries below `from_offset`, which is a batch boundary, with a new index.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk fails, and then keeps the old index.
        """
        with self._lock:
            self._drain()
            partition = self._partitions.get(new.partition_id)
            if partition is None:
                new.discard()
                return

            number = partition.search(lambda entry: entry.base_offset >= from_offset)
            try:
                if self._disk is None or self._files is None:
                    partition.tail = new.entries + partition.tail[number:]
                else:
                    partition.spill()
                    for data in partition.chunks(number):
                        new.copy(data)
                    self._files.forget(partition.path)  # Windows cannot replace an open file
                    new.finish(partition.falls)
                    self._new_files = True
            except OSError as failure:
                new.discard()
                raise self._failed("write", failure) from failure

            if self._disk is None:
                total = len(partition.tail)
                stored = 0
            else:
                total = stored = new.total

            partition.first = 0
            partition.total = total
            partition.stored = stored
            partition.recent = IndexEntry(0, 0, 0, 0, 0)
            partition.renumber(self._next_cache_id())

    def find_time(self, partition_id: int, timestamp_ms: int) -> IndexEntry | None:
        """Return the first batch whose `date_of` is at or after a time, or None if there is none.

        Raises IndexDamaged.
        """
        with self._lock:
            now_ms = self.check_clock()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None

            if partition.falls or partition.last_ms > now_ms:
                number = self._dating(partition, now_ms).first_since(timestamp_ms)
            else:
                number = partition.search(lambda entry: entry.timestamp_ms >= timestamp_ms)
            return partition.entry(number) if number < partition.total else None

    def relocate(self, partition_id: int, base_offset: int, position: int) -> bool:
        """Record that a batch was copied to another position. Return False if the batch is not indexed."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            try:
                return partition is not None and partition.relocate(base_offset, position)
            except OSError as failure:
                raise self._failed("write", failure) from failure

    def trim(self, partition_id: int, before_offset: int) -> None:
        """Forget the batches that end at or before an offset. A file is rewritten once most of it is trimmed."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return

            partition.first = partition.search(lambda entry: entry.base_offset + entry.count > before_offset)
            if self._disk is None:
                del partition.tail[: partition.first]
                partition.renumber(self._next_cache_id())
            elif partition.first * ENTRY_BYTES >= _REWRITE_BYTES and partition.first * 2 > partition.total:
                with contextlib.suppress(OSError):  # the old file is intact: retry with the next trim
                    copy_bytes = (partition.total - partition.first) * ENTRY_BYTES
                    if 2 * copy_bytes < self._disk.free_bytes(self._directory):  # or it would fill a short disk
                        self._rewrite(self._disk, partition)

    def drop(self, partition_id: int) -> None:
        """Remove the index of a partition, if it has one."""
        with self._lock:
            self._drain()
            self._partitions.pop(partition_id, None)
            if self._disk is None or self._files is None:
                return

            path = self._path(partition_id)
            self._files.forget(path)
            try:
                if self._disk.exists(path):
                    self._disk.remove(path)
            except OSError as failure:
                raise self._failed("remove", failure) from failure

    def sync(self) -> None:
        """Make all entries durable, before a snapshot. Other threads may call other methods meanwhile.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk is full or fails. The snapshot must not be taken then.
        """
        if self._disk is None or self._files is None:
            return

        changed: list[IndexFile] = []
        try:
            with self._lock:
                self._drain()
                changed = [
                    partition for partition in self._partitions.values() if partition.unsynced and partition.total
                ]
                for partition in changed:
                    if partition.suspect:
                        self._rewrite(self._disk, partition)
                    partition.spill()
                    partition.unsynced = False

                self._buffered = 0
                new_files, self._new_files = self._new_files, False

            # The slow syncs run without the lock.
            for partition in changed:
                with self._lock:
                    file = partition.file() if partition.partition_id in self._partitions else None
                if file is not None:
                    file.sync()

            if new_files:
                self._disk.sync_directory(self._directory)
        except OSError as failure:
            for partition in changed:
                partition.unsynced = partition.suspect = True
            self._new_files = True
            raise self._failed("write", failure) from failure

    def restore(self, partition_id: int, end_offset: int, start_offset: int | None = None) -> None:
        """Load an existing file, and drop its entries from `end_offset` on. Replaying the log adds them again.

        `start_offset`, if given, is the first offset that is still needed. Raises IndexDamaged unless the entries reach
        from there to `end_offset`. The caller then calls `drop`, and rebuilds the index from the log.
        """
        if self._disk is None or self._files is None or end_offset == start_offset or end_offset == 0:
            self.drop(partition_id)
            return

        path = self._path(partition_id)
        if not self._disk.exists(path):
            raise IndexDamaged(partition_id, f"{path} is missing")

        with self._lock:
            try:
                partition = IndexFile(partition_id, path, self._files, self._blocks, self._next_cache_id())
                file = self._files.get(path)
                header = file.read_at(0, HEADER_BYTES)
                problem = check_header(header, partition_id, path)
                if problem is not None:
                    raise IndexDamaged(partition_id, f"{path}: {problem}")
                partition.adopt(_count_before(file, partition_id, end_offset))
                self._check_reach(partition, start_offset, end_offset)

                falls = _falls_in(header)
                partition.falls = [fall for fall in falls if fall.offset < end_offset]
                partition.falls_changed = partition.falls != falls
                file.truncate(HEADER_BYTES + partition.stored * ENTRY_BYTES)
            except OSError as failure:
                raise self._failed("open", failure) from failure

            self._partitions[partition_id] = partition

    def look_at(self, files: OpenFiles, partition_id: int, end_offset: int) -> None:
        """Read a file that another process may be using, up to an offset. This is for indexes without a disk.

        Raises OSError or IndexDamaged.
        """
        partition = IndexFile(partition_id, self._path(partition_id), files, self._blocks, self._next_cache_id())
        partition.adopt(_count_before(partition.file(), partition_id, end_offset))
        partition.end_offset = end_offset
        self._partitions[partition_id] = partition

    def close(self) -> None:
        """Close the files; the next replay restores unsynced entries."""
        if self._files is not None:
            self._files.clear()

    def abandon(self, why: OMSRuntimeException) -> None:
        """Close the files and make later calls raise `why`, so that a late thread cannot write to the next owner's."""
        with self._lock:
            self._abandoned = why
            self._partitions = {}
            self.close()

    @staticmethod
    def _check_reach(partition: IndexFile, start_offset: int | None, end_offset: int) -> None:
        """Raise IndexDamaged unless a loaded index covers these offsets. Otherwise record where it ends."""
        if partition.stored == 0:
            raise IndexDamaged(partition.partition_id, f"{partition.path} has no entries before offset {end_offset}")

        last = partition.entry(partition.stored - 1)
        if last.base_offset + last.count != end_offset:
            raise IndexDamaged(partition.partition_id, f"{partition.path} does not reach offset {end_offset}")
        if start_offset is not None and partition.entry(0).base_offset > start_offset:
            raise IndexDamaged(partition.partition_id, f"{partition.path} begins after offset {start_offset}")

        partition.end_offset = end_offset
        partition.last_ms = last.timestamp_ms

    def _create(self, partition_id: int) -> IndexFile:
        path = self._path(partition_id)
        partition = IndexFile(partition_id, path, self._files, self._blocks, self._next_cache_id())
        self._partitions[partition_id] = partition
        self._new_files = True
        return partition

    def _spill(self, partitions: list[IndexFile]) -> None:
        """Write buffered entries. On failure they stay buffered, and `sync` reports it before a snapshot."""
        self._buffered = 0
        with contextlib.suppress(OSError):
            for partition in partitions:
                partition.spill()

    def _rewrite(self, disk: Disk, partition: IndexFile) -> None:
        """Replace the file with one that holds only the live entries."""
        partition.spill()

        temporary = partition.path + ".tmp"
        file = disk.open(temporary, create=True)
        file.truncate(0)
        file.write_at(0, [encode_header(partition.partition_id, partition.falls)])
        end = HEADER_BYTES
        for data in partition.chunks(partition.first):
            file.write_at(end, [data])
            end += len(data)

        file.sync()
        file.close()
        if self._files is not None:
            self._files.forget(partition.path)  # Windows cannot replace an open file
        disk.rename(temporary, partition.path)

        partition.renumber(self._next_cache_id())
        self._new_files = True  # in case this sync fails
        disk.sync_directory(self._directory)

    def _path(self, partition_id: int) -> str:
        return os.path.join(self._directory, f"{partition_id}{SUFFIX}")

    def _next_cache_id(self) -> int:
        self._cache_ids += 1
        return self._cache_ids

    def _failed(self, what: str, failure: OSError) -> OMSRuntimeException:
        return failed(
            f"cannot {what} an index in {self._directory}", failure, next_step="Check the free space and the disk"
        )


def _count_before(file: File, partition_id: int, end_offset: int) -> int:
    """Count the entries that begin before an offset. Invalid ones were never synced and count as later."""
    low, high = 0, (file.size() - HEADER_BYTES) // ENTRY_BYTES
    seed = entry_seed(partition_id)
    while low < high:
        middle = (low + high) // 2
        data = file.read_at(HEADER_BYTES + middle * ENTRY_BYTES, ENTRY_BYTES)
        if entry_is_whole(data, 0, seed) and int.from_bytes(data[:6], "big") < end_offset:
            low = middle + 1
        else:
            high = middle

    return low


class IndexRewrite:
    """A replacement index that compaction builds, in offset order. All but its newest entries are on disk.

    Args:
        partition_id: The partition's id.
        disk: The file system, or None to keep the index in memory.
        path: The path of the index that it will replace.
    """

    def __init__(self, partition_id: int, disk: Disk | None, path: str) -> None:
        self.partition_id = partition_id
        self.total = 0
        self.entries: list[IndexEntry] = []
        """Entries not yet written; all of them without a disk."""
        self._disk = disk
        self._path = path
        self._file: File | None = None
        self._end = HEADER_BYTES
        self._seed = entry_seed(partition_id)

    def add(self, entry: IndexEntry) -> None:
        """Add the next entry. Raises OSError."""
        self.entries.append(entry)
        self.total += 1
        if self._disk is not None and len(self.entries) >= _MAX_REWRITE_BUFFERED:
            self._spill(self._disk)

    def copy(self, data: bytes) -> None:
        """Add whole entries as they are stored. Raises OSError."""
        assert self._disk is not None
        self._write(self._spill(self._disk), data)
        self.total += len(data) // ENTRY_BYTES

    def finish(self, falls: Sequence[Fall]) -> None:
        """Add the old file's falls, sync, and rename over that file. The directory is not synced. Raises OSError."""
        assert self._disk is not None
        file = self._spill(self._disk)
        if falls:
            file.write_at(0, [encode_header(self.partition_id, falls)])
        file.sync()
        file.close()
        self._file = None
        self._disk.rename(self._temporary, self._path)

    def discard(self) -> None:
        """Remove the temporary file."""
        file, self._file = self._file, None
        if file is not None and self._disk is not None:
            with contextlib.suppress(OSError):  # the next one begins with an empty file
                file.close()
                self._disk.remove(self._temporary)

    @property
    def _temporary(self) -> str:
        return self._path + ".new"

    def _spill(self, disk: Disk) -> File:
        if self._file is None:
            self._file = disk.open(self._temporary, create=True)
            self._file.truncate(0)
            self._file.write_at(0, [encode_header(self.partition_id)])
        if self.entries:
            entries, self.entries = self.entries, []
            self._write(self._file, b"".join([encode_entry(entry, self._seed) for entry in entries]))
        return self._file

    def _write(self, file: File, data: bytes) -> None:
        file.write_at(self._end, [data])
        self._end += len(data)
