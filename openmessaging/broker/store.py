"""Opens and closes a store: lock, snapshot, log and replay.

Recovery always loads the newest snapshot and applies every later entry. Index files are caches of the log: they are
truncated to the snapshot, and rebuilt from the whole log if missing or damaged.
"""

from __future__ import annotations

import contextlib
import logging
import os
import random
from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING

from openmessaging.broker.applier import Applier
from openmessaging.broker.calls.direct_requests import DirectRequests
from openmessaging.broker.calls.mailboxes import Mailboxes
from openmessaging.broker.draft import Limits
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, OpenProducer, Retry, SkipLeases
from openmessaging.broker.group import Group
from openmessaging.broker.maintenance.clock_jumps import follow_log, note_time_of_snapshot
from openmessaging.broker.maintenance.disk_log import DiskLog
from openmessaging.broker.maintenance.maintenance import Maintenance
from openmessaging.broker.options import StoreOptions as StoreOptions
from openmessaging.broker.rebuild import rebuild_state
from openmessaging.broker.receiving import downtime, in_flight
from openmessaging.broker.receiving.in_flight import InFlightTracker
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.storage.files import MEMBER, RESTORED, damage_error, failed
from openmessaging.storage.identity import store_id
from openmessaging.storage.index import PartitionIndexes
from openmessaging.storage.interface import Storage
from openmessaging.storage.lock import StoreLock
from openmessaging.storage.log import Log
from openmessaging.storage.memory import MemoryLog, MemorySnapshots
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.storage.timer_index import TimerIndex
from openmessaging.system import Clock, Disk, SystemClock, SystemDisk

if TYPE_CHECKING:
    from openmessaging.ledger.proofs.signer import Signer

_LOG = logging.getLogger("openmessaging.store")

LEASE_GAP = 1 << 30
"""The fewest lease ids that are skipped: more than a leader can have staged without a commit."""
_LEASE_GAP_BITS = 36
"""Of the random part of a skip. Ids have 62 bits, which lasts for a hundred million elections."""
_EPOCH_GAP = 1 << 20
"""The fewest epochs of a named producer that a restore skips, to pass those that were opened after the backup."""


