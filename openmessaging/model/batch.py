"""The format of a batch, which holds messages from one producer for one partition.

The producer encodes a batch once. From then on, the server and the store move it as opaque bytes, and only the consumer
decodes it. `encode` and `decode` are the general paths, and `encode_one` and `decode_one` are fast paths for a single
message.

    0        4        8    9    10       12       16               24       28            36      40             48
    | length | CRC-32C| ver|attr| shared | count  | born ms        | last   | producer id | epoch | first sequence |
    | u32    | u32    | u8 | u8 | u16    | u32    | i64            | +ms u32| u64         | u32   | u64            |
    | shared: MessagePack map of headers that all messages have (bornHost)                                         |
    | records: MessagePack array, perhaps compressed                                                               |

Integers are big-endian. `length` counts the bytes after the first eight, and the CRC covers the same bytes. A record is
the array `[data, messageKey, properties, headers]`.

Message ids are computed rather than stored. The id of message `i` consists of the born time in milliseconds (48 bits),
the producer id (40 bits) and the first sequence number plus `i` (40 bits), written as 32 hexadecimal digits. Ids
therefore sort by time. A `messageId` in the headers of a record takes precedence.

The store writes the location of a batch (base offset, store time and leader epoch) in front of these bytes, so the
producer's bytes and their CRC never change. See `openmessaging.broker.entry`.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import google_crc32c
import msgspec

from openmessaging.model.compression import compress, decompress
from openmessaging.model.compression import damaged as damaged
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.limits import BATCH_BYTES, MAX_BATCH_BYTES
from openmessaging.model.message import Record
from openmessaging.model.timing import expires_ms

if google_crc32c.implementation != "c":
    logging.getLogger("openmessaging").warning(
        "messages cost about half a second of CPU per MiB: google-crc32c has no compiled checksum for this Python. "
        "Use a Python for which it has a wheel, or install the C library crc32c and build google-crc32c from source"
    )

HEADER = struct.Struct(">IIBBHIqIQIQ")
_HEADER_BYTES = HEADER.size
_AFTER_CRC = struct.Struct(">BBHIqIQIQ")
_PREFIX = struct.Struct(">II")
FORMAT = 1
KAFKA_FORMAT = 2
"""The version of a batch that holds one of Kafka's: see `openmessaging.model.kafka.stored`. Only a store has these."""
VERSION_AT = 8
"""Byte position of the version in the header."""
COMPRESSION_MASK = 0b0000_0011
KEYED = 0b0000_0100
"""Attribute bit: at least one message has a key."""
OWN_IDS = 0b0000_1000
"""Attribute bit: messages carry a messageId of their own (moved from elsewhere)."""
ATTRIBUTES_AT = 9
"""Byte position of the attributes in the header."""
EXPIRES = 0b0001_0000
"""Attribute bit: at least one message expires."""
AT_MOST_ONCE = 0b0010_0000
"""Attribute bit: at least one message has qos 1, see `is_at_most_once`."""
SPARSE = 0b1000_0000
"""Attribute bit: removed messages are nil, so the others keep their indices (see `thin`)."""
HOLE = Record(b"")
"""The record that `decode` returns for a removed message; compare with `is`."""
PRODUCER_BITS = 40
SEQUENCE_BITS = 40
MAX_MESSAGES = 1 << 20
SINGLE_BYTES = 16 << 10
"""The size up to which `decode_one` is worth its copies."""
_COPY_BYTES = 64 << 10
"""A larger batch is checked and decoded in place."""
MAX_SHARED_BYTES = (1 << 16) - 1
MAX_DECODED_BYTES = 256 << 20
_HEX_BYTES = [f"{byte:02x}" for byte in range(256)]

type Decode[Kind] = Callable[[bytes | memoryview], Kind]

_encode = msgspec.msgpack.Encoder().encode
_decode_records = msgspec.msgpack.Decoder(list[Record]).decode
_decode_sparse = msgspec.msgpack.Decoder(list[Record | None]).decode
_split = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_shared = msgspec.msgpack.Decoder(dict[str, Any]).decode
_pack_after_crc = _AFTER_CRC.pack
_pack_prefix = _PREFIX.pack
_unpack_header = HEADER.unpack_from
_crc = google_crc32c.value
_extend = google_crc32c.extend


