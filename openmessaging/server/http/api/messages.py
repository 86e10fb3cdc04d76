"""The JSON and MessagePack representation of messages in requests and responses.

One flat object per message, with the standard's names. The body is `text`, `json` or `data` (base64 in JSON, bytes in
MessagePack); numbers that JSON would change are written as in the model's JSON form (`model/formats/json_form.py`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from openmessaging.model.batch import size_of
from openmessaging.model.errors import bad_argument, bad_format
from openmessaging.model.formats.json_form import from_value, to_value
from openmessaging.model.key_value import KeyValue
from openmessaging.model.message import Message, Record
from openmessaging.server.http.protocol.bodies import NULLS
from openmessaging.server.http.protocol.request import Request

MAX_MESSAGES = 10_000
"""Messages in one request; more would hold up other clients."""
PAGE_BYTES = 8 << 20
"""Approximate size limit of a page of messages. A page always holds at least one."""
_PARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
BodyForm = Annotated[
    Literal["auto", "text", "json", "data"],
    Meta(
        description="The field that shows each body. With `auto`, or if a body does not fit, it is `text` for UTF-8 "
        "and otherwise `data`."
    ),
]
_Ignored = Annotated[Any, Meta(description="Ignored, so that a received message can be sent again as it is.")]
_Int64 = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
_HEADERS = ("correlationId", "delayTime", "expireTime", "priority", "partition", "qos", "traceId")


class NewMessage(msgspec.Struct, rename="camel", forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """A message to be sent. Of `text`, `json` and `data`, at most one is given; none: an empty body."""

    text: str | UnsetType = UNSET
    """The body as text; stored as UTF-8."""
    json: msgspec.Raw | UnsetType = UNSET
    """The body as any JSON value, stored as its text. Null is ignored beside `text` or `data`."""
    data: bytes | UnsetType = UNSET
    """The body: base64 in JSON, bytes in MessagePack."""
    message_key: str | None = None
    """The message's key. Messages with the same key keep their order."""
    properties: dict[str, Any] | None = None
    """Fields of your own: strings, booleans, numbers, and {"long": "…"}, {"double": "…"}, {"binary": "base64"} for
    values that JSON cannot represent."""
    correlation_id: str | None = None
    """An id that links the message to another, such as a reply to its request."""
    delay_time: Annotated[int, Meta(ge=0)] | None = None
    """Milliseconds by which delivery is delayed."""
    expire_time: int | None = None
    """When the message is dropped if it is still undelivered, in milliseconds since the epoch."""
    priority: _Int64 | None = None
    """The priority, from 1 (lowest) to 10 (highest). Any other number is ignored."""
    partition: Annotated[int, Meta(ge=0)] | None = None
    """The partition to store it in. It is ignored if `offset` is present, as in a received message."""
    qos: Annotated[int, Meta(ge=0, le=2)] | None = None
    """The standard's quality of service, from 0 to 2. Without it, 0 applies: at least once."""
    trace_id: str | None = None
    """The id of the trace that the message belongs to."""
    message_id: _Ignored = None
    queue: _Ignored = None
    born_timestamp: _Ignored = None
    born_host: _Ignored = None
    store_timestamp: _Ignored = None
    transaction_id: _Ignored = None
    delivery_count: _Ignored = None
    offset: _Ignored = None
    receipt: _Ignored = None


class MessageView(msgspec.Struct, rename="camel", omit_defaults=True, gc=False):
    """A stored message with its position."""

    message_id: str
    """The id that the message got when it was sent."""
    queue: str
    """The queue's full name."""
    partition: int
    """The number of the partition, from 0."""
    offset: int
    """The message's position in its partition."""
    born_timestamp: int
    """When it was sent, in milliseconds since the epoch."""
    store_timestamp: int
    """When it was stored, in milliseconds since the epoch."""
    born_host: str | None = None
    """The host that sent it."""
    text: str | UnsetType = UNSET
    """The body, if it is shown as text."""
    json: msgspec.Raw | UnsetType = UNSET
    """The body, if it is shown as a JSON value."""
    data: bytes | UnsetType = UNSET
    """The body, if it is shown as bytes: base64 in JSON, binary in MessagePack."""
    message_key: str | None = None
    """The message's key. Messages with the same key keep their order."""
    properties: dict[str, Any] = {}
    """The sender's own fields. Values that JSON lacks are wrapped as `long`, `double` or `binary`."""
    correlation_id: str | None = None
    """An id that links the message to another, such as a reply to its request."""
    delay_time: int | None = None
    """Milliseconds by which delivery is delayed."""
    expire_time: int | None = None
    """When the message is dropped if it is still undelivered, in milliseconds since the epoch."""
    priority: int | None = None
    """The priority, from 1 (lowest) to 10 (highest), if the sender gave one."""
    qos: int | None = None
    """The standard's quality of service, from 0 to 2. Without it, 0 applies: at least once."""
    trace_id: str | None = None
    """The id of the trace that the message belongs to."""
    transaction_id: str | None = None
    """The id of the transaction in which it was sent, if any."""
    delivery_count: int | None = None
    """How often the group has received it, including this time."""
    receipt: str | None = None
    """Identifies this delivery, to acknowledge or otherwise settle it. Only a received message has one."""


