"""The timer index: finds delayed messages by due time or id, for millions of them in bounded memory.

A small log-structured merge tree. New timers are kept in memory in chunks; at `LIMIT` they become a *run*, an immutable
sorted file. A run with nothing due soon stays *raw* (unsorted) until maintenance sorts it. A heap over all chunks and
runs gives the next timer, so adding costs O(log n). Timers are only hints: `DelayedPartitions` knows which messages are
pending, so cancelling changes nothing here and duplicates are harmless.

The index is a cache of the log. `save` writes a checkpoint before each snapshot and the replay adds later timers;
without a valid checkpoint the owner adds all pending messages again.
"""

from __future__ import annotations

import contextlib
import os
from array import array
from bisect import insort
from collections.abc import Callable, Sequence
from functools import partial
from heapq import heapify, heappop, heappush, heapreplace, nsmallest
from itertools import count
from typing import Protocol

from openmessaging.storage.cache import OpenFiles
from openmessaging.storage.files import failed
from openmessaging.storage.timer_file import (
    FORMAT,
    OFFSET_BITS,
    RAW,
    BatchId,
    Checkpoint,
    Damaged,
    RunFile,
    Timer,
    encode_run,
    find_in,
    in_order,
    load_checkpoint,
    run_name,
    save_checkpoint,
)
from openmessaging.system.disk import Disk, File

LIMIT = 32_768
"""The number of in-memory timers and ids at which they are written as a run."""
MERGE_ABOVE = 512
"""Runs above which the emptiest are merged."""
FAR_MS = 600_000
"""A run with nothing due within this time is written unsorted."""
LATEST_MS = 1 << 62
_MERGED_RUNS = 64
_MERGED_TIMERS = 8 * LIMIT
_OPEN_FILES = 64
STEP = 500
"""How many timers or ids one hold of the lock may find to be finished."""
_PEEK = 50
"""The same for `next_ms`, which every receive calls."""

Lock = contextlib.AbstractContextManager[object]
_HELD: Lock = contextlib.nullcontext()


class Chunk:
    """In-memory timers of one delayed partition, for the offsets from `base` on; sorted on first use."""

    __slots__ = ("_offsets", "at", "base", "dues", "first_ms", "partition_id")

    def __init__(self, partition_id: int, base: int, dues: Sequence[int]) -> None:
        self.partition_id = partition_id
        self.base = base
        self.dues = dues
        self.first_ms = min(dues)
        self.at = 0
        self._offsets: Sequence[int] | None = None

    @classmethod
    def of(cls, partition_id: int, dues: Sequence[int], offsets: Sequence[int]) -> Chunk:
        """Timers of one delayed partition, sorted by their times."""
        chunk = cls(partition_id, 0, dues)
        chunk._offsets = offsets
        return chunk

    def timer(self) -> Timer | None:
        """The timer at `at`; None past the last."""
        at = self.at
        if at >= len(self.dues):
            return None
        if self._offsets is None:
            order = sorted(range(len(self.dues)), key=self.dues.__getitem__)
            self._offsets = [self.base + place for place in order]
            self.dues = [self.dues[place] for place in order]
        return self.dues[at], self.partition_id, self._offsets[at]

    @property
    def next_ms(self) -> int:
        """When the timer at `at` is due; there must be one."""
        return self.first_ms if self._offsets is None else self.dues[self.at]

    def first(self) -> Timer | None:
        """As `timer`, without sorting."""
        if self._offsets is not None:
            return self.timer()
        return self.first_ms, self.partition_id, self.base + self.dues.index(self.first_ms)

    def rest(self) -> tuple[Sequence[int], Sequence[int]]:
        """Due times and offsets from `at` on."""
        if self._offsets is None:
            return self.dues, range(self.base, self.base + len(self.dues))
        return self.dues[self.at :], self._offsets[self.at :]


class DelayedPartitions(Protocol):
    """Reports which delayed messages are still pending."""

    def is_waiting(self, partition_id: int, offset: int) -> bool:
        """Whether a message waits."""
        ...

    def any_waiting(self, partition_id: int, start: int, end: int) -> bool:
        """Whether one of `[start, end)` waits."""
        ...


