"""What a purge of one of its queues means for a workflow.

A purge takes all of a queue's unfinished jobs, and the store notes their number for each watched workflow. A purged job
counts as cancelled, never runs, and has no outcome. The steps that wait for it are cancelled by `Review`. If the store
keeps no record, as when the queue is deleted, it notes only the newest workflow. Those up to it show no progress.

A step travels with the job before it, which may be in another queue. So whoever ends that job leaves the purged steps
out. The step's own worker checks once more, since the purge may come between that check and the write.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.call import Routing, TaskCall
from openmessaging.model.jobs.records import waiting_job_of, waiting_key
from openmessaging.model.jobs.types import JobState
from openmessaging.model.jobs.workflow_record import Entry, Tally, entry_of, parse_entry, spans_queues, subject_of_tally
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.changes import Changes, GroupEntry, GroupPlan
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.access import JobAccess
from openmessaging.tasks.workflows.purge_notes import (
    PURGED,
    Purge,
    count_purged,
    is_record_lost,
    parse_purge,
    subject_of_purges,
)


class Fate(Enum):
    """What becomes of a step that has reached its worker."""

    RUNS = auto()
    CANCELLED = auto()
    """It was cancelled before a purge, which the store may have forgotten. It ends, and so do its later steps."""
    PURGED = auto()
    """It was sent although a purge has taken it, as at the very moment of that purge. Nothing follows from its end."""


class _Step(NamedTuple):
    queue: str
    entry: Entry


async def has_purge(access: JobAccess, queues: Sequence[JobQueue], workflow: str) -> bool:
    """Return whether a purge of one of some queues has taken a part of a workflow."""
    if not access.is_indexed:
        return False

    for queue in queues:
        # Each step asks this, so the first read is one that all workflows can share.
        page = await access.purged_workflows(queue)
        if f"{PURGED}/{workflow}" in page.offsets or is_record_lost(page, workflow):
            return True

        has_more_pages = page.total > len(page.offsets)
        if has_more_pages and await access.total(queue, subject_of_purges(workflow)):
            return True

    return False


async def has_lost_record(access: JobAccess, queues: Sequence[JobQueue], workflow: str) -> bool:
    """Return whether any of these queues may have lost its part of a workflow's record, as by being deleted."""
    if not access.is_indexed:
        return False

    return any([is_record_lost(await access.purged_workflows(queue), workflow) for queue in queues])


async def purges_of(access: JobAccess, queue: JobQueue, workflow: str) -> list[Purge]:
    """List the purges of a queue that have deleted some of a workflow's jobs."""
    purges: list[Purge] = []
    async for keys in access.keys(queue, subject_of_purges(workflow)):
        purges += map(parse_purge, keys)

    return purges


async def keep_purged_count(access: JobAccess, call: TaskCall) -> None:
    """Keep a workflow's count of purged jobs right before a retry removes jobs from its list of failed ones."""
    place = call.workflow
    if place is None:
        return

    for queue in access.queues_named(place.queues):
        with suppress(OMSSecurityException):
            if await has_purge(access, [queue], place.key):
                await _note_late_endings(access, queue, place.key)


async def _note_late_endings(access: JobAccess, queue: JobQueue, workflow: str) -> None:
    purges = await purges_of(access, queue, workflow)
    subjects = [subject_of_tally(workflow, tally) for tally in (Tally.FAILED, Tally.CANCELLED)]
    ended = sum([await access.total(queue, subject) for subject in subjects])

    if count_purged(purges, ended) < count_purged(purges, 0):
        key = Purge(0, ended).key(workflow, now_ms())
        await access.store_changes(queue, Changes(marks=[(queue.name, key)]))


async def fate_of(access: JobAccess, queue: JobQueue, call: TaskCall) -> Fate:
    """Decide whether a step that a worker has received may run, since its queue may have been purged."""
    entry = entry_of(call)
    if entry is None or waiting_key(entry.job_id) not in call.notes:
        return Fate.RUNS

    with suppress(OMSSecurityException):
        if not await has_purge(access, [queue], entry.workflow):
            return Fate.RUNS

        # After a purge, only those steps are listed that a retry has brought back, or that are cancelled.
        if await access.listed([(queue, entry)], Tally.OPEN):
            return Fate.RUNS
        if await access.listed([(queue, entry)], Tally.DOOMED):
            return Fate.CANCELLED
        return Fate.PURGED

    return Fate.RUNS


