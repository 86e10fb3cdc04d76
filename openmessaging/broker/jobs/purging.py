"""What a purge does beyond `dropping.py`, because it trims the whole queues of notes and cancellations.

It carries the records of watched workflows over in the same entry, and notes how many of their jobs it takes.
`spec/tasks.md` says what is kept, and the index has to catch up first. It also lists the steps that have only a note.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import batched

from msgspec.structs import replace

from openmessaging.broker.draft import Draft
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, Trim
from openmessaging.broker.full_disk import Write
from openmessaging.broker.jobs import dropping
from openmessaging.broker.jobs.dropping import DroppedJobs
from openmessaging.broker.jobs.index import IndexBehind
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.lookups import list_notes
from openmessaging.broker.jobs.queues import JobQueues, groups_with_results, partition_for
from openmessaging.broker.jobs.sources import is_note_of_step
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import size_of
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.jobs.call import task_name_of
from openmessaging.model.jobs.records import waiting_job_of
from openmessaging.model.jobs.types import JobState
from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.model.message import Message, Record

_LOG = logging.getLogger("openmessaging.store")

_WATCHED = "workflow:watched"
_PURGED_WORKFLOWS = "workflow:purged"
_ALL_PURGED = f"{_PURGED_WORKFLOWS}/all."
_FAILED_GROUPS = "failed-groups"
_OPEN_JOBS = "open-jobs"
_PURGED = "purged"
_OPEN_LISTS = (_OPEN_JOBS, "doomed-jobs", "open-groups")
_ENDED_LISTS = ("failed-jobs", "cancelled-jobs")
_LASTING_LISTS = (*_ENDED_LISTS, "cancelled-groups", "named-jobs", "named-groups", "stopped", "moves", _PURGED)
_LISTS = (*_OPEN_LISTS, *_LASTING_LISTS, _FAILED_GROUPS)
_WORKFLOWS_AT_ONCE = 1000
_MAX_BYTES = MAX_ENTRY_BYTES // 2

type _Decide = Callable[[Engine, int], Entry]


def purge(runner: Runner, queue_name: str, decide: _Decide, *, keeps_records: bool = True) -> None:
    """Apply a step of a purge or a deletion as `dropping.apply` does. If it trims the queue, add the lasting notes."""
    names = runner.read(partial(_groups_with_notes, queue_name))
    if not names:
        dropping.apply(runner, decide)
        return

    steps = {group: _OpenSteps() for _, group in names}
    while True:
        with suppress(IndexBehind):
            has_trimmed = runner.job_index.ask(names, partial(_stage, runner, decide, keeps_records, steps))
            break

    if has_trimmed:
        _list_remaining_steps(runner, queue_name, steps)
    runner.flush()


def _groups_with_notes(queue_name: str, engine: Engine) -> list[tuple[str, str]]:
    names = []
    for name in groups_with_results(engine):
        notes = JobQueues(engine, *name).notes if name[0] == queue_name else None
        if notes is not None and any(partition.start < partition.end for partition in notes.partitions):
            names.append(name)

    return names


def _stage(
    runner: Runner, decide: _Decide, keeps_records: bool, steps: dict[str, _OpenSteps], *indexes: GroupIndex
) -> bool:
    """Stage a step of a purge, and return whether it was the last. Raises IndexBehind while notes are unread."""
    runner.settle_acks_locked()
    entry = decide(runner.engine, runner.clock.now_ms())

    is_last_step = any(isinstance(operation, Trim) for operation in entry.operations)
    if not is_last_step:
        runner.stage_locked(entry)
        return False

    for index in indexes if keeps_records else ():
        steps[index.queues.group_name].catch_up(index)

    dropped = DroppedJobs(runner, entry)
    for index in indexes:
        dropped.add(index.queues, steps[index.queues.group_name].take_newest(), DropReason.PURGED)

    if not keeps_records or not _stage_with_records(runner, entry, indexes):
        _stage_with_loss(runner, entry, indexes)
    dropped.stage_with(())
    return True


class _OpenSteps:
    """A group's steps that have not ended, as its notes tell. Most of them have no message yet."""

    def __init__(self) -> None:
        self._tasks: dict[str, str] = {}
        """By the id of each step."""
        self._positions: dict[int, int] = {}

    def catch_up(self, index: GroupIndex) -> None:
        """Read some further notes. Raises IndexBehind if there may be more."""
        budget = dropping.STEP
        for partition in index.queues.notes.partitions if index.queues.notes else ():
            start = max(self._positions.get(partition.id, 0), partition.start)
            if start >= partition.end:
                continue

            found, reached = index.reader.read(partition, start, min(start + budget, partition.end))
            for _, _, note in found:
                self._follow(note)

            self._positions[partition.id] = reached
            budget -= len(found)
            if reached < partition.end or budget <= 0:
                raise IndexBehind

    def take_newest(self) -> list[tuple[str, str]]:
        """Remove some steps, and return their ids and tasks. The last steps come first, since callers wait for them."""
        return [self._tasks.popitem() for _ in range(min(dropping.STEP, len(self._tasks)))]

    def _follow(self, note: Message) -> None:
        job_id = waiting_job_of(note.key)
        if job_id and is_note_of_step(note):
            self._tasks[job_id] = task_name_of(note) or ""
        else:
            self._tasks.pop(job_id, None)


