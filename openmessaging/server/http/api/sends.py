"""The send endpoint: single messages, lists, raw bodies and encoded batches."""

from __future__ import annotations

import re
from itertools import repeat
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.endpoint.native.batches import validate_batch
from openmessaging.model.batch import make_id
from openmessaging.model.errors import Code, OMSMessageFormatException, bad_argument, bad_format, error
from openmessaging.model.formats.cloud_event_http import BATCHED_TYPE, STRUCTURED_TYPE, Mode, mode_of
from openmessaging.model.message import Message, Record, body_too_large
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.runtime.aio.producing.atomic_send import send_whole
from openmessaging.runtime.aio.producing.idempotent import send_once
from openmessaging.runtime.packer import checked_records
from openmessaging.runtime.result import SendResult, SendResults, SentOrigin
from openmessaging.server.http.api.messages import MAX_MESSAGES, NewMessage, add_trace_context, to_message, to_messages
from openmessaging.server.http.api.names import InNamespace, queue_of
from openmessaging.server.http.binding.produce import read_events
from openmessaging.server.http.protocol.bodies import UnknownField, decode
from openmessaging.server.http.protocol.request import JSON, MSGPACK, Request
from openmessaging.server.http.protocol.router import Route, tagged

BATCH = "application/vnd.openmessaging.batch"
"""A batch as it is stored; see spec/batch.md."""
RECORDS = "application/vnd.openmessaging.records+msgpack"
"""Messages as the records of a batch, in MessagePack: [[data, messageKey, properties, headers], …]."""
MAX_SEND_BYTES = 8 << 20
_FIELD_PATH = re.compile(r"`\$\.(?:messages\[(?:\d+|\.\.\.)\]\.)?([\w.]+)")
"""Finds the field's name in a msgspec error."""
_LIST = re.compile(rb"[^a-z]{0,256}messages")
"""The start of a JSON or MessagePack document whose first field is `messages`."""
_WRAP_JSON = 'To send JSON of your own, wrap it as {"json": …}, or give another content type. '
_MESSAGE_HEADERS = frozenset(("idempotency-key", "traceparent"))
"""Request headers that affect the messages."""
TIMEOUT = 30.0
"""Seconds that a send may take."""


class SendQuery(InNamespace):
    """The target of a send."""

    key: str | None = None
    """The message key of a raw body. A message in JSON has `messageKey` instead."""
    partition: Annotated[int, Meta(ge=0)] | None = None
    """The partition for a raw body or an encoded batch. A message in JSON has its own `partition` instead."""


class NewMessages(msgspec.Struct, forbid_unknown_fields=True):
    """Messages that are stored atomically."""

    messages: Annotated[list[NewMessage], Meta(min_length=1, max_length=MAX_MESSAGES)]
    """The messages to send, in order."""


class CloudEventView(msgspec.Struct):
    """An event in the JSON format of CloudEvents. Further members are its extension attributes."""

    specversion: str
    """The version of CloudEvents, `1.0`."""
    id: str
    """The sender's id for the event, unique within its source."""
    source: str
    """A URI reference for where the event happened."""
    type: str
    """The kind of event, such as `com.example.order.placed`."""
    subject: str | None = None
    """What the event is about, within its source."""
    time: str | None = None
    """When it happened, in the format of RFC 3339."""
    datacontenttype: str | None = None
    """The media type of its data."""
    dataschema: str | None = None
    """The URI of the schema of its data."""
    data: Any = None
    """Its data, as a JSON value or text."""
    data_base64: bytes | None = None
    """Its data as bytes, instead of `data`."""


