"""Applies the entries that take unsettled messages from a group, together with what follows for their jobs.

The jobs are listed in the same entry that takes their messages, so one that a worker ends first is never listed. An
entry that would take many is preceded by steps, each of which drops and lists a few. None of this needs the index.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from openmessaging.broker import ranges
from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import (
    AnyOperation,
    ClusterOperation,
    DeleteGroup,
    Entry,
    Expire,
    Leave,
    Seek,
    Select,
    Skip,
    Trim,
)
from openmessaging.broker.full_disk import Write
from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.jobs import drops
from openmessaging.broker.jobs.queues import DEFAULT_GROUP, JobQueues, groups_with_results
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.jobs.sources import source_of
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.ranges import Range
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import JOIN, priority_of, read_call_or_empty, task_name_of
from openmessaging.model.jobs.records import STATES, notes_ending_with
from openmessaging.model.jobs.workflow_record import Tally, Watch, entry_of
from openmessaging.model.message import Message, Record

if TYPE_CHECKING:
    from openmessaging.broker.runner import Runner

_LOG = logging.getLogger("openmessaging.store")

STEP = 500
"""How many messages one step reads under the runner's lock. Large ones count for more."""
MAX_STEPS = 3_000
"""After so many steps, the rest is dropped without lists. More would not be kept, and senders may outrun the steps."""
MAX_SECONDS = 20.0
"""The same holds after this time if a caller waits, whose request would otherwise time out."""
_LAST_STEPS = 16
"""The final entry may read this many times as much as one step, to cover running jobs and later sends."""
_BYTES_PER_MESSAGE = 4_096
_STEPS_PER_SYNC = 100
_SPARING_JOINS = (DropReason.RETENTION, DropReason.PURGED, DropReason.SKIPPED)
"""For these reasons, a join is sent again. It is no job, and a group whose members have all run would never end."""

type Decide = Callable[[Engine, int], Entry]


def apply(runner: Runner, decide: Callable[[Engine, int], Entry | None]) -> None:
    """Do as `Runner.change`, and list the jobs that the entry drops. If those may be many, take the `steps` first."""
    has_staged = False

    def decide_or_stage(engine: Engine, now_ms: int) -> Entry | None:
        nonlocal has_staged
        entry = decide(engine, now_ms)
        if entry is None or not any(_losses(runner, entry)):
            return entry

        stage_locked(runner, entry)
        has_staged = True
        return None

    runner.change(decide_or_stage)
    if has_staged:
        runner.flush()


def stage_locked(runner: Runner, entry: Entry) -> None:
    """Do as `Runner.stage_locked`, and list the jobs that the entry drops. On a full disk, it may go alone."""
    if not any(_losses(runner, entry)):
        runner.stage_locked(entry)
        return

    dropped = DroppedJobs(runner, entry)
    if entry.placed:  # Two drafts cannot be joined.
        runner.stage_locked(entry)
        dropped.stage_with(())
    elif not dropped.stage_with(entry.operations):
        runner.stage_locked(entry)


def stage_without_steps_locked(runner: Runner, entry: Entry) -> None:
    """Apply a change that may move or delete a consumer group, and record which jobs it drops.

    Everything happens while the caller holds the lock, so only as many jobs are recorded as one log entry may read.
    """
    _prepare_going_back(runner, entry)
    stage_locked(runner, entry)


def steps(runner: Runner, decide: Decide) -> Iterator[None]:
    """Drop most of the jobs that an entry would, a few before each yield. The caller then applies the entry."""
    for number in range(1, MAX_STEPS + 1):
        try:
            with runner.lock:
                runner.settle_acks_locked()
                entry = decide(runner.engine, runner.clock.now_ms())
                if number == 1:
                    _prepare_going_back(runner, entry)
                if not _stage_step(runner, entry):
                    return
        except OMSRuntimeException as refusal:
            runner.confirm_leadership(refusal)
            raise

        if number % _STEPS_PER_SYNC == 0:
            runner.flush()
        yield


def take_steps(runner: Runner, decide: Decide) -> None:
    """Drop the jobs that a change affects in small batches, and release the store's lock after each batch."""
    pause = GilYield(runner.clock)
    pause.begin()
    deadline = runner.clock.monotonic() + MAX_SECONDS
    for _ in steps(runner, decide):
        pause()
        if runner.clock.monotonic() >= deadline:
            return


