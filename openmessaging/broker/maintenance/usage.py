"""A store's partitions and what holds its space, read from its files without opening it."""

from __future__ import annotations

import os.path
from contextlib import nullcontext

from openmessaging.broker import snapshot
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import decode
from openmessaging.broker.maintenance.live import Holder, LiveBytes
from openmessaging.broker.maintenance.verify import replay_engine
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage import inspect
from openmessaging.storage.cache import OpenFiles
from openmessaging.storage.files import failed
from openmessaging.storage.index import PartitionIndexes
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system import Clock, Disk


def _load_newest_snapshot(engine: Engine, directory: str, disk: Disk) -> int:
    """Load a store's newest snapshot, and return the index of the last entry in it, or -1 if there is no snapshot."""
    found = SnapshotStore(disk, os.path.join(directory, "snapshots")).newest()
    if found is None:
        return -1

    index, state = found
    snapshot.load(engine, state)
    return index


def partitions_in_snapshot(directory: str, disk: Disk) -> dict[int, tuple[str, int]]:
    """Return the queue and the number of each partition in the newest snapshot, by the partition's id.

    The result is empty if there is no snapshot, or if it cannot be read.
    """
    engine = replay_engine()
    try:
        _load_newest_snapshot(engine, directory, disk)
    except OMSRuntimeException, OSError:
        return {}

    return {each.id: (queue.name, each.number) for queue in engine.queues.values() for each in queue.partitions}


def holders_in(directory: str, disk: Disk, clock: Clock) -> list[Holder]:
    """The live bytes of a store that may be in use, the largest first. It reads the log after the newest snapshot.

    Raises `Code.STORAGE_SERVICE_ERROR` if files are damaged or missing, `Code.UNSUPPORTED_VERSION` for those of a newer
    release.
    """
    engine = replay_engine()
    indexes, files = PartitionIndexes(None, os.path.join(directory, "index"), clock), OpenFiles(disk)
    added: list[tuple[int, ...]] = []
    try:
        applied = _load_newest_snapshot(engine, directory, disk)
        ends = {number: each.end for number, each in engine.partitions.items()}
        for item in inspect.dump(directory, disk, from_index=applied + 1):
            if item.problem is not None or item.index <= applied:  # the last entry may be half written
                continue
            if item.index > applied + 1:
                raise error(
                    Code.STORAGE_SERVICE_ERROR,
                    f"entry {applied + 1} cannot be read",
                    next_step="Run `oms store verify`",
                )
            engine.durable = applied = item.index
            if item.kind == EntryKind.DATA:
                entry, spans = decode(item.body)
                engine.apply_entry(entry, applied, 0, spans, lambda *batch: added.append(batch))
        ends = {number: max(ends.get(number, 0), each.compacted) for number, each in engine.partitions.items()}
        for number, end in ends.items():
            if engine.partitions[number].start < end:
                indexes.look_at(files, number, end)
        for number, base_offset, *rest in added:
            if number in ends and base_offset >= ends[number]:
                indexes.add(number, base_offset, *rest)
        return LiveBytes(engine, indexes, nullcontext()).holders()
    except OSError as failure:
        raise failed(f"cannot read {failure.filename or directory}", failure) from failure
    finally:
        files.clear()
