"""Kafka's record batch (magic 2): checking, reading and writing.

After the header come the records, perhaps compressed. Their numbers are zigzag varints, and a length of -1 is null:

    | length | attributes u8 | time delta | offset delta | key length, key | value length, value | header count |
    per header: | name length, name | value length, value |

The CRC-32C begins at the attributes, so a broker can write the base offset and the leader epoch.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import google_crc32c
import msgspec

from openmessaging.model.kafka.compression import compress, decompress
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.model.keys import key_of_bytes
from openmessaging.model.limits import MAX_BODY_BYTES

HEADER = struct.Struct(">qiibIhiqqqhii")
PREFIX = struct.Struct(">qii")
"""Base offset, length and leader epoch."""
_MAGIC, _MAGIC_AT, _CRC_AT, _CHECKED_FROM = 2, 16, 17, 21
UNCOUNTED = 12
"""Bytes that a batch's length leaves out."""
COMPRESSION_MASK = 0b0111
LOG_APPEND_TIME = 0b1000
"""Attribute bit: every record has the time `max_ms`, which the broker set."""
TRANSACTIONAL = 0b1_0000
CONTROL = 0b10_0000
"""Attribute bit: the batch is the marker that ends a transaction."""
MAX_RECORDS = 1 << 17
MAX_HEADERS = 1 << 19
"""The maximum of headers in a batch. With `MAX_RECORDS` it bounds the time that a compressed batch takes."""
_ONE_BYTE = [bytes((byte,)) for byte in range(128)]
_NULL = _ONE_BYTE[1]


class Header(msgspec.Struct, gc=False):
    """The header of a batch."""

    base_offset: int = 0
    length: int = 0
    leader_epoch: int = 0
    magic: int = _MAGIC
    crc: int = 0
    attributes: int = 0
    last_delta: int = 0
    """The batch's last offset minus its first. Records may be missing, also the last."""
    first_ms: int = -1
    max_ms: int = -1
    producer_id: int = -1
    epoch: int = -1
    sequence: int = -1
    count: int = 0


class KafkaRecord(msgspec.Struct, gc=False):
    """A record, whose offset is `delta` after its batch's."""

    delta: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]] = ()


class CheckedBatch(NamedTuple):
    """A producer's batch that every reader can decode."""

    data: bytes
    header: Header
    decoded_bytes: int
    keyless: int
    """The number of records without a key."""
    min_ms: int


def header_of(data: bytes, at: int = 0) -> Header:
    """The header of the batch at a position."""
    return Header(*HEADER.unpack_from(data, at))


def check(data: bytes) -> CheckedBatch:
    """Validate a producer's batch. Raises KafkaError, and OMSUnsupportException for a missing compression package."""
    if len(data) > _MAGIC_AT and data[_MAGIC_AT] != _MAGIC:
        reason = f"a batch has format {data[_MAGIC_AT]}, not 2. Set the client to Kafka 0.11 or later"
        raise KafkaError(Error.UNSUPPORTED_FOR_MESSAGE_FORMAT, reason)
    if len(data) < HEADER.size or (header := header_of(data)).length + UNCOUNTED != len(data):
        raise KafkaError(Error.INVALID_RECORD, "the records of a partition are not exactly one batch")
    if google_crc32c.value(data[_CHECKED_FROM:]) != header.crc:
        raise KafkaError(Error.CORRUPT_MESSAGE, "the CRC of a batch does not match")
    if header.attributes & ~(COMPRESSION_MASK | TRANSACTIONAL):
        raise KafkaError(Error.INVALID_RECORD, "a batch has attributes that only brokers set")
    if header.count < 1 or header.count != header.last_delta + 1:
        raise KafkaError(Error.INVALID_RECORD, "the count of a batch is 0, or does not fit its last offset")
    if header.producer_id >= 0 and min(header.epoch, header.sequence) < 0:
        raise KafkaError(Error.INVALID_RECORD, "a batch has a producer id, but no epoch or sequence number")
    if header.attributes & TRANSACTIONAL and header.producer_id < 0:
        raise KafkaError(Error.INVALID_RECORD, "a batch of a transaction has no producer id")
    if header.count > MAX_RECORDS:
        raise KafkaError(Error.MESSAGE_TOO_LARGE, f"a batch has more than {MAX_RECORDS:,} records")
    plain, at = _decompressed(data, header)
    try:
        deltas, keyless, escaped = _walk(plain, at, header.count)
    except (IndexError, ValueError) as cause:
        raise KafkaError(Error.INVALID_RECORD, f"a record of a batch cannot be read: {cause}") from cause
    min_ms, max_ms = header.first_ms + min(deltas), header.first_ms + max(deltas)
    if (max(max_ms, 0) - min(min_ms + 1, 0)) >> 63:  # any part of it must be encodable again
        raise KafkaError(Error.INVALID_TIMESTAMP, "the times of a batch, or their distances, are beyond 63 bits")
    if escaped:  # as it came, it would stop Python's Kafka clients, and a node of 0.3.0
        return check(encode(list(records(data)), header))
    if header.max_ms != max_ms:  # some clients leave it out, and searches by time rely on it
        header.max_ms = max_ms
        data = _seal(header, data[HEADER.size :])
    return CheckedBatch(data, header, len(plain) - at, keyless, min_ms)


