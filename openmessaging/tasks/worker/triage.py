"""`Triage`: decides whether a claimed job's task is called now, and deals with the job if it is not.

Most jobs pass every check in `Triage.task_to_run`. The others are ended, postponed for another worker, or moved to
another queue.
"""

from __future__ import annotations

import logging

from msgspec.structs import replace

from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSUnsupportException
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
from openmessaging.model.jobs.types import EXPIRED, JobOutcome, JobState
from openmessaging.model.jobs.workflow_record import spans_queues
from openmessaging.model.spi import Backoff
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.listener import Refusal, reason_of
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.hooks import RESERVED
from openmessaging.tasks.request import with_key
from openmessaging.tasks.store.changes import Changes, NewJob
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.bursts import end_burst, seconds_until_due, take_newest_call
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.joining import Joining
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.worker.steps import announce_move, revive
from openmessaging.tasks.workflows.purges import Fate, fate_of

logger = logging.getLogger("openmessaging.app")


class Triage:
    """The checks before one attempt. A job that does not pass them is ended, postponed or moved here."""

    def __init__(self, services: WorkerServices, finisher: Finisher) -> None:
        self._services = services
        self._store = services.store
        self._queue = services.queue
        self._finisher = finisher

    async def task_to_run(self, job: ClaimedJob) -> TaskDefinition | None:
        """Return the task to call for a job, or None if the job has been dealt with in another way.

        Raises `Refusal` if no worker can ever run the job, which makes it a dead letter.
        """
        # A debounced job may have to wait for further enqueues, or for its predecessor.
        if job.call.burst is not None and not await self._end_burst(job, job.call.burst):
            return None

        # The message is not the call of a task.
        if job.defect:
            if not policy.is_for_celery(job.message):
                raise Refusal(job.defect)
            await self._leave_to_celery(job)
            return None
        if job.task == JOIN:
            await Joining(self._services, self._finisher, job).run()
            return None

        # The job is a step whose queue was purged while it waited for its turn.
        if spans_queues(job.call) and await self._end_if_purged(job):
            return None

        # The job is too old to run.
        if policy.has_expired(job, now_ms()):
            if not await self._finisher.finish_if_cancelled(job):
                await self._finisher.finish(job, JobOutcome(JobState.FAILED, error=EXPIRED))
            return None

        # This worker does not know the task, but the workers of the next deploy may.
        task = job.definition
        if job.call.version > NEWEST_VERSION:
            await self.postpone(job, f"this worker has no task {job.task} in format {job.call.version}")
            return None
        if task is None:
            await self.postpone(job, f"this worker has no task {job.task}")
            return None

        # The job belongs in another queue: one that its task declares, or the one that keeps its task's limit.
        if job.is_misplaced or (job.evades_limit and not await self._runs_despite_limit(job, task)):
            await self._move(job, task)
            return None
        if job.is_stray and await self._move_if_possible(job, task):
            return None

        # The arguments may be meant for another version of the task.
        mismatch = self._argument_mismatch(job, task)
        if mismatch:
            await self.postpone(job, mismatch)
            return None

        # The sender did not know the key of the task's limit, as when the job came over HTTP.
        if job.lacks_key:
            await self._add_key(job, task)
            return None

        return task

    async def _end_if_purged(self, job: ClaimedJob) -> bool:
        """End a step that must not run after a purge. Returns whether it has."""
        if job.was_redriven:  # It may not be listed as open again before it starts.
            return False

        fate = await self._services.outages.retry(fate_of, self._services.control.access, self._queue, job.call)
        if fate is Fate.CANCELLED:
            await self._finisher.finish(job, JobOutcome(JobState.CANCELLED))
        elif fate is Fate.PURGED:
            await self._finisher.finish(job, JobOutcome(JobState.CANCELLED), Changes())

        return fate is not Fate.RUNS

    def _argument_mismatch(self, job: ClaimedJob, task: TaskDefinition) -> str | None:
        """Return why a job's arguments do not fit its task. Returns None if they do, or middleware may adapt them."""
        needs_arguments_now = job.lacks_key or job.call.burst is not None
        if self._services.has_middleware and not is_parked(job.message) and not needs_arguments_now:
            return None
        return task.parameters.mismatch(job.call)

    async def _runs_despite_limit(self, job: ClaimedJob, task: TaskDefinition) -> bool:
        """Return whether a job has to run here, although a deploy has given its task a limit in another queue."""
        # A job moves only once. Otherwise the workers of two deploys could send it back and forth.
        was_moved = job.call.routing is Routing.MOVED
        if not was_moved and not await self._has_state_here(job):
            return False

        self._services.log.runs_without_limit(task.name, task.queues[0])
        return True

    async def _has_state_here(self, job: ClaimedJob) -> bool:
        """Return whether a job has a burst or a checkpoint, which a move would lose."""
        if job.call.burst is not None:
            return True
        if job.keep is None:
            return False

        try:
            return bool(await self._services.outages.retry(self._store.checkpoint, self._queue, job.id))
        except OMSUnsupportException:
            return False

    async def _end_burst(self, job: ClaimedJob, burst: Burst) -> bool:
        """Return whether a debounced job may go on now. If not, it was cancelled, or is back in its queue to wait."""
        if await self._finisher.finish_if_cancelled(job):
            return False

        await self._services.outages.retry(take_newest_call, self._store, self._queue, job)
        cannot_run_here = job.definition is None or job.definition.parameters.mismatch(job.call)
        if cannot_run_here and not policy.has_expired(job, now_ms()):
            return True  # It will be postponed with its burst open, so that a valid call can replace this one.

        delay = await self._services.outages.retry(end_burst, self._store, self._queue, job, burst)
        if not delay:
            self._services.successors.note_run()
            return True

        # Waiting is not an attempt, so it is neither recorded nor logged.
        claim = replace(job.claim(), keep=None)
        outcome = JobOutcome(JobState.WAITING, delay=delay, skipped=True)
        await self._services.outages.retry(self._store.finish, self._queue, job.message, claim, outcome, Changes())
        if seconds_until_due(job, burst) <= 0:
            self._services.successors.note_pause(delay)
        return False

    async def _add_key(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Requeue a job with the key of its limit. Raises `Refusal` if its arguments yield no key."""
        job.set_call(read_call(task.parameters.mark_secrets(job.body) or b"{}"))
        try:
            job.set_call(with_key(job.call, task.parameters, task.options))
        except Exception as failure:
            raise Refusal(f"the key of {task.name} cannot be taken from the job: {reason_of(failure)}") from failure

        await self._services.outages.retry(self._store.requeue, self._queue, job.message, job.claim())

    async def postpone(self, job: ClaimedJob, reason: str) -> None:
        """Return a job to its queue for a worker that can run it, as after a deploy. This uses up no attempt."""
        if await self._finisher.finish_if_cancelled(job):
            return

        if job.definition is not None:  # The job waits as a copy of this message, whose secrets must be masked.
            job.message.data = job.definition.parameters.mark_secrets(job.body)

        outcome = policy.outcome_of_postponing(job, reason, now_ms())
        await self._finisher.finish(replace(job, attempt=0), outcome)
        self._services.log.postpone(job, reason)

    async def _leave_to_celery(self, job: ClaimedJob) -> None:
        """Return a Celery job to the queue that we share with Celery, which could not read our dead letter."""
        self._services.log.found_celery()
        delay = Backoff(maximum=policy.MAX_POSTPONEMENT).delay(job.attempt, 0.5)
        await job.message.nack(delay, "it is a Celery job")

    async def _move_if_possible(self, job: ClaimedJob, task: TaskDefinition) -> bool:
        """Move a job that may also run here, so that its own queue's pause and rate apply. Returns whether it left."""
        # The new message is made from the call, whose properties can only be texts.
        properties = {name: value for name, value in job.message.properties.items() if not name.startswith(RESERVED)}
        texts = {name: value for name, value in properties.items() if isinstance(value, str)}
        if texts != properties or await self._has_state_here(job):
            return False

        call = replace(job.call, properties=job.call.properties | texts)
        try:
            await self._move(replace(job, call=call), task)
        except OMSRuntimeException as failure:
            if not policy.is_refusal(failure) and failure.kind != ErrorKind.NOT_FOUND:
                raise
            text = "the job %s of %s runs in %s, since it cannot be moved to the queue %s: %s"
            logger.warning(text, job.id, task.name, self._queue.name, task.queues[0], failure.reason)
            return False
        return True

    async def _move(self, job: ClaimedJob, task: TaskDefinition) -> None:
        """Move a job to its task's own queue. Raises `Refusal` unless its sender could have sent it there."""
        # Any sender can claim that a job is movable, so a restricted app does not believe it.
        is_movable = job.call.routing is Routing.MOVABLE and not self._services.tasks.restricted
        if job.is_misplaced and not is_movable:
            raise Refusal(f"{task.name} does not run in {self._queue.name}. Send the job to the queue {task.queues[0]}")
        if await self._finisher.finish_if_cancelled(job):
            return

        target = self._services.client.queue(self._services.tasks, task.queues[0])
        if job.keep is not None:
            await self._store.prepare(target)  # Its own worker may not have run yet.

        call = replace(job.call, routing=Routing.MOVED)
        if job.was_redriven:  # A job that was retried by hand never expires.
            call = replace(call, ttl=None)
            await self._services.outages.retry(revive, self._services, job)
        elif call.ttl is not None:
            call = replace(call, due_ms=due_ms_of(job.message, call))

        await self._services.outages.retry(announce_move, self._services, job, target.name)

        moved = NewJob(target.name, job.id, task.name, call, priority_of(job.message))
        workflow = self._services.workflow()
        workflow.move(self._queue.name, job.id, moved, job.repairs)
        await self._finisher.finish(job, JobOutcome(JobState.FAILED, moved_to=target.name), workflow.changes)
