"""Finds the batches that a client sends again after losing its connection.

This needs no stored state: it compares producer id, sequence number and born time in the headers of the queue's
batches, at one read per batch stored during the outage.
"""

from __future__ import annotations

from collections.abc import Iterator

from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.batch import HEADER, parse_header
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.storage.index import IndexEntry

MAX_CACHED = 100_000
"""Headers that a search remembers, about 35 MB; further ones are read for each resend."""
_Identity = tuple[int, int, int, int]
"""Born time, producer id, epoch and first sequence: they survive compression, compaction and splitting."""


class ResendSearch:
    """The search for the resends after one outage, which reads each header once for all of them. Not thread-safe."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._cached: dict[tuple[int, _Identity], IndexEntry] = {}
        self._ranges: dict[int, tuple[int, int]] = {}
        """By partition id, the offsets whose batches are cached."""

    def find(self, outgoing: OutgoingBatch, since_ms: int) -> Placement | None:
        """Find a batch stored since `since_ms`; None if absent. A batch that is found is as durable as any send.

        Raises `Code.STORAGE_SERVICE_ERROR` when the log failed.
        """
        runner = self._runner
        header = parse_header(outgoing.batch.head + outgoing.batch.payload)
        wanted = header.born_ms, header.producer_id, header.producer_epoch, header.first_sequence
        with runner.lock:
            runner.tick_locked()
            queue = runner.engine.queues.get(outgoing.destination)
            partitions = [] if queue is None else [*queue.partitions, *queue.delayed_partitions.values()]
            ends = [partition.end for partition in partitions]  # under the lock, the index reaches as far
        for partition, end in zip(partitions, ends, strict=True):
            entry = self._find_in(partition, end, wanted, since_ms)
            if entry is not None and entry.count <= header.count:
                if runner.durable:
                    runner.flush()
                offset = -1 if isinstance(partition, DelayedPartition) else entry.base_offset
                return Placement(partition.number, offset, entry.timestamp_ms, runner.durability)
        return None

    def _find_in(self, partition: Partition, end: int, wanted: _Identity, since_ms: int) -> IndexEntry | None:
        number, cached = partition.id, self._cached
        low, high = self._ranges.get(number, (end, end))
        for identity, entry in self._batches(number, high, end, 0):  # stored since the last resend
            cached[number, identity] = entry
        self._ranges[number] = low, end
        if (found := cached.get((number, wanted))) is not None:
            return found
        for identity, entry in self._batches(number, 0, low, since_ms):
            if len(cached) < MAX_CACHED:
                cached[number, identity] = entry
                self._ranges[number] = entry.base_offset, end
            if identity == wanted:
                return entry
        return None

    def _batches(self, number: int, start: int, end: int, since_ms: int) -> Iterator[tuple[_Identity, IndexEntry]]:
        """A partition's batches in `[start, end)` that were stored since a time, newest first."""
        indexes, storage = self._runner.indexes, self._runner.storage
        while end > start and (entry := indexes.before(number, end)) is not None:
            if entry.timestamp_ms < since_ms and indexes.date_of(number, entry) < since_ms:
                return
            *_, born_ms, _, producer_id, epoch, first = HEADER.unpack(storage.read(entry.position, HEADER.size))
            yield (born_ms, producer_id, epoch, first), entry
            end = entry.base_offset
