"""Shows a workflow as one thing: how far it has got, and its jobs."""

from __future__ import annotations

from openmessaging.model.errors import OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.call import read_call_or_empty
from openmessaging.model.jobs.types import LISTED_PROGRESS_BYTES, EncodedValue, JobRecord, JobRow, JobState
from openmessaging.tasks.catalog import Catalog, Listing, QueuedRow, Rows, stands_for_workflow
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.outcome import WorkflowProgress


async def workflow_progress(catalog: Catalog, queue: JobQueue, job: JobRecord) -> WorkflowProgress | None:
    """Return the progress of the workflow whose id is that of a job.

    Returns None for any other job, and if the account may not read all of the workflow's queues.
    """
    if not stands_for_workflow(job):
        return None

    control = await catalog.client.control(queue)
    try:
        return await control.progress(job)
    except (OMSSecurityException, OMSUnsupportException):  # The job itself can still be shown.
        return None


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
    due_ms = read_call_or_empty(job.call).due_ms if job.due_ms is None else job.due_ms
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
