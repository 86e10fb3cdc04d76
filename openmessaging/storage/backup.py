"""Writes a backup directory: log segments, snapshots, and a manifest that lists them.

    backup.json          what belongs to it, with sizes and CRCs; written last, so that a backup is complete or absent
    log/<position>.seg   segments, each up to where it was backed up
    snapshots/<index>    the state after the last entry of each backup

Backed up again into the same directory, it grows by what is new; nothing that the manifest names is ever changed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator

import google_crc32c
import msgspec

from openmessaging.model.driver.backup import STATE, USERS_FILE, BackupPlan
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.storage.files import contents, damage_error, replace_whole, write_whole
from openmessaging.storage.recovery import scan, segment_read
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES, newer_format, segment_name
from openmessaging.storage.segment.writer import load_segment
from openmessaging.storage.snapshot import encode_snapshot, snapshot_name
from openmessaging.system.disk import Disk, File
from openmessaging.system.files import CLUTTER

FORMAT = 1
MANIFEST = "backup.json"
LOCK = "LOCK"
"""The lock file, held during a backup."""
BEGUN = "begun"
"""A marker file that exists until the first backup completes."""
SERIES = re.compile(r"series-[0-9]+")
"""The subdirectories of further series, see `backup_series.py`."""
IDENTITY = -2
"""Read this instead of a segment's position to get the store's id."""
PIECE_BYTES = 1 << 20
Read = Callable[[int, int, int], bytes]
"""Reads the source: base position, from byte, size."""
Progress = Callable[[int, int], object]
"""Called with bytes copied and total bytes."""


class Part(msgspec.Struct):
    """A segment, as far as it was backed up."""

    base_index: int
    base_position: int
    size_bytes: int
    crc: int


class Point(msgspec.Struct):
    """One backup: the store after an entry."""

    index: int
    position: int
    time_ms: int
    digest: str


class Manifest(msgspec.Struct):
    """The contents of a backup."""

    format: int
    first_index: int
    """The earliest entry that can be restored to; -1: the empty store."""
    points: list[Point]
    parts: list[Part]
    users: bytes = b""
    """The users file at the last backup, so that restoring an earlier point revives no revoked key."""


class Written(msgspec.Struct, frozen=True):
    """The result of a backup."""

    index: int
    time_ms: int
    digest: str
    first_index: int
    copied_bytes: int
    size_bytes: int
    """Of the log in the backup."""


def read_manifest(disk: Disk, directory: str) -> Manifest | None:
    """Read a directory's manifest; None if it has no backup.

    Raises `Code.UNSUPPORTED_VERSION` for one of a newer release, `Code.STORAGE_SERVICE_ERROR` for a damaged one.
    """
    path = os.path.join(directory, MANIFEST)
    if not disk.exists(path):
        return None
    text = contents(disk, path)
    try:
        version = msgspec.json.decode(text, type=dict)["manifest"]["format"]
        if isinstance(version, int) and version > FORMAT:
            raise newer_format(path, version, FORMAT)
        signed = msgspec.json.decode(text, type=_Signed)
        if signed.crc == google_crc32c.value(bytes(signed.manifest)):
            return msgspec.json.decode(signed.manifest, type=Manifest)
    except msgspec.DecodeError, LookupError, TypeError:
        pass
    raise damage_error(
        f"the backup is damaged: {path} fails its checksum", next_step="Take another copy, or an older one"
    )


class _Signed(msgspec.Struct):
    manifest: msgspec.Raw
    crc: int


def write_backup(disk: Disk, directory: str, plan: BackupPlan, read: Read, progress: Progress) -> Written:
    """Back up into a directory, which is empty, or holds earlier backups of the same store.

    Raises `Code.BAD_PARAMETER` for a directory that holds something else, or backups of another store or another
    history of it; `Code.STORAGE_SERVICE_ERROR` for damage in the source (with its position) or a failing disk.
    """
    manifest = _begun(disk, directory)
    known = {part.base_position: part for part in manifest.parts}
    _check_continues(manifest, plan, read)
    missing = [
        (segment, known.get(segment.base_position) or Part(segment.base_index, segment.base_position, 0, 0))
        for segment in plan.segments
    ]
    total = sum(segment.size_bytes - part.size_bytes for segment, part in missing) + plan.state_bytes
    done = 0
    for segment, part in missing:
        if part.size_bytes == segment.size_bytes:
            continue
        grown = msgspec.structs.replace(part)
        path = os.path.join(directory, "log", segment_name(part.base_position))
        file = disk.open(path, create=True)
        file.truncate(part.size_bytes)  # discard the rest of an interrupted attempt
        for at, piece in _pieces(read, segment.base_position, part.size_bytes, segment.size_bytes):
            file.write_at(at, [piece])
            grown.crc = google_crc32c.extend(grown.crc, piece)
            grown.size_bytes += len(piece)
            done += len(piece)
            progress(done, total)
        file.sync()
        _check_entries(file, path, part, grown)
        file.close()
        known[part.base_position] = grown
    manifest.parts = [known[position] for position in sorted(known)]
    manifest.users = plan.users or manifest.users
    state = b"".join(piece for _, piece in _pieces(read, STATE, 0, plan.state_bytes))
    if plan.index >= 0:
        path = os.path.join(directory, "snapshots", snapshot_name(plan.index))
        write_whole(disk, path, encode_snapshot(plan.index, state))
    progress(total, total)
    if not manifest.points:
        manifest.first_index = -1 if plan.segments[0].base_index == 0 else plan.index
    if not manifest.points or (manifest.points[-1].index, manifest.points[-1].time_ms) < (plan.index, plan.time_ms):
        if len(manifest.points) > 1 and manifest.points[-2].index == plan.index:
            manifest.points.pop()  # of an idle store, the first and the latest backup tell all
        manifest.points.append(Point(plan.index, plan.position, plan.time_ms, plan.digest))
    disk.sync_directory(os.path.join(directory, "log"))
    disk.sync_directory(os.path.join(directory, "snapshots"))
    _sign(disk, directory, manifest)
    size = sum(part.size_bytes for part in manifest.parts)
    return Written(plan.index, plan.time_ms, plan.digest, manifest.first_index, done + len(state), size)


def users_in(disk: Disk, store: str) -> bytes:
    """Read a store's users file; empty if it is missing. Raises OSError."""
    return contents(disk, os.path.join(store, USERS_FILE))


