"""Applies the durable entries after a snapshot, when a store opens and on a follower."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.draft import Limits
from openmessaging.broker.engine import Engine, Random
from openmessaging.broker.entry import (
    Compact,
    DeleteQueue,
    Entry,
    Extend,
    Generation,
    Lease,
    Retry,
    SetBack,
    Trim,
    decode,
)
from openmessaging.broker.jobs.index import JobIndex
from openmessaging.broker.reindex import index_compaction, rebuild_indexes
from openmessaging.broker.timers import delays
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.clock_watch import Jump
from openmessaging.storage.files import failed
from openmessaging.storage.index import IndexDamaged, PartitionIndexes
from openmessaging.storage.interface import Storage, StoredEntry
from openmessaging.storage.timer_index import TimerIndex

_SETS_DEADLINES = (Lease, Retry, Extend, SetBack)


class Applier:
    """Loads the broker's state from a snapshot and replays the log after it. Used by one thread.

    Index and timer files are caches that may be damaged, or newer than the snapshot. Those that cannot be used are
    rebuilt by `repair`, after the replay: a message of the snapshot may only exist as a copy in a later entry.

    Raises `Code.UNSUPPORTED_VERSION` for files of a newer format, `Code.STORAGE_SERVICE_ERROR` if they cannot be
    opened.
    """

    def __init__(
        self,
        storage: Storage,
        indexes: PartitionIndexes,
        timers: TimerIndex,
        snapshot: tuple[int, bytes] | None,
        limits: Limits,
        chance: Random,
    ) -> None:
        self.storage = storage
        self.indexes = indexes
        self.contents = contents = StoredContents(storage, indexes)
        self.engine = engine = Engine(contents, chance, limits, timers)
        contents.state = engine
        contents.place_of = partial(_place_of, engine)
        contents.repair = lambda number: rebuild_indexes(storage, indexes, engine, self.applied, [number])
        self.job_index = JobIndex(storage, contents)
        self.applied = -1
        """The index of the last entry applied."""
        self.latest_ms = 0
        """The latest time of the entries since the last one that has set a deadline, including that one."""
        self.stale: set[int] = set()
        """Ids of the partitions whose index must be rebuilt."""
        if snapshot is not None:
            self.applied = snapshot[0]
            engine.restore(snapshot[1])
            engine.set_durable(self.applied)
            self._restore_indexes()
        self.timers_stale = not _restore_timers(timers, snapshot) and bool(delays.pending_partitions(engine))

    def _restore_indexes(self) -> None:
        for partition in self.engine.partitions.values():
            empty = partition.start == partition.end
            try:
                self.indexes.restore(partition.id, partition.end, partition.start if empty else None)
            except IndexDamaged:
                self.stale.add(partition.id)

    def replay(self, to_index: int) -> None:
        """Apply the entries up to an index, and `repair`.

        Raises `Code.STORAGE_SERVICE_ERROR` for damage, `Code.UNSUPPORTED_VERSION`.
        """
        for stored in self.storage.entries(self.applied + 1, to_index):
            self.apply(stored, *decode(stored.body))
        self.applied = to_index
        self.engine.set_durable(to_index)
        self.repair()

    def apply(self, stored: StoredEntry, entry: Entry, spans: Sequence[tuple[int, int]]) -> None:
        """Apply the next entry, with the changes of the index that its writer made once it was durable."""
        engine = self.engine
        engine.durable = index = stored.index
        self.latest_ms = max(self.latest_ms, entry.now_ms)
        for operation in entry.operations:
            if operation.__class__ is DeleteQueue:  # first: afterwards its partitions are unknown
                self._drop_indexes(operation.queue_id)
            elif isinstance(operation, _SETS_DEADLINES):
                self._follow_clock(operation, entry.now_ms)

        copies = engine.apply_entry(entry, index, stored.body_position, spans, self.indexes.add, stored.body)
        self.applied = index
        if copies and _copies_are_current(engine, entry, index):
            for placed, position in copies:
                with self._changing_index(placed.partition_id):
                    self.indexes.relocate(placed.partition_id, placed.base_offset, position)
        for operation in entry.operations:
            if operation.__class__ is Trim:
                with self._changing_index(operation.partition_id):
                    self.indexes.trim(operation.partition_id, operation.start)
            elif operation.__class__ is Compact and operation.partition_id in engine.partitions:
                with self._changing_index(operation.partition_id):
                    index_compaction(self.storage, self.indexes, engine.partitions[operation.partition_id], index)

    def _follow_clock(self, operation: Lease | Retry | Extend | SetBack, now_ms: int) -> None:
        """Note that the deadlines follow the clock of an entry, and tell the indexes if that clock was set back."""
        self.latest_ms = now_ms
        if isinstance(operation, SetBack):
            self.indexes.note_jump(Jump(now_ms + operation.by_ms, now_ms))
        elif isinstance(operation, Extend):
            self.indexes.note_jump(Jump(now_ms + operation.set_back_ms, now_ms))

    def repair(self) -> None:
        """Rebuild the stale indexes and timers from the applied entries. Raises `Code.STORAGE_SERVICE_ERROR`."""
        engine = self.engine
        if stale := sorted(self.stale & engine.partitions.keys()):
            rebuild_indexes(self.storage, self.indexes, engine, self.applied, stale)
            with suppress(OMSRuntimeException):  # for `oms store info`, and so that a crash costs no further rebuild
                self.indexes.sync()
        self.stale.clear()
        if self.timers_stale:
            engine.timers.clear()
            delays.rebuild(engine.timers, engine, self.contents)
            self.timers_stale = False

    @contextmanager
    def _changing_index(self, partition_id: int) -> Iterator[None]:
        """Mark an index as stale if changing it fails, so that no entry is left half applied."""
        try:
            yield
        except OMSRuntimeException, OSError:
            self.stale.add(partition_id)

    def _drop_indexes(self, queue_id: int) -> None:
        for partition in self.engine.partitions.values():
            if partition.queue.id == queue_id:
                with suppress(OMSRuntimeException):  # a file that stays is never read again
                    self.indexes.drop(partition.id)


def _copies_are_current(engine: Engine, entry: Entry, index: int) -> bool:
    """Whether an entry's copied batches are current. A compaction's output is from its completion until the next."""
    for operation in entry.operations:
        if isinstance(operation, Generation):
            partition = engine.partitions.get(operation.partition_id)
            return partition is not None and partition.generation == operation.number and index >= partition.first_index
    return True


def _restore_timers(timers: TimerIndex, found: tuple[int, bytes] | None) -> bool:
    """Load the timers up to the snapshot; False if they must be rebuilt."""
    try:
        if found is not None:
            return timers.restore(found[0])
        timers.forget_files()
    except OSError as failure:
        step = "Check the disk and the directory's permissions"
        raise failed("cannot open the timers", failure, next_step=step) from failure
    return True


def _place_of(engine: Engine, partition_id: int) -> str:
    partition = engine.partitions.get(partition_id)
    if partition is None or partition is engine.prepared.prepared_partition:
        return "prepared messages" if partition is not None else f"a deleted queue (partition id {partition_id})"
    return f"{partition.queue.name}, partition {partition.number}"
