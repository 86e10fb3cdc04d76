"""Keeps the rows of one group's jobs up to date, in bounded steps.

A state changes in two ways. A new message may tell of the job, which `_read_new` finds by following each partition.
Or its anchor is leased, settled or trimmed, or its time passes, which `_recheck` finds. A lookup needs only the first,
since it decides the state afresh. Counts and lists need both.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection

import msgspec

from openmessaging.broker.group import Cursor
from openmessaging.broker.jobs.database import LARGEST, Database
from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.jobs.sources import Change, source_of
from openmessaging.broker.jobs.states import IndexedJob, Status, decide_status
from openmessaging.broker.queue import Partition
from openmessaging.broker.ranges import Range
from openmessaging.broker.state import State
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.jobs.operations import LARGEST_PAGE, NotePage
from openmessaging.model.jobs.types import ENDED, JobState
from openmessaging.model.message import Message

STEP = 250
"""About how many messages or rows one step handles. It holds the runner's lock for a few milliseconds."""
_CALL_COST = 4
"""What a read or a query counts for in a step, beside its rows."""


class Tail(msgspec.Struct):
    """How far a partition has been read."""

    position: int = 0
    start: int = 0
    """The partition's start when it was last seen."""
    next: int = 0
    """The same of its cursor's `next`. Messages below it may have been left out as settled."""
    unread: list[Range] = []
    """Offsets below `position` that must be read again."""
    unchecked: list[Range] = []
    """Offsets at which the anchors have changed."""
    unreviewed: Range = (0, 0)
    """Offsets at which messages may have been settled unseen. Those that were are moved to `unchecked`."""


class GroupProgress(msgspec.Struct):
    """What a checkpoint stores of a `Follower`."""

    number: int
    queue: str
    group: str
    tails: dict[int, Tail] = {}
    """By partition id."""
    counts: dict[JobState, dict[str, int]] = {}
    """By state and task. Jobs without a task count under the empty name."""


class Follower(ABC):
    """A part of the index that follows some partitions in bounded steps, and owns the rows that it makes of them."""

    now_ms: int

    def __init__(self, progress: GroupProgress, database: Database, reader: MessageReader) -> None:
        self.progress = progress
        self.database = database
        self.reader = reader
        self.asked_ms = 0
        """When a client last asked it."""
        self._budget = 0

    @property
    def work_done(self) -> int:
        """What the last step has cost, in the unit of `STEP`."""
        return STEP - self._budget + _CALL_COST

    def step(self, state: State, now_ms: int, *, recheck: bool) -> bool:
        """Do some work under the runner's lock, and return whether the index has caught up."""
        self.now_ms = now_ms
        self._budget = STEP
        return self._catch_up(state, recheck=recheck)

    @abstractmethod
    def _catch_up(self, state: State, *, recheck: bool) -> bool:
        """Work until the budget is used up, and return whether nothing is left to do."""

    def list_notes(self, partition: Partition, subject: str, after: int) -> NotePage:
        """List a page of a subject's notes in a partition."""
        place = (self.progress.number, partition.id, subject)
        total = self.database.count_notes(*place)
        return NotePage(self.database.notes(*place, after, LARGEST_PAGE) if total else {}, total)

    def _tail_of(self, partition: Partition) -> Tail:
        tails = self.progress.tails
        return tails.get(partition.id) or tails.setdefault(partition.id, Tail())

    def _read_messages(self, partition: Partition, start: int, end: int) -> tuple[list[tuple[int, int, Message]], int]:
        """Return some of `[start, end)`, as `MessageReader.read` does. Stopping early ends the step."""
        found, reached = self.reader.read(partition, start, min(end, start + self._budget))
        self._budget -= STEP if reached < end else _CALL_COST + len(found)
        return found, reached

    def _put_notes(self, partition: Partition, found: list[tuple[int, int, Message]]) -> None:
        offsets = {message.key or "": offset if message.data else None for offset, _, message in found}
        self.database.put_notes(self.progress.number, partition.id, offsets)

    def _drop_notes(self, partition_id: int, tail: Tail, start: int) -> bool:
        """Delete some of the notes below a partition's start, and return whether none is left."""
        dropped = self.database.drop_notes(self.progress.number, partition_id, start, STEP)
        self._budget -= dropped
        if dropped < STEP:
            tail.start = start
        return dropped < STEP


