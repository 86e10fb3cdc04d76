"""Restore points, and verification of a restored store's state."""

from __future__ import annotations

import hashlib
import os
import random
from contextlib import closing

from openmessaging.broker import snapshot
from openmessaging.broker.entry import HEAD
from openmessaging.broker.runner import SET_BACK_MS
from openmessaging.broker.state import State
from openmessaging.broker.store import StoreOptions, load_state
from openmessaging.model.errors import bad_argument
from openmessaging.storage.log import Log
from openmessaging.storage.restore import data_entries, manifest_of
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system import Disk


def index_at(disk: Disk, backup: str, time_ms: int) -> int:
    """The last entry that a backup's store had at a time.

    Raises `Code.BAD_PARAMETER` if the store's clock was set back across that time, so that it passed it twice.
    """
    manifest = manifest_of(disk, backup)
    # The time that `oms backup` has printed means that backup, whatever the clock did.
    if made := [point.index for point in manifest.points if point.time_ms == time_ms]:
        return made[-1]
    ends: list[int] = []
    latest_ms = time_ms
    for index, body in data_entries(disk, backup, manifest):
        made_ms: int = HEAD.unpack_from(body)[3]
        if made_ms > latest_ms:
            if latest_ms == time_ms:
                ends.append(index - 1)
            latest_ms = made_ms
        elif made_ms <= time_ms and latest_ms - made_ms > SET_BACK_MS:
            latest_ms = time_ms
    if latest_ms == time_ms:
        ends.append(manifest.points[-1].index)
    if len(ends) > 1:
        text = f"the store's clock was set back, and passed that time {len(ends)} times"
        step = f"Name an entry: `--to {ends[0]}` for the first time, `--to {ends[-1]}` for the last"
        raise bad_argument(text, next_step=step)
    return ends[0]


def digest_of(disk: Disk, directory: str) -> str:
    """The SHA-256 of a closed store's state; builds its indexes as a side effect. Raises as `open_store`."""
    found = SnapshotStore(disk, os.path.join(directory, "snapshots")).newest()
    storage = Log.open(disk, directory, zero_fill=False, scan_from=found[0] + 1 if found else 0)
    with closing(storage):
        applier = load_state(disk, directory, storage, found, StoreOptions(), random.Random(0))  # noqa: S311 - draws nothing
        with closing(applier.indexes), closing(applier.engine.timers):
            applier.replay(storage.max_index())
            applier.indexes.sync()
            return hashlib.sha256(applier.engine.snapshot()).hexdigest()


def is_backed_up_state(disk: Disk, directory: str, digest: str, noted: str) -> bool:
    """Whether a restored store's `digest` matches the one `noted` in the backup.

    A later release may encode more fields, so on a mismatch the backup's snapshot is re-encoded and compared again.
    """
    if digest == noted:
        return True
    found = SnapshotStore(disk, os.path.join(directory, "snapshots")).newest()
    if found is None or hashlib.sha256(found[1]).hexdigest() != noted:
        return False
    state = State()
    snapshot.load(state, found[1])
    return hashlib.sha256(snapshot.Capture(state).encode()).hexdigest() == digest