class Store:
    """An open store: its runner and the parts that only opening, maintenance and closing need."""

    def __init__(
        self,
        runner: Runner,
        maintenance: Maintenance,
        lock: StoreLock | None,
        track: Callable[[], InFlightTracker] | None = None,
    ) -> None:
        self.runner = runner
        self.maintenance = maintenance
        self.mailboxes = Mailboxes()
        self.direct_requests = DirectRequests(runner, self.mailboxes)
        maintenance.each_round.append(self.direct_requests.record)
        self._lock = lock
        self._track = track
        self._in_flight: InFlightTracker | None = None

    def in_flight_tracker(self) -> InFlightTracker | None:
        """The tracker for this process's consumers; None for an in-memory store or without space for its file."""
        if self._in_flight is None and self._track is not None:
            try:
                self._in_flight = self._track()
            except OSError as cause:
                _LOG.warning(
                    "cannot track messages in flight, so a delivery just before a crash may not count: %s", cause
                )
        return self._in_flight

    def flush(self) -> None:
        """Sync staged entries and save the in-flight messages for the next owner.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        self.runner.flush()
        if self._in_flight is not None:
            self._in_flight.close()

    def close(self) -> None:
        """Refuse new calls, sync, write a snapshot, and unlock the directory. Safe to call twice.

        Raises `Code.STORAGE_SERVICE_ERROR` if the sync fails; the store is closed regardless.
        """
        runner = self.runner
        self.direct_requests.record()
        downtime.record_stop(runner)
        if not runner.shut():
            return
        try:
            try:
                self.flush()
            finally:  # a failed log keeps what it has, to be replayed
                self.maintenance.stop()
                runner.stop()
                with contextlib.suppress(OMSRuntimeException):
                    self.maintenance.snapshot()
                runner.job_index.save(runner.clock.now_ms())
                if self.maintenance.signer is not None:
                    self.maintenance.signer.finish(runner.storage, runner.engine.partition_ids())
                runner.storage.close()
        finally:
            runner.job_index.close()
            runner.indexes.close()
            runner.engine.timers.close()
            if self._lock is not None:
                self._lock.release()


def open_store(
    directory: str,
    options: StoreOptions,
    *,
    disk: Disk | None = None,
    clock: Clock | None = None,
    chance: random.Random | None = None,
    background: bool = True,
) -> Store:
    """Open or create the store in a directory.

    Args:
        directory: the location.
        options: how it is run.
        disk: the system's when None; a store on another disk takes no lock.
        clock: the system's when None.
        chance: where salts and the jitter of back-offs come from.
        background: False leaves `Store.maintenance` to be driven by the caller, on one thread: for simulations.

    Raises `Code.SERVICE_NOT_AVAILABLE` when another process (named) has it, `Code.STORAGE_SERVICE_ERROR` for damage in
    the log (with its position) or a directory that cannot be written, `Code.UNSUPPORTED_VERSION` for a store of a newer
    format, `Code.BAD_PARAMETER` for that of a cluster.
    """
    disk = disk or SystemDisk()
    clock = clock or SystemClock()
    chance = chance or random.SystemRandom()
    opening_ms = clock.now_ms()
    real = disk.__class__ is SystemDisk
    _check_single(disk, directory)  # before the lock too, which a running node holds
    lock = StoreLock.acquire(directory) if real else None
    try:
        _check_single(disk, directory)
        signer = open_signer(disk, directory, options, clock)
        snapshots = SnapshotStore(disk, os.path.join(directory, "snapshots"))
        found = snapshots.newest()
        storage = Log.open(
            disk,
            directory,
            segment_bytes=options.segment_bytes,
            zero_fill=options.flush == "always",
            scan_from=found[0] + 1 if found else 0,
            salt=chance.getrandbits(64),
        )
        if storage.recovery.cut is not None:
            _LOG.info("%s", storage.recovery.cut)
        check_begin(storage, found, snapshots.problems)
        if signer is not None:
            signer.check(storage)
        applier = load_state(disk, directory, storage, found, options, chance, clock)
        note_time_of_snapshot(applier)
        applier.replay(storage.max_index())
        storage.keep_headroom()
        runner = Runner(storage, applier, clock, durable=options.flush == "always")
        downtime.extend_leases(runner, opening_ms)
        follow_log(runner, applier.latest_ms)
        left, lasts = in_flight.left_behind(disk, directory)
        take_over(runner, left)
        in_flight.forget(disk, directory)
        _fence_after_restore(runner, disk, directory, chance)
    except BaseException:
        if lock is not None:
            lock.release()
        raise
    runner.rebuild_state = partial(rebuild_state, snapshots)
    runner.store_id = cache(partial(store_id, storage))
    snapshot_index = found[0] if found is not None else -1
    disk_log = DiskLog(directory, partial(disk.free_bytes, directory), runner, clock)
    maintenance = Maintenance(runner, snapshots, snapshot_index, options.flush, options.flush_interval, disk_log)
    maintenance.signer = signer
    if background:
        maintenance.start()
    memory = f"{disk.memory}{chance.getrandbits(64):016x}" if lasts and disk.memory is not None else None
    return Store(runner, maintenance, lock, lambda: InFlightTracker(disk, directory, runner.engine, memory))


def open_memory(
    options: StoreOptions, *, clock: Clock | None = None, chance: random.Random | None = None, background: bool = True
) -> Store:
    """A store in memory, for tests: the same engine, nothing on disk. Arguments as `open_store`."""
    if options.proof_key:
        raise bad_argument("a store in memory has no proofs", next_step="Use a directory", field="proof_key")
    clock = clock or SystemClock()
    chance = chance or random.SystemRandom()
    storage = MemoryLog()
    runner = Runner(storage, load_state(None, "", storage, None, options, chance, clock), clock, durable=False)
    snapshots = MemorySnapshots()
    runner.rebuild_state = partial(rebuild_state, snapshots)
    runner.store_id = partial(format, chance.getrandbits(64), "016x")
    maintenance = Maintenance(runner, snapshots, -1, "never", options.flush_interval)
    if background:
        maintenance.start()
    return Store(runner, maintenance, None)


def open_signer(disk: Disk, directory: str, options: StoreOptions, clock: Clock) -> Signer | None:
    """The signer of a store's log, if proofs are on.

    Raises `Code.BAD_PARAMETER` for an unusable key, `Code.STORAGE_SERVICE_ERROR`.
    """
    if not options.proof_key:
        return None
    from openmessaging.ledger.proofs.keys import read_private
    from openmessaging.ledger.proofs.signer import Signer

    return Signer(disk, directory, read_private(options.proof_key), clock)


def _check_single(disk: Disk, directory: str) -> None:
    """Refuse the directory of a cluster's member: its log may lack committed entries, and end in uncommitted ones."""
    if disk.exists(os.path.join(directory, MEMBER)):
        step = (
            "Start it with `oms serve --cluster FILE --node NAME`, and connect to the cluster's URL. "
            "If the other nodes are lost for good, see `oms cluster recover`"
        )
        raise bad_argument(f"{directory} belongs to a node of a cluster", next_step=step)