class GroupIndex(Follower):
    """The index of one group. `on_end` is called with the id of a job that may have ended or vanished."""

    queues: JobQueues

    def __init__(
        self, progress: GroupProgress, database: Database, reader: MessageReader, on_end: Callable[[str], None]
    ) -> None:
        super().__init__(progress, database, reader)
        self.unwritten: dict[str, IndexedJob] = {}
        """Changed rows by id. A short job goes through all its states here, and is written once."""
        self._on_end = on_end
        self._watched: dict[int, Cursor | Partition] = {}

    def find(self, job_id: str) -> tuple[IndexedJob, Status] | None:
        """Return a job's row with its exact state, once `step` has caught up."""
        job = self.unwritten.get(job_id) or self._load([job_id]).get(job_id)
        if job is None:
            return None

        status = decide_status(job, self.queues, self.now_ms)
        return (job, status) if status else None

    def find_all(self, ids: Collection[str]) -> dict[str, tuple[IndexedJob, Status]]:
        """Return what `find` does for those of some jobs that have a row, with one query."""
        found = {}
        for job in self._load(ids).values():
            if status := decide_status(job, self.queues, self.now_ms):
                found[job.id] = job, status
        return found

    def _catch_up(self, state: State, *, recheck: bool) -> bool:
        self.queues = JobQueues(state, self.progress.queue, self.progress.group)
        for partition in self.queues.consumed_partitions():
            self._watch(partition)
        if not self._read_new():
            return False
        return self._recheck() if recheck else True

    def write(self) -> None:
        """Put the changed rows into the database. This does not need the runner's lock."""
        if self.unwritten:
            self.database.put_jobs(self.progress.number, self.unwritten.values())
            self.unwritten = {}

    def unwatch(self) -> None:
        """Stop the engine from reporting changes."""
        for partition_id, watched in self._watched.items():
            unchecked = self.progress.tails[partition_id].unchecked
            if isinstance(watched, Cursor | DelayedPartition):
                watched.watchers = tuple(each for each in watched.watchers if each is not unchecked)

    # ---- following the partitions ------------------------------------------------------------------------------------

    def _watch(self, partition: Partition) -> None:
        """Have the engine report what it leases and settles in a partition."""
        tail = self._tail_of(partition)
        cursor = self.queues.cursor(partition)
        watched = cursor or partition
        if self._watched.get(partition.id) is not watched:
            self._watched[partition.id] = watched
            if isinstance(watched, Cursor | DelayedPartition):
                watched.watchers += (tail.unchecked,)
            _review(tail, partition)

        tail.next = cursor.next if cursor else partition.start

    def _read_new(self) -> bool:
        changes: list[Change] = []
        for partition in self.queues.all_partitions():
            tail = self._tail_of(partition)
            if tail.start < partition.start:
                self._trim(partition.id, tail, partition.start)
            if tail.position < partition.end or tail.unread:
                changes += self._read_tail(partition, tail)
            if self._budget <= 0:
                break

        if changes:
            self._apply(changes)
        return self._budget > 0

    def _trim(self, partition_id: int, tail: Tail, start: int) -> None:
        if self._drop_notes(partition_id, tail, start):
            tail.unchecked.append((0, start))

    def _read_tail(self, partition: Partition, tail: Tail) -> list[Change]:
        changes: list[Change] = []
        while tail.unread and self._budget > 0:
            start, end = tail.unread.pop()
            first, last = self._first_unsettled(partition, start, end)
            reached = self._read(partition, first, last, changes)
            if reached < end:
                tail.unread.append((reached, end))

        tail.position = max(tail.position, self._floor(partition))
        if tail.position < partition.stable_end and self._budget > 0:
            tail.position = self._read(partition, tail.position, partition.stable_end, changes)
        return changes

    def _first_unsettled(self, partition: Partition, start: int, end: int) -> Range:
        """Find the first run of unsettled messages in `[start, end)`. It is empty, at `end`, if there is none."""
        if isinstance(partition, DelayedPartition):
            runs = partition.pending_ranges(start)
            first, last = next(runs, (end, end))
        elif cursor := self.queues.cursor(partition):
            runs = cursor.pending.ranges(start, end)
            first, last = next(runs, (max(start, cursor.next), end))
        else:
            first, last = max(start, partition.start), end
        return min(first, end), min(last, end)

    def _floor(self, partition: Partition) -> int:
        """The offset below which a partition has nothing to tell."""
        if isinstance(partition, DelayedPartition):
            return partition.floor

        cursor = self.queues.cursor(partition) if partition.queue is self.queues.queue else None
        return cursor.floor() if cursor else partition.start

    def _read(self, partition: Partition, start: int, end: int, changes: list[Change]) -> int:
        """Add to `changes` from `[start, end)`, and return the offset reached. Stopping early ends the step."""
        found, reached = self._read_messages(partition, start, end)
        if partition.queue is self.queues.notes:
            self._put_notes(partition, found)

        source = source_of(self.queues, partition)
        for offset, stored_ms, message in found:
            if job_id := source.job_id(offset, message):
                changes.append((job_id, source, offset, stored_ms, message))
        return reached

    def _apply(self, changes: list[Change]) -> None:
        ids = dict.fromkeys([change[0] for change in changes])
        jobs = self._load(ids)
        for job in jobs.values():
            self._count(job, -1)

        for job_id, source, offset, stored_ms, message in changes:
            if job_id not in jobs:
                jobs[job_id] = self.database.new_job(job_id)
            source.add(jobs[job_id], offset, stored_ms, message)

        for job in jobs.values():
            self._set_status(job, decide_status(job, self.queues, self.now_ms))

    # ---- checking states again ---------------------------------------------------------------------------------------

    def _recheck(self) -> bool:
        self.write()
        existing = {partition.id: partition for partition in self.queues.all_partitions()}
        for partition_id, tail in list(self.progress.tails.items()):
            if partition_id not in existing and tail.start < LARGEST:
                self._trim(partition_id, tail, LARGEST)
            if partition_id in existing and tail.unreviewed[0] < tail.unreviewed[1]:
                self._find_settled(existing[partition_id], tail)
            if tail.unchecked:
                self._recheck_anchors(partition_id, tail.unchecked)
            if self._budget <= 0:
                return False

            if partition_id not in existing:
                self._watched.pop(partition_id, None)
                del self.progress.tails[partition_id]

        self._decide_again(self.database.jobs_lapsed(self.progress.number, self.now_ms, STEP))
        self.write()
        return self._budget > 0

    def _find_settled(self, partition: Partition, tail: Tail) -> None:
        start, end = tail.unreviewed
        while start < end and self._budget > 0:
            unsettled_start, unsettled_end = self._first_unsettled(partition, start, end)
            if start < unsettled_start:
                tail.unchecked.append((start, unsettled_start))
            start = unsettled_end
            self._budget -= 1
        tail.unreviewed = (start, end)

    def _recheck_anchors(self, partition_id: int, unchecked: list[Range]) -> None:
        while unchecked and self._budget > 0:
            unchecked[-STEP:] = _merged(unchecked[-STEP:])
            if not unchecked:
                return

            start, end = unchecked.pop()
            jobs = self.database.jobs_anchored(self.progress.number, partition_id, start, end, STEP)
            if len(jobs) == STEP:
                last = max(job.status.anchor.offset for job in jobs if job.status)
                unchecked.append((last + 1, end))

            self._budget -= _CALL_COST
            self._decide_again(jobs)

    def _decide_again(self, jobs: list[IndexedJob]) -> None:
        self._budget -= len(jobs)
        for stored in jobs:
            job = self.unwritten.get(stored.id, stored)
            status = decide_status(job, self.queues, self.now_ms)
            if status != job.status:
                self._count(job, -1)
                self._set_status(job, status)

    # ---- rows --------------------------------------------------------------------------------------------------------

    def _load(self, ids: Collection[str]) -> dict[str, IndexedJob]:
        jobs = {job_id: self.unwritten[job_id] for job_id in ids if job_id in self.unwritten}
        if len(jobs) < len(ids):
            missing = [job_id for job_id in ids if job_id not in jobs]
            for job in self.database.jobs_by_id(self.progress.number, missing):
                jobs.setdefault(job.id, job)
        return jobs

    def _set_status(self, job: IndexedJob, status: Status | None) -> None:
        job.status = status
        self._count(job, 1)
        self.unwritten[job.id] = job

        if status is None or status.state in ENDED or status.state is JobState.UNKNOWN:
            self._on_end(job.id)

    def _count(self, job: IndexedJob, change: int) -> None:
        if job.status is None or job.status.state is JobState.UNKNOWN:
            return

        by_task = self.progress.counts.setdefault(job.status.state, {})
        task = job.task or ""
        by_task[task] = by_task.get(task, 0) + change
        if not by_task[task]:
            del by_task[task]


def _review(tail: Tail, partition: Partition) -> None:
    """Plan the work after a restart or a seek, when any message may have been settled unseen, or be unsettled again."""
    tail.unreviewed = (0, tail.position)
    if isinstance(partition, DelayedPartition):
        return

    # From the old `next` on, nothing was left out or had begun. Reading a message again also decides its state again.
    passed = min(tail.next, tail.position)
    tail.unread = _merged([*tail.unread, (partition.start, passed)])


def _merged(spans: list[Range]) -> list[Range]:
    """Sort ranges, join those that touch, and drop the empty ones."""
    merged: list[Range] = []
    for start, end in sorted(spans):
        if merged and start <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
        elif start < end:
            merged.append((start, end))
    return merged
