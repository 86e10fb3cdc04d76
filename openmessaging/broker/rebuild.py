"""Rebuilds a running store's state from its log after an interrupted change.

The log is authoritative. Indexes and timers are kept, and completed with the last entry.
"""

from __future__ import annotations

from functools import partial

from openmessaging.broker.entry import decode
from openmessaging.broker.runner import Runner
from openmessaging.broker.timers import delays
from openmessaging.storage.index import PartitionIndexes
from openmessaging.storage.memory import MemorySnapshots
from openmessaging.storage.snapshot import SnapshotStore


def rebuild_state(snapshots: SnapshotStore | MemorySnapshots, runner: Runner) -> None:
    """Restore the newest snapshot and replay the log after it. Called under the runner's lock."""
    engine, storage = runner.engine, runner.storage
    found, durable = snapshots.newest(), engine.durable
    if found is None:
        engine.clear()
    else:
        engine.restore(found[1])
    engine.set_durable(durable)
    last = storage.max_index()
    for stored in storage.entries(0 if found is None else found[0] + 1):
        entry, spans = decode(stored.body)
        add, body = (partial(_add_missing, runner.indexes), stored.body) if stored.index == last else (_skip, None)
        engine.apply_entry(entry, stored.index, stored.body_position, spans, add, body)
    engine.prepared.wait_for_holders(runner.clock.now_ms())  # The log does not have the producers' holds.
    if runner.alarm.needs_rebuild:
        engine.timers.clear()
        delays.rebuild(engine.timers, engine, runner.contents)
        runner.alarm.needs_rebuild = False


def _add_missing(indexes: PartitionIndexes, partition_id: int, base_offset: int, *rest: int) -> None:
    """Add a batch to the index if it lacks it."""
    if indexes.next(partition_id, base_offset) is None:
        indexes.add(partition_id, base_offset, *rest)


def _skip(*_: int) -> None:
    """Pass over a batch that the index has."""
