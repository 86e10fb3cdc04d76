"""The job store of a system without an index of jobs."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import cache
from typing import TYPE_CHECKING, cast

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.jobs.operations import JobConditions, NotePage
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES, subject_of, unique_lock_key
from openmessaging.model.jobs.types import (
    CHARTED,
    ENDED,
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
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, Driver, SubscriptionSpec
from openmessaging.runtime.sending import send_and_ack, send_each, send_in_order
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.base import QueueJobStore, StateConnection
from openmessaging.tasks.store.changes import Changes, CompletedGroup, Withdrawal
from openmessaging.tasks.store.emulated import failed
from openmessaging.tasks.store.emulated.attempts import AttemptWriter, Ending, Sending
from openmessaging.tasks.store.emulated.listing import Scan
from openmessaging.tasks.store.emulated.locks import id_lock, require_unused, take_unique_lock
from openmessaging.tasks.store.emulated.lookup import JobLookup, locate, state_of
from openmessaging.tasks.store.emulated.runs import Runs
from openmessaging.tasks.store.emulated.streams import add_streams
from openmessaging.tasks.store.groups import GroupReader
from openmessaging.tasks.store.interface import SCAN, JobFilter, JobQueue, JobSubscription
from openmessaging.tasks.store.queues import driver_for_jobs, expect_jobs, needs_job_store

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer
    from openmessaging.tasks.store.subscription import QueueSubscription


class EmulatedJobStore(QueueJobStore):
    """A `JobStore` that needs only sends, receives and reads. Changes are as atomic as the system allows.

    It reads and claims jobs with the emulations that any sender may have used, whatever this client's URL allows.
    """

    has_state_url = False
    is_atomic = False

    def __init__(
        self, access_point: AccessPoint, driver: Driver, producer: Producer, state: StateConnection | None = None
    ) -> None:
        super().__init__(access_point, driver_for_jobs(access_point, driver), producer, state)
        self._is_adapted = self._driver is not driver
        self._adapted_producer: Producer | None = None
        self._readable: set[JobQueue] = set()
        self._lookups: dict[tuple[str, str | None], JobLookup] = {}
        self._writers: dict[JobQueue, AttemptWriter] = {}
        self._redriving = asyncio.Lock()
        self._groups = cache(lambda lookup: GroupReader(lookup.notes.body))

    async def prepare(self, queue: JobQueue, *, update: bool = False) -> None:
        """See `JobStore.prepare`."""
        await super().prepare(queue, update=update)
        await self._make_readable(queue)

    async def _make_readable(self, queue: JobQueue) -> None:
        if queue.has_tasks and queue.retention and queue not in self._readable:
            await add_streams(self._driver, queue)
            self._readable.add(queue)

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """See `JobStore.subscribe`."""
        if queue.has_tasks:
            expect_jobs(self._driver, queue.name, has_records=bool(queue.retention))
        await self._adapt_producer()  # A worker sends later steps with the delays and priorities of their sender.

        writer = await self._writer(queue)
        subscription = cast("QueueSubscription", await super().subscribe(queue, spec))
        subscription.can_delay_uncounted = False
        if queue.retention:
            subscription.runs = writer.runs
        return subscription

    async def _adapt_producer(self) -> None:
        """Send jobs through the emulations from now on."""
        if self._is_adapted and self._adapted_producer is None:
            producer = self._access_point.create_producer()
            producer._layered_driver = self._driver
            await producer.start()
            self._adapted_producer = producer

    def _job_producer(self) -> Producer:
        if self._adapted_producer is None:
            return self._producer

        self._adapted_producer._intercept_like(self._producer)
        return self._adapted_producer

    async def _lookup(self, queue: JobQueue) -> JobLookup:
        await self.prepare(queue)
        return self._unprepared_lookup(queue)

    def _unprepared_lookup(self, queue: JobQueue) -> JobLookup:
        key = (queue.name, queue.group)
        if key not in self._lookups:
            self._lookups[key] = self._new_lookup(queue)
        return self._lookups[key]

    def _new_lookup(self, queue: JobQueue) -> JobLookup:
        return JobLookup(self._driver, self._state, queue)

    async def _checked_messages(self, queue: JobQueue, changes: Changes) -> list[Message]:
        for name in {job.queue for job in changes.jobs}:
            expect_jobs(self._driver, name)
        return await super()._checked_messages(queue, changes)

    async def _send(self, messages: list[Message]) -> None:
        await send_in_order(self._job_producer(), self._driver.capabilities, messages)

    # ---- sending -----------------------------------------------------------------------------------------------------

    async def enqueue(self, queue: JobQueue, changes: Changes, conditions: JobConditions) -> str | None:
        """See `JobStore.enqueue`."""
        ends_burst = conditions.unique_key and not changes.jobs
        if conditions.newest_call or ends_burst:
            raise needs_job_store("debounce")

        if Capability.DELAY not in self._access_point.capabilities and any(job.delay_ms for job in changes.jobs):
            await self._adapt_producer()

        async with AsyncExitStack() as stack:
            if conditions.ids and changes:
                await self._check_notes(queue)
                await stack.enter_async_context(id_lock(await self._lookup(queue), conditions.ids[0]))

            for name in conditions.queues:
                lookup = await self._lookup(queue.sibling(name))
                for job_id in conditions.ids:
                    await require_unused(lookup, job_id)

            messages = await self._checked_messages(queue, changes)
            if conditions.unique_key:
                lock = unique_lock_key(conditions.unique_key, changes.jobs[0].id or "")
                return await self._send_unique(queue, lock, messages, conditions)

            await self._send_new(queue, messages, conditions)
            return None

    async def _send_new(self, queue: JobQueue, messages: list[Message], conditions: JobConditions) -> None:  # noqa: ARG002
        """Send new jobs, after their ids and unique key have been found unused."""
        has_state = any(message.destination.endswith((STATES, NOTES, CANCELLATIONS)) for message in messages)
        if has_state or len(messages) == 1:
            await self._send(messages)
        else:  # These jobs are independent, so the producer may batch them as suits the system.
            await send_each(self._job_producer(), list(messages))

    async def _send_unique(
        self, queue: JobQueue, lock: str, messages: list[Message], conditions: JobConditions
    ) -> str | None:
        await self._check_notes(queue)
        lookup = await self._lookup(queue)
        if holder := await take_unique_lock(lookup, lock):
            return holder

        try:
            await self._send_new(queue, messages, conditions)
        except OMSRuntimeException as failure:
            may_be_stored = (failure.retryable or failure.indefinite) and failure.kind != ErrorKind.QUEUE_FULL
            if not may_be_stored:
                await lookup.notes.delete(lock)
            raise

        job = messages[-1]
        if job.get_header("delayTime"):  # Only its id can tell later whether it was purged.
            await lookup.notes.write(lock, msgspec.json.encode({"message_id": job.message_id}))
        return None

    # ---- working -----------------------------------------------------------------------------------------------------

    async def _heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        if heartbeat.checkpoint:
            raise needs_job_store("checkpoint")

        writer = await self._writer(queue)
        return await writer.heartbeat(message, heartbeat)

    async def _finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, following: list[Message]
    ) -> ClaimStatus:
        deletions = await self._deletions_after(queue, claim, outcome)
        has_steps = any(each.data or each.destination.endswith(STATES) for each in following)
        if has_steps:
            ending = Ending(message, claim, outcome, following, deletions)
        else:
            ending = Ending(message, claim, outcome, [], [*following, *deletions])

        writer = await self._writer(queue)
        return await writer.finish(ending)

    async def _deletions_after(self, queue: JobQueue, claim: JobClaim, outcome: JobOutcome) -> list[Message]:
        """Return the messages that delete what the store itself has noted about a job, if its outcome ends it."""
        if outcome.state is JobState.CANCELLED and queue.retention:
            return self._forget_cancellation(queue, claim.job_id)
        return []

    async def _writer(self, queue: JobQueue) -> AttemptWriter:
        if queue in self._writers:
            return self._writers[queue]

        # A queue without results has nothing to prepare, and its system may be unable to.
        lookup = await self._lookup(queue) if queue.retention else self._new_lookup(queue)
        has_transactions = not self.has_state_url and Capability.TRANSACTIONS in self._driver.capabilities
        sending = Sending(self._send, self._send_and_ack if has_transactions else None)
        runs = Runs(lookup.records, checks_every_start=self._checks_every_start)
        return self._writers.setdefault(queue, AttemptWriter(self._state, sending, lookup, runs))

    def _checks_every_start(self) -> bool:
        """Whether even first deliveries are checked now. Without a state URL, only NATS needs that, after a crash."""
        if self.has_state_url:
            return True

        native = getattr(self._driver, "native", self._driver)
        may_repeat = getattr(native, "may_repeat_first_deliveries", None)
        return may_repeat is not None and bool(may_repeat())

    async def _send_and_ack(self, message: ReceivedMessage, messages: list[Message]) -> None:
        await send_and_ack(self._job_producer(), [message], messages)

    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:  # noqa: ARG002
        """Raise OMSUnsupportException, since nothing here could keep a lost worker from overwriting a checkpoint."""
        raise needs_job_store("checkpoint")

    async def completed_group(self, queue: JobQueue, key: str) -> CompletedGroup | None:
        """See `JobStore.completed_group`."""
        lookup = await self._lookup(queue)
        subject = subject_of(key)

        entries = await lookup.notes.of(subject)
        if key not in entries and not self._access_point.is_own:  # A commit may show in one queue first.
            await lookup.notes.await_stored(subject)
            entries = await lookup.notes.of(subject)

        group = await self._groups(lookup).completed_by(key, entries)
        if group is None:
            return None
        return replace(group, is_cancelled=await lookup.cancellations.has(group.id))

    # ---- asking ------------------------------------------------------------------------------------------------------

    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """See `JobStore.get`. Waiting is polling."""
        lookups = {await self._lookup(queue): queue for queue in queues}

        polls = Attempts(wait, first=0.005, draw=no_jitter)
        while True:
            found = await locate(list(lookups), job_id)
            is_over = all(job.state in ENDED or job.moved_to for job in found.values())
            if is_over or not await polls.pause():
                break

        for lookup, job in found.items():
            await lookup.add_details(job)
        return {lookups[lookup]: job for lookup, job in found.items()}

    async def page(self, queue: JobQueue, wanted: JobFilter) -> JobPage:
        """See `JobStore.page`."""
        if not wanted.scan:
            return JobPage([], more=True)

        return await Scan(self._driver, await self._lookup(queue), wanted).run()

    async def count(self, queue: JobQueue) -> list[JobCount]:
        """See `JobStore.count`."""
        counts = Counter((job.task, job.state) for job in await self._all_jobs(queue))
        return [JobCount(task, state, count) for (task, state), count in counts.items()]

    async def timeline(self, queue: JobQueue, intervals: Intervals) -> list[IntervalCount]:
        """See `JobStore.timeline`."""
        return [
            IntervalCount(job.task, job.state, (job.since_ms - intervals.start_ms) // intervals.step_ms, 1)
            for job in await self._all_jobs(queue)
            if job.state in CHARTED and intervals.start_ms <= job.since_ms < intervals.end_ms
        ]

    async def _all_jobs(self, queue: JobQueue) -> list[JobRow]:
        page = await self.page(queue, JobFilter(limit=SCAN))
        if page.more:
            text = f"{queue.name} has more than {SCAN:,} records of jobs, and this system has no index to count them"
            raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step="See the backlog with `oms group list`")
        return page.jobs

    async def limit_usage(self, queue: JobQueue, task: str, key: str) -> LimitUsage | None:  # noqa: ARG002
        """Return None, since no task has a limit here."""
        return None

    async def notes(self, queue: JobQueue, subject: str, after: int = -1) -> NotePage:
        """See `JobStore.notes`."""
        return await self._unprepared_lookup(queue).notes.page(subject, after)

    async def expired(self, queue: JobQueue, limit: int) -> list[str]:  # noqa: ARG002
        """Return no jobs, since nothing here has an index of them. Workers end them as they come."""
        return []

    async def withdraw(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """See `JobStore.withdraw`. No job is withdrawn, since no message can be taken from the middle of a queue."""
        return await self._leave_to_workers(queue, withdrawals)

    async def run_now(self, queue: JobQueue, job_id: str) -> bool:  # noqa: ARG002
        """Raise OMSUnsupportException, since the delay of a stored message cannot be changed."""
        text = "this queue's job store cannot run a job before its time"
        step = "Cancel the job and enqueue it again, or use a directory, oms serve, PostgreSQL or Redis"
        raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step)

    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.cancel`."""
        lookup = await self._lookup(queue)
        state = await state_of(lookup, job_id)
        if state not in ENDED and state is not JobState.UNKNOWN:
            await lookup.cancel(job_id)
            state = (await lookup.find(job_id)).state
        return state in (JobState.CANCELLED, JobState.RUNNING)

    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.retry`."""
        async with self._redriving:  # A redrive holds the dead letters, and a second one would not find its own.
            return await failed.retry(self._driver, await self._lookup(queue), job_id)

    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """See `JobStore.delete`."""
        await failed.delete(self._driver, await self._lookup(queue), job_id)

    def enqueue_directly(self, queue: JobQueue, changes: Changes) -> bool:  # noqa: ARG002
        """Return False, since the drivers of other systems need their event loop."""
        return False

    def get_directly(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord | None:  # noqa: ARG002
        """Return None, for the same reason."""
        return None
