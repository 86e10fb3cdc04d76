"""Endpoints for consumer groups: list, describe, create, update, pause, limit, seek, delete."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import UNSET, Meta, UnsetType

from openmessaging.endpoint.security.grants import Action
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.destination import check_name
from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import GroupInfo, SubscriptionSpec
from openmessaging.server.http.api.counts import CountsView, counts_view
from openmessaging.server.http.api.messages import BodyForm, MessageView, to_view
from openmessaging.server.http.api.names import InNamespace, queue_of, resources_of
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged

GROUP = "/v1/queues/{queue}/groups/{group}"


class GroupView(msgspec.Struct, rename="camel"):
    """A consumer group."""

    name: str
    """The group's name."""
    queue: str
    """The queue's full name."""
    lag: int
    """Messages that are not settled yet, those in flight included."""
    in_flight: int
    """Messages that consumers have received and not settled yet."""
    retrying: int
    """Messages that wait for their next attempt."""
    expired: int
    """Messages that expired before delivery."""
    oldest_timestamp: int | None
    """Store time of the oldest message not settled, in milliseconds since the epoch; null without lag."""
    floors: list[int]
    """Per partition, including priority partitions, the offset below which everything is settled."""
    dead_letter_queue: str
    """The full name of the queue that gets its dead letters."""
    config: GroupConfig
    """The group's settings."""
    paused: bool
    """Whether deliveries are stopped until it is resumed."""
    rate_limit: float | None
    """Messages per second that its consumers get together; null without a limit."""
    counts: CountsView | None = None
    """Where its messages are, and where they went. It is null on other messaging systems."""


class GroupList(msgspec.Struct):
    """Consumer groups."""

    groups: list[GroupView]
    """The groups that the client may see."""


