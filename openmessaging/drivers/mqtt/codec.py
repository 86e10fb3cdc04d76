"""Conversion between records and PUBLISH packets, as specified in `spec/mappings/mqtt.md`."""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from functools import lru_cache
from typing import Any

from paho.mqtt.client import MQTTMessage
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from openmessaging.drivers.mapping import PREFIX, from_fields, to_fields
from openmessaging.drivers.naming import Naming
from openmessaging.model.destination import split_name
from openmessaging.model.errors import Code, OMSRuntimeException, bad_format, error
from openmessaging.model.formats.value_text import read_binary, write_binary
from openmessaging.model.headers import check_header
from openmessaging.model.message import Record
from openmessaging.model.timing import expires_ms

logger = logging.getLogger("openmessaging")
NAMING = Naming(".")
_KEY = f"{PREFIX}messageKey"
_ENCODED = f"{PREFIX}base64-"
_OUTSIDE = "".join(chr(plane << 16 | last) for plane in range(1, 17) for last in (0xFFFE, 0xFFFF))
_REFUSED = re.compile(f"[\0-\x1f\x7f-\x9f\ufdd0-\ufdef\ufffe\uffff{_OUTSIDE}]")
"""Characters that may make a broker disconnect for a malformed packet, and again on every resend."""
_LONGEST = 65_535
"""The longest MQTT string, in bytes."""
_FOREVER_S = (1 << 32) - 1


@lru_cache(10_000)
def topic_of(queue: str) -> str:
    """The topic of a queue (full name). Dots become topic levels."""
    native, name = NAMING.native(queue), split_name(queue)[1]
    topic = native.replace(".", "/")
    if not native.endswith(name):  # MQTT cannot tell whether a topic exists, so the escaped name must stay
        text = "the queue %s is the MQTT topic %s: all but letters, digits, `.`, `-` and single `_` is escaped"
        logger.warning(text, name, topic)
    return topic


def to_properties(record: Record, now_ms: int) -> Properties:
    """Convert a record to PUBLISH properties. Raises `Code.BAD_REQUEST` or `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`."""
    properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
    fields = to_fields(record)
    if record.message_key is not None:
        fields.insert(0, (_KEY, record.message_key))
    for name, value in fields:
        if _REFUSED.search(name):
            step = "Use letters, digits and punctuation"
            raise bad_format(name, "a name in MQTT cannot contain control characters", next_step=step)
        if max(len(name), len(value)) * 4 > _LONGEST and max(len(name.encode()), len(value.encode())) > _LONGEST:
            reason = f"{name[:80]}: an MQTT string has at most {_LONGEST:,} bytes"
            raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, reason, field=name)
    properties.UserProperty = [
        (_ENCODED + name, write_binary(value.encode())) if _REFUSED.search(value) else (name, value)
        for name, value in fields
    ]
    headers = record.headers or {}
    if "correlationId" in headers:
        properties.CorrelationData = headers["correlationId"].encode()
    expires = expires_ms(headers.get("bornTimestamp", now_ms), headers)
    if expires:
        properties.MessageExpiryInterval = min(max(-(-(expires - now_ms) // 1000), 1), _FOREVER_S)
    return properties


def from_publish(message: MQTTMessage, now_ms: int) -> Record:
    """Convert a PUBLISH packet to a record."""
    properties: Any = message.properties
    key = None
    fields: list[tuple[str, str]] = []
    for name, value in getattr(properties, "UserProperty", ()):
        if name.startswith(_ENCODED):
            name, value = _decoded(name, value)
        if name != _KEY:
            fields.append((name, value))
        elif (key := _as_key(value)) is None:
            fields.append((f"{PREFIX}p-{name}", value))
    record = from_fields(bytes(message.payload), key, fields)
    headers = record.headers = record.headers or {}
    correlation = getattr(properties, "CorrelationData", None)
    if correlation is not None and "correlationId" not in headers:
        with suppress(UnicodeDecodeError, OMSRuntimeException):  # not a valid correlation id
            headers["correlationId"] = check_header("correlationId", correlation.decode())
    left = getattr(properties, "MessageExpiryInterval", None)
    if left is not None and "expireTime" not in headers:
        headers["expireTime"] = now_ms + left * 1000
    return record


def _decoded(name: str, value: str) -> tuple[str, str]:
    """Decode a base64 field, or return it unchanged if it is not valid base64."""
    try:
        return name.removeprefix(_ENCODED), read_binary(value).decode()
    except ValueError:
        return name, value


def _as_key(text: str) -> str | None:
    try:
        key: str | None = check_header("messageKey", text)
    except OMSRuntimeException:
        return None
    return key
