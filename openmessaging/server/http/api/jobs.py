"""Endpoints for one job or workflow: wait for its result, cancel, retry, run now, delete; and for the workers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import msgspec
from msgspec import Meta

from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.drops import tells_of_drop
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.server.http.api.job_views import (
    JobMemberList,
    JobView,
    JobWorkerList,
    State,
    summary_of,
    view_of,
    worker_of,
)
from openmessaging.server.http.audit import audited_change
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response, respond
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks import presence
from openmessaging.tasks.admin.capacity import capacity_by_queue
from openmessaging.tasks.admin.waiting import wait_reasons
from openmessaging.tasks.admin.workflows import cancel_promptly, workflow_members, workflow_progress
from openmessaging.tasks.catalog import Catalog, decode_any_job, stands_for_workflow
from openmessaging.tasks.job import masked
from openmessaging.tasks.store.interface import JobQueue

JOB = "/v1/jobs/{jobId}"
Queue = Annotated[str, Meta(description="Only in this queue; `namespace://name` outside the default namespace.")]


class JobPlace(msgspec.Struct, forbid_unknown_fields=True):
    """Where to look for a job."""

    queue: Queue | None = None
    group: str | None = None
    """The workers' consumer group, if several groups of the queue keep results."""


class JobQuery(JobPlace, forbid_unknown_fields=True):
    """Where to look for a job, and for how long."""

    wait: Annotated[float, Meta(ge=0)] = 0.0
    """Seconds to wait for the job to end, at most the server's `http.max_wait`."""
    mask: bool = False
    """Also mask the secrets in the result, for display."""
    explain: bool = False
    """Whether to find out what the job is waiting for."""


class MembersQuery(JobPlace, forbid_unknown_fields=True):
    """Where to look for a workflow, and which of its jobs to list."""

    state: State | None = None
    """Only jobs in this state."""
    limit: Annotated[int, Meta(ge=1, le=1000)] = 50
    """The maximum number of jobs to return."""
    after: str = ""
    """Where to continue: the `cursor` of the previous response."""


async def describe(request: Request) -> Response:
    """GET /v1/jobs/{jobId}"""

    async def ended() -> list[tuple[JobQueue, JobRecord]]:
        return [await _find(request, min(request.query.wait, request.app.limits.max_wait))]

    [(queue, record)] = await request.app.long_poll(ended()) or [await _find(request)]

    catalog = await catalog_of(request)
    reasons = await wait_reasons(catalog, queue, record) if request.query.explain else []
    progress = await workflow_progress(catalog, queue, record)

    job = decode_any_job(record, queue)
    shown = masked(job)
    if not request.query.mask:  # A program needs the real result.
        shown = msgspec.structs.replace(shown, result=job.result)

    try:
        return respond(request, view_of(shown, record, queue.group, reasons, progress))
    except OverflowError as cause:
        raise HttpError(
            406,
            Code.BAD_REQUEST,
            "the job contains a number that is too large for MessagePack",
            next_step="Accept JSON",
        ) from cause


async def list_members(request: Request) -> JobMemberList:
    """GET /v1/jobs/{jobId}/members"""
    query: MembersQuery = request.query
    state = JobState(query.state) if query.state else None
    queue, job = await _find(request)

    members = await workflow_members(await catalog_of(request), queue, job, state, query.limit, query.after)
    return JobMemberList(list(map(summary_of, members.jobs)), members.cursor)


async def cancel(request: Request) -> None:
    """POST /v1/jobs/{jobId}/cancel"""
    async with _changing(request, "cancelJob") as catalog:
        if not await cancel_promptly(catalog, request.params["jobId"], request.query.queue, request.query.group):
            _, job = await _find(request)
            step = "Cancel a job before it ends"
            raise HttpError(409, Code.BAD_REQUEST, f"the job {job.id} is {job.state}", next_step=step)


async def retry(request: Request) -> None:
    """POST /v1/jobs/{jobId}/retry"""
    queue, job = await _find(request)
    if stands_for_workflow(job):
        why_not = f"the workflow {job.id} has no failed job that can be retried"
        step = "Retry it after one of its jobs has failed, or enqueue it again"
    else:
        _require_failed(job)
        why_not = f"the job {job.id} has left no dead letter"
        step = "Retry the step that failed, or enqueue it again"

    async with _changing(request, "retryJob") as catalog:
        if not await catalog.retry(queue, job.id):
            raise HttpError(409, Code.BAD_REQUEST, why_not, next_step=step)