class TimerIndex:
    """The timers of all delayed partitions.

    Its owner holds a lock around all calls but `save`. `sort` and `merge` can be given that lock instead, and then hold
    it only for short steps. They must not run beside `save`.

    Args:
        disk: the file system; None: all stays in memory.
        directory: of the runs.
    """

    def __init__(self, disk: Disk | None, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self.delayed_partitions: DelayedPartitions = _NoDelayedPartitions()
        self._files = OpenFiles(disk, _OPEN_FILES, writable=True) if disk is not None else None
        self._next_number = 0
        self._serials = count()
        self._save_index = -1
        self._runs: dict[int, RunFile] = {}
        self._gone: list[int] = []
        """Obsolete runs whose files still exist."""
        self.clear()

    def clear(self) -> None:
        """Forget all timers; files stay until the next `save`."""
        self._heap: list[tuple[int, int, Chunk | RunFile]] = []
        self.active = False
        """False only when there are no timers, so that callers can skip `next_ms`."""
        self._gone += self._runs
        self._runs.clear()
        self._unsynced: list[int] = []
        self._ids: list[BatchId] = []
        self._swept = 0
        """The place in `_ids` at which the search for finished ones goes on."""
        self._taken: list[Timer] = []
        self._deferred: dict[tuple[int, int], int] = {}
        self._held = 0
        """Timers and ids added since the last run was written."""

    def add(
        self,
        partition_id: int,
        base: int,
        dues: Sequence[int],
        ids: Sequence[tuple[int, int, int]],
        now_ms: int = LATEST_MS,
    ) -> int:
        """Add timers for the offsets from `base` on; return the earliest due time. `ids` has (first id, count, index of
        the first message) for each range of consecutive ids."""
        chunk = Chunk(partition_id, base, dues)
        self.active = True
        heappush(self._heap, (chunk.first_ms, next(self._serials), chunk))
        for first, together, place in ids:
            insort(self._ids, (first, together, partition_id, base + place))
        self._held += len(dues) + len(ids)
        if self._held >= LIMIT:
            self._make_room(now_ms)
        return chunk.first_ms

    def next_ms(self) -> int | None:
        """The next due time; may belong to a message that is no longer pending."""
        self.discard_finished(_PEEK)
        if self._heap:
            return self._heap[0][0]

        self.active = False
        return None

    def discard_finished(self, limit: int = STEP) -> bool:
        """Drop up to `limit` leading timers whose messages have left, and return whether there may be more."""
        self._requeue()
        for _ in range(limit):
            if not self._heap:
                return False

            source = self._heap[0][2]
            timer = source.timer()
            if timer is not None and self._counts(timer):
                return False
            if isinstance(source, RunFile) and source.raw:
                return False
            self._step(source)
        return True

    def due(self, now_ms: int, limit: int) -> list[Timer]:
        """Return up to `limit` due timers, earliest first. The next call requeues those that are still pending.

        It stops early after many finished timers, or after sorting a run. `next_ms` tells whether more are due.
        """
        self._requeue()
        heap, found = self._heap, self._taken
        finished = 0
        while heap and heap[0][0] <= now_ms and len(found) < limit and finished < STEP:
            source = heap[0][2]
            if isinstance(source, RunFile) and source.raw:  # Maintenance has had no time for it, as after downtime.
                self.sort(source)
                break

            timer = source.timer()
            if timer is not None and self._counts(timer):
                found.append(timer)
            else:
                finished += 1
            self._step(source)
        return list(dict.fromkeys(found))

    def defer(self, partition_id: int, offset: int, until_ms: int) -> None:
        """Postpone a due message that cannot be fired now."""
        self._deferred[partition_id, offset] = until_ms
        self._push(Chunk(partition_id, offset, (until_ms,)))

    def find(self, message_id: int) -> list[tuple[int, int]]:
        """The locations (delayed partition, offset) of a message id, newest first."""
        found = [find_in(self._ids, message_id)]
        found += [self._runs[number].find(message_id) for number in sorted(self._runs, reverse=True)]
        return [(holder[2], holder[3] + message_id - holder[0]) for holder in found if holder is not None]

    def capture(self, index: int) -> Checkpoint:
        """Build the checkpoint for `save`; `index` is the log's last entry."""
        if self._disk is None:  # nothing is saved
            return Checkpoint(FORMAT, index, 0, [], [], [])
        self._requeue()
        chunks = [source for _, _, source in self._heap if isinstance(source, Chunk)]
        timers = [
            (due, chunk.partition_id, offset) for chunk in chunks for due, offset in zip(*chunk.rest(), strict=True)
        ]
        ids = [
            (first.to_bytes(16, "big"), together, partition_id, base)
            for first, together, partition_id, base in self._ids
        ]
        runs = [(number, run.at) for number, run in sorted(self._runs.items())]
        return Checkpoint(FORMAT, index, self._next_number, runs, timers, ids)

    def save(self, checkpoint: Checkpoint) -> None:
        """Make a checkpoint durable, when the log is durable up to its entry; before the snapshot of that entry.

        Raises `Code.STORAGE_SERVICE_ERROR` when it cannot be written; there must be no snapshot then.
        """
        disk = self._disk
        if (
            disk is None
            or self._files is None
            or not (checkpoint.next_number or checkpoint.timers or self._save_index >= 0)
        ):
            return
        kept = {number for number, _ in checkpoint.runs}
        unsynced = [number for number in self._unsynced if number in kept]
        try:
            disk.make_directory(self._directory)
            for number in unsynced:
                self._opener(number)().sync()
            disk.sync_directory(self._directory)
            save_checkpoint(disk, self._directory, checkpoint)
        except OSError as failure:
            step = "Check the free space and the disk"
            raise failed(f"cannot write the timers in {self._directory}", failure, next_step=step) from failure
        self._save_index = checkpoint.index
        self._unsynced = [number for number in self._unsynced if number not in unsynced]
        gone = [number for number in self._gone if number not in kept and number < checkpoint.next_number]
        self._gone = [number for number in self._gone if number not in gone]
        for number in gone:
            self._files.forget(self._path(number))
            with contextlib.suppress(OSError):
                disk.remove(self._path(number))

    def restore(self, index: int) -> bool:
        """Load the checkpoint for the snapshot at `index`. False if it is missing or a file is damaged: all pending
        messages must then be added again. Raises OSError."""
        disk = self._disk
        if disk is None:
            return False
        try:
            checkpoint = load_checkpoint(disk, self._directory)
            if checkpoint.index < index:
                raise Damaged("the checkpoint is older than the snapshot")
            runs = [RunFile(number, self._opener(number), at) for number, at in checkpoint.runs]
        except Damaged:
            self.forget_files()
            return False
        self.forget_files({number for number, _ in checkpoint.runs})
        self._next_number = max(self._next_number, checkpoint.next_number)
        self._save_index = checkpoint.index
        for run in runs:
            self._runs[run.number] = run
            self._push(run)
        for due, partition_id, offset in checkpoint.timers:
            self._push(Chunk(partition_id, offset, (due,)))
        self._ids = [
            (int.from_bytes(first), together, partition_id, base)
            for first, together, partition_id, base in checkpoint.ids
        ]
        self._held = len(checkpoint.timers) + len(self._ids)
        return True

    def close(self) -> None:
        """Let go of the open files."""
        if self._files is not None:
            self._files.clear()

    def forget_files(self, kept: set[int] = frozenset()) -> None:  # type: ignore[assignment]
        """Remove an earlier process's run files, except `kept`. Raises OSError."""
        if self._disk is None:
            return
        for name in self._disk.list(self._directory):
            stem = name.removesuffix(".run")
            if stem != name and stem.isdigit():
                self._next_number = max(self._next_number, int(stem) + 1)
                if int(stem) not in kept:
                    self._disk.remove(os.path.join(self._directory, name))

    def compact(self) -> list[RunFile]:
        """The runs to be merged now, none most of the time: those with the fewest timers left."""
        if len(self._runs) <= MERGE_ABOVE:
            return []
        sorted_runs = (run for run in self._runs.values() if not run.raw)
        emptiest = nsmallest(_MERGED_RUNS, sorted_runs, key=lambda run: run.count - run.at)
        return emptiest if sum(run.count - run.at for run in emptiest) <= _MERGED_TIMERS else []

    def merge(self, runs: Sequence[RunFile], lock: Lock = _HELD) -> None:
        """Replace several runs with one that holds their pending timers. Nothing changes if the write fails."""
        timers: list[Timer] = []
        ids: list[BatchId] = []
        for run in runs:
            timers += _filter_in_steps(self._counts, run.read(run.at, run.count), lock)
            ids += _filter_in_steps(self._is_any_waiting, run.ids(), lock)

        partition_ids = sorted({partition_id for _, partition_id, _ in timers} | {each[2] for each in ids})
        places = {partition_id: at for at, partition_id in enumerate(partition_ids)}
        dues = array("q", [due for due, _, _ in timers])
        refs = array("Q", [places[partition_id] << OFFSET_BITS | offset for _, partition_id, offset in timers])
        dues, refs = in_order(dues, refs)

        if merged := self._write(encode_run(partition_ids, dues, refs, sorted(ids)), lock):
            with lock:
                self._replace(runs, [merged])

    def raw(self, until_ms: int) -> RunFile | None:
        """Return the earliest raw run if it has a timer due by `until_ms`, or holds up `discard_finished`."""
        leading = self._heap[0][2] if self._heap else None
        if isinstance(leading, RunFile) and leading.raw and not self._counts(leading.first):
            return leading

        first = min((run for run in self._runs.values() if run.raw), key=lambda run: run.first[0], default=None)
        return None if first is None or first.first[0] > until_ms else first

    def sort(self, run: RunFile, lock: Lock = _HELD) -> None:
        """Replace a raw run, if it still exists, with a sorted one. If the write fails, its timers move to memory."""
        ids = run.ids()
        dues, refs = in_order(*run.columns())
        if ordered := self._write(encode_run(run.delayed_partitions, dues, refs, ids), lock):
            with lock:
                self._replace([run], [ordered])
            return

        chunks = _chunks_of(run)
        with lock:
            if self._replace([run], chunks):
                self._ids = sorted(self._ids + ids)
                self._held += run.count + len(ids)

    # ---- inside ----------------------------------------------------------------------------------------------------

    def _replace(self, runs: Sequence[RunFile], sources: Sequence[Chunk | RunFile]) -> bool:
        """Put new sources in the place of runs. Returns False, and drops them, if a run has gone since it was read."""
        written = [source for source in sources if isinstance(source, RunFile)]
        if any(self._runs.get(run.number) is not run for run in runs):
            self._gone += [run.number for run in written]
            return False

        for run in written:
            self._runs[run.number] = run
            self._unsynced.append(run.number)
        for source in sources:
            self._push(source)

        replaced = set(runs)
        self._heap = [item for item in self._heap if item[2] not in replaced]
        heapify(self._heap)
        for run in runs:
            self._drop_run(run.number)
        return True

    def _push(self, source: Chunk | RunFile) -> None:
        timer = source.timer()
        if timer is not None:
            self.active = True
            heappush(self._heap, (timer[0], next(self._serials), source))
        elif isinstance(source, RunFile):
            self._drop_run(source.number)

    def _step(self, source: Chunk | RunFile) -> None:
        """Advance the source at the top of the heap by one timer."""
        source.at += 1
        timer = source.timer()
        if timer is not None:
            heapreplace(self._heap, (timer[0], next(self._serials), source))
            return
        heappop(self._heap)
        if isinstance(source, RunFile):
            self._drop_run(source.number)

    def _counts(self, timer: Timer) -> bool:
        due, partition_id, offset = timer
        if not self.delayed_partitions.is_waiting(partition_id, offset):
            self._deferred.pop((partition_id, offset), None)
            return False
        return not self._deferred or due >= self._deferred.get((partition_id, offset), due)

    def _is_any_waiting(self, batch: BatchId) -> bool:
        _, size, partition_id, base = batch
        return self.delayed_partitions.any_waiting(partition_id, base, base + size)

    def _sweep_ids(self) -> None:
        """Drop the finished ones among the next `LIMIT` ids in memory. At most half as many come between two calls."""
        start = self._swept if len(self._ids) > max(self._swept, LIMIT) else 0
        kept = list(filter(self._is_any_waiting, self._ids[start : start + LIMIT]))
        self._ids[start : start + LIMIT] = kept

        end = start + len(kept)
        self._swept = end if end < len(self._ids) else 0

    def _requeue(self) -> None:
        """Requeue timers returned by `due` whose messages are still pending."""
        if self._taken:
            taken, self._taken = self._taken, []
            for due, partition_id, offset in taken:
                if self._counts((due, partition_id, offset)):
                    self._push(Chunk(partition_id, offset, (due,)))

    def _drop_run(self, number: int) -> None:
        if self._runs.pop(number, None) is not None:
            self._gone.append(number)

    def _make_room(self, now_ms: int) -> None:
        """Write the in-memory timers as a run, unless most are already finished."""
        self._held = 0
        if self._disk is None:
            self._sweep_ids()
            return

        chunks = [source for _, _, source in self._heap if isinstance(source, Chunk)]
        left = sum(len(chunk.dues) - chunk.at for chunk in chunks)
        if left < LIMIT // 4:
            self._sweep_ids()
            return

        places: dict[int, int] = {}
        dues, refs = array("q"), array("Q")
        for chunk in chunks:
            place = places.setdefault(chunk.partition_id, len(places)) << OFFSET_BITS
            times, offsets = chunk.rest()
            dues.extend(times)
            if isinstance(offsets, range):
                refs.extend(range(place + offsets.start, place + offsets.stop))
            else:
                refs.extend([place + offset for offset in offsets])
        for _, _, partition_id, _ in self._ids:
            places.setdefault(partition_id, len(places))

        nearest = min(chunks, key=lambda chunk: chunk.next_ms)
        first = nearest.first() if nearest.next_ms - now_ms >= FAR_MS else None
        if first is None:
            dues, refs = in_order(dues, refs)
        if run := self._write(encode_run(list(places), dues, refs, self._ids), _HELD, first):
            self._heap = [item for item in self._heap if isinstance(item[2], RunFile)]
            self._ids = []
            self._replace([], [run])

    def _write(self, data: bytes, lock: Lock, first: Timer | None = None) -> RunFile | None:
        """Write the file of a new run, which is raw if `first` is given. Returns None if that fails."""
        assert self._disk is not None
        with lock:
            number = self._next_number
            self._next_number += 1

        try:
            if not self._runs:
                self._disk.make_directory(self._directory)
            opened = self._opener(number)
            opened().write_at(0, [data])
            return RunFile(number, opened, 0 if first is None else RAW, data, first)
        except OSError, Damaged:
            with lock:
                self._gone.append(number)
            return None

    def _opener(self, number: int) -> Callable[[], File]:
        assert self._files is not None
        return partial(self._files.get, self._path(number))

    def _path(self, number: int) -> str:
        return os.path.join(self._directory, run_name(number))


class _NoDelayedPartitions:
    """The default until an owner is set: no message is pending."""

    def is_waiting(self, partition_id: int, offset: int) -> bool:  # noqa: ARG002
        return False

    def any_waiting(self, partition_id: int, start: int, end: int) -> bool:  # noqa: ARG002
        return False


def _filter_in_steps[T](is_kept: Callable[[T], bool], items: list[T], lock: Lock) -> list[T]:
    kept: list[T] = []
    for at in range(0, len(items), STEP):
        with lock:
            kept += filter(is_kept, items[at : at + STEP])
    return kept


def _chunks_of(run: RunFile) -> list[Chunk]:
    """Read a raw run into memory, as one sorted chunk for each delayed partition."""
    columns: dict[int, tuple[list[int], list[int]]] = {}
    for due, partition_id, offset in sorted(run.read(0, run.count)):
        dues, offsets = columns.setdefault(partition_id, ([], []))
        dues.append(due)
        offsets.append(offset)
    return [Chunk.of(partition_id, dues, offsets) for partition_id, (dues, offsets) in columns.items()]
