"""Conversion between OMS records and Kafka records, as specified in `spec/mappings/kafka.md`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import count
from typing import Any

from openmessaging.model.batch import OWN_IDS, BatchHeader, with_own
from openmessaging.model.formats.text_fields import PREFIX, from_fields, read_number, to_fields
from openmessaging.model.keys import bytes_of_key, key_of_bytes
from openmessaging.model.message import Record

OPAQUE_KEY = "kafka-key"
"""The Binary property that repeats another client's non-UTF-8 key. Up to 0.2 such a message had no key."""
TOMBSTONE = "kafka_tombstone"
"""The Boolean property of a message whose value is null."""
BORN = "oms"
"""The header that combines id, born time and host, if a message has all three."""
_ORIGIN_HEADERS = ("messageId", "bornTimestamp", "bornHost")
_EVENT, _EVENT_TYPE, _CONTENT_TYPE = "ce_specversion", "ce_datacontenttype", "content-type"

Headers = list[tuple[str, str | bytes | None]]


Native = tuple[bytes | None, str | bytes | None, int, Headers]
"""A Kafka record: value, key, timestamp in ms, headers."""


def natives(
    header: BatchHeader, shared: dict[str, Any], records: Sequence[Record], compact: bool, crc32c: bool
) -> Iterator[Native]:
    """Convert a decoded batch to Kafka records. With `compact`, an empty body becomes a tombstone.

    Unless keys are placed by `crc32c`, the born time has a plus sign, which releases up to 0.2 read but never wrote.

    Retention uses the record timestamp, so a copy such as a dead letter gets the time of copying. With its original
    born time it might be deleted at once.
    """
    born_ms = header.born_ms
    plain = not header.attributes & OWN_IDS and shared.keys() == {"bornHost"}
    sign = "" if crc32c else "+"
    birth = f" {sign}{born_ms} {shared.get('bornHost')}"
    for place, record, message_id in zip(count(), records, header.message_ids(), strict=False):
        value = None if compact and not record.data else record.data
        if plain and not record.headers and not record.properties:
            key, origin = record.message_key, (message_id + birth).encode()
            yield value, key if key is None or key.isascii() else bytes_of_key(key), born_ms, [(BORN, origin)]
        else:
            yield _marked(with_own(header, shared, record, place), value, born_ms, sign)


def _marked(record: Record, value: bytes | None, timestamp_ms: int, sign: str) -> Native:
    """Convert a message that has its own properties or headers."""
    headers = record.headers or {}
    properties = record.properties or {}

    key = None if record.message_key is None else bytes_of_key(record.message_key)
    if OPAQUE_KEY in properties and _is_opaque(properties[OPAQUE_KEY]):
        if key is None:
            key = properties[OPAQUE_KEY]
        else:  # The property came with a message that is being forwarded.
            properties = _without(properties, OPAQUE_KEY)

    if TOMBSTONE in properties:
        if record.data and properties[TOMBSTONE] is True:
            properties = _without(properties, TOMBSTONE)
        elif not record.data:
            value = None if properties[TOMBSTONE] in (True, "true") else b""

    born = headers.get("bornTimestamp")
    if sign and type(born) is int:
        headers = {**headers, "bornTimestamp": f"{born:+}"}

    return value, key, timestamp_ms, _kafka_headers(headers, properties)


def _kafka_headers(headers: dict[str, Any], properties: dict[str, Any]) -> Headers:
    """Convert the header fields and properties of a message to Kafka headers."""
    fields: Headers = []
    birth = [headers.get(name) for name in _ORIGIN_HEADERS]
    if None not in birth:
        fields.append((BORN, "{} {} {}".format(*birth).encode()))
        headers = {name: found for name, found in headers.items() if name not in _ORIGIN_HEADERS}

    # Properties whose names have a meaning in Kafka are renamed.
    names = {BORN: f"{PREFIX}p-{BORN}"}
    if _EVENT in properties:
        names[_CONTENT_TYPE] = f"{PREFIX}p-{_CONTENT_TYPE}"
        if isinstance(properties.get(_EVENT_TYPE), str):
            names[_EVENT_TYPE] = _CONTENT_TYPE

    # Bytes that are not UTF-8 are read as Binary without a type, so they stay as other clients wrote them.
    raw = {name: each for name, each in properties.items() if _is_opaque(each) and not name.startswith(PREFIX)}
    if raw:
        properties = {name: each for name, each in properties.items() if name not in raw}
        fields += [(names.get(name, name), each) for name, each in raw.items()]

    texts = to_fields(Record(b"", None, properties, headers))
    fields += [(names.get(name, name), _whole(text)) for name, text in texts]
    return fields


def _without(properties: dict[str, Any], name: str) -> dict[str, Any]:
    return {other: value for other, value in properties.items() if other != name}


def _whole(text: str) -> str | bytes:
    """Encode a string that contains NUL, where the client would truncate it."""
    return text.encode() if "\0" in text else text


def _is_opaque(value: Any) -> bool:
    if not isinstance(value, bytes):
        return False
    try:
        value.decode()
    except UnicodeDecodeError:
        return True
    return False


def to_record(
    key: bytes | None, body: bytes | None, headers: Iterable[tuple[str, bytes | None]], own: dict[str, Any]
) -> Record:
    """Convert a Kafka record, starting from the header fields `own`. Never raises."""
    others: list[tuple[str, str | bytes]] = [
        (name, value or b"")
        for name, value in headers
        if not (name == BORN and value and _read_origin_header(own, value))
    ]
    text = None if key is None else key_of_bytes(key)
    record = _with_fields(body or b"", text, others, own) if others else Record(body or b"", text, None, own)
    if "messageId" not in own:  # another client's record, or a copy of one
        if body is None:
            record.properties = {**(record.properties or {}), TOMBSTONE: True}
        if text is not None and not text.isascii() and _is_opaque(key):
            record.properties = {**(record.properties or {}), OPAQUE_KEY: key}
    return record


def _read_origin_header(own: dict[str, Any], value: bytes) -> bool:
    """Parse the `oms` header into id, born time and host; returns False if it is malformed."""
    number, _, rest = value.partition(b" ")
    found = read_origin(rest)
    if found is None or not number.isascii():
        return False
    own["messageId"] = number.decode()
    own["bornTimestamp"], own["bornHost"] = found
    return True


@lru_cache(1_000)
def read_origin(text: bytes) -> tuple[int, str] | None:
    """Born time and host, which messages of a batch have in common."""
    try:
        born, host = text.decode().split(" ", 1)
        return read_number(born, "bornTimestamp"), host
    except ValueError:
        return None


def _with_fields(body: bytes, key: str | None, fields: list[tuple[str, str | bytes]], own: dict[str, Any]) -> Record:
    names = {name for name, _ in fields}
    if _EVENT in names and _CONTENT_TYPE in names and _EVENT_TYPE not in names:
        fields = [(_EVENT_TYPE if name == _CONTENT_TYPE else name, value) for name, value in fields]
    record = from_fields(body, key, fields)
    record.headers = {**own, **(record.headers or {})}
    return record
