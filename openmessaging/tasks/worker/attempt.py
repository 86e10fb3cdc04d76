"""`JobAttempt`: what a worker does with one claimed job, from its message to its stored outcome."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import SystemRandom
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import OMSMessageFormatException, OMSRuntimeException
from openmessaging.model.jobs.call import (
    DEFAULT_QUEUE,
    JOIN,
    NEWEST_VERSION,
    Burst,
    Routing,
    due_ms_of,
    is_parked,
    priority_of,
    read_call,
)
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.model.jobs.types import (
    ENDED,
    EXPIRED,
    LOST,
    TAGGED,
    ClaimStatus,
    EncodedValue,
    JobHeartbeat,
    JobOutcome,
    JobState,
)
from openmessaging.model.spi import Backoff, Capability
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, release, settle_first
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.interceptor import (
    ON_ERROR,
    POST_RECEIVE,
    PRE_RECEIVE,
    ConsumerInterceptor,
    around,
    run_post,
    run_pre,
)
from openmessaging.runtime.listener import Refusal, reason_of
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.arguments.parameters import ArgumentMismatch, TaskResult
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry
from openmessaging.tasks.request import with_key
from openmessaging.tasks.restriction import forbidden_step
from openmessaging.tasks.store.changes import Changes, CompletedGroup, NewJob, StepOutcome
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.bursts import end_burst, take_newest_call
from openmessaging.tasks.worker.catch_up import CatchUp
from openmessaging.tasks.worker.claimed import ClaimedJob, read_job
from openmessaging.tasks.worker.deadlocks import Deadlocks
from openmessaging.tasks.worker.execution import Execution, Executions, TaskHandler
from openmessaging.tasks.worker.gathering import Gathering
from openmessaging.tasks.worker.heartbeats import Heartbeats
from openmessaging.tasks.worker.link import ExecutionLink
from openmessaging.tasks.worker.log import JobLog
from openmessaging.tasks.worker.metrics import JobMetrics
from openmessaging.tasks.worker.outages import Outages
from openmessaging.tasks.worker.report import REPORT, AttemptReport
from openmessaging.tasks.workflow import Workflow

logger = logging.getLogger("openmessaging.app")

_random = SystemRandom().random


@dataclass(frozen=True)
class WorkerServices:
    """What the attempts of one worker share."""

    client: JobClient
    store: JobStore
    queue: JobQueue
    tasks: TaskRegistry
    handler_of: Callable[[TaskDefinition], TaskHandler]
    has_middleware: bool
    gathering: Gathering
    executions: Executions
    deadlocks: Deadlocks
    heartbeats: Heartbeats
    outages: Outages
    catch_up: CatchUp
    log: JobLog
    metrics: JobMetrics
    worker_name: str


class JobAttempt:
    """One attempt at a job. `free_slot` is called once, as soon as the next job may start."""

    def __init__(
        self, message: ReceivedMessage, services: WorkerServices, free_slot: Callable[[JobAttempt], None]
    ) -> None:
        self.message = message
        self._services = services
        self._store = services.store
        self._queue = services.queue
        self._free_slot: Callable[[JobAttempt], None] | None = free_slot
        self._job: ClaimedJob | None = None
        self._execution: Execution | None = None
        self._has_called_task = False
        self._report = AttemptReport()

    async def run(self, interceptors: Sequence[ConsumerInterceptor]) -> None:
        """Run the job inside the consumer's interceptors, and store its outcome."""
        try:
            with around(interceptors, "process", [self.message], self._queue.group_name):
                await self._work_or_fail(interceptors)
        except asyncio.CancelledError:
            release([self.message])
            raise
        except Exception as failure:  # It comes from an interceptor's `around`.
            if not is_pending(self.message):
                raise
            await self._fail(self._read_job(), failure)
            self._publish_report(failure)
        finally:
            self._leave_slot()

    async def _work_or_fail(self, interceptors: Sequence[ConsumerInterceptor]) -> None:
        context = None
        try:
            context = run_pre(interceptors, PRE_RECEIVE, self.message)
            failure = await self._work(self._read_job(), context.attributes)
        except Exception as raised:
            failure = raised

        if failure is not None:
            await self._fail(self._read_job(), failure)
        self._publish_report(failure)
        if context is None or not interceptors:
            return

        context.attributes[REPORT] = self._report
        if failure is None:
            run_post(interceptors, POST_RECEIVE, self.message, context)
        else:
            run_post(interceptors, ON_ERROR, self.message, context, failure)

    def _publish_report(self, failure: BaseException | None) -> None:
        job = self._read_job()
        if job.definition is not None:
            self._report.task = job.definition.name
        elif job.task == JOIN and failure is None:  # It is our own bookkeeping.
            self._report.outcome = ""

        if self._report.outcome:
            self._services.metrics.count(self._report)
            self._services.log.ended(job, self._report, failure)

    def is_caller(self) -> bool:
        """Whether the code that calls this is the job's own."""
        return self._execution is not None and self._execution.is_caller()

    def _read_job(self) -> ClaimedJob:
        # This is not done earlier, because an interceptor may change the message.
        if self._job is None:
            self._job = read_job(self.message, self._services.tasks, self._services.client.full_name)
        return self._job

    async def _work(self, job: ClaimedJob, attributes: dict[str, Any]) -> BaseException | None:
        """Run a job, or do what takes the place of that. Returns what its task has raised, if anything."""
        if job.call.burst is not None and not await self._end_burst(job, job.call.burst):
            return None

        if job.defect and policy.is_for_celery(job.message):
            await self._leave_to_celery(job)
        elif job.defect:
            raise Refusal(job.defect)
        elif job.task == JOIN:
            await self._join(job)
        elif await self._services.catch_up.skips(job):
            await self._finish(job, JobOutcome(JobState.CANCELLED))
        elif policy.has_expired(job, now_ms()):
            await self._finish(job, JobOutcome(JobState.FAILED, error=EXPIRED))
        elif job.call.version > NEWEST_VERSION:
            await self._put_off(job, f"this worker has no task {job.task} in format {job.call.version}")
        elif job.definition is None:
            await self._put_off(job, f"this worker has no task {job.task}")
        elif job.is_misplaced or job.evades_limit:
            await self._move(job, job.definition)
        elif mismatch := self._certain_mismatch(job, job.definition):
            await self._put_off(job, mismatch)
        elif job.lacks_key:
            await self._add_key(job, job.definition)
        else:
            return await self._run_task(job, job.definition, attributes)
        return None

    def _certain_mismatch(self, job: ClaimedJob, task: TaskDefinition) -> str | None:
        """Say why a job's arguments do not fit, unless middleware has yet to get its chance to adapt them."""
        if self._services.has_middleware and not is_parked(job.message) and not job.lacks_key:
            return None
        return task.parameters.mismatch(job.call)

    # ---- running -----------------------------------------------------------------------------------------------------

    async def _run_task(
        self, job: ClaimedJob, task: TaskDefinition, attributes: dict[str, Any]
    ) -> BaseException | None:
        services = self._services
        # Pulsar also counts deliveries that were only prefetched, so there a job always gets a last attempt.
        if job.attempt > job.retry.max_delivery and Capability.COUNT in services.client.capabilities:
            raise Refusal(LOST)

        execution = Execution(job, attributes, policy.time_limit(job, task))
        self._execution = execution
        await services.executions.add(execution)
        try:
            await self._start(job, task, execution)
            if not execution.cancelled:
                self._has_called_task = True
                services.log.started(job)
                await execution.run(services.handler_of(task))
                self._report.measure(job, execution.now() - execution.since, is_resumed=execution.is_resumed)
        finally:
            services.executions.remove(execution)

        # The next job may start before this outcome is stored only if it cannot crash the worker, and if a crash from
        # another cause would leave this job an attempt.
        if task.runs_in_child and job.attempt < job.retry.max_delivery:
            self._leave_slot()
            await services.gathering.before_finish()

        return await self._conclude(job, execution)

    async def _conclude(self, job: ClaimedJob, execution: Execution) -> BaseException | None:
        """Store how an execution has ended, unless it has failed: then return its failure."""
        if execution.is_lost:
            self._report.lost()
            return None

        if isinstance(execution.failure, ArgumentMismatch):
            await self._put_off(job, execution.failure.reason)
        elif execution.failure is not None:
            return execution.failure
        elif execution.cancelled:
            await self._finish(job, JobOutcome(JobState.CANCELLED))
        elif execution.result is not None:
            await self._succeed(job, execution.result)
        elif is_pending(job.message):
            await self._finish(job, JobOutcome(JobState.WAITING))
        else:  # It was acknowledged early, so it cannot be given back.
            await self._finish(job, JobOutcome(JobState.FAILED, error=LOST))
        return None

    async def _start(self, job: ClaimedJob, task: TaskDefinition, execution: Execution) -> None:
        """Record the start of the attempt. If it must not start after all, this stops the execution."""
        services = self._services
        if job.was_redriven and (job.call.then or job.call.notes):
            await services.outages.outlast(self._revive, job)
        if job.call.routing is Routing.MOVED and await services.outages.outlast(self._was_cancelled_on_the_way, job):
            execution.cancel()
            return

        services.heartbeats.watch(execution, ExecutionLink(execution, services))
        heartbeat = JobHeartbeat(job.claim(), services.worker_name, task.parameters.mark_secrets(job.body))
        execution.heed(await services.outages.outlast(self._store.heartbeat, self._queue, job.message, heartbeat))
        if execution.cancelled:
            return

        if job.message.arrival.at_most_once and not await settle_first([job.message]):
            execution.heed(ClaimStatus.LOST)

    async def _revive(self, job: ClaimedJob) -> None:
        workflow = self._workflow()
        workflow.revive(self._queue.name, job.id, job.call)
        await self._store.enqueue(self._queue, workflow.changes, JobConditions())

    def _leave_slot(self) -> None:
        if (free_slot := self._free_slot) is not None:
            self._free_slot = None
            free_slot(self)

    # ---- finishing ---------------------------------------------------------------------------------------------------

    async def _succeed(self, job: ClaimedJob, result: TaskResult) -> None:
        try:
            await self._finish(job, JobOutcome(JobState.DONE, EncodedValue(TAGGED, result.data), result.secrets))
        except OMSRuntimeException as failure:
            if not policy.is_refusal(failure):
                raise
            raise Refusal(f"the result of {job.task} cannot be kept or passed on: {reason_of(failure)}") from failure

    async def _fail(self, job: ClaimedJob, failure: BaseException) -> None:
        outcome = policy.outcome_of_failure(job, failure, _random())
        if job.call.burst is not None and outcome.state is JobState.FAILED:
            with suppress(OMSRuntimeException, ValueError):  # The failure may be that it cannot be read.
                await self._services.outages.outlast(take_newest_call, self._store, self._queue, job)
            outcome = replace(outcome, call=job.body)

        for simpler_job in policy.with_ever_fewer_steps(job):
            try:
                await self._finish(simpler_job, outcome)
            except OMSRuntimeException as refusal:
                if not policy.is_refusal(refusal):
                    raise
                logger.error("a step after the failed job %s was refused: %s", job.id, refusal)
            else:
                return

    async def _finish(self, job: ClaimedJob, outcome: JobOutcome, changes: Changes | None = None) -> None:
        """Store an outcome with the changes that follow from it, unless the claim has ended."""
        # Middleware may have nacked or rejected the message itself, and then the outcome does not end the job.
        was_returned = job.message.lease.was_returned(job.message.leased_offset)
        if was_returned and outcome.state in ENDED:
            outcome = JobOutcome(JobState.RETRYING, error=outcome.error)
            changes = None
        if changes is None:
            changes = self._next_steps(job, outcome)
        if not self._has_called_task:
            outcome = replace(outcome, skipped=True)

        finish = partial(self._store.finish, self._queue, job.message, job.claim(), outcome, changes)
        if await self._services.outages.outlast(finish) is ClaimStatus.LOST:
            self._report.lost()
        else:
            self._report.stored(outcome, was_returned)

    def _next_steps(self, job: ClaimedJob, outcome: JobOutcome) -> Changes:
        if outcome.state not in ENDED or not (job.call.then or job.call.notes) or job.task == JOIN:
            return Changes()

        if outcome.state is JobState.DONE:
            ending = StepOutcome(outcome.state, msgspec.Raw(outcome.result.data), secrets=outcome.secrets)
        else:
            ending = StepOutcome(outcome.state, job_id=job.id, error=outcome.error or "")

        workflow = self._workflow()
        workflow.follow(job.call.then, ending)
        workflow.free(self._queue.name, job.call.notes)
        if job.call.burst is not None and not self._has_called_task:
            workflow.free(self._queue.name, [unique_lock_key(job.call.burst.key, job.id)])
        return workflow.changes

    def _workflow(self) -> Workflow:
        return self._services.client.workflow(self._services.tasks)

    # ---- jobs that do not run here -----------------------------------------------------------------------------------

    async def give_back(self, delay: float = 0.0) -> None:
        """Return the job to its queue without using an attempt, or a start of its task's rate."""
        claim = replace(self._read_job().claim(), keep=None)
        outcome = JobOutcome(JobState.WAITING, delay=delay, skipped=True)
        await self._services.outages.outlast(self._store.finish, self._queue, self.message, claim, outcome, Changes())

    async def _end_burst(self, job: ClaimedJob, burst: Burst) -> bool:
        """Return whether a debounced job goes on now. Otherwise it was cancelled, or waits in its queue again."""
        if await self._finish_if_cancelled(job):
            return False

        delay = await self._services.outages.outlast(end_burst, self._store, self._queue, job, burst)
        if delay:
            await self.give_back(delay)
        return not delay

    async def _add_key(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Send a job again with the key of its limit. Raises Refusal if its arguments yield none."""
        job.set_call(read_call(task.parameters.mark_secrets(job.body) or b"{}"))
        try:
            job.set_call(with_key(job.call, task.parameters, task.options))
        except Exception as failure:
            raise Refusal(f"the key of {task.name} cannot be taken from the job: {reason_of(failure)}") from failure

        await self._services.outages.outlast(self._store.requeue, self._queue, job.message, job.claim())

    async def _put_off(self, job: ClaimedJob, reason: str) -> None:
        """Keep a job for a worker that can run it, such as one of the next deploy, without using up its attempts."""
        if await self._finish_if_cancelled(job):
            return

        if job.definition is not None:  # It waits as a copy of this message, which operators will look at.
            job.message.data = job.definition.parameters.mark_secrets(job.body)

        outcome = policy.outcome_of_putting_off(job, reason, now_ms())
        await self._finish(replace(job, attempt=0), outcome)
        self._services.log.put_off(job, reason)

    async def _finish_if_cancelled(self, job: ClaimedJob) -> bool:
        status = await self._services.outages.outlast(self._store.heartbeat, self._queue, job.message, job.inquiry())
        if status is not ClaimStatus.CANCELLED:
            return False

        await self._finish(job, JobOutcome(JobState.CANCELLED))
        return True

    async def _leave_to_celery(self, job: ClaimedJob) -> None:
        """Return a job of Celery to a shared queue. Celery could not read its dead letter."""
        self._services.log.found_celery()
        await job.message.nack(Backoff(maximum=policy.LONGEST_PUT_OFF).delay(job.attempt, 0.5), "it is a job of Celery")

    async def _move(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Move a job to its task's own queue. Raises Refusal unless its sender could have sent it there."""
        # Any sender can claim that a job is movable, so a restricted app does not believe it.
        is_movable = job.call.routing is Routing.MOVABLE and not self._services.tasks.restricted
        if job.is_misplaced and not is_movable:
            raise Refusal(f"{task.name} does not run in {self._queue.name}. Send the job to the queue {task.queues[0]}")
        if await self._finish_if_cancelled(job):
            return

        target = self._services.client.queue(self._services.tasks, task.queues[0])
        if job.keep is not None:
            await self._store.prepare(target)  # Its own worker may not have run yet.

        call = replace(job.call, routing=Routing.MOVED)
        if call.ttl is not None:
            call = replace(call, due_ms=due_ms_of(job.message, call))

        workflow = self._workflow()
        workflow.revive(target.name, job.id, call)
        workflow.changes.jobs.append(NewJob(target.name, job.id, task.name, call, priority_of(job.message)))
        workflow.free(self._queue.name, call.notes)
        await self._finish(job, JobOutcome(JobState.FAILED, moved_to=target.name), workflow.changes)

    async def _was_cancelled_on_the_way(self, job: ClaimedJob) -> bool:
        """Whether a job was cancelled in the queue from which a worker has moved it here."""
        if job.keep is None:
            return False

        source = self._services.client.queue(self._services.tasks, DEFAULT_QUEUE)
        inquiry = JobHeartbeat(replace(job.claim(), lease_id=0, keep=None))
        return await self._store.heartbeat(source, job.message, inquiry) is ClaimStatus.CANCELLED

    async def _join(self, job: ClaimedJob) -> None:
        """End a group of steps, if the member that this message stands for has completed it."""
        group = await self._services.outages.outlast(self._store.completed_group, self._queue, job.call.notes[0])
        if group is None or group.plan is None:
            await self._end_group(job, group)
            return

        full_name = self._services.client.full_name
        if reason := forbidden_step(self._services.tasks, group.plan.then, self._queue.name, full_name):
            await self._end_group(job, replace(group, plan=replace(group.plan, then=[])), reason)
            return

        try:
            await self._end_group(job, group)
        except OMSMessageFormatException as failure:
            reason = f"its results cannot be passed on: {failure.reason}. Store them elsewhere, and return their ids"
            await self._end_group(job, group, reason)
        except OMSRuntimeException as failure:
            if not policy.is_refusal(failure):
                raise
            await self._end_group(job, group, f"the step after it was refused: {failure.reason}")

    async def _end_group(self, job: ClaimedJob, group: CompletedGroup | None, error: str = "") -> None:
        workflow = self._workflow()
        if group is not None:
            workflow.end_group(self._queue.name, group, error)
        await self._finish(job, JobOutcome(JobState.DONE), workflow.changes)
