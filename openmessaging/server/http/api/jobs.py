"""Endpoints for one job: wait for its result, cancel, retry, delete; and for the workers."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.server.http.api.job_views import (
    JobView,
    JobWorkerList,
    view_of,
    worker_of,
)
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response, respond
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks import presence
from openmessaging.tasks.admin.waiting import wait_reasons
from openmessaging.tasks.catalog import Catalog, decode_any_job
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


async def describe(request: Request) -> Response:
    """GET /v1/jobs/{jobId}"""

    async def ended() -> list[tuple[JobQueue, JobRecord]]:
        return [await _find(request, min(request.query.wait, request.app.limits.max_wait))]

    [(queue, record)] = await request.app.long_poll(ended()) or [await _find(request)]

    reasons = await wait_reasons(await catalog_of(request), queue, record) if request.query.explain else []

    job = decode_any_job(record, queue)
    shown = masked(job)
    if not request.query.mask:  # A program needs the real result.
        shown = msgspec.structs.replace(shown, result=job.result)

    try:
        return respond(request, view_of(shown, queue.group, reasons))
    except OverflowError as cause:
        raise HttpError(
            406,
            Code.BAD_REQUEST,
            "the job contains a number that is too large for MessagePack",
            next_step="Accept JSON",
        ) from cause


async def cancel(request: Request) -> None:
    """POST /v1/jobs/{jobId}/cancel"""
    if not await (await catalog_of(request)).cancel(request.params["jobId"], request.query.queue, request.query.group):
        _, job = await _find(request)
        raise HttpError(
            409, Code.BAD_REQUEST, f"the job {job.id} is {job.state}", next_step="Cancel a job before it ends"
        )


async def retry(request: Request) -> None:
    """POST /v1/jobs/{jobId}/retry"""
    queue, job_id = await _failed(request)
    if not await (await catalog_of(request)).retry(queue, job_id):
        step = "Retry the step that failed, or enqueue it again"
        raise HttpError(409, Code.BAD_REQUEST, f"the job {job_id} has left no dead letter", next_step=step)


async def delete(request: Request) -> None:
    """DELETE /v1/jobs/{jobId}"""
    await (await catalog_of(request)).delete(*await _failed(request))


async def list_workers(request: Request) -> JobWorkerList:
    """GET /v1/job-workers"""
    catalog = await catalog_of(request)
    found = await presence.list_workers(catalog)
    return JobWorkerList(list(map(worker_of, found)))


async def catalog_of(request: Request) -> Catalog:
    """Return the jobs that a request's client may see."""
    return await request.app.node.jobs.catalog(request.driver)


async def _find(request: Request, wait: float = 0.0) -> tuple[JobQueue, JobRecord]:
    catalog = await catalog_of(request)
    queue, job = await catalog.record(request.params["jobId"], request.query.queue, request.query.group, wait)
    if queue is None:
        step = "Check the id; a job is forgotten keep_results seconds after its end"
        raise error(Code.DESTINATION_NOT_FOUND, f"the job {job.id:.200} is unknown", next_step=step)
    return queue, job


async def _failed(request: Request) -> tuple[JobQueue, str]:
    queue, job = await _find(request)
    if job.state is not JobState.FAILED:
        raise HttpError(409, Code.BAD_REQUEST, f"the job {job.id} is {job.state}", next_step="Choose a failed job")
    return queue, job.id


ROUTES: list[Route] = tagged(
    "jobs",
    Route(
        name="getJob", method="GET", path=JOB, handler=describe, query=JobQuery, answer=JobView, errors=(1404, 1405),
        summary="Get a job, or wait for its result",
        description="A job that has not ended after `wait` is returned as it is. Secrets are masked, but not in the "
        "result unless `mask` is set.",
    ),
    Route(
        name="cancelJob", method="POST", path=f"{JOB}/cancel", handler=cancel, query=JobPlace, status=204,
        errors=(1404, 1405, 409),
        summary="Cancel a job that waits or runs",
    ),
    Route(
        name="retryJob", method="POST", path=f"{JOB}/retry", handler=retry, query=JobPlace, status=204,
        errors=(1404, 1405, 1406, 409),
        summary="Run a failed job again",
    ),
    Route(
        name="deleteJob", method="DELETE", path=JOB, handler=delete, query=JobPlace, status=204,
        errors=(1404, 1405, 409),
        summary="Delete a failed job with its dead letter",
    ),
    Route(
        name="listJobWorkers", method="GET", path="/v1/job-workers", handler=list_workers, answer=JobWorkerList,
        summary="List the workers that are connected or have run a recent job",
    ),
)  # fmt: skip
