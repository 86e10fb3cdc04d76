"""Validation of incoming batches, and trimming of outgoing ones to the frame limit.

Batches are validated once, here; later code trusts their headers.

A response over the client's frame limit would be requested again forever. Stored data can exceed that limit: a
large list sent to an embedded store, or many single deliveries that each carry their whole batch.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.model.batch import (
    HEADER,
    MAX_SHARED_BYTES,
    OWN_IDS,
    SINGLE_BYTES,
    Batch,
    BatchHeader,
    Parts,
    decode_one,
    opened,
)
from openmessaging.model.driver.transaction import Preparation
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, bad_format, error
from openmessaging.model.headers import check_types
from openmessaging.model.key_value import MAX_PROPERTIES_BYTES, check_size
from openmessaging.model.limits import MAX_BATCH_BYTES
from openmessaging.model.message import Record, body_too_large
from openmessaging.model.spi import Delivery, OutgoingBatch
from openmessaging.model.timing import Timing
from openmessaging.wire import SendItem

_is_id = re.compile("[0-9a-fA-F]{1,32}").fullmatch
_encode = msgspec.msgpack.Encoder().encode

OVERHEAD_BYTES = 1024
"""Maximum overhead of a delivery besides its batch. A full queue name may take 513 bytes."""


def validate_send(item: SendItem, max_body_bytes: int) -> OutgoingBatch:
    """Validate a batch for storing.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a malformed batch; OMSMessageFormatException
    (`Code.BAD_REQUEST`) for a header of a wrong type, and `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`,
    `Code.MESSAGE_HEADER_TOO_LARGE`, `Code.MESSAGE_BODY_TOO_LARGE` for properties, headers or a body over the limit;
    `Code.UNSUPPORTED_VERSION` for a newer format; OMSUnsupportException for a compression that is not installed.
    """
    size = len(item.batch)
    if size < SINGLE_BYTES and size < max_body_bytes and (found := decode_one(data := bytes(item.batch))):
        at = HEADER.size + found[0].shared_bytes
        batch = Batch(data[:at], data[at:], 1)
        _check_headers(*found, item.timing)
    else:
        batch = validate_batch(item.batch, max_body_bytes, item.timing)
    return OutgoingBatch(item.destination, item.partition, batch, item.priority, item.timing, item.unique)


def validate_prepared(preparation: Preparation, max_body_bytes: int) -> Preparation:
    """Validate a prepared message for storing. Raises as `validate_send`."""
    validate_outgoing([preparation.batch], max_body_bytes)
    return preparation


def validate_outgoing(batches: Sequence[OutgoingBatch], max_body_bytes: int) -> None:
    """Validate the batches in a call's arguments, and correct their counts in place. Raises as `validate_send`."""
    for each in batches:
        each.batch = validate_batch(each.batch.head + each.batch.payload, max_body_bytes, each.timing)


def validate_batch(data: bytes | memoryview, max_body_bytes: int, timing: Timing | None = None) -> Batch:
    """Parse and validate a batch. Raises as `validate_send`."""
    try:
        batch = opened(data)
        header, shared, records = batch.decoded()
    except OMSRuntimeException as failure:
        if failure.field == "compression":  # the sender has its package, and would look there
            raise failure.located("on the server") from failure
        if failure.code != Code.STORAGE_SERVICE_ERROR:
            raise
        step = "Send what the batch format describes (spec/batch.md)"
        raise bad_argument(failure.reason, next_step=step, field="batch") from failure
    if header.size != len(data):
        raise bad_argument(f"{len(data) - header.size:,} bytes after the batch", field="batch")
    marked = [record for record in records if record.headers or record.properties]
    _check_headers(header, shared, marked, timing)
    if len(batch.payload) > max_body_bytes:
        longest = max(len(record.data) for record in records)
        if longest > max_body_bytes:
            raise body_too_large(longest, max_body_bytes)
    # Most batches have too little beside their bodies to exceed these limits.
    if marked and len(batch.payload) - sum([len(record.data) for record in records]) > MAX_PROPERTIES_BYTES:
        for record in marked:
            # A copy may be of a Kafka record, whose headers only the size of its batch limits.
            if record.properties and not header.attributes & OWN_IDS:
                check_size(record.properties)
            if record.headers and (size := len(_encode(record.headers))) > MAX_SHARED_BYTES:
                reason = f"the headers of a message have {size:,} bytes, the limit is {MAX_SHARED_BYTES:,}"
                raise error(Code.MESSAGE_HEADER_TOO_LARGE, reason, next_step="Use the body", field="headers")
    return batch.batch


def _check_headers(header: BatchHeader, shared: dict[str, Any], records: list[Record], timing: Timing | None) -> None:
    """Refuse headers of a wrong type: they would fail when the message is due or moved, and at each replay."""
    indexed_by_id = timing is not None and timing.dues is not None and header.attributes & OWN_IDS
    for headers in (shared, *[record.headers for record in records if record.headers]):
        check_types(headers)
        if indexed_by_id and not _is_id(given := headers.get("messageId", "0") or ""):
            raise bad_format("messageId", f"{given!r:.80} of a delayed message is not up to 32 hexadecimal digits")


def fitting(deliveries: Sequence[Delivery], max_bytes: int) -> tuple[list[Delivery], list[Delivery]]:
    """Split deliveries into those that fit in `max_bytes` (at least one message) and the rest.

    If not all fit, each batch is first trimmed to its delivered messages. Raises OMSRuntimeException
    (`Code.STORAGE_SERVICE_ERROR`).
    """
    if _size(deliveries) <= max_bytes:
        return list(deliveries), []
    batches: dict[int, Parts] = {}
    found: list[Delivery] = []
    for each in deliveries:
        parts = batches.get(id(each.data))
        if parts is None:
            parts = batches[id(each.data)] = Parts(each.data)
        for first, batch in parts.cut(each.first, each.last, min(max_bytes, MAX_BATCH_BYTES)):
            base, data = each.base_offset + first, batch.head + batch.payload
            found.append(replace(each, base_offset=base, data=data, first=0, last=batch.count))
    taken = 1
    left = max_bytes - _size(found[:1])
    while taken < len(found) and (left := left - _size(found[taken : taken + 1])) >= 0:
        taken += 1
    return found[:taken], found[taken:]


def last_fitting(delivery: Delivery, max_bytes: int) -> Delivery:
    """Return as much of the end of a delivery as fits in `max_bytes`, for reading backwards."""
    if _size((delivery,)) <= max_bytes:
        return delivery
    found, left = fitting((delivery,), max_bytes)
    return (found + left)[-1]


def _size(deliveries: Sequence[Delivery]) -> int:
    size = 0
    for each in deliveries:
        size += len(each.data) + OVERHEAD_BYTES
    return size
