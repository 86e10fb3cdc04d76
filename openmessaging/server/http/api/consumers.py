"""Endpoints to receive messages under a lease and settle them by receipt, from any connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, bad_argument, bad_receipt
from openmessaging.model.formats.cloud_event_http import BATCHED_TYPE, STRUCTURED_TYPE, Mode
from openmessaging.model.spi import Delivery, Subscription
from openmessaging.runtime.aio.consuming.message import settle_deliveries
from openmessaging.runtime.lease import DeliveryOrigin, MessageReceipt
from openmessaging.server.http.api.groups import GROUP, MessageList, group_of
from openmessaging.server.http.api.messages import (
    PAGE_BYTES,
    BodyForm,
    MessageView,
    show_body,
    show_headers,
    to_properties,
)
from openmessaging.server.http.api.names import InNamespace, queue_of
from openmessaging.server.http.binding.form import events_of, form_of
from openmessaging.server.http.problem import Problem, problem_of
from openmessaging.server.http.protocol.request import JSON, Request, Response, respond
from openmessaging.server.http.protocol.router import Route, tagged

MAX_RECEIVED = 1000
MAX_SECONDS = 365 * 86_400.0
Seconds = Annotated[float, Meta(ge=0, le=MAX_SECONDS)]
Durable = Annotated[bool, Meta(description="Respond only once it is on disk. Otherwise the next sync stores it.")]
Receipts = Annotated[
    list[str], Meta(min_length=1, max_length=1000, description="The `receipt` of each received message.")
]


class ReceiveRequest(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """Options of a receive."""

    max_messages: Annotated[int, Meta(ge=1, le=MAX_RECEIVED)] = 1
    """The maximum number of messages to return."""
    max_bytes: Annotated[int, Meta(ge=1, le=PAGE_BYTES)] = 1 << 20
    """The approximate size limit of the response in bytes. One message always fits."""
    wait: Annotated[float, Meta(ge=0, le=60)] = 0.0
    """Seconds to wait for the first message."""
    invisible_time: Annotated[float, Meta(gt=0, le=MAX_SECONDS)] | None = None
    """Seconds for which the messages are hidden from other consumers. By default the group's setting applies."""
    body: BodyForm = "auto"
    group: GroupConfig | None = None
    """Settings of the group, used if this request creates it."""


class AckRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Messages to acknowledge."""

    receipts: Receipts
    durable: Durable = False


class NackRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Messages that failed."""

    receipts: Receipts
    delay: Seconds | None = None
    """Seconds until the messages are delivered again. By default the group's back-off applies."""
    reason: Annotated[str, Meta(max_length=1000)] = ""
    """What went wrong. It is recorded if a message becomes a dead letter."""
    durable: Durable = False


class RejectRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Messages that can never be handled."""

    receipts: Receipts
    reason: Annotated[str, Meta(max_length=1000)] = ""
    """What went wrong. It is recorded if a message becomes a dead letter."""
    durable: Durable = False


class ReleaseRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Messages that were not handled."""

    receipts: Receipts
    durable: Durable = False


class ExtendRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Messages whose lease is extended."""

    receipts: Receipts
    seconds: Annotated[float, Meta(gt=0, le=MAX_SECONDS)]
    """The new length of the lease, in seconds from now."""


class SettleFailure(msgspec.Struct):
    """A receipt that could not be used, and why."""

    receipt: str
    """The receipt, as the request gave it."""
    problem: Problem
    """Why it was not accepted, such as an expired lease."""


class SettleResult(msgspec.Struct):
    """Result per receipt. The request fails if none could be used."""

    settled: int
    """The number of receipts that were accepted."""
    failures: list[SettleFailure]
    """The receipts that were not accepted."""


Step = Callable[[Subscription, int, Sequence[int]], object]


async def receive(request: Request) -> Response:
    """POST …/groups/{group}/receive"""
    options: ReceiveRequest = request.input or ReceiveRequest()
    queue, group, app = queue_of(request), group_of(request), request.app
    mode = form_of(request.headers, plain_type=JSON)
    if mode not in (None, Mode.BATCHED) and options.max_messages != 1:
        raise bad_argument(
            "this content mode can return only one event", next_step=f"Accept {BATCHED_TYPE}", field="maxMessages"
        )
    wait = min(options.wait, app.limits.max_wait)
    for again in (True, False):
        subscription = await app.clients.subscription(request.driver, queue, group, options.group or GroupConfig())
        try:
            deliveries = await app.fetch(subscription, options.max_messages, options.max_bytes, wait)
            break
        except OMSDestinationException:  # the cached subscription's group was deleted
            app.clients.forget(queue, group)
            if not again:
                raise
    release = partial(release_leases, subscription, {delivery.lease_id for delivery in deliveries})
    try:
        if options.invisible_time is not None:
            for lease_id in {delivery.lease_id for delivery in deliveries}:
                subscription.extend(lease_id, options.invisible_time)
        await settle_deliveries(subscription, deliveries)
        if mode is None:
            response = respond(request, MessageList(views_of(deliveries, options.body, binary=request.binary)))
        else:
            response = events_of(subscription, deliveries, mode)
    except BaseException:
        release()
        raise
    response.undelivered = release
    return response


def views_of(deliveries: Sequence[Delivery], form: BodyForm, *, binary: bool) -> list[MessageView]:
    """Messages with their receipts. Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) for damaged bytes."""
    views: list[MessageView] = []
    origin: DeliveryOrigin | None = None
    for delivery in deliveries:
        origin = DeliveryOrigin(delivery, origin)
        queue, partition = delivery.destination, delivery.partition
        base, stored = delivery.base_offset, delivery.store_ms
        host, attempt, lease_id = origin.header("bornHost", delivery.first), delivery.attempt, delivery.lease_id
        for place, record in enumerate(origin.members, delivery.first):
            message_id = origin.header("messageId", place)
            offset = base + place
            receipt = MessageReceipt(message_id, queue, partition, offset, attempt, lease_id)
            view = MessageView(
                message_id, queue, partition, offset, origin.header("bornTimestamp", place), stored, host,
                message_key=record.message_key, delivery_count=attempt, receipt=str(receipt),
            )  # fmt: skip
            if record.properties:
                view.properties = to_properties(record.properties, binary=binary)
            if record.headers:
                show_headers(view, record.headers)
            show_body(view, record.data, form)
            views.append(view)
    return views


async def ack(request: Request) -> SettleResult:
    """POST …/groups/{group}/ack"""
    options: AckRequest = request.input
    return await _settle(request, options, lambda sub, lease, offsets: sub.ack(lease, offsets))


async def nack(request: Request) -> SettleResult:
    """POST …/groups/{group}/nack"""
    options: NackRequest = request.input
    return await _settle(
        request, options, lambda sub, lease, offsets: sub.nack(lease, offsets, options.delay, options.reason)
    )


async def reject(request: Request) -> SettleResult:
    """POST …/groups/{group}/reject"""
    options: RejectRequest = request.input
    return await _settle(request, options, lambda sub, lease, offsets: sub.reject(lease, offsets, options.reason))


async def release(request: Request) -> SettleResult:
    """POST …/groups/{group}/release"""
    return await _settle(request, request.input, lambda sub, lease, offsets: sub.release(lease, offsets))


async def extend(request: Request) -> SettleResult:
    """POST …/groups/{group}/extend"""
    options: ExtendRequest = request.input
    return await _settle(request, options, lambda sub, lease, _: sub.extend(lease, options.seconds))


async def _settle(
    request: Request, options: AckRequest | NackRequest | RejectRequest | ReleaseRequest | ExtendRequest, step: Step
) -> SettleResult:
    read = ParsedReceipts(options.receipts, queue_of(request))
    subscription = None
    if read.leases:
        subscription = await request.app.clients.subscription(request.driver, read.queue, group_of(request), None)
    try:
        settled = read.settle(subscription, step)
    except OMSDestinationException:  # the cached subscription's group was deleted
        request.app.clients.forget(read.queue, group_of(request))
        raise
    if subscription is not None and getattr(options, "durable", False):
        await subscription.flush()
    return settled


class ParsedReceipts:
    """Parsed receipts of one queue, grouped by lease."""

    def __init__(self, receipts: Sequence[str], queue: str) -> None:
        self.queue = queue
        self.leases: dict[int, dict[int, str]] = {}
        self._failures: list[tuple[str, OMSRuntimeException]] = []
        for text in dict.fromkeys(receipts):
            try:
                receipt = receipt_of(text, queue)
            except OMSRuntimeException as failure:
                self._failures.append((text, failure))
            else:
                self.leases.setdefault(receipt.lease_id, {})[receipt.offset] = text

    def settle(self, subscription: Subscription | None, step: Step) -> SettleResult:
        """Settle each lease, retrying its receipts singly on failure. Raises the first error if all fail."""
        settled = 0
        failures = self._failures
        if subscription is not None:
            for lease_id, offsets in self.leases.items():
                failed = _settle_lease(subscription, lease_id, offsets, step)
                settled += len(offsets) - len(failed)
                failures = failures + failed
        if not settled:
            raise failures[0][1]
        return SettleResult(settled, [SettleFailure(text, problem_of(failure)) for text, failure in failures])


def _settle_lease(
    subscription: Subscription, lease_id: int, offsets: dict[int, str], step: Step
) -> list[tuple[str, OMSRuntimeException]]:
    try:
        step(subscription, lease_id, sorted(offsets))
    except OMSRuntimeException as failure:
        if len(offsets) == 1:
            return [(text, failure) for text in offsets.values()]
        return [
            each
            for offset, text in offsets.items()
            for each in _settle_lease(subscription, lease_id, {offset: text}, step)
        ]
    return []


def receipt_of(text: str, queue: str) -> MessageReceipt:
    """Parse a receipt.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it is invalid or not for `queue` (full name).
    """
    receipt = MessageReceipt.parse(text)
    if receipt.queue != queue:
        raise bad_receipt(f"the receipt belongs to {receipt.queue!r:.300}", next_step="Use it with that queue")
    if not 0 <= receipt.offset < 1 << 62 or not 0 <= receipt.lease_id < 1 << 62:
        raise bad_receipt("the receipt is out of range", next_step="")
    return receipt


def release_leases(subscription: Subscription, leases: set[int]) -> None:
    """Release the leases of undelivered messages."""
    for lease_id in leases:
        try:
            subscription.release(lease_id, None)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.BAD_PARAMETER, Code.SERVICE_NOT_AVAILABLE):
                raise


_SETTLING = "Receipts work from any connection. Those that cannot be used are listed in the response."

ROUTES: list[Route] = tagged(
    "consuming",
    Route(
        name="receiveMessages", method="POST", path=f"{GROUP}/receive", handler=receive, query=InNamespace,
        input=ReceiveRequest, input_required=False, answer=MessageList, errors=(1404, 1405, 1416),
        answer_media={STRUCTURED_TYPE: dict[str, Any], BATCHED_TYPE: list[dict[str, Any]]},
        summary="Receive messages, waiting for the first",
        description="A missing group is created. Messages that are not acknowledged within the lease are delivered "
        "again. To get CloudEvents instead, put `application/cloudevents+json` or "
        "`application/cloudevents-batch+json` first in the Accept header.",
    ),
    Route(
        name="ackMessages", method="POST", path=f"{GROUP}/ack", handler=ack, query=InNamespace, input=AckRequest,
        answer=SettleResult, errors=(1404,),
        summary="Acknowledge messages",
        description=_SETTLING,
    ),
    Route(
        name="nackMessages", method="POST", path=f"{GROUP}/nack", handler=nack, query=InNamespace, input=NackRequest,
        answer=SettleResult, errors=(1404,),
        summary="Nack messages: they are redelivered or dead-lettered",
        description=_SETTLING,
    ),
    Route(
        name="rejectMessages", method="POST", path=f"{GROUP}/reject", handler=reject, query=InNamespace,
        input=RejectRequest, answer=SettleResult, errors=(1404,),
        summary="Move messages to the dead-letter queue",
        description=_SETTLING,
    ),
    Route(
        name="releaseMessages", method="POST", path=f"{GROUP}/release", handler=release, query=InNamespace,
        input=ReleaseRequest, answer=SettleResult, errors=(1404,),
        summary="Release unhandled messages: the delivery does not count",
        description=_SETTLING,
    ),
    Route(
        name="extendLeases", method="POST", path=f"{GROUP}/extend", handler=extend, query=InNamespace,
        input=ExtendRequest, answer=SettleResult, errors=(1404,),
        summary="Extend the lease of messages",
        description=_SETTLING,
    ),
)  # fmt: skip
