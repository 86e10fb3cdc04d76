"""Conversion between records and RabbitMQ messages, as specified in `spec/mappings/rabbitmq.md`."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Any

import msgspec

from openmessaging.drivers.mapping import PREFIX, from_fields, to_typed_fields
from openmessaging.drivers.rabbitmq.wire import MAX_SHORT_BYTES, Edited, Message, Properties
from openmessaging.model.driver.rpc import REPLY_TO
from openmessaging.model.errors import Code, error
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.keys import bytes_of_key
from openmessaging.model.message import Record
from openmessaging.model.timing import NEVER, expires_ms

ATTEMPTS = f"{PREFIX}attempts"
"""Header: deliveries before this copy of the message was made."""
BACK_TO = f"{PREFIX}back-to"
"""Header: the native queue that a copy is routed to."""
PUBLISHED = f"x-opt-{PREFIX}published"
"""Header: when the message was published, in ms since the epoch. Readers show no `x-opt-` header as a property."""
KEY = f"{PREFIX}messageKey"
EXCHANGE, ROUTING_KEY = "rabbitmq_exchange", "rabbitmq_routing_key"
_USER, _PRIORITY = "rabbitmq_user_id", "rabbitmq_priority"
_OWN_FIELDS = {
    "rabbitmq_content_type": "content_type",
    "rabbitmq_content_encoding": "content_encoding",
    "rabbitmq_reply_to": "reply_to",
    "rabbitmq_type": "message_type",
    "rabbitmq_app_id": "app_id",
    _USER: "user_id",
    _PRIORITY: "priority",
}
"""The message properties that map to AMQP's basic properties."""
_JSON = "application/json"
_IMPLIED = {"content_type": _JSON, "priority": DEFAULT_PRIORITY - 1}
"""Values that the driver sets by default, and therefore does not expose as properties of its own messages."""
_BORN = f"{PREFIX}bornTimestamp"
_EXPIRES = f"{PREFIX}expireTime"
_ANY_JSON = msgspec.json.Decoder(msgspec.Raw)
MAX_NAME_BYTES = 128
"""The longest header name in AMQP 0-9-1."""
MAX_HEADER_BYTES = 126_000
"""All headers of a message must fit one frame, whose largest size both sides set to 128 KiB."""
MAX_EXPIRATION_MS = (1 << 32) - 1
"""RabbitMQ's longest TTL. Later expiry times are checked on delivery."""
_NATIVE = (str, bool, int)
_ACQUIRED, _RETURNED = "x-acquired-count", "x-delivery-count"
"""The delivery counters of quorum queues. Since RabbitMQ 4.3, the second one excludes requeues."""
_TRANSIENT = frozenset(("x-death", _ACQUIRED, _RETURNED, "x-stream-offset", "CC", "BCC", ATTEMPTS, BACK_TO, _USER))
"""Headers that belong to one delivery. `CC` would route a copy to more queues; `_USER` would pose as a validated
`user_id`."""
_TRANSIENT_PREFIXES = ("x-first-death-", "x-last-death-", "x-opt-")


def to_native(record: Record, now_ms: int, user: str = "", priorities: bool = False) -> Properties:
    """Convert a self-contained record to AMQP properties. `user`: the account that sends it. `priorities`: whether its
    priority becomes RabbitMQ's.

    Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE` for a property whose name is longer than `MAX_NAME_BYTES`, for more than
    `MAX_HEADER_BYTES` of them, and for a value that a property of RabbitMQ's own cannot have.
    """
    headers = record.headers or {}
    fields: dict[str, Any] = dict(to_typed_fields(record, _NATIVE))
    if record.message_key is not None:
        fields[KEY] = record.message_key
    properties = Properties(delivery_mode=2, headers=fields)
    message_id = fields.pop(f"{PREFIX}messageId", None)
    if message_id is not None:
        properties.message_id = message_id
    correlation = headers.get("correlationId")
    if correlation is not None and len(correlation.encode()) <= MAX_SHORT_BYTES:
        properties.correlation_id = fields.pop(f"{PREFIX}correlationId")
    born_ms = headers.get("bornTimestamp")
    if born_ms is not None:
        properties.timestamp = datetime.fromtimestamp(born_ms // 1000, UTC)
        expiry = expires_ms(born_ms, headers)
        if expiry != NEVER and expiry - now_ms <= MAX_EXPIRATION_MS:
            properties.expiration = str(max(expiry - now_ms, 0))
    if record.data[:1] in (b"{", b"[") and _is_json(record.data):
        properties.content_type = _JSON
    if priorities:
        properties.priority = headers.get("priority", DEFAULT_PRIORITY) - 1
    if record.properties:
        if not _OWN_FIELDS.keys().isdisjoint(record.properties):
            _move_own_fields(fields, properties, user)
        for name in ("CC", "BCC"):  # RabbitMQ takes these for lists of routing keys, and closes the channel
            if name in fields:
                fields[f"{PREFIX}p-{name}"] = fields.pop(name)
        if REPLY_TO in fields:
            properties.reply_to = short_text(REPLY_TO, fields[REPLY_TO])
    _check_size(fields)
    return properties


def _is_json(body: bytes) -> bool:
    try:
        _ANY_JSON.decode(body)
    except ValueError, RecursionError:
        return False
    return True


def _move_own_fields(fields: dict[str, Any], properties: Properties, user: str) -> None:
    if fields.get(_USER) != user:  # RabbitMQ refuses another account's, which a forwarded message has
        fields.pop(_USER, None)
    for name in _OWN_FIELDS.keys() & fields.keys():
        value, field = fields[name], _OWN_FIELDS[name]
        if name != _PRIORITY:
            short_text(name, value)
        elif type(value) is not int or not 0 <= value <= 255:
            step = "Give a whole number from 0 to 255"
            raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, f"{name}: {value!r}", next_step=step, field=name)
        setattr(properties, field, value)
        if value and value != _IMPLIED.get(field):
            del fields[name]


