"""A backup directory as series of backups, each an unbroken piece of one log.

A series ends when the store has freed what follows its last backup, or another node leads: nodes have the same entries
in different files. The first series is the directory itself, laid out as in `backup.py`; the others are inside it.

    store or cluster   the id of what is backed up here
    series-2/          the second series, and so on
"""

from __future__ import annotations

import os

import msgspec

from openmessaging.model.driver.backup import BackupPlan
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.storage.backup import (
    IDENTITY,
    SERIES,
    Manifest,
    Progress,
    Read,
    Written,
    has_gap,
    read_manifest,
    write_backup,
)
from openmessaging.storage.files import contents, replace_whole
from openmessaging.storage.restore import manifest_of
from openmessaging.system.disk import Disk

CLUSTER = "cluster"
STORE = "store"


class Restorable(msgspec.Struct):
    """Entries and times that can all be restored. `from_ms` is None from the store's first entry on."""

    first_index: int
    last_index: int
    from_ms: int | None
    to_ms: int


def write_store_backup(
    disk: Disk, directory: str, plan: BackupPlan, read: Read, progress: Progress
) -> tuple[Written, bool]:
    """Continue a single store's newest series, or begin one. Returns and raises as `write_cluster_backup`."""
    marker = os.path.join(directory, STORE)
    known, identity = contents(disk, marker), _identity(read)
    complete = _complete(disk, directory)
    path = next(iter(complete), directory)
    anew = bool(complete and identity) and has_gap(complete[path], plan)
    if anew and not _is_same_store(known, identity, complete[path], plan):
        reason = "the backups in this directory are of another store, or of this one before it was restored or copied"
        raise bad_argument(reason, next_step="Back up into a new directory; this one can still be restored")
    written = write_backup(disk, _new_series(disk, directory, complete) if anew else path, plan, read, progress)
    if identity and known != identity:
        replace_whole(disk, marker, [identity])
    return written, anew


def _is_same_store(known: bytes, identity: bytes, last: Manifest, plan: BackupPlan) -> bool:
    """Whether a store that has freed what follows a directory's last backup is the one that was backed up there."""
    if known:
        return known == identity

    # Up to 0.3.0 no id was noted, and no entry is left to compare. So a store passes if its log could be the sequel.
    first = plan.segments[0]
    point = last.points[-1]
    return first.base_index > point.index and first.base_position >= point.position


def _identity(read: Read) -> bytes:
    try:
        return read(IDENTITY, 0, 128)
    except OMSRuntimeException as failure:
        if failure.code != Code.BAD_PARAMETER or failure.field:
            raise
        return b""  # a server up to 0.3.0


def write_cluster_backup(
    disk: Disk, directory: str, cluster_id: str, plan: BackupPlan, read: Read, progress: Progress
) -> tuple[Written, bool]:
    """Continue the series that the leader's log fits, or begin one. Returns the result, and whether it began a further
    series. `cluster_id` is empty for a node of release 0.2.0.

    Raises as `write_backup`, with `Code.BAD_PARAMETER` for a directory that is not known to be this cluster's.
    """
    marker = os.path.join(directory, CLUSTER)
    known = contents(disk, marker).decode(errors="replace").strip()
    complete = _complete(disk, directory)
    for path in complete or [directory]:
        try:
            written = write_backup(disk, path, plan, read, progress)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER or failure.field or not complete:  # a field names a call's argument
                raise
        else:
            if cluster_id and known != cluster_id:
                replace_whole(disk, marker, [f"{cluster_id}\n".encode()])
            return written, False
    if not cluster_id or known != cluster_id:
        reason = "the backups in this directory are of another store or cluster"
        if known and cluster_id:
            reason += ", or of this one before it was restored or recovered"
        else:
            reason += ", or were made from another node with release 0.2.0"
        raise bad_argument(reason, next_step="Back up into a new directory; this one can still be restored")
    return write_backup(disk, _new_series(disk, directory, complete), plan, read, progress), True


def _new_series(disk: Disk, directory: str, complete: dict[str, Manifest]) -> str:
    """Make the directory of the next series. Numbers only grow, also when old series are deleted."""
    numbers = [int(path.rpartition("-")[2]) for path in complete if path != directory]
    path = os.path.join(directory, f"series-{max(numbers, default=1) + 1}")
    disk.make_directory(path)
    disk.sync_directory(directory)
    return path


def restorable(series: dict[str, Manifest]) -> list[Restorable]:
    """What some series can restore, oldest first. Those that overlap are joined."""
    found: list[Restorable] = []
    for manifest in sorted(series.values(), key=lambda each: each.first_index):
        first, last = manifest.points[0], manifest.points[-1]
        if found and manifest.first_index <= found[-1].last_index:
            found[-1].last_index = max(found[-1].last_index, last.index)
            found[-1].to_ms = max(found[-1].to_ms, last.time_ms)
        else:
            from_ms = None if manifest.first_index < 0 else first.time_ms
            found.append(Restorable(manifest.first_index, last.index, from_ms, last.time_ms))
    return found


def series_in(disk: Disk, directory: str) -> dict[str, Manifest]:
    """Return the manifests by their directories, the one with the last backup first. Raises as `manifest_of`."""
    return _complete(disk, directory) or {directory: manifest_of(disk, directory)}


def series_for(series: dict[str, Manifest], index: int, time_ms: int | None) -> str:
    """Choose the series that restores a time, or else an entry. `series` is as from `series_in`, and reaches that far.

    A backup that ends at the entry is best, since it has a digest. Otherwise it is the series that begins earliest.
    """
    reaching = []
    for path, manifest in series.items():
        if time_ms is None and any(point.index == index for point in manifest.points):
            return path
        if any(point.index > index if time_ms is None else point.time_ms >= time_ms for point in manifest.points):
            reaching.append(path)
    return min(reaching, key=lambda path: series[path].first_index)


def _complete(disk: Disk, directory: str) -> dict[str, Manifest]:
    paths = [directory, *(os.path.join(directory, name) for name in disk.list(directory) if SERIES.fullmatch(name))]
    found = [(path, manifest) for path in paths if (manifest := read_manifest(disk, path)) is not None]
    return dict(sorted(found, key=lambda each: (-each[1].points[-1].index, -each[1].points[-1].time_ms)))
