"""Conversion between records and RocketMQ messages, as specified in `spec/mappings/rocketmq.md`.

topic orders                  the queue
message id, keys              the message id, and the key
message group                 the key, so that its messages are kept in order; type FIFO
tag                           the property TAGS
delivery timestamp            when a delayed message is due; type DELAY
oms-messageKey: alice         the key once more, unless it is both the message group and the keys
rocketmq_keys: a b            a property for the keys, if they are not the key
service: hello                a property, as `openmessaging.drivers.mapping` writes it
oms-x-TAGS: a%0Ab             a field that RocketMQ would not take, name and text percent-encoded
oms-x:empty: true             the body is empty; RocketMQ refuses that, so one byte is sent
omsRest: 17                   the body ends after 17 bytes; fields that were too many or too long follow, as JSON
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import msgspec

from openmessaging.drivers.mapping import PREFIX, from_fields, to_fields
from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.model.formats.http_headers import decode as from_percent
from openmessaging.model.message import Record
from openmessaging.model.timing import due_ms

KEY, ESCAPED = f"{PREFIX}messageKey", f"{PREFIX}x-"
EMPTY, PREPARED = f"{PREFIX}x:empty", f"{PREFIX}x:prepared"
"""Marker properties that cannot collide with a field. The second holds a prepared message's check limit and producer
id."""
TAG, KEYS = "TAGS", "rocketmq_keys"
_OURS = f"{PREFIX}messageId"
_KEY_BYTES = 1_000
"""The limit of the keys, by which brokers index a message. They count as properties."""
_OWN = re.compile(
    r"""1ST_POP_TIME | ARRIVE_TIME | BORN_(HOST|TIMESTAMP) | BUYER_ID | CHECK_IMMUNITY_TIME_IN_SECONDS | CLUSTER | DELAY
    | CONSUME_START_TIME | CORRE(CTION_FLAG|LATION_ID) | DLQ_ORIGIN_\w+ | DUP_INFO | EXTEND_UNIQ_INFO | INNER_\w+
    | INSTANCE_ID | KEYS | M(AX|IN)_OFFSET | MAX_RECONSUME_TIMES | MQ2_FLAG | MSG_(REGION|TYPE) | PGROUP
    | ORIGIN_(GROUP|MESSAGE_ID) | POP_CK(_OFFSET)? | PUSH_REPLY_TIME | REAL_(QID|TOPIC) | RECONSUME_TIME | RETRY_TOPIC
    | REPLY_TO_CLIENT | TAGS | TIMER_\w+ | TRACE_(CONTEXT|ON) | TRAN(S|SACTION|SFER)?_\w+ | TTL | UNIQ_KEY | WAIT
    | _SYS_MSG_PRIORITY_ | __(BORNHOST|CRC32\#|LITE_TOPIC|SHARDINGKEY|transactionId__)""",
    re.VERBOSE,
)
"""RocketMQ's system properties. Source: its `MessageConst`."""
_NO_FIELDS = frozenset((KEY, ESCAPED + KEY, EMPTY, PREPARED))
REST = "omsRest"
_MOST, _LONGEST = 120, 15_000
"""Limits of the number and total bytes of properties. Proxies accept 128, and 16 KiB including the keys."""
_GZIP = 2
_NAME = re.compile(r"(?=[^A-Z_]*[a-z])[A-Za-z0-9\-.%:]+(?:[A-Za-z0-9\-.%:_]*)")
"""Names that need no escaping. System properties consist of capitals and underscores."""