class Batch(msgspec.Struct, gc=False, eq=False):
    """An encoded batch: `head` (48 bytes and the shared headers) and `payload` (the records)."""

    head: bytes
    payload: bytes
    count: int

    @property
    def size(self) -> int:
        """The size of the whole batch in bytes."""
        return len(self.head) + len(self.payload)

    def decoded(self) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
        """Decode the batch without checking its CRC, because this process has made or checked it."""
        header = BatchHeader(*_unpack_header(self.head))
        payload = self.payload
        if header.attributes & COMPRESSION_MASK:
            payload = decompress(header.attributes & COMPRESSION_MASK, payload, MAX_DECODED_BYTES)
        return DecodedBatch(header, self.head, self.payload, payload).read(_decode_records, _decode_sparse, HOLE)


class BatchContinuation(Batch, gc=False, eq=False):
    """A continuation of a batch that was too large to store in one piece."""


class BatchHeader(msgspec.Struct, frozen=True, gc=False):
    """The fields of a batch's fixed header."""

    length: int
    crc: int
    version: int
    attributes: int
    shared_bytes: int
    count: int
    born_ms: int
    last_delta_ms: int
    producer_id: int
    producer_epoch: int
    first_sequence: int

    @property
    def size(self) -> int:
        """The size of the whole batch in bytes."""
        return self.length + 8

    def message_id(self, position: int) -> str:
        """Compute the id of the message at a position."""
        return make_id(self.born_ms, self.producer_id, self.first_sequence + position)

    def message_ids(self) -> list[str]:
        """Compute the ids of all messages, in order."""
        ids = [make_id(self.born_ms, self.producer_id, self.first_sequence)]
        while (made := len(ids)) < self.count:  # Up to 256 ids in a row differ only in their last byte.
            sequence = self.first_sequence + made
            stem = make_id(self.born_ms, self.producer_id, sequence)[:-2]
            low = sequence & 0xFF
            ids += [stem + digits for digits in _HEX_BYTES[low : low + self.count - made]]
        return ids

    @property
    def first_id(self) -> int:
        """The id of the first message, as a number. The other messages have the following numbers."""
        return int(self.message_id(0), 16)


def unknown_header(count: int, born_ms: int = 0) -> BatchHeader:
    """Return a placeholder header for a batch that cannot be read."""
    return BatchHeader(0, 0, FORMAT, 0, 0, count, born_ms, 0, 0, 0, 0)


def make_id(born_ms: int, producer_id: int, sequence: int) -> str:
    """Build a message id from 12 hexadecimal digits of time, 10 of the producer id and 10 of the sequence number."""
    number = (born_ms & 0xFFFFFFFFFFFF) << 80 | (producer_id & 0xFFFFFFFFFF) << 40 | sequence & 0xFFFFFFFFFF
    return number.to_bytes(16, "big").hex()


def encode_shared(headers: dict[str, Any]) -> bytes:
    """Encode the headers that all messages of a producer share. This is done once for all its batches.

    Raises `Code.MESSAGE_HEADER_TOO_LARGE` if they take more than `MAX_SHARED_BYTES`.
    """
    shared = _encode(headers)
    if len(shared) > MAX_SHARED_BYTES:
        raise error(
            Code.MESSAGE_HEADER_TOO_LARGE, f"shared headers of {len(shared):,} bytes, the limit is {MAX_SHARED_BYTES:,}"
        )
    return shared