def _list_remaining_steps(runner: Runner, queue_name: str, steps: dict[str, _OpenSteps]) -> None:
    """List the steps for which the purge's own hold of the lock was too short. Until then they are unknown."""
    pause = GilYield(runner.clock)
    pause.begin()
    for group, remaining in steps.items():
        while jobs := remaining.take_newest():
            with runner.lock:
                dropped = DroppedJobs(runner, Entry(runner.clock.now_ms()))
                dropped.add(JobQueues(runner.engine, queue_name, group), jobs, DropReason.PURGED)
                if not dropped.stage_with(()):
                    return
            pause()


def _stage_with_records(runner: Runner, entry: Entry, indexes: tuple[GroupIndex, ...]) -> bool:
    """Stage a purge together with the lasting notes. Returns False if they do not fit, which must not prevent it."""
    draft = Draft(runner.engine, runner.engine.limits, indexes[0].now_ms)
    size = 0
    for index in indexes:
        notes = []
        for note in _lasting_notes(index):
            notes.append(note)
            size += size_of(note)
            if size > _MAX_BYTES:
                _LOG.warning("the records of the workflows in %s are too large to keep", index.queues.queue_name)
                return False

        index.queues.put_notes(draft, notes)
        index.queues.set_cancelled(draft, _cancelled_steps(index), True)

    try:
        runner.stage_locked(_joined(entry, draft), write=Write.OUTCOME)
    except OMSRuntimeException as refusal:
        if refusal.kind != ErrorKind.DISK_FULL:
            raise
        _LOG.warning("the disk is too full to keep the records of the workflows in %s", indexes[0].queues.queue_name)
        return False

    return True


def _stage_with_loss(runner: Runner, entry: Entry, indexes: tuple[GroupIndex, ...]) -> None:
    """Stage a purge that keeps no record. One note says so, since workflows would take their lost jobs for done."""
    draft = Draft(runner.engine, runner.engine.limits, indexes[0].now_ms)
    for index in indexes:
        keys = (_workflow_of(key) for key, _ in _offsets(index, _WATCHED))
        newest = max(max(keys, default=""), _newest_lost(index))
        if newest:
            index.queues.put_notes(draft, [Record(b"{}", _ALL_PURGED + newest)])

    runner.stage_locked(_joined(entry, draft), write=Write.COPY)


def _newest_lost(index: GroupIndex) -> str:
    """Return the key of the newest workflow whose record was lost earlier, or an empty string."""
    oldest_note, _ = next(_offsets(index, _PURGED_WORKFLOWS), ("", 0))
    return oldest_note.removeprefix(_ALL_PURGED) if oldest_note.startswith(_ALL_PURGED) else ""


def _joined(entry: Entry, draft: Draft) -> Entry:
    return replace(draft.entry(), operations=[*entry.operations, *draft.operations])


