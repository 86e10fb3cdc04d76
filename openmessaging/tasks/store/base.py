"""What our broker's job store and the emulation share: both keep jobs as the messages of `spec/tasks.md`."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from openmessaging.model.dead_letter import TRACEBACK_MARK, end_of, only_for
from openmessaging.model.errors import ErrorKind, OMSDestinationException, OMSRuntimeException
from openmessaging.model.jobs.call import (
    JOB_ID,
    KEY,
    TASK,
    is_parked,
    read_debounced_call,
)
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.packing import write_call
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES, Report, new_record, subject_of, waiting_key
from openmessaging.model.jobs.types import (
    ENDED,
    TAGGED,
    ClaimStatus,
    JobClaim,
    JobHeartbeat,
    JobOutcome,
    JobRecord,
    JobState,
    WithdrawalStatus,
)
from openmessaging.model.key_value import PropertyValue
from openmessaging.model.message import Message, Record, body_too_large, partition_of_key
from openmessaging.model.spi import Capability, Driver, SubscriptionSpec
from openmessaging.runtime.listener import Reject
from openmessaging.tasks.store.changes import Changes, EndedJob, NewJob, Withdrawal
from openmessaging.tasks.store.copies import requeued_copy
from openmessaging.tasks.store.groups import write_entry
from openmessaging.tasks.store.interface import LEASE_SECONDS, JobQueue, JobSubscription
from openmessaging.tasks.store.queues import (
    create_queues,
    extend_retention,
    find_queues,
    outline,
    require_support,
    stem_of,
)

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer

_RECHECK_NOTES = 1.0
"""Seconds after which a queue of notes is looked up again. If it was deleted, a send would create it uncompacted."""
_OUTAGE_PAUSE = 1.0
"""Seconds between two tries of a waiter while the system is away."""
_CROWDED = 24 << 10
"""Bytes of properties from which a dead letter gets no traceback, so that it fits the smallest limit of any system."""

REQUEUED = JobOutcome(JobState.DONE, skipped=True)
"""The outcome of a message that is replaced by a copy, while its job goes on."""

_encode = msgspec.json.Encoder().encode


class StateConnection(NamedTuple):
    """The system that keeps the records, notes and cancellations of jobs. Without a state URL, it is their broker."""

    access_point: AccessPoint
    driver: Driver
    producer: Producer


class QueueJobStore(ABC):
    """The base of a `JobStore` that keeps jobs in queues."""

    def __init__(
        self, access_point: AccessPoint, driver: Driver, producer: Producer, state: StateConnection | None = None
    ) -> None:
        self._access_point = access_point
        self._driver = driver
        self._producer = producer
        self._state = state or StateConnection(access_point, driver, producer)
        self._now = asyncio.get_running_loop().time
        self._prepared: set[JobQueue] = set()
        self._note_partitions: dict[str, tuple[int, float]] = {}
        """For each queue of notes, its number of partitions and when that was looked up."""

    async def prepare(self, queue: JobQueue, *, update: bool = False) -> None:
        """See `JobStore.prepare`."""
        if queue in self._prepared and not update:
            return

        if queue.retention:
            await create_queues(self._state.access_point, self._state.driver, queue, update=update)
        else:
            require_support(self._state.access_point)
        self._prepared.add(queue)

    async def queues(self, name: str | None, job_id: str = "") -> list[JobQueue]:
        """See `JobStore.queues`."""
        require_support(self._state.access_point)
        return await find_queues(self._state.driver, name, job_id)

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """See `JobStore.subscribe`."""
        from openmessaging.tasks.store.subscription import QueueSubscription  # A sender needs none of it.

        subscription = await self._driver.subscribe(spec)
        return QueueSubscription(self._driver, subscription, queue, self._access_point)

    async def needs_upkeep(self, queue: JobQueue) -> bool:  # noqa: ARG002
        """Return True, since asking would cost about as much as the upkeep itself."""
        return True

    def can_aenqueue_directly(self) -> bool:
        """Return False, since the producer belongs to its event loop."""
        return False

    async def aenqueue_directly(self, queue: JobQueue, changes: Changes) -> None:
        """Raise, since `can_aenqueue_directly` never allows this."""
        raise NotImplementedError

    # ---- changes as messages -----------------------------------------------------------------------------------------

    async def messages(self, queue: JobQueue, changes: Changes) -> list[Message] | None:
        """See `JobStore.messages`."""
        return await self._checked_messages(queue, changes)

    async def _checked_messages(self, queue: JobQueue, changes: Changes) -> list[Message]:
        """Return the messages of changes, once it is certain that the queues of their notes exist."""
        for unchecked in self._unchecked_queues(queue, changes):
            await self._check_notes(unchecked)
        return self._messages(queue, changes)

    def _unchecked_queues(self, queue: JobQueue, changes: Changes) -> list[JobQueue]:
        """Return the queues whose notes must be looked up before `_messages` is called."""
        if not (changes.pending or changes.group_entries or changes.marks or changes.locks or changes.freed):
            return []

        names = {job.queue for job in changes.pending}
        names.update(entry.queue for entry in changes.group_entries)
        names.update(name for name, _ in changes.marks + changes.locks + changes.freed)

        unchecked = []
        for other in map(queue.sibling, sorted(names)):
            known = self._note_partitions.get(stem_of(other) + NOTES)
            if known is None or self._now() > known[1] + _RECHECK_NOTES:
                unchecked.append(other)
        return unchecked

    async def _check_notes(self, queue: JobQueue) -> None:
        notes = stem_of(queue) + NOTES
        await self.prepare(queue)
        try:
            info = await outline(self._state.driver, notes)
        except OMSDestinationException:
            await create_queues(self._state.access_point, self._state.driver, queue, update=False)
            info = await outline(self._state.driver, notes)

        self._note_partitions[notes] = info.partitions, self._now()

    def _messages(self, queue: JobQueue, changes: Changes) -> list[Message]:
        """Return the messages of changes, in an order that loses nothing if a crash comes after any of them."""
        messages = []
        for name, key in changes.locks + changes.marks:
            messages.append(self._note(queue.sibling(name), key, b"{}"))
        for pending in changes.pending:
            key = waiting_key(pending.id)
            messages.append(self._note(queue.sibling(pending.queue), key, _encode(pending.call), pending.task))
        for entry in changes.group_entries:
            body = write_entry(entry.value)
            messages.append(self._note(queue.sibling(entry.queue), entry.key, body))

        for job in changes.jobs:
            message = job_message(job)
            self._check_size(message.record.data)
            messages.append(message)
        for ended in changes.ended:
            messages += [self._state_message(queue.sibling(ended.queue), each) for each in _records_of_end(ended)]
            if ended.outcome.state is JobState.CANCELLED and not ended.may_get_turn:
                messages += self._forget_cancellation(queue.sibling(ended.queue), ended.id)

        for name, key in changes.freed:
            messages.append(self._note(queue.sibling(name), key, b""))
        return messages

    def _check_size(self, body: bytes) -> None:
        if len(body) > self._producer._max_body:
            raise body_too_large(len(body), self._producer._max_body)

    def _note(self, queue: JobQueue, key: str, body: bytes, task: str | None = None) -> Message:
        """Return the message that writes a note, or deletes it if the body is empty."""
        notes = stem_of(queue) + NOTES
        partitions, _ = self._note_partitions[notes]
        partition = partition_of_key(subject_of(key), partitions)
        properties = None if task is None else {TASK: task}
        return self._state.producer.create_message(notes, body, key=key, properties=properties, partition=partition)

    def _state_message(self, queue: JobQueue, record: Record) -> Message:
        return state_message(self._state.producer, stem_of(queue), record)

    def _forget_cancellation(self, queue: JobQueue, job_id: str) -> list[Message]:
        if Capability.TABLE not in self._state.driver.capabilities:  # Then it expires.
            return []
        return [self._state.producer.create_message(stem_of(queue) + CANCELLATIONS, b"", key=job_id)]

    # ---- attempts ----------------------------------------------------------------------------------------------------

    async def heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """See `JobStore.heartbeat`."""
        is_start = heartbeat.worker is not None
        if is_start and is_parked(message):
            await self.requeue(queue, message, heartbeat.claim)
            return ClaimStatus.LOST

        if not queue.retention:
            return ClaimStatus.HELD
        return await self._heartbeat(queue, message, heartbeat)

    async def finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, changes: Changes
    ) -> ClaimStatus:
        """See `JobStore.finish`."""
        if outcome.parks and not is_parked(message):
            return await self.requeue(queue, message, claim, parks=True)

        if outcome.delay and claim.keep is not None:
            await extend_retention(self._state.driver, queue, outcome.delay + 2 * LEASE_SECONDS)

        following = await self._checked_messages(queue, changes) if changes else []
        return await self._finish(queue, message, claim, outcome, following)

    async def requeue(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, *, parks: bool = False
    ) -> ClaimStatus:
        """See `JobStore.requeue`, and `requeued_copy`."""
        copy = requeued_copy(self._producer, queue, message, claim.job_id, parks=parks)
        return await self._finish(queue, message, replace(claim, keep=None), REQUEUED, [copy])

    async def _leave_to_workers(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """Answer withdrawals where the system cannot remove a message: cancel the jobs, and leave the expired ones."""

        async def leave(withdrawal: Withdrawal) -> WithdrawalStatus:
            if withdrawal.state is JobState.CANCELLED:
                is_open = await self.cancel(queue, withdrawal.job_id)
            else:
                job = (await self.get([queue], withdrawal.job_id)).get(queue)
                is_open = job is not None and job.state not in (*ENDED, JobState.UNKNOWN)
            return WithdrawalStatus.DELIVERABLE if is_open else WithdrawalStatus.OVER

        return await asyncio.gather(*map(leave, withdrawals))  # Concurrent sends share their batches.

    @abstractmethod
    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """See `JobStore.get`."""

    @abstractmethod
    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.cancel`."""

    @abstractmethod
    async def _heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """Store a heartbeat in a queue that keeps the state of its jobs."""

    @abstractmethod
    async def _finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, following: list[Message]
    ) -> ClaimStatus:
        """Store an outcome together with the messages that follow from it."""


