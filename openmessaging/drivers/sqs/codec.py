"""Conversion between records and the messages of SQS."""

from __future__ import annotations

import base64
import json
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Annotated, Any, Literal

import msgspec

from openmessaging.drivers.mapping import from_fields, to_fields
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.client import Entry
from openmessaging.drivers.sqs.names import digest
from openmessaging.model.batch import make_id
from openmessaging.model.message import Record

Attributes = dict[str, str | bytes]

DEDUPLICATION_ID = "MessageDeduplicationId"
"""The property by which a sender chooses the deduplication id on a FIFO queue."""
_ENVELOPE = "oms"
_ORIGIN = "oms-origin"
_PLAIN_ATTRIBUTES = limits.ATTRIBUTES - len((_ENVELOPE, _ORIGIN))

_TEXT = re.compile("[\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]+")
_ATTRIBUTE_NAME = re.compile(r"(?!aws\.|amazon\.|oms-|oms\Z)[\w-]+(\.[\w-]+)*", re.ASCII | re.IGNORECASE)
_FIFO_ID = re.compile("[!-~]{1,128}")


class _Envelope(msgspec.Struct, omit_defaults=True):
    """What SQS has no place for."""

    fields: dict[str, str]
    key: str | None = None
    body: Literal["text", "base64", "empty"] = "text"
    routed: bool = False


class Origin(msgspec.Struct):
    """The message that was first stored in SQS. A copy that replaces it carries this along."""

    id: str
    sent: Annotated[int, msgspec.Meta(ge=0, lt=1 << 48)]
    attempts: Annotated[int, msgspec.Meta(ge=0, lt=1 << 30)] = 0


class _NotificationAttribute(msgspec.Struct, rename="pascal"):
    type: str
    value: str


class _Notification(msgspec.Struct, rename="pascal"):
    """The JSON in which SNS wraps a message, unless the subscription has raw delivery."""

    type: Literal["Notification"]
    topic_arn: str
    message: str
    subject: str | None = None
    message_attributes: dict[str, _NotificationAttribute] = {}


class Decoded(msgspec.Struct):
    """A message that was received."""

    record: Record
    origin: Origin
    is_routed: bool
    """Whether the queue's further groups have been given this message."""


def encode(record: Record, *, is_fifo: bool, is_routed: bool) -> Entry:
    """Convert a self-contained record to an entry of SendMessageBatch."""
    envelope = _Envelope({}, record.message_key, routed=is_routed)
    entry: Entry = {"MessageBody": _encode_body(bytes(record.data), envelope)}
    fields = dict(to_fields(record))

    if is_fifo:
        # The message's id would not do: SQS would drop a dead letter that is sent back within five minutes.
        chosen_id = fields.pop(DEDUPLICATION_ID, None)
        entry["MessageDeduplicationId"] = _fifo_id(chosen_id)
        # A queue with high throughput deduplicates within a message group only, so duplicates must share theirs.
        entry["MessageGroupId"] = _fifo_id(chosen_id if record.message_key is None else record.message_key)

    attributes: dict[str, dict[str, str]] = {}
    for name, value in fields.items():
        is_allowed = _ATTRIBUTE_NAME.fullmatch(name) and _is_text(value)
        if is_allowed and len(attributes) < _PLAIN_ATTRIBUTES:
            attributes[name] = {"DataType": "String", "StringValue": value}
        else:
            envelope.fields[name] = value

    entry["MessageAttributes"] = {**attributes, _ENVELOPE: _json_attribute(envelope)}
    return entry


def as_unrouted(entry: Entry) -> Entry:
    """Return an encoded entry without the mark that the further groups have it."""
    attributes = entry["MessageAttributes"]
    envelope = msgspec.json.decode(attributes[_ENVELOPE]["StringValue"], type=_Envelope)
    envelope.routed = False
    return {**entry, "MessageAttributes": {**attributes, _ENVELOPE: _json_attribute(envelope)}}


