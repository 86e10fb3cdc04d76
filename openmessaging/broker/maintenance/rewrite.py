"""Rewrites the beginning of a partition without the messages that nobody needs.

A pass appends the surviving messages to the log again. A final entry switches to the new batches and their index, and
`reclaim` can drop the old ones. A crash thus leaves the old or the new data, never a mixture. See
`docs/design/disk-space.md`.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterator, Sequence

from openmessaging.broker.entry import Compact, Entry, Generation, Placed, Trim, decode
from openmessaging.broker.full_disk import Write
from openmessaging.broker.maintenance.steps import Steps
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import (
    HEADER,
    HOLE,
    SPARSE,
    Batch,
    damaged,
    encode,
    encode_shared,
    is_whole,
    size_of,
    thin,
)
from openmessaging.model.batch import decode as decode_batch
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka import stored as kafka
from openmessaging.model.message import Record
from openmessaging.storage.files import failed
from openmessaging.storage.index import IndexEntry
from openmessaging.storage.log import Log

Stored = tuple[IndexEntry, bytes, list[Record]]
"""An input batch: its index entry, bytes and messages."""
_COPY_BATCHES = 256
_COPY_BYTES = 1 << 20
"""Maximum bytes copied per entry, which bounds how long the lock is held."""


class Copies:
    """Batches that are to be appended again in one entry, with their offsets. `label` marks the output of a pass."""

    def __init__(self, runner: Runner, label: Generation | None) -> None:
        self._runner = runner
        self._label = label
        self._placed: list[Placed] = []
        self._batches: list[Batch] = []
        self.size = 0

    def takes(self, batch: Batch) -> bool:
        """Whether the entry has room for a batch."""
        limit = min(_COPY_BYTES, segment_bytes(self._runner) // 8)
        return not self.size or (len(self._batches) < _COPY_BATCHES and self.size + batch.size <= limit)

    def add(self, placed: Placed, batch: Batch) -> None:
        """Add a batch."""
        self._placed.append(placed)
        self._batches.append(batch)
        self.size += batch.size

    def write(self, *, urgent: bool) -> list[tuple[Placed, int, int]]:
        """Append the batches and wait for the disk; return each with its position and size.

        `urgent` ones may use the space that senders leave free. Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        runner, placed, batches = self._runner, self._placed, self._batches
        if not placed:
            return []
        may_use_headroom = urgent and room(runner) >= self.size  # never what is kept for acknowledgements
        with runner.lock:
            entry = Entry(runner.clock.now_ms(), [self._label] if self._label else [], placed, batches)
            index = runner.stage_locked(entry, reserved=False, write=Write.COPY if may_use_headroom else None)
        runner.rewritten_bytes += self.size
        self._placed, self._batches, self.size = [], [], 0
        stored = runner.storage.get(index)
        runner.flush()  # an index must never point to data that a crash can lose
        spans = decode(stored.body)[1]
        return [(each, stored.body_position + start, size) for each, (start, size) in zip(placed, spans, strict=True)]


def read(runner: Runner, partition: Partition, entry: IndexEntry) -> Stored:
    """Read and decode a batch. Raises `Code.STORAGE_SERVICE_ERROR` for damage.

    A batch that `oms store repair` has given up gets placeholders for its messages, so that it can be copied whole.
    """
    data = runner.storage.read(entry.position, entry.size)
    if not is_whole(data):
        if _is_in_sound_entry(runner, entry.position, data):
            return entry, data, [Record(b"")] * entry.count
        raise damaged(f"the bytes at offset {entry.base_offset} have changed")

    hidden = partition.hides(data, entry.base_offset + entry.count - 1)
    return entry, data, decode_batch(kafka.as_native(data, hidden=hidden))[2]


def _is_in_sound_entry(runner: Runner, position: int, data: bytes) -> bool:
    """Whether the checksum of the log covers these very bytes at a position."""
    log = runner.local_log
    if not isinstance(log, Log):
        return False

    indexes = range(log.min_index(), log.max_index() + 1)
    try:
        stored = log.get(indexes[bisect_right(indexes, position, key=log.position_of) - 1])
    except OMSRuntimeException:
        return False
    return stored.body.startswith(data, position - stored.body_position)


def share_of(stored: Stored, places: Sequence[int]) -> float:
    """Estimate the share of a batch's bytes that some of its messages take."""
    sizes = [0 if each is HOLE else size_of(each) for each in stored[2]]
    return sum(sizes[place] for place in places) / max(sum(sizes), 1)


def batch_end(runner: Runner, partition: Partition, offset: int) -> int:
    """The last offset up to a visible one at which a batch ends or begins."""
    return offset if offset == partition.visible else runner.contents.before(partition.id, offset + 1) or 0


def segment_bytes(runner: Runner) -> int:
    """The size that a store's segments grow to."""
    return runner.local_log.segment_bytes if isinstance(runner.local_log, Log) else 8 << 20


