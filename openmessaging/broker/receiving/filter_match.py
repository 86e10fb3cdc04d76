"""Evaluates a filter on a stored batch, decoding only the fields it uses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Raw

from openmessaging.broker.queue import Partition
from openmessaging.filters import Condition
from openmessaging.filters.condition import FilterView
from openmessaging.model.batch import OWN_IDS, SPARSE, BatchHeader, opened
from openmessaging.storage.index import IndexEntry

_HOLE = FilterView(Raw(b""))


def matching_offsets(data: bytes, condition: Condition, partition: Partition, entry: IndexEntry) -> Sequence[int]:
    """The matching offsets, in order. Raises `Code.STORAGE_SERVICE_ERROR` for damaged bytes."""
    batch = opened(data)
    plain = data if isinstance(batch.payload, memoryview) else batch.payload
    for needle in condition.needles:
        if not any(part in plain for part in needle):
            return ()
    header, shared, records = batch.read(condition.decode, condition.decode_sparse, _HOLE)
    facts = facts_of(shared, partition, entry.timestamp_ms)

    def read(name: str, offset: int) -> Any:
        return _header(name, header, facts, records[offset - entry.base_offset], offset, entry)

    offsets = condition.select(records, entry.base_offset, read)
    if header.attributes & SPARSE:  # offsets removed by compaction never match
        return [offset for offset in offsets if records[offset - entry.base_offset] is not _HOLE]
    return offsets


def _header(name: str, header: BatchHeader, facts: dict[str, Any], record: Any, offset: int, entry: IndexEntry) -> Any:
    """A header as a consumer sees it: values set by the broker take precedence."""
    if name == "messageKey":
        return record.message_key
    return provided(name, header, facts, record.headers or {}, entry.base_offset, offset - entry.base_offset)


def provided(
    name: str, header: BatchHeader, facts: dict[str, Any], own: dict[str, Any], base_offset: int, position: int
) -> Any:
    """A header field of the message at a place in a batch, whose headers are `own`; `facts`: see `facts_of`."""
    if name == "offset":
        return base_offset + position
    if name in ("messageId", "bornTimestamp"):
        if header.attributes & OWN_IDS and own.get(name) not in (None, ""):
            return own[name]
        return header.born_ms if name == "bornTimestamp" else header.message_id(position)
    value = facts.get(name)
    return own.get(name) if value is None else value


def facts_of(shared: dict[str, Any], partition: Partition, store_ms: int) -> dict[str, Any]:
    """The header fields that are the same for all messages of a stored batch."""
    return {**shared, "destination": partition.queue.name, "partition": partition.number, "storeTimestamp": store_ms}
