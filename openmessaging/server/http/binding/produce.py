"""Producing through the static binding: one message as headers and body, or CloudEvents."""

from __future__ import annotations

import itertools
import secrets
import time
from collections.abc import Sequence
from functools import lru_cache

import msgspec

from openmessaging.endpoint.spi import Driver
from openmessaging.model.batch import EXPIRES, PRODUCER_BITS, attributes_of, encode, encode_shared
from openmessaging.model.destination import DEFAULT_NAMESPACE, full_name
from openmessaging.model.errors import OMSRuntimeException, bad_argument, bad_format
from openmessaging.model.formats.cloud_event import from_cloudevent
from openmessaging.model.formats.cloud_event_http import (
    Mode,
    mode_of,
    read_batched_mode,
    read_binary_mode,
    read_structured_mode,
)
from openmessaging.model.formats.http_headers import from_headers, is_message_field
from openmessaging.model.headers import PROVIDER_FIELDS
from openmessaging.model.message import Message
from openmessaging.model.spi import OutgoingBatch, Unique
from openmessaging.runtime.aio.primitives import call, call_within
from openmessaging.runtime.aio.producing.atomic_send import send_whole
from openmessaging.runtime.aio.producing.idempotent import send_once
from openmessaging.runtime.packer import checked_record, checked_records, route_of
from openmessaging.runtime.result import SentOrigin
from openmessaging.runtime.timing import is_timed, timing_of
from openmessaging.server.http.api.messages import add_trace_context
from openmessaging.server.http.binding.fields import DESTINATION, text
from openmessaging.server.http.protocol.request import JSON, Request, Response

TIMEOUT = 30.0
"""Send timeout, seconds."""
MAX_EVENTS = 10_000
_BORN = ("bornTimestamp", "bornHost")
_IGNORED = PROVIDER_FIELDS - set(_BORN)
_RESULT_FIELDS = ("messageId", "storeTimestamp", "partition", "offset")
_MAX_BORN_MS = (1 << 48) - 1
"""The largest timestamp that fits in a message id."""
_PRODUCER = secrets.randbits(PRODUCER_BITS)
_sequence = itertools.count()


async def produce(request: Request) -> Response:
    """Store the request's messages and respond with their ids and positions."""
    mode = mode_of(request.headers.get("content-type", ""), "ce-specversion" in request.headers)
    if mode is None:
        body = await request.read_body(request.driver.max_body_bytes)
        message = from_headers(request.headers.items(), body, _IGNORED)
        if "x-oms-h-offset" in request.headers:
            await _drop_missing_partition(request.driver, message)
        await store(request, [message])
        return Response(200, result_headers(message))
    messages = await read_events(request, mode, text(request.headers, DESTINATION))
    await store(request, messages)
    if mode is Mode.BATCHED:
        return Response(
            200, [("content-type", JSON)], msgspec.json.encode([dict(result_headers(message)) for message in messages])
        )
    return Response(200, result_headers(messages[0]))


async def read_events(request: Request, mode: Mode, destination: str | None) -> list[Message]:
    """Convert the request's CloudEvents to messages. `destination` is the queue named by the request, if any.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`) naming what is wrong, `Code.MESSAGE_BODY_TOO_LARGE`.
    """
    body = await request.read_body()
    conflict = next((name for name in request.headers if is_message_field(name) and name != DESTINATION), None)
    if conflict is not None:
        raise bad_format(
            conflict, "it is not allowed with an event", next_step="Put it into the event, see cloudevents.md"
        )
    if mode is Mode.BATCHED:
        events = read_batched_mode(body)
        if len(events) > MAX_EVENTS:
            raise bad_argument(f"{len(events):,} events, the limit is {MAX_EVENTS:,}", field="body")
    elif mode is Mode.STRUCTURED:
        events = [read_structured_mode(body)]
    else:
        events = [read_binary_mode(request.headers.items(), body)]

    messages = [from_cloudevent(event, destination) for event in events]
    for message in messages:
        if message.offset is not None:
            await _drop_missing_partition(request.driver, message)

    return messages


