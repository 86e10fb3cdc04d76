"""Batches of entries between two logs: cutting one out of a log's bytes, and checking one that has arrived."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.storage.files import damage_error
from openmessaging.storage.interface import EntryBatch
from openmessaging.storage.segment.format import ENTRY, ENTRY_HEADER_BYTES, KINDS, TAIL_AT, crc_extend

_SIZE_AND_INDEX = struct.Struct(">4xI8xQ")


def whole_entries(data: bytes, first: int, last: int) -> tuple[int, int]:
    """Follow the headers in `data` from entry `first` to at most `last`; return the next index and its offset."""
    unpack = _SIZE_AND_INDEX.unpack_from
    at, end = 0, len(data)
    while first <= last and end - at >= ENTRY_HEADER_BYTES:
        size, index = unpack(data, at)
        after = at + ((size + 8) & ~7)
        if after > end or index != first:
            break
        at = after
        first += 1
    return first, at


def new_entries(batch: EntryBatch, next_index: int, next_position: int) -> Iterator[tuple[int, int, int, bytes]]:
    """Check the entries with which a batch continues a log, and yield size, kind, term and tail of each.

    The tail is the part that is equal in all logs: index, term, body and pad. Raises as `LocalLog.append_batch`.
    """
    if batch.last < next_index:
        return
    data, seed, unpack = batch.data, batch.seed, ENTRY.unpack_from
    index, at = whole_entries(data, batch.first, next_index - 1)
    if index < next_index:
        raise _damaged(index)
    if (index, batch.position + at) != (next_index, next_position):
        raise bad_argument(
            f"entry {index} at position {batch.position + at} does not continue this log, "
            f"which needs entry {next_index} at position {next_position}",
            next_step="Send the entries after the last one that both logs have in common",
        )
    while index <= batch.last:
        if len(data) - at < ENTRY_HEADER_BYTES:
            raise _damaged(index)
        crc, size, _, _, kind_lag, found, term = unpack(data, at)
        after = at + ((size + 8) & ~7)
        tail = data[at + TAIL_AT : after]
        if found != index or crc_extend(crc_extend(seed, data[at + 4 : at + TAIL_AT]), tail) != crc:
            raise _damaged(index)
        kind = kind_lag >> 24
        if kind not in KINDS:
            raise error(
                Code.UNSUPPORTED_VERSION, f"entry {index} is of the unknown kind {kind}", next_step="Upgrade this node"
            )
        yield size, kind, term, tail
        at = after
        index += 1


def _damaged(index: int) -> OMSRuntimeException:
    step = "If it happens again, run `oms store verify` on the node that sent it"
    return damage_error(f"entry {index} arrived damaged", next_step=step)
