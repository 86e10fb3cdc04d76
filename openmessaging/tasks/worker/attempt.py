"""`JobAttempt`: what a worker does with one claimed job, from its message to its stored outcome.

1. The message is decoded into a `ClaimedJob`.
2. Where a broker may deliver a job twice, `Admission` compares the delivery with the job's record.
3. If the job was lost with its worker, `Screening` has it wait until it can run apart from others that were.
4. `Triage` decides whether the task runs now, and deals with the job if not.
5. A first heartbeat records the start, and tells whether the job was cancelled in the meantime.
6. An `Execution` calls the task within its time limit.
7. `Finisher` stores the outcome, together with the steps that follow it.

All of this happens inside the consumer's interceptors.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.call import DEFAULT_QUEUE, JOIN, Routing
from openmessaging.model.jobs.types import INTERRUPTED, LOST, ClaimStatus, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, release, settle_first
from openmessaging.runtime.interceptor import (
    ON_ERROR,
    POST_RECEIVE,
    PRE_RECEIVE,
    ConsumerInterceptor,
    around,
    run_post,
    run_pre,
)
from openmessaging.runtime.listener import Refusal
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.arguments.parameters import ArgumentMismatch
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.worker import policy, postponing
from openmessaging.tasks.worker.admission import Admission
from openmessaging.tasks.worker.claimed import ClaimedJob, read_job
from openmessaging.tasks.worker.execution import Execution
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.link import ExecutionLink
from openmessaging.tasks.worker.report import REPORT, AttemptReport
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.worker.steps import revive
from openmessaging.tasks.worker.triage import Triage

_NOT_REPEATED = "and its task has at_most_once=True. Check what the run has done before you retry the job"


class JobAttempt:
    """One attempt at a job. It begins with a slot, and frees that as soon as the next job may start."""

    def __init__(self, message: ReceivedMessage, services: WorkerServices) -> None:
        self.message = message
        self._services = services
        self._store = services.store
        self._queue = services.queue
        self._job: ClaimedJob | None = None
        self._execution: Execution | None = None
        self._report = AttemptReport()
        self._has_lost_job = False
        self._finisher = Finisher(services, self._report, self._make_way)
        self._triage = Triage(services, self._finisher)
        self._admission = None if services.runs is None else Admission(services, services.runs, self._finisher, self)

    async def run(self, interceptors: Sequence[ConsumerInterceptor]) -> None:
        """Run the job inside the consumer's interceptors, and store its outcome."""
        try:
            with around(interceptors, "process", [self.message], self._queue.group_name):
                await self._work_or_fail(interceptors)
        except asyncio.CancelledError:
            self._return_message()
            raise
        except Exception as failure:  # It comes from an interceptor's `around`.
            if not is_pending(self.message):
                raise
            await self._fail(failure)
            self._publish_report(failure)
        finally:
            if self._admission is not None:
                self._admission.close(has_lost_job=self._has_lost_job)
            if self._job is not None:
                self._services.screening.leave(self._job, is_retried=self._report.outcome in ("retrying", "returned"))
            self._services.slots.forget(self)

    def _return_message(self) -> None:
        """Give the job back without an outcome. If it must not be repeated, its attempt counts, so that it fails."""
        execution = self._execution
        if execution is None or not execution.has_started or not _is_at_most_once(execution.job):
            release([self.message])
            return

        with suppress(OMSRuntimeException):  # It is settled or lost already.
            self.message.lease.nack([self.message.leased_offset], 0.0, INTERRUPTED)

    async def _work_or_fail(self, interceptors: Sequence[ConsumerInterceptor]) -> None:
        """Run the job and store its outcome, between the interceptors' hooks for before and after a message."""
        context = None
        failure = None
        try:
            context = run_pre(interceptors, PRE_RECEIVE, self.message)
            job = self._read_job()
            may_go_on = await self._is_admitted(job) and await self._has_turn(job)
            task = await self._triage.task_to_run(job) if may_go_on else None
            if task is not None:
                failure = await self._run_task(job, task, context.attributes)
        except Exception as raised:
            failure = raised

        if failure is not None:
            await self._fail(failure)
        self._publish_report(failure)

        if context is None or not interceptors:
            return

        context.attributes[REPORT] = self._report
        if failure is None:
            run_post(interceptors, POST_RECEIVE, self.message, context)
        else:
            run_post(interceptors, ON_ERROR, self.message, context, failure)

    async def _is_admitted(self, job: ClaimedJob) -> bool:
        if postponing.is_waiting_copy(job.message):
            await postponing.pass_on(job, self._services)
            return False
        return self._admission is None or job.has_run or await self._admission.admit(job)

    async def _has_turn(self, job: ClaimedJob) -> bool:
        """Wait until a job may start beside those that run. If it will not start here, release it and return False."""
        is_plain = job.attempt == 1 and job.max_attempts > 1
        if is_plain:
            return True

        may_be_lost = self._admission is None or self._admission.may_follow_loss
        if await self._services.screening.admit(job, self, may_be_lost=may_be_lost):
            return True

        release([job.message])
        return False

    async def _fail(self, failure: BaseException) -> None:
        """Store a failure. That of an interceptor may come before the delivery was compared with the job's record."""
        job = self._read_job()
        if await self._is_admitted(job):
            await self._finisher.fail(job, failure)

    def _publish_report(self, failure: BaseException | None) -> None:
        """Count the attempt in the metrics, and log how it has ended."""
        job = self._read_job()
        self._has_lost_job = self._report.outcome == "lost"
        if self._has_lost_job and job.has_run and not self._finisher.has_called_task:  # It was only a duplicate.
            self._report.outcome = ""

        if job.definition is not None:
            self._report.task = job.definition.name
        elif job.task == JOIN and failure is None:  # The check of a group is internal, and is not reported.
            self._report.outcome = ""

        if self._report.outcome:
            self._services.metrics.count(self._report)
            self._services.log.ended(job, self._report, failure)

    def is_caller(self) -> bool:
        """Return whether this is called from inside the job's own task."""
        return self._execution is not None and self._execution.is_caller()

    def _make_way(self) -> None:
        self._services.slots.set_aside(self)

    def _read_job(self) -> ClaimedJob:
        # This is not done earlier, because an interceptor may change the message.
        if self._job is None:
            self._job = read_job(self.message, self._services.tasks, self._services.client.full_name)
            self._job.attempt += postponing.used_attempts(self.message)
        return self._job

    # ---- running -----------------------------------------------------------------------------------------------------

    async def _run_task(
        self, job: ClaimedJob, task: TaskDefinition, attributes: dict[str, Any]
    ) -> BaseException | None:
        """Call a job's task. Returns its failure for the caller to store, or None if the outcome is stored."""
        services = self._services
        self._check_attempts_left(job, task)

        execution = Execution(job, attributes, policy.time_limit(job, task))
        self._execution = execution
        await services.executions.add(execution)

        try:
            await self._start(job, task, execution)
            if not execution.cancelled:
                self._finisher.has_called_task = True
                services.log.started(job)
                await execution.run(services.handler_of(task))
                self._report.measure(job, execution.now() - execution.since, is_resumed=execution.is_resumed)
        finally:
            services.executions.remove(execution)

        # Free the slot before the outcome is stored, if that is safe: a job in a child process cannot crash the
        # worker, and after a crash from another cause this job would still have an attempt left.
        if task.runs_in_child and job.attempt < job.retry.max_delivery:
            services.slots.free(self)
            await services.gathering.before_finish()
        elif services.can_claim_ahead:
            services.slots.offer(self, self.message)

        return await self._store_outcome(job, execution)

    def _check_attempts_left(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Raise `Refusal` for a job that is delivered after its last attempt, because that attempt's worker died."""
        if task.options.at_most_once:
            job.retry = task.options.retry  # No sender may give the job more attempts.
            if job.attempt > 1:
                raise Refusal(f"{LOST}, {_NOT_REPEATED}")

        # Pulsar also counts deliveries that were only prefetched, so it lacks `COUNT`, and there a job without records
        # always gets one more attempt.
        is_count_exact = job.has_run or Capability.COUNT in self._services.client.capabilities
        if job.attempt > job.retry.max_delivery and is_count_exact:
            raise Refusal(LOST)

    async def _store_outcome(self, job: ClaimedJob, execution: Execution) -> BaseException | None:
        """Store how an execution has ended. A failure is returned instead, for the caller to store."""
        if execution.is_lost:
            self._report.lost()
            return None

        if isinstance(execution.failure, ArgumentMismatch):
            await self._triage.postpone(job, execution.failure.reason)
        elif execution.failure is not None:
            return execution.failure
        elif execution.cancelled:
            await self._finisher.finish(job, JobOutcome(JobState.CANCELLED))
        elif execution.result is not None:
            await self._finisher.succeed(job, execution.result)
        elif execution.is_cut_short() and _is_at_most_once(job):
            return Refusal(f"{INTERRUPTED}, {_NOT_REPEATED}")
        elif not is_pending(job.message):  # It was acknowledged early, so it cannot be given back.
            await self._finisher.finish(job, JobOutcome(JobState.FAILED, error=LOST))
        elif execution.postponement:
            await self._postpone(job, execution.postponement)
        else:
            await self._finisher.finish(job, JobOutcome(JobState.WAITING, interrupted=execution.is_cut_short()))
        return None

    async def _postpone(self, job: ClaimedJob, delay: float) -> None:
        """Have a job wait as its task has asked. One that was just cancelled ends now, and not after that wait."""
        if await self._finisher.finish_if_cancelled(job):
            return

        services = self._services
        outcome = JobOutcome(JobState.WAITING, delay=delay)
        if not postponing.needs_copy(job, delay, services):
            await self._finisher.finish(job, outcome)
        elif await postponing.replace_with_copy(job, delay, services) is ClaimStatus.LOST:
            self._report.lost()
        else:
            self._report.stored(outcome, was_returned=False)

    async def _start(self, job: ClaimedJob, task: TaskDefinition, execution: Execution) -> None:
        """Record the start of the attempt. If it must not start after all, this stops the execution."""
        services = self._services
        if job.was_redriven:
            await services.outages.retry(revive, services, job)

        was_moved = job.call.routing is Routing.MOVED
        if was_moved and await services.outages.retry(self._was_cancelled_before_move, job, task):
            execution.cancel()
            return

        services.heartbeats.watch(execution, ExecutionLink(execution, services))
        heartbeat = JobHeartbeat(job.claim(), services.worker_name, task.parameters.mark_secrets(job.body))
        status = await services.outages.retry(self._store.heartbeat, self._queue, job.message, heartbeat)
        execution.apply_status(status)
        if execution.cancelled:
            return

        # A message that may run at most once is acknowledged before its task is called.
        if job.message.arrival.at_most_once and not await settle_first([job.message]):
            execution.apply_status(ClaimStatus.LOST)

    async def _was_cancelled_before_move(self, job: ClaimedJob, task: TaskDefinition) -> bool:
        """Return whether a job was cancelled at the moment of its move, in the default queue or one of its task's."""
        if job.keep is None:
            return False

        inquiry = JobHeartbeat(replace(job.claim(), lease_id=0, keep=None))
        for name in dict.fromkeys([DEFAULT_QUEUE, *task.queues[1:]]):
            source = self._services.client.queue(self._services.tasks, name)
            with suppress(OMSSecurityException):  # A worker needs no rights in the other queues of its tasks.
                if await self._store.heartbeat(source, job.message, inquiry) is ClaimStatus.CANCELLED:
                    return True

        return False


def _is_at_most_once(job: ClaimedJob) -> bool:
    return job.definition is not None and job.definition.options.at_most_once
