"""Builds partition indexes from the log: after damage, and for a compaction that another process made."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Generation, Placed, decode
from openmessaging.broker.queue import Partition
from openmessaging.storage.index import IndexEntry, PartitionIndexes
from openmessaging.storage.interface import Storage, StoredEntry

_MOVED = struct.Struct("=IQIq")
"""Count, position, size and store time of a copied batch. All of a backlog may be copies."""


def index_compaction(storage: Storage, indexes: PartitionIndexes, partition: Partition, index: int) -> None:
    """Switch a partition's index to the output of the compaction that the entry at `index` completed.

    Reads only the entries written during the pass. Raises `Code.BAD_PARAMETER` if they were dropped,
    `Code.STORAGE_SERVICE_ERROR`, OSError.
    """
    new = indexes.rewrite(partition.id)
    try:
        entries = storage.entries(partition.first_index, index)
        for _, placed, position, size in _stored(entries, {partition.id: partition}, kept=True):
            new.add(IndexEntry(placed.base_offset, placed.count, position, size, placed.store_ms))
        indexes.replace(new, partition.compacted)
    finally:
        new.discard()
    partition.indexed = partition.generation


def rebuild_indexes(
    storage: Storage, indexes: PartitionIndexes, engine: Engine, to_index: int, partition_ids: Sequence[int]
) -> None:
    """Rebuild partition indexes from the log up to `to_index`, which must match the engine's state.

    A batch may have been copied forward, and its original reclaimed. So the log is read twice:
    for the copies, then for all batches in offset order. Compaction output follows newer batches in the log and is
    indexed first.
    """
    for partition_id in partition_ids:
        indexes.drop(partition_id)
    with indexes.rebuilding():
        if compacted := [number for number in partition_ids if engine.partitions[number].generation]:
            _rebuild(storage, indexes, engine, to_index, compacted, kept=True)
        _rebuild(storage, indexes, engine, to_index, partition_ids, kept=False)
    for number in compacted:
        engine.partitions[number].indexed = engine.partitions[number].generation


def _rebuild(
    storage: Storage,
    indexes: PartitionIndexes,
    engine: Engine,
    to_index: int,
    partition_ids: Sequence[int],
    *,
    kept: bool,
) -> None:
    """Index the compaction output (`kept`), or all other batches."""
    moved: dict[int, dict[int, bytes]] = {number: {} for number in partition_ids}
    ends = dict.fromkeys(partition_ids, 0)
    partitions = {number: engine.partitions[number] for number in partition_ids}
    for index, placed, position, size in _stored(storage.entries(storage.min_index(), to_index), partitions, kept):
        if placed.base_offset >= ends[placed.partition_id]:
            ends[placed.partition_id] = placed.base_offset + placed.count
        elif index <= engine.durable:  # otherwise the copy may be lost, and the original is still there
            moved[placed.partition_id][placed.base_offset] = _MOVED.pack(placed.count, position, size, placed.store_ms)
    ends = dict.fromkeys(partition_ids, 0)
    left = {number: sorted(batches, reverse=True) for number, batches in moved.items()}

    def put_moved(number: int, up_to: int) -> None:
        bases = left[number]
        while bases and bases[-1] <= up_to:
            base = bases.pop()
            indexes.add(number, base, *_MOVED.unpack(moved[number][base]))

    for _, placed, position, size in _stored(storage.entries(storage.min_index(), to_index), partitions, kept):
        number, base = placed.partition_id, placed.base_offset
        if base >= ends[number]:
            ends[number] = base + placed.count
            put_moved(number, base)
            if base not in moved[number]:
                indexes.add(number, base, placed.count, position, size, placed.store_ms)
    for number, partition in partitions.items():
        put_moved(number, partition.end)


def _stored(
    entries: Iterable[StoredEntry], partitions: dict[int, Partition], kept: bool
) -> Iterator[tuple[int, Placed, int, int]]:
    """Yield the partitions' latest compaction output (`kept`) or their other batches, each with its log index."""
    for stored in entries:
        entry, spans = decode(stored.body)
        label = next((x.number for x in entry.operations if isinstance(x, Generation)), None)
        if (label is not None) is not kept:
            continue
        for placed, (start, size) in zip(entry.placed, spans, strict=True):
            partition = partitions.get(placed.partition_id)
            if partition is None or not partition.start < placed.base_offset + placed.count <= partition.end:
                continue
            if label is None:
                counted = placed.base_offset >= partition.compacted
            else:
                counted = label == partition.generation and stored.index >= partition.first_index
            if counted:
                yield stored.index, placed, stored.body_position + start, size
