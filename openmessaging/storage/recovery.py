"""Opens a log: finds its segments and its end, checks for lost data, and syncs the last segment for appending.

A torn tail and damage both appear as invalid bytes. `docs/design/storage.md` explains how `judge` tells them apart.
"""

from __future__ import annotations

import os
import struct
from contextlib import closing
from itertools import pairwise

import google_crc32c
import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage.files import damage_error, failed, read_record, replace_whole, write_record
from openmessaging.storage.history import HISTORY, History, SavedHistory
from openmessaging.storage.segment.format import (
    ENTRY_HEADER_BYTES,
    FORMAT,
    LAG_UNKNOWN,
    SEGMENT_HEADER_BYTES,
    damaged,
    decode_entry_header,
    newer_format,
    occupied,
    segment_base,
)
from openmessaging.storage.segment.reader import CHUNK_BYTES, Points, find_entries, hop, walk
from openmessaging.storage.segment.writer import (
    FIRST_SEGMENT_BYTES,
    SPARE_SUFFIX,
    Segment,
    Spare,
    fill_zeros,
    load_segment,
    new_segment,
)
from openmessaging.system.disk import Disk, File

SECTOR_BYTES = 512
CLEAN = "clean"
CLEAN_FORMAT = 1
INSTALLING = "installing"
"""The file that exists while another node's files replace those of the store."""
_CLEAN = struct.Struct(">8sHHqQQ")
_CLEAN_MAGIC = b"OMS-END\0"
_CRC = struct.Struct(">I")
_ZEROS = bytes(CHUNK_BYTES)


class TornTail(msgspec.Struct, frozen=True):
    """A torn tail: never acknowledged as synced, cut off."""

    path: str
    position: int
    index: int
    size_bytes: int
    """From the cut to the last byte that was not zero."""

    def __str__(self) -> str:
        return f"an incomplete write of {self.size_bytes:,} bytes was cut off at entry {self.index} of {self.path}"


class Recovery(msgspec.Struct, frozen=True):
    """The result of recovering a log."""

    clean: bool
    """Whether the log was closed cleanly and needed no scan."""
    entries: int
    """Entries that were read and checked."""
    cut: TornTail | None


class CleanMark(msgspec.Struct, frozen=True):
    """The clean-shutdown marker: the end of the log at closing."""

    last_index: int
    last_position: int
    """Position of the last entry; equal to `end_position` when the log has none."""
    end_position: int


class Scan(msgspec.Struct):
    """The end of a segment's valid entries."""

    next_index: int
    position: int
    last_position: int
    """Position of the last entry, the base when there is none."""
    proven: int
    """Last index that a later entry proves to have been synced."""
    entries: int


def segment_read(file: File, segment: Segment, end: int | None = None) -> SegmentRead:
    """A reader by position for `walk`, up to `end` or the end of the file."""
    stop = segment.base_position + file.size() - SEGMENT_HEADER_BYTES if end is None else end
    return SegmentRead(file, segment.base_position, stop)


class SegmentRead:
    """Reads a segment file by position; shorter at its end."""

    def __init__(self, file: File, base: int, end: int) -> None:
        self._file = file
        self._base = base
        self.end = end

    def __call__(self, position: int, size: int) -> bytes:
        """Read up to `size` bytes."""
        size = min(size, self.end - position)
        return self._file.read_at(position - self._base + SEGMENT_HEADER_BYTES, size) if size > 0 else b""


def scan(read: SegmentRead, segment: Segment) -> Scan:
    """Read and check all entries of a segment, and note points on the way."""
    points = segment.points = Points()
    position = last = segment.base_position
    index, proven = segment.base_index, -1
    for at, size, lag, number, _, _, _, _ in walk(read, position, index, segment.seed):
        if number >= points.next_index or at >= points.next_position:
            points.add(number, at)
        if lag != LAG_UNKNOWN and number - 1 - lag > proven:
            proven = number - 1 - lag
        last = at
        position = at + ((size + 8) & ~7)
        index = number + 1
    return Scan(index, position, last, proven, index - segment.base_index)