def _prepare_going_back(runner: Runner, entry: Entry) -> None:
    """Keep the lists true although a group goes back, or is deleted and may start again.

    The jobs that it has dropped could then run after all, so they are forgotten. Those that it has run would wait
    again, so their offsets are noted, and they are not listed if they are dropped before a further delivery.
    """
    engine = runner.engine
    moved = {found.id: found for operation in entry.operations if (found := _group_going_back(engine, operation))}
    for group in moved.values():
        if _keeps_results(engine, group):
            _replace_lists(runner, group, entry.now_ms)


def _replace_lists(runner: Runner, group: Group, now_ms: int) -> None:
    engine = runner.engine
    passed = drops.passed_in(engine, MessageReader(runner.contents), group.queue.name)
    for cursor in group.cursors:
        if cursor.next > cursor.partition.start:
            passed[cursor.partition.id] = max(cursor.next, passed.get(cursor.partition.id, 0))

    if trims := drops.forget_all(engine, group.queue.name):
        runner.stage_locked(Entry(now_ms, trims))

    if passed:
        draft = Draft(engine, engine.limits, now_ms)
        drops.add_passed(draft, engine, JobQueues(engine, group.queue.name, group.name), passed)
        runner.stage_locked(draft.entry(), write=Write.COPY)


def _group_going_back(engine: Engine, operation: AnyOperation | ClusterOperation) -> Group | None:
    if not isinstance(operation, Seek | DeleteGroup):
        return None

    group = engine.groups[operation.group_id]
    goes_forward = isinstance(operation, Seek) and operation.offset >= group.by_partition[operation.partition_id].next
    return None if goes_forward else group


def _stage_step(runner: Runner, entry: Entry) -> bool:
    """Drop the next few jobs, unless the final entry can take all that are left. Return whether any were dropped."""
    dropped = DroppedJobs(runner, entry, is_step=True)
    if dropped.is_complete or not dropped.removals:
        return False

    # Both are soft state, which would have to pass over each dropped message before the next delivery.
    for group in dropped.groups:
        for cursor in group.cursors:
            cursor.keys = None
        if group.limits is not None:
            group.limits.lanes = None

    return dropped.stage_with(dropped.removals)


# ---- the messages that an entry takes --------------------------------------------------------------------------------


class _Span(NamedTuple):
    """Unsettled messages."""

    start: int
    end: int
    is_leased: bool = False


class _Loss(NamedTuple):
    """The messages that an operation takes from a partition."""

    partition: Partition
    spans: Iterator[_Span]
    reason: str
    owners: list[JobQueues]
    """The consumer groups that would have run these messages as jobs."""
    group: Group | None = None
    """The group that can lose them by itself. It is None for delayed messages, and in a queue without groups."""

    @property
    def queue_name(self) -> str:
        """The full name of their queue."""
        return self.partition.queue.name


def _losses(runner: Runner, entry: Entry) -> Iterator[_Loss]:
    """Yield what an entry takes from groups that keep results, and from a queue of tasks that has no group yet."""
    engine = runner.engine
    for operation in entry.operations:
        if isinstance(operation, Trim | Leave):
            yield from _losses_of_all_groups(runner, operation)
        elif isinstance(operation, Seek | DeleteGroup | Expire | Select | Skip):
            group = engine.groups[operation.group_id]
            if _keeps_results(engine, group):
                yield from _losses_of_group(engine, group, operation)


def _losses_of_all_groups(runner: Runner, operation: Trim | Leave) -> Iterator[_Loss]:
    engine = runner.engine
    partition = engine.partitions.get(operation.partition_id)
    if partition is None or not operation.reason:
        return

    queue = engine.queues[partition.queue.name]  # A delayed partition has only a stand-in for its queue.
    owners = _owners_of(runner, queue)
    if not owners:
        return

    if isinstance(operation, Leave):
        yield _Loss(partition, _spans(ranges.from_offsets(operation.offsets)), operation.reason, owners)
    elif isinstance(partition, DelayedPartition):
        yield _Loss(partition, _below(partition.pending_ranges(0), operation.start), operation.reason, owners)
    elif not queue.groups:
        yield _Loss(partition, _spans([(partition.unclaimed, operation.start)]), operation.reason, owners)
    else:
        for owner in owners:
            assert owner.group is not None
            spans = _unsettled(owner.group.by_partition[partition.id], operation.start)
            yield _Loss(partition, spans, operation.reason, [owner], owner.group)


