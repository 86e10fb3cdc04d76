"""The maintenance thread: deadlines, timers, background syncs, snapshots, retention and reclaiming space.

It sleeps until an entry needs a sync, the engine's next deadline, or the next round. It never holds the runner's lock
during disk I/O, except to copy live messages forward.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Literal

from msgspec.structs import replace

from openmessaging.broker import full_disk, snapshot
from openmessaging.broker.entry import Entry
from openmessaging.broker.maintenance.clock_jumps import ClockJumps
from openmessaging.broker.maintenance.compaction import Compactor
from openmessaging.broker.maintenance.disk_log import DiskLog
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.maintenance.loss_log import LossLog
from openmessaging.broker.maintenance.reclaim import Reclaimer
from openmessaging.broker.maintenance.rewrite import segment_bytes
from openmessaging.broker.maintenance.writeback import Writeback
from openmessaging.broker.receiving import downtime
from openmessaging.broker.routes.router import Router
from openmessaging.broker.runner import COMMIT_DELAY, Runner
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage.index import IndexDamaged
from openmessaging.storage.memory import MemorySnapshots
from openmessaging.storage.snapshot import KEPT, SnapshotStore
from openmessaging.storage.timer_index import FAR_MS, TimerIndex
from openmessaging.system import Clock
from openmessaging.system.supervisor import SupervisedThread, report_failure

if TYPE_CHECKING:
    from openmessaging.ledger.proofs.signer import Signer

_LOG = logging.getLogger("openmessaging.store")
ROUND = 1.0
"""Seconds between rounds of maintenance."""
REST_AFTER = 5.0
"""Seconds without a new message after which a store is at rest, and is cleaned more thoroughly."""
PAUSE = 0.1
"""Seconds until the next try when something failed."""
_NEVER = float("inf")
_AT_ONCE = float("-inf")
SNAPSHOT_BYTES = 64 << 20
SNAPSHOT_ENTRIES = 100_000
FAILOVER_SNAPSHOT_ENTRIES = 20_000
"""Log entries between snapshots in a cluster or a shared store. Replaying them blocks clients for about 0.3 s."""
_SENT_PER_STEP, _MOST_STEPS = 1 << 20, 64
"""Cleaning does a step more for so many new bytes, so that it keeps up with senders."""
_SORTED_RUNS = 4
"""Maximum raw runs of timers that a round sorts."""
_DISCARD_STEPS = 200
"""A round drops up to 100,000 finished timers, which is more than a leader can fire meanwhile."""


class Maintenance:
    """Runs a store's background work.

    Args:
        runner: the store's runner.
        snapshots: where snapshots go.
        snapshot_index: index of the newest one, -1 without any.
        flush: the flush mode of the store.
        flush_interval: seconds between syncs with `interval`.
        disk_log: logs disk problems; None: there is no disk.
    """

    def __init__(
        self,
        runner: Runner,
        snapshots: SnapshotStore | MemorySnapshots,
        snapshot_index: int,
        flush: Literal["always", "interval", "never"],
        flush_interval: float,
        disk_log: DiskLog | None = None,
    ) -> None:
        self._runner = runner
        self.disk_log = disk_log
        self.snapshots = snapshots
        self._flush_interval = flush_interval if flush == "interval" else None
        self._gil_yield = GilYield(runner.clock)
        self._sent = runner.storage.max_position()
        self._count_jobs_at = 0
        """The position of the log at which the waiting jobs are counted again, if no round comes first."""
        self._stored = -1, -1, 0.0
        """The end of the log and the messages ever stored at the last round, and since when those are as many."""
        self.reclaimer = Reclaimer(runner, self._gil_yield, self._release)
        self.compactor = Compactor(runner, self._gil_yield)
        self._writeback = Writeback(runner)
        self._loss_log = LossLog(runner)
        self._clock_jumps = ClockJumps(runner)
        self.router = Router(runner)
        self._wake = runner.maintenance_due
        self._stopping = False
        self._thread = SupervisedThread("maintenance", self._run)
        self._snapshot_index = snapshot_index
        first = next(runner.storage.entries(snapshot_index + 1), None)
        self._snapshot_position = runner.storage.max_position() if first is None else first.position
        self.round_interval = ROUND
        self.snapshot_entries: int | None = None
        """Entries between snapshots, for stores that must open quickly; None: `SNAPSHOT_ENTRIES`."""
        self.signer: Signer | None = None
        """Signs the log, if proofs are on."""
        self.each_round: list[Callable[[], object]] = [self._loss_log.write]
        """These are called in each full round."""
        runner.alarm.on_urgent = self._on_urgent
        runner.alarm.on_soon = self._wake.set
        self.router.on_ready = self._wake.set

    @property
    def active(self) -> bool:
        """Whether work has begun that `work` should go on with at once."""
        signing = self.signer is not None and self.signer.active
        indexing = self._runner.job_index.active
        return self.reclaimer.active or self.compactor.active or self.router.active or signing or indexing

    def start(self) -> None:
        """Start the store's threads."""
        self._runner.on_stall = partial(downtime.extend_after_stall_locked, self._runner)
        self._runner.start_writer()
        self._writeback.start()
        self._gil_yield.begin()
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread, if it runs, and wait for it."""
        self._stopping = True
        self._thread.stop_restarting()
        self._gil_yield.end()
        self._wake.set()
        self._writeback.stop()
        if self._thread.is_alive():
            self._thread.join()
        self.reclaimer.stop()
        self.compactor.stop()
        self._loss_log.write(everything=True)
        if self.disk_log is not None:
            self.disk_log.stop()

    def snapshot(self, *, again: bool = False) -> None:
        """Sync the log and write a snapshot. If the newest is current, do nothing, or with `again` append an empty
        entry to get a second one.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        runner = self._runner
        self.compactor.repair_indexes()
        with runner.lock:
            if not runner.closed:
                runner.tick_locked()
                if again and runner.storage.max_index() == self._snapshot_index:
                    runner.stage_locked(Entry(runner.clock.now_ms()))
            index = runner.storage.max_index()
            position = runner.storage.max_position()
            if index < 0 or index == self._snapshot_index:
                return
            timers = runner.engine.timers.capture(index)
            capture = snapshot.Capture(runner.engine)
        state = capture.encode(self._gil_yield)
        runner.indexes.sync()
        runner.flush()
        runner.engine.timers.save(timers)  # only now: the removal of fired messages must be durable
        self.snapshots.save(index, state)
        self._snapshot_index = index
        self._snapshot_position = position

    def _on_urgent(self) -> None:
        self._runner.commit_at = _AT_ONCE
        self._wake.set()

    def _run(self) -> None:
        if self.disk_log is not None:
            self.disk_log.start()
        clock = self._runner.clock
        now = not_before = clock.monotonic()
        next_round = now + self.round_interval
        next_sync = now + (self._flush_interval or 0)
        while True:
            self._wake.clear()  # first, so that no later wake-up is lost
            if self._stopping:
                return
            now = clock.monotonic()
            due = min(next_round, now + self._until_deadline())
            if self.active:
                due = now
            elif (again := self.router.next_try()) is not None:
                due = min(due, again)
            if self._flush_interval is not None:
                due = min(due, next_sync)

            if not self._sleep(due, not_before):
                continue  # woken: the next deadline may be earlier

            now = clock.monotonic()
            sync = self._flush_interval is not None and now >= next_sync
            if not self._try(full_round=now >= next_round, sync=sync):
                not_before = now + PAUSE
            if self._flush_interval is not None and sync:
                next_sync = now + self._flush_interval
            if now >= next_round:
                next_round = now + self.round_interval

    def _sleep(self, work_at: float, not_before: float) -> bool:
        """Sleep until there is work or a commit to do. Returns False to have the next deadline looked up again."""
        runner = self._runner
        now = runner.clock.monotonic()
        due = min(work_at, runner.commit_at)
        if runner.polled:
            due = min(due, now + COMMIT_DELAY)
        due = max(due, not_before)

        was_woken = self._wake.wait(max(due - now, 0.0005))
        now = runner.clock.monotonic()
        if was_woken and now < due:
            return False

        runner.polled = runner.commit_at != _NEVER  # before `commit_at` is read again, or a commit is missed
        has_grown = runner.storage.max_position() - runner.rewritten_bytes - self._sent > _SENT_PER_STEP // 16
        return now >= work_at or has_grown or not runner.drop_needless_commit()

    def _try(self, *, full_round: bool, sync: bool) -> bool:
        """Run one iteration, and return whether it has succeeded."""
        runner = self._runner
        failure: OMSRuntimeException | None = None
        try:
            if sync:
                runner.flush()
            self.work(full_round=full_round)
        except OMSRuntimeException as refusal:  # The watch reports it if it lasts.
            _LOG.debug("maintenance: %s", refusal)
            failure = refusal
        except Exception as unexpected:  # The supervisor's pauses before a restart would hold up timers and syncs.
            report_failure("maintenance", unexpected)
            reason = f"maintenance failed with {type(unexpected).__name__}"
            failure = error(Code.SERVER_ERROR, reason, next_step="Report this as a bug, with the traceback in the log")

        if failure is not None and failure is not self.reclaimer.failure:
            runner.hold_deliveries(False)  # They must not wait for a copy that cannot go on.
        if full_round and not runner.closed:
            runner.maintenance_watch.report(failure or self.reclaimer.failure or self.compactor.failure)
        return failure is None

    def _until_deadline(self) -> float:
        due_ms = self._runner.next_due_ms()
        return self.round_interval if due_ms is None else (due_ms - self._runner.clock.now_ms()) / 1000

    def work(self, *, full_round: bool) -> None:
        """Run due work; a full round includes snapshots and reclaiming. Raises `Code.STORAGE_SERVICE_ERROR`."""
        runner = self._runner
        if runner.commit_at != _NEVER and not runner.postpone_commit():
            self._commit()
        with runner.lock:
            runner.tick_locked()
            if full_round:
                runner.receivers.wake_overdue()
        self.router.run()
        if self._runner.commit_at == _AT_ONCE:
            self._commit()
        runner.storage.prepare()
        self._clock_jumps.check()
        if self.signer is not None:
            if full_round:
                with runner.lock:
                    self.signer.begin(runner.storage.max_index(), runner.engine.partition_ids())
            self.signer.step(runner.storage, runner.storage.durable_index())

        try:
            if full_round:
                self._do_periodic_work()
        finally:  # A snapshot may have failed for lack of the space that this frees.
            self._clean_and_index(full_round)

    def _do_periodic_work(self) -> None:
        runner = self._runner
        for work in self.each_round:
            work()
        merge_timers(runner.engine.timers, runner.lock, runner.clock)
        grown = runner.storage.max_position() - self._snapshot_position
        entries = runner.storage.max_index() - self._snapshot_index
        if snapshot_is_due(grown, entries, self.snapshot_entries):
            self.snapshot()

    def _clean_and_index(self, full_round: bool) -> None:
        runner = self._runner
        try:
            self._clean(full_round)
        except IndexDamaged as damage:
            with runner.lock:
                if damage.partition_id in runner.engine.partitions:
                    runner.contents.repair(damage.partition_id)
        finally:  # neither holds up the other by failing
            if full_round or runner.storage.max_position() >= self._count_jobs_at:
                self._plan_for_full_disk()
            if full_round or runner.job_index.active:
                runner.job_index.maintain(runner.clock.now_ms())

    def _plan_for_full_disk(self) -> None:
        runner = self._runner
        self._count_jobs_at = runner.storage.max_position() + segment_bytes(runner) // 64
        full_disk.keep_room_for_results(runner.local_log, runner.job_index.waiting_jobs())

        moved_bytes = full_disk.moved_bytes(runner.local_log)
        if moved_bytes != runner.engine.limits.moved_bytes:
            with runner.lock:
                runner.engine.limits = replace(runner.engine.limits, moved_bytes=moved_bytes)

    def _clean(self, full_round: bool) -> None:
        """Run some steps of reclaiming and compaction. A failure of one does not hold up the other."""
        sent = self._runner.storage.max_position() - self._runner.rewritten_bytes
        steps, self._sent = min(1 + max(sent - self._sent, 0) // _SENT_PER_STEP, _MOST_STEPS), sent
        at_rest = full_round and self._is_at_rest()
        if full_round:
            self.reclaimer.begin(at_rest=at_rest)
        if self.reclaimer.active:
            self.compactor.repair_indexes()  # they tell which batches are live
        try:
            for _ in range(steps):
                self.reclaimer.step()
        finally:
            self._runner.hold_deliveries(self.reclaimer.needs_all_room())
            if full_round:
                self.compactor.begin(at_rest=at_rest)
            for _ in range(steps):
                self.compactor.step()

    def _is_at_rest(self) -> bool:
        runner, now = self._runner, self._runner.clock.monotonic()
        position, before, since = self._stored
        with runner.lock:
            if position != runner.storage.max_position():
                stored = sum(partition.end for partition in runner.engine.partitions.values())
                self._stored = runner.storage.max_position(), stored, since if stored == before else now
        return now - self._stored[2] >= REST_AFTER

    def _release(self, end_index: int) -> bool:
        """Write the snapshots that deleting the entries below an index takes; False while some are not signed."""
        if self.signer is not None and self.signer.keep_from(end_index) < end_index:
            return False
        for _ in range(KEPT):
            if end_index > self.snapshots.covered_index() + 1:
                self.snapshot(again=True)
        return end_index <= self.snapshots.covered_index() + 1

    def _commit(self) -> None:
        self._runner.commit_at = _NEVER  # first, so that entries staged meanwhile get their own sync
        try:
            self._runner.commit_dirty()
        except OMSRuntimeException:  # no space for acknowledgements, for example: they are tried again
            self._runner.commit_at = self._runner.clock.monotonic() + PAUSE
            raise


def snapshot_is_due(size_bytes: int, entries: int, max_entries: int | None = None) -> bool:
    """Whether the log has grown enough since the last snapshot."""
    return size_bytes >= SNAPSHOT_BYTES or entries >= (max_entries or SNAPSHOT_ENTRIES)


def merge_timers(timers: TimerIndex, lock: AbstractContextManager[object], clock: Clock) -> None:
    """Drop finished timers, sort the runs that are due soon, and merge runs if there are many."""
    for _ in range(_DISCARD_STEPS):
        with lock:
            if not timers.discard_finished():
                break

    for _ in range(_SORTED_RUNS):
        with lock:
            raw = timers.raw(clock.now_ms() + FAR_MS)
        if raw is None:
            break
        timers.sort(raw, lock)

    with lock:
        runs = timers.compact()
    if runs:
        timers.merge(runs, lock)
