"""Namespaces and queues: create, list, describe, update, delete, purge."""

from __future__ import annotations

import hashlib
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from msgspec import Meta

from openmessaging.broker.queue import check_config, check_namespace_config
from openmessaging.model.destination import check_namespace, full_name
from openmessaging.model.driver.settings import NATIVE_SETTINGS, NamespaceConfig, QueueConfig
from openmessaging.model.errors import Code
from openmessaging.model.spi import Backlog, NamespaceInfo, QueueInfo
from openmessaging.server.http.api.counts import CountsView, counts_view
from openmessaging.server.http.api.names import InNamespace, queue_of, resources_of
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response, respond
from openmessaging.server.http.protocol.router import Route, tagged

MAX_PARTITIONS = 1024


class NamespaceList(msgspec.Struct):
    """Names, sorted."""

    names: list[str]
    """The names of the namespaces."""


class NewNamespace(msgspec.Struct, forbid_unknown_fields=True):
    """A namespace to create."""

    name: str
    """The name of the namespace."""
    config: NamespaceConfig | None = None
    """Its limits, which only an admin of the server may set."""


class NewQueue(msgspec.Struct, forbid_unknown_fields=True):
    """A queue to create."""

    name: str
    """A full name, or a name in the query's namespace."""
    partitions: Annotated[int, Meta(ge=1, le=MAX_PARTITIONS)] = 1
    """The number of partitions."""
    config: QueueConfig | None = None
    """Settings; those left out have their defaults."""


class OffsetRange(msgspec.Struct, rename="camel"):
    """The offset range of a partition."""

    first: int
    """The offset of the oldest message that is kept."""
    next: int
    """The offset that the next message will get."""
    lane_of: int | None = None
    """For a priority partition, the partition that it belongs to."""
    priority: int | None = None
    """For a priority partition, the priority of its messages."""


class QueueView(msgspec.Struct, rename="camel"):
    """A queue."""

    name: str
    """The queue's full name, such as `default://orders`."""
    partitions: int
    """The number of partitions."""
    messages: int
    """Messages that can still be read, over all partitions."""
    delayed: int
    """Messages that are not due yet."""
    expired: int
    """Messages that expired before delivery."""
    groups: list[str]
    """The names of its consumer groups."""
    offsets: list[OffsetRange]
    """First and next offset of each partition, followed by the priority partitions."""
    config: dict[str, Any]
    """Its settings by name: those of `QueueConfig`, and any that are particular to its messaging system."""
    counts: CountsView | None = None
    """Where its messages are, and where they went. It is null on other messaging systems."""
    backlog: Backlog | None = None
    """The work that counts against its limits, or null if the messaging system does not report it."""


class PurgeResult(msgspec.Struct):
    """Result of a purge."""

    messages: int
    """The number of messages that were dropped."""


class QueueList(msgspec.Struct):
    """The queues of a namespace."""

    queues: list[QueueView]
    """The queues that the client may see."""


def view_of(info: QueueInfo) -> QueueView:
    """Convert a queue to its API representation."""
    offsets = [OffsetRange(first, following) for first, following in info.offsets]
    for place, (partition, priority) in enumerate(info.priority_partitions, info.partitions):
        offsets[place] = msgspec.structs.replace(offsets[place], lane_of=partition, priority=priority)
    return QueueView(
        info.name, info.partitions, info.messages, info.delayed, info.expired, info.groups, offsets, info.config,
        counts_view(info.counts), info.backlog,
    )  # fmt: skip


def etag(info: QueueInfo) -> str:
    """Compute the ETag of a queue's settings."""
    settings = msgspec.json.encode([info.name, info.partitions, info.config], order="sorted")
    return f'"{hashlib.sha256(settings).hexdigest()[:16]}"'


async def list_namespaces(request: Request) -> NamespaceList:
    """GET /v1/namespaces"""
    return NamespaceList(await request.driver.list_namespaces())


async def create_namespace(request: Request) -> Response:
    """POST /v1/namespaces"""
    name = check_namespace(request.input.name)
    limits = msgspec.structs.asdict(request.input.config or NamespaceConfig())
    await resources_of(request).create_namespace(name, **limits)
    return Response(201, [("location", f"/v1/namespaces/{quote(name)}")])


async def describe_namespace(request: Request) -> NamespaceInfo:
    """GET /v1/namespaces/{namespace}"""
    return await resources_of(request).describe_namespace(request.params["namespace"])


async def update_namespace(request: Request) -> NamespaceInfo:
    """PATCH /v1/namespaces/{namespace}"""
    check_namespace_config(request.input)
    await resources_of(request).update_namespace(request.params["namespace"], **request.input)
    return await describe_namespace(request)


async def delete_namespace(request: Request) -> None:
    """DELETE /v1/namespaces/{namespace}"""
    await request.driver.delete_namespace(check_namespace(request.params["namespace"]))


async def list_queues(request: Request) -> QueueList:
    """GET /v1/queues"""
    found = await resources_of(request).describe_queues(check_namespace(request.query.namespace))
    return QueueList([view_of(info) for info in found])