def to_message(new: NewMessage, queue: str) -> Message:
    """Build a message for a queue.

    Raises OMSMessageFormatException (`Code.BAD_REQUEST`), `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`,
    `Code.MESSAGE_HEADER_TOO_LARGE`.
    """
    record = Record(body_of(new))
    message = Message(record, queue)
    if _is_plain(new):
        return message
    if new.message_key is not None:
        message.message_key = new.message_key
    if new.properties:
        properties = KeyValue()
        for name, value in new.properties.items():
            properties[name] = from_value(name, value) if isinstance(value, dict) else value
        record.properties = properties
    for name, attribute in _ATTRIBUTES:
        value = getattr(new, attribute)
        if value is not None and not (name == "partition" and new.offset is not None):
            message.set_header(name, value)
    return message


def add_trace_context(messages: Sequence[Message], request: Request) -> None:
    """Copy the request's W3C trace context to messages that have none."""
    parent, state = request.headers.get("traceparent"), request.headers.get("tracestate", "")
    if parent is None or not _PARENT.fullmatch(parent):
        return
    context = {"traceparent": parent, "tracestate": state} if 0 < len(state) <= 512 else {"traceparent": parent}
    for message in messages:
        properties = message.record.properties or {}
        if "traceparent" not in properties and "ce_traceparent" not in properties:
            message.properties.update(context)


def _is_plain(new: NewMessage) -> bool:
    """Whether a message has only a body, as is common in long lists."""
    return (
        new.message_key is None
        and new.properties is None
        and new.correlation_id is None
        and new.delay_time is None
        and new.expire_time is None
        and new.priority is None
        and new.partition is None
        and new.qos is None
        and new.trace_id is None
    )


def body_of(new: NewMessage) -> bytes:
    """The bytes of a body. Raises OMSMessageFormatException (`Code.BAD_REQUEST`) when it is given twice."""
    if type(new.text) is str and new.json is UNSET and new.data is UNSET:
        return _text(new.text)

    bodies = []
    if new.text:
        bodies.append(_text(new.text))
    if new.data:
        bodies.append(new.data)

    # Generated clients send null for a `json` that was never set, so null is the body only if there is no other.
    has_other_body = new.text is not UNSET or new.data is not UNSET
    if new.json is not UNSET and not (has_other_body and new.json in NULLS):
        bodies.append(bytes(new.json))

    if len(bodies) > 1:
        raise bad_format("text", "give only one of text, json and data as the body", next_step="Leave the others out")
    return bodies[0] if bodies else b""


def _text(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as cause:
        raise bad_format("text", f"it is not valid Unicode: {cause.reason}") from cause


def to_messages(new: Sequence[NewMessage], queue: str) -> list[Message]:
    """The messages for a queue, in their order.

    Raises as `to_message`, and `Code.BAD_PARAMETER` for none or too many.
    """
    if not 0 < len(new) <= MAX_MESSAGES:
        raise bad_argument(f"{len(new):,} messages; send from 1 to {MAX_MESSAGES:,}", field="messages")
    return [to_message(each, queue) for each in new]


def to_view(
    message: Message, form: BodyForm = "auto", receipt: str | None = None, *, binary: bool = False
) -> MessageView:
    """Convert a message to its API representation. With `binary` (MessagePack), values need no JSON wrappers."""
    get = message.get_header
    record = message.record
    headers = record.headers or {}
    properties = record.properties or {}
    view = MessageView(
        get("messageId") or "",
        message.destination,
        get("partition") or 0,
        get("offset") or 0,
        get("bornTimestamp") or 0,
        get("storeTimestamp") or 0,
        get("bornHost"),
        message_key=record.message_key,
        properties=to_properties(properties, binary=binary),
        delivery_count=get("deliveryCount"),
        receipt=receipt,
    )
    show_headers(view, headers)
    show_body(view, record.data, form)
    return view


def within_page(messages: Sequence[Message]) -> Sequence[Message]:
    """Return the leading messages that fit in a page, at least one."""
    size = 0
    for count, message in enumerate(messages):
        size += size_of(message.record)
        if count and size > PAGE_BYTES:
            return messages[:count]
    return messages


def to_properties(properties: Mapping[str, Any], *, binary: bool) -> dict[str, Any]:
    """Convert properties to their API representation."""
    return dict(properties) if binary else {name: to_value(value) for name, value in properties.items()}


def show_headers(view: MessageView, headers: Mapping[str, Any]) -> None:
    """Copy a message's own headers to its view."""
    if headers:
        for name, attribute in _SHOWN:
            if name in headers:
                setattr(view, attribute, headers[name])


def show_body(view: Any, body: bytes, form: BodyForm) -> None:
    """Set `text`, `json` or `data` of a view."""
    if form == "json":
        try:
            msgspec.json.decode(body)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            form = "auto"
        else:
            view.json = msgspec.Raw(body)
            return
    if form != "data":
        try:
            view.text = body.decode()
        except UnicodeDecodeError:
            view.data = body
    else:
        view.data = body


def _attribute(name: str) -> str:
    return "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in name)


_ATTRIBUTES = [(name, _attribute(name)) for name in _HEADERS]
_SHOWN = [(name, _attribute(name)) for name in (*_HEADERS, "transactionId") if name != "partition"]
