"""Converts between a message and HTTP headers plus a body: the static binding's header mapping.

    x-oms-version: 1.0.0                    the standard's version, required
    x-oms-h-destination: sales://orders     a header field; known names are matched without regard to case
    x-oms-p-service: helloService           a property; capitals and other bytes of its name as %xx
    x-oms-p-price: 2.5
    x-oms-t-price: double                   the type of a property that is no String

The body is the message's, as it is. The rules are in `spec/http-binding.md`.

Source: openmessaging-http, first draft; types, encoding and the mark `x-oms-t-` are this project's.
Percent-encoding follows CloudEvents 1.0.2, HTTP protocol binding, 3.1.3.2.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any

from openmessaging.model.errors import OMSMessageFormatException, bad_format
from openmessaging.model.formats.json_form import check_version, message_with
from openmessaging.model.formats.value_text import KINDS, read_long, to_text
from openmessaging.model.headers import FIELDS, read_field, shown
from openmessaging.model.key_value import KeyValue
from openmessaging.model.message import VERSION, Message

Fields = Iterable[tuple[str, str]]
"""HTTP headers as (name, value) pairs, decoded as Latin-1."""

VERSION_FIELD = "x-oms-version"
HEADER = "x-oms-h-"
PROPERTY = "x-oms-p-"
TYPE = "x-oms-t-"
_NAMES: dict[str, str] = {name.lower(): name for name in (*FIELDS, "durability")}
_BARE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_ESCAPE = re.compile(rb"%([0-9A-Fa-f]{2})")
_IN_VALUE = re.compile(rb"[^\x21\x23\x24\x26-\x7e]")
_IN_NAME = re.compile(rb"[^a-z0-9!#$&'*+\-.^_`|~]")


def to_headers(message: Message) -> list[tuple[str, str]]:
    """The HTTP headers of a message, with lower-case names. The body is sent unchanged."""
    fields = [(VERSION_FIELD, VERSION)]
    for name in FIELDS:
        value = message.get_header(name)
        if value is not None:
            fields.append((HEADER + name.lower(), encode_value(str(value))))
    for name, value in message.properties.items():
        encoded = encode_name(name)
        kind, text = to_text(value)
        fields.append((PROPERTY + encoded, encode_value(text)))
        if kind:
            fields.append((TYPE + encoded, kind))
    return fields


def from_headers(fields: Fields, body: bytes, ignored: Collection[str] = ()) -> Message:
    """Build a message from HTTP headers and a body, skipping unrelated headers and the `ignored` standard fields.

    Raises OMSMessageFormatException (`Code.MESSAGE_HEADER_TOO_LARGE` for a text that is too long), naming the field
    (`x-oms-h-priority`); `Code.UNSUPPORTED_VERSION` for another version of the standard.
    """
    version: str | None = None
    headers: dict[str, Any] = {}
    texts: dict[str, str] = {}
    kinds: dict[str, str] = {}
    for name, value in fields:
        name = name.lower()
        if name == VERSION_FIELD:
            version = decode(VERSION_FIELD, value.strip())
        elif is_message_field(name):
            text = decode(name, value.strip())
            if name.startswith(HEADER):
                _put_header(headers, name, text, ignored)
            else:
                into = texts if name.startswith(PROPERTY) else kinds
                _put_once(into, decode(name, name[len(PROPERTY) :]), text, name)
    check_version(version, VERSION_FIELD)
    destination = headers.pop("destination", None)
    if destination is None:
        raise bad_format(f"{HEADER}destination", "it is required", next_step="Name the queue the message is sent to")
    return message_with(headers, destination, body, _read_properties(texts, kinds))


def is_message_field(name: str) -> bool:
    """Whether a lower-case HTTP header name belongs to a message."""
    return name.startswith((HEADER, PROPERTY, TYPE))


def _put_header(headers: dict[str, Any], field: str, text: str, ignored: Collection[str]) -> None:
    given = _NAMES.get(field[len(HEADER) :])
    if given is None:
        step = "Fields of your own are properties: x-oms-p-"
        raise bad_format(field, "the standard has no header field of this name", next_step=step)
    if given in ignored:
        return
    value: Any = text
    if given == "durability" or FIELDS[given].kind != "String":
        try:
            value = read_long(text)
        except ValueError as cause:
            raise bad_format(field, f"must be a decimal integer, not {shown(text)}") from cause
    try:
        name, value = read_field(given, value)
    except OMSMessageFormatException as cause:
        reason = cause.reason.removeprefix(f"{given}: ")
        raise OMSMessageFormatException(
            cause.code, f"{field}: {reason}", next_step=cause.next_step, field=field
        ) from cause
    if value is not None:
        _put_once(headers, name, value, field)


def _put_once(into: dict[str, Any], name: str, value: Any, field: str) -> None:
    if name in into:
        raise bad_format(field, "it is given twice")
    into[name] = value


def _read_properties(texts: dict[str, str], kinds: dict[str, str]) -> KeyValue | None:
    for name in kinds.keys() - texts.keys():
        raise bad_format(_field(TYPE, name), "there is no property of this name")
    properties = KeyValue()
    for name, text in texts.items():
        field, kind = _field(PROPERTY, name), kinds.get(name, "string")
        read = KINDS.get(kind.lower())
        if read is None:
            raise bad_format(_field(TYPE, name), f"{shown(kind)} is not one of {', '.join(KINDS)}")
        try:
            properties[name] = read(text)
        except ValueError as cause:
            raise bad_format(field, f"{shown(text)} is not a valid {kind}") from cause
        except OMSMessageFormatException as cause:
            raise bad_format(field, cause.reason) from cause
    return properties or None


def _field(part: str, name: str) -> str:
    return part + encode_name(name)


def encode_value(text: str) -> str:
    """Percent-encode a header value: control characters, space, `"`, `%` and non-ASCII bytes become `%XX`."""
    return _IN_VALUE.sub(_upper, text.encode()).decode("ascii")


def encode_name(text: str) -> str:
    """Percent-encode part of a header name: capitals and non-token characters become `%xx`, to survive case folding."""
    return _IN_NAME.sub(_lower, text.encode()).decode("ascii")


def decode(field: str, text: str) -> str:
    """Percent-decode a header value or part of a name. `field` is named in errors.

    Raises OMSMessageFormatException for a `%` without two hexadecimal digits, a character beyond ASCII, or what is
    not UTF-8 once decoded.
    """
    if not text.isascii():
        raise bad_format(field, f"{shown(text)} contains non-ASCII bytes", next_step="Percent-encode their UTF-8")
    if "%" not in text:
        return text
    if _BARE.search(text):
        raise bad_format(
            field, f"{shown(text)} contains a % without two hexadecimal digits", next_step="Write % as %25"
        )
    try:
        return _ESCAPE.sub(_byte, text.encode()).decode()
    except UnicodeDecodeError as cause:
        raise bad_format(field, f"{shown(text)} is not UTF-8 once decoded") from cause


def _upper(found: re.Match[bytes]) -> bytes:
    return b"%%%02X" % found[0][0]


def _lower(found: re.Match[bytes]) -> bytes:
    return b"%%%02x" % found[0][0]


def _byte(found: re.Match[bytes]) -> bytes:
    return bytes([int(found[1], 16)])