async def run_now(request: Request) -> None:
    """POST /v1/jobs/{jobId}/run"""
    queue, job = await _find(request)
    step = "Choose a delayed, postponed or retrying job"
    if job.state not in (JobState.WAITING, JobState.RETRYING):
        raise HttpError(409, Code.BAD_REQUEST, f"the job {job.id} is {job.state}", next_step=step)

    async with _changing(request, "runJobNow") as catalog:
        if not await catalog.run_now(queue, job.id, request.query.group):
            text = f"the job {job.id} waits for an earlier step, or has just started"
            raise HttpError(409, Code.BAD_REQUEST, text, next_step=step)


async def delete(request: Request) -> None:
    """DELETE /v1/jobs/{jobId}"""
    queue, job = await _find(request)
    _require_failed(job)
    if tells_of_drop(job.error):
        text = f"the job {job.id} was dropped, and has left nothing to delete"
        raise HttpError(409, Code.BAD_REQUEST, text, next_step="Leave it, since it is forgotten in time")

    async with _changing(request, "deleteJob") as catalog:
        await catalog.delete(queue, job.id)


async def list_workers(request: Request) -> JobWorkerList:
    """GET /v1/job-workers"""
    catalog = await catalog_of(request)
    found = await presence.list_workers(catalog)
    return JobWorkerList(list(map(worker_of, found)), await capacity_by_queue(catalog, found))


async def catalog_of(request: Request) -> Catalog:
    """Return the jobs that a request's client may see."""
    return await request.app.node.jobs.catalog(request.driver)


@asynccontextmanager
async def _changing(request: Request, operation: str) -> AsyncIterator[Catalog]:
    """Yield the catalog for a change to the request's job, and write that change to the audit log."""
    job_id = request.params["jobId"]
    with audited_change(request, operation, queue=request.query.queue, job=f"{job_id:.200}"):
        yield await catalog_of(request)


async def _find(request: Request, wait: float = 0.0) -> tuple[JobQueue, JobRecord]:
    catalog = await catalog_of(request)
    queue, job = await catalog.record(request.params["jobId"], request.query.queue, request.query.group, wait)
    if queue is None:
        step = "Check the id; a job is forgotten keep_results seconds after its end"
        raise error(Code.DESTINATION_NOT_FOUND, f"the job {job.id:.200} is unknown", next_step=step)
    return queue, job


def _require_failed(job: JobRecord) -> None:
    if job.state is not JobState.FAILED:
        raise HttpError(409, Code.BAD_REQUEST, f"the job {job.id} is {job.state}", next_step="Choose a failed job")


ROUTES: list[Route] = tagged(
    "jobs",
    Route(
        name="getJob", method="GET", path=JOB, handler=describe, query=JobQuery, answer=JobView, errors=(1404, 1405),
        summary="Get a job, or wait for its result",
        description="A job that has not ended after `wait` is returned as it is. Secrets are masked, but not in the "
        "result unless `mask` is set.",
    ),
    Route(
        name="listJobMembers", method="GET", path=f"{JOB}/members", handler=list_members, query=MembersQuery,
        answer=JobMemberList, errors=(1404, 1405),
        summary="List the jobs of a chain or a group",
        description="The id is that of the workflow, or of any job in it. For a lone job, the list is empty.",
    ),
    Route(
        name="cancelJob", method="POST", path=f"{JOB}/cancel", handler=cancel, query=JobPlace, status=204,
        errors=(1404, 1405, 409),
        summary="Cancel a job that waits or runs",
        description="The id of a chain or a group cancels all of its jobs. If that takes more than a few seconds, the "
        "answer comes first, and the remaining jobs follow.",
    ),
    Route(
        name="retryJob", method="POST", path=f"{JOB}/retry", handler=retry, query=JobPlace, status=204,
        errors=(1404, 1405, 1406, 409),
        summary="Run a failed job again",
        description="The id of a chain or a group retries all of its failed jobs. To learn their number, give the id "
        "to `/v1/job-retries` instead.",
    ),
    Route(
        name="runJobNow", method="POST", path=f"{JOB}/run", handler=run_now, query=JobPlace, status=204,
        errors=(1404, 1405, 409),
        summary="Make a delayed, postponed or retrying job due now",
    ),
    Route(
        name="deleteJob", method="DELETE", path=JOB, handler=delete, query=JobPlace, status=204,
        errors=(1404, 1405, 409),
        summary="Delete a failed job with its dead letter",
    ),
    Route(
        name="listJobWorkers", method="GET", path="/v1/job-workers", handler=list_workers, answer=JobWorkerList,
        summary="List the workers that are connected or have run a recent job, and their capacity",
    ),
)  # fmt: skip
