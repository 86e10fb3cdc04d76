"""Frees disk space: appends the live batches of the oldest segment again, and deletes it.

That is done at once if they are few. Otherwise it waits until the garbage in the whole log pays for the copying. See
`docs/design/disk-space.md`.
"""

from __future__ import annotations

import logging
from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import accumulate
from typing import NamedTuple

from openmessaging.broker.entry import PLACE, Entry, Generation, Placed, Reclaim, Trim, decode
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.maintenance.retention import EXPIRE_INTERVAL, Retention
from openmessaging.broker.maintenance.rewrite import Copies, room, segment_bytes
from openmessaging.broker.maintenance.steps import STEP_COST, Rounds, Steps, cost
from openmessaging.broker.maintenance.thinning import THIN_SHARE, Thinner
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import HEADER, Batch
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.index import IndexDamaged
from openmessaging.storage.interface import SegmentInfo, StoredEntry
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES

_LOG = logging.getLogger("openmessaging.store")
COPY_SHARE = 0.25
"""A segment is copied forward at once when at most this share of its bytes is live."""
BUSY, AT_REST, DISK_SHORT, DISK_FULL = 3.0, 2.0, 1.25, 1.02
"""How large the full segments may be, as a multiple of the live bytes. With n, 1/(n-1) of what is sent is copied."""
_ENTRY_BYTES = 64
"""The overhead of an entry. The output of each pass needs one of its own."""
_SURVEY_PAUSE = 20
"""While senders are at work, measuring all partitions takes at most one part in so many of the time."""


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


_Found = tuple[Placed, int, Batch]
"""A live batch with its position."""
Held = dict[tuple[int, int], SegmentBatches]
"""A segment's batches by partition id and the generation that they are the output of, 0 for none."""


class _Survey(NamedTuple):
    """The bytes of all partitions."""

    live: float
    kept: float
    """What copying would keep: also the garbage between live messages, which only a pass removes."""
    mixed: list[Partition]
    """The partitions that thinning could shrink."""