def check_begin(storage: Storage, found: tuple[int, bytes] | None, problems: list[str]) -> None:
    """Check that the snapshot covers the reclaimed part of the log, and warn about damaged snapshots."""
    for problem in problems:
        _LOG.warning("a snapshot is damaged, the store is opened without it: %s", problem)
    begin = storage.min_index()
    if begin > (-1 if found is None else found[0]) + 1:
        why = "; ".join(problems) or "it is missing"
        raise damage_error(
            f"the log begins at index {begin}, but the snapshot that goes with it cannot be used: {why}",
            next_step="Restore the directory `snapshots` from a backup; `oms store dump` shows what the log holds",
        )


def load_state(
    disk: Disk | None,
    directory: str,
    storage: Storage,
    found: tuple[int, bytes] | None,
    options: StoreOptions,
    chance: random.Random,
    clock: Clock | None = None,
) -> Applier:
    """Load a snapshot, if any, with the directory's indexes and timers. Raises as `Applier`."""
    indexes = PartitionIndexes(disk, os.path.join(directory, "index"), clock)
    timers = TimerIndex(disk, os.path.join(directory, "timers"))
    limits = Limits(auto_create=options.auto_create, default_partitions=options.partitions)
    return Applier(storage, indexes, timers, found, limits, chance)


def skip_leases(engine: Engine, chance: random.Random) -> SkipLeases:
    """Leave out the lease ids that receipts may hold which this log has not seen.

    The gap is random because a log that was restored or recovered goes on a second time from the same state.
    """
    return SkipLeases(engine.next_lease_id + LEASE_GAP + chance.getrandbits(_LEASE_GAP_BITS))


def _fence_after_restore(runner: Runner, disk: Disk, directory: str, chance: random.Random) -> None:
    """Make the receipts worthless that the original of a restored store gave out after the backup, and fence its named
    producers: a mirror or a pipeline that went on would leave out what it has sent since the backup."""

    def decide(engine: Engine, now_ms: int) -> Entry:
        gap = _EPOCH_GAP + chance.randrange(_EPOCH_GAP)
        producers = engine.once.producers.items()
        fences = [OpenProducer(name, each.producer_id, (each.epoch + gap) % (1 << 31)) for name, each in producers]
        return Entry(now_ms, (*fences, skip_leases(engine, chance)))

    path = os.path.join(directory, RESTORED)
    if disk.exists(path):
        runner.change(decide)
        runner.storage.flush()
        try:
            disk.remove(path)
        except OSError as failure:
            raise failed(f"cannot remove {path}", failure) from failure


def take_over(runner: Runner, left: bytes) -> None:
    """End the leases and broadcast groups of the previous owner's process; `left` is its in-flight file."""
    engine = runner.engine
    if left:
        runner.change(lambda engine, now_ms: in_flight.decide_counted(engine, now_ms, left))

    try:
        while not all(lease.remote for lease in engine.leases.values()):
            runner.change(lambda engine, now_ms: engine.decide_release_all(now_ms))
    except OMSRuntimeException as refusal:
        if refusal.kind != ErrorKind.DISK_FULL:
            raise
        runner.change(_release_without_dead_letters)

    for group in [group for group in engine.groups.values() if group.config.broadcast]:
        runner.change(partial(_delete_group, group))  # its only consumer died with its process


def _release_without_dead_letters(engine: Engine, now_ms: int) -> Entry:
    """Release the local leases that have attempts left. The others expire once their dead letters have room."""
    retries = [
        Retry(lease.id, None, 0)
        for lease in engine.leases.values()
        if not lease.remote and lease.attempt < lease.group.config.backoff.max_delivery
    ]
    return Entry(now_ms, retries)


def _delete_group(group: Group, engine: Engine, now_ms: int) -> Entry:
    return engine.decide_delete_group(now_ms, group.queue.name, group.name)
