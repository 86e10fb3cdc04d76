"""The log on disk: one endless sequence of entries, in preallocated segment files. It implements OMOI.

A write has two steps. `append` *stages* an entry: it fixes the index and position, and keeps the bytes in memory.
`flush` then writes and syncs all staged entries at once. Reads see staged entries too. A background thread calls
`prepare`, which preallocates the next segment file (the *spare*).

Two conditions restrict writing. On a nearly full disk, the last free bytes (the *headroom*) are kept for `reserved`
entries such as acks, which free space. After a failed write or sync the log is *poisoned*: it is read-only until it is
opened again.

See `segment/format.py` for the bytes, `recovery.py` for opening, and `docs/design/storage.md` for the reasons.
"""

from __future__ import annotations

import errno
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from itertools import pairwise

import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.storage.batch import new_entries, whole_entries
from openmessaging.storage.cache import BLOCK_BYTES, TAIL_BYTES, BlockCache, OpenFiles
from openmessaging.storage.files import failed
from openmessaging.storage.headroom import LEAST_SEGMENTS, HeadroomPlan
from openmessaging.storage.interface import AppendHook, AppendResult, EntryBatch, EntryKind, SegmentInfo, StoredEntry
from openmessaging.storage.recovery import CleanMark, Opened, finish_truncation, open_log, save_history, write_clean
from openmessaging.storage.segment.format import (
    DATA,
    ENTRY_HEADER_BYTES,
    ENTRY_MAGIC,
    ENTRY_REST,
    KIND,
    KIND_AT,
    LAG_UNKNOWN,
    PADS,
    REPLICATED_FORMAT,
    SEGMENT_HEADER_BYTES,
    TAIL_AT,
    body_in,
    crc_extend,
    damaged,
    decode_entry_header,
    encode_head,
    encode_tail,
    hooked_body,
    occupied,
    outside,
    too_large,
)
from openmessaging.storage.segment.reader import POINT_BYTES, POINT_ENTRIES, Points, hop, walk
from openmessaging.storage.segment.writer import (
    FIRST_SEGMENT_BYTES,
    NO_SPACE,
    Segment,
    Spare,
    capacity_for,
    new_segment,
    usable_bytes,
)
from openmessaging.system.disk import Disk
from openmessaging.system.interrupts import run_uninterrupted

JOIN_BYTES = 8 * 1024
"""Entries up to this size are staged as one piece; the parts of larger ones are kept apart and never copied."""

FAST_BYTES = 16 * 1024
"""The largest entry that `broker/fast_path.py` may stage."""

WRITE_BACK_BYTES = 4 << 20
"""Unsynced bytes after which `on_backlog` is called."""

BOUNDARIES = 4096
"""The most ends of batches whose positions are remembered."""

_pack_rest = ENTRY_REST.pack
_NO_SPACE_STEP = "Free space or let consumers catch up; reading and acknowledging still work"


class Group(msgspec.Struct, eq=False):
    """Staged buffers that belong to one segment, each with its position."""

    segment: Segment
    buffers: list[bytes] = []
    positions: list[int] = []


class SegmentList:
    """The segments in order. A list is never changed, only replaced, so that readers need no lock."""

    __slots__ = ("all", "indexes", "largest", "positions")

    def __init__(self, segments: list[Segment]) -> None:
        self.all = segments
        self.positions = [segment.base_position for segment in segments]
        self.indexes = [segment.base_index for segment in segments]
        self.largest = max(segment.capacity for segment in segments)

    def at_position(self, position: int) -> int:
        """Return the number of the segment that holds a position, or -1 if it was dropped."""
        return bisect_right(self.positions, position) - 1

    def at_index(self, index: int) -> int:
        """Return the number of the segment that holds an entry, or -1 if it was dropped."""
        return bisect_right(self.indexes, index) - 1


