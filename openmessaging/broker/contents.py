"""Reads stored batches by partition and offset, for the engine and for consumers.

The index (`storage/index.py`) says where a batch is in the log. A consumer gets the batch's bytes as they are stored.
The engine needs decoded messages only for filters, key order, expiry and dead letters, so a few batches are cached in
decoded form.
"""

from __future__ import annotations

import logging
import sys
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from openmessaging.broker.entry import Lease
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving.filter_match import matching_offsets
from openmessaging.broker.state import State
from openmessaging.filters import Condition
from openmessaging.model.batch import (
    ATTRIBUTES_AT,
    EXPIRES,
    HEADER,
    HOLE,
    KAFKA_FORMAT,
    SPARSE,
    VERSION_AT,
    BatchHeader,
    Parts,
    decode,
    is_whole,
    unknown_header,
    with_own,
)
from openmessaging.model.driver.replay import VerifiedDelivery
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.kafka.stored import BOTH_HEADERS, as_native, decoded_size
from openmessaging.model.limits import MAX_BATCH_BYTES
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import NEVER, expires_ms
from openmessaging.storage.index import IndexDamaged, IndexEntry, PartitionIndexes
from openmessaging.storage.interface import Storage

Found = tuple[Lease, int, list[IndexEntry]]
"""A lease, its partition number, and the index entries of its batches."""
_CACHED_BATCHES = 64
_CACHED_BYTES = 16 << 20
"""The size of the cache of converted Kafka batches. One may hold many more messages than a receive asks for."""
_RECENT_BYTES = 1 << 20
_HIDDEN_BATCHES = 200
"""The maximum of markers and aborted batches that one scan passes over, since it holds the lock."""
_ATTRIBUTES_BYTE = 9
"""Byte position of the attributes in a batch."""


_LOG = logging.getLogger("openmessaging.store")
Damaged = dict[int, list[tuple[int, int]]]
"""Offsets that cannot be read, by lease."""


REMOTE_BATCHES = 100
"""Maximum batches per receive of a remote client: each takes time that the server needs for other clients."""


class ByteBudget:
    """The size limit of one receive: see `Engine.decide_receive`. It caches the index entries that it looks up."""

    __slots__ = ("_batches", "_charged", "_entry", "_last", "_left", "_limit", "_size", "met")

    def __init__(
        self,
        entry: Callable[[int, int], IndexEntry],
        max_bytes: int,
        max_batches: int,
        size: Callable[[int, IndexEntry], int] | None = None,
    ) -> None:
        self._entry = entry
        self._size = size
        self._limit = self._left = max_bytes
        self._batches = max_batches
        self._last: tuple[int, IndexEntry] | None = None
        self._charged = -1  # position of the last batch counted: key order splits a batch into many leases
        self.met: dict[tuple[int, int], IndexEntry] = {}
        """Index entries by partition id and requested offset."""

    def __call__(self, partition_id: int, start: int, end: int) -> int:
        """Charge the batches of `[start, end)` to the budget, and return the offset up to which they fit."""
        offset = start
        while offset < end:
            entry = self._find(partition_id, offset)
            if entry.position != self._charged:
                size = entry.size if self._size is None else self._size(partition_id, entry)
                is_too_large = size > self._left and self._left < self._limit  # The first batch always fits.
                if is_too_large or not self._batches:
                    return offset
                self._left -= size
                self._batches -= 1
                self._charged = entry.position

            self.met[partition_id, offset] = entry
            offset = entry.base_offset + entry.count

        return min(offset, end)

    def _find(self, partition_id: int, offset: int) -> IndexEntry:
        """Look up a batch, trying the last one first: with filters and key order, many leases share a batch."""
        if self._last is not None and self._last[0] == partition_id:
            entry = self._last[1]
            if entry.base_offset <= offset < entry.base_offset + entry.count:
                return entry
        entry = self._entry(partition_id, offset)
        self._last = partition_id, entry
        return entry


