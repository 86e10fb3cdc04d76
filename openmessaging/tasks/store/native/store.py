"""`NativeJobStore`: the job store of a system that keeps a row for each job."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import cache, cached_property, partial, wraps
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import is_parked
from openmessaging.model.jobs.drops import is_dropped
from openmessaging.model.jobs.operations import JobConditions, NotePage, key_in_use
from openmessaging.model.jobs.records import digest_of, unique_locks_of
from openmessaging.model.jobs.table import (
    BlockingJobTable,
    Conflict,
    JobTable,
    JobWithdrawal,
    JobWrites,
    MessageWrite,
    NoteWrite,
    StoredJob,
)
from openmessaging.model.jobs.types import (
    EXPIRED,
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobClaim,
    JobCount,
    JobHeartbeat,
    JobOutcome,
    JobPage,
    JobRecord,
    JobState,
    LimitUsage,
    WithdrawalStatus,
)
from openmessaging.model.message import Message, Record, body_too_large
from openmessaging.model.spi import Capability, Driver, SubscriptionSpec
from openmessaging.runtime.direct import runs_in_another_thread
from openmessaging.runtime.interceptor import SendHooks
from openmessaging.system.batching import Batcher
from openmessaging.system.loops import block_on
from openmessaging.system.supervisor import supervise
from openmessaging.tasks.store.base import (
    as_intercepted,
    dead_letter_traceback,
    drops_duplicate,
    job_message,
    wait_for_end,
)
from openmessaging.tasks.store.changes import Changes, CompletedGroup, Withdrawal
from openmessaging.tasks.store.copies import requeued_copy
from openmessaging.tasks.store.groups import GroupReader
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter, JobQueue, JobStore, JobSubscription
from openmessaging.tasks.store.native.other_loops import OtherLoops
from openmessaging.tasks.store.native.ownership import Ownership, needs_emulation
from openmessaging.tasks.store.native.rows import position_of, to_record, to_row
from openmessaging.tasks.store.native.writes import Draft, holder_of, refusal_for, size_of, writes_of
from openmessaging.tasks.store.queues import find_queues

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer
    from openmessaging.tasks.store.native.lease import JobLease
    from openmessaging.tasks.store.subscription import QueueSubscription

logger = logging.getLogger("openmessaging.app")


_NO_CONDITIONS = JobConditions()
_RELEASE_INTERVAL = 1.0
_TIMING_HEADERS = ("delayTime", "expireTime")
"""The headers of a dead letter that no longer hold when its job is retried."""


def _emulated_without_rows[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Make a method use the emulation for a listener's queue, and for a second group on a queue of tasks."""

    @wraps(method)
    async def call(store: NativeJobStore, queue: JobQueue, *arguments: Any) -> Any:
        if await store._ownership.has_rows(queue):
            return await method(store, queue, *arguments)
        return await getattr(store._emulation, method.__name__)(queue, *arguments)

    return cast(F, call)


