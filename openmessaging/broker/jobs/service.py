"""Implements `JobOperations` and `KeyedReads` on a running store.

The rules are in `attempts.py` (a worker's calls), `lookups.py` (queries), `changes.py` (enqueue, cancel, retry,
delete), `withdrawals.py` and `hastening.py`. This file decides which thread does the work, and what an answer waits
for. Answers wait until the entries that they depend on are durable, except for a plain heartbeat.

A step that finds the job index behind the log raises IndexBehind. The method then lets the event loop run, and tries
again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry
from openmessaging.broker.jobs import changes, drops, hastening, keys, lookups, withdrawals
from openmessaging.broker.jobs.attempts import Attempts
from openmessaging.broker.jobs.index import IndexBehind
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.queues import DEFAULT_GROUP, JobQueues
from openmessaging.broker.limits.claims import lanes_of
from openmessaging.broker.limits.declaring import decide_declare
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.jobs.keys import KeyPage
from openmessaging.model.jobs.operations import LONGEST_WAIT, FinishedJob, JobConditions, NotePage, WithdrawnJob
from openmessaging.model.jobs.records import DROPS, STATES
from openmessaging.model.jobs.types import (
    CHARTED,
    ENDED,
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobCount,
    JobHeartbeat,
    JobPage,
    JobRecord,
    JobState,
    LimitUsage,
    TaskLimits,
    WithdrawalStatus,
)
from openmessaging.model.spi import OutgoingBatch
from openmessaging.system.loops import runs_here, settle
from openmessaging.system.threads import in_thread

_LOCK_PAUSE = 0.02
"""Seconds between two checks of a unique key that a sender of release 0.4.0 has locked."""
_checkpoint_of = attrgetter("checkpoint")


class _NeedsLists(Exception):
    """A lookup needs the index of dropped jobs. Others do without it, so that they never wait for it to catch up."""


class JobService:
    """The operations on a store's jobs, as `JobOperations` describes them. Several event loops may use it.

    Args:
        runner: The store's runner.
        nodes_without_limits: Returns the nodes of a cluster whose release cannot read the limits of tasks.
    """

    def __init__(self, runner: Runner, nodes_without_limits: Callable[[], Sequence[str]] = tuple) -> None:
        self._nodes_without_limits = nodes_without_limits
        self._runner = runner
        self._index = runner.job_index
        self._attempts = Attempts(runner)

    # ---- workers -----------------------------------------------------------------------------------------------------

    async def heartbeat_jobs(self, queue: str, group: str, heartbeats: list[JobHeartbeat]) -> list[ClaimStatus]:
        """Record that jobs are starting or still running, and return the status of each claim."""
        while True:
            try:
                with self._runner.lock:
                    statuses = self._attempts.heartbeat_locked(queue, group, heartbeats)
                    uses_rate = self._attempts.use_starts_locked(queue, group, heartbeats)
                break
            except IndexBehind:
                await asyncio.sleep(0)

        # A crash must not undo a start that a rate has counted, a cancellation that stops a job, or a checkpoint.
        if uses_rate or ClaimStatus.CANCELLED in statuses or any(map(_checkpoint_of, heartbeats)):
            await self._commit(self._has_staged_locked)
        return statuses

    async def finish_jobs(self, queue: str, group: str, finished: list[FinishedJob]) -> list[ClaimStatus]:
        """End attempts atomically and durably, and return the status of each claim."""
        statuses: list[ClaimStatus] | None = None

        def stage() -> bool:
            nonlocal statuses
            try:
                statuses = self._attempts.finish_locked(queue, group, finished)
            except IndexBehind:
                return False
            return True

        while True:
            await self._commit(stage)
            if statuses is not None:
                return statuses
            await asyncio.sleep(0)

    async def get_job_checkpoint(self, queue: str, group: str, job_id: str) -> bytes:
        """Return a job's checkpoint."""
        return await self._query_durably(queue, group, partial(self._attempts.checkpoints.load, job_id))

    # ---- limits ------------------------------------------------------------------------------------------------------

    async def declare_job_limits(self, queue: str, group: str, limits: TaskLimits, declared_in: str = "") -> str:
        """Set and remove the limits of tasks, and return the identity of the group."""
        return await in_thread(self._declare_limits, queue, group, limits, declared_in)

    def _declare_limits(self, queue: str, group: str, limits: TaskLimits, declared_in: str) -> str:
        outdated_nodes = self._nodes_without_limits()
        store_id = self._runner.store_id() if any(limits.values()) else ""  # The first call writes a file.
        identity = ""

        def decide(engine: Engine, now_ms: int) -> Entry | None:
            nonlocal identity
            found = engine.group(queue, group)
            identity = f"{store_id}-{found.id}"
            if identity == declared_in:
                return None
            return decide_declare(now_ms, found, limits, outdated_nodes)

        self._runner.change(decide)
        return identity

    async def get_job_limit_usage(self, queue: str, group: str, task: str, key: str) -> LimitUsage | None:
        """Return how much of its task's limit a key uses."""
        while True:
            try:
                with self._runner.lock:
                    usage = self._limit_usage_locked(queue, group, task, key)
                break
            except IndexBehind:
                await asyncio.sleep(0)

        await self._confirm()
        return usage

    def _limit_usage_locked(self, queue: str, group: str, task: str, key: str) -> LimitUsage | None:
        now_ms = self._runner.tick_locked()
        found = JobQueues(self._runner.engine, queue, group).group
        if found is None or found.limits is None or task not in found.limits.by_task:
            return None

        lanes = lanes_of(found, self._runner.contents)
        try:
            has_caught_up = lanes.catch_up(now_ms)
        except BaseException:  # Ctrl-C, for example, may have left a job in no lane.
            found.limits.lanes = None
            raise
        if not has_caught_up:
            raise IndexBehind

        limit = found.limits.by_task[task]
        lane = (task, key if limit.by_key else "")
        return LimitUsage(limit, lanes.running[lane], found.limits.next_start_ms(*lane, now_ms))

    # ---- lookups -----------------------------------------------------------------------------------------------------

    async def get_job(self, queue: str, group: str | None, job_id: str, wait: float = 0.0) -> JobRecord:
        """Return a job, after waiting up to `wait` seconds for it to end."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + min(wait, LONGEST_WAIT)
        if wait > 0:
            job = await self._await_first_attempt(queue, group or DEFAULT_GROUP, job_id, deadline)
            if job:
                return job

        while loop.time() < deadline:
            with _Waiter(self._runner, job_id) as waiter:
                job = await self._get_or_subscribe(queue, group, job_id, waiter.wake)
                if job:
                    return job
                await waiter.sleep_until(deadline)

        job = await self._get_or_subscribe(queue, group, job_id, None)
        assert job is not None
        return job

    async def _await_first_attempt(self, queue: str, group: str, job_id: str, deadline: float) -> JobRecord | None:
        """Wait for a job's first attempt, if it is running. Return the job if that attempt has succeeded.

        This is the common case of waiting for a result, and it does not need the index.
        """
        with _Waiter(self._runner, job_id) as waiter:
            with self._runner.lock:
                attempt = self._attempts.follow_locked(queue, group, job_id, waiter.wake)
            if attempt is None:
                return None

            await waiter.sleep_until(deadline)
            return attempt.done_job(self._runner.engine.durable)

    async def _get_or_subscribe(
        self, queue: str, group: str | None, job_id: str, wake: Callable[[], None] | None
    ) -> JobRecord | None:
        """Return a job. If `wake` is given and the job has not ended, register `wake` and return None instead."""

        def look(index: GroupIndex, lists: drops.DropIndex | None = None) -> tuple[JobRecord | None, bool]:
            found = index.find(job_id)
            if lookups.may_be_dropped(index, found):
                if lists is None and drops.partition_of_lists(self._runner.engine, queue):
                    raise _NeedsLists
                if dropped := lookups.describe_drop(index, job_id, found, lists):
                    return dropped, False

            if found is None:
                return JobRecord(job_id, JobState.UNKNOWN), False

            job, status = found
            if wake and status.state not in ENDED and status.state is not JobState.UNKNOWN:
                self._runner.job_waiters.add(index.queues, job_id, wake)
                return None, False

            # Nothing replaces a durable result, so it need not wait for the entries that were staged after it.
            is_durable = status.anchor.offset < self._runner.engine.partitions[status.anchor.partition_id].visible
            return lookups.describe_job(index, job, status), is_durable and status.state is JobState.DONE

        try:
            job, is_final = await self._query(queue, group, look)
        except _NeedsLists:
            names = [(queue, group or DEFAULT_GROUP), (queue + DROPS, keys.NO_GROUP)]
            job, is_final = await self._ask(names, look)

        if job is not None and not is_final:
            await self._confirm()
        return job

    async def list_jobs(
        self, queue: str, group: str | None, state: JobState | None, task: str | None, limit: int, before: str = ""
    ) -> JobPage:
        """List jobs, the newest first."""
        page = partial(lookups.list_jobs, state=state, task=task, limit=limit, before=before)
        return await self._query_durably(queue, group, page, recheck=True)

    async def count_jobs(self, queue: str, group: str | None) -> list[JobCount]:
        """Count the jobs by task and state."""
        return await self._query_durably(queue, group, lookups.count_jobs, recheck=True)

    async def job_timeline(self, queue: str, group: str | None, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by interval. The lock is released after every few thousand."""
        lookups.check_intervals(intervals)

        timeline: list[IntervalCount] = []
        for series in await self.count_jobs(queue, group):
            from_ms = intervals.start_ms
            while series.state in CHARTED and from_ms < intervals.end_ms:
                count = partial(lookups.count_by_interval, series=series, intervals=intervals, from_ms=from_ms)
                counts, from_ms = await self._query(queue, group, count)
                timeline += counts
                await asyncio.sleep(0)
        return timeline

    async def list_expired_jobs(self, queue: str, group: str, limit: int) -> list[str]:
        """List the queued jobs whose ttl has passed."""
        return await self._query_durably(queue, group, partial(lookups.list_expired, limit=limit), recheck=True)

    async def list_job_notes(self, queue: str, group: str, subject: str, after: int = -1) -> NotePage:
        """List a subject's notes."""
        return await self._query_durably(queue, group, partial(lookups.list_notes, subject=subject, after=after))

    # ---- reading by key ----------------------------------------------------------------------------------------------

    async def read_key(self, queue: str, partition: int, key: str, start: int = 0) -> KeyPage:
        """Return a page of a key's messages in a queue at a state URL."""
        while True:
            read = partial(
                keys.KeyIndex.read_key, contents=self._runner.contents, number=partition, key=key, start=start
            )
            deliveries, following = await self._query_keys(queue, read)
            if deliveries or following is None:
                return keys.page_of(deliveries, more=following is not None)
            start = following  # All of that page is damaged.

    async def list_keys(self, queue: str, partition: int, subject: str, after: int = -1) -> NotePage:
        """List a subject's keys in a table at a state URL."""
        page = partial(keys.KeyIndex.list_keys, number=partition, subject=subject, after=after)
        return await self._query_keys(queue, page, recheck=True)

    async def _query_keys[T](self, queue: str, question: Callable[[keys.KeyIndex], T], recheck: bool = False) -> T:
        """Call `question` with a queue's index by key."""
        name = (queue, keys.NO_GROUP)
        answer = await self._ask([name], question, recheck, partial(keys.require_index, self._runner.engine, queue))
        if self._runner.replicated:  # A newer leader may have confirmed a send.
            await self._confirm()
        return answer

    # ---- changes -----------------------------------------------------------------------------------------------------

    async def enqueue_jobs(
        self, queue: str, group: str, batches: list[OutgoingBatch], conditions: JobConditions, since_ms: int = 0
    ) -> str | None:
        """Store batches if the conditions hold. If another job holds the unique key, return that job's id.

        `since_ms` marks a repeated call, and is the time from which its first try may have stored the batches.
        """
        if await self._was_stored(batches, since_ms):
            return None

        # If this call is a repeat, the conflict may be with its own first try, which was still under way.
        try:
            holder = await self._enqueue(queue, group, batches, conditions)
        except OMSRuntimeException as refusal:
            if refusal.code == Code.DESTINATION_ALREADY_EXISTS and await self._was_stored(batches, since_ms):
                return None
            raise

        if holder and await self._was_stored(batches, since_ms):
            return None
        return holder

    async def _enqueue(
        self, queue: str, group: str, batches: list[OutgoingBatch], conditions: JobConditions
    ) -> str | None:
        if not conditions.ids and not conditions.unique_key:
            await self._commit(partial(self._stage_send_locked, batches, conditions.is_follow_up))
            return None

        # A job id must also be free in the other queues of the conditions, as far as they exist.
        existing = self._runner.engine.queues
        others = sorted(set(conditions.queues) - {queue}) if conditions.ids else []
        others = [each for each in others if each in existing or f"{each}.{group}{STATES}" in existing]

        for name in (queue, *others) if conditions.ids and batches else ():
            if drops.partition_of_lists(self._runner.engine, name):
                reuse = partial(changes.reuse_ids, self._runner, name, conditions.ids)
                await self._ask([(name + DROPS, keys.NO_GROUP)], reuse)

        decide = partial(changes.enqueue, self._runner, batches, conditions)
        return await self._query_once_unlocked(queue, group, decide, others)

    def _stage_send_locked(self, batches: list[OutgoingBatch], is_follow_up: bool) -> bool:
        if not batches:
            return False

        if is_follow_up:
            self._runner.stage_sent_locked(lambda engine, now_ms: engine.decide_send(now_ms, batches, is_new=False))
        else:
            self._runner.stage_send_locked(batches)
        return True

    async def _query_once_unlocked[T](
        self, queue: str, group: str, decide: Callable[..., T], others: Sequence[str] = ()
    ) -> T:
        """Call `_query_durably`, and repeat it while the unique key is locked."""
        while True:
            try:
                return await self._query_durably(queue, group, decide, others)
            except changes.KeyLocked:
                await asyncio.sleep(_LOCK_PAUSE)

    async def _was_stored(self, batches: list[OutgoingBatch], since_ms: int) -> bool:
        """Return whether an earlier try of the same call has stored the batches."""
        if not since_ms:
            return False

        # All batches are in one entry, so one match is enough. Some may have been compacted away since.
        search = ResendSearch(self._runner)
        return await in_thread(lambda: any(search.find(batch, since_ms) for batch in reversed(batches)))

    async def revoke_job(self, queue: str, group: str, job_id: str) -> bool:
        """Cancel a job."""
        return await self._query_durably(queue, group, partial(changes.revoke, self._runner, job_id))

    async def withdraw_jobs(self, queue: str, group: str, jobs: list[WithdrawnJob]) -> list[WithdrawalStatus]:
        """End jobs that no worker has. The lock is released after every few hundred."""
        withdrawals.check_withdrawals(jobs)

        statuses: list[WithdrawalStatus] = []
        try:
            while len(statuses) < len(jobs):
                step = partial(withdrawals.withdraw, self._runner, jobs[len(statuses) :])
                decided = await self._query(queue, group, step)
                statuses += decided
                if not decided:
                    await self._confirm()
                await asyncio.sleep(0)
        except BaseException:
            with self._runner.lock:  # Earlier steps have been staged.
                self._runner.sync_later_locked()
            raise

        await self._confirm()
        return statuses

    async def run_job_now(self, queue: str, group: str, job_id: str) -> bool:
        """Make a job due now."""
        return await self._query_durably(queue, group, partial(hastening.run_now, self._runner, job_id))

    async def retry_job(self, queue: str, group: str, job_id: str) -> bool:
        """Send a failed job's dead letter back to its queue."""
        return await self._query_once_unlocked(queue, group, partial(changes.retry, self._runner, job_id))

    async def delete_job(self, queue: str, group: str, job_id: str) -> None:
        """Forget a failed job and its dead letter."""
        await self._query_durably(queue, group, partial(changes.delete, self._runner, job_id))

    # ---- waiting for the index and the disk --------------------------------------------------------------------------

    async def _query_durably[T](
        self,
        queue: str,
        group: str | None,
        question: Callable[..., T],
        others: Sequence[str] = (),
        recheck: bool = False,
    ) -> T:
        """Call `_query`, and return the answer once everything that it depends on is durable."""
        answer = await self._query(queue, group, question, others, recheck)
        await self._confirm()
        return answer

    async def _query[T](
        self,
        queue: str,
        group: str | None,
        question: Callable[..., T],
        others: Sequence[str] = (),
        recheck: bool = False,
    ) -> T:
        """Call `question` with the group's index in `queue` and in `others`, as `_ask` does."""

        def check() -> None:
            if group is not None:
                JobQueues(self._runner.engine, queue, group).require_states()

        names = [(name, group or DEFAULT_GROUP) for name in (queue, *others)]
        return await self._ask(names, question, recheck, check)

    async def _ask[T](
        self,
        names: list[tuple[str, str]],
        question: Callable[..., T],
        recheck: bool = False,
        check: Callable[[], None] | None = None,
    ) -> T:
        """Call `question` with some indexes, as soon as those have caught up. `check` may refuse before any is made.

        The call runs on the event loop, unless the index may have to wait for the disk.
        """
        ask = partial(self._index.ask, names, question, recheck=recheck)
        try:
            if check is not None:
                check()

            in_loop = not self._index.may_block
            while True:
                try:
                    return ask() if in_loop else await in_thread(self._query_in_thread, ask)
                except IndexBehind:
                    in_loop = self._index.directory is None
                    await asyncio.sleep(0)
        except OMSRuntimeException as refusal:
            if refusal.code < Code.SERVER_ERROR:
                await self._confirm()
            raise

    def _query_in_thread[T](self, ask: Callable[[], T]) -> T:
        self._index.save_if_due(self._runner.clock.now_ms())
        answer = ask()
        with self._runner.lock:  # The caller, who would sync a change, may have been cancelled meanwhile.
            self._runner.sync_later_locked()
        return answer

    async def _confirm(self) -> None:
        """Wait until everything staged is durable and, in a cluster, this node is confirmed as the leader."""
        if self._runner.replicated:
            await in_thread(self._runner.confirm_leadership)
        else:
            await self._commit(self._has_staged_locked)

    def _has_staged_locked(self) -> bool:
        if self._runner.closed:
            raise self._runner.closed
        return self._runner.engine.durable < self._runner.storage.max_index()

    async def _commit(self, stage: Callable[[], bool]) -> None:
        """Call `stage` under the runner's lock. If it returns True, wait until its entries are durable."""
        durable: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if not self._runner.submit_soon(stage, partial(_complete, durable)):
            await durable


class _Waiter:
    """One wait for a job. Its `wake` may be registered inside its `with` block, and is forgotten afterwards."""

    def __init__(self, runner: Runner, job_id: str) -> None:
        self._runner = runner
        self._job_id = job_id
        self._woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.wake = partial(_complete, self._woken)

    async def sleep_until(self, deadline: float) -> None:
        timer = self._woken.get_loop().call_at(deadline, self.wake)
        try:
            await self._woken
        finally:
            timer.cancel()

    def __enter__(self) -> _Waiter:
        return self

    def __exit__(self, *_: object) -> None:
        with self._runner.lock:
            self._runner.job_waiters.forget(self._job_id, self.wake)


def _complete(future: asyncio.Future[None], failure: OMSRuntimeException | None = None) -> None:
    """Complete a future from any thread."""
    loop = future.get_loop()
    if runs_here(loop):
        settle(future, None, failure)
        return

    with suppress(RuntimeError):  # The loop is closed, so nobody waits.
        loop.call_soon_threadsafe(settle, future, None, failure)
