"""The job store of our own broker, which has an index of jobs and checks each change. See `broker/jobs/`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import ExitStack
from functools import cache, cached_property, partial, wraps
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    error,
)
from openmessaging.model.jobs.drops import is_dropped
from openmessaging.model.jobs.operations import (
    LONGEST_WAIT,
    FinishedJob,
    JobConditions,
    JobOperations,
    NotePage,
    WithdrawnJob,
)
from openmessaging.model.jobs.records import NO_TIME, NOTES, Report, new_record, subject_of, unique_lock_key
from openmessaging.model.jobs.types import (
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobClaim,
    JobCount,
    JobHeartbeat,
    JobOutcome,
    JobPage,
    JobRecord,
    JobRow,
    JobState,
    LimitUsage,
    WithdrawalStatus,
)
from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.queue_content import holds_work
from openmessaging.model.spi import Driver
from openmessaging.runtime.direct import call_direct, send_direct
from openmessaging.runtime.positions import messages_of
from openmessaging.runtime.sending import send_in_order, split_by_size
from openmessaging.system.batching import Batcher
from openmessaging.tasks.store.base import (
    QueueJobStore,
    as_intercepted,
    dead_letter_traceback,
    drops_duplicate,
    wait_for_end,
)
from openmessaging.tasks.store.changes import Changes, CompletedGroup, Withdrawal
from openmessaging.tasks.store.groups import GroupReader
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter, JobQueue, JobStore
from openmessaging.tasks.store.queues import has_job_store, stem_of

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer


_ASK_AGAIN = 10.0
"""Seconds after which a broker that lacked the operations is asked again. It may have been upgraded meanwhile."""
_PAUSE = 1.0
"""Seconds between two tries of a waiter, while no worker has ever run."""
_REMEMBERED_GROUPS = 256
_WITHDRAWAL_BYTES = 1 << 20
"""A call takes no further withdrawal once the batches of the others are this large, so that it fits a frame."""
_FOLLOW_UP = JobConditions(is_follow_up=True)
_FILL = 0.9
"""The share of the largest send that an enqueue fills. The rest is left for headers, and for what interceptors add."""


def open_store(access_point: AccessPoint, driver: Driver, producer: Producer) -> JobStore:
    """Return the job store for a driver."""
    if has_job_store(access_point, driver):
        return BrokerJobStore(access_point, driver, producer)

    open_emulation = partial(_emulated_store, access_point, driver, producer)
    if driver.job_table is None:
        return open_emulation()

    from openmessaging.tasks.store.native.store import NativeJobStore  # Our own broker needs none of it.

    return NativeJobStore(access_point, driver, producer, open_emulation)


def _emulated_store(access_point: AccessPoint, driver: Driver, producer: Producer) -> JobStore:
    from openmessaging.tasks.store.emulated.store import EmulatedJobStore  # Our own broker needs none of it.

    return EmulatedJobStore(access_point, driver, producer)


def _emulated_on_old_brokers[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Make a method fall back to the emulation on a broker before 0.5.0, which stores jobs in the same way.

    That cannot be decided once, because the owner of a directory and the leader of a cluster change during an upgrade.
    """

    @wraps(method)
    async def call(store: BrokerJobStore, *arguments: Any, **named: Any) -> Any:
        if time.monotonic() >= store._emulate_until:
            try:
                return await method(store, *arguments, **named)
            except OMSRuntimeException as failure:
                if failure.field != "operation":
                    raise
                store._emulate_until = time.monotonic() + _ASK_AGAIN

        return await getattr(store._emulation, method.__name__)(*arguments, **named)

    return cast(F, call)


