"""A cluster's backup directory, which holds a series of backups for each log that has led.

Nodes have the same entries in different files, so a backup continues only from the node that began it. The first
series is the directory itself, laid out as in `backup.py`; the others are such directories inside it.

    cluster      the id of the cluster
    series-2/    the backups from a second node, and so on
"""

from __future__ import annotations

import os
import re

from openmessaging.model.backup import BackupPlan
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage.backup import Manifest, Progress, Read, Written, read_manifest, write_backup
from openmessaging.storage.files import contents, replace_whole
from openmessaging.storage.restore import manifest_of
from openmessaging.system.disk import Disk

CLUSTER = "cluster"
_SERIES = re.compile(r"series-(\d+)")


def write_cluster_backup(
    disk: Disk, directory: str, cluster_id: str, plan: BackupPlan, read: Read, progress: Progress
) -> tuple[Written, bool]:
    """Continue the series that the leader's log fits, or begin one. Returns the result, and whether it began a further
    series. `cluster_id` is empty for a node of release 0.2.0.

    Raises as `write_backup`, with 1418 for a directory that is not known to be this cluster's.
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
        raise error(1418, reason, next_step="Back up into a new directory; this one can still be restored")
    number = 2
    while (path := os.path.join(directory, f"series-{number}")) in complete:
        number += 1
    disk.make_directory(path)
    disk.sync_directory(directory)
    return write_backup(disk, path, plan, read, progress), True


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
    paths = [directory, *(os.path.join(directory, name) for name in disk.list(directory) if _SERIES.fullmatch(name))]
    found = [(path, manifest) for path in paths if (manifest := read_manifest(disk, path)) is not None]
    return dict(sorted(found, key=lambda each: (-each[1].points[-1].index, -each[1].points[-1].time_ms)))