class _Text(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    text: str


class _Texts(msgspec.Struct, forbid_unknown_fields=True):
    messages: Annotated[list[_Text], Meta(min_length=1, max_length=MAX_MESSAGES)]


class SentMessage(msgspec.Struct, rename="camel", omit_defaults=True, gc=False):
    """The result of a send."""

    message_id: str
    """The id that the message got when it was sent."""
    queue: str
    """The queue's full name."""
    partition: int
    """The number of the partition, from 0."""
    offset: int
    """The message's position in its partition, or -1 for a delayed message, which has none yet."""
    store_timestamp: int
    """When it was stored, in milliseconds since the epoch."""
    durability: str
    """How safely it is stored: `memory`, `fsync` (on disk) or `quorum` (on a majority of nodes)."""
    duplicate: bool = False
    """Whether it was a duplicate and therefore not stored again."""


class SentMessageList(msgspec.Struct):
    """Send results, in message order."""

    results: list[SentMessage]
    """One result for each message of a list, in the same order."""


class SentBatch(msgspec.Struct, rename="camel"):
    """The result of sending a batch. Its messages have consecutive offsets."""

    queue: str
    """The queue's full name."""
    partition: int
    """The number of the partition, from 0."""
    base_offset: int
    """The offset of the batch's first message."""
    count: int
    """The number of messages in the batch."""
    store_timestamp: int
    """When it was stored, in milliseconds since the epoch."""
    durability: str
    """How safely it is stored: `memory`, `fsync` (on disk) or `quorum` (on a majority of nodes)."""


async def send(request: Request) -> SentMessage | SentMessageList | SentBatch:
    """POST /v1/queues/{queue}/messages"""
    kind = request.content_type
    if kind == BATCH:
        return await _send_batch(request)
    if kind == RECORDS:
        return await _send_records(request)
    if kind.startswith("application/cloudevents") or "ce-specversion" in request.headers:
        return await _send_events(request)
    if kind in (JSON, MSGPACK):
        return await _send_documents(request, kind)
    return await _send_raw(request)


async def _send_raw(request: Request) -> SentMessage:
    driver = request.driver
    data = await request.read_body(driver.max_body_bytes)
    packer = request.app.clients.packer(request.client, driver)
    query: SendQuery = request.query
    name = queue_of(request)
    if query.key is None and query.partition is None and _MESSAGE_HEADERS.isdisjoint(request.headers):
        outgoing, origin = packer.pack(name, None, (Record(data),), False)
        origin.placement = placement = (await driver.send((outgoing,)))[0]
        message_id = make_id(origin.born_ms, origin.producer_id, origin.first_sequence)
        return SentMessage(
            message_id, name, placement.partition, placement.base_offset, placement.store_ms, placement.durability
        )
    message = Message(Record(data), name)
    message.message_key = query.key
    message.set_header("partition", query.partition)
    return await _send_one(request, message)


async def _send_one(request: Request, message: Message) -> SentMessage:
    driver = request.driver
    packer = request.app.clients.packer(request.client, driver)
    add_trace_context([message], request)
    key = request.headers.get("idempotency-key")
    if key is not None:
        return sent_view(await send_once(driver, packer, message, key, None, TIMEOUT))
    results = await send_whole(driver, packer, [message], checked_records([message], driver.max_body_bytes), TIMEOUT)
    return sent_view(results[0])


async def _send_documents(request: Request, kind: str) -> SentMessage | SentMessageList:
    data = await request.read_body(MAX_SEND_BYTES)
    name = queue_of(request)
    texts = _texts(data, kind) if _LIST.match(data) and _MESSAGE_HEADERS.isdisjoint(request.headers) else None
    if texts is not None:
        return await _send_texts(request, name, texts)
    document = read_documents(data, kind)
    if isinstance(document, NewMessage):
        return await _send_one(request, to_message(document, name))
    return await _send_many(request, to_messages(document.messages, name))


def _texts(data: bytes, kind: str) -> list[Record] | None:
    """Decode a list of text-only messages, the common case for long lists; None for anything else."""
    try:
        found = (_JSON_TEXTS if kind == JSON else _PACK_TEXTS).decode(data)
        return [Record(each.text.encode()) for each in found.messages]
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None


async def _send_texts(request: Request, name: str, records: list[Record]) -> SentMessageList:
    """As `_send_many`, without a message object for each."""
    driver = request.driver
    _check_sizes(records, driver.max_body_bytes)
    outgoing, origin = request.app.clients.packer(request.client, driver).pack(name, None, records)
    (origin.placement,) = await driver.send((outgoing,))
    return SentMessageList(_sent_run(origin, len(records)))


def _check_sizes(records: list[Record], limit: int) -> None:
    largest = max([len(record.data) for record in records])
    if largest > limit:
        raise body_too_large(largest, limit)


async def _send_many(request: Request, messages: list[Message]) -> SentMessageList:
    if "idempotency-key" in request.headers:
        step = "Send the messages one by one, each with a key of its own"
        raise bad_argument(
            "an idempotency key can only be used with a single message", next_step=step, field="idempotency-key"
        )
    driver = request.driver
    packer = request.app.clients.packer(request.client, driver)
    add_trace_context(messages, request)
    records = checked_records(messages, driver.max_body_bytes)
    results = await send_whole(driver, packer, messages, records, TIMEOUT)
    return SentMessageList(sent_views(results))


async def _send_events(request: Request) -> SentMessage | SentMessageList:
    """CloudEvents, in one of their modes."""
    mode = mode_of(request.headers.get("content-type", ""), "ce-specversion" in request.headers)
    assert mode is not None
    messages = await read_events(request, mode, queue_of(request))
    if mode is not Mode.BATCHED:
        return await _send_one(request, messages[0])
    return await _send_many(request, messages) if messages else SentMessageList([])


async def _send_records(request: Request) -> SentBatch:
    """Send plain messages to one partition on the fast path: only their sizes are checked."""
    driver = request.driver
    data = await request.read_body(MAX_SEND_BYTES)
    try:
        records = _RECORDS.decode(data)
    except (msgspec.DecodeError, UnicodeError) as cause:
        raise error(Code.BAD_REQUEST, f"invalid records: {cause}", field="body") from cause
    if not 0 < len(records) <= MAX_MESSAGES:
        raise bad_argument(f"{len(records):,} messages; send from 1 to {MAX_MESSAGES:,}", field="body")
    if any(record.message_key is not None or record.properties or record.headers for record in records):
        raise bad_argument(
            "this format does not accept records with keys, properties or headers",
            next_step="Send them as JSON or MessagePack",
        )
    _check_sizes(records, driver.max_body_bytes)
    name = queue_of(request)
    packer = request.app.clients.packer(request.client, driver)
    outgoing, _ = packer.pack(name, request.query.partition, records)
    return _run(name, (await driver.send((outgoing,)))[0], len(records))


async def _send_batch(request: Request) -> SentBatch:
    """Validate an encoded batch and store it unchanged."""
    driver = request.driver
    batch = validate_batch(await request.read_body(MAX_SEND_BYTES), driver.max_body_bytes)
    name = queue_of(request)
    placement = (await driver.send((OutgoingBatch(name, request.query.partition, batch),)))[0]
    return _run(name, placement, batch.count)


def read_documents(data: bytes, kind: str) -> NewMessage | NewMessages:
    """One message or many. Raises OMSMessageFormatException (`Code.BAD_REQUEST`)."""
    body_type = NewMessages if _LIST.match(data) else NewMessage
    try:
        document: NewMessage | NewMessages = decode(data, kind, body_type)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
        raise bad_message(cause) from cause
    return document


def bad_message(cause: Exception) -> OMSMessageFormatException:
    """The error for a message that cannot be read, naming the field where the cause names one."""
    if isinstance(cause, UnknownField):
        return bad_format(cause.name, str(cause), next_step=f"{_WRAP_JSON}{cause.next_step}")

    place = _FIELD_PATH.search(str(cause))
    field = place[1] if place else "body"
    step = _WRAP_JSON if "`object`, got" in str(cause) else ""
    return bad_format(field, str(cause), next_step=f"{step}See /v1/openapi.json")


def sent_view(result: SendResult) -> SentMessage:
    """Convert a send result to its API representation."""
    origin = result.origin
    placement = origin.placement
    return SentMessage(
        result.message_id,
        origin.destination,
        placement.partition,
        result.offset,
        placement.store_ms,
        placement.durability,
        placement.original is not None,
    )


def sent_views(results: SendResults) -> list[SentMessage]:
    """Convert send results, in message order."""
    views: list[SentMessage] = []
    of: SentOrigin | None = None
    for origin, position in results.places():
        if origin is not of:
            of, placement = origin, origin.placement
            queue, partition, base = origin.destination, placement.partition, placement.base_offset
            stored, durability = placement.store_ms, placement.durability
            born_ms, producer, sequence = origin.born_ms, origin.producer_id, origin.first_sequence
        message_id = make_id(born_ms, producer, sequence + position)
        offset = base + position if base >= 0 else -1
        views.append(SentMessage(message_id, queue, partition, offset, stored, durability))
    return views


def _sent_run(origin: SentOrigin, count: int) -> list[SentMessage]:
    """As `sent_views` for the messages of one batch, at half the cost."""
    placement, first, base = origin.placement, origin.first_sequence, origin.placement.base_offset
    ids = [make_id(origin.born_ms, origin.producer_id, number) for number in range(first, first + count)]
    same = map(repeat, (placement.store_ms, placement.durability))
    offsets = range(base, base + count) if base >= 0 else repeat(-1)
    return list(map(SentMessage, ids, repeat(origin.destination), repeat(placement.partition), offsets, *same))


def _run(name: str, placement: Placement, count: int) -> SentBatch:
    return SentBatch(name, placement.partition, placement.base_offset, count, placement.store_ms, placement.durability)


_RECORDS = msgspec.msgpack.Decoder(list[Record])
_JSON_TEXTS, _PACK_TEXTS = msgspec.json.Decoder(_Texts), msgspec.msgpack.Decoder(_Texts)

ROUTES: list[Route] = tagged(
    "messages",
    Route(
        name="sendMessages",
        method="POST",
        path="/v1/queues/{queue}/messages",
        handler=send,
        summary="Send one message, or a list that is stored whole or not at all",
        description="The response has `messageId` for one message, `results` for a list, and `baseOffset` for an "
        "encoded batch. Any content type but those listed is taken as the body of one message.",
        query=SendQuery,
        input_required=False,
        media={
            JSON: (NewMessage, NewMessages),
            MSGPACK: (NewMessage, NewMessages),
            RECORDS: bytes,
            BATCH: bytes,
            STRUCTURED_TYPE: CloudEventView,
            BATCHED_TYPE: list[CloudEventView],
            "*/*": bytes,
        },
        answer=(SentMessage, SentMessageList, SentBatch),
        errors=(1404, 1405, 1402, 1411, 1412, 1413),
        request_headers={
            "idempotency-key": "A message with this key is stored once within the queue's deduplication window."
        },
    ),
)
