"""Lossless conversion between messages and the form most systems store: a body, a key and named text fields.

    oms-messageId: 0192…           a header field of the standard that is set, by its name
    service: hello                 a property of type String, by its own name
    price: 2.5                     another property as text, whose type is listed below
    oms-types: price=double        types of the properties that are not strings, names percent-encoded
    oms-p-oms-x: y                 a property whose name begins with `oms-`

The body and the key are unchanged. If a system has a native field for a value (key, expiry, priority), it is also set
there, as its driver's page in `spec/mappings/` says. A message without such fields was written by another program: its
fields are properties of type String, or Binary if they are not UTF-8.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import count
from typing import Any

import google_crc32c

from openmessaging.model.batch import (
    FORMAT,
    OWN_IDS,
    PRODUCER_BITS,
    BatchHeader,
    attributes_of,
    make_id,
    with_own,
)
from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.model.headers import FIELDS
from openmessaging.model.http_headers import decode as from_percent
from openmessaging.model.http_headers import encode_value
from openmessaging.model.message import Record
from openmessaging.model.replay import DecodedDelivery, Delivery
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import NEVER, expires_ms
from openmessaging.model.value_text import KINDS, to_text

PREFIX = "oms-"
TYPES = f"{PREFIX}types"
_PROPERTY = f"{PREFIX}p-"
_HEADER_NAMES = {f"{PREFIX}{name}": name for name in FIELDS}
_NUMBERS = frozenset(name for name, field in FIELDS.items() if field.kind != "String")
_NOT_WRITTEN = frozenset(("destination", "messageKey", "partition", "offset", "storeTimestamp", "deliveryCount"))

_PROCESS = secrets.randbits(PRODUCER_BITS)
_numbers = count()


def unpacked(outgoing: OutgoingBatch) -> list[Record]:
    """Unpack a batch into self-contained records: each has the batch's shared fields in its own headers."""
    header, shared, records = outgoing.batch.decoded()
    if header.attributes & OWN_IDS:
        records = [with_own(header, shared, record, place) for place, record in enumerate(records)]
    else:  # fast path for the same result
        given = {"messageId": "", "bornTimestamp": header.born_ms, **shared}
        for record, message_id in zip(records, header.message_ids(), strict=True):
            own = record.headers = {**record.headers, **given} if record.headers else given.copy()
            own["messageId"] = message_id
    if outgoing.priority is not None:
        for record in records:
            (record.headers or {})["priority"] = outgoing.priority
    return records


def packed(destination: str, records: list[Record], now_ms: int, **place: Any) -> Delivery:
    """Pack self-contained records into a delivery. `place`: further fields of `Delivery`."""
    facts = {"partition": 0, "base_offset": 0, "store_ms": 0, "first": 0, "last": len(records), **place}
    where = f"{destination} {facts['partition']}"
    for record in records:
        headers = record.headers
        if not headers or "messageId" not in headers or "bornTimestamp" not in headers:
            _identify(record, where, now_ms)
    attributes = OWN_IDS | attributes_of(records)
    header = BatchHeader(0, 0, FORMAT, attributes, 0, len(records), now_ms, 0, 0, 0, 0)
    return DecodedDelivery(destination, data=b"", header=header, records=records, **facts)


def consecutive(offsets: Sequence[int], times: Sequence[int] | None = None) -> Iterator[slice]:
    """Slices of `offsets` without gaps. A delivery that is read by offset holds one such run.

    With the store `times`, a run also ends where they change, because a delivery has only one.
    """
    begin = 0
    for at in range(1, len(offsets) + 1):
        if at == len(offsets) or offsets[at] != offsets[at - 1] + 1 or (times and times[at] != times[at - 1]):
            yield slice(begin, at)
            begin = at


def stored_deliveries(
    destination: str, partition: int, records: list[Record], offsets: Sequence[int], times: Sequence[int]
) -> list[Delivery]:
    """Pack the records of a partition into deliveries, so that each record keeps its offset and store time."""
    deliveries = []
    for run in consecutive(offsets, times):
        place = {"partition": partition, "base_offset": offsets[run.start], "store_ms": times[run.start]}
        deliveries.append(packed(destination, records[run], times[run.start], **place))
    return deliveries


def is_expired(record: Record, now_ms: int) -> bool:
    """Whether a self-contained record has passed its `expireTime`."""
    headers = record.headers or {}
    return "expireTime" in headers and NEVER != expires_ms(headers.get("bornTimestamp", 0), headers) <= now_ms


