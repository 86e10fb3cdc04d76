"""The indexes of all partitions: from an offset or a time to the batch in the log.

New entries wait in memory and are written in blocks; reads go through a bounded cache of blocks. Files are read with
positioned reads, not mapped into memory, so that the process does not grow with the backlog.

An index file is a cache of the log, with a CRC per entry:

index/<partition id>.idx, integers big-endian

0         8         10         12      16             24       512
| magic   | version | ~version | zeros | partition id | CRC    |
| OMS-IDX | u16     | u16      | 4     | u64          | u32    |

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
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import NamedTuple

import google_crc32c
import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.storage.cache import BlockCache, OpenFiles
from openmessaging.storage.files import failed
from openmessaging.storage.segment.format import newer_format
from openmessaging.system.disk import Disk, File

FORMAT = 1
HEADER_BYTES = 512
ENTRY_BYTES = 32
BLOCK_ENTRIES = 128
_HEADER = struct.Struct(">8sHH4xQ")
_ENTRY = struct.Struct(">QQQII")
_FIELDS = struct.Struct(">QQQI")
_CRC = struct.Struct(">I")
_MAGIC = b"OMS-IDX\0"
SUFFIX = ".idx"
_BLOCKS = 512
_MAX_BUFFERED = 16_384
_MAX_ADDED = 16_384
_REWRITE_BYTES = 32 << 10
_SUMMED_BLOCKS = 16
_COPY_ENTRIES = 32_768
_BUFFERED = 4_096
_HINTS = 64
_extend = google_crc32c.extend


class IndexEntry(msgspec.Struct, frozen=True, gc=False):
    """A batch's location: `count` messages from `base_offset` on, `size` bytes at `position` of the log."""

    base_offset: int
    count: int
    position: int
    size: int
    timestamp_ms: int


class Size(NamedTuple):
    """The size of a range of a partition."""

    batches: int
    bytes: int


class IndexDamaged(OMSRuntimeException):
    """The index of a partition is missing, incomplete or damaged (1501): build it again from the log."""

    def __init__(self, partition_id: int, reason: str) -> None:
        super().__init__(
            Code.STORAGE_SERVICE_ERROR,
            f"the index of partition {partition_id} cannot be used: {reason}",
            next_step="Open the store again: the index is rebuilt from the log",
        )
        self.partition_id = partition_id


def encode_header(partition_id: int) -> bytes:
    """The first sector of an index file."""
    fields = _HEADER.pack(_MAGIC, FORMAT, FORMAT ^ 0xFFFF, partition_id)
    return (fields + _CRC.pack(google_crc32c.value(fields))).ljust(HEADER_BYTES, b"\0")


def check_header(data: bytes, partition_id: int, path: str) -> str | None:
    """Describe a header's defect; None if it is valid. Raises OMSRuntimeException 1101 for a newer format."""
    if len(data) < HEADER_BYTES:
        return "it is missing or cut short"
    magic, version, complement, _ = _HEADER.unpack_from(data)
    if magic == _MAGIC and version ^ complement == 0xFFFF and version != FORMAT:
        raise newer_format(path, version, FORMAT)
    return None if data[:HEADER_BYTES] == encode_header(partition_id) else "its header is damaged"


def entry_is_whole(data: bytes, at: int, seed: int) -> bool:
    """Whether an encoded entry is complete and its CRC matches."""
    end = at + ENTRY_BYTES
    return len(data) >= end and bool(_extend(seed, data[at : end - 4]) == int.from_bytes(data[end - 4 : end], "big"))


def entry_seed(partition_id: int) -> int:
    """The CRC seed of a partition's entries."""
    return int(google_crc32c.value(partition_id.to_bytes(8, "big")))


def encode_entry(entry: IndexEntry, seed: int) -> bytes:
    """The bytes of an entry, its CRC included."""
    fields = _FIELDS.pack(
        entry.base_offset << 16 | entry.timestamp_ms >> 32,
        entry.position,
        (entry.timestamp_ms & 0xFFFFFFFF) << 32 | entry.count,
        entry.size,
    )
    return fields + _CRC.pack(_extend(seed, fields))