async def without_purged_steps(access: JobAccess, changes: Changes) -> Changes:
    """Return changes that neither start nor end a purged step, and do not have it wait again."""
    steps = await _in_purged_queues(access, set(_steps_in(changes)))
    if not steps:
        return changes

    jobs = await access.get_many([(access.home.sibling(step.queue), step.entry.job_id) for step in steps])
    unknown = []
    cancelled = []
    purged_ids = set()
    for step, job in zip(steps, jobs, strict=True):
        # If the user has chosen the id, another job may have taken it since.
        is_another_job = job.record.call is not None and entry_of(job.call) != step.entry
        if job.record.state is JobState.UNKNOWN:
            unknown.append(step)
        elif is_another_job:
            purged_ids.add(step.entry.job_id)
        elif job.record.state is JobState.CANCELLED:
            cancelled.append(step)

    # A step that failed long before its retry is unknown too.
    revived_ids = {job.id for job in changes.pending if job.is_revived}
    failed = await _may_have_failed(access, [step for step in unknown if step.entry.job_id in revived_ids])
    purged_ids.update(step.entry.job_id for step in unknown if step.entry not in failed)

    return _counted_once(_without(changes, purged_ids), cancelled)


def _steps_in(changes: Changes) -> Iterator[_Step]:
    """Yield the steps that some changes are about, if a purge can have taken them without the job before them."""
    calls = [(job.queue, job.call) for job in changes.jobs if job.call.routing is not Routing.MOVED]
    calls += [(job.queue, job.call) for job in changes.pending]
    calls += [(job.queue, job.call) for job in changes.ended if job.call is not None]
    calls += [(each.queue, each.value.call) for each in changes.group_entries if isinstance(each.value, GroupPlan)]

    for queue, call in calls:
        if spans_queues(call) and (entry := entry_of(call)):
            yield _Step(queue, entry)


async def _in_purged_queues(access: JobAccess, steps: set[_Step]) -> list[_Step]:
    """Return those steps from whose queues a purge has taken a part of their workflow."""
    purged = set()
    for queue, workflow in {(step.queue, step.entry.workflow) for step in steps}:
        with suppress(OMSSecurityException):  # To take a step, it is enough that a worker may send to its queue.
            if await has_purge(access, [access.home.sibling(queue)], workflow):
                purged.add((queue, workflow))

    return [step for step in steps if (step.queue, step.entry.workflow) in purged]


async def _may_have_failed(access: JobAccess, steps: list[_Step]) -> set[Entry]:
    """Return those steps that are listed as failed, and those whose queue has lost that list."""
    jobs = [(access.home.sibling(step.queue), step.entry) for step in steps]
    failed = await access.listed(jobs, Tally.FAILED)

    for queue, workflow in {(queue, entry.workflow) for queue, entry in jobs}:
        if await has_lost_record(access, [queue], workflow):
            failed.update(entry for each, entry in jobs if each == queue)

    return failed


def _without(changes: Changes, ids: set[str]) -> Changes:
    def is_kept(note: tuple[str, str]) -> bool:
        return _job_of_note(note[1]) not in ids

    return replace(
        changes,
        jobs=[job for job in changes.jobs if job.id not in ids],
        pending=[job for job in changes.pending if job.id not in ids],
        ended=[job for job in changes.ended if job.id not in ids],
        group_entries=[each for each in changes.group_entries if _group_of_plan(each) not in ids],
        marks=list(filter(is_kept, changes.marks)),
        freed=list(filter(is_kept, changes.freed)),
    )


def _counted_once(changes: Changes, cancelled: list[_Step]) -> Changes:
    """Adapt changes to steps that were cancelled before a purge, and so are counted already.

    Such a step still takes its turn, since a group may go on despite it. It is open until its worker has ended it.
    """
    ids = {step.entry.job_id for step in cancelled}
    marks = [mark for mark in changes.marks if _job_of_note(mark[1]) not in ids]

    started_ids = {job.id for job in changes.jobs} | set(map(_group_of_plan, changes.group_entries))
    for queue, entry in cancelled:
        if entry.job_id in started_ids:
            marks.append((queue, entry.key(Tally.OPEN if entry.is_group else Tally.DOOMED)))

    return replace(changes, marks=marks)


def _job_of_note(key: str) -> str:
    """Return the id of the job that an entry or a pending step's note is about. It is empty for other notes."""
    entry = parse_entry(key)
    return waiting_job_of(key) if entry is None else entry.job_id


def _group_of_plan(note: GroupEntry) -> str:
    """Return the id of the group that a plan begins. It is empty for the outcome of a member."""
    entry = entry_of(note.value.call) if isinstance(note.value, GroupPlan) else None
    return "" if entry is None else entry.job_id
