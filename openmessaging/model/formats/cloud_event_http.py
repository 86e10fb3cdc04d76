"""CloudEvents over HTTP: the binary, structured and batched modes, both ways.

Source: CloudEvents 1.0.2, HTTP protocol binding and JSON event format.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any

import msgspec

from openmessaging.model.errors import OMSMessageFormatException, bad_format
from openmessaging.model.formats.cloud_event import Attribute, CloudEvent, check_attributes, why_invalid
from openmessaging.model.formats.http_headers import Fields, decode, encode_value
from openmessaging.model.formats.value_text import read_binary, to_text, write_binary
from openmessaging.model.headers import shown

STRUCTURED_TYPE = "application/cloudevents+json"
BATCHED_TYPE = "application/cloudevents-batch+json"
PREFIX = "ce-"
"""Prefix of attribute headers in binary mode."""

_JSON = re.compile(r"[^/;\s]+/(?:json|[^/;\s]+\+json)\s*(?:;.*)?", re.IGNORECASE)
_TEXT = re.compile(r"text/[^/;\s]+\s*(?:;\s*charset=\"?utf-8\"?\s*)?", re.IGNORECASE)
_QUOTED = re.compile(r'"((?:[^"\\]|\\.)*)"', re.DOTALL)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_FORMAT_BEGINS = "application/cloudevents"


class Mode(Enum):
    """The content mode of a request or response."""

    BINARY = "binary"
    """One event: attributes in HTTP headers, data in the body."""
    STRUCTURED = "structured"
    """One event as a JSON body."""
    BATCHED = "batched"
    """Any number: a JSON array in the body."""


def mode_of(content_type: str, has_specversion: bool) -> Mode | None:
    """The mode of a request by its Content-Type and whether it has the field `ce-specversion`; None: no events.

    Raises OMSMessageFormatException (`content-type`) for a format that is not JSON.
    """
    kind = content_type.partition(";")[0].strip().lower()
    if kind == STRUCTURED_TYPE:
        return Mode.STRUCTURED
    if kind == BATCHED_TYPE:
        return Mode.BATCHED
    if kind.startswith(_FORMAT_BEGINS):
        step = f"Send {STRUCTURED_TYPE}, {BATCHED_TYPE} or the binary mode"
        raise bad_format("content-type", f"{kind:.80} is not supported", next_step=step)
    return Mode.BINARY if has_specversion else None


def read_binary_mode(fields: Fields, body: bytes) -> CloudEvent:
    """The event of a request in the binary mode. Raises OMSMessageFormatException naming the field."""
    attributes: dict[str, Attribute] = {}
    for name, value in fields:
        lowered = name.lower()
        if lowered == "content-type":
            attribute, text = "datacontenttype", value.strip()
        elif lowered.startswith(PREFIX):
            attribute = lowered[len(PREFIX) :]
            if attribute == "datacontenttype":
                raise bad_format("ce-datacontenttype", "it belongs in Content-Type")
            text = _read_header(attribute, value)
        else:
            continue
        if attribute in attributes:
            raise bad_format(attribute, "it is given twice")
        attributes[attribute] = text
    return CloudEvent(check_attributes(attributes), body)


def write_binary_mode(event: CloudEvent) -> list[tuple[str, str]]:
    """The HTTP headers of an event in binary mode; the body is its data. Raises as `check_attributes`."""
    fields: list[tuple[str, str]] = []
    for name, value in check_attributes(event.attributes).items():
        if name == "datacontenttype":
            fields.append(("content-type", str(value)))
        else:
            fields.append((PREFIX + name, encode_value(to_text(value)[1])))
    return fields


def read_structured_mode(body: bytes) -> CloudEvent:
    """The event of a JSON document. Raises OMSMessageFormatException naming what is wrong."""
    try:
        return _event(msgspec.json.decode(body, type=dict[str, msgspec.Raw]))
    except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
        raise bad_format("body", f"it is not an event in JSON: {cause}") from cause


def write_structured_mode(event: CloudEvent) -> bytes:
    """An event as a JSON document. Raises as `check_attributes`."""
    return msgspec.json.encode(_document(event))


def read_batched_mode(body: bytes) -> list[CloudEvent]:
    """The events of a JSON array. Raises OMSMessageFormatException naming which, and what is wrong with it."""
    events: list[CloudEvent] = []
    try:
        for document in msgspec.json.decode(body, type=list[dict[str, msgspec.Raw]]):
            events.append(_event(document))  # noqa: PERF401 - errors report the index
    except OMSMessageFormatException as cause:
        field = f"[{len(events)}].{cause.field}"
        raise bad_format(field, cause.reason, next_step=cause.next_step) from cause
    except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
        raise bad_format("body", f"it is not a JSON array of events: {cause}") from cause
    return events


def write_batched_mode(events: Sequence[CloudEvent]) -> bytes:
    """Events as a JSON array. Raises as `check_attributes`."""
    return msgspec.json.encode([_document(event) for event in events])


def accepted_mode(accept: Iterable[str], has_specversion: bool, plain_type: str | None = None) -> Mode | None:
    """Return the mode that a client asks for, by Accept (in order of preference) and `ce-specversion`, or None.

    `plain_type` is the type of the endpoint's response without events. Types that the client lists after it are
    ignored: a generated client lists every documented type, but reads only the first.
    """
    for kind in accept:
        if kind == plain_type:
            break
        if kind == STRUCTURED_TYPE:
            return Mode.STRUCTURED
        if kind == BATCHED_TYPE:
            return Mode.BATCHED
    return Mode.BINARY if has_specversion else None


def _read_header(attribute: str, value: str) -> str:
    """Return the value of an attribute from its header, whether or not the sender has percent-encoded it.

    The binding requires the encoding, but the official SDKs for Java and JavaScript leave it out. So a header that is
    not the encoding of a valid value is taken literally.
    """
    value = value.strip(" \t")  # A bare strip() would also take the bytes 0x85 and 0xA0 off the end of UTF-8.
    if quoted := _QUOTED.fullmatch(value):
        value = _ESCAPED.sub(r"\1", quoted[1])

    if not value.isascii():
        return _utf8_or_latin1(value)
    if "%" not in value:
        return value

    try:
        decoded = decode(attribute, value)
    except OMSMessageFormatException:
        return value

    return value if why_invalid(attribute, decoded) else decoded


def _utf8_or_latin1(value: str) -> str:
    """Read a header's bytes as UTF-8 if they are valid as such. HTTP clients differ in which of the two they write."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _document(event: CloudEvent) -> dict[str, Any]:
    document: dict[str, Any] = {
        name: write_binary(value) if isinstance(value, bytes) else value
        for name, value in check_attributes(event.attributes).items()
    }
    data = event.data
    kind = str(document.get("datacontenttype", ""))
    if not data:
        return document
    if _JSON.fullmatch(kind) and _is_whole_json(data):
        document["data"] = msgspec.Raw(data)
    elif _TEXT.fullmatch(kind) and (text := _as_text(data)) is not None:
        document["data"] = text
    else:
        document["data_base64"] = write_binary(data)
    return document


