"""Treats a workflow as one thing: shows how far it has got, lists its jobs, and cancels it for a server's client."""

from __future__ import annotations

import asyncio
import logging

from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.types import LISTED_PROGRESS_BYTES, EncodedValue, JobRecord, JobRow, JobState
from openmessaging.system.supervisor import detach
from openmessaging.tasks.catalog import Catalog, Listing, QueuedRow, Rows, stands_for_workflow
from openmessaging.tasks.job import shown_due_ms
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.outcome import WorkflowProgress

logger = logging.getLogger("openmessaging.app")

_PATIENCE = 2.0
"""Seconds after which a client is answered although its workflow's jobs are still being ended."""


async def workflow_progress(catalog: Catalog, queue: JobQueue, job: JobRecord) -> WorkflowProgress | None:
    """Return the progress of the workflow whose id is that of a job.

    Returns None for any other job, and if the account may not read all of the workflow's queues.
    """
    if not stands_for_workflow(job):
        return None

    control = await catalog.client.control(queue)
    try:
        return await control.progress(job)
    except OMSSecurityException, OMSUnsupportException:  # The job itself can still be shown.
        return None


async def progress_by_id(
    catalog: Catalog, job_id: str, queue: str | None, group: str | None
) -> WorkflowProgress | None:
    """Return as `workflow_progress`, for a job that several groups may have. Raises as `Catalog.queues`."""
    store = await catalog.store()
    queues = await catalog.queues(queue, group, job_id)
    for found_in, job in (await store.get(queues, job_id)).items():
        if progress := await workflow_progress(catalog, found_in, job):
            return progress

    return None


async def cancel_promptly(catalog: Catalog, job_id: str, queue: str | None, group: str | None) -> bool:
    """Cancel as `Catalog.cancel` does, but return before a client or a proxy times out.

    Once a large workflow's record says that it is cancelled, its jobs are ended in the background.
    """
    has_caller = True

    async def cancel() -> bool | OMSRuntimeException:
        try:
            return await catalog.cancel(job_id, queue, group)
        except OMSRuntimeException as failure:
            if not has_caller:
                logger.warning("the cancellation of %r is left to a worker: %s", job_id, failure)
            return failure

    cancelling = detach("job-cancellation", cancel())
    try:
        await asyncio.wait([cancelling], timeout=_PATIENCE)
        while not cancelling.done():
            if await _is_recorded(catalog, job_id, queue, group) and not cancelling.done():
                return True
            await asyncio.wait([cancelling], timeout=_PATIENCE)
    finally:
        has_caller = False

    outcome = cancelling.result()
    if isinstance(outcome, OMSRuntimeException):
        raise outcome
    return outcome


async def _is_recorded(catalog: Catalog, job_id: str, queue: str | None, group: str | None) -> bool:
    """Return whether a workflow's record is known to say that it is cancelled."""
    try:
        progress = await progress_by_id(catalog, job_id, queue, group)
    except OMSRuntimeException:  # The cancellation goes on, and only its own outcome may be reported.
        return False

    return progress is not None and progress.cancelled > 0 and progress.unfinished == 0


async def workflow_members(
    catalog: Catalog, queue: JobQueue, job: JobRecord, state: JobState | None, limit: int, after: str = ""
) -> Listing:
    """List the jobs of a job's workflow in their order. The cursor is the `after` of the next page.

    Jobs outside the catalog's scope are left out. Raises as `JobControl.members`.
    """
    control = await catalog.client.control(queue)
    wanted = limit + 1
    if state is JobState.DONE and (progress := await control.progress(job)):
        wanted = min(wanted, progress.done)  # A search for more than there are would read all the other jobs.

    found = await control.members(job, state, wanted, after) if wanted else []
    page = found[:limit]
    rows = [QueuedRow(_row_of(each.record), each.queue) for each in page if catalog.is_in_scope(each.queue)]

    if len(found) > limit:
        return Rows(rows, more=True, cursor=page[-1].record.id).listing()
    return Rows(rows, more=False, cursor=None).listing()


def _row_of(job: JobRecord) -> JobRow:
    """Return what a store would list for a job."""
    since_ms = job.enqueued_ms
    worker = None
    run_ms = None
    if job.attempts:
        latest = job.attempts[-1]
        since_ms = max(since_ms, latest.started_ms, latest.ended_ms)
        worker = latest.worker
        if latest.started_ms and latest.ended_ms:
            run_ms = latest.ended_ms - latest.started_ms

    has_short_progress = job.state is JobState.RUNNING and len(job.value.data) <= LISTED_PROGRESS_BYTES
    due_ms = shown_due_ms(job)
    return JobRow(
        job.id,
        job.state,
        job.task,
        job.ended_ms or since_ms,
        job.attempt,
        worker,
        due_ms or None,
        job.value if has_short_progress else EncodedValue(),
        job.error,
        call=job.call or b"",
        run_ms=run_ms,
        retry_ms=job.retry_ms,
    )