def judge(read: SegmentRead, segment: Segment, found: Scan) -> TornTail | None:
    """Classify the bytes after the last valid entry: None if there are none, a `TornTail` for a torn tail.

    Raises `Code.STORAGE_SERVICE_ERROR` when they are damage.
    """
    rest = _rest(read, found.position)
    if not rest:
        return None
    place = (segment.path, found.position, found.next_index)
    for at, index, lag in find_entries(rest, segment.seed, found.next_index):
        if lag != LAG_UNKNOWN and index - 1 - lag >= found.next_index:
            raise _damage(*place, f"a later entry (index {index}, position {found.position + at}) proves it was synced")
    if not _has_gap(rest, found.position - segment.base_position, found.next_index):
        raise _damage(*place, "all of its sectors were written, but its CRC does not match")
    return TornTail(*place, len(rest))


def _rest(read: SegmentRead, position: int) -> bytes:
    """The bytes from a position to the last one that is not zero."""
    pieces: list[bytes] = []
    keep = 0
    while chunk := read(position, CHUNK_BYTES):
        position += len(chunk)
        if chunk.count(0) == len(chunk):
            pieces.append(_ZEROS[: len(chunk)])  # shared: a segment that is mostly free costs no memory
        else:
            pieces.append(chunk)
            keep = len(pieces)
    return b"".join(pieces[:keep]).rstrip(b"\0")


def _has_gap(rest: bytes, file_position: int, index: int) -> bool:
    """Whether the first entry in `rest` (which ends in a byte that is not zero) misses bytes that a crash can lose.

    Space is zeros before it is written, no entry ends in a zero, and a disk writes whole sectors: so what is missing
    shows as a sector, or the entry's part of one, that is all zeros; or, where a system tears at any byte, as a zero
    last byte.
    """
    header = decode_entry_header(rest)
    if header is None or header.index != index:
        if len(rest) < ENTRY_HEADER_BYTES:
            return True
        # the sectors that hold the header, whole: what follows it in its last one tells whether that was written
        extent = min(len(rest), ENTRY_HEADER_BYTES + -(file_position + ENTRY_HEADER_BYTES) % SECTOR_BYTES)
        header = None
    else:
        extent = occupied(header.size)
        if extent > len(rest):
            return True
    at = 0
    while at < extent:
        end = min(extent, at + SECTOR_BYTES - (file_position + at) % SECTOR_BYTES)
        if not rest[at:end].strip(b"\0"):
            return True
        at = end
    return header is not None and rest[extent - 1] == 0


def _damage(path: str, position: int, index: int, what: str) -> OMSRuntimeException:
    return damaged(path, f"{what}; this is not a torn write", position=position, index=index)


def write_clean(disk: Disk, directory: str, mark: CleanMark) -> None:
    """Write the clean-shutdown marker durably."""
    fields = _CLEAN.pack(
        _CLEAN_MAGIC, CLEAN_FORMAT, CLEAN_FORMAT ^ 0xFFFF, mark.last_index, mark.last_position, mark.end_position
    )
    replace_whole(disk, os.path.join(directory, CLEAN), [fields, _CRC.pack(google_crc32c.value(fields))])


def read_clean(disk: Disk, directory: str) -> CleanMark | None:
    """Read the clean-shutdown marker; None if it is missing or invalid.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format.
    """
    path = os.path.join(directory, CLEAN)
    if not disk.exists(path):
        return None
    with closing(disk.open(path, read_only=True)) as file:
        data = file.read_at(0, _CLEAN.size + _CRC.size)
    if len(data) < _CLEAN.size + _CRC.size:
        return None
    magic, version, complement, last_index, last_position, end_position = _CLEAN.unpack_from(data)
    if magic != _CLEAN_MAGIC or version ^ complement != 0xFFFF:
        return None
    if version != CLEAN_FORMAT:
        raise newer_format(path, version, CLEAN_FORMAT)
    if _CRC.unpack_from(data, _CLEAN.size)[0] != google_crc32c.value(data[: _CLEAN.size]):
        return None
    return CleanMark(last_index, last_position, end_position)


def remove_clean(disk: Disk, directory: str) -> None:
    """Remove the marker durably, before the first write."""
    if disk.exists(os.path.join(directory, CLEAN)):
        disk.remove(os.path.join(directory, CLEAN))
        disk.sync_directory(directory)