def _walk(data: bytes, at: int, count: int) -> tuple[list[int], int, list[str]]:
    """Check that records fill the data; return their distinct time deltas, how many lack a key, and the names of
    headers that are not UTF-8.

    This is most of a produce request's work, so short varints are read in place. They stay in zigzag form: an even
    number is twice the value, and 1 is null.
    """
    times, keyless, headers = set(), 0, 0
    escaped: list[str] = []
    for expected in range(0, 2 * count, 2):
        if (size := data[at]) < 128:
            at += 1
        elif (high := data[at + 1]) < 128:
            size += high * 128 - 128
            at += 2
        else:
            size, at = unsigned(data, at)
            if size // 2 > MAX_BODY_BYTES:
                raise KafkaError(Error.MESSAGE_TOO_LARGE, f"a record has more than {MAX_BODY_BYTES:,} bytes")
        start = at
        if data[at] > 127:  # the attributes are unused, and some clients read them as a varint
            raise ValueError("it has unknown attributes")
        if (number := data[at + 1]) < 128:
            at += 2
        else:
            number, at = unsigned(data, at + 1, 64)
        times.add(number)
        if (number := data[at]) < 128:
            at += 1
        elif (high := data[at + 1]) < 128:
            number += high * 128 - 128
            at += 2
        else:
            number, at = unsigned(data, at)
        if number != expected:
            raise ValueError("its offset does not follow the last")
        if (number := data[at]) == 1:
            keyless += 1
            at += 1
        elif number & 129:
            at = _bytes(data, at)[1]
        else:
            at += 1 + (number >> 1)
        if not (number := data[at]) & 129:
            at += 1 + (number >> 1)
        elif not number & 1 and (high := data[at + 1]) < 128:
            at += high * 64 + (number >> 1) - 62
        else:
            at = _bytes(data, at)[1]
        if data[at]:
            found, at = _headers(data, at, MAX_HEADERS - headers, escaped)
            headers += len(found)
        else:
            at += 1
        if 2 * (at - start) != size:
            raise ValueError("its fields do not fit its length")
    if at != len(data):
        raise ValueError("the records do not fit the batch's length")
    return [number >> 1 ^ -(number & 1) for number in times], keyless, escaped


def records(data: bytes) -> Iterator[KafkaRecord]:
    """The records of a batch that was checked. Raises OMSUnsupportException for a missing compression package."""
    header = header_of(data)
    plain, at = _decompressed(data, header)
    appended = header.attributes & LOG_APPEND_TIME
    for _ in range(header.count):
        while plain[at] > 127:  # its length
            at += 1
        time, at = unsigned(plain, at + 2, 64)
        delta, at = unsigned(plain, at)
        key, at = _bytes(plain, at)
        value, at = _bytes(plain, at)
        headers, at = _headers(plain, at, MAX_HEADERS, []) if plain[at] else ((), at + 1)
        timestamp_ms = header.max_ms if appended else header.first_ms + (time >> 1 ^ -(time & 1))
        yield KafkaRecord(delta >> 1, timestamp_ms, key, value, headers)


