"""The segmented file log: one endless sequence of entries in preallocated files (OMOI).

`append` stages, `flush` writes and syncs, `prepare` preallocates the next segment. See `segment/format.py` for the
bytes, `recovery.py` for opening, and `docs/design/storage.md` for the reasons.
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
    """The segments in order; never changed, only replaced, so that readers need no lock."""

    __slots__ = ("all", "indexes", "largest", "positions")

    def __init__(self, segments: list[Segment]) -> None:
        self.all = segments
        self.positions = [segment.base_position for segment in segments]
        self.indexes = [segment.base_index for segment in segments]
        self.largest = max(segment.capacity for segment in segments)

    def at_position(self, position: int) -> int:
        """Number of the segment that holds a position, -1 when it was dropped."""
        return bisect_right(self.positions, position) - 1

    def at_index(self, index: int) -> int:
        """Number of the segment that holds an entry, -1 when it was dropped."""
        return bisect_right(self.indexes, index) - 1


class Log:
    """A `LocalLog` in a directory. Open it with `Log.open`, under the store's lock."""

    def __init__(self, disk: Disk, opened: Opened, *, segment_bytes: int, zero_fill: bool, salt: int) -> None:
        self._lock = threading.Lock()
        self._list = SegmentList(opened.segments)
        self._next_index = opened.next_index
        self._position = opened.end_position
        self._written = opened.end_position
        self._staged: list[Group] = []
        self._flushing: list[Group] = []
        self.fast_end = -1
        """The position below which `broker/fast_path.py` may stage and write an entry by itself. It is -1 unless all
        that is staged is in `_group` and continues the open file."""
        self._files = OpenFiles(disk)
        self._blocks = BlockCache()
        self._recent: tuple[int, int, bytes] = (0, 0, b"")
        """The last block read: start, end and bytes."""
        self._newest = self._recent
        """Likewise the last entry written (only the tail of a large one), which waiting consumers read next."""
        self._boundaries: dict[int, int] = {}
        """Positions by index where recent batches ended. The next range starts there, and needs no search."""
        self._loading_points = threading.Lock()
        self.history = self._saved_history = opened.history
        self.term = opened.history.term_at(opened.next_index - 1)
        self.recovery = opened.recovery
        """The result of recovery at opening."""
        self.disk, self.root = disk, opened.root
        self._directory = opened.directory
        self.segment_bytes = segment_bytes
        self._least_capacity = min(FIRST_SEGMENT_BYTES, segment_bytes)
        self._zero_fill = zero_fill
        self.salt = salt
        self._durable = opened.next_index - 1
        self._poison: str | None = None
        self._closed = False
        self._last_position = opened.last_position
        self._spare: Spare | None = None
        self._spares_made = 0
        self._keeps_headroom = False
        self.headroom_plan = HeadroomPlan()
        self.headroom = 0
        """The free bytes that ordinary entries must leave, as of the last look at the disk."""
        self.is_short = False
        """Whether the disk has little or nothing left beside the headroom."""
        self.is_crowded = False
        """Whether less than a quarter of the log's space is left beside the headroom."""
        self.in_headroom = False
        """Whether the newest segment has taken from the headroom. It is then for `reserved` entries only."""
        self._unpublished: dict[Segment, tuple[Spare, bytes]] = {}
        self._unsynced = False
        self._backlog = 0
        """Bytes written without a sync since `on_backlog` was called."""
        self.on_backlog: Callable[[], None] = lambda: None
        self._syncing = threading.Lock()
        """Serializes syncs, because the OS reports a lost write to only one caller."""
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
        """Open or create the log in `directory`, which the caller has locked.

        Args:
            disk: the location.
            directory: the store's directory; segments go to `log/` in it.
            zero_fill: write zeros ahead (syncs are faster then: for `flush=always`); else space is only reserved.
            segment_bytes: size that segments grow to, from 4 MiB.
            scan_from: after a crash, entries from here on are read and checked: the index after the newest snapshot.
            salt: 64 random bits; make message bodies unable to pass for entries. Used for new segments.

        Raises:
            OMSRuntimeException: 1501 for damage, with path, position, index, and when the directory cannot be written;
                1101 for a newer format.
        """
        opened = open_log(
            disk, directory, segment_bytes=segment_bytes, zero_fill=zero_fill, from_index=scan_from, salt=salt
        )
        return cls(disk, opened, segment_bytes=segment_bytes, zero_fill=zero_fill, salt=salt)

    # Writing

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Stage one entry, see `Storage.append`. Raises OMSRuntimeException 1413 beyond 64 MiB, 1501."""
        size = ENTRY_HEADER_BYTES + sum(map(len, parts))
        taken = (size + 8) & ~7
        if self._position + taken > self._soft_end:
            self._make_room(size, self._active.version, reserved=reserved)
        if hook is not None:
            parts = [hooked_body(hook, parts, self.term, self._next_index, self._position)]
        pad = PADS[taken - size]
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
                self._position = position + taken
        except BaseException:  # Ctrl-C, for example
            self._unstage()
            raise
        return AppendResult(self.term, index, position, size, position + ENTRY_HEADER_BYTES)

    def _stage_large(self, group: Group, head: bytes, parts: Sequence[bytes], pad: bytes) -> None:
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
        """Put all further entries into segments of at least this format. Raises OMSRuntimeException 1501."""
        if self._active.version < version:
            self.history = copy(self.history)  # so that the next flush writes its file, which format 1 lacks
            self._make_room(ENTRY_HEADER_BYTES, version, reserved=False)

    def append_control(self, kind: EntryKind, term: int, body: bytes = b"") -> AppendResult:
        """Stage a control entry, see `LocalLog.append_control`."""
        index, position, size = self._next_index, self._position, ENTRY_HEADER_BYTES + len(body)
        self._stage(size, kind, term, encode_tail(index, term, body))
        return AppendResult(term, index, position, size, position + ENTRY_HEADER_BYTES)

    def append_batch(self, batch: EntryBatch) -> None:
        """Stage entries of another log, see `LocalLog.append_batch`."""
        for size, kind, term, tail in new_entries(batch, self._next_index, self._position):
            self._stage(size, kind, term, tail)
        self._remember(self._next_index, self._position)

    def _stage(self, size: int, kind: int, term: int, tail: bytes) -> None:
        """Stage an entry of any kind and term. Its head is made here, because the lag tells of this log's syncs."""
        index, position = self._next_index, self._position
        end = position + TAIL_AT + len(tail)
        history, version = self.history, self._active.version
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
        """Delete the entries after an index, see `LocalLog.truncate_after`."""
        self._check_writable()
        if index < self.flush():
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
                    self._durable, self._last_position = index, last_position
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
        """Write staged entries, see `Storage.flush`. Raises OMSRuntimeException 1501.

        After an interruption such as Ctrl-C, the next flush repeats the write.
        """
        if self._poison is not None:
            raise self._poisoned()
        try:
            with self._lock:
                groups = self._unflushed() if self._flushing else self._staged
                group = Group(self._active)
                last, end = self._next_index - 1, self._position
                self._group = group
                self._staged = [group]
                self._flushing = groups
                self.fast_end = -1
            if (history := self.history) is not self._saved_history:
                save_history(self.disk, self.root, history)
                self._saved_history = history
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
        """The buffers of an interrupted flush and those staged since, one group per segment."""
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
        """Sync written data, see `Storage.write_back`. Raises as `flush`."""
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
        segment, buffers = group.segment, group.buffers
        size = len(buffers[0]) if len(buffers) == 1 else sum(map(len, buffers))
        if group.positions[0] + size != stop:
            raise OSError(errno.EIO, "what is staged does not add up")
        if segment is not self._writing:
            run_uninterrupted(partial(self._publish, segment))
        at = group.positions[0] - segment.base_position + SEGMENT_HEADER_BYTES
        if durable and not self._unsynced:
            self._file.write_durable(at, group.buffers)  # one system call instead of two
        else:
            self._file.write_at(at, group.buffers)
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
        taken = (size + 8) & ~7
        try:
            if self.in_headroom and not reserved:
                self._leave_headroom()
            if version != self._active.version or self._position + taken > self._active.soft_end:
                run_uninterrupted(partial(self._find_room, taken, version, reserved))
        except OSError as failure:
            if reserved and version == self._active.version and self._position + taken <= self._active.hard_end:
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
        """Take ordinary entries again. Raises OSError unless space has been freed."""
        self.update_headroom()
        if self.in_headroom:
            raise OSError(errno.ENOSPC, "the rest of the disk is kept for freeing space")

    def _find_room(self, taken: int, version: int, reserved: bool) -> None:
        headroom = self._measure_headroom()
        try:
            self._roll(taken, version, headroom)
        except OSError as failure:
            if not (reserved and headroom and failure.errno in NO_SPACE):
                raise
            self._roll(taken, version, 0)
            self._set_in_headroom(True)

    def keep_headroom(self, more: int = 0) -> None:
        """As `update_headroom`, with `more` bytes for the largest compaction to come."""
        self.headroom_plan.pass_bytes = more
        self.update_headroom()

    def update_headroom(self) -> None:
        """Look at the disk, and from now on leave the room of `headroom_plan` to `reserved` entries."""
        self._keeps_headroom = True
        with suppress(OSError):
            self._set_in_headroom(self.disk.free_bytes(self._directory) < self._measure_headroom())

    def _measure_headroom(self) -> int:
        """Set `headroom`, its plan and the two levels of fullness from the free space, and return the first."""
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
        """Whether the disk has room for another segment, if only in the headroom."""
        return usable_bytes(self.free_bytes(), self._least_capacity, self._spare) > 0

    def room(self) -> int:
        """About how many more bytes the disk takes, with the headroom and without the last segment's reserve."""
        in_new_segments = usable_bytes(self.free_bytes(), self._least_capacity, self._spare)
        return max(self._active.soft_end - self._position, 0) + in_new_segments

    def unused_bytes(self) -> int:
        """The free space of the disk, plus what the log has allocated and not written yet."""
        spare = self._spare
        return self.free_bytes() + self._active.hard_end - self._position + (spare.capacity if spare else 0)

    def free_bytes(self) -> int:
        """The free space of the disk, or 0 if it does not answer."""
        try:
            return self.disk.free_bytes(self._directory)
        except OSError:
            return 0

    def _roll(self, taken: int, version: int, headroom: int) -> None:
        """Direct further entries to a new segment; `flush` publishes it."""
        least = capacity_for(taken, self._least_capacity)
        with self._lock:
            spare, self._spare = self._spare, None
        if spare is not None and spare.capacity < least:
            spare.discard()
            spare = None
        if spare is None:  # senders are waiting: zero-filling would cost more than the slower syncs
            spare = self._make_spare(least, headroom, zero_fill=False)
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
        self._active = segment
        self._soft_end = segment.soft_end if self._poison is None and not self.in_headroom else -1
        self.fast_end = -1
        self._seed = segment.seed
        self._active_points = segment.points
        self._group = Group(segment)
        self._staged.append(self._group)

    def prepare(self, *, zero_fill: bool = True) -> bool:
        """Make the next segment ready ahead of need: called by a background thread, may block on the disk.

        Returns whether one is ready. Fails silently: `append` then tries itself and reports what is wrong.
        Without `zero_fill` the space is only reserved, however the log was opened.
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
        """Delete the segments whose entries are all below `index`, never the last; returns how many.

        Oldest first, each durable before the next, so that a crash leaves no hole. Raises OMSRuntimeException 1501.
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
        """The last index that a sync has covered, -1 when none has."""
        return self._durable

    def close(self) -> None:
        """Sync, write the clean-shutdown marker, and close. Safe to call twice; raises nothing after a failed write.
        Without the marker, as on a full disk, the next opening scans the end of the log."""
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
            for spare in [*spares, *([self._spare] if self._spare else [])]:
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
        """The first index that can be read."""
        return self._list.indexes[0]

    def max_index(self) -> int:
        """The last index appended, -1 when nothing was."""
        return self._next_index - 1

    def min_position(self) -> int:
        """The first position that can be read."""
        return self._list.positions[0]

    def max_position(self) -> int:
        """The position after the last entry appended."""
        return self._position

    def segments(self) -> list[SegmentInfo]:
        """The segment files, oldest first."""
        segments = self._list
        ends = [*segments.positions[1:], self._position]
        return [
            SegmentInfo(segment.base_index, segment.base_position, end - segment.base_position, segment.path)
            for segment, end in zip(segments.all, ends, strict=True)
        ]

    def read(self, position: int, size: int) -> bytes:
        """Bytes from a position on. Not checked by a CRC.

        Raises OMSRuntimeException 1418 outside the bounds, 1501 when the disk fails or the file is cut short.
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
        """Raw bytes of the whole log (OMOI slice), entry headers and pads included; released by dropping it.

        May start and end in mid-entry and cross segments. Raises OMSRuntimeException 1418 outside the bounds.
        """
        if position < self.min_position() or position + size > self._position or size < 0:
            raise outside(f"positions {position} to {position + size}", self.min_position(), self._position)
        return self._bytes(position, size)

    def raw(self, base_position: int, at: int, size: int) -> bytes:
        """Bytes of the file of the segment that begins at a position, from the byte `at` on, the header included.

        Raises OMSRuntimeException 1418 when there is no such segment, 1501 for what was not written yet.
        """
        segments = self._list
        number = segments.at_position(base_position) if base_position >= self.min_position() else 0
        if segments.positions[number] != base_position:
            raise outside(f"a segment at position {base_position}", self.min_position(), self._position)
        return self._from_file(segments.all[number], base_position + at - SEGMENT_HEADER_BYTES, size)

    def get(self, index: int) -> StoredEntry:
        """The entry at an index, its CRC checked.

        Raises OMSRuntimeException 1418 outside the bounds, 1501 on damage.
        """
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
        """A range of entries, read in large pieces and each checked; see `Storage.entries`.

        Raises OMSRuntimeException 1418 when `from_index` was dropped, 1501 on damage with its position.
        """
        with self._lock:
            segments, last, end = self._list, self._next_index - 1, self._position
        if from_index < segments.indexes[0]:
            raise outside(f"index {from_index}", segments.indexes[0], last)
        if to_index is not None and to_index <= last:
            if to_index < from_index:
                return
            last, end = to_index, self.position_of(to_index + 1)
            self._remember(last + 1, end)
        index = from_index
        while index <= last:
            number = segments.at_index(index)
            stop = end if number == len(segments.all) - 1 else min(end, segments.positions[number + 1])
            yield from self._entries_of(segments.all[number], index, stop, control=control)
            index = last + 1 if stop == end else segments.indexes[number + 1]

    def position_of(self, index: int) -> int:
        """Where an entry begins, or for `max_index() + 1` will begin. Raises as `get`."""
        with self._lock:
            segments, next_index, end = self._list, self._next_index, self._position
        if index == next_index:
            return end
        if not segments.indexes[0] <= index < next_index:
            raise outside(f"index {index}", segments.indexes[0], next_index - 1)
        number = segments.at_index(index)
        return self._find(segments.all[number], index, self._end_of(segments, number))

    def read_batch(self, first: int, last: int, max_bytes: int) -> EntryBatch:
        """Entries for another log, see `LocalLog.read_batch`. The newest ones cost no work per entry."""
        segments = self._list
        if not segments.indexes[0] <= first <= last < self._next_index:
            raise outside(f"the range {first} to {last}", segments.indexes[0], self._next_index - 1)
        number = segments.at_index(first)
        segment, end = segments.all[number], self._end_of(segments, number)
        start = self._find(segment, first, end)
        after = segments.indexes[number + 1] if number + 1 < len(segments.all) else self._next_index
        data = self._bytes(start, min(end - start, max(max_bytes, ENTRY_HEADER_BYTES)))
        if after > last + 1 or start + len(data) < end:
            after, size = whole_entries(data, first, last)
            if size:
                data = data[:size]
            else:  # the first entry alone is larger
                header = decode_entry_header(data)
                if header is None or header.index != first or start + occupied(header.size) > end:
                    raise damaged(segment.path, "the entry's header is damaged", position=start, index=first)
                after, data = first + 1, self._bytes(start, occupied(header.size))
        self._remember(after, start + len(data))
        return EntryBatch(first, after - 1, start, segment.seed, data)

    def _remember(self, index: int, position: int) -> None:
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
        return segments.positions[number + 1] if number + 1 < len(segments.positions) else self._position

    def _find(self, segment: Segment, index: int, end: int) -> int:
        """The position of an entry of the segment. Raises 1501 when the headers do not lead there."""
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
            index, position = (after, position + size) if size else (index + 1, position + occupied(header.size))
        with self._lock:
            segment.points.prepend(earlier)

    def _up_to_end(self, position: int, size: int) -> bytes:
        return self.read(position, min(size, self._position - position)) if position < self._position else b""

    def _cached(self, position: int, size: int) -> bytes:
        """Bytes through the cache. A block holds more than was asked for, which a truncation may delete meanwhile."""
        blocks = self._blocks
        segments = self._list
        number = segments.at_position(position)
        base = segments.positions[number]
        end = self._end_of(segments, number)
        block_number = (position - base) // BLOCK_BYTES
        start = base + block_number * BLOCK_BYTES
        wanted = min(position + size, start + BLOCK_BYTES, end)
        block = blocks.get((base, block_number), wanted - start)
        if block is None:
            limit = min(start + BLOCK_BYTES, end, self._written)
            growing = limit == self._written  # then caching it would not help
            if growing:
                start, limit = position, min(limit, max(wanted, position + TAIL_BYTES))
            if limit <= position:
                return self._bytes(position, size)
            try:
                block = self._from_file(segments.all[number], start, limit - start)
            except OMSRuntimeException:
                if blocks is self._blocks:
                    raise
                return self._bytes(position, size)
            if not growing:
                blocks.put((base, block_number), block)
        with self._lock:
            if blocks is self._blocks:
                self._recent = (start, start + len(block), block)
        piece = block[position - start : wanted - start]
        return piece if wanted == position + size else piece + self._cached(wanted, position + size - wanted)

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
        """Bytes without the cache, across segments, from the files and then from what is staged."""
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
    """Staged bytes up to the end of the group that holds `position`, for the caller to join outside the lock."""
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