def job_message(job: NewJob) -> Message:
    """Return the message that calls a job's task."""
    properties: dict[str, PropertyValue] = {**job.call.properties, TASK: job.task}
    if job.id is not None:
        properties[JOB_ID] = job.id
    if job.call.key:
        properties[KEY] = job.call.key
    if job.only_for is not None:
        properties |= only_for(job.queue, job.only_for)

    message = Message(Record(write_call(job.call), None, properties), job.queue)
    if job.delay_ms is not None:
        message.set_header("delayTime", job.delay_ms)
    if job.priority is not None:
        message.set_header("priority", job.priority)
    return message


def drops_duplicate(changes: Changes, conditions: JobConditions) -> bool:
    """Whether an enqueue has a job that is dropped if another holds its unique key."""
    return bool(changes.jobs and conditions.unique_key and not conditions.newest_call)


def as_intercepted(conditions: JobConditions, messages: list[Message]) -> JobConditions:
    """Return conditions whose newest call has the changes that interceptors have made to its message, the last one."""
    if conditions.newest_call and read_debounced_call(messages[-1].data):
        return replace(conditions, newest_call=messages[-1].data)
    return conditions


def state_message(producer: Producer, stem: str, record: Record) -> Message:
    """Return a record as a message for a group's states. Raises `ErrorKind.TOO_LARGE`."""
    return producer.create_message(stem + STATES, record.data, key=record.message_key, properties=record.properties)