class BrokerJobStore(QueueJobStore):
    """A `JobStore` on a directory, in memory, on `oms serve` or in a cluster."""

    is_atomic = True

    def __init__(self, access_point: AccessPoint, driver: Driver, producer: Producer) -> None:
        super().__init__(access_point, driver, producer)
        self._broker = cast(JobOperations, driver)
        self._emulate_until = 0.0
        self._max_part_bytes = int(_FILL * min(getattr(driver, "max_send_bytes", MAX_ENTRY_BYTES), MAX_ENTRY_BYTES))

        self._heartbeats = cache(partial(self._batcher, self._broker.heartbeat_jobs))
        self._checkpoints = cache(partial(self._batcher, self._broker.heartbeat_jobs))
        self._outcomes = cache(partial(self._batcher, self._broker.finish_jobs))
        self._groups = cache(lambda queue: GroupReader(partial(self._read_note, queue)))
        self._group_entries: dict[tuple[JobQueue, str], dict[str, int]] = {}
        self._reading_entries = asyncio.Lock()

    @cached_property
    def _emulation(self) -> JobStore:
        return _emulated_store(self._access_point, self._driver, self._producer)

    # ---- sending -----------------------------------------------------------------------------------------------------

    @_emulated_on_old_brokers
    async def enqueue(self, queue: JobQueue, changes: Changes, conditions: JobConditions) -> str | None:
        """See `JobStore.enqueue`. Without conditions this is a send, since the broker indexes whatever is sent."""
        if not conditions.unique_key and not conditions.ids:
            parts = self._parts_of(changes, await self._checked_messages(queue, changes))
            await self._send_parts(queue, parts, is_accepted=changes.is_follow_up)
            return None

        for name in conditions.queues:
            await self.prepare(queue.sibling(name))
        if conditions.unique_key and changes.jobs:
            lock = unique_lock_key(conditions.unique_key, changes.jobs[0].id or "")
            changes = replace(changes, locks=[(queue.name, lock)])

        messages, *later_parts = self._parts_of(changes, await self._checked_messages(queue, changes))
        # Interceptors would see a duplicate as a failed send, so they are spared it where possible.
        may_be_duplicate = drops_duplicate(changes, conditions) and self._producer._interceptors
        if may_be_duplicate and (
            holder := await self._broker.enqueue_jobs(queue.name, queue.group_name, [], conditions)
        ):
            return holder

        with await self._producer._pack(messages) as packed:
            conditions = replace(as_intercepted(conditions, messages), is_follow_up=changes.is_follow_up)
            holder = await self._broker.enqueue_jobs(queue.name, queue.group_name, packed.batches, conditions)
            if holder is not None and may_be_duplicate:
                packed.refuse(error(Code.DESTINATION_ALREADY_EXISTS, f"the job {holder} has the same unique key"))

        if holder is None:
            await self._send_parts(queue, later_parts, is_accepted=_has_jobs(messages))
        return holder

    def _messages(self, queue: JobQueue, changes: Changes) -> list[Message]:
        """Add a record for each revived step. A purge deletes its note, and its failure would then count again."""
        messages = super()._messages(queue, changes)
        for job in changes.pending:
            if job.is_revived:
                record = new_record(job.id, Report(JobState.WAITING, NO_TIME))
                messages.append(self._state_message(queue.sibling(job.queue), record))

        return messages

    def _parts_of(self, changes: Changes, messages: list[Message]) -> list[list[Message]]:
        """Return the lists in which to send changes. Only a workflow that is too large for one send has several."""
        if not changes.marks:
            return [messages]
        return split_by_size(messages, self._max_part_bytes)

    async def _send_parts(self, queue: JobQueue, parts: list[list[Message]], *, is_accepted: bool) -> None:
        """Send lists in order. Once a workflow has been accepted, a full queue must take the rest of it too."""
        for part in parts:
            try:
                await send_in_order(self._producer, self._driver.capabilities, part)
            except OMSRuntimeException as refusal:
                if refusal.kind != ErrorKind.QUEUE_FULL or not is_accepted:
                    raise
                with await self._producer._pack(part) as packed:
                    await self._broker.enqueue_jobs(queue.name, queue.group_name, packed.batches, _FOLLOW_UP)

            if len(parts) > 1:
                is_accepted = is_accepted or _has_jobs(part)

    def enqueue_directly(self, queue: JobQueue, changes: Changes) -> bool:
        """See `JobStore.enqueue_directly`."""
        if self._unchecked_queues(queue, changes):
            return False

        messages, *later_parts = self._parts_of(changes, self._messages(queue, changes))
        return not later_parts and send_direct(self._producer, messages)

    # ---- working -----------------------------------------------------------------------------------------------------

    @_emulated_on_old_brokers
    async def _heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        if heartbeat.checkpoint:  # It waits for a sync and for free space, which must not hold up the other heartbeats.
            return await self._checkpoints(queue).submit(heartbeat, len(heartbeat.checkpoint))

        size = len(heartbeat.call) + len(heartbeat.progress.data)
        return await self._heartbeats(queue).submit(heartbeat, size, gather=_came_with_others(message))

    @_emulated_on_old_brokers
    async def _finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, following: list[Message]
    ) -> ClaimStatus:
        self._check_size(outcome.result.data)

        size = len(outcome.result.data)
        finished = FinishedJob(claim, outcome)
        if outcome.state is JobState.FAILED:
            finished = replace(finished, reason=(outcome.error or "") + dead_letter_traceback(message, outcome))
            size += len(message.data)

        if following:
            status = await self._finish_with(queue, finished, size, following)
        else:
            status = await self._outcomes(queue).submit(finished, size, gather=_came_with_others(message))

        message.lease.settled((message.leased_offset,))
        return status

    async def _finish_with(
        self, queue: JobQueue, finished: FinishedJob, size: int, following: list[Message]
    ) -> ClaimStatus:
        with await self._producer._pack(following) as packed:
            size += sum(outgoing.batch.size for outgoing in packed.batches)
            status = await self._outcomes(queue).submit(replace(finished, batches=packed.batches), size)
            if status is ClaimStatus.LOST:
                packed.refuse(error(Code.BAD_PARAMETER, "the job's lease has ended", field="receipt"))
        return status

    def _batcher(
        self, operation: Callable[..., Awaitable[list[ClaimStatus]]], queue: JobQueue
    ) -> Batcher[Any, ClaimStatus]:
        async def call(items: list[Any]) -> list[ClaimStatus]:
            try:
                return await operation(queue.name, queue.group, items)
            except OMSDestinationException:
                if not queue.retention:
                    raise

            await self.prepare(queue, update=True)  # Someone may have deleted the queue of states.
            return await operation(queue.name, queue.group, items)

        return Batcher(call)

    @_emulated_on_old_brokers
    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:
        """See `JobStore.checkpoint`."""
        return await self._broker.get_job_checkpoint(queue.name, queue.group_name, job_id)

    @_emulated_on_old_brokers
    async def completed_group(self, queue: JobQueue, key: str) -> CompletedGroup | None:
        """See `JobStore.completed_group`."""
        async with self._reading_entries:
            entries = await self._entries_of(queue, subject_of(key))

        group = await self._groups(queue).completed_by(key, entries)
        if group is None:
            return None

        job = await self._broker.get_job(queue.name, queue.group, group.id)
        return replace(group, is_cancelled=job.state is JobState.CANCELLED)

    async def _entries_of(self, queue: JobQueue, subject: str) -> dict[str, int]:
        """Return the offsets of a group's entries by key. Only those that are new since the last call are fetched."""
        if len(self._group_entries) >= _REMEMBERED_GROUPS:
            self._group_entries.clear()

        entries = self._group_entries.setdefault((queue, subject), {})
        while True:
            newest = next(reversed(entries.values()), -1)
            page = await self._broker.list_job_notes(queue.name, queue.group_name, subject, newest)
            some_have_moved = any(key in entries for key in page.offsets)  # A purge appends those that it keeps.
            entries.update(page.offsets)
            if len(entries) == page.total and not some_have_moved:
                return entries

            some_were_removed = len(entries) > page.total or not page.offsets
            if some_were_removed or some_have_moved:
                entries = self._group_entries[queue, subject] = {}

    async def _read_note(self, queue: JobQueue, key: str, offset: int) -> bytes | None:
        notes = stem_of(queue) + NOTES
        if notes not in self._note_partitions:
            await self._check_notes(queue)

        partitions, _ = self._note_partitions[notes]
        partition = partition_of_key(subject_of(key), partitions)
        for note in messages_of(await self._driver.read(notes, partition, offset, 1)):
            if note.offset == offset:
                return note.data
        return None

    # ---- asking ------------------------------------------------------------------------------------------------------

    @_emulated_on_old_brokers
    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """See `JobStore.get`."""
        found = {}
        for queue in queues:
            job = await wait_for_end(partial(self._ask_for, queue, job_id), wait)
            if job.state is not JobState.UNKNOWN or job.moved_to or is_dropped(job):
                found[queue] = job
        return found

    async def _ask_for(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord:
        try:
            await self.prepare(queue)
        except OMSSecurityException:  # No worker has run yet, and this account may not create the group's queues.
            job = await self._broker.get_job(queue.name, None, job_id, min(wait, _PAUSE))
            if job.state is not JobState.UNKNOWN or is_dropped(job):
                return job
            await self.prepare(queue)  # A worker may just have run it.

        return await self._broker.get_job(queue.name, queue.group, job_id, min(wait, LONGEST_WAIT))

    def get_directly(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord | None:
        """See `JobStore.get_directly`."""
        if queue not in self._prepared or time.monotonic() < self._emulate_until:
            return None

        wait = min(wait, LONGEST_WAIT)
        try:
            job = call_direct(self._access_point, "get_job", queue.name, queue.group, job_id, wait, wait=wait)
        except OMSRuntimeException as failure:
            if failure.field == "operation":
                return None
            raise
        return job if isinstance(job, JobRecord) else None

    @_emulated_on_old_brokers
    async def page(self, queue: JobQueue, wanted: JobFilter) -> JobPage:
        """See `JobStore.page`."""
        jobs: list[JobRow] = []
        before = wanted.before
        while True:
            limit = min(wanted.limit - len(jobs), LIST_STEP)
            page = await self._broker.list_jobs(queue.name, queue.group, wanted.state, wanted.task, limit, before)
            jobs += page.jobs
            if not page.more or not page.jobs or len(jobs) >= wanted.limit:
                return JobPage(jobs, page.more)

            before = jobs[-1].cursor
            await asyncio.sleep(0)  # A broker in this process may have answered without leaving the event loop.

    @_emulated_on_old_brokers
    async def count(self, queue: JobQueue) -> list[JobCount]:
        """See `JobStore.count`."""
        return await self._broker.count_jobs(queue.name, queue.group)

    async def limit_usage(self, queue: JobQueue, task: str, key: str) -> LimitUsage | None:
        """See `JobStore.limit_usage`."""
        try:
            return await self._broker.get_job_limit_usage(queue.name, queue.group_name, task, key)
        except OMSRuntimeException as failure:
            if failure.field == "operation":  # A broker before 0.5.0 has no limits.
                return None
            raise

    @_emulated_on_old_brokers
    async def timeline(self, queue: JobQueue, intervals: Intervals) -> list[IntervalCount]:
        """See `JobStore.timeline`."""
        return await self._broker.job_timeline(queue.name, queue.group, intervals)

    @_emulated_on_old_brokers
    async def notes(self, queue: JobQueue, subject: str, after: int = -1) -> NotePage:
        """See `JobStore.notes`."""
        try:
            return await self._broker.list_job_notes(queue.name, queue.group_name, subject, after)
        except OMSDestinationException:  # Nothing has been stored for this group yet.
            return NotePage({}, 0)

    # ---- jobs that no worker has -------------------------------------------------------------------------------------
    # A broker of 0.5.0 lacks only these operations. Its refusal must not switch the others to the emulation.

    async def expired(self, queue: JobQueue, limit: int) -> list[str]:
        """See `JobStore.expired`."""
        try:
            return await self._broker.list_expired_jobs(queue.name, queue.group_name, limit)
        except OMSRuntimeException as failure:
            if failure.field == "operation" or isinstance(failure, OMSDestinationException):
                return []
            raise

    async def withdraw(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """See `JobStore.withdraw`."""
        statuses: list[WithdrawalStatus] = []
        while rest := withdrawals[len(statuses) :]:
            try:
                statuses += await self._withdraw_some(queue, rest)
            except OMSRuntimeException as failure:
                is_over_quota = failure.kind == ErrorKind.QUOTA_EXCEEDED
                if failure.field != "operation" and not is_over_quota:
                    raise
                statuses += await self._leave_to_workers(queue, rest)
        return statuses

    async def _withdraw_some(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """Make as many withdrawals as fit into one call."""
        jobs = []
        sends = []
        size = 0
        with ExitStack() as stack:
            for each in withdrawals:
                messages = await self._checked_messages(queue, each.changes)
                packed = stack.enter_context(await self._producer._pack(messages))
                sends.append(packed)
                jobs.append(WithdrawnJob(each.job_id, each.state, each.keep, packed.batches))

                size += sum(outgoing.batch.size for outgoing in packed.batches)
                if size >= _WITHDRAWAL_BYTES:
                    break

            statuses = await self._broker.withdraw_jobs(queue.name, queue.group_name, jobs)
            for packed, status in zip(sends, statuses, strict=True):
                if status is not WithdrawalStatus.WITHDRAWN:
                    packed.refuse(error(Code.BAD_REQUEST, f"the job was not withdrawn, since it is {status}"))
        return statuses

    async def run_now(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.run_now`."""
        try:
            return await self._broker.run_job_now(queue.name, queue.group_name, job_id)
        except OMSRuntimeException as failure:
            if failure.field != "operation":
                raise
            text = "a broker before 0.6.0 cannot run a job before its time"
            step = "Upgrade the server, or the process that owns the directory"
            raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step) from failure

    # ---- managing ----------------------------------------------------------------------------------------------------

    @_emulated_on_old_brokers
    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.cancel`."""
        return await self._broker.revoke_job(queue.name, queue.group_name, job_id)

    @_emulated_on_old_brokers
    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.retry`."""
        return await self._broker.retry_job(queue.name, queue.group_name, job_id)

    @_emulated_on_old_brokers
    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """See `JobStore.delete`."""
        await self._broker.delete_job(queue.name, queue.group_name, job_id)


def _came_with_others(message: ReceivedMessage) -> bool:
    """Whether a job was claimed together with others that have not ended, and may well end with it."""
    return len(message.lease.pending) > 1


def _has_jobs(messages: list[Message]) -> bool:
    return any(holds_work(message.destination) for message in messages)
