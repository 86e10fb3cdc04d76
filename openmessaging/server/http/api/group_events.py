"""Streaming endpoints for consumer groups: WebSocket, which also carries settlements, and server-sent events."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING, Annotated, Literal

import msgspec
from msgspec import Meta

from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Delivery, Subscription
from openmessaging.runtime.aio.consuming.message import settle_deliveries
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.server.http.api.consumers import (
    ParsedReceipts,
    Receipts,
    Seconds,
    SettleResult,
    Step,
    release_leases,
    views_of,
)
from openmessaging.server.http.api.groups import GROUP, group_of
from openmessaging.server.http.api.messages import BodyForm, MessageView
from openmessaging.server.http.api.names import InNamespace, queue_of
from openmessaging.server.http.problem import Problem, problem_of
from openmessaging.server.http.protocol.bodies import UnknownField, decode
from openmessaging.server.http.protocol.request import JSON, Request, Response
from openmessaging.server.http.protocol.router import Route, SocketRoute, converted
from openmessaging.server.http.protocol.streams import EVENT_STREAM, KEEP_ALIVE, event, event_stream, run_duplex

if TYPE_CHECKING:
    from openmessaging.server.http.protocol.websocket import WebSocket


READ = 64
"""Messages per fetch."""
MAX_BYTES = 256 << 10
MAX_IN_FLIGHT = 1000
MAX_CLIENT_MESSAGE_BYTES = 1 << 20
"""Largest WebSocket message from a client."""


class GroupStreamQuery(InNamespace, rename="camel"):
    """Options of a group's stream."""

    body: BodyForm = "auto"
    max_in_flight: Annotated[int, Meta(ge=1, le=MAX_IN_FLIGHT)] = 100
    """WebSocket only: delivery pauses at this many unsettled messages."""


class Settle(msgspec.Struct, forbid_unknown_fields=True):
    """A settlement sent over a WebSocket."""

    do: Literal["ack", "nack", "reject", "release", "extend"]
    receipts: Receipts
    delay: Seconds | None = None
    """For `nack`: seconds until redelivery. Default: the group's back-off."""
    seconds: Annotated[float, Meta(gt=0)] = 30.0
    """For `extend`: seconds from now."""
    reason: Annotated[str, Meta(max_length=1000)] = ""


class Refused(msgspec.Struct):
    """An error sent over a WebSocket."""

    problem: Problem


async def group_events(request: Request) -> Response:
    """GET /v1/queues/{queue}/groups/{group}/events"""
    query: GroupStreamQuery = request.query
    subscription = await _subscription(request)
    return event_stream(_group_events(request, subscription, query.body))


async def _group_events(request: Request, subscription: Subscription, body: BodyForm) -> AsyncGenerator[bytes]:
    deliveries: list[Delivery] = []
    try:
        yield KEEP_ALIVE
        while not request.app.stopping:
            deliveries = await request.app.fetch(subscription, READ, MAX_BYTES, request.app.node.timing.keep_alive)
            views = await _views(subscription, deliveries, body)
            yield b"".join(event(msgspec.json.encode(view).decode()) for view in views) or KEEP_ALIVE
    except asyncio.CancelledError, GeneratorExit:
        release_leases(subscription, {delivery.lease_id for delivery in deliveries})
        raise


