"""The endpoint that enqueues a task."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.model.jobs.call import TaskCall
from openmessaging.model.spi import Backoff
from openmessaging.server.http.api.jobs import catalog_of
from openmessaging.server.http.protocol.request import Request, Response, invalid_body, respond
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks.arguments import values
from openmessaging.tasks.by_name import NamedCall
from openmessaging.tasks.options import SendOptions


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


async def enqueue(request: Request) -> Response:
    """POST /v1/jobs"""
    new: NewJob = request.input
    options = {name: value for name in _OPTIONS if (value := getattr(new, name)) is not None}
    if new.due_timestamp is not None:
        options["deliver_at"] = new.due_timestamp / 1000

    kwargs = {name: _value(value) for name, value in new.kwargs.items()}
    call = NamedCall(new.task, TaskCall(list(map(_value, new.args)), kwargs), options, new.group)

    namespace = (await catalog_of(request)).access_point.namespace
    destination, job = await request.app.node.jobs.senders.enqueue(request.driver, call, namespace, new.queue)
    status = 201 if job.is_new else 200
    return respond(request, EnqueuedJob(job.id, destination.queue), status, [("location", f"/v1/jobs/{job.id}")])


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
        description="With 200, the id is that of an earlier job with the same unique key, or of the same burst. "
        "What the request leaves out is as the task declares it, once a worker has run. The worker checks the "
        "arguments.",
    ),
)  # fmt: skip
