"""Endpoints for one job: enqueue a task, wait for its result, cancel, retry, delete; and for the workers."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.endpoint.security import Action
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.call import DEFAULT_QUEUE, Routing, TaskCall
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.spi import Backoff
from openmessaging.server.http.api.job_views import (
    JobView,
    JobWorkerList,
    view_of,
    worker_of,
)
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response, invalid_body, respond
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks import presence
from openmessaging.tasks.admin.waiting import wait_reasons
from openmessaging.tasks.arguments import values
from openmessaging.tasks.catalog import Catalog, decode_any_job
from openmessaging.tasks.job import masked
from openmessaging.tasks.options import SendOptions
from openmessaging.tasks.store.interface import JobQueue

JOB = "/v1/jobs/{jobId}"
Queue = Annotated[str, Meta(description="Only in this queue; `namespace://name` outside the default namespace.")]


class NewJob(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """A call of a task. A value that JSON lacks has a tag, such as `{"$date": "2026-01-31"}`."""

    task: str
    """The name of the task, such as `shop.welcome`."""
    args: list[Any] = []
    """The task's positional arguments."""
    kwargs: dict[str, Any] = {}
    """The task's keyword arguments, by name."""
    queue: str | None = None
    """The queue for the job. By default it is the task's own."""
    delay: Annotated[float, Meta(ge=0)] | None = None
    """Seconds from now before which the job does not start."""
    due_timestamp: Annotated[int, Meta(gt=0, le=1 << 45)] | None = None
    """The earliest start, in milliseconds since the epoch. Give this or `delay`."""
    ttl: Annotated[float, Meta(gt=0)] | None = None
    """Seconds after which no attempt begins."""
    priority: Annotated[int, Meta(ge=1, le=10)] | None = None
    """The job's priority, from 1 (lowest) to 10 (highest)."""
    retry: Backoff | None = None
    """A retry policy that replaces the task's."""
    max_processing: Annotated[float, Meta(gt=0)] | None = None
    """Seconds that one attempt may take. By default the task's limit applies."""
    job_id: str | None = None
    """An id of your own. One that is in use is refused."""
    unique: str | None = None
    """A key that only one waiting or running job of the task can have."""
    group: str | None = None
    """The app's group. A delay, `jobId` and `unique` need it until a worker has run."""


class EnqueuedJob(msgspec.Struct):
    """A job that is stored."""

    id: str
    """The job's id."""
    queue: str
    """The queue's full name."""


_OPTIONS = [name for name in SendOptions.__annotations__ if name in NewJob.__struct_fields__ and name != "queue"]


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


async def enqueue(request: Request) -> Response:
    """POST /v1/jobs"""
    new: NewJob = request.input
    catalog = await catalog_of(request)
    queue, routing = await _destination(request, catalog)
    options = {name: value for name in _OPTIONS if (value := getattr(new, name)) is not None}
    if new.due_timestamp is not None:
        options["deliver_at"] = new.due_timestamp / 1000

    kwargs = {name: _value(value) for name, value in new.kwargs.items()}
    call = TaskCall(list(map(_value, new.args)), kwargs, routing=routing)
    job_id, is_new = await catalog.enqueue(queue, new.group, new.task, call, options)
    return respond(request, EnqueuedJob(job_id, queue), 201 if is_new else 200, [("location", f"/v1/jobs/{job_id}")])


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


async def _destination(request: Request, catalog: Catalog) -> tuple[str, Routing]:
    """Return the full name of a new job's queue, and what a worker should do if that is not its task's."""
    new: NewJob = request.input
    access_point = catalog.access_point
    if new.queue is not None:
        return access_point.full(new.queue), Routing.CHOSEN

    # The queue is looked up with the server's rights. The job is then sent with the client's.
    node = request.app.node
    server_catalog = await node.jobs.catalog(node.driver)
    queue = await server_catalog.queue_of(new.task)
    if queue != access_point.full(DEFAULT_QUEUE):
        return queue, Routing.CHOSEN

    identity = request.identity
    may_send_anywhere = identity.everything or identity.mask(f"{access_point.namespace}://") & Action.SEND
    return queue, Routing.MOVABLE if may_send_anywhere else Routing.UNMOVABLE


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


def _value(given: Any) -> msgspec.Raw:
    try:
        text = msgspec.json.encode(given)
        if msgspec.json.decode(text) != given:  # MessagePack has more types, which would arrive as text
            raise ValueError('JSON has no such value. Give it a tag, such as {"$bytes": "AQI="}')
        return msgspec.Raw(values.write(values.read(text)))
    except (TypeError, ValueError, RecursionError) as cause:
        raise invalid_body(f"an argument: {cause}") from cause


ROUTES: list[Route] = tagged(
    "jobs",
    Route(
        name="enqueueJob", method="POST", path="/v1/jobs", handler=enqueue, input=NewJob, answer=EnqueuedJob,
        status=201, other_statuses=(200,), errors=(1404, 1405, 1406, 1413, 1416),
        answer_headers={"location": "The job's URL."},
        summary="Enqueue a task",
        description="With 200, the id is that of an earlier job with the same `unique`. The worker checks the "
        "arguments. The delay, ttl, priority and uniqueness that the task declares are not known here.",
    ),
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