def check_clean(read: SegmentRead, segment: Segment, mark: CleanMark) -> None:
    """Check that the last entry matches the marker.

    Raises `Code.STORAGE_SERVICE_ERROR` otherwise: a clean close loses nothing.
    """
    if mark.end_position == segment.base_position and mark.last_index == segment.base_index - 1:
        return
    if mark.last_position < segment.base_position:
        raise damaged(segment.path, "the log was closed cleanly before this segment", position=mark.last_position)
    for position, size, _, index, _, _, _, _ in walk(read, mark.last_position, mark.last_index, segment.seed):
        if index == mark.last_index and position + occupied(size) == mark.end_position:
            return
        break
    raise damaged(
        segment.path,
        "the log was closed cleanly, but its last entry is missing",
        position=mark.last_position,
        index=mark.last_index,
    )


class Opened(msgspec.Struct):
    """A log ready to be used."""

    root: str
    directory: str
    segments: list[Segment]
    next_index: int
    last_position: int
    end_position: int
    file: File
    recovery: Recovery
    history: History = History()


def open_log(disk: Disk, root: str, *, segment_bytes: int, zero_fill: bool, from_index: int, salt: int) -> Opened:
    """Find or create the segments and recover, see `Log.open`."""
    directory = os.path.join(root, "log")
    if disk.exists(os.path.join(root, INSTALLING)):
        step = "Start it as a node of its cluster, which completes that"
        raise error(
            Code.STORAGE_SERVICE_ERROR,
            f"the store {root} was stopped while it installed its leader's files",
            next_step=step,
        )
    try:
        disk.make_directory(directory)
        for name in disk.list(directory):
            if name.endswith(SPARE_SUFFIX):
                disk.remove(os.path.join(directory, name))
        disk.sync_directory(directory)  # a process that died may have left a segment whose name is not yet durable
        saved = read_record(disk, os.path.join(root, HISTORY), SavedHistory)
        if saved is not None and saved.truncate_at is not None:
            finish_truncation(disk, root, saved.history, saved.truncate_at)
        mark = read_clean(disk, root)
        segments = load_segments(disk, directory)
        if not segments:
            if mark is not None and mark.last_index >= 0:
                raise damaged(directory, "the log was closed cleanly, but it has no segment", index=mark.last_index)
            segments = [_first_segment(disk, directory, min(FIRST_SEGMENT_BYTES, segment_bytes), zero_fill, salt)]
        file = disk.open(segments[-1].path)
        try:
            opened = _recover(disk, root, segments, file, mark, from_index)
            opened.history = _history(disk, opened, saved)
            _ready(opened, zero_fill=zero_fill)
            remove_clean(disk, root)
        except BaseException:
            file.close()  # the traceback would keep it open, and Windows could not move the store aside
            raise
    except OSError as failure:
        raise failed(f"cannot open the log in {directory}", failure) from failure
    return opened


def save_history(disk: Disk, root: str, history: History, truncate_at: int | None = None) -> None:
    """Replace the history file durably. Raises OSError."""
    write_record(disk, os.path.join(root, HISTORY), SavedHistory(history, truncate_at))


def finish_truncation(disk: Disk, root: str, history: History, position: int) -> None:
    """Carry out the truncation that the history file announces. Can be repeated after a crash. Raises OSError."""
    directory = os.path.join(root, "log")
    for name in reversed(disk.list(directory)):
        base = segment_base(name)
        if base is None:
            continue
        if base > position:
            disk.remove(os.path.join(directory, name))
            continue
        file = disk.open(os.path.join(directory, name))
        file.truncate(position - base + SEGMENT_HEADER_BYTES)
        file.sync()
        file.close()
        break
    disk.sync_directory(directory)
    save_history(disk, root, history)


def _history(disk: Disk, opened: Opened, saved: SavedHistory | None) -> History:
    """The saved history without entries that a crash lost, checked against the last entry."""
    segment, last = opened.segments[-1], opened.next_index - 1
    history = History()
    if segment.version != FORMAT:
        history = (saved.history if saved else history).up_to(last)
        read = segment_read(opened.file, segment, opened.end_position)
        header = decode_entry_header(read(max(opened.last_position, segment.base_position), ENTRY_HEADER_BYTES))
        if saved is None or (header is not None and header.term != history.term_at(last)):
            what = "is missing" if saved is None else "does not belong to this log"
            step = "Move this node's directory aside so that its cluster refills it, or restore a backup"
            raise damage_error(f"the store is damaged: {os.path.join(opened.root, HISTORY)} {what}", next_step=step)
    if saved is not None and history != saved.history:
        save_history(disk, opened.root, history)
    return history


