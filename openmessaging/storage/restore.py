"""Restores a store from a backup up to a chosen entry, verifying every entry on the way."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import msgspec

from openmessaging.model.driver.backup import USERS_FILE
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.storage.backup import MANIFEST, PIECE_BYTES, Manifest, Part, Progress, read_manifest
from openmessaging.storage.files import RESTORED, contents, damage_error, write_whole
from openmessaging.storage.history import History
from openmessaging.storage.recovery import (
    CleanMark,
    SegmentRead,
    load_segments,
    save_history,
    segment_read,
    write_clean,
)
from openmessaging.storage.segment.format import (
    DATA,
    ENTRY_HEADER_BYTES,
    FORMAT,
    SEGMENT_HEADER_BYTES,
    occupied,
    segment_name,
)
from openmessaging.storage.segment.reader import walk
from openmessaging.storage.segment.writer import load_segment
from openmessaging.storage.snapshot import check_snapshot, snapshot_name
from openmessaging.system.disk import Disk, File


class Restored(msgspec.Struct, frozen=True):
    """The result of a restore."""

    index: int
    """The last entry; -1: an empty store."""
    entries: int
    size_bytes: int
    """Of the log."""
    expected: str | None
    """The expected state digest, if a backup ended at exactly this entry."""
    users: bool
    """Whether the last backup's users file was restored."""


def manifest_of(disk: Disk, backup: str) -> Manifest:
    """Read a backup's manifest. Raises `Code.BAD_PARAMETER` without a completed backup; as `read_manifest`."""
    manifest = read_manifest(disk, backup)
    if manifest is None:
        what = "was not completed" if disk.list(backup) else "is not there"
        step = "Name the directory that `oms backup` wrote to; run it again if it was interrupted"
        raise bad_argument(f"there is no backup in {backup}: {MANIFEST} {what}", next_step=step)
    return manifest


def data_entries(disk: Disk, backup: str, manifest: Manifest) -> Iterator[tuple[int, bytes]]:
    """The index and body of each data entry in a backup. Stops at the first damaged entry."""
    next_index = manifest.parts[0].base_index
    for part in manifest.parts:
        if part.base_index != next_index:
            return
        try:
            file, read, seed = _open_part(disk, backup, part)
        except OMSRuntimeException:
            return
        with closing(file):
            for _, size, _, index, _, kind, chunk, at in walk(read, part.base_position, part.base_index, seed):
                next_index = index + 1
                if kind == DATA:
                    yield index, chunk[at : at + size - ENTRY_HEADER_BYTES]


def restore_backup(disk: Disk, backup: str, target: str, last: int, progress: Progress) -> Restored:
    """Write the store of a backup into an empty directory, up to and including the entry `last`.

    Raises as `manifest_of`; `Code.BAD_PARAMETER` for a point before all that the backup holds;
    `Code.STORAGE_SERVICE_ERROR` for damage, with file, position and index. OSError when the disk fails.
    """
    manifest = manifest_of(disk, backup)
    total = sum(part.size_bytes for part in manifest.parts)
    for name in ("log", "snapshots"):
        disk.make_directory(os.path.join(target, name))
    mark = CleanMark(-1, 0, 0)
    history = History()
    done = entries = 0
    for number, part in enumerate(manifest.parts):
        mark, history, count, cut = _restore_part(disk, backup, target, part, last, mark if number else None, history)
        done += part.size_bytes
        entries += count
        progress(done, total)
        if cut:
            break
    progress(total, total)
    if mark.last_index < manifest.first_index:
        text = f"the backup begins at entry {manifest.first_index}, which is after the point to restore to"
        raise bad_argument(text, next_step="Restore to a later time, or from an older backup")
    _restore_state(disk, backup, target, manifest, mark.last_index)
    if manifest.users:
        write_whole(disk, os.path.join(target, USERS_FILE), [manifest.users])
    for name in ("log", "snapshots"):
        disk.sync_directory(os.path.join(target, name))
    if load_segments(disk, os.path.join(target, "log"))[-1].version != FORMAT:
        save_history(disk, target, history)
    write_whole(disk, os.path.join(target, RESTORED), [b""])
    write_clean(disk, target, mark)
    expected = next((point.digest for point in reversed(manifest.points) if point.index == mark.last_index), None)
    size = mark.end_position - manifest.parts[0].base_position
    return Restored(mark.last_index, entries, size, expected, bool(manifest.users))