def _losses_of_group(
    engine: Engine, group: Group, operation: Seek | DeleteGroup | Expire | Select | Skip
) -> Iterator[_Loss]:
    owners = [JobQueues(engine, group.queue.name, group.name)]
    if isinstance(operation, DeleteGroup):
        if len(group.queue.groups) > 1:  # Otherwise the queue keeps the messages for its next group.
            for cursor in group.cursors:
                spans = _unsettled(cursor, cursor.partition.visible)
                yield _Loss(cursor.partition, spans, DropReason.GROUP_DELETED, owners, group)
        return

    cursor = group.by_partition[operation.partition_id]
    if isinstance(operation, Seek):
        spans, reason = _unsettled(cursor, operation.offset), DropReason.SKIPPED
    elif isinstance(operation, Expire):
        spans, reason = _spans([(operation.start, operation.end)]), DropReason.EXPIRED
    elif isinstance(operation, Select):
        misses = ranges.pairs([cursor.next, *operation.found, operation.end])
        spans, reason = _spans(misses), DropReason.FILTERED
    else:
        spans, reason = _spans(operation.ranges), DropReason.FILTERED
    yield _Loss(cursor.partition, spans, reason, owners, group)


def _keeps_results(engine: Engine, group: Group) -> bool:
    return f"{group.queue.name}.{group.name}{STATES}" in engine.queues


def _owners_of(runner: Runner, queue: Queue) -> list[JobQueues]:
    engine = runner.engine
    if queue.groups:
        names = [group.name for group in queue.groups.values() if _keeps_results(engine, group)]
    elif runner.job_index.is_for_tasks(queue):
        names = [group for name, group in groups_with_results(engine) if name == queue.name] or [DEFAULT_GROUP]
    else:
        names = []

    return [JobQueues(engine, queue.name, name) for name in names]


def _unsettled(cursor: Cursor, end: int) -> Iterator[_Span]:
    """Yield a group's unsettled messages below an offset. Those that workers hold come last."""
    if end <= cursor.floor():
        return

    yield from _below(((span.start, span.end) for span in cursor.waiting.within(0, end)), end)
    yield _Span(cursor.next, end)
    for lease in cursor.leases.values():
        for start, stop in ranges.within(lease.left, 0, end):
            yield _Span(start, stop, is_leased=True)


def _spans(offsets: Sequence[Range]) -> Iterator[_Span]:
    return (_Span(start, end) for start, end in offsets)


def _below(offsets: Iterator[Range], end: int) -> Iterator[_Span]:
    for start, stop in offsets:
        if start >= end:
            return
        yield _Span(start, min(stop, end))


# ---- what follows for their jobs -------------------------------------------------------------------------------------