async def create_queue(request: Request) -> Response:
    """POST /v1/queues"""
    new: NewQueue = request.input
    name = full_name(new.name, request.query.namespace)
    config = {} if new.config is None else _given(new.config)
    await request.driver.create_queue(name, new.partitions, config)
    info = await request.driver.describe_queue(name)
    return respond(request, view_of(info), 201, [("etag", etag(info))])


async def describe_queue(request: Request) -> Response:
    """GET /v1/queues/{queue}"""
    info = await request.driver.describe_queue(queue_of(request))
    tag = etag(info)
    return respond(request, view_of(info), 200, [("etag", tag)])


async def update_queue(request: Request) -> Response:
    """PATCH /v1/queues/{queue}"""
    name = queue_of(request)
    _check_settings(request.input)

    wanted = request.headers.get("if-match")
    if wanted is not None and wanted.strip() != "*":
        tag = etag(await request.driver.describe_queue(name))
        if tag not in [each.strip() for each in wanted.split(",")]:
            step = f"Read it again: its ETag is {tag}"
            raise HttpError(
                412, Code.BAD_REQUEST, f"the settings of {name} have changed", next_step=step, field="if-match"
            )
    await request.driver.update_queue(name, request.input)
    info = await request.driver.describe_queue(name)
    return respond(request, view_of(info), 200, [("etag", etag(info))])


async def delete_queue(request: Request) -> None:
    """DELETE /v1/queues/{queue}"""
    name = queue_of(request)
    await request.driver.delete_queue(name)
    request.app.clients.forget(name)


async def purge_queue(request: Request) -> PurgeResult:
    """POST /v1/queues/{queue}/purge"""
    return PurgeResult(await request.driver.purge_queue(queue_of(request)))


def _check_settings(settings: dict[str, Any]) -> None:
    """Refuse unknown names and wrong values. Combinations, and one system's own settings, are left to the driver."""
    for name, value in settings.items():
        if name not in NATIVE_SETTINGS:
            check_config({name: value})


def _given(config: QueueConfig) -> dict[str, Any]:
    """Settings that are not the defaults."""
    return {
        name: value for name in config.__struct_fields__ if (value := getattr(config, name)) != getattr(_DEFAULTS, name)
    }


_DEFAULTS = QueueConfig()
_IF_MATCH = {"if-match": "Change it only if its ETag is still this one."}
_ETAG = {"etag": "Changes when the settings do."}

ROUTES: list[Route] = [
    *tagged(
        "namespaces",
        Route(
            name="listNamespaces", method="GET", path="/v1/namespaces", handler=list_namespaces, answer=NamespaceList,
            summary="List namespaces",
        ),
        Route(
            name="createNamespace", method="POST", path="/v1/namespaces", handler=create_namespace, input=NewNamespace,
            status=201, errors=(1407,), answer_headers={"location": "The namespace's URL."},
            summary="Create a namespace",
        ),
        Route(
            name="getNamespace", method="GET", path="/v1/namespaces/{namespace}", handler=describe_namespace,
            answer=NamespaceInfo, errors=(1405,),
            summary="Describe a namespace",
        ),
        Route(
            name="updateNamespace", method="PATCH", path="/v1/namespaces/{namespace}", handler=update_namespace,
            input=NamespaceConfig, input_as_dict=True, answer=NamespaceInfo, errors=(1405,),
            summary="Change the limits of a namespace",
            description="Only an admin of the server may. Limits that are left out stay, and null removes one.",
        ),
        Route(
            name="deleteNamespace", method="DELETE", path="/v1/namespaces/{namespace}", handler=delete_namespace,
            status=204, errors=(1405,),
            summary="Delete a namespace without queues",
        ),
    ),
    *tagged(
        "queues",
        Route(
            name="listQueues", method="GET", path="/v1/queues", handler=list_queues, query=InNamespace,
            answer=QueueList, errors=(1405,),
            summary="List the queues of a namespace",
        ),
        Route(
            name="createQueue", method="POST", path="/v1/queues", handler=create_queue, query=InNamespace,
            input=NewQueue, answer=QueueView, status=201, errors=(1405, 1406), answer_headers=_ETAG,
            summary="Create a queue",
        ),
        Route(
            name="getQueue", method="GET", path="/v1/queues/{queue}", handler=describe_queue, query=InNamespace,
            answer=QueueView, errors=(1404,), answer_headers=_ETAG,
            summary="Describe a queue",
        ),
        Route(
            name="updateQueue", method="PATCH", path="/v1/queues/{queue}", handler=update_queue, query=InNamespace,
            input=QueueConfig, input_as_dict=True, answer=QueueView, errors=(1404, 412), request_headers=_IF_MATCH,
            answer_headers=_ETAG,
            summary="Change settings of a queue",
            description="Settings that are left out stay as they are, whatever their defaults. Null removes a setting "
            "that a queue can be without, such as `retention_age`.",
        ),
        Route(
            name="deleteQueue", method="DELETE", path="/v1/queues/{queue}", handler=delete_queue, query=InNamespace,
            status=204, errors=(1404,),
            summary="Delete a queue with its messages and groups",
        ),
        Route(
            name="purgeQueue", method="POST", path="/v1/queues/{queue}/purge", handler=purge_queue, query=InNamespace,
            answer=PurgeResult, errors=(1404,),
            summary="Drop all messages of a queue",
        ),
    ),
]  # fmt: skip