def encode(
    records: Sequence[Record | None],
    *,
    shared: bytes,
    born_ms: int,
    producer_id: int,
    producer_epoch: int = 0,
    first_sequence: int,
    attributes: int = 0,
    last_delta_ms: int = 0,
) -> Batch:
    """Encode records (None: a removed message, for SPARSE) as one batch.

    The compression bits of `attributes` choose an algorithm.

    Raises `Code.BAD_PARAMETER` for no messages or more than `MAX_MESSAGES`; OMSUnsupportException when the
    compression's package is not installed.
    """
    count = len(records)
    if not 0 < count <= MAX_MESSAGES:
        raise bad_argument(f"a batch of {count:,} messages, the limits are 1 and {MAX_MESSAGES:,}", field="records")

    payload = _encode(records)
    if attributes & COMPRESSION_MASK:
        payload = compress(attributes & COMPRESSION_MASK, payload)

    # The length and the CRC cover everything after them, so they are computed last.
    fields = _AFTER_CRC.pack(
        FORMAT, attributes, len(shared), count, born_ms, last_delta_ms, producer_id, producer_epoch, first_sequence
    )
    after_crc = fields + shared
    length = len(after_crc) + len(payload)
    crc = _extend(_crc(after_crc), payload)
    return Batch(_PREFIX.pack(length, crc) + after_crc, payload, count)


def encode_one(record: Record, attributes: int, shared: bytes, born_ms: int, producer_id: int, sequence: int) -> Batch:
    """Encode one record as an uncompressed batch, for a producer without an epoch: the fast path of `encode`."""
    payload = _encode((record,))
    after_crc = _pack_after_crc(FORMAT, attributes, len(shared), 1, born_ms, 0, producer_id, 0, sequence) + shared
    prefix = _pack_prefix(len(after_crc) + len(payload), _extend(_crc(after_crc), payload))
    return Batch(prefix + after_crc, payload, 1)


def size_of(record: Record) -> int:
    """Return the number of bytes that a record takes in an uncompressed batch."""
    return len(record.data) + len(_encode((record.message_key, record.properties, record.headers))) + 5


def is_at_most_once(record: Record) -> bool:
    """Whether a message has qos 1: it is acknowledged before delivery and never redelivered."""
    return record.headers is not None and record.headers.get("qos") == 1


def attributes_of(records: Sequence[Record]) -> int:
    """Compute the attribute bits `KEYED` and `AT_MOST_ONCE` of records."""
    # List comprehensions are faster than generators here.
    keyed = KEYED if [True for record in records if record.message_key is not None] else 0
    marked = [record for record in records if record.headers and "qos" in record.headers]
    if marked and any(map(is_at_most_once, marked)):
        return keyed | AT_MOST_ONCE
    return keyed


_NOTHING_SHARED = encode_shared({})


def encode_own(records: Sequence[Record], now_ms: int) -> Batch:
    """Encode records that carry their own ids and born times as one batch (`OWN_IDS`)."""
    attributes = OWN_IDS | attributes_of(records)
    timed = [headers for each in records if (headers := each.headers) and "expireTime" in headers]
    if any(expires_ms(headers["bornTimestamp"], headers) for headers in timed):
        attributes |= EXPIRES
    return encode(
        records, shared=_NOTHING_SHARED, born_ms=now_ms, producer_id=0, first_sequence=0, attributes=attributes
    )


def with_own(header: BatchHeader, shared: dict[str, Any], record: Record, position: int) -> Record:
    """Copy a record with the batch's shared fields in its own headers."""
    given = {"messageId": header.message_id(position), "bornTimestamp": header.born_ms, **shared}
    written = record.headers or {}
    # A sender's values for provider-set fields are ignored, unless the message was moved before.
    own: dict[str, Any] = {**given, **written} if header.attributes & OWN_IDS else {**written, **given}
    return Record(record.data, record.message_key, record.properties, own)


def parse_header(data: bytes | memoryview, at: int = 0, newest: int = FORMAT) -> BatchHeader:
    """Parse the fixed header at a position in a buffer, and check every length against the buffer.

    Raises `Code.UNSUPPORTED_VERSION` for a format beyond `newest`, and `ErrorKind.DAMAGED` for bytes that are not a
    batch.
    """
    if len(data) - at < HEADER.size:
        raise damaged("it ends inside the header")

    header = BatchHeader(*HEADER.unpack_from(data, at))
    if not FORMAT <= header.version <= newest:
        raise OMSRuntimeException(
            Code.UNSUPPORTED_VERSION, f"batch format {header.version} is not known", next_step="Upgrade openmessaging"
        )
    if header.length + 8 > len(data) - at or header.length < HEADER.size - 8 + header.shared_bytes:
        raise damaged("its length does not fit")
    if not 0 < header.count <= MAX_MESSAGES:
        raise damaged("its count is out of range")
    return header