def _is_whole_json(data: bytes) -> bool:
    """Whether the bytes are a JSON value that can be embedded in a document and extracted unchanged."""
    if data == b"null" or data.strip(b" \t\r\n") != data:
        return False
    try:
        msgspec.json.decode(data)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False
    return True


def _as_text(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def _event(document: dict[str, msgspec.Raw]) -> CloudEvent:
    parts = {name: (raw, msgspec.json.decode(raw)) for name, raw in document.items()}
    present = {name: part for name, part in parts.items() if part[1] is not None}
    data, encoded = present.pop("data", None), present.pop("data_base64", None)
    attributes: dict[str, Any] = {name: value for name, (_, value) in present.items()}
    body = b""
    if encoded is not None:
        if data is not None:
            raise bad_format("data_base64", "it cannot be combined with data")
        body = _decoded(encoded[1])
    elif data is not None:
        kind = str(attributes.setdefault("datacontenttype", "application/json"))
        if _JSON.fullmatch(kind):
            body = bytes(data[0])
        elif isinstance(data[1], str):
            body = data[1].encode()
        else:
            reason = f"with the type {kind:.80} it must be a string, not {shown(data[1])}"
            raise bad_format("data", reason, next_step="Use data_base64")
    elif "data" in parts and _JSON.fullmatch(str(attributes.get("datacontenttype"))):
        body = b"null"
    return CloudEvent(check_attributes(attributes), body)


def _decoded(text: Any) -> bytes:
    try:
        if isinstance(text, str):
            return read_binary(text)
    except ValueError as cause:
        raise bad_format("data_base64", f"it is not valid base64: {cause}") from cause
    raise bad_format("data_base64", f"must be a base64 string, not {shown(text)}")