class SocketConsumer:
    """A WebSocket of a consumer: messages go out, settlements come in."""

    def __init__(self, request: Request, socket: WebSocket, subscription: Subscription) -> None:
        self._request = request
        self._socket = socket
        self._query: GroupStreamQuery = request.query
        self._queue = queue_of(request)
        self._subscription = subscription
        self._in_flight: dict[str, tuple[int, float]] = {}
        """Unsettled receipts with their lease id and deadline (loop time)."""
        self._has_credit = asyncio.Event()

    async def send(self) -> None:
        """Send messages while the client reads and settles them."""
        loop, app = asyncio.get_running_loop(), self._request.app
        while not app.stopping:
            await self._socket.ready()
            credit = self._query.max_in_flight - len(self._in_flight)
            if credit <= 0:
                await self._wait_for_credit(loop)
                continue
            deliveries = await app.fetch(self._subscription, min(credit, READ), MAX_BYTES, app.node.timing.keep_alive)
            views = await _views(self._subscription, deliveries, self._query.body)
            ends = {delivery.lease_id: delivery.deadline_ms for delivery in deliveries}
            now, now_ms = loop.time(), time.time() * 1000
            for view in views:
                if view.receipt is None:
                    continue
                lease = MessageReceipt.parse(view.receipt).lease_id
                self._in_flight[view.receipt] = lease, now + (ends[lease] - now_ms) / 1000
            if views:
                await self._socket.send(msgspec.json.encode({"messages": views}).decode())

    async def _wait_for_credit(self, loop: asyncio.AbstractEventLoop) -> None:
        self._has_credit.clear()
        first = min(end for _, end in self._in_flight.values())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(first - loop.time(), 0.0) + 0.01):
                await self._has_credit.wait()
        now = loop.time()
        self._in_flight = {receipt: held for receipt, held in self._in_flight.items() if held[1] > now}

    def take(self, text: str | bytes) -> None:
        """Apply a settlement and send the result."""
        try:
            command = decode(text.encode() if isinstance(text, str) else text, JSON, Settle)
            done: SettleResult | Refused = ParsedReceipts(command.receipts, self._queue).settle(
                self._subscription, _step(command)
            )
        except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
            step = cause.next_step if isinstance(cause, UnknownField) else ""
            done = Refused(problem_of(error(Code.BAD_REQUEST, f"message: {cause}", next_step=step, field="message")))
        except OMSRuntimeException as failure:
            done = Refused(problem_of(failure))
        else:
            self._settled(command)
        self._socket.send_nowait(msgspec.json.encode(done).decode())

    def _settled(self, command: Settle) -> None:
        for receipt in command.receipts:
            held = self._in_flight.get(receipt)
            if held is not None and command.do == "extend":
                self._in_flight[receipt] = held[0], asyncio.get_running_loop().time() + command.seconds
            elif held is not None:
                del self._in_flight[receipt]
                self._has_credit.set()

    def close(self) -> None:
        """Release unsettled messages after a disconnect, without counting the attempt."""
        release_leases(self._subscription, {lease for lease, _ in self._in_flight.values()})


async def consume(request: Request, socket: WebSocket) -> None:
    """/v1/queues/{queue}/groups/{group}/events by WebSocket"""
    request.query = converted(request.query_fields(), GroupStreamQuery)
    consumer = SocketConsumer(request, socket, await _subscription(request))
    with contextlib.closing(consumer):
        await run_duplex(socket, consumer.send(), consumer.take)


async def _views(subscription: Subscription, deliveries: Sequence[Delivery], body: BodyForm) -> list[MessageView]:
    """Messages with their receipts; those of qos 1 are settled first, and have none."""
    await settle_deliveries(subscription, deliveries)
    views = views_of(deliveries, body, binary=False)
    for view in views:
        if view.qos == 1:
            view.receipt = None
    return views


async def _subscription(request: Request) -> Subscription:
    return await request.app.clients.subscription(request.driver, queue_of(request), group_of(request), GroupConfig())


def _step(command: Settle) -> Step:
    match command.do:
        case "ack":
            return lambda sub, lease, offsets: sub.ack(lease, offsets)
        case "nack":
            return lambda sub, lease, offsets: sub.nack(lease, offsets, command.delay, command.reason)
        case "reject":
            return lambda sub, lease, offsets: sub.reject(lease, offsets, command.reason)
        case "release":
            return lambda sub, lease, offsets: sub.release(lease, offsets)
        case "extend":
            return lambda sub, lease, _: sub.extend(lease, command.seconds)


ROUTES: list[Route | SocketRoute] = [
    Route(
        name="streamGroupMessages", method="GET", path=f"{GROUP}/events", handler=group_events, query=GroupStreamQuery,
        tag="consuming", answer_media={EVENT_STREAM: str}, errors=(1404,),
        summary="Receive messages as server-sent events",
    ),
    SocketRoute(
        path=f"{GROUP}/events", handler=consume, summary="Receive and settle messages by WebSocket",
        max_message_bytes=MAX_CLIENT_MESSAGE_BYTES,
    ),
]  # fmt: skip