def cut(data: bytes | memoryview, header: BatchHeader) -> Batch:
    """Split stored bytes into the head and payload that `encode` returned."""
    at = HEADER.size + header.shared_bytes
    return Batch(bytes(data[:at]), bytes(data[at : header.size]), header.count)


def decode(data: bytes, *, check: bool = True) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
    """Decode header, shared headers and records (HOLE for a removed message). Raises as `opened`."""
    return opened(data, check=check).decoded()


def decode_one(data: bytes) -> tuple[BatchHeader, dict[str, Any], list[Record]] | None:
    """Decode an intact, uncompressed batch of one message: the fast path of `decode`.

    Returns None for any other bytes; `decode` reads those, or says what is wrong with them.
    """
    try:
        header = BatchHeader(*_unpack_header(data))
        if header.count != 1 or header.version != FORMAT or header.attributes & (COMPRESSION_MASK | SPARSE):
            return None
        if header.length + 8 != len(data) or header.crc != _crc(data[8:]):
            return None

        at = _HEADER_BYTES + header.shared_bytes
        records = _decode_records(data[at:])
        if len(records) != 1:
            return None
        return header, _decode_shared(data[_HEADER_BYTES:at]), records
    except struct.error, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


class DecodedBatch(msgspec.Struct, gc=False):
    """A validated batch whose records are decompressed but not yet decoded."""

    header: BatchHeader
    head: bytes
    stored: bytes | memoryview
    """The records as they are stored."""
    payload: bytes | memoryview
    """The same, decompressed."""

    @property
    def batch(self) -> Batch:
        """The batch as it is stored."""
        return Batch(self.head, bytes(self.stored), self.header.count)

    def decoded(self) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
        """Return the header, the shared headers and the records, with HOLE for removed messages. Raises as `read`."""
        return self.read(_decode_records, _decode_sparse, HOLE)

    def read[Kind](
        self, records: Decode[list[Kind]], sparse: Decode[list[Kind | None]], hole: Kind
    ) -> tuple[BatchHeader, dict[str, Any], list[Kind]]:
        """Like `decoded`, but with the caller's decoders for the records, and `hole` for removed messages.

        Raises `ErrorKind.DAMAGED` if the records cannot be decoded.
        """
        try:
            shared = _decode_shared(self.head[HEADER.size :])
            if self.header.attributes & SPARSE:
                found = [hole if record is None else record for record in sparse(self.payload)]
            else:
                found = records(self.payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise damaged(str(cause)) from cause

        if len(found) != self.header.count:
            raise damaged(f"it holds {len(found)} messages, not {self.header.count}")
        return self.header, shared, found


def opened(data: bytes | memoryview, *, check: bool = True) -> DecodedBatch:
    """Validate and decompress the batch at the start of `data`. With `check`, also verify its CRC.

    This never allocates more than `MAX_DECODED_BYTES`.

    Raises:
        OMSRuntimeException: The bytes are damaged (`ErrorKind.DAMAGED`).
        OMSRuntimeException: The batch has a newer format (`ErrorKind.UNSUPPORTED`).
        OMSUnsupportException: The package for its compression is not installed (`ErrorKind.UNSUPPORTED`).
    """
    header = parse_header(data)
    at = HEADER.size + header.shared_bytes
    head = bytes(data[:at])

    stored: bytes | memoryview
    if type(data) is bytes and _COPY_BYTES < len(data) == header.size:  # A large batch is not copied.
        stored = memoryview(data)[at:]
        whole = not check or is_whole(data)
    else:
        stored = bytes(data[at : header.size])
        whole = not check or _extend(_crc(head[8:]), stored) == header.crc
    if not whole:
        raise damaged("its CRC does not match")

    compression = header.attributes & COMPRESSION_MASK
    if compression:
        return DecodedBatch(header, head, stored, decompress(compression, bytes(stored), MAX_DECODED_BYTES))
    return DecodedBatch(header, head, stored, stored)


def is_whole(data: bytes) -> bool:
    """Return whether the bytes are exactly one batch with a matching CRC."""
    size = len(data)
    if size > _COPY_BYTES:
        return _PREFIX.unpack_from(data) == (size - 8, _extend(_crc_before(data[:8]), data))
    return size >= HEADER.size and _PREFIX.unpack_from(data) == (size - 8, _crc(data[8:]))


_CRC_STEPS = [_extend(0xFFFFFFFF, bytes((byte,))) ^ 0xFFFFFFFF for byte in range(256)]
_CRC_UNDO = {step >> 24: (step << 8 ^ byte) & 0xFFFFFFFF for byte, step in enumerate(_CRC_STEPS)}
"""The table of CRC-32C, backwards: the top byte of the register tells which step was the last."""


def _crc_before(prefix: bytes) -> int:
    """Return the CRC that `prefix` extends to 0.

    Starting from this value cancels out the prefix, so the rest of the bytes need not be copied. The CRC library would
    otherwise need that copy, because it does not take a memoryview.
    """
    register = 0xFFFFFFFF
    for byte in reversed(prefix):
        register = (register << 8 & 0xFFFFFFFF) ^ _CRC_UNDO[register >> 24] ^ byte
    return register ^ 0xFFFFFFFF


def thin(data: bytes, kept: Sequence[int]) -> Batch:
    """Re-encode a batch with only the messages at `kept` (ascending, not empty), and holes between them.

    Ids and times are unchanged. Raises as `decode` and `encode`.
    """
    header, _, records = decode(data)
    first, last = kept[0], kept[-1]
    left: list[Record | None] = [None] * (last - first + 1)
    for place in kept:
        left[place - first] = records[place]

    attributes = header.attributes & ~SPARSE
    if len(kept) < len(left):
        attributes |= SPARSE
    return _encode_part(data, header, left, first, attributes)


def _encode_part(head: bytes, header: BatchHeader, records: Sequence[Any], first: int, attributes: int) -> Batch:
    """Encode the records of a batch from the position `first` on, which may be raw, with their ids and times."""
    return encode(
        records,
        shared=head[HEADER.size : HEADER.size + header.shared_bytes],
        born_ms=header.born_ms,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        first_sequence=header.first_sequence + first,
        attributes=attributes,
        last_delta_ms=header.last_delta_ms,
    )


class Parts:
    """Splits a batch into smaller ones without decoding its records. Raises as `opened`."""

    def __init__(self, data: bytes | memoryview) -> None:
        found = opened(data)
        self._head = found.head
        self._header, _, self._records = found.read(_split, _split, msgspec.Raw())  # type: ignore[arg-type] # a hole stays raw nil

    def cut(self, first: int, last: int, max_bytes: int) -> Iterator[tuple[int, Batch]]:
        """Yield (start index, batch) for the messages from `first` to `last` (exclusive).

        Each batch has at most `max_bytes`, or one message. Ids and times are unchanged.
        """
        header = self._header
        records = self._records
        while first < last:
            end = first + 1
            size = len(memoryview(records[first]))
            while end < last:
                size += len(memoryview(records[end]))
                if size > max_bytes:
                    break
                end += 1

            yield first, _encode_part(self._head, header, records[first:end], first, header.attributes)
            first = end


def divided(batch: Batch) -> list[Batch]:
    """Split a large batch for storage, so that reading one message does not read too much."""
    if batch.count == 1 or batch.size <= MAX_BATCH_BYTES:
        return [batch]
    parts = Parts(batch.head + batch.payload).cut(0, batch.count, BATCH_BYTES)
    return [BatchContinuation(each.head, each.payload, each.count) if place else each for place, each in parts]