class DroppedJobs:
    """The jobs that an entry would drop, as far as a budget of messages goes. Used within one hold of the lock.

    The entry itself has a larger budget than a step before it. Beyond that, its jobs become unknown.
    """

    def __init__(self, runner: Runner, entry: Entry, *, is_step: bool = False) -> None:
        self.is_complete = True
        """Whether the budget was enough for all of them."""
        self.removals: list[AnyOperation] = []
        """The operations that drop only the messages which were read."""
        self.groups: set[Group] = set()
        """The consumer groups from which the operations in `removals` take messages."""

        self._runner = runner
        self._now_ms = entry.now_ms
        self._reader = MessageReader(runner.contents)
        self._is_step = is_step
        self._budget = STEP if is_step else _LAST_STEPS * STEP
        self._trimmed = {operation.partition_id for operation in entry.operations if isinstance(operation, Trim)}
        self._jobs: list[tuple[JobQueues, list[tuple[str, str]], str]] = []
        self._notes: list[tuple[JobQueues, list[Record]]] = []
        self._joins: list[tuple[JobQueues, Partition, int | None, Record]] = []

        for loss in _losses(runner, entry):
            self._take(loss)
            if not self.is_complete:
                if not is_step:
                    _LOG.warning("%s drops too many jobs to list them all, so some will be unknown", loss.queue_name)
                break

    def add(self, owner: JobQueues, jobs: list[tuple[str, str]], reason: str) -> None:
        """List some jobs of a group, each of which is given as its id and its task."""
        if jobs:
            self._jobs.append((owner, jobs, reason))

    def stage_with(self, operations: Sequence[AnyOperation | ClusterOperation]) -> bool:
        """Stage operations together with all that follows for the jobs. Returns False if that cannot be stored."""
        try:
            draft = self._draft()
            # The last operation decides the format of an entry, so these stay behind the draft's.
            entry = replace(draft.entry(), operations=[*draft.operations, *operations])
            if entry.operations or entry.placed:
                self._runner.stage_locked(entry, write=Write.OUTCOME)
        except OMSRuntimeException as refusal:
            for owner, _, reason in self._jobs[:1]:
                is_frequent = reason in (DropReason.EXPIRED, DropReason.FILTERED)  # Any receive may drop such jobs.
                level = logging.DEBUG if is_frequent else logging.WARNING
                _LOG.log(level, "some dropped jobs of %s will be unknown: %s", owner.queue_name, refusal.reason)
            return False

        return True

    def _take(self, loss: _Loss) -> None:
        found: list[tuple[int, Message]] = []
        taken: list[_Span] = []
        for span in loss.spans:
            if span.is_leased and self._is_step:  # Their jobs may yet end before the entry itself.
                break

            reached = self._read(loss.partition, span, found)
            if span.start < reached:
                taken.append(span._replace(end=reached))
            if reached < span.end:
                self.is_complete = False
                break

        if taken:
            self._add_removals(loss, taken)
            for owner in loss.owners:
                self._add_jobs(loss, owner, found)

    def _read(self, partition: Partition, span: _Span, found: list[tuple[int, Message]]) -> int:
        """Add messages to `found` while the budget lasts, and return the offset that was reached."""
        offset = span.start
        while offset < span.end and self._budget > 0:
            end = min(span.end, offset + self._budget)
            messages, reached = self._reader.read(partition, offset, end)
            offset = min(reached, end)

            found += [(at, message) for at, _, message in messages]
            size = sum(len(message.record.data) for _, _, message in messages)
            self._budget -= max(len(messages), 1) + size // _BYTES_PER_MESSAGE

        return offset

    def _add_removals(self, loss: _Loss, taken: list[_Span]) -> None:
        partition = loss.partition
        if loss.group is None:
            if not partition.holes:  # Otherwise they would have to be counted again.
                self.removals.append(Trim(partition.id, taken[-1].end, loss.reason))
            return

        self.groups.add(loss.group)
        offsets = [(span.start, span.end) for span in taken]
        self.removals.append(Skip(loss.group.id, partition.id, offsets, reason=loss.reason))

    def _add_jobs(self, loss: _Loss, owner: JobQueues, found: list[tuple[int, Message]]) -> None:
        # A purge trims the notes as a whole, and `purging.py` then looks after the workflows.
        has_notes = owner.notes is not None and owner.notes.partitions[0].id not in self._trimmed
        source = source_of(owner, loss.partition)
        repeated = self._repeated(owner, loss.partition)

        jobs = []
        notes = []
        for offset, message in found:
            if offset in repeated:
                continue

            task = task_name_of(message)
            if job_id := source.job_id(offset, message):
                jobs.append((job_id, task or ""))
                if has_notes and task is not None:
                    notes += _notes_of_end(job_id, message.data)
            elif has_notes and task == JOIN and loss.reason in _SPARING_JOINS:
                join = original(self._runner.contents, loss.partition.id, offset)
                self._joins.append((owner, loss.partition, priority_of(message), join))

        self.add(owner, jobs, loss.reason)
        self._notes.append((owner, notes))

    def _repeated(self, owner: JobQueues, partition: Partition) -> range:
        """Return the offsets that wait only because their group has gone back. Their jobs may well be done."""
        cursor = owner.cursor(partition)
        passed = drops.passed_in(self._runner.engine, self._reader, owner.queue_name)
        return range(cursor.next if cursor else 0, passed.get(partition.id, 0))

    def _draft(self) -> Draft:
        engine = self._runner.engine
        draft = Draft(engine, engine.limits, self._now_ms)
        for owner, jobs, reason in self._jobs:
            drops.add_lists(draft, engine, owner, jobs, reason)

        for owner, notes in self._notes:
            owner.put_notes(draft, list({note.message_key: note for note in notes}.values()))

        for owner, partition, priority, join in self._joins:
            [batch] = batches([join], self._now_ms)
            draft.place(owner.queue_name, partition.base, batch, priority, owner.group.id if owner.group else None)

        return draft


def _notes_of_end(job_id: str, body: bytes) -> list[Record]:
    """Return the notes that free a dropped job's keys, and have its workflow count it as cancelled and be watched."""
    if b'"notes"' not in body:
        return []

    call = read_call_or_empty(body)
    notes = [Record(b"", key) for key in notes_ending_with(job_id, call)]
    if entry := entry_of(call):
        notes += [Record(b"", key) for key in entry.open_keys]
        notes += [Record(b"{}", entry.key(Tally.CANCELLED)), Record(b"{}", Watch.of_notes(entry, call).key)]
    return notes
