"""`AttemptWriter`: stores the heartbeats and outcomes of one queue's jobs, on a system without a job table.

No transaction covers a record, the next steps and a dead letter there, so the order of the writes decides what a crash
or a second run leaves behind:

1. If the job has next steps, its outcome is stored as a decision, and then the steps are sent.
2. The outcome is stored. Like the decision, it counts only if its run still owns the job.
3. The job's notes are deleted, and its delivery is settled.

Whoever gets the job's next delivery reads from the records how far this has got, and does the rest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.jobs.records import Report, decision_report, heartbeat_report, new_record, outcome_report
from openmessaging.model.jobs.types import ENDED, ClaimStatus, JobClaim, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.message import Message
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.store.base import REQUEUED, StateConnection, dead_letter_traceback, state_message
from openmessaging.tasks.store.emulated.lookup import JobLookup
from openmessaging.tasks.store.emulated.runs import Run, Runs
from openmessaging.tasks.store.interface import LEASE_SECONDS

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage


class Sending(NamedTuple):
    """The two ways in which a store sends messages."""

    in_order: Callable[[list[Message]], Awaitable[None]]
    """Sends each message once those before it are stored."""
    with_ack: Callable[[ReceivedMessage, list[Message]], Awaitable[None]] | None
    """Sends messages and acknowledges a delivery in one transaction. It is None if the system has no transactions."""


class Ending(NamedTuple):
    """The end of an attempt, with the messages that follow from it."""

    message: ReceivedMessage
    claim: JobClaim
    outcome: JobOutcome
    steps: list[Message]
    """What carries the job on: its next steps, or a copy of itself. These are sent before the outcome's record."""
    deletions: list[Message]
    """The deletions of the job's notes and of its cancellation, which are sent after that record."""