def room(runner: Runner) -> int:
    """How many more bytes a store's disk takes."""
    return runner.local_log.room() if isinstance(runner.local_log, Log) else sys.maxsize


def room_for_a_pass(runner: Runner, written: int = 0) -> int:
    """How much more a pass may write. It leaves room to copy a segment, unless it is small: then it may be the only
    way out of a full disk."""
    log = runner.local_log
    if not isinstance(log, Log):
        return sys.maxsize

    free = log.room()
    segment = min(log.segment_bytes, log.headroom_plan.segment_bytes)
    return max(free - log.headroom_plan.copied_segments * segment, min(free, segment // 2 - written))


class Rewrite(ABC):
    """One pass over a partition up to `end`, which makes its generation `number`."""

    def __init__(self, runner: Runner, partition: Partition, end: int, number: int) -> None:
        self._runner = runner
        self.partition = partition
        self._start, self._end = partition.start, end
        self._number = number
        self._first_index = runner.storage.max_index() + 1
        self._new = runner.indexes.rewrite(partition.id)
        self._copies = Copies(runner, Generation(partition.id, number))
        self._kept = self._kept_bytes = 0
        self._first_kept = end
        self._reached = 0
        self._visible = partition.visible

    def steps(self) -> Steps[None]:
        """Run the pass. Raises `Code.STORAGE_SERVICE_ERROR`, also for damage: nothing may be lost by it."""
        self._runner.rewriting[self.partition.id] = self._first_index
        try:
            if (yield from self._select()):
                self._keep_end()
                self._write()
                self._commit()
        finally:
            del self._runner.rewriting[self.partition.id]
            self._new.discard()

    @abstractmethod
    def _select(self) -> Steps[bool]:
        """Call `_keep` for the survivors; return whether to switch to them."""

    @abstractmethod
    def _holds_locked(self) -> bool:
        """Whether what was left out may still go."""

    def _entries(self, at: int) -> Iterator[IndexEntry]:
        """The batches from an offset to the end of the pass."""
        while at < self._end:
            with self._runner.lock:
                entry = self._runner.indexes.next(self.partition.id, max(at, self.partition.start))
            if entry is None or entry.base_offset >= self._end:
                return
            at = entry.base_offset + entry.count
            yield entry

    def _keep(self, stored: Stored, places: Sequence[int]) -> None:
        """Buffer some of a batch's messages for writing."""
        entry, data, records = stored
        if not places:
            return
        if len(places) == len(records):
            batch = Batch(data[: HEADER.size], data[HEADER.size :], entry.count)
        else:
            batch = kafka.thin(data, places) if kafka.is_kafka(data) else thin(data, places)
        first = entry.base_offset + places[0]
        self._first_kept = min(self._first_kept, first)
        self._reached = first + batch.count
        self._kept += len(places)
        self._kept_bytes += batch.size
        if not self._copies.takes(batch):
            self._write()
        self._copies.add(Placed(self.partition.id, first, batch.count, entry.timestamp_ms), batch)

    def _keep_end(self) -> None:
        """Leave a batch of one hole in place of the newest message: an index must reach its partition's end."""
        if self._reached < self._end == self._visible:
            for entry in self._entries(self._end - 1):
                ms, shared = entry.timestamp_ms, encode_shared({})
                hole = encode([None], shared=shared, born_ms=ms, producer_id=0, first_sequence=0, attributes=SPARSE)
                self._copies.add(Placed(self.partition.id, self._end - 1, 1, ms), hole)

    def _write(self) -> None:
        fits = self._copies.size <= room_for_a_pass(self._runner, self._kept_bytes - self._copies.size)
        for placed, position, size in self._copies.write(urgent=fits):
            try:
                self._new.add(IndexEntry(placed.base_offset, placed.count, position, size, placed.store_ms))
            except OSError as failure:
                raise failed(f"cannot write an index of {self.partition.queue.name}", failure) from failure

    def _commit(self) -> None:
        """Switch to the new batches, unless the partition was purged or deleted meanwhile."""
        runner, partition = self._runner, self.partition
        with runner.lock:
            runner.tick_locked()
            if runner.engine.partitions.get(partition.id) is not partition or partition.start != self._start:
                return
            if not self._holds_locked():
                return
            start = min(self._first_kept, self._end)
            if partition.queue.compact and partition.queue.topic is not None:
                start = self._start  # Kafka's readers take a later start for a loss
            elif partition.queue.groups:
                start = max(min(start, partition.consumed_before()), self._start)
            done = Compact(partition.id, self._number, self._end, self._end - start - self._kept, self._first_index)
            trim = Trim(partition.id, start, DropReason.COMPACTED)
            runner.stage_locked(Entry(runner.clock.now_ms(), [trim, done]))
        runner.flush()
        runner.indexes.replace(self._new, self._end)
        partition.indexed = self._number