class Reclaimer(Rounds):
    """Applies retention and drops segments, on the maintenance thread.

    `release` is called with an index before the entries below it are deleted, and returns whether they may be.
    """

    def __init__(self, runner: Runner, gil_yield: GilYield, release: Callable[[int], bool]) -> None:
        super().__init__(gil_yield)
        self._runner = runner
        self._release = release
        self.retention = Retention(runner)
        self._at_rest = False
        self._scanned: tuple[int, Held] | None = None
        self._done: tuple[int, float] | None = None
        """The end of the log and the allowed size when nothing was left to do, which holds until `_look_at`."""
        self._look_at = self._survey_at = 0.0
        self._thinner = Thinner(runner)
        self._wanted_room = 0
        """The bytes for which the disk had no room when it was last tried."""

    def begin(self, *, at_rest: bool) -> None:
        """Start a round, unless one is running."""
        self._at_rest = at_rest
        if self._steps is None:
            self._steps = self._round()

    def _round(self) -> Steps[None]:
        runner = self._runner
        while True:
            segments = runner.storage.segments()
            yield from self.retention.expire(segments[-1].base_index)
            if len(segments) < 2 or self._backup_running():
                return
            oldest, end_index = segments[0], segments[1].base_index
            if end_index > runner.engine.reclaimed:
                if not (yield from self._is_due(oldest, end_index)) or not self._may_go(end_index):
                    return
                if not (yield from self._vacate(oldest, end_index)):
                    return
            if not self._may_go(end_index) or not self._drop(end_index):
                return

    def _may_go(self, end_index: int) -> bool:
        return all(end_index <= first for first in self._runner.rewriting.values()) and self._release(end_index)

    def _backup_running(self) -> bool:
        with self._runner.lock:
            return self._runner.backup_pins.any(self._runner.clock.monotonic())

    # ---- whether to copy -----------------------------------------------------------------------------------------

    def _is_due(self, oldest: SegmentInfo, end_index: int) -> Steps[bool]:
        """Whether to vacate the oldest segment now."""
        runner, clock = self._runner, self._runner.clock
        factor = self._factor()
        state = runner.storage.max_position(), factor
        if state == self._done and clock.monotonic() < self._look_at:
            return False
        if self._kept_in((yield from self._scan(oldest, end_index))) <= oldest.size_bytes * COPY_SHARE:
            return True
        if (began := clock.monotonic()) < self._survey_at and factor == BUSY:
            return False
        survey = yield from self._survey()
        *closed, active = runner.storage.segments()
        # The bound at rest is on file sizes. On a full disk, headers must not count: copying does not free them.
        full = sum(each.size_bytes + (SEGMENT_HEADER_BYTES if factor == AT_REST else 0) for each in closed)
        if full > factor * survey.live + min(segment_bytes(runner), oldest.size_bytes) // 4:
            for partition in survey.mixed:
                yield from self._thinner.thin(partition, active.base_position)
            kept = (yield from self._survey()).kept if survey.mixed else survey.kept
            # Garbage that only a pass can remove must not keep the log turning.
            least = factor if factor < AT_REST else factor * THIN_SHARE
            if runner.storage.max_position() - oldest.base_position > least * kept:
                return True
        now = clock.monotonic()
        self._done, self._look_at = state, now + EXPIRE_INTERVAL
        self._survey_at = now + min(_SURVEY_PAUSE * (now - began), 10.0)
        return False

    def _factor(self) -> float:
        log = self._runner.local_log
        if isinstance(log, Log) and log.room() < max(4 * log.segment_bytes, log.headroom + log.segment_bytes):
            return DISK_FULL if log.in_headroom else DISK_SHORT
        return AT_REST if self._at_rest else BUSY

    def _survey(self) -> Steps[_Survey]:
        """Measure all partitions, and keep senders out of the room that the largest pass will need."""
        runner = self._runner
        with runner.lock:
            partitions = [each for each in runner.engine.partitions.values() if each.start < each.end]
        all_live = all_kept = 0.0
        mixed, passes, newest = [], [], runner.storage.segments()[-1].base_position
        for partition in partitions:
            while runner.indexes.add_up(partition.id):
                yield cost(1 << 20)
            needed, size = runner.live.needed(partition), partial(runner.indexes.size, partition.id)
            batches, kept = size(needed.kept_from, partition.end)
            if kept:
                live, placed = min(runner.live.of_partition(partition), kept), 1 + PLACE.size * batches / kept
                if partition is runner.engine.prepared.prepared_partition:
                    kept = live
                elif partition.queue.compact:
                    dirty = size(partition.clean_end, partition.end).bytes
                    passes.append((kept - dirty or kept) if 16 * dirty > kept else 0)
                    live -= min(dirty, kept // 3) if self._at_rest else 0  # each new row may have replaced an old one
                elif live < kept:
                    mixed.append(partition)
                    live = min(live, max(kept - (yield from self._thinner.garbage(needed, newest)), 0))
                    passes.append(live - size(needed.all_from, partition.end).bytes if 4 * live < 3 * kept else 0)
                overhead = _ENTRY_BYTES if partition.generation else 0
                all_live += live * placed + overhead
                all_kept += kept * placed + overhead
            yield cost(messages=100)
        self._thinner.remember_only(mixed)
        if isinstance(runner.local_log, Log) and not runner.replicated:
            with runner.lock:  # appends change the same fields
                runner.local_log.keep_headroom(max([0, *passes]))
        return _Survey(all_live, all_kept, mixed)

    def _scan(self, segment: SegmentInfo, end_index: int) -> Steps[Held]:
        """List a segment's batches, once."""
        if self._scanned is None or self._scanned[0] != segment.base_index:
            held: Held = defaultdict(SegmentBatches)
            for stored in self._entries(segment, end_index):
                entry, spans = decode(stored.body)
                label = entry.operations[0] if entry.operations else None
                generation = label.number if isinstance(label, Generation) else 0
                for placed, (_, size) in zip(entry.placed, spans, strict=True):
                    held[placed.partition_id, generation].add(placed.base_offset + placed.count, size)
                yield cost(stored.size, len(spans))
            for batches in held.values():
                batches.finish()
            self._scanned = segment.base_index, held
        return self._scanned[1]

    def _entries(self, segment: SegmentInfo, end_index: int) -> Iterator[StoredEntry]:
        first = max(segment.base_index, self._runner.engine.reclaimed)  # an earlier leader's segments ended elsewhere
        return self._runner.storage.entries(first, end_index - 1)

    def _kept_in(self, held: Held, *, trimmed: bool = False) -> int:
        """The bytes of a segment that must be copied, at most. `trimmed`: the partitions' starts move no further."""
        runner, size = self._runner, 0
        for (number, generation), batches in held.items():
            partition = runner.engine.partitions.get(number)
            if partition is not None and generation in (0, partition.generation):
                start = partition.start if trimmed else runner.live.needed(partition).kept_from
                size += batches.beyond(start if generation else max(start, partition.compacted))
        return size

    # ---- copying and deleting ------------------------------------------------------------------------------------

    def _vacate(self, segment: SegmentInfo, end_index: int) -> Steps[bool]:
        """Trim or copy all batches of a segment; False if the disk has no room for that."""
        runner = self._runner
        held = yield from self._scan(segment, end_index)
        self._trim(held)
        if kept := self._kept_in(held, trimmed=True):
            if room(runner) < min(self._wanted_room, kept):
                return False
            try:
                yield from self._copy(segment, end_index)
            except OMSRuntimeException as failure:
                if failure.kind == ErrorKind.DISK_FULL:
                    text = "the disk is too full to free space: up to %s bytes must be moved first. Make room for them"
                    _LOG.log(logging.DEBUG if self._wanted_room else logging.ERROR, text, f"{kept:,}")
                    self._wanted_room = segment_bytes(runner) // 8
                raise
        self._wanted_room = 0
        if runner.replicated:
            runner.change(lambda _, now_ms: Entry(now_ms, (Reclaim(end_index),)))
        return True

    def _trim(self, held: Held) -> None:
        """Delete the messages of a segment that all groups have settled."""
        runner, starts = self._runner, dict[int, int]()
        with runner.lock:  # from the decision to the entry, so that no group moves back in between
            runner.tick_locked()
            for (number, _), batches in held.items():
                if (partition := runner.engine.partitions.get(number)) is not None:
                    end = batches.last_end(runner.live.needed_locked(partition).kept_from)
                    if end > starts.get(number, partition.start):
                        starts[number] = max(end, partition.compacted)
            if starts:
                runner.stage_locked(Entry(runner.clock.now_ms(), [Trim(*each) for each in starts.items()]))
        runner.flush()
        for number, start in starts.items():
            runner.indexes.trim(number, start)

    def _copy(self, segment: SegmentInfo, end_index: int) -> Steps[None]:
        """Append a segment's live batches again, and point the index to the copies."""
        prepared = self._runner.engine.prepared.prepared_partition
        undecided = prepared and self._runner.live.needed(prepared)
        found: dict[Generation | None, list[_Found]] = defaultdict(list)
        held = 0
        for stored in self._entries(segment, end_index):
            entry, spans = decode(stored.body)
            for placed, (start, size) in zip(entry.placed, spans, strict=True):
                base, position, middle = placed.base_offset, stored.body_position + start, start + HEADER.size
                partition = self._owner(placed, position)
                if partition is None or (undecided and partition is prepared and not undecided.count(base, base + 1)):
                    continue
                label = Generation(partition.id, partition.generation) if base < partition.compacted else None
                batch = Batch(stored.body[start:middle], stored.body[middle : start + size], placed.count)
                found[label].append((placed, position, batch))
                held += cost(size)
            if held >= STEP_COST // 4:
                yield from self._move(found)
                held = 0
            yield cost(stored.size, len(spans))
        yield from self._move(found)

    def _owner(self, placed: Placed, position: int) -> Partition | None:
        """The partition of a batch, if that still reads it from this position. Raises IndexDamaged."""
        runner = self._runner
        with runner.lock:  # an index is incomplete while it is rebuilt
            partition = runner.engine.partitions.get(placed.partition_id)
            if partition is None or placed.base_offset + placed.count <= partition.start:
                return None
            entry = runner.indexes.next(partition.id, placed.base_offset)
            if entry is None and (placed.base_offset >= partition.compacted or partition.queue.compact):
                raise IndexDamaged(partition.id, f"it ends before offset {placed.base_offset}")
        return partition if entry is not None and entry.position == position else None

    def _move(self, found: dict[Generation | None, list[_Found]]) -> Steps[None]:
        """Copy and forget the batches. Each is checked again, since a pass may have replaced it between two steps."""
        while found:
            label, batches = found.popitem()
            copies = Copies(self._runner, label)
            for placed, position, batch in batches:
                if self._owner(placed, position):
                    if not copies.takes(batch):
                        self._write(copies)
                    copies.add(placed, batch)
                self._gil_yield()
            self._write(copies)
            yield cost(messages=500 + 4 * len(batches))

    def _write(self, copies: Copies) -> None:
        for placed, position, _ in copies.write(urgent=True):
            self._runner.indexes.relocate(placed.partition_id, placed.base_offset, position)
            self._gil_yield()

    def _drop(self, end_index: int) -> bool:
        """Delete a vacated segment; False while a backup or another node needs it."""
        runner = self._runner
        runner.flush()  # a purge or a deletion may be why a batch was not copied
        runner.indexes.sync()
        self._scanned = None
        with runner.reclaiming:  # not the runner's lock: a directory sync per file would block senders
            return not self._backup_running() and runner.storage.drop_before(end_index) > 0
