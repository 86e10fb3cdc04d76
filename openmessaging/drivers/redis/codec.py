"""Conversion between records and stream entries, as specified in `spec/mappings/redis.md`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from openmessaging.drivers.mapping import PREFIX, from_fields, to_fields
from openmessaging.drivers.redis.names import time_and_offset
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.formats.field_map import FIELD_MAP
from openmessaging.model.headers import check_header
from openmessaging.model.keys import bytes_of_key, key_of_bytes
from openmessaging.model.message import Record

BODY, KEY, BORN = "body", "key", "oms"
_OWN = (BODY, KEY, BORN)
_ORIGIN_HEADERS = ("messageId", "bornTimestamp", "bornHost")
"""The headers that every message has. They share one field, because field names cost memory in Redis."""
_PROPERTY = f"{PREFIX}p-"
_MAP_KEY = f"{PREFIX}messageKey"
"""The field for the message key in a field map, where a field named `key` belongs to the body."""
_read_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
MAX_FIELDS = 2_000
"""The limit of fields per entry; a Lua script cannot pass more."""
Argument = str | bytes | int


def to_entry(record: Record) -> list[Argument]:
    """Encode a record as an argument count followed by names and values.

    Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE` for too many fields.
    """
    entry: list[Argument] = [2, BODY, record.data]
    if record.message_key is not None:
        entry += (KEY, bytes_of_key(record.message_key))
    headers = record.headers or {}
    message_id, born_ms, host = headers.get("messageId"), headers.get("bornTimestamp"), headers.get("bornHost")
    if message_id is not None and born_ms is not None and host is not None:
        entry += (BORN, f"{message_id} {born_ms} {host}")
        if len(headers) == len(_ORIGIN_HEADERS) and not record.properties:
            entry[0] = len(entry) - 1
            return entry
        record = Record(
            b"", None, record.properties, {name: headers[name] for name in headers if name not in _ORIGIN_HEADERS}
        )
    for name, value in to_fields(record):
        entry += (_PROPERTY + name if name in _OWN else name, value)
    return _counted(entry)


def to_field_map(record: Record) -> list[Argument]:
    """Encode a record as `to_entry`, with a field for each member of its JSON body.

    Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`.
    """
    try:
        members = {name: bytes(raw) for name, raw in _read_object(record.data).items() if bytes(raw) != b"null"}
        values = {name: msgspec.json.decode(raw) if raw[:1] == b'"' else raw for name, raw in members.items()}
    except ValueError, RecursionError:
        values = {}
    if not values or any(name.startswith(PREFIX) for name in values):
        raise _not_a_field_map()

    properties = dict(record.properties or {})
    if properties.pop(FIELD_MAP, None):
        _restore_binary_fields(values, members, properties)

    entry: list[Argument] = [0, *(each for pair in values.items() for each in pair)]
    if record.message_key is not None:
        entry += (_MAP_KEY, bytes_of_key(record.message_key))

    headers = {name: value for name, value in (record.headers or {}).items() if name not in _ORIGIN_HEADERS}
    for name, value in to_fields(Record(b"", None, properties, headers)):
        entry += (name if name.startswith(PREFIX) else _PROPERTY + name, value)
    return _counted(entry)


def _restore_binary_fields(values: dict[str, Any], members: dict[str, bytes], properties: dict[str, Any]) -> None:
    """Undo what reading a field map did to a record, before the record is written as a field map again.

    Reading copied each field to a property, and put binary values into the JSON body as Base64. This removes those
    `properties`, and puts the original bytes into `values` wherever the JSON in `members` is unchanged.
    """
    for name in values.keys() & properties.keys():
        value = properties.pop(name)
        if type(value) is bytes and members[name] == msgspec.json.encode(value):
            values[name] = value


def _not_a_field_map() -> OMSRuntimeException:
    text = f"a queue of field maps needs a JSON object with at least one value, and no name that begins with {PREFIX}"
    step = 'Send a dict or a dataclass, or set redis={"fields": False}'
    return error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, text, next_step=step, field="data")


def to_redriven(record: Record) -> list[Argument]:
    """Encode a record as `to_entry`, but a redriven field map as the fields that it had."""
    properties = record.properties
    if properties and properties.get(FIELD_MAP) and REDRIVES in properties:
        with suppress(OMSRuntimeException):  # its body was changed, and is no field map now
            entry = to_field_map(record)
            if BODY not in entry[1::2]:
                return entry
    return to_entry(record)


def _counted(entry: list[Argument]) -> list[Argument]:
    entry[0] = len(entry) - 1
    if len(entry) > 2 * MAX_FIELDS:
        raise error(
            Code.MESSAGE_ATTRIBUTES_TOO_LARGE,
            f"the message has {len(entry) // 2:,} fields, but the limit in Redis is {MAX_FIELDS:,}",
            next_step="Move some properties into the body",
        )
    return entry


def from_entry(entry: bytes, flat: Sequence[bytes], field_maps: bool = False) -> Record:
    """Decode an entry from its id and its flat list of names and values.

    Another client's entry without a `body` is a field map; with `field_maps`, also one with it.
    """
    stored_ms, offset = time_and_offset(entry)
    headers: dict[str, Any] = {"storeTimestamp": stored_ms}
    if offset is not None:
        headers["offset"] = offset

    # The common case: a message of this library, without a key or properties.
    if len(flat) == 4 and flat[2] == b"oms" and flat[0] == b"body":
        origin = _parse_origin(flat[3])
        if origin is not None:
            headers["messageId"], headers["bornTimestamp"], headers["bornHost"] = origin
            return Record(flat[1], None, None, headers)

    body = key = None
    others: list[tuple[str, bytes]] = []
    for name, value in zip(flat[::2], flat[1::2], strict=True):
        if name == b"body":
            body = value
            continue

        # A field with one of our names but a malformed value belongs to another client, and stays a property.
        if name == b"oms":
            origin = _parse_origin(value)
            if origin is not None:
                headers.update(zip(_ORIGIN_HEADERS, origin, strict=True))
                continue
        elif name in (b"key", b"oms-messageKey"):
            found = _as_key(value)
            if found:
                key = found
                continue

        others.append((name.decode(errors="backslashreplace"), value))

    may_be_field_map = body is None or field_maps
    if may_be_field_map and "messageId" not in headers and b"oms-messageId" not in flat[::2]:
        record = from_fields(_as_object(flat), key, others)
        record.properties = {**(record.properties or {}), FIELD_MAP: True}
    elif others:
        record = from_fields(body or b"", key, others)
    else:
        return Record(body or b"", key, None, headers)

    record.headers = {**headers, **(record.headers or {})}
    return record


def _as_object(flat: Sequence[bytes]) -> bytes:
    """Encode the fields as a JSON object of strings. A value that is not UTF-8 is base64-encoded."""
    members: dict[str, str | bytes] = {}
    for field, value in zip(flat[::2], flat[1::2], strict=True):
        if not (name := field.decode(errors="backslashreplace")).startswith(PREFIX):
            try:
                members[name] = value.decode()
            except UnicodeDecodeError:
                members[name] = value
    return msgspec.json.encode(members)


def _parse_origin(value: bytes) -> tuple[str, int, str] | None:
    """Parse the `oms` field into id, born time and host; None if it is malformed."""
    message_id, _, rest = value.partition(b" ")
    try:
        return message_id.decode(), *_born(rest)
    except ValueError:
        return None


@lru_cache(1_000)
def _born(text: bytes) -> tuple[int, str]:
    """Time and host, which the messages of a batch have in common."""
    born, host = text.decode().split(" ", 1)
    return int(born), host


def _as_key(value: bytes) -> str | None:
    try:
        key: str | None = check_header("messageKey", key_of_bytes(value))
    except OMSRuntimeException:
        return None
    return key
