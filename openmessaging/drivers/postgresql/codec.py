"""Conversion of messages to the JSON that the SQL functions take, and back from rows.

JSON, because every client library can pass it as one parameter, and asyncpg looks up array types in a way that is not
safe behind a pooler.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.mapping import from_fields, to_fields, unpacked
from openmessaging.model.destination import full_name
from openmessaging.model.message import Record
from openmessaging.model.spi import Original, OutgoingBatch
from openmessaging.model.timing import AbsoluteTiming, unpack_times

DEFAULT_PRIORITY = 5  # the standard's; `model.headers` has it too, but is not public
_decode_fields = msgspec.json.Decoder(dict[str, Any]).decode
Receipt = tuple[str, str, int, int, int]
"""A delivery's queue, group, partition, lease token and offset."""


class Batch(msgspec.Struct, omit_defaults=True):
    """Messages for one partition."""

    queue: str
    partition: int | None
    priority: int
    messages: list[tuple[Any, ...]]
    """Key, fields and body; if delayed, also due time and id."""
    create: int | None = None
    """The number of partitions with which a missing queue is created."""
    delayed: bool = False
    once: dict[str, Any] | None = None
    """The batch's deduplication key, or its producer and sequence numbers."""
    sent_ms: int | None = None
    """The time by this machine's clock, if the database is to convert the due times to its own."""


class Stored(msgspec.Struct):
    """A stored batch's partition, offset and time. They are -1 for a duplicate of a forgotten batch."""

    partition: int = -1
    base_offset: int = -1
    store_ms: int = -1
    original: Original | None = None
    skip: int = 0
    """How far into its original a duplicate begins."""


def to_json(value: object) -> str:
    """Encode a parameter."""
    return msgspec.json.encode(value).decode()


def to_batch(outgoing: OutgoingBatch, create: int | None = None) -> Batch:
    """Encode a batch."""
    records = unpacked(outgoing)
    messages = list(map(to_message, records))
    batch = Batch(
        full_name(outgoing.destination), outgoing.partition, outgoing.priority or DEFAULT_PRIORITY, messages, create
    )
    if outgoing.timing is not None and outgoing.timing.dues is not None:
        batch.delayed = True
        if not isinstance(outgoing.timing, AbsoluteTiming):
            batch.sent_ms = time.time_ns() // 1_000_000
        for at, due_ms in enumerate(unpack_times(outgoing.timing.dues, len(records))):
            messages[at] += (due_ms, (records[at].headers or {})["messageId"])
    if (unique := outgoing.unique) is not None:
        header = outgoing.batch.decoded()[0]
        batch.once = msgspec.structs.asdict(unique) | {
            "key": _bytes(unique.key),
            "first": unique.sequence,
            "last": unique.sequence + len(records) - 1,
            "origin": (header.born_ms, header.producer_id, header.first_sequence),
        }
    return batch


def to_message(record: Record) -> tuple[Any, ...]:
    """Encode one of the messages of a batch."""
    return _bytes(record.message_key), to_json(dict(to_fields(record))), record.data


def _bytes(key: str | None) -> bytes | None:
    return None if key is None else key.encode()  # PostgreSQL's text cannot hold NUL


def to_record(row: Sequence[Any]) -> Record:
    """Decode a row that begins with offset, store time, key, fields and body."""
    offset, stored_ms, key, fields, body = row[:5]
    record = from_fields(body, None if key is None else key.decode(), _decode_fields(fields).items())
    record.headers = {**(record.headers or {}), "offset": offset, "storeTimestamp": stored_ms}
    return record


def to_runs(receipts: Iterable[Receipt]) -> str:
    """Encode receipts as runs of consecutive offsets, in the order in which their rows are to be locked."""
    runs: list[dict[str, Any]] = []
    expected = None
    for receipt in sorted(receipts, key=lambda each: (each[:3], each[4])):
        queue, group, partition, token, offset = receipt
        if receipt != expected:
            runs.append({"queue": queue, "group": group, "partition": partition, "token": token, "first": offset})
        runs[-1]["last"] = offset
        expected = queue, group, partition, token, offset + 1
    return to_json(runs)