def dead_letter_traceback(message: Message, outcome: JobOutcome) -> str:
    """Return what to append to the reason of a rejection, so that the dead letter has the traceback."""
    is_crowded = len(msgspec.msgpack.encode(message.record.properties)) > _CROWDED
    is_deliberate = (outcome.exception or "").startswith(Reject.__module__)
    if is_crowded or is_deliberate or not outcome.traceback:
        return ""
    return TRACEBACK_MARK + end_of(outcome.traceback)


def _records_of_end(job: EndedJob) -> list[Record]:
    """Return the records of a job that ends without running. One with a result needs a second one for its call."""
    records = [new_record(job.id, *report_of_end(job))]
    if job.outcome.state is JobState.DONE and job.call is not None:
        report = Report(JobState.WAITING, job.keep, task=job.task, has_call=True)
        records.insert(0, new_record(job.id, report, _encode(job.call)))
    return records


def report_of_end(job: EndedJob) -> tuple[Report, bytes]:
    """Return the report and the body of the record of a job that ends without running."""
    outcome = job.outcome
    report = Report(outcome.state, job.keep, task=job.task)
    if outcome.state is JobState.DONE:
        return replace(report, body=TAGGED, secrets=outcome.secrets), bytes(outcome.result)

    if outcome.state is JobState.FAILED:
        report = replace(report, error=f"the step {outcome.job_id} has failed: {outcome.error}")
    if job.call is None:
        return report, b""
    return replace(report, has_call=True), _encode(job.call)


async def wait_out(failure: OMSRuntimeException, deadline: float) -> bool:
    """Pause after an outage, since a long wait outlasts it. Returns False for another failure, or near the deadline."""
    is_outage = failure.retryable and failure.kind != ErrorKind.CLOSED
    if not is_outage or asyncio.get_running_loop().time() + _OUTAGE_PAUSE >= deadline:
        return False

    await asyncio.sleep(_OUTAGE_PAUSE)
    return True


async def wait_for_end(get: Callable[[float], Awaitable[JobRecord]], wait: float) -> JobRecord:
    """Ask for a job until it has ended or `wait` seconds are over. `get` takes the seconds that it may wait."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + wait
    while True:
        try:
            job = await get(max(wait, 0.0))
        except OMSRuntimeException as failure:
            if not await wait_out(failure, deadline):
                raise
        else:
            if job.state in ENDED or job.state is JobState.UNKNOWN or loop.time() >= deadline:
                return job

        wait = deadline - loop.time()