def load_segments(disk: Disk, directory: str, suffix: str = "") -> list[Segment]:
    """Read the headers of all segments, oldest first, and check that they follow one another.

    `suffix` follows their names. Raises `Code.UNSUPPORTED_VERSION` for a newer format, `Code.STORAGE_SERVICE_ERROR` for
    damage.
    """
    segments: list[Segment] = []
    sizes: list[int] = []
    for name in disk.list(directory):
        base = segment_base(name.removesuffix(suffix)) if name.endswith(suffix) else None
        if base is None:
            continue
        path = os.path.join(directory, name)
        with closing(disk.open(path, read_only=True)) as file:
            segment = load_segment(file, path)
            sizes.append(file.size())
        if segment.base_position != base:
            raise damaged(path, f"its header names position {segment.base_position}")
        segments.append(segment)
    for (left, right), size in zip(pairwise(segments), sizes, strict=False):
        length = right.base_position - left.base_position
        if length <= 0 or size < length + SEGMENT_HEADER_BYTES or right.base_index <= left.base_index:
            what = f"it does not reach the next segment, which starts at {right.base_position}"
            raise damaged(left.path, what, position=left.base_position + size - SEGMENT_HEADER_BYTES)
    return segments


def _first_segment(disk: Disk, directory: str, capacity: int, zero_fill: bool, salt: int) -> Segment:
    spare = Spare(disk, directory, "spare-0", capacity)
    spare.make(zero_fill=zero_fill)
    segment, header = new_segment(directory, 0, 0, capacity, salt)
    spare.publish(segment, header).close()
    return segment


def _recover(
    disk: Disk, root: str, segments: list[Segment], file: File, mark: CleanMark | None, from_index: int
) -> Opened:
    last = segments[-1]
    read = segment_read(file, last)
    directory = os.path.join(root, "log")
    if mark is not None:
        check_clean(read, last, mark)
        end = mark.last_index + 1, mark.last_position, mark.end_position
        recovery = Recovery(True, 0, None)
    else:
        entries = _scan_sealed(disk, segments, from_index)
        found = scan(read, last)
        cut = judge(read, last, found)
        if cut is not None:
            _cut(file, last, cut)
        _write_again(file, last, found)
        end = found.next_index, found.last_position, found.position
        recovery = Recovery(False, entries + found.entries, cut)
    opened = Opened(root, directory, segments, *end, file, recovery)
    if from_index > opened.next_index:
        raise damaged(
            last.path,
            f"the log ends here, but entries up to {from_index - 1} had been synced",
            position=opened.end_position,
            index=opened.next_index,
        )
    return opened


def _scan_sealed(disk: Disk, segments: list[Segment], from_index: int) -> int:
    """Check the segments before the last that hold entries from `from_index` on; returns how many entries they have.

    They were synced before the next one was begun, so whatever is wrong with them is damage.
    """
    entries = 0
    for segment, following in pairwise(segments):
        if following.base_index <= from_index:
            continue
        file = disk.open(segment.path, read_only=True)
        found = scan(segment_read(file, segment, following.base_position), segment)
        file.close()
        if (found.position, found.next_index) != (following.base_position, following.base_index):
            raise damaged(
                segment.path, "the entry is incomplete or corrupt", position=found.position, index=found.next_index
            )
        entries += found.entries
    return entries


def _cut(file: File, segment: Segment, cut: TornTail) -> None:
    """Truncate the torn bytes durably, so that they can never be read as valid later."""
    file.truncate(cut.position - segment.base_position + SEGMENT_HEADER_BYTES)
    file.sync()


def _write_again(file: File, segment: Segment, found: Scan) -> None:
    """Write the entries that may not be on the disk once more.

    If a sync failed before the restart, the system may show what it never wrote, and the next sync would not write it
    either, since it thinks the pages are clean. Written again they are not.
    """
    read = segment_read(file, segment, found.position)
    position = segment.base_position
    point = segment.points.before(found.proven + 1)
    if point is not None:
        position = hop(read, point[1], point[0], found.proven + 1)
    while chunk := read(position, CHUNK_BYTES):
        file.write_at(position - segment.base_position + SEGMENT_HEADER_BYTES, [chunk])
        position += len(chunk)


def _ready(opened: Opened, *, zero_fill: bool) -> None:
    """Restore the last segment's full size and sync, making all recovered entries durable."""
    segment, file = opened.segments[-1], opened.file
    size = file.size()
    if size < segment.capacity:
        file.allocate(segment.capacity)
        if zero_fill:
            fill_zeros(file, size, segment.capacity)
    file.sync()