async def _drop_missing_partition(driver: Driver, message: Message) -> None:
    """Let the target queue place a forwarded message, if it lacks the partition in which that was stored."""
    partition = message.get_header("partition")
    if not partition:
        return

    count: int = await call(driver.partition_count, full_name(message.destination, DEFAULT_NAMESPACE))
    if partition >= count:
        message.set_header("partition", None)


async def store(request: Request, messages: Sequence[Message]) -> None:
    """Store messages atomically and set their provider headers. Born headers are filled in where missing. A single
    message with an Idempotency-Key is deduplicated if its queue has a deduplication window.

    Raises what `Producer.send` raises.
    """
    key = request.headers.get("idempotency-key") if len(messages) == 1 else None
    if not messages:
        return
    try:
        await _store(request, messages, key)
    except OMSRuntimeException as failure:
        if key is None or failure.field != "key":
            raise
        await _store(request, messages, None)


async def _store(request: Request, messages: Sequence[Message], key: str | None) -> None:
    driver = request.driver
    add_trace_context(messages, request)
    for message in messages:
        message.destination = full_name(message.destination, DEFAULT_NAMESPACE)
    if not any(message.get_header(name) is not None for message in messages for name in _BORN):
        packer = request.app.clients.packer(request.client, driver)
        for message in messages:
            message.origin = None
        if key is not None:
            await send_once(driver, packer, messages[0], key, None, TIMEOUT)
            return
        await send_whole(driver, packer, messages, checked_records(messages, driver.max_body_bytes), TIMEOUT)
        return
    batches = [await _packed(driver, message, request.client or "localhost") for message in messages]
    if key is not None:
        batches[0].unique = Unique(key=key)
        placements = await call_within(TIMEOUT, driver.commit, batches, ())
    else:
        placements = await call_within(TIMEOUT, driver.send, batches)
    for message, placement in zip(messages, placements, strict=True):
        origin = message.origin
        assert isinstance(origin, SentOrigin)
        origin.placement = placement
        if placement.original is not None:
            origin.born_ms, origin.producer_id, origin.first_sequence = placement.original


async def _packed(driver: Driver, message: Message, client: str) -> OutgoingBatch:
    """Encode a message that has its own born headers as a batch."""
    born_ms = message.get_header("bornTimestamp") or time.time_ns() // 1_000_000
    if born_ms > _MAX_BORN_MS:
        raise bad_format("x-oms-h-borntimestamp", f"{born_ms} is more than {_MAX_BORN_MS}")
    host = message.get_header("bornHost") or client
    record = checked_record(message, driver.max_body_bytes)
    count: int = await call(driver.partition_count, message.destination)
    partition, _, priority = route_of(message, count)
    timing = timing_of([record], born_ms, driver.capabilities) if is_timed(record.headers) else None
    attributes = attributes_of([record])
    if timing is not None and timing.expires:
        attributes |= EXPIRES
    sequence = next(_sequence)
    batch = encode(
        [record],
        shared=_shared(host),
        born_ms=born_ms,
        producer_id=_PRODUCER,
        first_sequence=sequence,
        attributes=attributes,
    )
    message.origin = SentOrigin(message.destination, born_ms, host, _PRODUCER, sequence)
    return OutgoingBatch(message.destination, partition, batch, priority, timing)


@lru_cache(1000)
def _shared(host: str) -> bytes:
    return encode_shared({"bornHost": host})


def result_headers(message: Message) -> list[tuple[str, str]]:
    """Return the response headers for a stored message."""
    fields = {name: message.get_header(name) for name in _RESULT_FIELDS}
    return [
        ("x-oms-version", message.version),
        *((f"x-oms-h-{name.lower()}", str(value)) for name, value in fields.items() if value not in (None, -1)),
    ]
