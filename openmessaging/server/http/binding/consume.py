"""Consuming through the static binding: pull (at most one message), push (a stream), and settlement."""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
from collections.abc import AsyncGenerator, Sequence

from openmessaging.model.batch import is_at_most_once
from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import OMSRuntimeException, bad_format
from openmessaging.model.formats.cloud_event_http import Mode
from openmessaging.model.headers import shown
from openmessaging.model.spi import Delivery, Subscription
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, received, settle_first
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.server.http.app import Application
from openmessaging.server.http.binding import fields
from openmessaging.server.http.binding.form import (
    MULTIPART,
    MULTIPART_END,
    event_part,
    form_of,
    media_types,
    multipart_begin,
    multipart_part,
    part_of,
)
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.streams import EVENT_STREAM, KEEP_ALIVE, event

MAX_BYTES = 256 << 10
"""Bytes per fetch of a push stream."""
MAX_MESSAGES = 64
NEVER_CACHED = ("cache-control", "no-store")


async def consume(request: Request) -> Response:
    """Respond with one message, or with a stream if the client accepts one."""
    headers = request.headers
    acknowledged = fields.flag(headers, fields.ACK)
    wait = fields.seconds(headers, fields.WAIT)
    subscription = await subscription_of(request)
    kind = next((kind for kind in media_types(headers) if kind in (EVENT_STREAM, MULTIPART)), None)
    if kind is not None:
        return await _push(request, subscription, kind, acknowledged, wait)
    deliveries = await poll(request.app, subscription, 1, wait or 0.0)
    if not deliveries:
        return Response(204, [NEVER_CACHED])
    messages = await to_messages(subscription, deliveries, acknowledged)
    if not messages:
        return Response(204, [NEVER_CACHED])
    part, body = part_of(messages[0], form_of(headers), receipt_of(messages[0], acknowledged))
    release = (lambda: release_deliveries(subscription, deliveries)) if acknowledged else None
    return Response(200, [NEVER_CACHED, *part], body, release)


async def settle(request: Request) -> Response:
    """Ack, nack, reject or extend by receipt. Responds once that is durable."""
    headers = request.headers
    group = fields.group(headers)
    receipt = MessageReceipt.parse(fields.text(headers, fields.RECEIPT) or "")
    verb = (fields.text(headers, fields.SETTLE) or "ack").lower()
    delay = fields.seconds(headers, fields.DELAY)
    reason = fields.text(headers, fields.REASON) or ""
    subscription = await request.app.clients.subscription(request.driver, receipt.queue, group, None)
    lease, offsets = receipt.lease_id, (receipt.offset,)
    match verb:
        case "ack":
            subscription.ack(lease, offsets)
        case "nack":
            subscription.nack(lease, offsets, delay, reason)
        case "reject":
            subscription.reject(lease, offsets, reason)
        case "extend":
            if delay is None:
                raise bad_format(fields.DELAY, "it is required", next_step="Give the new duration of the lease")
            subscription.extend(lease, delay)
        case _:
            raise bad_format(fields.SETTLE, f"must be ack, nack, reject or extend, not {shown(verb)}")
    await subscription.flush()
    return Response(200, [NEVER_CACHED])


async def subscription_of(request: Request) -> Subscription:
    """Subscribe to the group named in a request, creating it if necessary."""
    queue, group = fields.source(request.headers), fields.group(request.headers)
    return await request.app.clients.subscription(request.driver, queue, group, GroupConfig())


async def poll(app: Application, subscription: Subscription, limit: int, wait: float) -> list[Delivery]:
    """Long-poll for deliveries. Returns none after `wait` seconds (at most `http.max_wait`) or at shutdown."""
    return await app.fetch(subscription, limit, MAX_BYTES, min(wait, app.limits.max_wait))


async def to_messages(
    subscription: Subscription, deliveries: Sequence[Delivery], acknowledged: bool
) -> list[ReceivedMessage]:
    """Decode deliveries into messages. Auto-acknowledged and qos 1 messages are settled first: under at-most-once
    delivery a crash may lose them but must not repeat them."""
    messages = received(subscription, deliveries)
    if acknowledged:
        return await settle_first(messages)
    for lease_id in {delivery.lease_id for delivery in deliveries}:
        subscription.ack(lease_id, None)
    await subscription.flush()
    return messages


def receipt_of(message: ReceivedMessage, acknowledged: bool) -> str | None:
    """Return a message's receipt, or None if it is already settled."""
    return str(message.receipt) if acknowledged and not is_at_most_once(message.record) else None


def release_deliveries(subscription: Subscription, deliveries: Sequence[Delivery]) -> None:
    """Release undelivered messages without counting the attempt."""
    for lease in {delivery.lease_id for delivery in deliveries}:
        with contextlib.suppress(OMSRuntimeException):
            subscription.release(lease, None)


async def _push(
    request: Request, subscription: Subscription, kind: str, acknowledged: bool, wait: float | None
) -> Response:
    first: list[Delivery] = []
    if wait is not None:
        first = await poll(request.app, subscription, MAX_MESSAGES, wait)
        if not first:
            return Response(204, [NEVER_CACHED])
    boundary = secrets.token_hex(16)
    framing = _Framing(kind, boundary, form_of(request.headers))
    pieces = _stream(request, subscription, framing, first, acknowledged, wait)
    content = EVENT_STREAM if kind == EVENT_STREAM else f"{MULTIPART}; boundary={boundary}"
    release = (lambda: release_deliveries(subscription, first)) if acknowledged else None
    return Response(200, [NEVER_CACHED, ("content-type", content), ("x-accel-buffering", "no")], pieces, release)


class _Framing:
    """The framing of a push stream: multipart or server-sent events."""

    def __init__(self, kind: str, boundary: str, mode: Mode | None) -> None:
        self.events = kind == EVENT_STREAM
        self.begin = b":\n\n" if self.events else multipart_begin(boundary)
        self.keep_alive = KEEP_ALIVE if self.events else b""
        self.end = b"" if self.events else MULTIPART_END
        self._boundary = boundary
        self._mode = mode

    def encode(self, message: ReceivedMessage, acknowledged: bool) -> bytes:
        """Encode one message."""
        receipt = receipt_of(message, acknowledged)
        if not self.events:
            return multipart_part(self._boundary, part_of(message, self._mode, receipt))
        if self._mode is None:
            return event_part(part_of(message, None, receipt))
        return event(part_of(message, Mode.STRUCTURED, receipt)[1].decode())


async def _stream(
    request: Request,
    subscription: Subscription,
    framing: _Framing,
    deliveries: list[Delivery],
    acknowledged: bool,
    wait: float | None,
) -> AsyncGenerator[bytes]:
    """Stream messages, fetching more only after the connection has taken the previous ones."""
    left = limit = math.inf if wait is None else wait
    try:
        yield framing.begin
        while not request.app.stopping:
            if deliveries:
                messages = await to_messages(subscription, deliveries, acknowledged)
                yield b"".join(framing.encode(message, acknowledged) for message in messages)
                left = limit
            deliveries = await poll(
                request.app, subscription, MAX_MESSAGES, min(request.app.node.timing.keep_alive, left)
            )
            left -= request.app.node.timing.keep_alive
            if not deliveries:
                if left <= 0:
                    break
                yield framing.keep_alive
        yield framing.end
    except asyncio.CancelledError, GeneratorExit:
        if acknowledged:
            release_deliveries(subscription, deliveries)
        raise