def _open_part(disk: Disk, backup: str, part: Part) -> tuple[File, SegmentRead, int]:
    """Open a segment of a backup; return its file, its reader and the seed of its checksums."""
    path = os.path.join(backup, "log", segment_name(part.base_position))
    if not disk.exists(path):
        raise _damaged(path, "it is missing", part.base_position, part.base_index)
    file = disk.open(path, read_only=True)
    try:
        segment = load_segment(file, path)
    except OMSRuntimeException as failure:
        file.close()
        raise (
            failure if failure.code == Code.UNSUPPORTED_VERSION else _damaged(path, failure.reason, part.base_position)
        ) from failure
    if (segment.base_position, segment.base_index) != (part.base_position, part.base_index):
        file.close()
        raise _damaged(path, "it is another segment", part.base_position, part.base_index)
    return file, segment_read(file, segment, _end_of(part)), segment.seed


def _end_of(part: Part) -> int:
    return part.base_position + part.size_bytes - SEGMENT_HEADER_BYTES


def _restore_part(
    disk: Disk, backup: str, target: str, part: Part, last: int, before: CleanMark | None, history: History
) -> tuple[CleanMark, History, int, bool]:
    """Restore a segment; return its end, the history so far, its entry count, and whether the point was reached."""
    name = segment_name(part.base_position)
    file, read, seed = _open_part(disk, backup, part)
    with closing(file):
        mark, history, entries, cut = _walked(read, part, seed, last, before, history)
        if not cut and mark.end_position != _end_of(part):
            path = os.path.join(backup, "log", name)
            raise _damaged(path, "the entry is incomplete or corrupt", mark.end_position, mark.last_index + 1)
        if entries or before is None:
            _copy(file, disk, os.path.join(target, "log", name), mark.end_position - part.base_position)
    return mark, history, entries, cut


def _walked(
    read: SegmentRead, part: Part, seed: int, last: int, before: CleanMark | None, history: History
) -> tuple[CleanMark, History, int, bool]:
    mark = before or CleanMark(part.base_index - 1, part.base_position, part.base_position)
    entries = 0
    last_term = history.term_at(mark.last_index)
    for position, size, _, index, term, kind, chunk, at in walk(read, part.base_position, part.base_index, seed):
        if index > last:
            return mark, history, entries, True
        if kind != DATA or term != last_term:
            body = chunk[at : at + size - ENTRY_HEADER_BYTES]
            history, last_term = history.with_entry(index, kind, term, body), term
        mark = CleanMark(index, position, position + occupied(size))
        entries += 1
    return mark, history, entries, False


def _copy(file: File, disk: Disk, path: str, size: int) -> None:
    made = disk.open(path, create=True)
    end = SEGMENT_HEADER_BYTES + size
    for at in range(0, end, PIECE_BYTES):
        made.write_at(at, [file.read_at(at, min(PIECE_BYTES, end - at))])
    made.sync()
    made.close()


def _restore_state(disk: Disk, backup: str, target: str, manifest: Manifest, index: int) -> None:
    """Copy the newest valid snapshot up to an entry. Without one, the log must be complete for a full replay."""
    problems: list[str] = []
    for point in reversed(manifest.points):
        if point.index <= index and point.index >= 0:
            name = snapshot_name(point.index)
            path = os.path.join(backup, "snapshots", name)
            data = contents(disk, path)
            problem = check_snapshot(data, point.index, path) if disk.exists(path) else "it is missing"
            if problem is None:
                write_whole(disk, os.path.join(target, "snapshots", name), [data])
                return
            problems.append(f"{path}: {problem}")
    if manifest.first_index >= 0:
        step = "Take another copy of the backup, or an older one"
        raise damage_error(f"the backup is damaged: {'; '.join(problems)}", next_step=step)


def _damaged(path: str, what: str, position: int, index: int | None = None) -> OMSRuntimeException:
    place = f"position {position}" + ("" if index is None else f", index {index}")
    step = "Take another copy of the backup; `--to` an earlier point leaves this out"
    return damage_error(f"the backup is damaged: {path} at {place}: {what}", next_step=step)
