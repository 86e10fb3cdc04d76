"""Encodes and decodes the bytes of a segment file, without any I/O. All integers are big-endian.

A segment begins with a header. It takes 4096 bytes, so that entries never share a sector or page with it:

    0         8         10         12      16           24              32         40     48      52         4096
    | magic   | version | ~version | zeros | base index | base position | capacity | salt | CRC   | zeros …  |
    | OMS-LOG | u16     | u16      | 4     | u64        | u64           | u64      | u64  | u32   |          |

Entries follow. Each is aligned to 8 bytes and lies within one segment, at file offset position - base position + 4096:

    0     4      8       10          12     13     16      24     32       size         multiple of 8
    | CRC | size | magic | size check| kind | lag  | index | term | body … | pad 1 to 8 |
    | u32 | u32  | u16   | u16       | u8   | u24  | u64   | u64  |        | 0xA5 …     |

- `size` counts the header and the body. The size check reveals a damaged size before anything is read with it.
- The CRC-32C covers everything after itself, including the pad. It starts from the CRC of the segment header, which
  holds a salt. So neither bytes of another segment nor a body made to look like entries can pass.
- `kind` is an `EntryKind`.
- `lag` counts the earlier entries that were not yet durable when this one was staged. A valid entry thus proves that
  all entries up to index - 1 - lag had been synced. A lag of `LAG_UNKNOWN` proves nothing.
- The pad is never empty and never zero, so an entry whose last byte is zero was not written completely.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

import google_crc32c
import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.storage.interface import AppendHook, AppendResult, EntryKind

FORMAT = 1
REPLICATED_FORMAT = 2
"""The format of segments from the first control entry on. The layout is the same, but a release that knows only format
1 refuses them, instead of taking a control entry for a torn write."""
KAFKA_FORMAT = 3
"""The format of segments once a queue is used as a Kafka topic. It has the layout and the history file of format 2;
0.1.0 and 0.2.0 refuse it, instead of calling a store whole whose batches they cannot read."""
SEGMENT_HEADER_BYTES = 4096
ENTRY_HEADER_BYTES = 32
ENTRY_MAGIC = 0x4F4D
ENTRY_MARK = b"OM"
DATA = EntryKind.DATA.value
KINDS = frozenset(kind.value for kind in EntryKind)
KIND = DATA << 24
KIND_AT = 12
TAIL_AT = 16
"""Where an entry's tail begins: index, term, body and pad, which are equal on all nodes."""
LAG_UNKNOWN = 0xFFFFFF
SUFFIX = ".seg"
PADS = tuple(b"\xa5" * length for length in range(9))

ENTRY = struct.Struct(">IIHHIQQ")
ENTRY_REST = struct.Struct(">IHHIQQ")
"""The entry header without its CRC."""
_HEAD = struct.Struct(">IHHI")
_TAIL = struct.Struct(">QQ")
_MAGIC = b"OMS-LOG\0"
_HEADER = struct.Struct(">8sHH4xQQQQ")
_CRC = struct.Struct(">I")

crc_extend = google_crc32c.extend


class SegmentHeader(msgspec.Struct, frozen=True):
    """A decoded segment header. `capacity` is the planned file size in bytes. Entry CRCs start from `seed`."""

    base_index: int
    base_position: int
    capacity: int
    salt: int
    seed: int
    version: int = FORMAT


class EntryHeader(msgspec.Struct, frozen=True, gc=False):
    """A decoded entry header whose fields agree with one another; the CRC is not yet checked."""

    crc: int
    size: int
    lag: int
    index: int
    term: int


def encode_segment_header(
    base_index: int, base_position: int, capacity: int, salt: int, version: int = FORMAT
) -> tuple[bytes, int]:
    """Return the first bytes of a segment file, and the seed of its entries' CRCs."""
    fields = _HEADER.pack(_MAGIC, version, version ^ 0xFFFF, base_index, base_position, capacity, salt)
    seed = int(google_crc32c.value(fields))
    return (fields + _CRC.pack(seed)).ljust(SEGMENT_HEADER_BYTES, b"\0"), seed


