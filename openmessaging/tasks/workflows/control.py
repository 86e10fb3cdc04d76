"""`JobControl`: what a client does to jobs and workflows besides enqueuing them."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache, partial

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.jobs.expiry import is_too_late
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.jobs.workflow_record import in_namespace_of
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.options import Options
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.store.peers import Peers
from openmessaging.tasks.workflows.access import FoundJob, JobAccess
from openmessaging.tasks.workflows.ending import Ending
from openmessaging.tasks.workflows.outcome import WorkflowProgress
from openmessaging.tasks.workflows.progress import members_of, progress_of
from openmessaging.tasks.workflows.retrying import retry_job, retry_workflow
from openmessaging.tasks.workflows.review import Review

logger = logging.getLogger("openmessaging.app")

_MOST_ENDED = 2_000
"""How many expired jobs one lookup ends in a queue."""

_YOUNG_MS = 2_000
"""A lookup leaves a workflow alone for so long, since its sender may store it in several steps."""


class JobControl:
    """Acts on the jobs of one queue and consumer group, and on their workflows in any queue."""

    def __init__(self, access: JobAccess, peers: Peers) -> None:
        self.access = access
        self.peers = peers
        self.ending = Ending(access, peers)
        self.review = Review(access, self.ending)
        self._queue = access.home

    async def cancel(self, job_id: str, *, with_workflow: bool = True) -> bool:
        """Cancel a job, as `Ending.cancel` does."""
        return await self.ending.cancel(self._queue, job_id, with_workflow=with_workflow)

    async def retry(self, job_id: str, *, with_workflow: bool = True) -> int:
        """Retry a failed job, or all failed jobs of the workflow whose id this is. Returns their number.

        Raises `ErrorKind.ALREADY_EXISTS` while another job holds the job's unique key.
        """
        job = await self.access.get(self._queue, job_id)
        await self.ending.prepare_retry(job.call)

        place = job.call.workflow
        if with_workflow and place is not None and place.is_last:
            return await retry_workflow(self.access, job_id, place)

        return int(await retry_job(self.access, job))

    async def run_now(self, job_id: str) -> bool:
        """Make a job due now, as `JobStore.run_now` does. Raises `ErrorKind.BAD_ARGUMENT` during a debounce."""
        job = await self.access.get(self._queue, job_id)
        burst = job.call.burst
        is_waiting = job.record.state is JobState.WAITING
        if is_waiting and burst is not None and min(job.call.due_ms, burst.until_ms) > now_ms():
            step = "Enqueue the call with task.using(debounce=None), and cancel this job"
            raise bad_argument(f"the job {job_id} is debounced, and waits for further enqueues", next_step=step)

        return await self.access.store.run_now(self._queue, job_id)

    async def progress(self, record: JobRecord) -> WorkflowProgress | None:
        """Return the progress of a job's workflow. Returns None if it has none, or if that was purged or deleted."""
        call = FoundJob.of(self._queue, record).call
        place = call.workflow
        if place is None:
            return None

        # If a purge has taken the last job, the record may count it and others as done.
        if not place.is_last and await self.access.find(await self.access.queues_of(place), call.part_of) is None:
            return None

        return await progress_of(self.access, call.part_of, place)

    async def members(self, record: JobRecord, state: JobState | None, limit: int, after: str = "") -> list[FoundJob]:
        """List the jobs of a job's workflow, after the one with the id `after`. Raises `ErrorKind.BAD_ARGUMENT`."""
        call = FoundJob.of(self._queue, record).call
        if call.workflow is None:
            return []

        start = 0
        if after:
            previous = await self.access.find(await self.access.queues_of(call.workflow), after)
            place = None if previous is None else previous.call.workflow
            if place is None or place.key != call.workflow.key:
                step = "Give the id of the last job of the previous page"
                raise bad_argument(f"the workflow has no job {after!r:.140}", next_step=step, field="after")
            start = place.number + 1

        return await members_of(self.access, call.part_of, call.workflow, state, limit, start)

    async def settle(self, record: JobRecord) -> None:
        """End a job that will never run, because it or an earlier step has expired or was dropped.

        A failure is only logged, since the caller has merely asked for the job, and workers do the same in time.
        """
        job = FoundJob.of(self._queue, record)
        try:
            if job.is_pending:
                await self._settle_step(job)
            elif _may_have_expired(job):
                await self.ending.end_expired(self._queue, _MOST_ENDED)
        except OMSRuntimeException as failure:
            logger.debug("the job %s is left to a worker: %s", record.id, failure)

    async def _settle_step(self, job: FoundJob) -> None:
        place = job.call.workflow
        if place is None:
            return

        if place.expires:
            for queue in await self.access.queues_of(place):
                await self.ending.end_expired(queue, _MOST_ENDED)

        if now_ms() - job.record.enqueued_ms >= _YOUNG_MS:
            await self.review.cancel_if_stranded(job.call.part_of, place)


def _may_have_expired(job: FoundJob) -> bool:
    call = job.call
    if call.burst is not None and call.ttl is not None:
        return now_ms() >= call.due_ms + call.ttl * 1000

    return is_too_late(job.record, 0, now_ms())


def new_control(
    access_point: AccessPoint, store: JobStore, queue: JobQueue, tasks: TaskRegistry | None, *, is_indexed: bool
) -> JobControl:
    """Make the control of a queue. Without the app's `tasks`, the jobs that it ends are kept for the default time."""
    full_name: Callable[[str], str] = lru_cache(256)(access_point.full)
    if tasks is None:
        tasks = TaskRegistry(Options())
        tasks.keep_results = tasks.defaults.keep_results
        full_name = partial(in_namespace_of, queue.name)

    access = JobAccess(store, queue, tasks, full_name, is_indexed=is_indexed)
    return JobControl(access, Peers(access_point, store, queue))
