"""`Finisher`: stores how an attempt has ended.

`policy.py` decides on a retry, and `Workflow` on the steps that follow the job. The finisher gives the outcome and
those steps to the store in one call, and repeats that call during an outage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import SystemRandom

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.types import ENDED, TAGGED, ClaimStatus, EncodedValue, JobOutcome, JobState
from openmessaging.tasks.arguments.parameters import TaskResult
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.bursts import take_newest_call
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.report import AttemptReport
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.worker.steps import changes_after
from openmessaging.tasks.workflows.sparing import spare_steps

logger = logging.getLogger("openmessaging.app")

_random = SystemRandom().random
_SLOW_STEPS = 1.0
"""Seconds after which a job whose next steps the broker does not take, as during an alarm, makes way for others."""


class Finisher:
    """Ends one attempt in the store, and records the result in `report` for the log and the metrics.

    `make_way` has the worker go on with other jobs while this one waits.
    """

    def __init__(self, services: WorkerServices, report: AttemptReport, make_way: Callable[[], None]) -> None:
        self.has_called_task = False
        self._make_way = make_way
        self._services = services
        self._store = services.store
        self._queue = services.queue
        self._report = report

    async def succeed(self, job: ClaimedJob, result: TaskResult) -> None:
        """Store a job's result. Raises `Refusal` if the store will never accept it, for example as too large."""
        try:
            await self.finish(job, JobOutcome(JobState.DONE, EncodedValue(TAGGED, result.data), result.secrets))
        except OMSRuntimeException as failure:
            if not policy.is_refusal(failure):
                raise
            raise policy.refusal_of_result(job.task, failure) from failure

    async def fail(self, job: ClaimedJob, failure: BaseException) -> None:
        """Schedule a retry of a failed job, or make it a dead letter after its last attempt."""
        outcome = policy.outcome_of_failure(job, failure, _random(), self._services.client.traits.max_lease)

        # A job may be cancelled while its worker is dead, or just before it raises. No failure handler may run then.
        ends_as_failed = outcome.state is JobState.FAILED and job.keep is not None
        if ends_as_failed and (job.call.then or not self.has_called_task) and await self.finish_if_cancelled(job):
            return

        if job.call.burst is not None and outcome.state is JobState.FAILED:
            # The dead letter of a debounced job must have the newest arguments.
            with suppress(OMSRuntimeException):  # Reading them may be the very thing that has failed.
                await self._services.outages.retry(take_newest_call, self._store, self._queue, job)
            outcome = replace(outcome, call=job.body)

        await self._finish_or_simplify(job, outcome)

    async def finish_if_cancelled(self, job: ClaimedJob) -> bool:
        """Ask the store whether a job was cancelled. If so, end the job and return True."""
        status = await self._services.outages.retry(self._store.heartbeat, self._queue, job.message, job.inquiry())
        if status is not ClaimStatus.CANCELLED:
            return False

        await self.finish(job, JobOutcome(JobState.CANCELLED))
        return True

    async def complete(self, job: ClaimedJob, outcome: JobOutcome) -> None:
        """Store an outcome that an earlier run has decided on, with its next steps. Raises as `succeed`."""
        if outcome.state is JobState.DONE:
            await self.succeed(job, TaskResult(outcome.result.data, outcome.secrets))
        else:
            await self._finish_or_simplify(job, outcome)

    async def settle(self, job: ClaimedJob, outcome: JobOutcome) -> None:
        """Settle a delivery by an outcome that is stored already, and whose next steps have been sent."""
        workflow = self._services.workflow()
        if outcome.state in ENDED:  # Its worker may have died before it could delete them.
            workflow.free(self._queue.name, job.call.notes)

        claim = replace(job.claim(), keep=None)
        await self._services.outages.retry(
            self._store.finish, self._queue, job.message, claim, outcome, workflow.changes
        )

    async def _finish_or_simplify(self, job: ClaimedJob, outcome: JobOutcome) -> None:
        """Store the outcome of a job that has not succeeded, if need be without the steps that the store refuses."""
        for simpler_job in policy.fallbacks_of(job):
            try:
                await self.finish(simpler_job, outcome)
            except OMSRuntimeException as refusal:
                if not policy.is_refusal(refusal):
                    raise
                logger.error("a step after the failed job %s was refused: %s", job.id, refusal)
            else:
                return

    async def finish(self, job: ClaimedJob, outcome: JobOutcome, changes: Changes | None = None) -> None:
        """Store an outcome with `changes`, by default those of the job's next steps. A lost claim stores nothing."""
        # Middleware may have nacked or rejected the message itself, and then the outcome does not end the job.
        was_returned = job.message.lease.was_returned(job.message.leased_offset)
        if was_returned and outcome.state in ENDED:
            outcome = JobOutcome(JobState.RETRYING, error=outcome.error)
            changes = None

        if changes is None:
            changes = changes_after(self._services, job, outcome, has_called_task=self.has_called_task)
        if changes.jobs or changes.ended or changes.pending:
            changes = await self._services.outages.retry(spare_steps, self._services.control.access, changes)
            changes = await self._services.control.peers.address(changes)
        if not self.has_called_task:
            outcome = _skipped(job, outcome)

        status = await self._store_outcome(job, outcome, changes)
        if status is ClaimStatus.LOST:
            self._report.lost()
        else:
            self._report.stored(outcome, was_returned)

    async def _store_outcome(self, job: ClaimedJob, outcome: JobOutcome, changes: Changes) -> ClaimStatus:
        """Repeat the store's `finish` until it answers."""
        finish = partial(self._store.finish, self._queue, job.message, job.claim(), outcome, changes)
        if not changes.jobs or self._services.runs is None:
            return await self._services.outages.retry(finish)

        # If it is the records that cannot be written, the next job cannot start either.
        timer = asyncio.get_running_loop().call_later(_SLOW_STEPS, self._make_way)
        try:
            return await self._services.outages.retry(finish)
        finally:
            timer.cancel()


def _skipped(job: ClaimedJob, outcome: JobOutcome) -> JobOutcome:
    """Mark the outcome of a job whose task was not called. If it leaves no dead letter, it brings the job's call."""
    leaves_only_a_record = outcome.state in ENDED and outcome.exception is None and not outcome.moved_to
    if leaves_only_a_record and job.definition is not None and not outcome.call:
        outcome = replace(outcome, call=job.definition.parameters.mark_secrets(job.body))

    return replace(outcome, skipped=True)
