"""Reads the stored messages of jobs, including those that are not durable yet."""

from __future__ import annotations

from typing import Any

import msgspec

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.queue import Partition
from openmessaging.model.batch import HOLE, OWN_IDS, BatchHeader, decode, decode_one
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Message, Record
from openmessaging.storage.index import IndexEntry

_READ_BYTES = 1 << 20
"""A read begins no further batch after this many bytes."""


class _StoredBatch(msgspec.Struct, gc=False):
    """A decoded batch, as the `Origin` of its messages."""

    entry: IndexEntry
    stored_ms: int
    head: BatchHeader
    shared: dict[str, Any]
    records: list[Record]

    def header(self, name: str, position: int) -> Any:
        if name == "storeTimestamp":
            return self.stored_ms

        if self.head.attributes & OWN_IDS and name in (self.records[position].headers or ()):
            return None  # The message was moved here, and has kept its own.
        if name == "messageId":
            return self.head.message_id(position)
        if name == "bornTimestamp":
            return self.head.born_ms
        return self.shared.get(name)


class MessageReader:
    """Reads by offset, under the runner's lock. It leaves out what is damaged or was compacted away."""

    def __init__(self, contents: StoredContents) -> None:
        self._contents = contents
        self._last: _StoredBatch | None = None

    def read(self, partition: Partition, start: int, end: int) -> tuple[list[tuple[int, int, Message]], int]:
        """Return the offset, store time and message of some in `[start, end)`, and the offset at which to go on."""
        found: list[tuple[int, int, Message]] = []
        size = 0
        alone = end - start == 1
        while start < end and size < _READ_BYTES:
            entry = self._contents.entry(partition.id, start)
            base = entry.base_offset
            if base >= end:
                return found, base

            stop = min(end, base + entry.count)
            if batch := self._decode(partition, entry, alone):
                for offset in range(max(start, base), stop):
                    record = batch.records[offset - base]
                    if record is not HOLE:
                        found.append((offset, batch.stored_ms, Message(record, "", batch, offset - base)))

            size += entry.size
            start = stop
        return found, start

    def get(self, partition_id: int, offset: int) -> Message | None:
        """Return one message, if it is still there."""
        partition = self._contents.state.partitions.get(partition_id)
        if partition is None or not partition.start <= offset < partition.end:
            return None

        found, _ = self.read(partition, offset, offset + 1)
        return found[0][2] if found else None

    def _decode(self, partition: Partition, entry: IndexEntry, alone: bool) -> _StoredBatch | None:
        stored_ms = self._contents.date_of(partition.id, entry)
        if self._last is not None and self._last.entry == entry and self._last.stored_ms == stored_ms:
            return self._last

        data = self._contents.read(partition.id, entry, alone=alone)
        try:
            self._last = _StoredBatch(entry, stored_ms, *(decode_one(data) or decode(data, check=False)))
        except OMSRuntimeException:
            return None
        return self._last