def short_text(name: str, value: object) -> str:
    """Check the value of a routing key or a property of RabbitMQ's own. Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`."""
    if not isinstance(value, str) or len(value.encode() if name == ROUTING_KEY else bytes_of_key(value)) > 255:
        step = f"Give a string of at most {MAX_SHORT_BYTES} bytes"
        reason = f"{name}: RabbitMQ cannot take {value!r:.60}"
        raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, reason, next_step=step, field=name)
    return value


def _check_size(fields: dict[str, Any]) -> None:
    size = 0
    for name, value in fields.items():
        length = len(name) if name.isascii() else len(name.encode())
        if length > MAX_NAME_BYTES:
            reason = f"RabbitMQ limits a property's name to {MAX_NAME_BYTES} bytes, but {name[:40]}… has {length}"
            raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, reason, next_step="Use a shorter name", field=name)
        size += length + 16
        if isinstance(value, str):
            size += len(value) if value.isascii() else len(value.encode())
    if size > MAX_HEADER_BYTES:
        reason = f"properties and headers have {size:,} bytes, but RabbitMQ's limit is {MAX_HEADER_BYTES:,}"
        raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, reason, next_step="Put them into the body", field="properties")


def from_native(body: bytes, properties: Properties, route: dict[str, str] | None = None) -> Record:
    """Convert a body and AMQP properties to a record. `route`: its exchange and routing key, if they are to be seen."""
    given = properties.headers or {}
    fields = [
        (name, value)
        for name, value in given.items()
        if name not in _TRANSIENT and not name.startswith(_TRANSIENT_PREFIXES)
    ]
    for name, field in _OWN_FIELDS.items():
        if (own := getattr(properties, field)) and not _is_implied(field, own, given):
            fields.append((name, own))
    if route:
        fields += route.items()
    record = from_fields(body, None, fields, typed=True)
    headers = record.headers or {}
    record.message_key = headers.pop("messageKey", None)
    if properties.message_id:
        headers["messageId"] = properties.message_id
    if properties.correlation_id:
        headers["correlationId"] = properties.correlation_id
    if properties.timestamp is not None and "bornTimestamp" not in headers:
        headers["bornTimestamp"] = int(properties.timestamp.timestamp() * 1000)
    record.headers = headers or None
    return record


def _is_implied(field: str, value: object, headers: dict[str, Any]) -> bool:
    if field == "reply_to":
        return value == headers.get(REPLY_TO)
    return _BORN in headers and (
        value == _IMPLIED.get(field) or (field == "priority" and f"{PREFIX}priority" in headers)
    )


def attempt_of(properties: Properties, redelivered: bool) -> int:
    """The delivery attempt: RabbitMQ's count plus the attempts of earlier copies."""
    headers: dict[str, Any] = properties.headers or {}
    counted = _count(headers, _ACQUIRED) or _count(headers, _RETURNED)
    return (counted or int(redelivered)) + 1 + _count(headers, ATTEMPTS)


def returns_of(properties: Properties) -> int:
    """The number of deliveries of this copy that count towards RabbitMQ's delivery limit."""
    return _count(properties.headers or {}, _RETURNED)


def is_counted(properties: Properties, redelivered: bool) -> bool:
    """Whether the queue counts deliveries; a classic queue only sets the redelivered flag."""
    headers = properties.headers or {}
    return not redelivered or _ACQUIRED in headers or _RETURNED in headers


def _count(headers: dict[str, Any], name: str) -> int:
    found = headers.get(name)
    return found if isinstance(found, int) and found > 0 else 0


def copy_of(message: Message, attempts: int, headers: dict[str, Any], **changes: Any) -> Edited:
    """The properties for republishing a message after `attempts` deliveries, with more headers and other changes."""
    names = message.properties.headers or ()
    without = {name for name in names if name in _TRANSIENT or name.startswith(_TRANSIENT_PREFIXES)}
    ttl = message.properties.expiration
    if ttl and ttl.isdecimal() and _EXPIRES not in names:  # another client's, which a delay replaces
        headers = {**headers, _EXPIRES: time.time_ns() // 1_000_000 + min(int(ttl), MAX_EXPIRATION_MS)}
    return Edited(message.raw, {"delivery_mode": 2, **changes}, without, {**headers, ATTEMPTS: attempts})