class AttemptWriter:
    """Writes for the attempts of one queue. The records of a delivery that has no `Run` are written unconditionally."""

    def __init__(self, state: StateConnection, sending: Sending, lookup: JobLookup, runs: Runs) -> None:
        self.runs = runs
        self._producer = state.producer
        self._sending = sending
        self._lookup = lookup
        self._now = asyncio.get_running_loop().time

    async def heartbeat(self, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """See `JobStore.heartbeat`."""
        job_id = heartbeat.claim.job_id
        if heartbeat.claim.keep is None:
            return _status(is_cancelled=await self._lookup.cancellations.has(job_id))

        # In this order, either the one who cancels sees that the job runs, or the worker sees that it is cancelled.
        run = self.runs.of(message)
        report, body = heartbeat_report(heartbeat, LEASE_SECONDS)
        sent_at = self._now()
        await self._producer.send(self._record(run, job_id, report, body))

        if run is None:
            return _status(is_cancelled=await self._lookup.cancellations.has(job_id))

        owns_job, is_cancelled = await asyncio.gather(
            run.confirm(report, sent_at), self._lookup.cancellations.has(job_id)
        )
        return _status(is_cancelled=is_cancelled) if owns_job else ClaimStatus.LOST

    async def finish(self, ending: Ending) -> ClaimStatus:
        """See `JobStore.finish`."""
        run = self.runs.of(ending.message)
        if run is not None and ending.outcome is REQUEUED:
            await self._give_back(run, ending.claim)

        # A job that is moved or waits for another worker has not been taken, so its record names no owner.
        takes_job = ending.claim.keep is not None and ending.claim.attempt > 0 and not ending.outcome.moved_to
        if run is None or not takes_job:
            return await self._finish_without_run(ending)
        return await self._finish_run(run, ending)

    async def _finish_without_run(self, ending: Ending) -> ClaimStatus:
        """Store an outcome whose only fence is its delivery."""
        records = []
        if ending.claim.keep is not None:
            records.append(self._record(None, ending.claim.job_id, *outcome_report(ending.claim, ending.outcome)))
        messages = [*ending.steps, *records, *ending.deletions]

        if messages and self._can_commit(ending):
            is_settled = await self._commit(ending.message, messages)
        else:
            await self._sending.in_order(messages)
            is_settled = _settle(ending)

        if not is_settled:
            ending.message.lease.release([ending.message.leased_offset])
            return ClaimStatus.LOST
        return ClaimStatus.HELD

    async def _finish_run(self, run: Run, ending: Ending) -> ClaimStatus:
        """Store an outcome if its run owns the job, whether or not it still has the delivery."""
        message = ending.message
        report, body = outcome_report(ending.claim, ending.outcome)
        record = self._record(run, run.job_id, report, body)  # This refuses a large result before anything is stored.

        if ending.steps and not await self._decide(run, ending):
            return ClaimStatus.LOST

        # The record of a transaction cannot be read back before its acknowledgement, so it must be sure to count.
        can_commit = self._can_commit(ending) and run.is_certain() and not run.has_sent_steps
        if can_commit and await self._commit(message, [*ending.steps, record, *ending.deletions]):
            return ClaimStatus.HELD

        if ending.steps and not run.has_sent_steps:  # An outage may have this method called again.
            await self._sending.in_order(ending.steps)
            run.has_sent_steps = True
        if not await self._write(run, report, body):
            return ClaimStatus.LOST

        await self._sending.in_order(ending.deletions)
        if not _settle(ending):  # Whoever has the next delivery settles that one.
            message.lease.settled([message.leased_offset])
        return ClaimStatus.HELD

    async def _decide(self, run: Run, ending: Ending) -> bool:
        """Record an outcome whose steps are about to be sent, and return whether the run owns the job."""
        if run.decision is not ending.outcome.state:
            if not await self._write(run, *decision_report(ending.claim, ending.outcome, LEASE_SECONDS)):
                return False
            run.decision = ending.outcome.state

        # The steps are tried again and again while the broker takes no messages.
        if run.needs_renewal():
            return await self._write(run, *heartbeat_report(JobHeartbeat(ending.claim), LEASE_SECONDS))
        return True

    async def _give_back(self, run: Run, claim: JobClaim) -> None:
        """End a run whose job goes on as a copy, so that the copy need not wait for its heartbeats to lapse."""
        if run.has_record:
            report = Report(JobState.WAITING, LEASE_SECONDS, run.attempt, claim.redrives, task=claim.task)
            await self._write(run, report, b"")

    async def _write(self, run: Run, report: Report, body: bytes) -> bool:
        """Store a record, and return whether it has counted."""
        sent_at = self._now()
        await self._sending.in_order([self._record(run, run.job_id, report, body)])
        return await run.confirm(report, sent_at)

    def _record(self, run: Run | None, job_id: str, report: Report, body: bytes) -> Message:
        record = new_record(job_id, report, body) if run is None else run.record(report, body)
        return state_message(self._producer, self._lookup.stem, record)

    def _can_commit(self, ending: Ending) -> bool:
        """Whether a delivery can be settled in a transaction, which can include no retry and no dead letter."""
        return self._sending.with_ack is not None and _is_acknowledged(ending.outcome)

    async def _commit(self, message: ReceivedMessage, messages: list[Message]) -> bool:
        """Send messages with an acknowledgement. Returns False, having sent nothing, if the delivery is lost."""
        assert self._sending.with_ack is not None
        try:
            await self._sending.with_ack(message, messages)
        except OMSRuntimeException as failure:
            if not _is_lost(failure):
                raise
            return False
        return True


def _status(*, is_cancelled: bool) -> ClaimStatus:
    return ClaimStatus.CANCELLED if is_cancelled else ClaimStatus.HELD


def _is_acknowledged(outcome: JobOutcome) -> bool:
    return outcome.state in ENDED and not outcome.exception


def _is_lost(failure: OMSRuntimeException) -> bool:
    return failure.kind == ErrorKind.REBALANCED or failure.field == "receipt"


def _settle(ending: Ending) -> bool:
    """Acknowledge, reject or return a delivery, as its outcome says. Returns False if the delivery is lost."""
    message = ending.message
    outcome = ending.outcome
    if not is_pending(message):
        return True

    offsets = [message.leased_offset]
    try:
        if _is_acknowledged(outcome):
            message.lease.ack_one(message.leased_offset)
        elif outcome.state is JobState.FAILED:
            message.lease.reject(offsets, outcome.error or "", dead_letter_traceback(message, outcome))
        elif outcome.state is JobState.RETRYING or outcome.delay:
            message.lease.nack(offsets, outcome.delay, outcome.error or "")
        else:
            message.lease.release(offsets)
    except OMSRuntimeException as failure:
        if not _is_lost(failure):
            raise
        return False
    return True
