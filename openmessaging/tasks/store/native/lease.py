"""`JobLease`: a worker's hold on one claimed job, and all that it tells the job table about it.

A claim already counts as the start of an attempt, which saves a round trip. If the job then has to wait, for a slot or
for a child process, the attempt is taken back until it really starts. So a worker's death charges no waiting job.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from random import SystemRandom
from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.drivers.mapping import packed
from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException, bad_receipt
from openmessaging.model.jobs.call import JOIN, task_name_of
from openmessaging.model.jobs.records import NO_TIME, heartbeat_report, outcome_report
from openmessaging.model.jobs.table import (
    HeldJob,
    JobUpdate,
    JobWrites,
    LeaseAction,
    LeasedJob,
    MessageWrite,
    RecordWrite,
)
from openmessaging.model.jobs.types import ENDED, EXPIRED, ClaimStatus, JobClaim, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.message import Record
from openmessaging.model.timing import check_nack_delay
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.lease import DeliveryOrigin, Lease
from openmessaging.system.loops import shielded
from openmessaging.tasks.worker.claimed import ClaimedJob

if TYPE_CHECKING:
    from openmessaging.tasks.store.native.subscription import TableSubscription

_OFFSET = -1
"""The offset of a job within its lease. Its real one is among the headers of its record."""

_random = SystemRandom().random


class JobLease(HeldJob):
    """The lease of one job. Only the server decides when it has ended, so it outlasts an outage of any length."""

    def __init__(self, subscription: TableSubscription, lease_id: int, job: LeasedJob) -> None:
        super().__init__(subscription.spec, job)
        self.id = lease_id
        self.reported = self._start
        self._subscription = subscription

        self._has_started = False
        self._is_acknowledged_first = False
        """Whether the message is settled before the task is called, as for a job that runs at most once."""
        self._is_counted = True
        self._is_renewing = False
        self._unstored_start: JobHeartbeat | None = None
        """The first heartbeat, if it tells more than the claim has stored."""
        self._settling: asyncio.Task[ClaimStatus] | None = None

    def deliver(self, at_ms: int) -> ReceivedMessage:
        """Return the job's message, which this lease settles."""
        job = self.job
        queue = self.spec.destination
        delivery = packed(
            queue,
            [job.record],
            at_ms,
            partition=job.partition,
            base_offset=_OFFSET,
            lease_id=self.id,
            attempt=job.attempt,
        )
        origin = DeliveryOrigin(delivery)

        lease = Lease(self, self.id, first=_OFFSET)
        lease.pending.add(_OFFSET)
        return ReceivedMessage(origin.records[0], queue, origin, 0, lease, _OFFSET, origin)

    # ---- the attempt -------------------------------------------------------------------------------------------------

    async def heartbeat(self, heartbeat: JobHeartbeat) -> ClaimStatus:
        """See `JobStore.heartbeat`."""
        if self.job.is_cancelled:
            return ClaimStatus.CANCELLED

        is_start = heartbeat.worker is not None
        if is_start and not self._has_started:
            if heartbeat.call != self.job.record.data:  # Secrets were marked in it, or it is debounced.
                self._unstored_start = heartbeat
            return ClaimStatus.HELD

        is_recorded = heartbeat.claim.keep is not None and self._is_counted
        records = [self._running(heartbeat)] if is_recorded else []
        return await self._renew(heartbeat.claim, records, heartbeat.checkpoint)

    async def take_back_attempt(self) -> None:
        """Stop counting the attempt of a job that has not started."""
        if self._has_started:
            return

        self._is_counted = False
        claim = self._claim()
        with suppress(OMSRuntimeException):  # The next renewal corrects the count.
            await self._renew(claim, self._ended(claim, JobOutcome(JobState.WAITING)))

    async def _start(self) -> None:
        """Make sure that the attempt counts, right before the task is called. Cancels the caller if it must not be."""
        self._has_started = True
        self._subscription.stop_watching(self)
        if self._is_counted and self._unstored_start is None:
            return

        self._is_counted = True
        start = self._unstored_start or JobHeartbeat(self._claim(), self._subscription.worker)
        status = await self._subscription.outages.retry(self._renew, start.claim, [self._running(start)])
        if status is ClaimStatus.HELD:
            return

        self.release(self.id, None)  # The next claim of a cancelled job ends it.
        self._subscription.report_lost(self.id)
        raise asyncio.CancelledError

    async def finish(self, claim: JobClaim, outcome: JobOutcome, writes: JobWrites, traceback: str) -> ClaimStatus:
        """Store an outcome together with `writes`. The traceback is for a dead letter."""
        if self._settling is not None:
            await asyncio.wait([self._settling])

        records = self._ended(claim, outcome)
        if not self._has_started and outcome.state is not JobState.WAITING:
            records = self._ended(claim, JobOutcome(JobState.WAITING)) + records
        writes.records += records

        if claim.lease_id and outcome.state is JobState.FAILED and outcome.exception:
            writes.messages.append(self._dead_letter((outcome.error or "") + traceback, outcome.call))
        return await self.settle(claim, outcome.state, outcome.delay, writes)

    async def settle(self, claim: JobClaim, state: JobState, delay: float, writes: JobWrites | None) -> ClaimStatus:
        """Acknowledge the message if `state` is an end, and otherwise have it delivered again after `delay` seconds."""
        self._subscription.stop_watching(self)

        action = LeaseAction.ACKNOWLEDGE if state in ENDED else LeaseAction.REDELIVER
        attempts = self._attempts(is_counted=state is not JobState.WAITING)
        receipt = self._receipt(claim)
        delay_ms = round(delay * 1000)
        is_skipped = not (self._has_started or self._is_acknowledged_first)
        update = JobUpdate(claim.job_id, receipt, action, attempts, delay_ms, writes, skipped=is_skipped)
        status = await self._subscription.update(update)

        self.reported = None  # This ends a reference cycle, so that the job's arguments are freed now.
        return status

    async def _renew(self, claim: JobClaim, records: list[RecordWrite], checkpoint: bytes = b"") -> ClaimStatus:
        writes = JobWrites(records=records) if records else None
        attempts = self._attempts(is_counted=self._is_counted)
        update = JobUpdate(claim.job_id, self._receipt(claim), LeaseAction.RENEW, attempts, 0, writes, checkpoint)

        status = await self._subscription.update(update)
        if status is ClaimStatus.LOST and self.is_in_transaction:
            return ClaimStatus.HELD
        return status

    def _attempts(self, *, is_counted: bool) -> int:
        return self.job.attempt if is_counted else self.job.attempt - 1

    def _receipt(self, claim: JobClaim) -> object:
        return self.job.receipt if claim.lease_id else None

    def _claim(self) -> JobClaim:
        message = self.deliver(now_ms())
        return ClaimedJob.of(message, task_name_of(message), keep=None).claim()

    # ---- writes ------------------------------------------------------------------------------------------------------

    def _running(self, heartbeat: JobHeartbeat) -> RecordWrite:
        report, body = heartbeat_report(heartbeat, self.spec.config.invisible_time)
        return RecordWrite(self.spec.destination, heartbeat.claim.job_id, report, body)

    def _ended(self, claim: JobClaim, outcome: JobOutcome) -> list[RecordWrite]:
        """Return the record that ends the attempt, or none for a message that is no job."""
        if claim.task in (None, JOIN):
            return []

        claim = replace(claim, attempt=self.job.attempt, keep=claim.keep or NO_TIME)
        return [RecordWrite(self.spec.destination, claim.job_id, *outcome_report(claim, outcome))]

    def _dead_letter(self, reason: str, call: bytes = b"") -> MessageWrite:
        job = self.job
        queue = self.spec.destination
        group = self.spec.group

        offset = (job.record.headers or {}).get("offset")
        gained = dead_letter.gained(reason, queue, group, job.partition, job.attempt, now_ms(), offset)
        properties = {**(job.record.properties or {}), **gained}
        letter = Record(call or job.record.data, job.record.message_key, properties, job.record.headers)
        return MessageWrite(dead_letter.queue_of(queue, group), letter)

    # ---- as the settler of a message, for the worker and for middleware ----------------------------------------------

    def extend(self, _lease_id: int, _invisible_time: float) -> int:
        """Renew the lease in the background, and return its new deadline in ms."""
        if not self._is_renewing:
            self._is_renewing = True
            self._subscription.in_background(self._renew_until_answered())
        return now_ms() + round(self.spec.config.invisible_time * 1000)

    async def _renew_until_answered(self) -> None:
        try:
            status = await self._subscription.outages.retry(self._renew, self._claim(), [])
        finally:
            self._is_renewing = False

        if status is ClaimStatus.LOST:
            self._subscription.report_lost(self.id)

    def ack(self, _lease_id: int, _offsets: Sequence[int] | None) -> None:
        """Acknowledge the message, while its job may go on."""
        self._is_acknowledged_first = True
        self._settle_in_background(JobState.DONE)

    def pass_over(self) -> None:
        """Acknowledge a message that is only for another group. It does not count against a rate."""
        self._settle_in_background(JobState.DONE)

    def nack(self, _lease_id: int, _offsets: Sequence[int] | None, delay: float | None, _reason: str) -> None:
        """Have the message delivered again. Without a delay, the group's back-off decides when."""
        if delay is None:
            delay = self.spec.config.backoff.delay(self.job.attempt, _random())
        check_nack_delay(delay)
        self._settle_in_background(JobState.RETRYING, delay)

    def reject(self, _lease_id: int, _offsets: Sequence[int] | None, reason: str) -> None:
        """Move the message to the dead letters."""
        self._settle_in_background(JobState.FAILED, writes=JobWrites(messages=[self._dead_letter(reason)]))

    def release(self, _lease_id: int, _offsets: Sequence[int] | None) -> None:
        """Give the job back without counting the attempt."""
        records = self._ended(self._claim(), JobOutcome(JobState.WAITING))
        self._settle_in_background(JobState.WAITING, writes=JobWrites(records=records))

    def expire(self) -> None:
        """Drop a job whose message has passed its `expireTime`."""
        records = self._ended(self._claim(), JobOutcome(JobState.FAILED, error=EXPIRED))
        self._settle_in_background(JobState.FAILED, writes=JobWrites(records=records))

    async def flush(self) -> None:
        """Wait until the message is settled. Raises `ErrorKind.BAD_ARGUMENT` if its lease had ended."""
        if self._settling is not None and await shielded(self._settling) is ClaimStatus.LOST:
            raise bad_receipt("the job's lease has ended", next_step="Leave the job to the worker that has it now")

    def _settle_in_background(self, state: JobState, delay: float = 0.0, writes: JobWrites | None = None) -> None:
        settling = self._subscription.outages.retry(self.settle, self._claim(), state, delay, writes)
        self._settling = self._subscription.in_background(settling)
