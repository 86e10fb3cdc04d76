"""CloudEvents 1.0: validation of events, and conversion to and from messages.

Attributes become properties with the prefix `ce_`, and data becomes the body. Some attributes map to header fields:
`partitionkey` to the message key, `correlationid` to the correlation id, and `oms` plus a lower-case field name
(`omspriority`) to any other. A plain message becomes an event of a special type and converts back unchanged. The full
mapping is in `spec/mappings/cloudevents.md`.

Source: CloudEvents specification 1.0.2, "context attributes" and "type system"; the mapping is this project's.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote

import msgspec

from openmessaging.model.errors import OMSMessageFormatException, OMSRuntimeException, bad_format
from openmessaging.model.formats.json_form import from_value, message_with, to_value
from openmessaging.model.formats.value_text import read_long
from openmessaging.model.headers import FIELDS, check_header, shown
from openmessaging.model.key_value import KeyValue, PropertyValue
from openmessaging.model.message import Message

Attribute = str | bool | int | bytes
"""The types of attribute values; an int has 32 bits."""

SPECVERSION = "1.0"
PREFIX = "ce_"
"""Prefix of the properties that hold attributes."""
PLAIN_TYPE = "openmessaging.message"
"""The type of an event that was a plain message."""
PROPERTIES = "omsproperties"
"""The attribute that holds a message's other properties."""
RECEIPT = "omsreceipt"
"""The attribute that carries the receipt of a delivery; no part of the message."""
REQUIRED = ("specversion", "id", "source", "type")
_CORE = frozenset((*REQUIRED, "datacontenttype", "dataschema", "subject", "time"))
_FIELD_OF: dict[str, str] = {f"oms{name.lower()}": name for name in FIELDS} | {
    "partitionkey": "messageKey",
    "correlationid": "correlationId",
}
_ATTRIBUTE_OF = {name: attribute for attribute, name in _FIELD_OF.items()}
_ELSEWHERE = frozenset((*_FIELD_OF, PROPERTIES, RECEIPT))
_TRACING = ("traceparent", "tracestate")
"""Attributes of the "distributed tracing" extension, also copied from properties of the same names."""
_NAME = re.compile(r"[a-z0-9]+")
_NO_STRING = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef\ufffe\uffff]")
_URI = re.compile(r"(?:[A-Za-z0-9\-._~:/?#\[\]@!$&'()*+,;=]|%[0-9A-Fa-f]{2})+")
_ABSOLUTE = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*:.+")
_MEDIA_TYPE = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+/[!#$%&'*+.^_`|~0-9A-Za-z-]+\s*(?:;[ -~]*)?")
_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[Tt](\d\d:\d\d):([0-5]\d|60)(?:\.\d+)?([Zz]|[+-]\d\d:\d\d)")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class CloudEvent(msgspec.Struct, frozen=True):
    """An event in the CloudEvents 1.0 format. It is validated when you convert it to a message."""

    attributes: Mapping[str, Attribute]
    """The attributes, of which `specversion`, `id`, `source` and `type` are required. A value is a string, a boolean, a
    32-bit integer or bytes.
    """
    data: bytes = b""
    """The payload of the event. Default: empty."""


def to_cloudevent(message: Message) -> CloudEvent:
    """Convert a message to a CloudEvent.

    A message that has an event's `ce_` properties becomes that event. Any other message becomes an event of the type
    `openmessaging.message`, with the message id as its id and the queue as its source.

    Raises:
        OMSMessageFormatException: The message has no `ce_` properties and was not sent yet, so it has no id
            (`ErrorKind.BAD_MESSAGE`).
    """
    properties: Mapping[str, PropertyValue] = message.record.properties or {}
    headers = {name: value for name in FIELDS if (value := message.get_header(name)) is not None}
    attributes = _event_of(properties)
    if attributes is None or _is_plain(attributes, headers):
        if "messageId" not in headers:
            step = "Send it first, or give it the properties ce_specversion, ce_id, ce_source and ce_type"
            raise bad_format("id", "an event needs an id, and a message has none before it is sent", next_step=step)
        attributes, rest = _plain_event(headers), dict(properties)
    else:
        rest = {name: value for name, value in properties.items() if not name.startswith(PREFIX)}
    for name, value in headers.items():
        attributes[_ATTRIBUTE_OF[name]] = str(value) if FIELDS[name].kind == "Long" else value
    for name in _TRACING:
        if name not in attributes and isinstance(value := rest.get(name), str) and not _NO_STRING.search(value):
            attributes[name] = value
    if rest:
        text = json.dumps({name: to_value(value) for name, value in rest.items()}, separators=(",", ":"))
        attributes[PROPERTIES] = text.replace("\x7f", "\\u007f")
    return CloudEvent(attributes, message.data)


def from_cloudevent(event: CloudEvent, destination: str | None = None) -> Message:
    """Convert a CloudEvent to a message.

    Args:
        event: The event to convert.
        destination: The queue of the message. Default: the queue in the event's attribute `omsdestination`.

    Raises:
        OMSMessageFormatException: An attribute is not valid in CloudEvents, or not valid for the header field that it
            stands for (`ErrorKind.BAD_MESSAGE`). The error names the attribute.
    """
    attributes = check_attributes(event.attributes)
    headers: dict[str, Any] = {}
    kept: dict[str, Attribute] = {}
    properties = KeyValue()
    for name, value in attributes.items():
        if name in _FIELD_OF:
            headers[_FIELD_OF[name]] = _header(name, value)
        elif name == PROPERTIES:
            properties = _read_properties(value)
        elif name != RECEIPT:
            kept[name] = value
    for name in _TRACING:
        if name in properties and kept.get(name) == properties[name]:
            del kept[name]
    if not _is_plain(kept, headers):
        clash = next((name for name in properties if name.startswith(PREFIX)), None)
        if clash is not None:
            raise bad_format(PROPERTIES, f"{shown(clash)} is the name of an attribute's property")
        properties.update({PREFIX + name: value for name, value in kept.items()})
    if destination is not None:
        headers["destination"] = check_header("destination", destination)
    target = headers.pop("destination", None)
    if target is None:
        raise bad_format("omsdestination", "it is required", next_step="Name the queue the event is sent to")
    fields = {name: value for name, value in headers.items() if value is not None}
    return message_with(fields, target, event.data, properties or None)


def check_attributes(attributes: Mapping[str, Attribute]) -> Mapping[str, Attribute]:
    """Validate an event's attributes. Raises OMSMessageFormatException naming the first invalid one."""
    for name in REQUIRED:
        if name not in attributes:
            raise bad_format(name, "an event needs this attribute", next_step=f"It needs {', '.join(REQUIRED)}")
    if attributes["specversion"] != SPECVERSION:
        version = shown(attributes["specversion"])
        raise bad_format("specversion", f"{version} is not supported", next_step=f"Write {SPECVERSION}")
    for name, value in attributes.items():
        if not _NAME.fullmatch(name) or name == "data":
            step = "Use lower-case letters and digits"
            raise bad_format(shown(name)[1:-1] or "attributes", "this is not a valid attribute name", next_step=step)
        if reason := why_invalid(name, value):
            raise bad_format(name, reason)
    return attributes


def rfc3339(timestamp_ms: int) -> str | None:
    """A time (ms since the epoch) as RFC 3339 writes it, None beyond the years 1 to 9999."""
    try:
        moment = _EPOCH + timedelta(milliseconds=timestamp_ms)
    except OverflowError:
        return None
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def why_invalid(name: str, value: Attribute) -> str | None:
    """Return the reason why an attribute cannot have this value, or None if it can."""
    if isinstance(value, str):
        if _NO_STRING.search(value):
            return f"{shown(value)} contains control characters or non-characters"
        return _why_no(name, value) if name in _CORE else None
    if name in _CORE:
        return f"must be a string, not {shown(value)}"
    if isinstance(value, bool | bytes):
        return None
    if not isinstance(value, int):
        return f"an attribute must be a String, Integer, Boolean or Binary, not {shown(value)}"
    return None if -(1 << 31) <= value < 1 << 31 else f"{value} does not fit an Integer of 32 bits"


def _why_no(name: str, text: str) -> str | None:
    """Why a core attribute's value is invalid, or None."""
    if not text:
        return "it is empty"
    if name == "source" and not _URI.fullmatch(text):
        return f"{shown(text)} is not a URI reference (RFC 3986)"
    if name == "dataschema" and not (_URI.fullmatch(text) and _ABSOLUTE.fullmatch(text)):
        return f"{shown(text)} is not an absolute URI (RFC 3986)"
    if name == "time" and not _is_time(text):
        return f"{shown(text)} is not a time (RFC 3339)"
    if name == "datacontenttype" and not _MEDIA_TYPE.fullmatch(text):
        return f"{shown(text)} is not a media type (RFC 2046)"
    return None


def _is_time(text: str) -> bool:
    found = _TIME.fullmatch(text)
    if found is None:
        return False
    zone = "+00:00" if found[4] in "Zz" else found[4]
    try:
        datetime.fromisoformat(f"{found[1]}T{found[2]}:{min(int(found[3]), 59):02}{zone}")
    except ValueError:
        return False
    return True


def _event_of(properties: Mapping[str, PropertyValue]) -> dict[str, Any] | None:
    """The attributes that properties hold, None when they are not those of an event."""
    if PREFIX + "specversion" not in properties:
        return None
    attributes: dict[str, Any] = {
        name[len(PREFIX) :]: value for name, value in properties.items() if name.startswith(PREFIX)
    }
    try:
        check_attributes(attributes)
    except OMSMessageFormatException:
        return None
    return None if _ELSEWHERE & attributes.keys() else attributes


def _plain_event(headers: Mapping[str, Any]) -> dict[str, Any]:
    """The event attributes for a plain message with these headers."""
    attributes = {
        "specversion": SPECVERSION,
        "id": headers.get("messageId"),
        "source": "oms:" + quote(headers.get("destination", ""), safe="/:"),
        "type": PLAIN_TYPE,
        "time": rfc3339(headers.get("bornTimestamp", 0)),
    }
    return {name: value for name, value in attributes.items() if value is not None}


def _is_plain(attributes: Mapping[str, Attribute], headers: Mapping[str, Any]) -> bool:
    return attributes["type"] == PLAIN_TYPE and attributes == _plain_event(headers)


def _header(attribute: str, value: Attribute) -> Any:
    name = _FIELD_OF[attribute]
    try:
        if FIELDS[name].kind != "String" and isinstance(value, str):
            return check_header(name, read_long(value))
        return check_header(name, value)
    except ValueError as cause:
        raise bad_format(attribute, f"{shown(value)} is not an integer") from cause
    except OMSRuntimeException as cause:
        raise OMSMessageFormatException(cause.code, f"{attribute}: {cause.reason}", field=attribute) from cause


def _read_properties(value: Attribute) -> KeyValue:
    try:
        found = msgspec.json.decode(value) if isinstance(value, str) else None
        if not isinstance(found, dict):
            raise bad_format(PROPERTIES, "must be a JSON object")
        return KeyValue({name: from_value(name, each) for name, each in found.items()})
    except (msgspec.DecodeError, RecursionError) as cause:
        raise bad_format(PROPERTIES, f"it is not valid JSON: {cause}") from cause
    except OMSMessageFormatException as cause:
        if cause.field == PROPERTIES:
            raise
        raise bad_format(PROPERTIES, cause.reason) from cause