def encode(found: Sequence[KafkaRecord], header: Header) -> bytes:
    """Write records, also none, as a batch. This sets the header's count, times, length and CRC."""
    times = [record.timestamp_ms for record in found] or [-1]
    header.count, header.first_ms, header.max_ms = len(found), max(times[0], 0), max(times)
    parts: list[bytes] = []
    for record in found:
        fields = [b"\0", _signed(record.timestamp_ms - header.first_ms), varint(2 * record.delta)]
        fields += (_sized(record.key), _sized(record.value), varint(2 * len(record.headers)))
        for name, value in record.headers:
            fields += (_sized(name.encode()), _sized(value))
        parts.append(_sized(b"".join(fields)))
    return _seal(header, compress(header.attributes & COMPRESSION_MASK, b"".join(parts)))


def with_append_time(batch: CheckedBatch, now_ms: int) -> CheckedBatch:
    """The batch with the broker's time in place of the producer's."""
    header = msgspec.structs.replace(batch.header, attributes=batch.header.attributes | LOG_APPEND_TIME, max_ms=now_ms)
    return batch._replace(data=_seal(header, batch.data[HEADER.size :]), header=header, min_ms=now_ms)


def unsigned(data: bytes, at: int, bits: int = 32) -> tuple[int, int]:
    """Read an unsigned varint; return it and the position after it. Raises IndexError and ValueError."""
    number = shift = 0
    while (byte := data[at]) > 127 and shift < bits:
        number |= byte - 128 << shift
        shift += 7
        at += 1
    if shift:
        byte = number | byte << shift
        if shift >= bits or byte >> bits:
            raise ValueError(f"a number has more than {bits} bits")
    return byte, at + 1


def varint(number: int) -> bytes:
    """Write an unsigned varint."""
    return _ONE_BYTE[number] if number < 128 else bytes((number & 127 | 128,)) + varint(number >> 7)


def _signed(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def _sized(data: bytes | None) -> bytes:
    return _NULL if data is None else varint(2 * len(data)) + data


def _bytes(data: bytes, at: int) -> tuple[bytes | None, int]:
    if (size := data[at]) == 1:
        return None, at + 1
    size, at = (size, at + 1) if size < 128 else unsigned(data, at)
    if size & 1:
        raise ValueError("a length is negative")
    end = at + (size >> 1)
    return data[at:end], end


def _headers(data: bytes, at: int, most: int, escaped: list[str]) -> tuple[list[tuple[str, bytes | None]], int]:
    """Read a record's headers. A name that is not UTF-8 is escaped as a key is, and added to `escaped`."""
    count, at = unsigned(data, at)
    if count & 1:
        raise ValueError("its count of headers is negative")
    if count >> 1 > most:
        raise KafkaError(Error.MESSAGE_TOO_LARGE, f"the records of a batch have more than {MAX_HEADERS:,} headers")
    found = []
    for _ in range(count >> 1):
        name, at = _bytes(data, at)
        value, at = _bytes(data, at)
        if name is None:
            raise ValueError("a header has no name")
        try:
            found.append((name.decode(), value))
        except UnicodeDecodeError:
            escaped.append(key_of_bytes(name))
            found.append((escaped[-1], value))
    return found, at


def _decompressed(data: bytes, header: Header) -> tuple[bytes, int]:
    """Bytes that hold the records, and where these begin."""
    kind = header.attributes & COMPRESSION_MASK
    return (decompress(kind, data[HEADER.size :]), 0) if kind else (data, HEADER.size)


def _seal(header: Header, payload: bytes) -> bytes:
    header.length = HEADER.size - UNCOUNTED + len(payload)
    head = HEADER.pack(*msgspec.structs.astuple(header))
    header.crc = google_crc32c.extend(google_crc32c.value(head[_CHECKED_FROM:]), payload)
    return b"".join((head[:_CRC_AT], header.crc.to_bytes(4), head[_CHECKED_FROM:], payload))