class GroupChange(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    """Changes to a group's pause and rate limit. What is left out stays."""

    paused: bool | UnsetType = UNSET
    """True pauses it, and false resumes it."""
    rate_limit: float | str | UnsetType | None = UNSET
    """Messages per second, or a text such as `50/s`, `100/m` or `10/h`; null removes the limit."""


class SeekRequest(msgspec.Struct, forbid_unknown_fields=True):
    """New position of a group. Give one of the two."""

    to: str | None = None
    """The position: `earliest`, `latest`, `offset:<n>`, `ts:<ms>`, `key:<key>` (its first) or `last-key:<key>`."""
    offsets: dict[str, int] | None = None
    """The next offset to deliver, by partition number. Other partitions stay where they are."""


class PeekQuery(InNamespace, rename="camel"):
    """Options of a peek."""

    max_messages: Annotated[int, Meta(ge=1, le=1000)] = 10
    """The maximum number of messages to return."""
    body: BodyForm = "auto"


class MessageList(msgspec.Struct):
    """Messages."""

    messages: list[MessageView]
    """The messages. The list is empty if there are none."""


def view_of(info: GroupInfo) -> GroupView:
    """Convert a group to its API representation."""
    return GroupView(
        info.name, info.queue, info.lag, info.in_flight, info.retrying, info.expired, info.oldest_ms, info.floors,
        info.dead_letter_queue, info.config, info.paused, info.rate_limit, counts_view(info.counts),
    )  # fmt: skip


def group_of(request: Request) -> str:
    """The group in the path. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    return check_name(request.params["group"], "group")


async def list_all(request: Request) -> GroupList:
    """GET /v1/groups"""
    return GroupList([view_of(info) for info in await request.driver.list_groups()])


async def list_of_queue(request: Request) -> GroupList:
    """GET /v1/queues/{queue}/groups"""
    return GroupList([view_of(info) for info in await request.driver.list_groups(queue_of(request))])


async def describe(request: Request) -> GroupView:
    """GET …/groups/{group}"""
    return view_of(await request.driver.describe_group(queue_of(request), group_of(request)))


async def put(request: Request) -> GroupView:
    """PUT …/groups/{group}"""
    queue, group = queue_of(request), group_of(request)
    config: GroupConfig = request.input
    if config.broadcast:
        raise bad_argument(
            "a broadcast group ends with its consumer", next_step="Leave broadcast out", field="broadcast"
        )
    subscription = await request.driver.subscribe(SubscriptionSpec(queue, group, config, update=True))
    await subscription.close()
    request.app.clients.forget(queue, group)
    return view_of(await request.driver.describe_group(queue, group))


async def change(request: Request) -> GroupView:
    """PATCH …/groups/{group}"""
    queue, group = queue_of(request), group_of(request)
    wanted: GroupChange = request.input
    rate_limit = UNSET if wanted.rate_limit is UNSET else per_second(wanted.rate_limit)
    if wanted.paused is False and not request.identity.mask(resource := f"{queue}/{group}") & Action.MANAGE:
        # Refused before the limit is set, for which a lesser right is enough.
        request.app.node.security.require(request.identity, Action.MANAGE, resource, operation="pause_group")
    if wanted.paused is True:
        await request.driver.pause_group(queue, group, True)
    if rate_limit is not UNSET:
        await request.driver.limit_group(queue, group, rate_limit)
    if wanted.paused is False:  # last, so that the backlog meets the new limit
        await request.driver.pause_group(queue, group, False)
    return view_of(await request.driver.describe_group(queue, group))


async def delete(request: Request) -> None:
    """DELETE …/groups/{group}"""
    queue, group = queue_of(request), group_of(request)
    await request.driver.delete_group(queue, group)
    request.app.clients.forget(queue, group)


async def seek(request: Request) -> GroupView:
    """POST …/groups/{group}/seek"""
    queue, group = queue_of(request), group_of(request)
    wanted: SeekRequest = request.input
    if (wanted.to is None) == (wanted.offsets is None):
        raise bad_argument("one of to and offsets is required", next_step="Give one of them", field="to")
    await resources_of(request).seek_group(queue, group, wanted.to or _offsets(wanted.offsets or {}))
    return view_of(await request.driver.describe_group(queue, group))


async def peek(request: Request) -> MessageList:
    """GET …/groups/{group}/peek"""
    query: PeekQuery = request.query
    messages = await resources_of(request).peek(queue_of(request), group_of(request), query.max_messages)
    binary = request.binary
    return MessageList([to_view(message, query.body, binary=binary) for message in messages])


def _offsets(given: dict[str, int]) -> dict[int, int]:
    offsets: dict[int, int] = {}
    for partition, offset in given.items():
        if not (partition.isascii() and partition.isdigit()) or not 0 <= offset < 1 << 62:
            raise bad_argument(f"partition {partition!r:.40}, offset {offset}", field="offsets")
        offsets[int(partition)] = offset
    return offsets


ROUTES: list[Route] = tagged(
    "groups",
    Route(
        name="listAllGroups", method="GET", path="/v1/groups", handler=list_all, answer=GroupList,
        summary="List all groups",
    ),
    Route(
        name="listGroups", method="GET", path="/v1/queues/{queue}/groups", handler=list_of_queue, query=InNamespace,
        answer=GroupList, errors=(1404,),
        summary="List the groups of a queue",
    ),
    Route(
        name="getGroup", method="GET", path=GROUP, handler=describe, query=InNamespace, answer=GroupView,
        errors=(1404,),
        summary="Describe a group: lag, messages in flight, settings",
    ),
    Route(
        name="putGroup", method="PUT", path=GROUP, handler=put, query=InNamespace, input=GroupConfig, answer=GroupView,
        errors=(1404, 1405, 1416),
        summary="Create a group, or change its settings",
        description="`start` counts when the group is created. A missing queue is created if `auto_create` is on.",
    ),
    Route(
        name="updateGroup", method="PATCH", path=GROUP, handler=change, query=InNamespace, input=GroupChange,
        answer=GroupView, errors=(1404,),
        summary="Pause or resume a group, or limit its rate",
        description="Both hold for all its consumers and through restarts. Fetched messages are still handled.",
    ),
    Route(
        name="deleteGroup", method="DELETE", path=GROUP, handler=delete, query=InNamespace, status=204, errors=(1404,),
        summary="Delete a group",
    ),
    Route(
        name="seekGroup", method="POST", path=f"{GROUP}/seek", handler=seek, query=InNamespace, input=SeekRequest,
        answer=GroupView, errors=(1404,),
        summary="Move a group to another position",
    ),
    Route(
        name="peekMessages", method="GET", path=f"{GROUP}/peek", handler=peek, query=PeekQuery, answer=MessageList,
        errors=(1404,),
        summary="Show the next messages of a group without receiving them",
    ),
)  # fmt: skip