def to_fields(record: Record) -> list[tuple[str, str]]:
    """Convert the headers and properties of a self-contained record to text fields."""
    headers = record.headers or {}
    fields = [(PREFIX + name, str(value)) for name, value in headers.items() if name not in _NOT_WRITTEN]
    return fields + _property_fields(record, ())


def to_typed_fields(record: Record, native: tuple[type, ...]) -> list[tuple[str, Any]]:
    """Like `to_fields`, for systems with typed fields: values of the `native` types are not converted."""
    headers = record.headers or {}
    fields: list[tuple[str, Any]] = [
        (PREFIX + name, value) for name, value in headers.items() if name not in _NOT_WRITTEN
    ]
    return fields + _property_fields(record, native)


def _property_fields(record: Record, native: tuple[type, ...]) -> list[tuple[str, Any]]:
    fields: list[tuple[str, Any]] = []
    if record.properties:
        types: list[str] = []
        for name, value in record.properties.items():
            kind, text = ("", value) if type(value) in native else to_text(value)
            fields.append((_PROPERTY + name if name.startswith(PREFIX) else name, text))
            if kind:
                types.append(_typed(name, kind))
        if types:
            fields.append((TYPES, ",".join(types)))
    return fields


def from_fields(body: bytes, key: str | None, fields: Iterable[tuple[str, Any]], typed: bool = False) -> Record:
    """Build a record from a body, a key and fields. With `typed`, non-text values keep their types.

    Never raises: an invalid `oms-` field, which another client may write, becomes a property under its full name.
    """
    read_field = _as_typed if typed else _as_text
    headers: dict[str, Any] = {}
    properties: dict[str, Any] = {}
    types: str | bytes = ""
    for name, value in fields:
        text = value if type(value) is str else read_field(value)
        if not name.startswith(PREFIX):
            properties[name] = text
        elif name == TYPES:
            types = text
        elif name.startswith(_PROPERTY):
            properties[name[len(_PROPERTY) :]] = text
        else:
            _put_header(headers, properties, name, text)
    if types and isinstance(types, str):
        for name, read in _read_types(types):
            given = properties.get(name)
            if isinstance(given, str):
                with suppress(ValueError):
                    properties[name] = read(given)
    return Record(body, key, properties or None, headers or None)


def _put_header(headers: dict[str, Any], properties: dict[str, Any], name: str, text: Any) -> None:
    standard = _HEADER_NAMES.get(name)
    if type(text) is int and standard in _NUMBERS:
        headers[standard] = text
    elif standard is None or not isinstance(text, str):
        properties[name] = text
    elif standard not in _NUMBERS:
        headers[standard] = text
    else:
        try:
            headers[standard] = int(text)
        except ValueError:
            properties[name] = text


@lru_cache(1_000)
def _typed(name: str, kind: str) -> str:
    return f"{encode_value(name).replace(',', '%2C').replace('=', '%3D')}={kind}"


@lru_cache(1_000)
def _read_types(text: str) -> list[tuple[str, Callable[[str], Any]]]:
    """Parse `oms-types` into (name, parser) pairs. Cached, because the messages of a queue mostly share it."""
    kinds: dict[str, Callable[[str], Any]] = {}
    for part in text.split(","):
        name, _, kind = part.partition("=")
        if kind in KINDS:
            with suppress(OMSMessageFormatException):
                kinds[from_percent(TYPES, name)] = KINDS[kind]
    return list(kinds.items())


def _as_typed(value: Any) -> Any:
    """Convert a value to a valid property type, if it is not one already."""
    if isinstance(value, str | bytes | bool | int | float):
        return value
    return bytes(value) if isinstance(value, bytearray | memoryview) else str(value)


def _as_text(value: str | bytes) -> str | bytes:
    if isinstance(value, str):
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def _identify(record: Record, where: str, now_ms: int) -> None:
    """Add an id and a born time to a message from another client. The born time is the store time, or now. The id is
    derived from the offset if there is one, and generated otherwise."""
    headers = record.headers or {}
    born_ms = headers.get("bornTimestamp") or headers.get("storeTimestamp") or now_ms
    offset = headers.get("offset")
    if offset is None:
        new_id = make_id(born_ms, _PROCESS, next(_numbers))
    else:
        new_id = make_id(born_ms, google_crc32c.value(where.encode()), offset)
    record.headers = {"messageId": new_id, "bornTimestamp": born_ms, **headers}