def check_target(disk: Disk, directory: str) -> None:
    """Check that a directory may be backed up into. Raises `Code.BAD_PARAMETER` when it holds other things."""
    names = [name for name in disk.list(directory) if name != LOCK and name not in CLUTTER]
    if names and not any(name in (BEGUN, MANIFEST) or _is_series(disk, directory, name) for name in names):
        step = "Name an empty directory, or one that `oms backup` made"
        raise bad_argument(f"{directory} holds other files, such as {names[0]}", next_step=step)


def _is_series(disk: Disk, directory: str, name: str) -> bool:
    return bool(SERIES.fullmatch(name)) and disk.exists(os.path.join(directory, name, MANIFEST))


def has_gap(manifest: Manifest, plan: BackupPlan) -> bool:
    """Whether the store has freed the segment in which the last backup ended."""
    return plan.segments[0].base_position > manifest.parts[-1].base_position


def _begun(disk: Disk, directory: str) -> Manifest:
    """Read the manifest, or initialize a new backup directory."""
    manifest = read_manifest(disk, directory)
    if manifest is not None:
        return manifest
    check_target(disk, directory)
    disk.make_directory(directory)
    write_whole(disk, os.path.join(directory, BEGUN), [b"\n"])
    disk.sync_directory(directory)
    for name in ("log", "snapshots"):
        disk.make_directory(os.path.join(directory, name))
    return Manifest(FORMAT, 0, [], [])


def _check_continues(manifest: Manifest, plan: BackupPlan, read: Read) -> None:
    """Check that the source continues the history of the earlier backups."""
    if not manifest.parts:
        return
    last = manifest.parts[-1]
    step = "Back up into a new directory; this one can still be restored"
    source = next((each for each in plan.segments if each.base_position == last.base_position), None)
    if has_gap(manifest, plan):
        raise bad_argument(
            "the store has already deleted the entries that follow the last backup in this directory", next_step=step
        )
    if source is None or source.size_bytes < last.size_bytes or plan.index < manifest.points[-1].index:
        raise bad_argument("the backups in this directory are of another store, or of a diverged copy", next_step=step)
    crc = 0
    for _, piece in _pieces(read, last.base_position, 0, last.size_bytes):
        crc = google_crc32c.extend(crc, piece)
    if crc != last.crc:
        raise bad_argument("the backups in this directory are of another store, or of a diverged copy", next_step=step)


def _check_entries(file: File, path: str, before: Part, part: Part) -> None:
    """Verify all copied entries, so that backing up a damaged store fails."""
    segment = load_segment(file, path)
    end = part.base_position + part.size_bytes - SEGMENT_HEADER_BYTES
    found = scan(segment_read(file, segment, end), segment)
    if found.position != end:
        text = f"the store is damaged: {os.path.basename(path)} at position {found.position}, index {found.next_index}"
        kept = f"; {before.size_bytes:,} bytes of it were backed up earlier" if before.size_bytes else ""
        raise damage_error(
            text + kept, next_step="Skip the damaged messages: oms store repair; earlier backups are as they were"
        )


def _pieces(read: Read, base_position: int, at: int, end: int) -> Iterator[tuple[int, bytes]]:
    while at < end:
        piece = read(base_position, at, min(PIECE_BYTES, end - at))
        if not piece:
            raise error(
                Code.STORAGE_SERVICE_ERROR,
                f"the store ended at byte {at:,} of {end:,}",
                next_step="Begin the backup again",
            )
        yield at, piece
        at += len(piece)


def _sign(disk: Disk, directory: str, manifest: Manifest) -> None:
    text = msgspec.json.format(msgspec.json.encode(manifest), indent=0)
    signed = _Signed(msgspec.Raw(text), google_crc32c.value(text))
    replace_whole(disk, os.path.join(directory, MANIFEST), [msgspec.json.encode(signed)])
    if disk.exists(os.path.join(directory, BEGUN)):
        disk.remove(os.path.join(directory, BEGUN))
