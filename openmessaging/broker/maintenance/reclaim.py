"""Frees disk space: appends the live batches of the oldest segment again, and deletes it.

That is done at once if they are few. Otherwise it waits until the garbage in the whole log pays for the copying. See
`docs/design/disk-space.md`.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from openmessaging.broker import full_disk
from openmessaging.broker.entry import PLACE, Entry, Generation, Placed, Reclaim, Trim
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.maintenance.retention import EXPIRE_INTERVAL, Retention
from openmessaging.broker.maintenance.rewrite import Copies, room, segment_bytes
from openmessaging.broker.maintenance.segment_scan import Held, SegmentScan, StoredBatch
from openmessaging.broker.maintenance.steps import STEP_COST, Rounds, Steps, cost
from openmessaging.broker.maintenance.thinning import THIN_SHARE, Thinner
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import Batch, is_whole
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.files import damage_error
from openmessaging.storage.index import IndexDamaged
from openmessaging.storage.interface import SegmentInfo
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES

_LOG = logging.getLogger("openmessaging.store")
COPY_SHARE = 0.25
"""A segment is copied forward at once when at most this share of its bytes is live."""
BUSY, AT_REST, DISK_SHORT, DISK_FULL = 3.0, 2.0, 1.25, 1.02
"""How large the full segments may be, as a multiple of the live bytes. With n, 1/(n-1) of what is sent is copied."""
_ENTRY_BYTES = 64
"""The overhead of an entry. The output of each pass needs one of its own."""
_DAMAGE_PAUSE = 30.0
"""Seconds until a segment is looked at again whose damaged messages are still needed."""
_SURVEY_PAUSE = 20
"""While senders are at work, measuring all partitions takes at most one part in so many of the time."""


_Found = tuple[Placed, int, Batch]
"""A live batch with its position."""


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
        self.failure: OMSRuntimeException | None = None
        """Why the oldest segment could not be freed when that was last tried."""
        self._retry_at = 0.0
        self._copied_bytes = 0
        """What has been copied from the oldest segment so far."""
        self._scanned: SegmentScan | None = None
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

    def needs_all_room(self) -> bool:
        """Whether further deliveries could take the room without which no space can be freed."""
        log = self._runner.local_log
        if not full_disk.is_short(log) or full_disk.has_room(log, full_disk.Write.DELIVERY, -self._copied_bytes):
            return False

        # If there is nothing to free, only deliveries can change that.
        waits_for_purge = self.failure is not None and self.failure.kind == ErrorKind.DAMAGED
        return self.active or waits_for_purge or self._backup_running()

    def _round(self) -> Steps[None]:
        try:
            while (yield from self._free_oldest_segment()):
                self.failure = None
                self._copied_bytes = 0
        except OMSRuntimeException as failure:
            self.failure = failure
            raise
        finally:
            self._copied_bytes = 0

    def _free_oldest_segment(self) -> Steps[bool]:
        """Delete the oldest segment if that is due and allowed, and return whether it is gone."""
        runner = self._runner
        segments = runner.storage.segments()
        yield from self.retention.expire(segments[-1].base_index)
        if self._backup_running() or runner.clock.monotonic() < self._retry_at:
            return False
        if len(segments) < 2:
            self.failure = None
            return False

        oldest, end_index = segments[0], segments[1].base_index
        if end_index > runner.engine.reclaimed:
            if not (yield from self._is_due(oldest, end_index)):
                self.failure = self._thinner.damage
                return False
            if not self._may_go(end_index) or not (yield from self._vacate(oldest, end_index)):
                return False

        return self._may_go(end_index) and self._drop(end_index)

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
        if full_disk.is_short(log):
            return DISK_FULL
        if isinstance(log, Log) and log.room() < max(4 * log.segment_bytes, log.headroom + log.segment_bytes):
            return DISK_SHORT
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
        if isinstance(runner.local_log, Log):
            runner.local_log.keep_headroom(max([0, *passes]))
        return _Survey(all_live, all_kept, mixed)

    def _scan(self, segment: SegmentInfo, end_index: int) -> Steps[Held]:
        """List a segment's batches, once."""
        if self._scanned is None or self._scanned.segment.base_index != segment.base_index:
            scan = SegmentScan(self._runner, segment, end_index)
            yield from scan.list_batches()
            self._scanned = scan
        return self._scanned.held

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
        if self._scanned is not None and self._scanned.damage:
            self._scanned = None  # The indexes have told what it holds, and a compaction may have changed them since.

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
        scan = SegmentScan(self._runner, segment, end_index)
        for effort, batches in scan.read():
            for stored in batches:
                base = stored.placed.base_offset
                partition = self._owner(stored.placed, stored.position)
                if partition is None or (undecided and partition is prepared and not undecided.count(base, base + 1)):
                    continue
                if scan.damage:
                    self._check_copy(partition, stored)

                label = Generation(partition.id, partition.generation) if base < partition.compacted else None
                found[label].append((stored.placed, stored.position, stored.batch()))
                held += cost(len(stored.data))

            if held >= STEP_COST // 4:
                yield from self._move(found)
                held = 0
            yield effort
        yield from self._move(found)

    def _check_copy(self, partition: Partition, stored: StoredBatch) -> None:
        """Raise `Code.STORAGE_SERVICE_ERROR` for a damaged batch that is still needed.

        In a copy, `oms store repair` would not find it.
        """
        if is_whole(bytes(stored.data)):
            return

        runner = self._runner
        offset = stored.placed.base_offset
        is_needed = runner.live.needed(partition).count(offset, offset + stored.placed.count) > 0
        if is_needed or not stored.has_sound_header():
            self._retry_at = runner.clock.monotonic() + _DAMAGE_PAUSE
            raise damage_error(
                f"the message at offset {offset} of {runner.contents.place_of(partition.id)} is damaged",
                next_step="Purge that queue, or close the store and run `oms store repair`",
            )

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
        self._copied_bytes += copies.size
        for placed, position, _ in copies.write(urgent=True):
            self._runner.indexes.relocate(placed.partition_id, placed.base_offset, position)
            self._gil_yield()

    def _drop(self, end_index: int) -> bool:
        """Delete a vacated segment; False while a backup or another node needs it."""
        runner = self._runner
        runner.flush()  # a purge or a deletion may be why a batch was not copied
        runner.indexes.sync()
        if self._scanned is not None and self._scanned.damage:
            text = "a damaged segment is deleted, and no message that is still needed was lost. Check the disk: %s"
            _LOG.warning(text, self._scanned.damage.reason)
        self._scanned = None
        with runner.reclaiming:  # not the runner's lock: a directory sync per file would block senders
            return not self._backup_running() and runner.storage.drop_before(end_index) > 0
