"""Kafka's batches in a store, and the conversion for a reader of the other protocol.

A batch of version 2 is our header of 48 bytes, then Kafka's batch as it came (`spec/batch.md`). The header's producer
id and sequence are the server's, because Kafka's repeat in each partition and message ids must not.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import google_crc32c

from openmessaging.model import batch as native
from openmessaging.model.batch import HEADER, HOLE, KAFKA_FORMAT, OWN_IDS, SPARSE, VERSION_AT, Batch, BatchHeader
from openmessaging.model.formats.text_fields import NOT_WRITTEN
from openmessaging.model.kafka import batch as kafka
from openmessaging.model.kafka.batch import CheckedBatch, KafkaRecord
from openmessaging.model.kafka.mapping import natives, to_record
from openmessaging.model.message import Record

BOTH_HEADERS = HEADER.size + kafka.HEADER.size
_FLAGS_AT = HEADER.size + 22
"""The position of the low byte of Kafka's attributes."""
_NOTHING_SHARED = native.encode_shared({})


def is_kafka(data: bytes) -> bool:
    """Whether a stored batch holds one of Kafka's."""
    return data[VERSION_AT] == KAFKA_FORMAT


def decoded_size(head: bytes) -> int:
    """At most how many bytes the records of one of Kafka's batches have after decompression; 0 for a native batch."""
    return _header(head).producer_epoch if is_kafka(head) else 0


def wrap(batch: CheckedBatch, now_ms: int, producer_id: int, sequence: int) -> Batch:
    """Put our header before a producer's batch. The last three arguments make the message ids."""
    return _wrapped(batch.data, batch.header.count, now_ms, producer_id, batch.decoded_bytes, sequence)


def marker(producer_id: int, epoch: int, now_ms: int, *, committed: bool) -> Batch:
    """The batch that ends a transaction in a partition. Key and value begin with the version 0; the key then has the
    outcome, and the value the coordinator's epoch."""
    header = kafka.Header(attributes=kafka.TRANSACTIONAL | kafka.CONTROL, producer_id=producer_id, epoch=epoch)
    return _wrapped(kafka.encode([KafkaRecord(0, now_ms, committed.to_bytes(4), bytes(6))], header), 1, now_ms, 0, 0, 0)


def transactional_header(head: bytes) -> kafka.Header | None:
    """Kafka's header of a stored batch that belongs to a transaction, from its first `BOTH_HEADERS` bytes."""
    if not is_kafka(head) or len(head) < BOTH_HEADERS or not head[_FLAGS_AT] & kafka.TRANSACTIONAL:
        return None
    return kafka.header_of(head, HEADER.size)


def is_marker(head: bytes) -> bool:
    """Whether a stored batch ends a transaction."""
    return is_kafka(head) and bool(head[_FLAGS_AT] & kafka.CONTROL)


def _wrapped(data: bytes, count: int, now_ms: int, producer_id: int, decoded_bytes: int, sequence: int) -> Batch:
    fields = HEADER.pack(0, 0, KAFKA_FORMAT, 0, 0, count, now_ms, 0, producer_id, decoded_bytes, sequence)[VERSION_AT:]
    crc = google_crc32c.extend(google_crc32c.value(fields), data)
    return Batch((len(fields) + len(data)).to_bytes(4) + crc.to_bytes(4) + fields, data, count)


def as_native(data: bytes, *, hidden: bool = False) -> bytes:
    """A stored batch in format 1. Of a marker, or a `hidden` batch of Kafka's, only holes are left.

    Raises `Code.STORAGE_SERVICE_ERROR` if one of Kafka's is damaged, and OMSUnsupportException if the package for its
    compression is missing.
    """
    if not is_kafka(data):
        return data
    if not native.is_whole(data):
        raise native.damaged("its CRC does not match")
    header = _header(data)
    slots: list[Record | None] = [None] * header.count
    for each in () if hidden else kafka_records(data):
        own: dict[str, Any] = {"bornTimestamp": each.timestamp_ms} if each.timestamp_ms >= 0 else {}
        record = slots[each.delta] = to_record(each.key, each.value, each.headers, own)
        if each.headers and record.headers and not NOT_WRITTEN.isdisjoint(record.headers):  # the store sets those
            record.headers = {name: value for name, value in record.headers.items() if name not in NOT_WRITTEN}
    present = [record for record in slots if record is not None]
    batch = native.encode(
        slots,
        shared=_NOTHING_SHARED,
        born_ms=header.born_ms,
        producer_id=header.producer_id,
        first_sequence=header.first_sequence,
        attributes=OWN_IDS | native.attributes_of(present) | (SPARSE if len(present) < len(slots) else 0),
    )
    return batch.head + batch.payload


def kafka_records(data: bytes, compact: bool = False) -> Iterator[KafkaRecord]:
    """The messages of an intact stored batch as Kafka's records. With `compact`, a native empty body becomes null."""
    if is_kafka(data):
        yield from () if is_marker(data) else kafka.records(data[HEADER.size :])
        return
    header, shared, records = native.decode(data, check=False)
    for delta, (value, key, born_ms, fields) in enumerate(natives(header, shared, records, compact, crc32c=True)):
        if (record := records[delta]) is not HOLE:
            own = (record.headers or {}).get("bornTimestamp") if header.attributes & OWN_IDS else None
            timestamp_ms = own if type(own) is int and not own >> 63 else max(born_ms, -1)
            yield KafkaRecord(delta, timestamp_ms, _bytes(key), value, [(name, _bytes(text)) for name, text in fields])


def kafka_attributes(data: bytes) -> int:
    """The attributes for a part of a stored batch in Kafka's form. It belongs to no transaction."""
    return data[_FLAGS_AT] & (kafka.COMPRESSION_MASK | kafka.LOG_APPEND_TIME) if is_kafka(data) else 0


def latest_ms(head: bytes) -> int | None:
    """The latest time of a stored batch's messages, from its first `BOTH_HEADERS` bytes; None if it must be decoded."""
    if is_kafka(head):
        return -1 if is_marker(head) else kafka.header_of(head, HEADER.size).max_ms
    header = _header(head)
    return None if header.attributes & OWN_IDS else header.born_ms


def empty_values(data: bytes) -> set[int]:
    """The positions of the records whose value is empty, and not null."""
    return {record.delta for record in kafka_records(data) if record.value == b""}


def thin(data: bytes, kept: Sequence[int]) -> Batch:
    """As `openmessaging.model.batch.thin`, for one of Kafka's batches."""
    header, first, wanted = _header(data), kept[0], set(kept)
    left = [record for record in kafka_records(data) if record.delta in wanted]
    for record in left:
        record.delta -= first
    last = kept[-1] - first
    encoded = kafka.encode(left, kafka.Header(attributes=kafka_attributes(data), last_delta=last))
    sequence = header.first_sequence + first
    return _wrapped(encoded, last + 1, header.born_ms, header.producer_id, decoded_size(data), sequence)


def _header(data: bytes) -> BatchHeader:
    return BatchHeader(*HEADER.unpack_from(data))


def _bytes(text: str | bytes | None) -> bytes | None:
    return text.encode() if isinstance(text, str) else text
