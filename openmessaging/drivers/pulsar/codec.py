"""Conversion of Pulsar messages to and from records (`spec/mappings/pulsar.md`)."""

from __future__ import annotations

import base64
import re
from contextlib import suppress
from typing import Any

from openmessaging.drivers.mapping import PREFIX, from_fields, to_fields
from openmessaging.drivers.pulsar.names import queue_beside
from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.keys import bytes_of_key, key_of_bytes
from openmessaging.model.message import Record
from openmessaging.model.timing import due_ms

_BORN, _ID, _HOST = f"{PREFIX}bornTimestamp", f"{PREFIX}messageId", f"{PREFIX}bornHost"
"""The fields that this driver always writes; most messages have no others."""
_KEY = f"{PREFIX}key"
"""The property that marks a Base64-encoded key. Pulsar has a flag for that, which its Python client can neither set nor
read."""
_BINARY = re.compile("[\x00\uf780-\uf7ff]")


def native_key(key: str) -> tuple[str, bool]:
    """Convert a key to Pulsar's text, and say whether it is Base64. Binary keys are encoded as by Java's `keyBytes`."""
    if key.isprintable():
        return key, False
    data = bytes_of_key(key)
    return (base64.b64encode(data).decode(), True) if _BINARY.search(key) else (data.decode(), False)


def to_message(record: Record, delayed: bool = True) -> dict[str, Any]:
    """The arguments of `send` other than the body. `delayed`: whether to apply the record's delay, which has already
    passed for a copy."""
    headers = record.headers or {}
    born = headers.get("bornTimestamp")
    fields, key = dict(to_fields(record)), record.message_key
    if key is not None:
        key, encoded = native_key(key)
        if encoded:
            fields[_KEY] = "base64"
    message = {"properties": fields, "partition_key": key, "event_timestamp": born}
    if delayed and "delayTime" in headers:
        message["deliver_at"] = due_ms(born or 0, headers) or None
    return message


def from_message(message: Any, offset: int | None) -> Record:
    """Convert a message of the C++ client to a record. Never raises for what another client wrote."""
    try:
        key = message.partition_key() or None
    except UnicodeDecodeError as failure:
        key = key_of_bytes(failure.object)
    else:
        if key is not None and not key.isprintable():
            key = key_of_bytes(key.encode())

    try:
        fields = message.properties()
    except UnicodeDecodeError:  # the client gives all or none
        fields = {"pulsar_properties_unreadable": "true"}

    headers: dict[str, Any] = {"storeTimestamp": message.publish_timestamp()}
    if offset is not None:
        headers["offset"] = offset

    # The common case: a message of this library, without properties or optional headers.
    if len(fields) == 3 and _ID in fields and _HOST in fields:
        born = fields.get(_BORN, "")
        if born.isdecimal():
            headers["messageId"] = fields[_ID]
            headers["bornTimestamp"] = int(born)
            headers["bornHost"] = fields[_HOST]
            return Record(message.data(), key, None, headers)

    if key is not None and fields.pop(_KEY, None) == "base64":
        with suppress(ValueError):
            key = key_of_bytes(base64.b64decode(key, validate=True))

    if "REAL_TOPIC" in fields:  # Pulsar's own clients set it on a dead letter.
        origin = _origin(fields["REAL_TOPIC"], message.topic_name())
        if origin:
            fields.setdefault(f"{dead_letter.PREFIX}queue", origin)

    record = from_fields(message.data(), key, fields.items())
    if _ID not in fields:  # Another client wrote it.
        if written := message.event_timestamp():
            headers["bornTimestamp"] = written
        if own := _native_fields(message):
            record.properties = {**(record.properties or {}), **own}

    record.headers = {**headers, **(record.headers or {})}
    return record


def _origin(real_topic: str, topic: str) -> str | None:
    """The queue that a dead letter of Pulsar's own clients came from. Copies in other topics are no dead letters."""
    return queue_beside(real_topic, topic) if "-DLQ" in topic else None


def undecrypted(message: Any) -> OMSRuntimeException | None:
    """The error for a message that the client could not decrypt; None for any other."""
    context = message.encryption_context()
    if context is None or not context.is_decryption_failed():
        return None
    keys = ", ".join(each.key for each in context.keys())  # noqa: SIM118 - no dict
    step = "Give PULSAR_CONSUMER a crypto_key_reader with that private key, or a crypto_failure_action"
    return bad_argument(f"a message of {message.topic_name()} is encrypted with the key {keys}", next_step=step)


def _native_fields(message: Any) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    try:
        ordering_key = message.ordering_key()
    except UnicodeDecodeError as failure:
        ordering_key = bytes(failure.object)
    if ordering_key:
        fields["pulsar_ordering_key"] = ordering_key
    if (version := message.int_schema_version()) >= 0:
        fields["pulsar_schema_version"] = version
    return fields