class Log:
    """An append-only log in a directory, which implements `Storage` and `LocalLog`.

    Take the directory's `StoreLock`, and then call `Log.open`.

    ```python
    log = Log.open(SystemDisk(), "journal", zero_fill=False)
    log.append([b"first"])
    log.flush()
    ```
    """

    def __init__(self, disk: Disk, opened: Opened, *, segment_bytes: int, zero_fill: bool, salt: int) -> None:
        self.disk = disk
        self.root = opened.root
        self._directory = opened.directory
        self.segment_bytes = segment_bytes
        self._least_capacity = min(FIRST_SEGMENT_BYTES, segment_bytes)
        self._zero_fill = zero_fill
        self.salt = salt
        self.recovery = opened.recovery
        """The result of recovery at opening."""

        # The end of the log
        self._lock = threading.Lock()
        self._list = SegmentList(opened.segments)
        self._next_index = opened.next_index
        self._position = opened.end_position
        """The position after the last staged entry."""
        self._last_position = opened.last_position
        """The position of the last staged entry."""
        self._written = opened.end_position
        """The position up to which the files have been written."""
        self._durable = opened.next_index - 1
        self.history = self._saved_history = opened.history
        self.term = opened.history.term_at(opened.next_index - 1)

        # Staging and flushing
        self._staged: list[Group] = []
        self._flushing: list[Group] = []
        self.fast_end = -1
        """The position below which `broker/fast_path.py` may stage and write an entry by itself. It is -1 unless all
        that is staged is in `_group` and continues the open file."""
        self._unsynced = False
        self._backlog = 0
        """Bytes written without a sync since `on_backlog` was called."""
        self.on_backlog: Callable[[], None] = lambda: None
        self._syncing = threading.Lock()
        """Serializes syncs, because the OS reports a lost write to only one caller."""
        self._poison: str | None = None
        """Why the log is read-only, after a failed write or sync."""
        self._closed = False

        # Reading
        self._files = OpenFiles(disk)
        self._blocks = BlockCache()
        self._recent: tuple[int, int, bytes] = (0, 0, b"")
        """The last block read: start, end and bytes."""
        self._newest = self._recent
        """Likewise the last entry written (only the tail of a large one), which waiting consumers read next."""
        self._boundaries: dict[int, int] = {}
        """Positions by index where recent batches ended. The next range starts there, and needs no search."""
        self._loading_points = threading.Lock()

        # Disk space
        self._spare: Spare | None = None
        self._spares_made = 0
        self._unpublished: dict[Segment, tuple[Spare, bytes]] = {}
        """The new segments that have no file under their own name yet, each with its spare and its header."""
        self._keeps_headroom = False
        self.headroom_plan = HeadroomPlan()
        self.headroom = 0
        """The free bytes that ordinary entries must leave, as of the last check of the disk."""
        self.is_short = False
        """Whether the disk has little or no free space apart from the headroom."""
        self.is_crowded = False
        """Whether less than a quarter of the log's space is free, apart from the headroom."""
        self.in_headroom = False
        """Whether the newest segment has taken from the headroom. It is then for `reserved` entries only."""

        # Entries are staged for `_active`. The open file is that of `_writing`, which catches up in `flush`.
        self._active = self._writing = opened.segments[-1]
        self._file = opened.file
        self._activate(self._active)
        if self._active.version >= REPLICATED_FORMAT:
            # Now, rather than while the cluster waits for this node. Damage is reported to the entry's reader.
            with suppress(OMSRuntimeException):
                self._load_points(self._active, self._position)

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: str,
        *,
        zero_fill: bool,
        segment_bytes: int = 64 << 20,
        scan_from: int = 0,
        salt: int = 0,
    ) -> Log:
        """Open the log in a directory, or create it. The caller must hold the directory's `StoreLock`.

        Args:
            disk: The file system, usually `SystemDisk()`.
            directory: The store's directory. The segment files are in its subdirectory `log/`.
            zero_fill: Whether to fill new segments with zeros in advance, which makes small syncs faster. Otherwise
                their space is only reserved.
            segment_bytes: The size in bytes that segments grow to. The first one has at most 4 MiB. Default: 64 MiB.
            scan_from: The index from which entries are read and checked after a crash, usually the one after the newest
                snapshot. Default: 0.
            salt: 64 random bits for new segments. They keep a message body from being mistaken for an entry during
                recovery. Default: 0.

        Raises:
            OMSUnsupportException: A newer release wrote the log.
            OMSRuntimeException: The log is damaged (`ErrorKind.DAMAGED`), or the directory cannot be written
                (`Code.STORAGE_SERVICE_ERROR`).
        """
        opened = open_log(
            disk, directory, segment_bytes=segment_bytes, zero_fill=zero_fill, from_index=scan_from, salt=salt
        )
        return cls(disk, opened, segment_bytes=segment_bytes, zero_fill=zero_fill, salt=salt)

    # Writing

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Stage one entry, and return its index and position. See `Storage.append` for arguments and errors."""
        size = ENTRY_HEADER_BYTES + sum(map(len, parts))
        padded_size = (size + 8) & ~7
        if self._position + padded_size > self._soft_end:
            self._make_room(size, self._active.version, reserved=reserved)
        if hook is not None:
            parts = [hooked_body(hook, parts, self.term, self._next_index, self._position)]

        pad = PADS[padded_size - size]
        try:
            with self._lock:
                position, index = self._position, self._next_index
                lag = index - 1 - self._durable
                head = _pack_rest(
                    size,
                    ENTRY_MAGIC,
                    ((size ^ (size >> 16)) & 0xFFFF) ^ 0xFFFF,
                    KIND | (lag if lag < LAG_UNKNOWN else LAG_UNKNOWN),
                    index,
                    self.term,
                )

                group = self._group
                group.positions.append(position)
                if size <= JOIN_BYTES:
                    data = b"".join((head, *parts, pad))
                    group.buffers.append(crc_extend(self._seed, data).to_bytes(4, "big") + data)
                else:
                    self._stage_large(group, head, parts, pad)

                points = self._active_points
                if index >= points.next_index or position >= points.next_position:
                    points.add(index, position)

                self._next_index = index + 1
                self._last_position = position
                self._position = position + padded_size
        except BaseException:  # Ctrl-C, for example
            self._unstage()
            raise

        return AppendResult(self.term, index, position, size, position + ENTRY_HEADER_BYTES)

    def _stage_large(self, group: Group, head: bytes, parts: Sequence[bytes], pad: bytes) -> None:
        """Stage the parts of a large entry as separate buffers, without copying them."""
        pieces = [head, *parts, pad]
        crc = self._seed
        for piece in pieces:
            crc = crc_extend(crc, piece)
        pieces[0] = crc.to_bytes(4, "big") + head

        position = group.positions.pop()
        for piece in pieces:
            if piece:
                group.positions.append(position)
                group.buffers.append(piece)
                position += len(piece)

    def _unstage(self) -> None:
        """Discard a partly staged entry after an interruption. A complete one stays."""
        with self._lock:
            group = self._group
            while group.positions and group.positions[-1] >= self._position:
                group.positions.pop()
            del group.buffers[len(group.positions) :]

    def require_format(self, version: int) -> None:
        """Put all further entries into segments of at least this format version.

        Raises:
            OMSRuntimeException: No new segment can be created (`Code.STORAGE_SERVICE_ERROR`).
        """
        if self._active.version < version:
            self.history = copy(self.history)  # so that the next flush writes its file, which format 1 lacks
            self._make_room(ENTRY_HEADER_BYTES, version, reserved=False)

    def append_control(self, kind: EntryKind, term: int, body: bytes = b"") -> AppendResult:
        """Stage a control entry. See `LocalLog.append_control`."""
        index = self._next_index
        position = self._position
        size = ENTRY_HEADER_BYTES + len(body)
        self._stage(size, kind, term, encode_tail(index, term, body))
        return AppendResult(term, index, position, size, position + ENTRY_HEADER_BYTES)

    def append_batch(self, batch: EntryBatch) -> None:
        """Stage entries that were read from another log. See `LocalLog.append_batch`."""
        for size, kind, term, tail in new_entries(batch, self._next_index, self._position):
            self._stage(size, kind, term, tail)
        self._remember(self._next_index, self._position)

    def _stage(self, size: int, kind: int, term: int, tail: bytes) -> None:
        """Stage an entry of any kind and term. The head is encoded here, because its lag describes this log's syncs."""
        index, position = self._next_index, self._position
        end = position + TAIL_AT + len(tail)
        history = self.history
        version = self._active.version
        if kind != DATA or term != self.term:
            history = history.with_entry(index, kind, term, body_in(tail, size))
            version = max(version, REPLICATED_FORMAT)
        if end > self._soft_end or version != self._active.version:
            self._make_room(size, version, reserved=True)

        head = encode_head(self._seed, size, kind, index - 1 - self._durable, tail)
        try:
            with self._lock:
                group = self._group
                group.positions += (position, position + TAIL_AT)
                group.buffers += (head, tail)
                points = self._active_points
                if index >= points.next_index or position >= points.next_position:
                    points.add(index, position)

                self.history, self.term = history, term
                self.fast_end = -1
                self._next_index = index + 1
                self._last_position = position
                self._position = end
        except BaseException:
            self._unstage()
            raise

    def truncate_after(self, index: int) -> None:
        """Delete the entries after an index. See `LocalLog.truncate_after`."""
        self._check_writable()
        last = self.flush()
        if index >= last:
            return

        end = self.position_of(index + 1)
        last_position = self.position_of(index) if index >= self.min_index() else end
        run_uninterrupted(partial(self._truncate, index, last_position, end))

    def _truncate(self, index: int, last_position: int, end: int) -> None:
        history = self.history.up_to(index)
        with self._syncing, self._loading_points:
            try:
                save_history(self.disk, self.root, history, truncate_at=end)  # from here on a crash cannot undo it
                with self._lock:
                    self._forget_after(index, end)
                    self.history = self._saved_history = history
                    self.term = history.term_at(index)
                    self._durable = index
                    self._last_position = last_position
                    self._writing = self._list.all[-1]
                    self._activate(self._writing)

                self._file.close()
                finish_truncation(self.disk, self.root, history, end)
                self._file = self.disk.open(self._writing.path)
                self._file.allocate(self._writing.capacity)  # a leader is waiting, so it is not filled with zeros
                self._file.sync()
            except OSError as failure:
                self._fail(failure)
                raise self._poisoned() from failure

    def flush(self, *, sync: bool = True) -> int:
        """Write the staged entries, and return the index of the last one. See `Storage.flush`.

        After an interruption such as Ctrl-C, the next flush repeats the write.
        """
        if self._poison is not None:
            raise self._poisoned()

        try:
            # Take the staged entries. Other threads can stage more during the write.
            with self._lock:
                groups = self._unflushed() if self._flushing else self._staged
                group = Group(self._active)
                last = self._next_index - 1
                end = self._position
                self._group = group
                self._staged = [group]
                self._flushing = groups
                self.fast_end = -1

            history = self.history
            if history is not self._saved_history:
                save_history(self.disk, self.root, history)
                self._saved_history = history

            # There is one group per segment. A full segment is synced when the next one is published.
            if len(groups) > 1:
                for group, following in pairwise(groups):
                    if group.buffers:
                        self._write(group, following.segment.base_position, durable=False)
            if groups[-1].buffers:
                self._write(groups[-1], end, durable=sync)

            if sync and self._unsynced:
                with self._syncing:
                    self._sync_written()
        except OSError as failure:  # the file may lack a part of what is staged after this
            self._fail(failure)
            raise self._poisoned() from failure

        with self._lock:
            self._written = end
            self._flushing = []
            if sync:
                self._durable = last
            if self._active is self._writing and self.history is history:
                self.fast_end = self._soft_end - FAST_BYTES
        return last

    def _unflushed(self) -> list[Group]:
        """Return the buffers of an interrupted flush and those staged since, in one group per segment."""
        groups: list[Group] = []
        for group in [*self._flushing, *self._staged]:
            if group.segment.base_position < self._writing.base_position:
                continue  # it was written: the next segment has begun
            if groups and groups[-1].segment is group.segment:
                last = groups.pop()
                group = Group(group.segment, last.buffers + group.buffers, last.positions + group.positions)
            groups.append(group)

        return groups

    def write_back(self) -> None:
        """Sync the written data, to shorten the next flush. See `Storage.write_back`."""
        with self._syncing:
            if self._unsynced and self._poison is None and not self._closed:
                try:
                    self._file.sync()
                except OSError as failure:
                    self._fail(failure)
                    raise self._poisoned() from failure

    def _sync_written(self) -> None:
        if self._poison is not None:
            raise self._poisoned()
        self._file.sync()
        self._unsynced = False
        self._backlog = 0

    def _fail(self, failure: OSError) -> None:
        """Poison the log: the outcome of the last write is unknown."""
        if self._poison is None:
            self._poison = f"{failure.strerror or failure} while writing {self._writing.path}"
        self._soft_end = self.fast_end = -1

    def _write(self, group: Group, stop: int, *, durable: bool) -> None:
        """Write a group's buffers, which end at the position `stop`, to its segment."""
        segment = group.segment
        buffers = group.buffers
        size = len(buffers[0]) if len(buffers) == 1 else sum(map(len, buffers))
        if group.positions[0] + size != stop:
            raise OSError(errno.EIO, "the staged entries do not have the expected size")
        if segment is not self._writing:
            run_uninterrupted(partial(self._publish, segment))

        file_offset = group.positions[0] - segment.base_position + SEGMENT_HEADER_BYTES
        if durable and not self._unsynced:
            self._file.write_durable(file_offset, group.buffers)  # one system call instead of two
        else:
            self._file.write_at(file_offset, group.buffers)
            self._note_unsynced(size)

        self._newest = (group.positions[-1], stop, buffers[-1])

    def _note_unsynced(self, size: int) -> None:
        self._unsynced = True
        self._backlog += size
        if self._backlog >= WRITE_BACK_BYTES:
            self._backlog = 0
            self.on_backlog()

    def _publish(self, segment: Segment) -> None:
        """Switch to a new segment, syncing the previous one first so that only the last can be torn."""
        previous = self._writing
        with self._syncing:
            if previous.base_position < segment.base_position:  # before the sync, or a power cut takes the space back
                self._file.truncate(segment.base_position - previous.base_position + SEGMENT_HEADER_BYTES)
            self._sync_written()
            self._file.close()
            self._files.forget(segment.path)
            spare, header = self._unpublished[segment]
            self._file = spare.publish(segment, header)
            self._writing = segment

        with self._lock:
            del self._unpublished[segment]

    def _check_writable(self) -> None:
        if self._closed:
            raise error(Code.STORAGE_SERVICE_ERROR, f"the log in {self._directory} is closed", kind=ErrorKind.CLOSED)
        if self._poison is not None:
            raise self._poisoned()

    def _make_room(self, size: int, version: int, *, reserved: bool) -> None:
        """Find space for an entry in a segment of format `version`, a new one if necessary, or raise."""
        self._check_writable()
        if size - ENTRY_HEADER_BYTES > MAX_ENTRY_BYTES:
            raise too_large(size - ENTRY_HEADER_BYTES, MAX_ENTRY_BYTES)

        padded_size = (size + 8) & ~7
        try:
            if self.in_headroom and not reserved:
                self._leave_headroom()
            if version != self._active.version or self._position + padded_size > self._active.soft_end:
                run_uninterrupted(partial(self._find_room, padded_size, version, reserved))
        except OSError as failure:
            # The end of each segment is kept for reserved entries, in case no new segment can be created.
            if reserved and version == self._active.version and self._position + padded_size <= self._active.hard_end:
                return
            if failure.errno in NO_SPACE:
                kept = f" (the last {self.headroom:,} bytes are kept for freeing space)" if self.headroom else ""
                raise error(
                    Code.STORAGE_SERVICE_ERROR,
                    f"the disk of {self._directory} is full{kept}",
                    next_step=_NO_SPACE_STEP,
                    kind=ErrorKind.DISK_FULL,
                ) from failure
            step = "Check the disk and the directory's permissions"
            raise failed(f"cannot create a segment in {self._directory}", failure, next_step=step) from failure

    def _leave_headroom(self) -> None:
        """Accept ordinary entries again. Raises OSError unless space has been freed."""
        self.update_headroom()
        if self.in_headroom:
            raise OSError(errno.ENOSPC, "the rest of the disk is kept for freeing space")

    def _find_room(self, padded_size: int, version: int, reserved: bool) -> None:
        """Start a new segment. For a `reserved` entry, it may take space from the headroom."""
        headroom = self._measure_headroom()
        try:
            self._roll(padded_size, version, headroom)
        except OSError as failure:
            if not (reserved and headroom and failure.errno in NO_SPACE):
                raise
            self._roll(padded_size, version, 0)
            self._set_in_headroom(True)

    def keep_headroom(self, more: int = 0) -> None:
        """Call `update_headroom`, with `more` bytes added for the largest compaction to come."""
        self.headroom_plan.pass_bytes = more
        self.update_headroom()

    def update_headroom(self) -> None:
        """Measure the free space, and from now on keep the room in `headroom_plan` for `reserved` entries."""
        self._keeps_headroom = True
        with suppress(OSError):
            self._set_in_headroom(self.disk.free_bytes(self._directory) < self._measure_headroom())

    def _measure_headroom(self) -> int:
        """Update `headroom`, its plan, `is_short` and `is_crowded` from the free space. Return the headroom."""
        if not self._keeps_headroom:
            return 0

        segments = self._list.all
        free = self.disk.free_bytes(self._directory)
        space = free + self._position - self.min_position()
        largest = max(self._list.largest, min(self.segment_bytes, space // LEAST_SEGMENTS))
        wanted = self.headroom_plan.measure(space, largest, self._least_capacity)

        self.headroom = wanted if len(segments) > 1 else 0
        self.is_short = free < self.headroom + 2 * self._least_capacity
        self.is_crowded = free < self.headroom + space // 4
        return self.headroom

    def _set_in_headroom(self, inside: bool) -> None:
        with self._lock:
            if inside == self.in_headroom:
                return

            is_writable = self._poison is None and not self._closed
            self._soft_end = self._active.soft_end if is_writable and not inside else -1
            self.fast_end = -1
            self.in_headroom = inside

    def can_grow(self) -> bool:
        """Return whether the disk has room for another segment, if only in the headroom."""
        return usable_bytes(self.free_bytes(), self._least_capacity, self._spare) > 0

    def room(self) -> int:
        """Estimate how many more bytes can be appended, with the headroom but without the last segment's reserve."""
        in_new_segments = usable_bytes(self.free_bytes(), self._least_capacity, self._spare)
        return max(self._active.soft_end - self._position, 0) + in_new_segments

    def unused_bytes(self) -> int:
        """Return the free space of the disk, plus the bytes that the log has allocated but not written yet."""
        spare = self._spare
        return self.free_bytes() + self._active.hard_end - self._position + (spare.capacity if spare else 0)

    def free_bytes(self) -> int:
        """Return the free space of the disk in bytes, or 0 if it cannot be measured."""
        try:
            return self.disk.free_bytes(self._directory)
        except OSError:
            return 0

    def _roll(self, padded_size: int, version: int, headroom: int) -> None:
        """Direct further entries to a new segment; `flush` publishes it."""
        least_capacity = capacity_for(padded_size, self._least_capacity)
        with self._lock:
            spare, self._spare = self._spare, None

        if spare is not None and spare.capacity < least_capacity:
            spare.discard()
            spare = None
        if spare is None:  # senders are waiting: zero-filling would cost more than the slower syncs
            spare = self._make_spare(least_capacity, headroom, zero_fill=False)

        segment, header = new_segment(
            self._directory, self._next_index, self._position, spare.capacity, self.salt, version
        )
        with self._lock:
            segments = self._list.all
            if segments[-1].base_position == segment.base_position:  # empty, and unfit for the entry: replaced
                segments = segments[:-1]
            self._unpublished[segment] = (spare, header)
            self._list = SegmentList([*segments, segment])
            self._activate(segment)

        self.on_backlog()

    def _activate(self, segment: Segment) -> None:
        """Make a segment the one that new entries are staged for."""
        self._active = segment
        self._soft_end = segment.soft_end if self._poison is None and not self.in_headroom else -1
        self.fast_end = -1
        self._seed = segment.seed
        self._active_points = segment.points
        self._group = Group(segment)
        self._staged.append(self._group)

    def prepare(self, *, zero_fill: bool = True) -> bool:
        """Preallocate the next segment, and return whether one is ready.

        This may block on the disk, so call it from a background thread. It raises nothing: if it fails, `append` tries
        again and reports the cause.

        Args:
            zero_fill: With False, the space is only reserved, even if the log was opened with `zero_fill`. Default:
                True.
        """
        if self._poison is not None or self._closed:
            return False
        if self._spare is not None:
            return True

        try:
            spare = self._make_spare(
                self._least_capacity, self._measure_headroom(), zero_fill=zero_fill and self._zero_fill
            )
        except OSError:
            return False

        with self._lock:
            if self._spare is None and not self._closed:
                self._spare = spare
                return True

        spare.discard()
        return not self._closed

    def _next_capacity(self) -> int:
        """Return the size for the next segment: twice the last, within `segment_bytes` and the free space."""
        capacity = min(max(2 * self._active.capacity, FIRST_SEGMENT_BYTES), self.segment_bytes)
        if not self._keeps_headroom:
            return capacity

        # A segment must not take the last free bytes at once, because snapshots and indexes need some too.
        affordable = min(self.headroom_plan.space // LEAST_SEGMENTS, self.disk.free_bytes(self._directory) // 8)
        return min(capacity, affordable - affordable % self._least_capacity)

    def _make_spare(self, least: int, headroom: int, *, zero_fill: bool) -> Spare:
        """Allocate the next segment, halving its size down to `least` if space is short. Raises OSError."""
        capacity = max(self._next_capacity(), least)
        while True:
            spare = self._new_spare(capacity)
            try:
                spare.make(zero_fill=zero_fill, headroom=headroom)
            except OSError as failure:
                if failure.errno not in NO_SPACE or capacity == least:
                    raise
                capacity = max(capacity // 2, least)
            else:
                return spare

    def _new_spare(self, capacity: int) -> Spare:
        with self._lock:
            self._spares_made += 1
            return Spare(self.disk, self._directory, f"spare-{self._spares_made}", capacity)

    def drop_before(self, index: int) -> int:
        """Delete the segments whose entries are all below `index`, and return how many were deleted.

        The last segment is never deleted. The oldest goes first, and each deletion is durable before the next, so that
        a crash leaves no hole.

        Raises:
            OMSRuntimeException: A file cannot be removed (`Code.STORAGE_SERVICE_ERROR`).
        """
        segments = self._list.all
        keep = min(self._list.at_index(index), bisect_left(self._list.positions, self._writing.base_position))
        dropped = 0

        try:
            for segment in segments[: max(keep, 0)]:
                self.disk.sync_directory(self._directory)
                self._files.forget(segment.path)
                self.disk.remove(segment.path)
                dropped += 1
            if dropped:
                self.disk.sync_directory(self._directory)
        except OSError as failure:
            step = "Check the disk; it is tried again later"
            raise failed(f"cannot remove a segment in {self._directory}", failure, next_step=step) from failure
        finally:
            with self._lock:
                self._list = SegmentList(self._list.all[dropped:])
                self._recent = self._newest = (0, 0, b"")

        return dropped

    def durable_index(self) -> int:
        """Return the last index that a sync has covered, or -1 if there is none."""
        return self._durable

    def close(self) -> None:
        """Sync the log, write the clean-shutdown marker, and close the files.

        It is safe to call this twice, and it raises nothing after an earlier failed write. If the marker cannot be
        written, as on a full disk, the next opening scans the end of the log.
        """
        if self._closed:
            return

        try:
            if self._poison is None:
                self.flush()
                mark = CleanMark(self._next_index - 1, self._last_position, self._position)
                with suppress(OSError):
                    write_clean(self.disk, self.root, mark)
        finally:
            self._closed = True
            self._soft_end = self.fast_end = -1
            spares = [spare for spare, _ in self._unpublished.values()]
            if self._spare:
                spares.append(self._spare)

            for spare in spares:
                spare.discard()

            self._file.close()
            self._files.clear()

    def _poisoned(self) -> OMSRuntimeException:
        return error(
            Code.STORAGE_SERVICE_ERROR,
            f"the log is read-only since a write failed: {self._poison}",
            next_step="Check the disk, then open the store again: it recovers what was acknowledged",
        )

    # Reading, on any thread

    def min_index(self) -> int:
        """Return the first index that can be read."""
        return self._list.indexes[0]

    def max_index(self) -> int:
        """Return the index of the last appended entry, or -1 if there is none."""
        return self._next_index - 1

    def min_position(self) -> int:
        """Return the first position that can be read."""
        return self._list.positions[0]

    def max_position(self) -> int:
        """Return the position after the last appended entry."""
        return self._position

    def segments(self) -> list[SegmentInfo]:
        """Return the segment files, oldest first."""
        segments = self._list
        ends = [*segments.positions[1:], self._position]
        return [
            SegmentInfo(segment.base_index, segment.base_position, end - segment.base_position, segment.path)
            for segment, end in zip(segments.all, ends, strict=True)
        ]

    def read(self, position: int, size: int) -> bytes:
        """Return `size` bytes from a position, through the cache. No CRC is checked.

        Raises:
            OMSRuntimeException: The range is outside the log (`ErrorKind.OUT_OF_RANGE`), or the disk fails or the file
                is cut short (`Code.STORAGE_SERVICE_ERROR`).
        """
        stop = position + size
        start, end, block = self._recent
        if start <= position <= stop <= end:
            return block[position - start : stop - start]

        start, end, entry = self._newest
        if start <= position <= stop <= end:
            return entry[position - start : stop - start]

        if position < self.min_position() or position + size > self._position or size < 0:
            raise outside(f"positions {position} to {position + size}", self.min_position(), self._position)
        if size >= BLOCK_BYTES // 4 or position + size > self._written:  # the cache would only add copies
            return self._bytes(position, size)
        return self._cached(position, size)

    def slice(self, position: int, size: int) -> bytes:
        """Return raw bytes of the log, including entry headers and pads. See `Storage.slice`."""
        if position < self.min_position() or position + size > self._position or size < 0:
            raise outside(f"positions {position} to {position + size}", self.min_position(), self._position)
        return self._bytes(position, size)

    def raw(self, base_position: int, at: int, size: int) -> bytes:
        """Return `size` bytes of a segment's file, from the file offset `at`. The segment's header can be read too.

        `base_position` is the position at which the segment begins.

        Raises:
            OMSRuntimeException: There is no such segment (`ErrorKind.OUT_OF_RANGE`), or the bytes have not been written
                yet (`Code.STORAGE_SERVICE_ERROR`).
        """
        segments = self._list
        number = segments.at_position(base_position) if base_position >= self.min_position() else 0
        if segments.positions[number] != base_position:
            raise outside(f"a segment at position {base_position}", self.min_position(), self._position)
        return self._from_file(segments.all[number], base_position + at - SEGMENT_HEADER_BYTES, size)

    def get(self, index: int) -> StoredEntry:
        """Return the entry at an index, after checking its CRC. See `Storage.get`."""
        segments = self._list
        if not segments.indexes[0] <= index < self._next_index:
            raise outside(f"index {index}", self.min_index(), self._next_index - 1)

        number = segments.at_index(index)
        segment = segments.all[number]
        position = self._find(segment, index, self._end_of(segments, number))
        header = decode_entry_header(self.read(position, ENTRY_HEADER_BYTES))
        if header is None or header.index != index or position + occupied(header.size) > self._position:
            raise damaged(segment.path, "the entry's header is damaged", position=position, index=index)

        data = self.read(position, occupied(header.size))
        if crc_extend(segment.seed, data[4:]) != header.crc:
            raise damaged(segment.path, "the entry's CRC does not match", position=position, index=index)

        body = data[ENTRY_HEADER_BYTES : header.size]
        return StoredEntry(
            header.term, index, position, header.size, body, position + ENTRY_HEADER_BYTES, data[KIND_AT]
        )

    def entries(self, from_index: int, to_index: int | None = None, *, control: bool = False) -> Iterator[StoredEntry]:
        """Iterate over a range of entries, which are read in large pieces and checked. See `Storage.entries`."""
        with self._lock:
            segments, last, end = self._list, self._next_index - 1, self._position

        if from_index < segments.indexes[0]:
            raise outside(f"index {from_index}", segments.indexes[0], last)

        if to_index is not None and to_index <= last:
            if to_index < from_index:
                return
            last = to_index
            end = self.position_of(to_index + 1)
            self._remember(last + 1, end)

        index = from_index
        while index <= last:
            number = segments.at_index(index)
            stop = end if number == len(segments.all) - 1 else min(end, segments.positions[number + 1])
            yield from self._entries_of(segments.all[number], index, stop, control=control)
            index = last + 1 if stop == end else segments.indexes[number + 1]

    def position_of(self, index: int) -> int:
        """Return the position at which an entry begins, or for `max_index() + 1` will begin. Raises as `get`."""
        with self._lock:
            segments, next_index, end = self._list, self._next_index, self._position
        if index == next_index:
            return end
        if not segments.indexes[0] <= index < next_index:
            raise outside(f"index {index}", segments.indexes[0], next_index - 1)
        number = segments.at_index(index)
        return self._find(segments.all[number], index, self._end_of(segments, number))

    def read_batch(self, first: int, last: int, max_bytes: int) -> EntryBatch:
        """Read entries for another log. The newest ones cost no work per entry. See `LocalLog.read_batch`."""
        segments = self._list
        if not segments.indexes[0] <= first <= last < self._next_index:
            raise outside(f"the range {first} to {last}", segments.indexes[0], self._next_index - 1)

        number = segments.at_index(first)
        segment = segments.all[number]
        end = self._end_of(segments, number)
        start = self._find(segment, first, end)
        next_index = segments.indexes[number + 1] if number + 1 < len(segments.all) else self._next_index
        data = self._bytes(start, min(end - start, max(max_bytes, ENTRY_HEADER_BYTES)))

        # Unless the bytes are exactly the rest of the segment, cut them at the end of an entry.
        if next_index > last + 1 or start + len(data) < end:
            next_index, size = whole_entries(data, first, last)
            if size:
                data = data[:size]
            else:  # the first entry alone is larger
                header = decode_entry_header(data)
                if header is None or header.index != first or start + occupied(header.size) > end:
                    raise damaged(segment.path, "the entry's header is damaged", position=start, index=first)
                next_index = first + 1
                data = self._bytes(start, occupied(header.size))

        self._remember(next_index, start + len(data))
        return EntryBatch(first, next_index - 1, start, segment.seed, data)

    def _remember(self, index: int, position: int) -> None:
        """Remember the position of an index at which a range ended, since the next range probably starts there."""
        if len(self._boundaries) >= BOUNDARIES:
            self._boundaries = {}
        self._boundaries[index] = position

    def _forget_after(self, index: int, position: int) -> None:
        """Make the log end at `position` for readers. Called under the lock, with nothing staged."""
        self._next_index = index + 1
        self._position = self._written = position
        self._list = SegmentList(self._list.all[: self._list.at_position(position) + 1])
        self._list.all[-1].points.truncate_after(index)
        self._staged = []
        self._recent = self._newest = (0, 0, b"")
        self._boundaries = {index + 1: position}
        self._files.clear()
        self._blocks = BlockCache()  # last: a reader that has the new cache also sees the new end

    def _entries_of(self, segment: Segment, index: int, stop: int, *, control: bool) -> Iterator[StoredEntry]:
        """Yield a segment's entries from an index up to the position `stop`."""

        def read(position: int, size: int) -> bytes:
            return self._bytes(position, min(size, stop - position))

        position = self.position_of(index)
        for start, size, _, number, term, kind, chunk, at in walk(read, position, index, segment.seed):
            if kind == DATA or control:
                body = chunk[at : at + size - ENTRY_HEADER_BYTES]
                yield StoredEntry(term, number, start, size, body, start + ENTRY_HEADER_BYTES, kind)
            position = start + ((size + 8) & ~7)
            index = number + 1
        if position < stop:
            raise damaged(segment.path, "the entry is incomplete or corrupt", position=position, index=index)

    def _end_of(self, segments: SegmentList, number: int) -> int:
        """Return the position at which the segment with this number ends."""
        return segments.positions[number + 1] if number + 1 < len(segments.positions) else self._position

    def _find(self, segment: Segment, index: int, end: int) -> int:
        """Return the position of an entry in a segment, by following the headers from the nearest known point.

        Raises `ErrorKind.DAMAGED` if the headers do not lead there.
        """
        known = segment.base_position if index == segment.base_index else self._boundaries.get(index)
        if known is not None:
            return known

        point = segment.points.before(index)
        if point is None:
            with self._loading_points:
                self._load_points(segment, min(end, self._position))
            point = segment.points.before(index)

        position = -1 if point is None else hop(self._up_to_end, point[1], point[0], index)
        if position < 0:
            raise damaged(segment.path, "the entries before it cannot be followed", index=index)
        return position

    def _load_points(self, segment: Segment, end: int) -> None:
        """Add points for the entries that existed at opening.

        Only headers are followed, because a leader's heartbeats may be waiting. An entry's reader checks its CRC.
        """
        first = segment.points.first()
        end = end if first is None else first
        earlier = Points()
        position, index = segment.base_position, segment.base_index
        while position < end:
            data = self._bytes(position, min(POINT_BYTES, end - position))
            header = decode_entry_header(data)
            if header is None or header.index != index:
                raise damaged(segment.path, "the entry's header is damaged", position=position, index=index)

            earlier.add(index, position)
            after, size = whole_entries(data, index, index + POINT_ENTRIES - 1)
            if size:
                index = after
                position += size
            else:  # This entry alone is larger than what was read.
                index += 1
                position += occupied(header.size)
        with self._lock:
            segment.points.prepend(earlier)

    def _up_to_end(self, position: int, size: int) -> bytes:
        return self.read(position, min(size, self._position - position)) if position < self._position else b""

    def _cached(self, position: int, size: int) -> bytes:
        """Read bytes through the block cache.

        A block holds more than was asked for, and a truncation may delete that part meanwhile. A truncation replaces
        `_blocks`, which is how this method notices it.
        """
        blocks = self._blocks
        segments = self._list
        number = segments.at_position(position)
        base = segments.positions[number]
        end = self._end_of(segments, number)
        block_number = (position - base) // BLOCK_BYTES
        start = base + block_number * BLOCK_BYTES
        piece_end = min(position + size, start + BLOCK_BYTES, end)
        block = blocks.get((base, block_number), piece_end - start)

        if block is None:
            limit = min(start + BLOCK_BYTES, end, self._written)
            is_growing = limit == self._written  # then caching it would not help
            if is_growing:
                start = position
                limit = min(limit, max(piece_end, position + TAIL_BYTES))
            if limit <= position:
                return self._bytes(position, size)

            try:
                block = self._from_file(segments.all[number], start, limit - start)
            except OMSRuntimeException:
                if blocks is self._blocks:
                    raise
                return self._bytes(position, size)

            if not is_growing:
                blocks.put((base, block_number), block)

        with self._lock:
            if blocks is self._blocks:
                self._recent = (start, start + len(block), block)

        piece = block[position - start : piece_end - start]
        if piece_end == position + size:
            return piece
        return piece + self._cached(piece_end, position + size - piece_end)

    def _from_file(self, segment: Segment, position: int, size: int) -> bytes:
        try:
            data = self._files.get(segment.path).read_at(position - segment.base_position + SEGMENT_HEADER_BYTES, size)
        except OSError as failure:
            step = "Check the disk and the system's log"
            raise failed(f"cannot read {segment.path} at position {position}", failure, next_step=step) from failure
        if len(data) < size:
            raise damaged(segment.path, "the file is cut short", position=position + len(data))
        return data

    def _bytes(self, position: int, size: int) -> bytes:
        """Read bytes without the cache, across segments: first from the files, then from the staged buffers."""
        pieces: list[bytes] = []
        end = position + size
        while position < end:
            with self._lock:
                if position < self._list.positions[0] or end > self._position:  # dropped or truncated meanwhile
                    raise outside(f"positions {position} to {end}", self._list.positions[0], self._position)
                segments, written = self._list, self._written
                staged = staged_pieces([*self._flushing, *self._staged], position, end) if position >= written else None

            if staged is None:
                number = segments.at_position(position)
                stop = min(end, written, self._end_of(segments, number))
                staged = [self._from_file(segments.all[number], position, stop - position)]

            pieces += staged
            position += sum(map(len, staged))

        return pieces[0] if len(pieces) == 1 else b"".join(pieces)


def staged_pieces(groups: list[Group], position: int, end: int) -> list[bytes]:
    """Return staged bytes up to the end of the group that holds `position`, to be joined outside the lock."""
    for group in groups:
        number = bisect_right(group.positions, position) - 1
        if number < 0 or position >= group.positions[-1] + len(group.buffers[-1]):
            continue
        if position == group.positions[number] and end >= group.positions[-1] + len(group.buffers[-1]):
            return group.buffers[number:]

        pieces = []
        while position < end and number < len(group.buffers):
            skip = position - group.positions[number]
            piece = group.buffers[number][skip : skip + end - position]
            pieces.append(piece)
            position += len(piece)
            number += 1

        return pieces

    raise AssertionError(f"position {position} is neither written nor staged")