class StoredContents:
    """Reads stored batches through the index.

    `spans` and `budget` read the index and are called under the runner's lock; `deliveries` reads the log without it.
    """

    def __init__(self, storage: Storage, indexes: PartitionIndexes) -> None:
        self._storage = storage
        self._indexes = indexes
        self.repair: Callable[[int], None] = _no_repair
        """Rebuilds a partition's damaged index from the log."""
        self.state = State()
        """The broker's state, which knows the Kafka topics and the compacted ranges."""

        self._decoded: dict[int, tuple[BatchHeader, dict[str, Any], list[Record]]] = {}
        """Decoded batches, by their position in the log."""
        self._matches: dict[int, tuple[Condition, Sequence[int]]] = {}
        """By position, the filter that a batch was last scanned with, and the offsets that matched."""
        self._converted: dict[int, bytes] = {}
        """Kafka's batches in the native format, by position."""
        self._large: tuple[int, Parts] | None = None
        """The position and the messages of the batch that `_cut_batch` is delivering in pieces."""

        self.place_of: Callable[[int], str] = str
        """Names a partition in log messages."""
        self.report_damage: Callable[[int], bool] = lambda _: False
        """Takes the position of an unreadable batch, and returns whether a node with an intact copy will take over.
        The read then raises `ErrorKind.NOT_LEADER`, so that no message is skipped which the next leader can deliver."""
        self.handing_over = False
        """What `report_damage` returned last."""
        self.damaged: dict[int, tuple[int, IndexEntry]] = {}
        """Unreadable batches that were already logged, by position, with their partition ids."""

    def budget(self, max_bytes: int, *, remote: bool = False) -> ByteBudget:
        """Return a budget of `max_bytes` for all leases of one receive.

        It always admits one batch. With `remote`, it admits at most `REMOTE_BATCHES`.
        """
        size = self._delivered_size if self.state.topics else None
        return ByteBudget(self.entry, max_bytes, REMOTE_BATCHES if remote else sys.maxsize, size)

    def _delivered_size(self, partition_id: int, entry: IndexEntry) -> int:
        """Estimate the size of a batch for a native consumer, which gets Kafka's batches decompressed."""
        if self.state.partitions[partition_id].queue.topic is not None:
            with suppress(OMSRuntimeException):  # reading the batch reports it
                return max(entry.size, decoded_size(self._storage.read(entry.position, HEADER.size)))
        return entry.size

    def spans(self, lease: Lease, budget: ByteBudget | None = None) -> list[IndexEntry]:
        """Return the index entries of the batches that a lease covers, reusing those that `budget` has cached."""
        cached = budget.met if budget is not None else {}
        found: list[IndexEntry] = []
        offset = lease.start

        while offset < lease.end:
            entry = cached.get((lease.partition_id, offset)) or self.entry(lease.partition_id, offset)
            if entry.base_offset >= lease.end:
                break
            found.append(entry)
            offset = entry.base_offset + entry.count

        return found

    def found(self, leases: Sequence[Lease], state: State, budget: ByteBudget | None = None) -> list[Found]:
        """Return each lease with the number of its partition and its `spans`."""
        return [(lease, state.partitions[lease.partition_id].number, self.spans(lease, budget)) for lease in leases]

    def deliveries_of(self, queue: str, found: Sequence[Found], damaged: Damaged | None = None) -> list[Delivery]:
        """Read the `deliveries` of several leases."""
        seen: dict[int, bytes] = {}
        deliveries: list[Delivery] = []
        try:
            for lease, number, spans in found:
                deliveries += self.deliveries(queue, number, lease, spans, seen, damaged)
        except OMSRuntimeException as failure:
            if damaged is None or failure.kind != ErrorKind.NOT_LEADER:
                raise
            # All leases are given back, so that the next leader delivers the messages in order.
            damaged.update((lease.lease_id, [(lease.start, lease.end)]) for lease, _, _ in found)
            return []

        return deliveries

    def deliveries(
        self,
        queue: str,
        number: int,
        lease: Lease,
        spans: list[IndexEntry],
        seen: dict[int, bytes],
        damaged: Damaged | None = None,
    ) -> list[Delivery]:
        """Read a lease's messages in their stored form.

        A batch that several leases share is read once, and cached in `seen`. An unreadable batch is skipped, logged,
        and added to `damaged`.

        Raises `Code.BAD_PARAMETER` if a segment was reclaimed since `spans` were looked up.
        """
        found: list[Delivery] = []
        for entry in spans:
            # The lease covers the messages `[first, last)` of this batch.
            base = entry.base_offset
            first = max(lease.start - base, 0)
            last = min(lease.end - base, entry.count)

            data = seen.get(entry.position)
            if data is None:
                data = seen[entry.position] = self.read(lease.partition_id, entry)
            if not data:
                if damaged is not None:
                    damaged.setdefault(lease.lease_id, []).append((base + first, base + last))
                continue

            was_converted = len(data) != entry.size
            if last - first < entry.count and (was_converted or entry.size > MAX_BATCH_BYTES):
                data = self._cut_batch(entry, data, first, last)
                base += first
                last -= first
                first = 0

            message_runs = runs(data, first, last) if data[_ATTRIBUTES_BYTE] & SPARSE else ((first, last),)
            for start, end in message_runs:
                found.append(
                    VerifiedDelivery(
                        queue,
                        number,
                        base,
                        entry.timestamp_ms,
                        data,
                        start,
                        end,
                        lease.lease_id,
                        lease.attempt,
                        lease.deadline_ms,
                    )
                )
        return found

    def read(self, partition_id: int, entry: IndexEntry, *, convert: bool = True, alone: bool = False) -> bytes:
        """Read a batch and verify its CRC. Return empty bytes if it is damaged.

        With `convert`, a Kafka batch is returned in the native format. `alone` says that the neighbouring batches will
        not be read, so an old batch is not worth a block of the log's cache.
        """
        if self._converted and convert:
            cached = self._converted.get(entry.position)
            if cached:
                return cached

        try:
            if alone and entry.position + _RECENT_BYTES < self._storage.max_position():
                data = self._storage.slice(entry.position, entry.size)
            else:
                data = self._storage.read(entry.position, entry.size)

            if is_whole(data):
                if data[VERSION_AT] == KAFKA_FORMAT and convert:
                    return self._convert(partition_id, entry, data)
                return data
            problem = "its bytes have changed"
        except OMSRuntimeException as failure:
            if failure.code != Code.STORAGE_SERVICE_ERROR:
                raise
            problem = failure.reason

        self._leave_to_next_leader(entry)
        self._log_damage(partition_id, entry, problem)
        return b""

    def _convert(self, partition_id: int, entry: IndexEntry, data: bytes) -> bytes:
        """Convert a Kafka batch to the native format, and cache the result."""
        sizes = [*map(len, self._converted.copy().values())]  # other threads read too
        if len(sizes) >= _CACHED_BATCHES or sum(sizes) > _CACHED_BYTES:
            self._converted.clear()

        partition = self.state.partitions.get(partition_id)
        hidden = partition is None or partition.hides(data, entry.base_offset + entry.count - 1)
        converted = self._converted[entry.position] = as_native(data, hidden=hidden)
        return converted

    def _leave_to_next_leader(self, entry: IndexEntry) -> None:
        """Report a damaged batch. Raises `ErrorKind.NOT_LEADER` if a node with an intact copy will take over."""
        self.handing_over = self.report_damage(entry.position)
        if self.handing_over:
            reason = "this node's copy of a message is damaged, and it is handing the leadership over"
            raise OMSRuntimeException(
                Code.SERVICE_NOT_AVAILABLE, reason, next_step="Connect to the new leader", kind=ErrorKind.NOT_LEADER
            )

    def _log_damage(self, partition_id: int, entry: IndexEntry, what: str) -> None:
        """Log a damaged batch once."""
        if entry.position in self.damaged:
            return
        self.damaged[entry.position] = partition_id, entry

        last = entry.base_offset + entry.count - 1
        offsets = f"offset {last}" if entry.count == 1 else f"offsets {entry.base_offset} to {last}"
        _LOG.error(
            "%s, %s cannot be read and is left out: %s (position %d of the log); see `oms store verify`",
            self.place_of(partition_id),
            offsets,
            what,
            entry.position,
        )

    def _cut_batch(self, entry: IndexEntry, data: bytes, first: int, last: int) -> bytes:
        """Return the messages `[first, last)` of a converted or very large batch, as a batch of their own.

        The whole batch is cached until its last message is read, so that consecutive receives decode it only once.
        """
        cached = self._large
        if cached is None or cached[0] != entry.position:
            cached = self._large = entry.position, Parts(data)
        if last == entry.count:
            self._large = None

        ((_, batch),) = cached[1].cut(first, last, sys.maxsize)
        return batch.head + batch.payload

    def live(self, partition_id: int, start: int, end: int, wanted: int) -> tuple[int, list[tuple[int, int]]]:
        """Scan `[start, end)` for up to `wanted` messages, and find the holes between them: see `Contents.live`."""
        partition = self.state.partitions[partition_id]
        holes: list[tuple[int, int]] = []
        hidden_batches = 0
        offset = start
        while offset < end and wanted > 0 and hidden_batches < _HIDDEN_BATCHES:
            entry = self.entry(partition_id, offset)
            base = entry.base_offset
            if base > offset:  # Compaction has removed whole batches here.
                _append_range(holes, offset, min(base, end))
                offset = base
                continue

            first = offset - base
            last = min(end - base, entry.count)
            if partition.compacted <= base < partition.transactions.end and self._is_hidden(partition, entry):
                _append_range(holes, offset, base + last)
                offset = base + last
                hidden_batches += 1
                continue

            if base < partition.compacted:
                header, _, records = self._decode_or_placeholders(partition_id, entry)
                if header.attributes & SPARSE:  # Compaction has removed some messages of this batch.
                    while first < last and wanted > 0:
                        if records[first] is HOLE:
                            _append_range(holes, base + first, base + first + 1)
                        else:
                            wanted -= 1
                        first += 1
                    offset = base + first
                    continue

            taken = min(last - first, wanted)
            wanted -= taken
            offset += taken
        return min(offset, end), holes

    def _is_hidden(self, partition: Partition, entry: IndexEntry) -> bool:
        """Return whether a batch is a transaction marker, or belongs to an aborted Kafka transaction.

        An unreadable batch is not hidden, so that its delivery reports the damage.
        """
        try:
            head = self._storage.read(entry.position, min(entry.size, BOTH_HEADERS))
        except OMSRuntimeException:
            return False
        return partition.hides(head, entry.base_offset + entry.count - 1)

    def raw(self, partition_id: int, offset: int) -> tuple[int, int, bytes]:
        """Return the start offset, end offset and bytes of the batch at an offset: see `Contents.raw`."""
        entry = self.entry(partition_id, offset)
        data = self.read(partition_id, entry)
        return entry.base_offset, entry.base_offset + entry.count, data

    def before(self, partition_id: int, offset: int) -> int | None:
        """Return the first offset of the last batch that begins before an offset, or None if there is none."""
        entry = self._indexes.before(partition_id, offset)
        return None if entry is None else entry.base_offset

    def keys(self, partition_id: int, start: int, end: int) -> list[str | None]:
        """Return the message keys of the offsets `[start, end)`, with None for a message that is gone."""
        keys: list[str | None] = []
        while start < end:
            entry = self.entry(partition_id, start)
            if entry.base_offset > start:
                gap = min(end, entry.base_offset) - start
                keys += [None] * gap
                start += gap
                continue

            _, _, records = self._decode_or_placeholders(partition_id, entry)
            stop = min(end, entry.base_offset + entry.count)
            keys += [record.message_key for record in records[start - entry.base_offset : stop - entry.base_offset]]
            start = stop
        return keys

    def properties(self, partition_id: int, start: int, end: int) -> tuple[Sequence[dict[str, Any] | None], int]:
        """Read the properties of the messages from `start` on, within one batch: see `Contents.properties`."""
        entry = self.entry(partition_id, start)
        base = entry.base_offset
        if base > start:
            return [{}] * (min(end, base) - start), 0

        decoded_bytes = 0 if entry.position in self._decoded else entry.size
        try:
            _, _, records = self._decode(partition_id, entry)
        except OMSRuntimeException as failure:
            if failure.code != Code.STORAGE_SERVICE_ERROR:
                raise
            return [None] * (min(end, base + entry.count) - start), decoded_bytes
        return [record.properties or {} for record in records[start - base : end - base]], decoded_bytes

    def matching(
        self, partition: Partition, start: int, end: int, condition: Condition
    ) -> tuple[Sequence[int], int, int]:
        """Apply a filter to the batch that holds `start`: see `Contents.matching`."""
        entry = self.entry(partition.id, start)
        if entry.base_offset > start:
            return (), min(end, entry.base_offset), 0

        cached = self._matches.get(entry.position)
        if cached is None or cached[0] is not condition:
            if len(self._matches) >= _CACHED_BATCHES:
                self._matches.clear()
            data = self.read(partition.id, entry)
            if data:
                cached = condition, matching_offsets(data, condition, partition, entry)
            else:  # A damaged batch must not be settled as a mismatch. Its delivery reports the damage.
                cached = condition, range(entry.base_offset, entry.base_offset + entry.count)
            self._matches[entry.position] = cached

        offsets = cached[1]
        stop = min(end, entry.base_offset + entry.count)
        first = bisect_left(offsets, start)
        return offsets[first : bisect_left(offsets, stop, first)], stop, entry.size

    def message(self, partition_id: int, offset: int) -> tuple[BatchHeader, dict[str, Any], Record, int]:
        """Return a message as its batch's header, the shared headers, its record, and its place in the batch."""
        entry = self.entry(partition_id, offset)
        header, shared, records = self._decode(partition_id, entry)
        place = offset - entry.base_offset
        return header, shared, records[place], place

    def expiries(self, partition_id: int, start: int, end: int) -> list[int]:
        """Return the expiry times of the messages `[start, end)`, in ms since the epoch. 0 means never."""
        found: list[int] = []
        while start < end:
            entry = self.entry(partition_id, start)
            stop = min(end, entry.base_offset + entry.count)
            if self._storage.read(entry.position + ATTRIBUTES_AT, 1)[0] & EXPIRES:
                header, shared, records = self._decode_or_placeholders(partition_id, entry)
                for place in range(start - entry.base_offset, stop - entry.base_offset):
                    headers = with_own(header, shared, records[place], place).headers or {}
                    found.append(expires_ms(headers["bornTimestamp"], headers))
            else:
                found += [NEVER] * (stop - start)

            start = stop

        return found

    def store_ms(self, partition_id: int, offset: int) -> int:
        """Return the time at which a message was stored. It differs from `storeTimestamp` if the clock was wrong."""
        return self.date_of(partition_id, self.entry(partition_id, offset))

    def date_of(self, partition_id: int, entry: IndexEntry) -> int:
        """Return `store_ms` for a batch."""
        try:
            return self._indexes.date_of(partition_id, entry)
        except IndexDamaged:  # The damage is in another entry, and is repaired when that one is needed.
            return entry.timestamp_ms

    def size(self, partition_id: int, start: int, end: int) -> int:
        """Return the bytes of the batches that end after `start`, but not after `end`.

        The first calls on a long index each add up a part of it, and meanwhile estimate from a single batch.
        """
        if start >= end:
            return 0

        try:
            return self._size(partition_id, start, end)
        except IndexDamaged:
            self.repair(partition_id)
            return self._size(partition_id, start, end)

    def _size(self, partition_id: int, start: int, end: int) -> int:
        if not self._indexes.add_up(partition_id):
            return self._indexes.size(partition_id, start, end).bytes

        sample = self._indexes.next(partition_id, start)
        return 0 if sample is None else sample.size * (end - start) // sample.count

    def stored(self, partition_id: int, offset: int) -> bytes:
        """Return the batch that holds an offset, exactly as it is stored."""
        entry = self.entry(partition_id, offset)
        return self._storage.read(entry.position, entry.size)

    def _decode(self, partition_id: int, entry: IndexEntry) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
        """Return a batch's header, shared headers and records, from the cache if possible."""
        found = self._decoded.get(entry.position)
        if found is not None:
            return found

        try:
            data = self._converted.get(entry.position) or self._storage.read(entry.position, entry.size)
            if data[VERSION_AT] == KAFKA_FORMAT:
                data = self._convert(partition_id, entry, data)
            found = decode(data)
        except OMSRuntimeException as cause:
            if cause.code == Code.STORAGE_SERVICE_ERROR:
                self._leave_to_next_leader(entry)
            place = f"partition {partition_id}, offset {entry.base_offset}, position {entry.position} of the log"
            raise cause.located(place) from cause

        if len(self._decoded) >= _CACHED_BATCHES:
            self._decoded.clear()
        self._decoded[entry.position] = found
        return found

    def _decode_or_placeholders(
        self, partition_id: int, entry: IndexEntry
    ) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
        """Decode a batch, or return placeholders if it is damaged.

        The placeholders are leased as usual, and their delivery reports the damage.
        """
        try:
            return self._decode(partition_id, entry)
        except OMSRuntimeException as failure:
            if failure.code != Code.STORAGE_SERVICE_ERROR:
                raise
            return unknown_header(entry.count, entry.timestamp_ms), {}, [Record(b"")] * entry.count

    def entry(self, partition_id: int, offset: int) -> IndexEntry:
        """Return the index entry of the batch that holds an offset or, after a compaction, follows it.

        Raises `Code.STORAGE_SERVICE_ERROR` if the index has no such entry.
        """
        try:
            entry = self._indexes.find(partition_id, offset)
        except IndexDamaged:
            self.repair(partition_id)
            entry = self._indexes.find(partition_id, offset)
        if entry is not None:
            return entry

        partition = self.state.partitions.get(partition_id)
        if partition and offset < partition.compacted:
            entry = self._indexes.next(partition_id, offset)
        if entry is None:
            raise OMSRuntimeException(
                Code.STORAGE_SERVICE_ERROR,
                f"the index of partition {partition_id} has no entry for offset {offset}",
                next_step="Run `oms store verify`",
            )
        return entry


def runs(data: bytes, first: int, last: int) -> list[tuple[int, int]]:
    """Return the ranges within `[first, last)` of a sparse batch that hold messages."""
    found: list[tuple[int, int]] = []
    _, _, records = decode(data)
    for place in range(first, last):
        if records[place] is not HOLE:
            _append_range(found, place, place + 1)
    return found


def _append_range(found: list[tuple[int, int]], start: int, end: int) -> None:
    """Append a range, merging it with the last one if they touch."""
    if found and found[-1][1] == start:
        found[-1] = found[-1][0], end
    else:
        found.append((start, end))


def _no_repair(partition_id: int) -> None:
    """The default `repair`: the repeated lookup then raises."""
