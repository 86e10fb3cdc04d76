"""Restore points, and verification of a restored store's state."""

from __future__ import annotations

import hashlib
import os
import random
from contextlib import closing

from openmessaging.broker import snapshot
from openmessaging.broker.entry import HEAD
from openmessaging.broker.state import State
from openmessaging.broker.store import StoreOptions, load_state
from openmessaging.storage.log import Log
from openmessaging.storage.restore import Beyond
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system import Disk


def after_index(index: int) -> Beyond:
    """The point after an entry."""
    return lambda number, _: number > index


def after_time(time_ms: int) -> Beyond:
    """The point at a time: before the first entry that was made later."""

    def beyond(_: int, body: bytes) -> bool:
        if not body:  # one of Raft's own
            return False
        made_ms: int = HEAD.unpack_from(body)[3]
        return made_ms > time_ms

    return beyond


def digest_of(disk: Disk, directory: str) -> str:
    """The SHA-256 of a closed store's state; builds its indexes as a side effect. Raises as `open_store`."""
    found = SnapshotStore(disk, os.path.join(directory, "snapshots")).newest()
    storage = Log.open(disk, directory, zero_fill=False, scan_from=found[0] + 1 if found else 0)
    with closing(storage):
        applier = load_state(disk, directory, storage, found, StoreOptions(), random.Random(0))  # noqa: S311 - draws nothing
        with closing(applier.indexes):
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
    return hashlib.sha256(snapshot.dump(state)).hexdigest() == digest