def decode_segment_header(data: bytes, path: str) -> SegmentHeader:
    """Check and decode a segment header.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format, and `ErrorKind.DAMAGED` for damage.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        raise damaged(path, "the segment header is cut short")

    magic, version, complement, base_index, base_position, capacity, salt = _HEADER.unpack_from(data)
    if magic != _MAGIC or version ^ complement != 0xFFFF:
        raise damaged(path, "this is not a segment header")
    if version not in (FORMAT, REPLICATED_FORMAT, KAFKA_FORMAT):
        raise newer_format(path, version, KAFKA_FORMAT)

    (seed,) = _CRC.unpack_from(data, _HEADER.size)
    if seed != google_crc32c.value(data[: _HEADER.size]):
        raise damaged(path, "the CRC of the segment header does not match")
    return SegmentHeader(base_index, base_position, capacity, salt, seed, version)


def occupied(size: int) -> int:
    """Return the bytes that an entry takes with its pad. `size` counts its header and body."""
    return (size + 8) & ~7


def size_check(size: int) -> int:
    """Return the 16 check bits of a size: the XOR of its two halves, inverted."""
    return ((size ^ (size >> 16)) & 0xFFFF) ^ 0xFFFF


def encode_tail(index: int, term: int, body: bytes) -> bytes:
    """Return the bytes of an entry from `TAIL_AT` on."""
    return b"".join((_TAIL.pack(index, term), body, PADS[8 - len(body) % 8]))


def encode_head(seed: int, size: int, kind: int, lag: int, tail: bytes) -> bytes:
    """Return the bytes before an entry's tail."""
    fields = _HEAD.pack(size, ENTRY_MAGIC, size_check(size), kind << 24 | (lag if lag < LAG_UNKNOWN else LAG_UNKNOWN))
    return _CRC.pack(crc_extend(crc_extend(seed, fields), tail)) + fields


def body_in(tail: bytes, size: int) -> bytes:
    """Return the body from the tail of an entry of `size` bytes."""
    return tail[_TAIL.size : size - TAIL_AT]


def hooked_body(hook: AppendHook, parts: Sequence[bytes], term: int, index: int, position: int) -> bytes:
    """Call an append hook, and return the body that it leaves.

    Raises `Code.BAD_PARAMETER` if the hook changed the body's length.
    """
    body = bytearray().join(parts)
    length = len(body)
    hook(AppendResult(term, index, position, ENTRY_HEADER_BYTES + length, position + ENTRY_HEADER_BYTES), body)
    if len(body) != length:
        step = "Leave room in the body for what the hook writes"
        raise bad_argument(f"the hook changed the body from {length:,} to {len(body):,} bytes", next_step=step)
    return bytes(body)


def decode_entry_header(data: bytes, at: int = 0) -> EntryHeader | None:
    """Decode the header at `at`. Return None if its fields cannot belong to an entry."""
    if len(data) - at < ENTRY_HEADER_BYTES:
        return None

    crc, size, magic, check, kind_lag, index, term = ENTRY.unpack_from(data, at)
    if magic != ENTRY_MAGIC or size < ENTRY_HEADER_BYTES or check != size_check(size) or kind_lag >> 24 not in KINDS:
        return None
    return EntryHeader(crc, size, kind_lag & LAG_UNKNOWN, index, term)


def segment_name(base_position: int) -> str:
    """Return the file name of the segment that starts at a position."""
    return f"{base_position:020d}{SUFFIX}"


def segment_base(name: str) -> int | None:
    """Return the base position in a segment's file name, or None for another file."""
    stem = name.removesuffix(SUFFIX)
    return int(stem) if stem != name and len(stem) == 20 and stem.isdigit() else None


def damage_prefix(path: str, position: int | None = None, index: int | None = None) -> str:
    """Return the start of a damage error's text, which names the place."""
    place = "" if position is None else f" at position {position}"
    if index is not None:
        place += f", index {index}"

    return f"the store is damaged: {path}{place}: "


def damaged(path: str, what: str, *, position: int | None = None, index: int | None = None) -> OMSRuntimeException:
    """Return the error for damage at a place in a file."""
    return error(
        Code.STORAGE_SERVICE_ERROR,
        damage_prefix(path, position, index) + what,
        next_step="Run `oms store verify`; restore a backup, or go on without what is damaged: oms store repair",
        kind=ErrorKind.DAMAGED,
    )


def outside(what: str, first: int, last: int) -> OMSRuntimeException:
    """Return the error for an index or position that the log does not have."""
    return error(
        Code.BAD_PARAMETER, f"{what} is outside the log, which has {first} to {last}", kind=ErrorKind.OUT_OF_RANGE
    )


def too_large(size: int, limit: int) -> OMSRuntimeException:
    """Return the error for an entry that exceeds the log's size limit."""
    what = f"{size:,} bytes would be stored in one entry, but the limit is {limit:,}"
    return error(Code.MESSAGE_BODY_TOO_LARGE, what, next_step="Send fewer messages at once")


def newer_format(path: str, version: int, known: int) -> OMSRuntimeException:
    """Return the error for a file that a newer release wrote."""
    return error(
        Code.UNSUPPORTED_VERSION,
        f"{path} has format {version}, this release reads format {known}",
        next_step="Open the store with the release that wrote it, or a newer one",
    )
