"""`Admission`: compares a delivery with its job's record, on a system that may deliver a job twice.

A broker delivers a job again when a connection drops or a partition moves, even though its run goes on. That delivery
is held, without a slot, until the run has ended or its heartbeats have lapsed. Then it is settled as the record says,
or becomes the next attempt. So the record counts the attempts, and not the broker.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.ownership import Owner
from openmessaging.model.jobs.types import ENDED, JobOutcome, JobState
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, release
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.policy import Verdict
from openmessaging.tasks.worker.postponing import used_attempts

if TYPE_CHECKING:
    from openmessaging.tasks.store.emulated.runs import Run, Runs
    from openmessaging.tasks.worker.services import WorkerServices

logger = logging.getLogger("openmessaging.app")

_FIRST_PAUSE = 0.05
_LONGEST_PAUSE = 1.0
"""Seconds between two looks at the record of a job whose delivery is held."""
_SLOW_READ = 5.0
"""A read that takes longer than these seconds may have waited for an outage, which also holds up heartbeats."""
_RETURN_DELAY = 1.0
"""Seconds after which a delivery comes back whose run has lost its job."""


class Admission:
    """Decides whether one delivery may act on its job. `attempt` is the owner of its slot."""

    def __init__(self, services: WorkerServices, runs: Runs, finisher: Finisher, attempt: object) -> None:
        self._services = services
        self._runs = runs
        self._finisher = finisher
        self._attempt = attempt
        self._now = asyncio.get_running_loop().time
        self._run: Run | None = None
        self.may_follow_loss = True
        """False once the job's record has shown that its previous attempt has failed in the ordinary way."""

    async def admit(self, job: ClaimedJob) -> bool:
        """Return whether a job goes on to its triage, and set its attempt. If not, it has been dealt with.

        Raises `Refusal` if the job has a result that cannot be passed on.
        """
        if job.keep is None or not self._runs.is_readable:
            return True

        if self._is_first_delivery(job):
            # If it is a duplicate after all, its first record does not count, and it comes back as a later delivery.
            is_step_or_unique = bool(job.call.then or job.call.notes or job.call.is_handler)
            self._begin_run(job, is_suspect=is_step_or_unique)
            return True

        verdict, owner = await self._await_verdict(job)
        if verdict is Verdict.START:
            return await self._start(job, owner)

        if verdict is Verdict.HOLD or owner is None:
            release([job.message])
        elif verdict is Verdict.COMPLETE:
            await self._complete(job, owner)
        else:
            await self._settle(job, owner)
        return False

    def close(self, *, has_lost_job: bool) -> None:
        """End the run. If another run has the job, the delivery is returned, to be compared with the record again."""
        if self._run is None:
            return

        self._runs.end(self._run)
        if has_lost_job:
            _return_for_later(self._run.message)

    def _is_first_delivery(self, job: ClaimedJob) -> bool:
        """Whether a message has never come before. Pulsar and MQTT cannot tell, as their counts end with a consumer."""
        if Capability.COUNT not in self._services.client.capabilities:
            return False
        return job.attempt == 1 and job.redrives == 0 and not self._runs.has(job.id)

    def _begin_run(self, job: ClaimedJob, *, is_suspect: bool) -> None:
        self._run = self._runs.begin(job.message, job.id, job.attempt, is_suspect=is_suspect)
        job.has_run = True

    # ---- holding -----------------------------------------------------------------------------------------------------

    async def _await_verdict(self, job: ClaimedJob) -> tuple[Verdict, Owner | None]:
        """Hold a delivery until the record tells what to do. The verdict stays `HOLD` if it cannot be held so long."""
        owner = await self._owner_of(job)
        verdict = policy.verdict_on(job, owner, now_ms(), 0.0)
        if verdict is not Verdict.HOLD:
            return verdict, owner

        logger.info("the job %s was delivered again, and waits for its earlier run", job.id)
        self._services.slots.set_aside(self._attempt)
        self._services.held.add(job.message)
        try:
            return await self._watch(job, owner)
        finally:
            self._services.held.remove(job.message)

    async def _watch(self, job: ClaimedJob, owner: Owner | None) -> tuple[Verdict, Owner | None]:
        unchanged_since = self._now()
        pause = _FIRST_PAUSE
        verdict = Verdict.HOLD

        while verdict is Verdict.HOLD and self._services.held.holds(job.message):
            looked_at = self._now()
            await asyncio.sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)

            earlier = owner
            owner = await self._owner_of(job)
            if owner != earlier or self._now() > looked_at + _SLOW_READ:
                unchanged_since = self._now()
            verdict = policy.verdict_on(job, owner, now_ms(), self._now() - unchanged_since)
        return verdict, owner

    async def _owner_of(self, job: ClaimedJob) -> Owner | None:
        first_due_ms = max(job.enqueued_ms, job.call.due_ms)
        owner = await self._services.outages.retry(self._runs.owner_of, job.id, first_due_ms)
        if owner is None or owner.is_of_earlier_job(job.enqueued_ms):
            return None
        return owner

    # ---- acting on the verdict ---------------------------------------------------------------------------------------

    async def _start(self, job: ClaimedJob, owner: Owner | None) -> bool:
        """Begin the job's next attempt, as soon as there is a slot for it."""
        if not await self._services.slots.take_again(self._attempt):
            release([job.message])
            return False

        if self._runs.has(job.id):  # Another delivery was quicker, and a second start here would stop its run.
            _return_for_later(job.message)
            return False

        if self._runs.is_readable:
            attempt = policy.next_attempt(job, owner, now_ms() - self._services.queue.retention * 1000)
            self.may_follow_loss = owner is None or owner.state is not JobState.RETRYING
            job.attempt = max(attempt, used_attempts(job.message) + 1)
            self._begin_run(job, is_suspect=True)
        return True

    async def _complete(self, job: ClaimedJob, owner: Owner) -> None:
        """End a job whose run has recorded its outcome, and has died before all its next steps were sent."""
        outcome = await self._services.outages.retry(self._runs.outcome_at, job.id, owner.decision)
        if outcome is None:
            release([job.message])
            return

        logger.warning("the job %s has ended, but its worker has stopped before it sent the next steps", job.id)
        job.attempt = owner.attempt
        self._begin_run(job, is_suspect=True)
        await self._finisher.complete(job, outcome)

    async def _settle(self, job: ClaimedJob, owner: Owner) -> None:
        """Do to a delivery what the job's last run would have done to its own."""
        goes_on_as_other_message = job.redrives < owner.redrives
        if goes_on_as_other_message:
            with suppress(OMSRuntimeException):  # It is lost, and the next delivery is acknowledged instead.
                await job.message.ack()
            return

        outcome: JobOutcome | None = JobOutcome(owner.state)
        if owner.state is JobState.FAILED:  # Its record has the reason for the dead letter.
            outcome = await self._services.outages.retry(self._runs.outcome_at, job.id, owner.offset)
        elif owner.state not in ENDED:
            outcome = JobOutcome(JobState.RETRYING, delay=max(owner.until_ms - now_ms(), 1) / 1000)

        if outcome is None:
            release([job.message])
        else:
            await self._finisher.settle(replace(job, attempt=owner.attempt), outcome)


def _return_for_later(message: ReceivedMessage) -> None:
    """Have a delivery come again shortly, to be compared with its job's record once more."""
    if is_pending(message):
        with suppress(OMSRuntimeException):  # It is lost, and so comes back anyway.
            message.lease.nack([message.leased_offset], _RETURN_DELAY, "another worker has the job")
