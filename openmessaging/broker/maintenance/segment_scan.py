"""Finds the batches in a segment of the log, also if some of its entries are damaged."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate

import msgspec

from openmessaging.broker.entry import Generation, Placed, decode
from openmessaging.broker.maintenance.steps import Steps, cost
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import HEADER, KAFKA_FORMAT, Batch, parse_header
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.index import IndexEntry
from openmessaging.storage.interface import SegmentInfo, StoredEntry


class SegmentBatches:
    """One partition's batches in a segment: end offsets and cumulative sizes, 16 bytes per batch."""

    def __init__(self) -> None:
        self._ends = array("Q")
        self._bytes = array("Q")
        self._ordered = True

    def add(self, end: int, size: int) -> None:
        """Add a batch; a copy of an older one may follow newer ones."""
        if self._ends and end < self._ends[-1]:
            self._ordered = False
        self._ends.append(end)
        self._bytes.append(size)

    def finish(self) -> None:
        """Prepare for lookups, after the last `add`."""
        if not self._ordered:
            order = sorted(range(len(self._ends)), key=self._ends.__getitem__)
            self._ends, self._bytes = (array("Q", map(each.__getitem__, order)) for each in (self._ends, self._bytes))
        self._bytes = array("Q", accumulate(self._bytes, initial=0))

    def beyond(self, limit: int) -> int:
        """Bytes of the batches that do not end at or before an offset."""
        return self._bytes[-1] - self._bytes[bisect_right(self._ends, limit)]

    def last_end(self, limit: int) -> int:
        """The end of the last batch that ends at or before an offset, 0 for none."""
        dead = bisect_right(self._ends, limit)
        return self._ends[dead - 1] if dead else 0


Held = dict[tuple[int, int], SegmentBatches]
"""A segment's batches by partition id and the generation that they are the output of, 0 for none."""


class StoredBatch(msgspec.Struct):
    """A batch at its position in the log. `generation` is that of the compaction that wrote it, or 0."""

    placed: Placed
    generation: int
    position: int
    data: memoryview

    def batch(self) -> Batch:
        """Return the batch in the form in which it is appended."""
        return Batch(bytes(self.data[: HEADER.size]), bytes(self.data[HEADER.size :]), self.placed.count)

    def has_sound_header(self) -> bool:
        """Whether an entry with this batch could be decoded."""
        try:
            header = parse_header(self.data, 0, KAFKA_FORMAT)
        except OMSRuntimeException:
            return False
        return header.size == len(self.data) and header.count == self.placed.count


class SegmentScan:
    """Reads one segment, which ends before the entry `end_index`."""

    def __init__(self, runner: Runner, segment: SegmentInfo, end_index: int) -> None:
        self.segment = segment
        self.held: Held = defaultdict(SegmentBatches)
        self.damage: OMSRuntimeException | None = None
        """Set once an entry could not be read. The batches that are found from then on are unchecked."""
        self._runner = runner
        self._end_index = end_index

    def list_batches(self) -> Steps[None]:
        """Fill `held`. Raises `Code.STORAGE_SERVICE_ERROR`."""
        for effort, batches in self.read():
            for stored in batches:
                end = stored.placed.base_offset + stored.placed.count
                self.held[stored.placed.partition_id, stored.generation].add(end, len(stored.data))
            yield effort

        for of_partition in self.held.values():
            of_partition.finish()

    def read(self) -> Iterator[tuple[int, list[StoredBatch]]]:
        """Yield a few batches at a time, with the cost of finding them. Raises `Code.STORAGE_SERVICE_ERROR`."""
        runner = self._runner
        first = max(self.segment.base_index, runner.engine.reclaimed)  # An earlier leader's segments ended elsewhere.
        position = self.segment.base_position
        try:
            for stored in runner.storage.entries(first, self._end_index - 1):
                batches = _batches_of(stored)
                position = stored.position + stored.size
                yield cost(stored.size, len(batches)), batches
        except OMSRuntimeException as failure:
            if failure.kind != ErrorKind.DAMAGED or runner.replicated:  # A node of a cluster gets intact files instead.
                raise

            self.damage = failure
            yield from self._read_through_indexes(position, failure)

    def _read_through_indexes(self, start: int, damage: OMSRuntimeException) -> Iterator[tuple[int, list[StoredBatch]]]:
        """Find the batches after damage. Nothing there can be trusted to tell where the next entry begins."""
        runner = self._runner
        end = self.segment.base_position + self.segment.size_bytes
        with runner.lock:
            partitions = list(runner.engine.partitions.values())

        for partition in partitions:
            for entry in self._index_entries(partition, damage):
                if not start <= entry.position < end:
                    yield cost(), []
                    continue

                placed = Placed(partition.id, entry.base_offset, entry.count, entry.timestamp_ms)
                generation = partition.generation if entry.base_offset < partition.compacted else 0
                data = memoryview(runner.storage.read(entry.position, entry.size))
                yield cost(entry.size), [StoredBatch(placed, generation, entry.position, data)]

    def _index_entries(self, partition: Partition, damage: OMSRuntimeException) -> Iterator[IndexEntry]:
        """Yield a partition's whole index. Raises `damage` if that is incomplete, since messages could be lost."""
        runner = self._runner
        offset = 0
        end = partition.end
        while True:
            with runner.lock:
                offset = max(offset, partition.start)
                if offset >= end or partition.id not in runner.engine.partitions:
                    return
                entry = runner.indexes.next(partition.id, offset)

            if entry is None:
                raise damage
            offset = entry.base_offset + entry.count
            yield entry


def _batches_of(stored: StoredEntry) -> list[StoredBatch]:
    entry, spans = decode(stored.body)
    label = entry.operations[0] if entry.operations else None
    generation = label.number if isinstance(label, Generation) else 0

    body = memoryview(stored.body)
    return [
        StoredBatch(placed, generation, stored.body_position + start, body[start : start + size])
        for placed, (start, size) in zip(entry.placed, spans, strict=True)
    ]
