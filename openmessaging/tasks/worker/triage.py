"""`Triage`: deals with the claimed jobs whose task is not to be called now, or not by this worker."""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.model.errors import OMSMessageFormatException, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.jobs.call import (
    JOIN,
    NEWEST_VERSION,
    Burst,
    Routing,
    due_ms_of,
    is_parked,
    priority_of,
    read_call,
)
from openmessaging.model.jobs.types import (
    EXPIRED,
    ClaimStatus,
    JobOutcome,
    JobState,
)
from openmessaging.model.spi import Backoff
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.listener import Refusal, reason_of
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.request import with_key
from openmessaging.tasks.restriction import forbidden_step
from openmessaging.tasks.store.changes import Changes, CompletedGroup, NewJob
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.bursts import end_burst, seconds_until_due, take_newest_call
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.services import WorkerServices


class Triage:
    """Decides whether the job of one attempt runs, and otherwise ends it, puts it off or sends it on."""

    def __init__(self, services: WorkerServices, finisher: Finisher) -> None:
        self._services = services
        self._store = services.store
        self._queue = services.queue
        self._finisher = finisher

    async def task_to_run(self, job: ClaimedJob) -> TaskDefinition | None:
        """Return a job's task if that is to be called now. Raises Refusal if no worker will ever call it."""
        if job.call.burst is not None and not await self._end_burst(job, job.call.burst):
            return None

        if job.defect and policy.is_for_celery(job.message):
            await self._leave_to_celery(job)
        elif job.defect:
            raise Refusal(job.defect)
        elif job.task == JOIN:
            await self._join(job)
        elif await self._services.catch_up.skips(job) and not await self._has_state_here(job):
            await self._finisher.cancel(job, "it was missed, and its schedule's catch_up keeps only newer runs")
        elif policy.has_expired(job, now_ms()):
            await self._finisher.finish(job, JobOutcome(JobState.FAILED, error=EXPIRED))
        elif job.call.version > NEWEST_VERSION:
            await self.put_off(job, f"this worker has no task {job.task} in format {job.call.version}")
        elif job.definition is None:
            await self.put_off(job, f"this worker has no task {job.task}")
        elif job.is_misplaced or (job.evades_limit and not await self._has_state_here(job)):
            await self._move(job, job.definition)
        elif mismatch := self._certain_mismatch(job, job.definition):
            await self.put_off(job, mismatch)
        elif job.lacks_key:
            await self._add_key(job, job.definition)
        else:
            return job.definition
        return None

    def _certain_mismatch(self, job: ClaimedJob, task: TaskDefinition) -> str | None:
        """Say why a job's arguments do not fit, unless middleware has yet to get its chance to adapt them."""
        needs_arguments_now = job.lacks_key or job.call.burst is not None
        if self._services.has_middleware and not is_parked(job.message) and not needs_arguments_now:
            return None
        return task.parameters.mismatch(job.call)

    async def _has_state_here(self, job: ClaimedJob) -> bool:
        """Whether a job has a burst or a checkpoint, which would be lost if it were skipped or moved."""
        if job.call.burst is not None:
            return True
        if job.keep is None:
            return False

        try:
            return bool(await self._services.outages.outlast(self._store.checkpoint, self._queue, job.id))
        except OMSUnsupportException:
            return False

    async def _end_burst(self, job: ClaimedJob, burst: Burst) -> bool:
        """Return whether a debounced job goes on now. Otherwise it was cancelled, or waits in its queue again."""
        if await self._finish_if_cancelled(job):
            return False

        await self._services.outages.outlast(take_newest_call, self._store, self._queue, job)
        cannot_run_here = job.definition is None or job.definition.parameters.mismatch(job.call)
        if cannot_run_here and not policy.has_expired(job, now_ms()):
            return True  # It is put off with its burst open, so that a better call can replace this one.

        delay = await self._services.outages.outlast(end_burst, self._store, self._queue, job, burst)
        if not delay:
            self._services.successors.note_run()
            return True

        # This is no attempt, so it gets neither a record nor a line in the log.
        claim = replace(job.claim(), keep=None)
        outcome = JobOutcome(JobState.WAITING, delay=delay, skipped=True)
        await self._services.outages.outlast(self._store.finish, self._queue, job.message, claim, outcome, Changes())
        if seconds_until_due(job, burst) <= 0:
            self._services.successors.note_pause(delay)
        return False

    async def _add_key(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Send a job again with the key of its limit. Raises Refusal if its arguments yield none."""
        job.set_call(read_call(task.parameters.mark_secrets(job.body) or b"{}"))
        try:
            job.set_call(with_key(job.call, task.parameters, task.options))
        except Exception as failure:
            raise Refusal(f"the key of {task.name} cannot be taken from the job: {reason_of(failure)}") from failure

        await self._services.outages.outlast(self._store.requeue, self._queue, job.message, job.claim())

    async def put_off(self, job: ClaimedJob, reason: str) -> None:
        """Keep a job for a worker that can run it, such as one of the next deploy, without using up its attempts."""
        if await self._finish_if_cancelled(job):
            return

        if job.definition is not None:  # It waits as a copy of this message, which operators will look at.
            job.message.data = job.definition.parameters.mark_secrets(job.body)

        outcome = policy.outcome_of_putting_off(job, reason, now_ms())
        await self._finisher.finish(replace(job, attempt=0), outcome)
        self._services.log.put_off(job, reason)

    async def _finish_if_cancelled(self, job: ClaimedJob) -> bool:
        status = await self._services.outages.outlast(self._store.heartbeat, self._queue, job.message, job.inquiry())
        if status is not ClaimStatus.CANCELLED:
            return False

        await self._finisher.finish(job, JobOutcome(JobState.CANCELLED))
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

        workflow = self._services.workflow()
        workflow.revive(target.name, job.id, call)
        workflow.changes.jobs.append(NewJob(target.name, job.id, task.name, call, priority_of(job.message)))
        workflow.free(self._queue.name, call.notes)
        await self._finisher.finish(job, JobOutcome(JobState.FAILED, moved_to=target.name), workflow.changes)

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
        workflow = self._services.workflow()
        if group is not None:
            workflow.end_group(self._queue.name, group, error)
        await self._finisher.finish(job, JobOutcome(JobState.DONE), workflow.changes)