class IndexFile:
    """A partition's entries: numbered from 0, the first `stored` in the file, the rest in memory."""

    __slots__ = (
        "_blocks",
        "_cache_id",
        "_files",
        "_hints",
        "_seed",
        "_sums",
        "_window",
        "end_offset",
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
        self._window = (0, b"")
        self._sums = array("Q", [0])
        """The bytes of the batches before each block of entries, as far as they were added up."""

    def file(self) -> File:
        """The open file, created if missing. Raises OSError."""
        assert self._files is not None
        return self._files.get(self.path)

    def spill(self) -> None:
        """Write the entries in memory to the file, not durable. Raises OSError; nothing is lost then."""
        if not self.tail:
            return
        data = b"".join([encode_entry(entry, self._seed) for entry in self.tail])
        file = self.file()
        if self.stored == 0:  # overwrite any stale file
            file.truncate(0)
            file.write_at(0, [encode_header(self.partition_id), data])
        else:
            file.write_at(HEADER_BYTES + self.stored * ENTRY_BYTES, [data])
        self.stored = self.total
        self.tail = []
        self.unsynced = True

    def entry(self, number: int) -> IndexEntry:
        """An entry by number. Raises IndexDamaged if it is corrupt."""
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
        """The bytes of the file from an entry to the last. Raises IndexDamaged."""
        return (self._read(number, _COPY_ENTRIES) for number in range(first, self.stored, _COPY_ENTRIES))

    def _read(self, number: int, most: int) -> bytes:
        size = min(self.stored - number, most) * ENTRY_BYTES
        try:
            data = self.file().read_at(HEADER_BYTES + number * ENTRY_BYTES, size)
        except OSError as failure:
            reason = f"cannot read {self.path}: {failure.strerror or failure}"
            raise IndexDamaged(self.partition_id, reason) from failure
        if len(data) < size:
            raise IndexDamaged(self.partition_id, f"{self.path} is cut short after entry {number}")
        return data

    def from_offset(self, offset: int) -> IndexEntry | None:
        """The first batch that ends after an offset, or None.

        Each lookup leaves a hint for the next batch, so sequential readers need no search.
        """
        number = self.number_from(offset)
        return self.recent if number < self.total else None

    def number_from(self, offset: int) -> int:
        """The number of that batch, which becomes `recent`; `total` if there is none."""
        if offset >= self.end_offset:
            return self.total
        hints = self._hints
        number = hints.get(offset, -1)
        if number < self.first or number >= self.total:
            number = self.search(lambda entry: entry.base_offset + entry.count > offset)
            if number >= self.total:
                return number
        entry = self.recent = self.entry(number)
        if len(hints) >= _HINTS:
            del hints[next(iter(hints))]
        hints[entry.base_offset + entry.count] = number + 1
        return number

    def add_up(self) -> bool:
        """Add up the sizes in some more blocks; return whether complete ones are left."""
        sums, blocks = self._sums, self.total // BLOCK_ENTRIES
        for block in range(len(sums) - 1, blocks)[:_SUMMED_BLOCKS]:
            sums.append(sums[-1] + sum(self._sizes(block, BLOCK_ENTRIES)))
        return len(sums) <= blocks

    def bytes_before(self, number: int) -> int:
        """The bytes of the batches before an entry."""
        while self.add_up():
            pass
        block, count = divmod(number, BLOCK_ENTRIES)
        return self._sums[block] + sum(self._sizes(block, count))

    def at_byte(self, first: int, byte: int) -> int:
        """The number of the batch with a byte, counted from an entry's batch; `total` if there is none."""
        byte += self.bytes_before(first)
        block = bisect_right(self._sums, byte) - 1
        ends = list(accumulate(self._sizes(block, BLOCK_ENTRIES)))
        return block * BLOCK_ENTRIES + bisect_right(ends, byte - self._sums[block])

    def _sizes(self, block: int, count: int) -> list[int]:
        first = block * BLOCK_ENTRIES
        return [self.entry(number).size for number in range(first, min(first + count, self.total))]

    def search(self, holds: Callable[[IndexEntry], bool]) -> int:
        """Binary search for the first entry that satisfies a monotonic predicate; `total` if none does."""
        low, high = self.first, self.total
        while low < high:
            middle = (low + high) // 2
            if holds(self.entry(middle)):
                high = middle
            else:
                low = middle + 1
        return low

    def relocate(self, base_offset: int, position: int) -> bool:
        """Update a batch's position; False if it is not indexed. Raises OSError."""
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
    """One index per partition, by its id. Any thread may call.

    A partition that was not restored starts empty, whatever a file of that name held. After a failed write the entries
    stay in memory and are written with the next ones.

    Args:
        disk: the file system, None to keep everything in memory.
        directory: the directory of the files.
    """

    def __init__(self, disk: Disk | None, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._lock = threading.RLock()
        self._partitions: dict[int, IndexFile] = {}
        self._files = OpenFiles(disk, 128, writable=True) if disk is not None else None
        self._blocks = BlockCache(_BLOCKS)
        self._buffered = 0
        self._added: deque[tuple[int, int, int, int, int, int]] = deque()
        self._cache_ids = 0
        self._abandoned: OMSRuntimeException | None = None
        self._new_files = True
        """Whether the directory needs a sync; initially true, to cover files of an earlier process."""
        if disk is not None:
            try:
                disk.make_directory(directory)
            except OSError as failure:
                raise self._failed("create", failure) from failure

    def add(self, partition_id: int, base_offset: int, count: int, position: int, size: int, timestamp_ms: int) -> None:
        """Add a partition's next batch. A timestamp below the previous one is raised to it.

        Raises IndexDamaged if `base_offset` is below the index's end.
        """
        added = self._added
        added.append((partition_id, base_offset, count, position, size, timestamp_ms))
        if len(added) >= _MAX_ADDED:
            self.drain()

    def drain(self) -> None:
        """Process the entries queued by `add`. Maintenance calls this so that senders need not."""
        with self._lock:
            self._drain()

    def _drain(self) -> None:
        """Move queued entries to their partitions; every read does this first. A send thus only pays for a deque
        append."""
        if self._abandoned is not None:
            raise self._abandoned.with_traceback(None)
        added = self._added
        for _ in range(len(added)):  # one by one, and no more than these: another thread may continue appending
            partition_id, base_offset, count, position, size, timestamp_ms = added[0]
            partition = self._partitions.get(partition_id) or self._create(partition_id)
            if base_offset < partition.end_offset:
                added.popleft()
                raise IndexDamaged(partition_id, f"offset {base_offset} was added after {partition.end_offset}")
            last_ms = max(timestamp_ms, partition.last_ms)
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

    def find(self, partition_id: int, offset: int) -> IndexEntry | None:
        """The batch that holds an offset, None when none does. Raises IndexDamaged."""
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
        """The first batch that holds or follows an offset, None when none does. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            return partition.from_offset(offset) if partition is not None else None

    def before(self, partition_id: int, offset: int) -> IndexEntry | None:
        """The last batch that begins before an offset, None when none does. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None
            number = partition.search(lambda entry: entry.base_offset >= offset) - 1
            return partition.entry(number) if number >= partition.first else None

    def end_before(self, partition_id: int, position: int) -> int:
        """The offset after the last batch that is stored before a position of the log; 0 if there is none.

        Copies are out of order, so this searches from the end, and may pass over a few batches between them.
        """
        with self._lock:
            self._drain()
            if (partition := self._partitions.get(partition_id)) is None:
                return 0
            end = partition.total
            while end - BLOCK_ENTRIES > partition.first and partition.entry(end - BLOCK_ENTRIES).position >= position:
                end -= BLOCK_ENTRIES
            entries = map(partition.entry, reversed(range(partition.first, end)))
            return next((each.base_offset + each.count for each in entries if each.position < position), 0)

    def add_up(self, partition_id: int) -> bool:
        """Do a little of the reading that the first `size` of a long index needs; return whether more is left."""
        with self._lock:
            self._drain()
            return (partition := self._partitions.get(partition_id)) is not None and partition.add_up()

    def size(self, partition_id: int, start: int, end: int) -> Size:
        """The size of the batches that end after one offset, and not after another. Raises IndexDamaged."""
        while start < end and self.add_up(partition_id):  # others get the lock in between
            pass
        with self._lock:
            if start >= end or (partition := self._partitions.get(partition_id)) is None:
                return Size(0, 0)
            first, last = partition.number_from(start), partition.number_from(end)
            return Size(last - first, partition.bytes_before(last) - partition.bytes_before(first))

    def at_byte(self, partition_id: int, start: int, byte: int) -> IndexEntry | None:
        """The batch with a byte, counted from the batch that holds or follows an offset. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            if (partition := self._partitions.get(partition_id)) is None:
                return None
            number = partition.at_byte(partition.number_from(start), byte)
            return partition.entry(number) if number < partition.total else None

    def rewrite(self, partition_id: int) -> IndexRewrite:
        """A new index for the beginning of a partition, to be filled and put in place by `replace`."""
        return IndexRewrite(partition_id, self._disk, self._path(partition_id))

    def replace(self, new: IndexRewrite, from_offset: int) -> None:
        """Replace a partition's entries below `from_offset`, a batch boundary, with a new index.

        Raises OMSRuntimeException 1501 and keeps the old index.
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
                    new.finish()
                    self._new_files = True
            except OSError as failure:
                new.discard()
                raise self._failed("write", failure) from failure
            partition.first, partition.total = 0, new.total if self._disk is not None else len(partition.tail)
            partition.stored = partition.total if self._disk is not None else 0
            partition.recent = IndexEntry(0, 0, 0, 0, 0)
            partition.renumber(self._next_cache_id())

    def find_time(self, partition_id: int, timestamp_ms: int) -> IndexEntry | None:
        """The first batch stored at or after a time, None when all are older. Raises IndexDamaged."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            if partition is None:
                return None
            number = partition.search(lambda entry: entry.timestamp_ms >= timestamp_ms)
            return partition.entry(number) if number < partition.total else None

    def relocate(self, partition_id: int, base_offset: int, position: int) -> bool:
        """Note that a batch was copied to another position; False when the index does not have it."""
        with self._lock:
            self._drain()
            partition = self._partitions.get(partition_id)
            try:
                return partition is not None and partition.relocate(base_offset, position)
            except OSError as failure:
                raise self._failed("write", failure) from failure

    def trim(self, partition_id: int, before_offset: int) -> None:
        """Forget the batches that end at or before an offset. A file whose larger part is dead is rewritten."""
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
        """Remove the index of a partition; no error when there is none."""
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
        """Make all entries durable: before a snapshot. Others may call meanwhile.

        Raises OMSRuntimeException 1501 when the disk is full or fails; the snapshot must not be taken then.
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
        """Load an existing file and drop its entries from `end_offset` on; replaying the log adds them again.

        `start_offset`, when given, is the first offset that is still needed; the entries must reach from there to the
        end. Raises IndexDamaged when they do not: rebuild the index from the log, beginning with `drop`.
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
                problem = check_header(file.read_at(0, HEADER_BYTES), partition_id, path)
                if problem is not None:
                    raise IndexDamaged(partition_id, f"{path}: {problem}")
                partition.adopt(_count_before(file, partition_id, end_offset))
                self._check_reach(partition, start_offset, end_offset)
                file.truncate(HEADER_BYTES + partition.stored * ENTRY_BYTES)
            except OSError as failure:
                raise self._failed("open", failure) from failure
            self._partitions[partition_id] = partition

    def look_at(self, files: OpenFiles, partition_id: int, end_offset: int) -> None:
        """Let indexes without a disk read a file that may be in use, up to an offset. Raises OSError, IndexDamaged."""
        partition = IndexFile(partition_id, self._path(partition_id), files, self._blocks, self._next_cache_id())
        partition.adopt(_count_before(partition.file(), partition_id, end_offset))
        partition.end_offset = end_offset
        self._partitions[partition_id] = partition

    def close(self) -> None:
        """Close the files; the next replay restores unsynced entries."""
        if self._files is not None:
            self._files.clear()

    def abandon(self, why: OMSRuntimeException) -> None:
        """Close the files and make later calls raise `why`, so that a late thread cannot write to a successor's."""
        with self._lock:
            self._abandoned = why
            self._partitions = {}
            self.close()

    @staticmethod
    def _check_reach(partition: IndexFile, start_offset: int | None, end_offset: int) -> None:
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
        file.write_at(0, [encode_header(partition.partition_id)])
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
    """A replacement index built by compaction: entries in offset order, on disk except the last few thousand.

    Args:
        partition_id: the partition.
        disk: the location, None to keep it in memory.
        path: of the index that it shall replace.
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
        if self._disk is not None and len(self.entries) >= _BUFFERED:
            self._spill(self._disk)

    def copy(self, data: bytes) -> None:
        """Add whole entries as they are stored. Raises OSError."""
        assert self._disk is not None
        self._write(self._spill(self._disk), data)
        self.total += len(data) // ENTRY_BYTES

    def finish(self) -> None:
        """Sync and rename over the old file; the directory is not synced. Raises OSError."""
        assert self._disk is not None
        file = self._spill(self._disk)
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
