"""The store of a cluster's node: it follows the replicated log, and serves while the node leads.

    unloaded --load--> following --promote--> leading
        ^------------------+-------unload--------+

A follower applies committed entries and decides nothing. A leader has applied entries that may never be committed, so
its state is discarded when it is deposed. See `docs/design/failover.md`.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from openmessaging.broker import books, full_disk
from openmessaging.broker.applier import Applier
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, Reclaim, SkipLeases, decode
from openmessaging.broker.jobs.index import remove_index
from openmessaging.broker.leader import LeaderRunner, LeaderStore
from openmessaging.broker.maintenance.clock_jumps import decide_set_back
from openmessaging.broker.maintenance.maintenance import (
    FAILOVER_SNAPSHOT_ENTRIES,
    ROUND,
    Maintenance,
    merge_timers,
    snapshot_is_due,
)
from openmessaging.broker.rebuild import rebuild_state
from openmessaging.broker.receiving import downtime, in_flight
from openmessaging.broker.runner import store_closed
from openmessaging.broker.store import StoreOptions, check_begin, load_state, open_signer, skip_leases, take_over
from openmessaging.broker.timers import delays
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.storage.interface import Storage
from openmessaging.storage.log import Log
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system import Clock, Disk, SystemClock, SystemDisk

if TYPE_CHECKING:
    from openmessaging.ledger.replica import Replica

APPLY_ENTRIES = 2_000
"""Maximum entries that one call applies, which bounds how late a change of role is noticed."""


class ReplicatedStore:
    """A broker's state on one node of a cluster.

    One thread makes all calls, and may block on the disk and on a commit. This class does not lock the directory, and
    does not open or close the log. The arguments are those of `open_store`. The flush mode is ignored, since a commit
    always includes a sync.
    """

    def __init__(
        self,
        directory: str,
        options: StoreOptions,
        *,
        disk: Disk | None = None,
        clock: Clock | None = None,
        chance: random.Random | None = None,
        background: bool = True,
    ) -> None:
        self._directory = directory
        self._options = options
        self._disk = disk or SystemDisk()
        self._clock = clock or SystemClock()
        self._chance = chance or random.SystemRandom()
        self._background = background
        self._snapshots = SnapshotStore(self._disk, os.path.join(directory, "snapshots"))
        self.signer = open_signer(self._disk, directory, options, self._clock)

        self._loaded: Applier | None = None
        self.store: LeaderStore | None = None
        """The store to serve while this node leads; a new one in each term."""

        self._snapshot_index = -1
        self._bytes_since_snapshot = 0
        self._last_at_load = -1
        self._next_round = 0.0
        self._damaged_log: Storage | None = None

    @property
    def applied(self) -> int:
        """The index of the last committed entry that the state includes. May be read from any thread."""
        store = self.store
        loaded = self._loaded
        if store is not None:  # a leader applies before the commit
            return store.runner.storage.durable_index()
        return self._snapshot_index if loaded is None else loaded.applied

    @property
    def engine(self) -> Engine:
        """The state, while it is loaded."""
        return self._applier.engine

    @property
    def _applier(self) -> Applier:
        assert self._loaded is not None, "the store is not loaded"
        return self._loaded

    def step(self, replica: Replica) -> bool:
        """Do the next step that the replica's role and log require. Return whether to call again at once.

        After damage, the node waits for the leader's files. This method may be called again after an exception.

        Raises:
            OMSUnsupportException: A newer release wrote the data.
            OMSRuntimeException: The disk has failed, or the files are damaged and no other node has a copy
                (`Code.STORAGE_SERVICE_ERROR`).
        """
        try:
            return self._step(replica)
        except OMSRuntimeException as failure:
            if not replica.ask_for_refill(failure):
                raise

        self._damaged_log = replica.log
        self.unload()
        return True

    def _step(self, replica: Replica) -> bool:
        replica.make_room_for_refill(partial(self._discard, replica.log))

        storage = replica.storage  # It is None unless this node leads.
        # A leader's state is of no use to a later term.
        following = self._loaded is not None and self.store is None and not replica.snapshot_ready
        replica.core.applied = self.applied if following else -inf

        if self.store is not None:
            still_leads = self.store.runner.storage is storage
            if still_leads:
                return False
            self.unload()
            return True

        if replica.failure is not None:
            return False
        if replica.snapshot_ready:
            self._discard(replica.log)
            replica.install()
            return True
        if replica.log is self._damaged_log:  # The leader's files have not arrived yet.
            return False
        if self._loaded is None or self._loaded.storage is not replica.log:
            self.load(replica.log)
            return True
        if storage is None:
            return self._follow(replica)

        # This node was elected. It applies all committed entries, and then begins to serve.
        is_behind = self.apply(replica.commit_index)
        if is_behind:
            return True

        self._loaded.contents.report_damage = replica.report_damage
        try:
            self.promote(storage, partial(_read_index, replica, storage), replica.status().cluster_id)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.SERVICE_NOT_AVAILABLE, Code.FLUSH_TO_DISK_TIMED_OUT):
                raise
            return False  # The leadership is moving to another node.
        return True

    def load(self, log: Storage) -> None:
        """Load the newest snapshot, and become a follower of a local log. Raises as `open_store`."""
        self.unload()
        found = self._snapshots.newest()
        check_begin(log, found, self._snapshots.problems)
        if self.signer is not None:
            self.signer.reload()

        self._loaded = applier = load_state(
            self._disk, self._directory, log, found, self._options, self._chance, self._clock
        )
        if applier.timers_stale:  # they are read through the index, and a leader's may point beyond this log
            applier.stale.update(each.id for each in delays.pending_partitions(applier.engine))

        self._snapshot_index = applier.applied
        self._bytes_since_snapshot = 0
        self._last_at_load = log.max_index()

        if isinstance(log, Log):
            log.headroom_plan.copied_segments = 2  # A follower's oldest segment may reach into the leader's second.
            log.update_headroom()

    def unload(self) -> None:
        """Discard the state and close its files. On a leader whose storage is still active, this waits for a commit."""
        store, self.store = self.store, None
        applier, self._loaded = self._loaded, None
        if applier is None:
            return

        try:
            if store is not None:
                store.runner.depose()
                store.maintenance.stop()
                store.runner.stop()
                store.runner.drop_uncommitted_indexes()
        finally:  # a call that is still on its way must not write to the files of the next state
            applier.job_index.close()
            applier.indexes.abandon(store_closed())

    def _discard(self, log: Storage) -> None:
        """Close the files that are about to be replaced."""
        self.unload()
        remove_index(log)  # it lacks the jobs that were damaged in the old files

    def close(self) -> None:
        """Unload the state. A follower first writes a snapshot, to start faster. It is safe to call this twice."""
        if self._loaded is not None and self.store is None:
            with suppress(OMSRuntimeException):
                self.snapshot()
            self._loaded.job_index.save(self._clock.now_ms())
        self.unload()

    # ---- following -------------------------------------------------------------------------------------------------

    def _follow(self, replica: Replica) -> bool:
        """Do one step of a follower's work, and return whether more is left."""
        behind = self.apply(replica.commit_index)
        if self._clock.monotonic() >= self._next_round:  # also while behind, or a busy follower's disk would fill
            self._next_round = self._clock.monotonic() + ROUND
            self.maintain(replica.drop_before)
        elif self._applier.job_index.active and not behind:
            self._index_jobs()

        behind = behind or self._applier.job_index.active
        if self.signer is None:
            return behind
        self.signer.step(replica.log, self._applier.applied)
        return behind or self.signer.active

    def apply(self, commit_index: int) -> bool:
        """Apply some committed entries, and return whether more are left.

        Raises `Code.STORAGE_SERVICE_ERROR` for damage, and `Code.UNSUPPORTED_VERSION` for an entry of a newer release.
        """
        applier = self._applier
        # An index or snapshot must not refer to entries that a power cut can take from this node.
        target = min(commit_index, applier.storage.durable_index())
        last = min(target, applier.applied + APPLY_ENTRIES)
        if last <= applier.applied:
            return False

        for stored in applier.storage.entries(applier.applied + 1, last):
            entry, spans = decode(stored.body)
            if entry.operations and isinstance(entry.operations[0], Reclaim):
                self._snapshot_before_reclaim(entry.operations[0].before_index)
                self._next_round = 0.0  # The leader goes on copying, and this disk may be short too.
            applier.apply(stored, entry, spans)
            self._bytes_since_snapshot += stored.size

        applier.applied = last  # The last entry may be a control entry, which `entries` skips.
        return last < target

    def _snapshot_before_reclaim(self, before_index: int) -> None:
        """Write a snapshot before a `Reclaim` entry is applied.

        Dropping segments takes two snapshots at different indexes. At this point, one more entry is sure to follow.
        """
        if self._snapshot_index + 1 < before_index:
            with suppress(OMSRuntimeException):  # `maintain` tries again, and reports it
                self.snapshot()

    def maintain(self, drop_before: Callable[[int], object]) -> None:
        """Run one round of a follower's maintenance.

        It writes a snapshot if one is due, and drops the segments that the leader has reclaimed, as far as the replica
        allows. Raises `Code.STORAGE_SERVICE_ERROR` if the disk fails.
        """
        applier = self._applier
        log = applier.storage
        engine = applier.engine
        applier.indexes.check_clock()
        if not self._has_replayed():
            return

        applier.repair()
        engine.prune(self._clock.now_ms())
        merge_timers(engine.timers, nullcontext(), self._clock)
        self._index_jobs()

        keep_from = engine.reclaimed
        if self.signer is not None:
            self.signer.begin(applier.applied, engine.partition_ids())
            keep_from = self.signer.keep_from(keep_from)
        boundaries = (segment.base_index for segment in log.segments()[1:])
        drop_end = max((index for index in boundaries if index <= keep_from), default=0)

        new_entries = applier.applied - self._snapshot_index
        is_due = snapshot_is_due(self._bytes_since_snapshot, new_entries, FAILOVER_SNAPSHOT_ENTRIES)
        try:
            if is_due or drop_end > self._snapshots.covered_index() + 1:
                self.snapshot()
        finally:  # on a full disk, this makes room for the snapshot
            if drop_end:
                applier.indexes.sync()  # they point to the copies now
                drop_before(min(drop_end, self._snapshots.covered_index() + 1))

    def _index_jobs(self) -> None:
        applier = self._applier
        try:
            applier.job_index.maintain(self._clock.now_ms())
            full_disk.keep_room_for_results(applier.storage, applier.job_index.waiting_jobs())
        except OMSRuntimeException as failure:
            # The indexes in a leader's files may point to copies that this log has yet to receive.
            is_outside_the_log = failure.code == Code.BAD_PARAMETER
            if not is_outside_the_log:
                raise

    def snapshot(self) -> None:
        """Write a follower's snapshot, unless the newest one is current.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk is full or fails.
        """
        applier = self._applier
        index = applier.applied
        engine = applier.engine
        if index == self._snapshot_index or not self._has_replayed():
            return
        applier.repair()
        state = engine.snapshot()
        applier.indexes.sync()
        engine.timers.save(engine.timers.capture(index))
        self._snapshots.save(index, state)

        self._snapshot_index = index
        self._bytes_since_snapshot = 0

    def _has_replayed(self) -> bool:
        """Return whether the state has caught up with the files.

        Until then, the state may refer to messages whose segment was dropped.
        """
        return self._applier.applied >= min(self._last_at_load, self._applier.storage.max_index())

    # ---- leading ---------------------------------------------------------------------------------------------------

    def promote(self, storage: Storage, read_index: Callable[[], object], cluster_id: str) -> LeaderStore:
        """Begin to lead, once the first entry of the term is committed. This blocks for a commit.

        `storage` and `read_index` are passed to `LeaderRunner`. If `storage` raises, the exception is passed on, and
        the node is a follower again.
        """
        applier = self._applier
        applier.replay(storage.flush())
        last_ms = downtime.last_entry_ms(applier.storage, applier.applied)

        runner = LeaderRunner(storage, applier, self._clock, read_index)
        runner.rebuild_state = partial(rebuild_state, self._snapshots)
        runner.store_id = lambda: cluster_id
        try:
            store = LeaderStore(runner, Maintenance(runner, self._snapshots, self._snapshot_index, "always", 0), None)
            downtime.extend_leases(runner, self._clock.now_ms())
            runner.change(partial(_decide_begin, runner, last_ms, self._chance))
            # Only a former single node has an in-flight file.
            take_over(runner, in_flight.left_behind(self._disk, self._directory)[0])
            in_flight.forget(self._disk, self._directory)
        except BaseException:
            runner.drop_uncommitted_indexes()
            self.load(applier.storage)
            raise
        store.maintenance.signer = self.signer
        store.maintenance.snapshot_entries = FAILOVER_SNAPSHOT_ENTRIES
        if self._background:
            store.maintenance.start()
        self.store = store
        return store


def _decide_begin(runner: LeaderRunner, last_ms: int, chance: random.Random, engine: Engine, now_ms: int) -> Entry:
    """Return a new leader's first entry."""
    skip = SkipLeases(skip_leases(engine, chance).next_id, books.dump(engine))
    return Entry(now_ms, (skip, *decide_set_back(runner, last_ms, now_ms)))


def _read_index(replica: Replica, storage: Storage) -> None:
    """Confirm leadership in the term of a storage. In a later term, another node may have led in between."""
    replica.read_index()
    if replica.storage is not storage:
        raise OMSRuntimeException(
            Code.SERVICE_NOT_AVAILABLE,
            "this node lost leadership meanwhile",
            next_step="Connect again",
            kind=ErrorKind.NOT_LEADER,
        )