def to_native(types: Any, topic: str, record: Record, group: str = "", repeat_key: bool = True) -> Any:
    """Convert a self-contained record to a RocketMQ message. `group`: its message group, if any.

    Without `repeat_key`, the key gets no property if it can be read from the keys.
    """
    headers = record.headers or {}
    born_ms = int(headers["bornTimestamp"])
    system = types.SystemProperties(
        message_id=str(headers["messageId"]),
        message_type=types.MessageType.NORMAL,
        born_host=str(headers.get("bornHost", "unknown")),
        body_encoding=types.Encoding.IDENTITY,
    )
    system.born_timestamp.FromMilliseconds(born_ms)

    # Brokers index a message by its keys. The property `rocketmq_keys` gives them, or else the message key does.
    fields = to_fields(record)
    key = record.message_key
    own_keys = record.properties.get(KEYS) if record.properties else None
    keys = own_keys if isinstance(own_keys, str) else key
    if keys and len(keys.encode(errors="replace")) <= _KEY_BYTES:
        system.keys.extend(part for part in keys.split() if part.isprintable())

    if key is not None:
        needs_key_property = repeat_key or own_keys is not None or " ".join(system.keys) != key
        if needs_key_property:
            fields.append((KEY, key))

    if group:
        system.message_type = types.MessageType.FIFO
        system.message_group = group
    if headers.get("delayTime"):
        system.message_type = types.MessageType.DELAY
        system.delivery_timestamp.FromMilliseconds(due_ms(born_ms, headers))

    system.tag = next((text for name, text in fields if name == TAG and is_tag(text)), "")
    fields = [(name, text) for name, text in fields if name != TAG or not system.tag]

    # The other fields become properties. If they do not all fit, they follow the body instead.
    written = dict(_written(name, text) for name, text in fields)
    body = record.data
    room = _LONGEST - len(system.tag.encode())
    if len(written) > _MOST or sum(len(name) + len(text.encode()) for name, text in written.items()) > room:
        written = {REST: str(len(body))}
        body += msgspec.json.encode(fields)
    elif not body:
        written[EMPTY] = "true"

    native = types.Message(topic=types.Resource(name=topic), user_properties=written, body=body or b"\0")
    native.system_properties.CopyFrom(system)
    return native


def is_tag(text: str) -> bool:
    """Whether RocketMQ takes a text as a tag."""
    return bool(text.strip()) and len(text) <= _KEY_BYTES and text.isprintable() and "|" not in text


def _written(name: str, text: str) -> tuple[str, str]:
    if _NAME.fullmatch(name) and not name.startswith((ESCAPED, REST)) and text and text.isprintable():
        return name, text
    # The "=" keeps the value non-empty, because RocketMQ drops empty properties.
    return ESCAPED + quote(name, safe="", errors="replace"), f"={quote(text, safe='', errors='replace')}"


def from_native(message: Any) -> Record:
    """The record of a message that was received. Never raises."""
    system, given = message.system_properties, message.user_properties
    body = b"" if EMPTY in given else _body(message.body, system.body_encoding)
    if REST in given:
        with suppress(ValueError, msgspec.MsgspecError):
            end = int(given[REST])
            more = msgspec.json.decode(body[end:], type=list[tuple[str, str]])
            given = dict(_written(name, text) for name, text in more)
            body = body[:end]
    record = from_fields(body, _key(system, given), _fields(system.tag, given))
    if _OURS not in given and system.keys and (keys := " ".join(system.keys)) != record.message_key:
        record.properties = {**(record.properties or {}), KEYS: keys}
    own = record.headers if record.headers is not None else {}
    record.headers = own
    own["storeTimestamp"] = system.store_timestamp.ToMilliseconds()
    own.setdefault("messageId", system.message_id)
    own.setdefault("bornTimestamp", system.born_timestamp.ToMilliseconds())
    own.setdefault("bornHost", system.born_host or "unknown")
    return record


def _key(system: Any, given: Mapping[str, str]) -> str | None:
    if KEY in given:
        return given[KEY]
    escaped = given.get(ESCAPED + KEY, "")
    if escaped.startswith("="):
        with suppress(OMSMessageFormatException):
            return from_percent(KEY, escaped[1:])
    if _OURS not in given:  # the message group is what other clients keep in order
        return system.message_group or " ".join(system.keys) or None
    return None if KEYS in given else " ".join(system.keys) or None


def _body(body: bytes, encoding: int) -> bytes:
    """Clients of RocketMQ compress long bodies, as gzip or zlib, and call both GZIP."""
    if encoding == _GZIP:
        with suppress(zlib.error):
            return zlib.decompress(body, wbits=zlib.MAX_WBITS | 32)
    return body


def _fields(tag: str, given: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    if tag:
        yield TAG, tag
    for name, text in given.items():
        if name in _NO_FIELDS or _OWN.fullmatch(name):
            continue
        if name.startswith(ESCAPED) and text.startswith("="):
            with suppress(OMSMessageFormatException):
                yield from_percent(name, name[len(ESCAPED) :]), from_percent(name, text[1:])
                continue
        yield name, text