def _lasting_notes(index: GroupIndex) -> Iterator[Record]:
    """Yield the notes that no job would delete. Each of their workflows is watched."""
    if newest_lost := _newest_lost(index):
        yield Record(b"{}", _ALL_PURGED + newest_lost)

    workflows = set()
    for watch in _marks(index, _WATCHED):
        workflows.add(_workflow_of(watch.message_key or ""))
        yield watch

    for some in batched(sorted(workflows), _WORKFLOWS_AT_ONCE, strict=False):
        totals = _totals(index, [f"workflow:{workflow}.{name}" for workflow in some for name in _LISTS])
        for workflow in some:
            counts = {name: totals[f"workflow:{workflow}.{name}"] for name in _LISTS}
            yield from _lasting_record(index, workflow, counts)
            yield from _notes_of_purge(workflow, counts, index.now_ms)


def _notes_of_purge(workflow: str, counts: dict[str, int], now_ms: int) -> Iterator[Record]:
    """Yield the notes which say that a purge has taken a part of a workflow. `counts` has the sizes of its lists."""
    has_open_jobs = any(counts[name] for name in _OPEN_LISTS)
    if has_open_jobs:
        ended = sum(counts[name] for name in _ENDED_LISTS)
        yield Record(b"{}", f"workflow:{workflow}.{_PURGED}/{counts[_OPEN_JOBS]}.{ended}.{now_ms}")
    if has_open_jobs or counts[_PURGED]:
        yield Record(b"{}", f"{_PURGED_WORKFLOWS}/{workflow}")


def _lasting_record(index: GroupIndex, workflow: str, counts: dict[str, int]) -> Iterator[Record]:
    for name in _LASTING_LISTS:
        if counts[name]:
            yield from _marks(index, f"workflow:{workflow}.{name}")

    if not counts[_FAILED_GROUPS]:
        return

    for mark in _marks(index, f"workflow:{workflow}.{_FAILED_GROUPS}"):
        group_id = _name_of(mark).partition(".")[2]
        yield mark
        yield from _group_entries(index, f"group:{group_id}")
        yield from _marks(index, f"workflow:{group_id}.repairs")


def _totals(index: GroupIndex, subjects: list[str]) -> dict[str, int]:
    """Count the notes of many subjects in one query, since the lock is held meanwhile."""
    notes = index.queues.notes
    assert notes is not None

    places = [(partition_for(notes, subject).id, subject) for subject in subjects]
    return dict(zip(subjects, index.database.count_all_notes(index.progress.number, places), strict=True))


def _cancelled_steps(index: GroupIndex) -> list[str]:
    """Return the ids of the cancelled steps that have no message. The job before such a step may still send it."""
    table = index.queues.cancellations
    ids = set()
    for partition in table.partitions if table else ():
        position = partition.start
        while position < partition.stable_end:
            found, position = index.reader.read(partition, position, partition.stable_end)
            for _, _, row in found:
                if row.data:
                    ids.add(row.key or "")
                else:
                    ids.discard(row.key or "")

    jobs = index.find_all(ids).values()
    return [job.id for job, status in jobs if status.state is JobState.CANCELLED and not job.messages]


def _workflow_of(watch_key: str) -> str:
    return watch_key.removeprefix(f"{_WATCHED}/").partition(".")[0]


def _name_of(note: Record) -> str:
    return (note.message_key or "").rpartition("/")[2]


def _marks(index: GroupIndex, subject: str) -> Iterator[Record]:
    for key, _ in _offsets(index, subject):
        yield Record(b"{}", key)


def _group_entries(index: GroupIndex, subject: str) -> Iterator[Record]:
    if index.queues.notes is None:
        return

    partition = partition_for(index.queues.notes, subject)
    for key, offset in _offsets(index, subject):
        if (entry := index.reader.get(partition.id, offset)) is not None:
            yield Record(entry.record.data, key)


def _offsets(index: GroupIndex, subject: str) -> Iterator[tuple[str, int]]:
    after = -1
    while page := list_notes(index, subject, after).offsets:
        yield from page.items()
        after = max(page.values())
