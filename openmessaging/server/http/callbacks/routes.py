"""Endpoints for callbacks. Each consumer group may have one."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Literal

import msgspec

from openmessaging.endpoint.security import Action
from openmessaging.model.errors import unsupported
from openmessaging.server.http.api.groups import GROUP, group_of
from openmessaging.server.http.api.names import InNamespace, queue_of
from openmessaging.server.http.callbacks.registry import CallbackFailure, Registration
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged

if TYPE_CHECKING:
    from openmessaging.server.http.callbacks.delivery import Callback
    from openmessaging.server.http.callbacks.manager import Callbacks

CALLBACK = f"{GROUP}/callback"


class NewCallback(msgspec.Struct, forbid_unknown_fields=True):
    """The settings of a new callback."""

    url: str
    """The URL to post messages to. It must pass the handshake in spec/http-binding.md."""
    acknowledged: bool = True
    """Whether a response of 2xx settles a message. Otherwise it is settled before it is posted."""
    form: Literal["fields", "binary", "structured"] = "fields"
    """How messages are posted: with the `fields` of the standard's binding, or in a mode of CloudEvents."""


class CallbackView(msgspec.Struct, rename="camel"):
    """A callback with its delivery statistics since the server started."""

    queue: str
    """The queue's full name."""
    group: str
    """The name of the consumer group."""
    url: str
    """The URL to which messages are posted."""
    acknowledged: bool
    """Whether a response of 2xx settles a message. Otherwise it is settled before it is posted."""
    form: str
    """How messages are posted: with the `fields` of the standard's binding, or in a mode of CloudEvents."""
    user: str
    """The user whose permissions apply."""
    paused: bool
    """Whether it is paused until someone resumes it."""
    posted: int
    """The number of posts that succeeded."""
    failed: int
    """The number of posts that failed."""
    failing: int
    """The number of failures since the last success."""
    next_timestamp: int | None
    """Time of the next retry, in milliseconds since the epoch."""
    failures: list[CallbackFailure]
    """The last ten failures, the newest first."""


class CallbackList(msgspec.Struct):
    """Callbacks, by queue and group."""

    callbacks: list[CallbackView]
    """One entry for each group that has a callback."""


class CallbackChange(msgspec.Struct, forbid_unknown_fields=True):
    """Changes to a callback."""

    paused: bool
    """True pauses it, and false resumes it."""


def callbacks_in(request: Request) -> Callbacks:
    """Return the server's callbacks. Raises OMSUnsupportException if they are disabled."""
    if request.app.callbacks is None:
        raise unsupported("callbacks", next_step="Have the operator set hosts and keys in [callbacks]")
    return request.app.callbacks


def view_of(callback: Callback) -> CallbackView:
    """Convert a callback to its API representation."""
    wanted, history, waits = callback.registration, callback.history, callback.waits
    following = int((time.time() + waits) * 1000) if waits else None
    return CallbackView(
        wanted.queue, wanted.group, wanted.url, wanted.acknowledged, wanted.form, wanted.user, wanted.paused,
        history.good, history.bad, history.consecutive_failures, following, list(reversed(history.failures)),
    )  # fmt: skip


async def list_all(request: Request) -> CallbackList:
    """GET /v1/callbacks"""
    callbacks = request.app.callbacks
    seen = [view_of(each) for each in callbacks.running] if callbacks else []
    mask = request.identity.mask
    seen = [each for each in seen if mask(f"{each.queue}/{each.group}") & Action.RECEIVE]
    return CallbackList(sorted(seen, key=lambda each: (each.queue, each.group)))


async def describe(request: Request) -> CallbackView:
    """GET …/callback"""
    return view_of(callbacks_in(request).find(*_authorized_group(request)))


async def put(request: Request) -> CallbackView:
    """PUT …/callback"""
    queue, group = _authorized_group(request)
    new: NewCallback = request.input
    callbacks = callbacks_in(request)
    user = request.identity.name
    await callbacks.register(Registration(queue, group, new.url, new.acknowledged, new.form, user))
    return view_of(callbacks.find(queue, group))


async def change(request: Request) -> CallbackView:
    """PATCH …/callback"""
    queue, group = _authorized_group(request)
    callbacks = callbacks_in(request)
    await callbacks.pause(queue, group, request.input.paused)
    return view_of(callbacks.find(queue, group))


async def delete(request: Request) -> None:
    """DELETE …/callback"""
    queue, group = _authorized_group(request)
    callbacks = callbacks_in(request)
    callbacks.find(queue, group)
    await callbacks.stop(queue, group)


def _authorized_group(request: Request) -> tuple[str, str]:
    """Return the path's queue and group. Requires the permission to receive, because a callback URL may contain a
    secret.

    Raises OMSSecurityException (`Code.FORBIDDEN`).
    """
    queue, group = queue_of(request), group_of(request)
    security = request.app.node.security
    security.require(request.identity, Action.RECEIVE, f"{queue}/{group}", operation="callback")
    return queue, group


ROUTES: list[Route] = tagged(
    "callbacks",
    Route(
        name="listCallbacks", method="GET", path="/v1/callbacks", handler=list_all, answer=CallbackList,
        summary="List callbacks of groups that the client may receive from",
    ),
    Route(
        name="getCallback", method="GET", path=CALLBACK, handler=describe, query=InNamespace, answer=CallbackView,
        errors=(1400, 1403, 1404),
        summary="Describe the callback of a group, with its last failures",
    ),
    Route(
        name="putCallback", method="PUT", path=CALLBACK, handler=put, query=InNamespace, input=NewCallback,
        answer=CallbackView, errors=(1400, 1403, 1404, 1415),
        summary="Post the messages of a group to a URL (callback)",
        description="The response comes when the URL has answered a test request. An existing callback is "
        "replaced, a missing group is created.",
    ),
    Route(
        name="updateCallback", method="PATCH", path=CALLBACK, handler=change, query=InNamespace, input=CallbackChange,
        answer=CallbackView, errors=(1400, 1403, 1404),
        summary="Pause or resume a callback",
        description="Messages wait in the group meanwhile.",
    ),
    Route(
        name="deleteCallback", method="DELETE", path=CALLBACK, handler=delete, query=InNamespace, status=204,
        errors=(1400, 1403, 1404),
        summary="Stop a callback; its group stays",
    ),
)  # fmt: skip