def decode(message: dict[str, Any]) -> Decoded:
    """Convert a message from ReceiveMessage. Whatever is not in our format is left as it is."""
    system = message["Attributes"]
    text = message["Body"]
    attributes: Attributes = {
        name: value.get("StringValue") or value.get("BinaryValue", "")
        for name, value in message.get("MessageAttributes", {}).items()
    }

    copied_from = _pop_json(attributes, _ORIGIN, Origin)
    origin = copied_from or Origin(message["MessageId"], int(system["SentTimestamp"]))
    if not attributes and '"TopicArn"' in text:
        with suppress(ValueError, msgspec.DecodeError, RecursionError):
            text, attributes = _unwrap(text)

    envelope = _pop_json(attributes, _ENVELOPE, _Envelope) or _Envelope({}, system.get("MessageGroupId"))
    fields = [*attributes.items(), *envelope.fields.items()]
    record = from_fields(_decode_body(text, envelope), envelope.key, fields, typed=True)

    number = int(digest(origin.id), 16)
    defaults = {"messageId": make_id(origin.sent, number >> 40, number), "bornTimestamp": origin.sent}
    record.headers = {**defaults, **(record.headers or {}), "storeTimestamp": origin.sent}
    return Decoded(record, origin, envelope.routed or copied_from is not None)


def copy_of(message: dict[str, Any], origin: Origin) -> Entry | None:
    """Build an entry that replaces a received message. Returns None if it has no room for its origin."""
    attributes = {
        name: {part: value[part] for part in ("DataType", "StringValue", "BinaryValue") if value.get(part)}
        for name, value in message.get("MessageAttributes", {}).items()
    }
    attributes[_ORIGIN] = _json_attribute(origin)
    if len(attributes) > limits.ATTRIBUTES:
        return None

    entry = {"MessageBody": message["Body"], "MessageAttributes": attributes, "DelaySeconds": 0}
    if group := message["Attributes"].get("MessageGroupId"):
        entry["MessageGroupId"] = group
    return entry


def size_of(entry: Entry) -> int:
    """Return the bytes of an entry that count towards the limits."""
    parts = [entry.get("MessageBody", "")]
    for name, value in entry.get("MessageAttributes", {}).items():
        parts += [name, *value.values()]
    return sum(len(part.encode() if isinstance(part, str) else part) for part in parts)


def batches_of(entries: Sequence[Entry]) -> Iterator[list[Entry]]:
    """Split entries into requests, by their number and total size."""
    batch: list[Entry] = []
    total = 0
    for entry in entries:
        size = size_of(entry)
        if batch and (len(batch) == limits.BATCH_ENTRIES or total + size > limits.BATCH_BYTES):
            yield batch
            batch = []
            total = 0
        batch.append(entry)
        total += size

    if batch:
        yield batch


def _is_text(text: str) -> bool:
    return _TEXT.fullmatch(text) is not None and not text.isspace()


def _encode_body(data: bytes, envelope: _Envelope) -> str:
    """Return a body as text, and note its encoding in the envelope."""
    if not data:
        envelope.body = "empty"
        return "-"

    text = data.decode(errors="surrogateescape")
    if _is_text(text):
        return text

    envelope.body = "base64"
    return base64.b64encode(data).decode()


def _decode_body(text: str, envelope: _Envelope) -> bytes:
    if envelope.body == "empty":
        return b""
    if envelope.body == "base64":
        with suppress(ValueError):
            return base64.b64decode(text, validate=True)
    return text.encode(errors="replace")


def _fifo_id(text: str | None) -> str:
    if text is None:
        return secrets.token_hex(16)
    return text if _FIFO_ID.fullmatch(text) else digest(text)


def _json_attribute(value: msgspec.Struct) -> dict[str, str]:
    text = json.dumps(msgspec.to_builtins(value), separators=(",", ":"))  # It escapes all that SQS forbids.
    return {"DataType": "String", "StringValue": text}


def _pop_json[T](attributes: Attributes, name: str, kind: type[T]) -> T | None:
    try:
        value = msgspec.json.decode(attributes[name], type=kind)
    except KeyError, ValueError, msgspec.DecodeError, RecursionError:
        return None

    del attributes[name]
    return value


def _unwrap(text: str) -> tuple[str, Attributes]:
    notification = msgspec.json.decode(text, type=_Notification)
    attributes: Attributes = {"sns.topic": notification.topic_arn}
    if notification.subject:
        attributes["sns.subject"] = notification.subject

    for name, attribute in notification.message_attributes.items():
        attributes[name] = base64.b64decode(attribute.value) if attribute.type == "Binary" else attribute.value
    return notification.message, attributes
