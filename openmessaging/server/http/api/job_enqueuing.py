"""The endpoint that enqueues a task."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.endpoint.security import Action
from openmessaging.model.jobs.call import DEFAULT_QUEUE, Routing, TaskCall
from openmessaging.model.spi import Backoff
from openmessaging.server.http.api.jobs import catalog_of
from openmessaging.server.http.protocol.request import Request, Response, invalid_body, respond
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks.arguments import values
from openmessaging.tasks.by_name import enqueue_by_name, queue_of
from openmessaging.tasks.catalog import Catalog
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
    catalog = await catalog_of(request)
    queue, routing = await _destination(request, catalog)
    options = {name: value for name in _OPTIONS if (value := getattr(new, name)) is not None}
    if new.due_timestamp is not None:
        options["deliver_at"] = new.due_timestamp / 1000

    kwargs = {name: _value(value) for name, value in new.kwargs.items()}
    call = TaskCall(list(map(_value, new.args)), kwargs, routing=routing)
    job_id, is_new = await enqueue_by_name(catalog, queue, new.group, new.task, call, options)
    return respond(request, EnqueuedJob(job_id, queue), 201 if is_new else 200, [("location", f"/v1/jobs/{job_id}")])


async def _destination(request: Request, catalog: Catalog) -> tuple[str, Routing]:
    """Return the full name of a new job's queue, and what a worker should do if that is not its task's."""
    new: NewJob = request.input
    access_point = catalog.access_point
    if new.queue is not None:
        return access_point.full(new.queue), Routing.CHOSEN

    # The queue is looked up with the server's rights. The job is then sent with the client's.
    node = request.app.node
    server_catalog = await node.jobs.catalog(node.driver)
    queue = await queue_of(server_catalog, new.task)
    if queue != access_point.full(DEFAULT_QUEUE):
        return queue, Routing.CHOSEN

    identity = request.identity
    may_send_anywhere = identity.everything or identity.mask(f"{access_point.namespace}://") & Action.SEND
    return queue, Routing.MOVABLE if may_send_anywhere else Routing.UNMOVABLE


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
)  # fmt: skip
