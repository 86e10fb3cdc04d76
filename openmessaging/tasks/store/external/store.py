"""The job store of an access point that has a state URL.

The emulation usually learns that a job waits by reading its queue. Here, each job has a note from its enqueue to its
end instead. No transaction spans the two systems, so the order of the writes decides what a crash leaves behind.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from openmessaging.model.errors import (
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
)
from openmessaging.model.jobs.call import JOB_ID, id_prefix
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import CANCELLATIONS, MARK, NOTES, STATES, waiting_job_of, waiting_key
from openmessaging.model.jobs.types import ENDED, JobClaim, JobOutcome
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, Driver, SubscriptionSpec
from openmessaging.runtime.sending import send_each
from openmessaging.system.supervisor import supervise
from openmessaging.tasks.store.base import REQUEUED, StateConnection
from openmessaging.tasks.store.changes import Changes, PendingJob
from openmessaging.tasks.store.emulated.lookup import JobLookup, state_of
from openmessaging.tasks.store.emulated.store import EmulatedJobStore
from openmessaging.tasks.store.external.lookup import ExternalLookup
from openmessaging.tasks.store.external.retries import Retries
from openmessaging.tasks.store.external.sweeper import Sweeper
from openmessaging.tasks.store.interface import JobQueue, JobSubscription
from openmessaging.tasks.store.queues import splits_of, stem_of

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.producing.producer import Producer
    from openmessaging.tasks.store.subscription import QueueSubscription


class ExternalJobStore(EmulatedJobStore):
    """A `JobStore` that sends jobs through one system, and keeps their records, notes and cancellations in another."""

    has_state_url = True

    def __init__(self, access_point: AccessPoint, driver: Driver, producer: Producer, state: StateConnection) -> None:
        super().__init__(access_point, driver, producer, state)
        self._retries: dict[ExternalLookup, Retries] = {}
        self._real_queues: dict[JobQueue, JobQueue] = {}

    async def queues(self, name: str | None, job_id: str = "") -> list[JobQueue]:
        """See `JobStore.queues`."""
        found = []
        for guess in await super().queues(None):
            if guess not in self._real_queues:
                self._real_queues[guess] = await self._real_queue(guess)
            found.append(self._real_queues[guess])

        if name is not None:
            return [queue for queue in found if queue.name == name]
        return [queue for queue in found if job_id.startswith(id_prefix(queue.name))] or found

    async def _real_queue(self, guess: JobQueue) -> JobQueue:
        """Ask the broker where `<queue>.<group>` is to be split, since both names may have dots."""
        possible = splits_of(stem_of(guess))
        if len(possible) == 1:
            return guess

        for queue in possible:
            with suppress(OMSDestinationException, OMSSecurityException, OMSUnsupportException):
                await self._driver.describe_queue(queue.name)
                return queue
        return guess

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """See `JobStore.subscribe`."""
        if not queue.retention:
            return await super().subscribe(queue, spec)

        intervals = self._access_point.intervals
        sweeper = Sweeper(self._driver, self._state, queue, intervals.sweep)

        subscription = cast("QueueSubscription", await super().subscribe(queue, spec))
        subscription.companion = supervise("job-sweeper", sweeper.run)
        return subscription

    async def messages(self, queue: JobQueue, changes: Changes) -> None:
        """Validate new jobs without sending them. Returns None, since no transaction can span both systems."""
        await self._checked_messages(queue, changes)

    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """See `JobStore.retry`."""
        lookup = await self._lookup(queue)
        if not isinstance(lookup, ExternalLookup):
            return await super().retry(queue, job_id)

        if lookup not in self._retries:
            self._retries[lookup] = Retries(self._driver, lookup, self._redriving)
        return await self._retries[lookup].retry(job_id)

    def _new_lookup(self, queue: JobQueue) -> JobLookup:
        # Nothing notes the plain messages for a listener, so they can only be found in their queue.
        if not queue.has_tasks and Capability.BROWSE in self._driver.capabilities:
            return super()._new_lookup(queue)
        return ExternalLookup(self._driver, self._state, queue)

    async def _make_readable(self, queue: JobQueue) -> None:
        """Do nothing, since a queue of tasks is never read."""

    # ---- the notes of waiting jobs -----------------------------------------------------------------------------------

    async def _checked_messages(self, queue: JobQueue, changes: Changes) -> list[Message]:
        if queue.retention:
            changes = _with_notes(changes)
        return await super()._checked_messages(queue, changes)

    async def _deletions_after(self, queue: JobQueue, claim: JobClaim, outcome: JobOutcome) -> list[Message]:
        deletions = await super()._deletions_after(queue, claim, outcome)

        if queue.retention and outcome.state in ENDED and outcome is not REQUEUED:
            ending = Changes(freed=[(queue.name, waiting_key(claim.job_id))])
            deletions += await self._checked_messages(queue, ending)
        return deletions

    async def _send_new(self, queue: JobQueue, messages: list[Message], conditions: JobConditions) -> None:
        if conditions.unique_key or conditions.ids:
            await self._send_jobs_first(queue, messages)
        else:
            await self._send_notes_first(messages)

    async def _send_notes_first(self, messages: list[Message]) -> None:
        """Send new jobs after their notes. If the second system is away, no job is enqueued."""
        notes = list(filter(_is_waiting_note, messages))
        await self._send(notes)

        others = [message for message in messages if not _is_waiting_note(message)]
        unsent = list(others)
        try:
            await self._send_and_remove(unsent)
        except OMSRuntimeException:
            sent_ids = _job_ids_of(others) - _job_ids_of(unsent)
            needless = [note for note in notes if waiting_job_of(note.key) not in sent_ids]
            with suppress(OMSRuntimeException):  # The sweeper deletes them then.
                await self._send([self._deletion_of(note) for note in needless])
            raise

    async def _send_jobs_first(self, queue: JobQueue, messages: list[Message]) -> None:
        """Send new jobs before their notes.

        If the sender died in between, a note without its job would make the next try pass for a duplicate.
        """
        marks = list(filter(_is_mark, messages))
        notes = list(filter(_is_waiting_note, messages))
        others = [message for message in messages if not _is_mark(message) and not _is_waiting_note(message)]
        await self._send([*others, *marks, *notes])

        for note in notes:
            if await self._has_ended(queue, note):  # Its worker was quicker, and found no note to delete.
                await self._send([self._deletion_of(note)])

    async def _has_ended(self, queue: JobQueue, note: Message) -> bool:
        name = note.destination.removesuffix(f".{queue.group_name}{NOTES}")
        lookup = await self._lookup(queue.sibling(name))
        return await state_of(lookup, waiting_job_of(note.key)) in ENDED

    def _deletion_of(self, note: Message) -> Message:
        return self._state.producer.create_message(note.destination, b"", key=note.key, partition=note.partition)

    async def _send(self, messages: list[Message]) -> None:
        await self._send_and_remove(list(messages))

    async def _send_and_remove(self, unsent: list[Message]) -> None:
        """Send jobs to the broker and their state to the second system. A failure leaves the rest in `unsent`.

        Consecutive messages for one queue are sent together, once all earlier messages are stored.
        """
        self._state.producer._intercept_like(self._producer)

        while unsent:
            neighbours = list(takewhile(lambda message: message.destination == unsent[0].destination, unsent))
            is_state = unsent[0].destination.endswith((STATES, NOTES, CANCELLATIONS))
            producer = self._state.producer if is_state else self._job_producer()

            count = len(neighbours)
            try:
                await send_each(producer, neighbours)
            finally:
                unsent[:count] = neighbours


def _with_notes(changes: Changes) -> Changes:
    """Return changes in which each new job is also a pending one, as delayed jobs already are."""
    noted = {job.id for job in changes.pending}
    added = [
        PendingJob(job.queue, job.id, job.task, replace(job.call, then=[]))
        for job in changes.jobs
        if job.id is not None and job.id not in noted
    ]
    return replace(changes, pending=[*changes.pending, *added])


def _job_ids_of(messages: list[Message]) -> set[object]:
    return {message.properties.get(JOB_ID) for message in messages}


def _is_waiting_note(message: Message) -> bool:
    return message.destination.endswith(NOTES) and bool(waiting_job_of(message.key))


def _is_mark(message: Message) -> bool:
    return message.destination.endswith(NOTES) and (message.key or "").endswith(MARK)