class NativeJobStore:
    """A `JobStore` on PostgreSQL or Redis. `open_emulation` returns the store for the jobs that have no rows."""

    is_atomic = True

    def __init__(
        self, access_point: AccessPoint, driver: Driver, producer: Producer, open_emulation: Callable[[], JobStore]
    ) -> None:
        self._access_point = access_point
        self._driver = driver
        self._producer = producer
        self._open_emulation = open_emulation
        self._loop = asyncio.get_running_loop()
        self._table = cast(JobTable, driver.job_table)
        self._ownership = Ownership(self._table)
        self._enqueues = cache(lambda queue: Batcher(partial(self._enqueue_batch, queue)))
        self._other_loops = OtherLoops(self._table, self._loop)
        self._emulated_workers: set[tuple[str, str]] = set()

    @cached_property
    def _emulation(self) -> JobStore:
        return self._open_emulation()

    async def prepare(self, queue: JobQueue, *, update: bool = False) -> None:
        """See `JobStore.prepare`."""
        if update and queue.has_tasks and await self._ownership.adopt(queue, is_worker=True):
            # A lower `keep_results` also frees the space of earlier results.
            while queue.retention and await self._table.forget_older(queue.name, round(queue.retention * 1000)):
                pass

        if not await self._ownership.has_rows(queue):
            await self._emulation.prepare(queue, update=update)

    async def queues(self, name: str | None, job_id: str = "") -> list[JobQueue]:
        """See `JobStore.queues`."""
        return await find_queues(self._driver, name, job_id, await self._ownership.owned_queues())

    # ---- sending -----------------------------------------------------------------------------------------------------

    async def enqueue(self, queue: JobQueue, changes: Changes, conditions: JobConditions) -> str | None:
        """See `JobStore.enqueue`."""
        has_conditions = conditions != _NO_CONDITIONS
        if has_conditions and not await self._ownership.has_rows(queue):
            return await self._emulation.enqueue(queue, changes, conditions)

        draft = writes_of(queue, changes, conditions)
        await self._prepare_queues(queue, draft, conditions.queues)

        # Interceptors would see a duplicate as a failed send, so they are spared it where possible.
        if drops_duplicate(changes, conditions) and self._producer._interceptors:
            conflict = await self._table.enqueue(queue.name, queue.group_name, [], conditions)
            if conflict is not None:
                return holder_of(conflict)

        hooks = SendHooks(self._producer._interceptors, draft.messages)
        try:
            writes = draft.finish(self._driver.max_body_bytes)
            if has_conditions:
                conditions = as_intercepted(conditions, draft.messages)
                all_writes = [writes] if changes else []
                holder = holder_of(await self._table.enqueue(queue.name, queue.group_name, all_writes, conditions))
            else:
                holder = None
                await self._enqueues(queue).submit(writes, size_of(writes))
        except BaseException as failure:
            hooks.finish(failure)
            raise

        hooks.finish(refusal_for(conditions, holder))
        return holder

    async def _enqueue_batch(self, queue: JobQueue, batch: list[JobWrites]) -> list[None]:
        await self._table.enqueue(queue.name, queue.group_name, batch, _NO_CONDITIONS)
        return [None] * len(batch)

    async def _prepare_queues(self, queue: JobQueue, draft: Draft, others: Sequence[str] = ()) -> None:
        """Prepare the queues that get notes. A job without any needs nothing but its message."""
        for name in {*others, *(note.queue for note in draft.writes.notes)}:
            await self.prepare(queue.sibling(name))

    async def messages(self, queue: JobQueue, changes: Changes) -> list[Message] | None:
        """See `JobStore.messages`."""
        if not await self._ownership.has_rows(queue):
            return await self._emulation.messages(queue, changes)

        writes_of(queue, changes, _NO_CONDITIONS).finish(self._driver.max_body_bytes)  # This checks their sizes.

        capabilities = self._driver.capabilities
        lacks_delays = Capability.DELAY not in capabilities and any(job.delay_ms for job in changes.jobs)
        lacks_priorities = Capability.PRIORITY not in capabilities and any(job.priority for job in changes.jobs)
        if changes != Changes(changes.jobs) or lacks_delays or lacks_priorities:
            return None
        return [job_message(job) for job in changes.jobs]

    # ---- working -----------------------------------------------------------------------------------------------------

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """See `JobStore.subscribe`."""
        from openmessaging.tasks.store.native.subscription import TableSubscription  # A sender needs none of it.

        # The group is joined first, because an owner that is no consumer group can be replaced.
        source = await self._table.subscribe(spec)
        try:
            obstacle = await self._obstacle_to_claiming(queue)
            if obstacle is None:
                return TableSubscription(source, queue, spec, self._access_point.intervals)
        except BaseException:
            await source.close()
            raise

        await source.close()
        logger.warning("the group %s runs the jobs of %s more slowly, because %s", queue.group, queue.name, obstacle)
        self._emulated_workers.add((queue.name, queue.group_name))
        await self._emulation.prepare(queue, update=True)

        subscription = cast("QueueSubscription", await self._emulation.subscribe(queue, spec))
        subscription.companion = supervise("delayed-jobs", partial(self._keep_releasing_delayed, queue))
        return subscription

    async def _obstacle_to_claiming(self, queue: JobQueue) -> str | None:
        """Say why a worker must receive its jobs as ordinary messages, if it must."""
        if not await self._ownership.adopt(queue, is_worker=True):
            step = "If that is no longer used, remove it with `oms group delete` and restart this worker"
            return f"they are indexed for another group. {step}"

        if await needs_emulation(self._driver, queue.name):
            return "the queue has a filter or an expired_queue, which only the emulation applies"
        return None

    async def _keep_releasing_delayed(self, queue: JobQueue) -> None:
        while True:
            with suppress(OMSRuntimeException):  # The worker's own calls report what is wrong.
                await self._table.release_delayed(queue.name)
            await asyncio.sleep(_RELEASE_INTERVAL)

    def _lease_of(self, queue: JobQueue, message: ReceivedMessage) -> JobLease | None:
        """Return the lease of a message, or None if the emulation has claimed it."""
        if (message.arrival.delivery.destination, queue.group_name) in self._emulated_workers:
            return None
        return cast("JobLease", message.lease.settler)

    async def heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """See `JobStore.heartbeat`."""
        lease = self._lease_of(queue, message)
        if lease is None:
            return await self._emulation.heartbeat(queue, message, heartbeat)

        is_start = heartbeat.worker is not None
        if is_start and is_parked(message):
            await self.requeue(queue, message, heartbeat.claim)
            return ClaimStatus.LOST
        return await lease.heartbeat(heartbeat)

    async def finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, changes: Changes
    ) -> ClaimStatus:
        """See `JobStore.finish`."""
        lease = self._lease_of(queue, message)
        if lease is None:
            return await self._emulation.finish(queue, message, claim, outcome, changes)

        if outcome.parks and not is_parked(message):
            return await self.requeue(queue, message, claim, parks=True)

        max_body = self._driver.max_body_bytes
        if len(outcome.result.data) > max_body:
            raise body_too_large(len(outcome.result.data), max_body)
        traceback = dead_letter_traceback(message, outcome) if outcome.state is JobState.FAILED else ""

        if changes:
            draft = writes_of(queue, changes, _NO_CONDITIONS)
            await self._prepare_queues(queue, draft)
            with SendHooks(self._producer._interceptors, draft.messages):
                status = await lease.finish(claim, outcome, draft.finish(max_body), traceback)
        else:
            status = await lease.finish(claim, outcome, JobWrites(), traceback)

        message.lease.settled((message.leased_offset,))
        return status

    async def requeue(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, *, parks: bool = False
    ) -> ClaimStatus:
        """See `JobStore.requeue`, and `requeued_copy`."""
        lease = self._lease_of(queue, message)
        if lease is None:
            return await self._emulation.requeue(queue, message, claim)

        draft = Draft([requeued_copy(self._producer, queue, message, claim.job_id, parks=parks)], JobWrites())
        with SendHooks(self._producer._interceptors, draft.messages):
            status = await lease.settle(claim, JobState.DONE, 0.0, draft.finish(self._driver.max_body_bytes))

        message.lease.settled((message.leased_offset,))
        return status

    @_emulated_without_rows
    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:
        """See `JobStore.checkpoint`."""
        return await self._table.checkpoint(queue.name, job_id)

    @_emulated_without_rows
    async def completed_group(self, queue: JobQueue, key: str) -> CompletedGroup | None:
        """See `JobStore.completed_group`."""
        entries = await self._table.completed_group(queue.name, key)
        if entries is None:
            return None

        async def read(entry: str, _offset: int) -> bytes:
            return entries[entry]

        group = await GroupReader(read).completed_by(key, dict.fromkeys(entries, 0))
        if group is None:
            return None

        job = await self._get(queue, group.id, 0.0)
        return replace(group, is_cancelled=job.state is JobState.CANCELLED)

    # ---- asking ------------------------------------------------------------------------------------------------------

    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """See `JobStore.get`."""
        found = {}
        emulated = []
        for queue in queues:
            if not await self._ownership.has_rows(queue):
                emulated.append(queue)
                continue

            job = await wait_for_end(partial(self._get, queue, job_id), wait)
            if job.state is not JobState.UNKNOWN or job.moved_to or is_dropped(job):
                found[queue] = job

        if found:  # The emulation would search the backlogs of other queues in vain.
            names = {queue.name for queue in found}
            emulated = [queue for queue in emulated if queue.name in names]
        if emulated:
            found |= await self._emulation.get(emulated, job_id, wait)
        return found

    async def _get(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord:
        job = await self._table.get(queue.name, job_id, wait)
        return JobRecord(job_id, JobState.UNKNOWN) if job is None else to_record(job)

    @_emulated_without_rows
    async def page(self, queue: JobQueue, wanted: JobFilter) -> JobPage:
        """See `JobStore.page`."""
        jobs: list[StoredJob] = []
        before = position_of(wanted.before)
        while len(jobs) <= wanted.limit:  # One more than is wanted tells that there are others.
            limit = min(wanted.limit + 1 - len(jobs), LIST_STEP)
            found = await self._table.page(queue.name, wanted.state, wanted.task, before, limit)
            jobs += found
            if len(found) < limit:
                break
            before = jobs[-1].since_ms, jobs[-1].id

        return JobPage([to_row(job) for job in jobs[: wanted.limit]], more=len(jobs) > wanted.limit)

    @_emulated_without_rows
    async def count(self, queue: JobQueue) -> list[JobCount]:
        """See `JobStore.count`."""
        return await self._table.count(queue.name)

    @_emulated_without_rows
    async def timeline(self, queue: JobQueue, intervals: Intervals) -> list[IntervalCount]:
        """See `JobStore.timeline`."""
        return await self._table.timeline(queue.name, intervals)

    @_emulated_without_rows
    async def limit_usage(self, queue: JobQueue, task: str, key: str) -> LimitUsage | None:
        """See `JobStore.limit_usage`."""
        return await self._table.limit_usage(queue.name, task, key)

    @_emulated_without_rows
    async def notes(self, queue: JobQueue, subject: str, after: int = -1) -> NotePage:
        """See `JobStore.notes`."""
        return await self._table.notes(queue.name, subject, after)

    @_emulated_without_rows
    async def expired(self, queue: JobQueue, limit: int) -> list[str]:
        """See `JobStore.expired`."""
        return await self._table.expired(queue.name, limit)

    async def needs_upkeep(self, queue: JobQueue) -> bool:
        """See `JobStore.needs_upkeep`. Looking the queue's owner up again would cost more than the answer saves."""
        return not self._ownership.had_rows(queue) or await self._table.needs_upkeep(queue.name)

    @_emulated_without_rows
    async def withdraw(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """See `JobStore.withdraw`."""
        drafts = [writes_of(queue, each.changes, _NO_CONDITIONS) for each in withdrawals]
        for name in {note.queue for draft in drafts for note in draft.writes.notes}:
            await self.prepare(queue.sibling(name))

        with SendHooks(self._producer._interceptors, [message for draft in drafts for message in draft.messages]):
            requests = []
            for each, draft in zip(withdrawals, drafts, strict=True):
                reason = EXPIRED if each.state is JobState.FAILED else None
                writes = draft.finish(self._driver.max_body_bytes)
                requests.append(JobWithdrawal(each.job_id, each.state, reason, round(each.keep * 1000), writes))

            return await self._table.withdraw(queue.name, queue.group_name, requests)

    @_emulated_without_rows
    async def run_now(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.run_now`."""
        return await self._table.run_now(queue.name, job_id)

    @_emulated_without_rows
    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.cancel`."""
        return await self._table.cancel(queue.name, job_id)

    @_emulated_without_rows
    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.retry`. Raises `ErrorKind.ALREADY_EXISTS` while another job holds its unique key."""
        letter = await self._table.dead_letter(queue.name, job_id)
        if letter is None:
            return False

        properties = dead_letter.sent_back(letter.properties or {})
        properties |= {dead_letter.ONLY_FOR: queue.group_name, dead_letter.ONLY_IN: queue.name}
        headers = {name: value for name, value in (letter.headers or {}).items() if name not in _TIMING_HEADERS}
        message = MessageWrite(queue.name, Record(letter.data, letter.message_key, properties, headers))

        locks = unique_locks_of(letter.data)
        writes = JobWrites([NoteWrite(queue.name, lock, b"{}") for lock in locks], [message])
        answer = await self._table.retry(queue.name, job_id, writes, digest_of(locks[0]) if locks else "")
        if isinstance(answer, Conflict):
            raise key_in_use(job_id, answer.job_id)
        return answer

    @_emulated_without_rows
    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """See `JobStore.delete`."""
        await self._table.delete(queue.name, job_id)

    def enqueue_directly(self, queue: JobQueue, changes: Changes) -> bool:
        """See `JobStore.enqueue_directly`."""
        table = cast(BlockingJobTable, self._table)
        is_offered = hasattr(table, "enqueue_directly") and table.can_enqueue_directly(queue.name)
        if not is_offered or changes != Changes(changes.jobs) or not runs_in_another_thread(self._loop):
            return False

        draft = writes_of(queue, changes, _NO_CONDITIONS)
        with SendHooks(self._producer._interceptors, draft.messages):
            rest = table.enqueue_directly(queue.name, queue.group_name, draft.finish(self._driver.max_body_bytes))
            if rest is not None:
                block_on(self._loop, rest())
        return True

    def can_aenqueue_directly(self) -> bool:
        """See `JobStore.can_aenqueue_directly`."""
        return runs_in_another_thread(self._loop)

    async def aenqueue_directly(self, queue: JobQueue, changes: Changes) -> None:
        """See `JobStore.aenqueue_directly`."""
        draft = writes_of(queue, changes, _NO_CONDITIONS)
        with SendHooks(self._producer._interceptors, draft.messages):
            writes = draft.finish(self._driver.max_body_bytes)
            await self._other_loops.batcher(queue).submit(writes, size_of(writes))

    def get_directly(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord | None:  # noqa: ARG002
        """Return None, since the drivers need their event loop."""
        return None
