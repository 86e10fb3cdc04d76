"""What a purge of one of its queues means for a workflow.

A purge takes all of a queue's unfinished jobs, and the store notes their number for each watched workflow. A purged job
counts as cancelled, never runs, and has no outcome. The steps that wait for it are cancelled by `Review`.

A step travels with the job before it, which may be in another queue. So whoever ends that job leaves the purged steps
out. The step's own worker checks once more, since the purge may come between that check and the write.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.call import Routing, TaskCall
from openmessaging.model.jobs.records import waiting_key
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.store.changes import Changes, GroupEntry, GroupPlan
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.access import JobAccess
from openmessaging.tasks.workflows.record import (
    Entry,
    entry_of,
    parse_entry,
    parse_purge,
    spans_queues,
    subject_of_purges,
)

_GONE = (JobState.UNKNOWN, JobState.CANCELLED)


class _Step(NamedTuple):
    queue: str
    entry: Entry


async def has_purge(access: JobAccess, queues: Sequence[JobQueue], workflow: str) -> bool:
    """Return whether a purge of one of some queues has taken a part of a workflow."""
    if not access.is_indexed:
        return False

    subject = subject_of_purges(workflow)
    return any([await access.total(queue, subject) for queue in queues])


async def count_purged(access: JobAccess, queue: JobQueue, workflow: str) -> int:
    """Count the jobs of a workflow that purges have taken from a queue, except those that are listed as cancelled."""
    count = 0
    async for keys in access.keys(queue, subject_of_purges(workflow)):
        count += sum(map(parse_purge, keys))

    return count


async def was_purged(access: JobAccess, queue: JobQueue, call: TaskCall) -> bool:
    """Return whether a job that a worker has claimed was purged while it waited for its turn."""
    entry = entry_of(call)
    if entry is None or waiting_key(entry.job_id) not in call.notes:
        return False

    with suppress(OMSSecurityException):
        if await has_purge(access, [queue], entry.workflow):
            return not await _is_open(access, queue, entry)

    return False


async def _is_open(access: JobAccess, queue: JobQueue, entry: Entry) -> bool:
    """Return whether a job is listed as open. After a purge, only those are that a retry has brought back."""
    async for entries in access.open_entries(queue, entry.workflow):
        if entry in entries:
            return True

    return False


async def without_purged_steps(access: JobAccess, changes: Changes) -> Changes:
    """Return changes that neither start nor end a purged step, and do not have it wait again."""
    steps = set(_steps_in(changes))

    damaged = set()
    for queue, workflow in {(step.queue, step.entry.workflow) for step in steps}:
        with suppress(OMSSecurityException):  # To take a step, it is enough that a worker may send to its queue.
            if await has_purge(access, [access.home.sibling(queue)], workflow):
                damaged.add((queue, workflow))

    suspects = [step for step in steps if (step.queue, step.entry.workflow) in damaged]
    if not suspects:
        return changes

    # A step that was cancelled before the purge still reads so, but it has left the workflow like the others.
    jobs = await access.get_many([(access.home.sibling(step.queue), step.entry.job_id) for step in suspects])
    return _without(changes, {job.record.id for job in jobs if job.record.state in _GONE})


def _steps_in(changes: Changes) -> Iterator[_Step]:
    """Yield the steps that some changes are about, if a purge can have taken them without the job before them."""
    calls = [(job.queue, job.call) for job in changes.jobs if job.call.routing is not Routing.MOVED]
    calls += [(job.queue, job.call) for job in changes.pending]
    calls += [(job.queue, job.call) for job in changes.ended if job.call is not None]
    calls += [(each.queue, each.value.call) for each in changes.group_entries if isinstance(each.value, GroupPlan)]

    for queue, call in calls:
        if spans_queues(call) and (entry := entry_of(call)):
            yield _Step(queue, entry)


def _without(changes: Changes, ids: set[str]) -> Changes:
    def is_kept(note: tuple[str, str]) -> bool:
        entry = parse_entry(note[1])
        return entry is None or entry.job_id not in ids

    def is_purged_plan(each: GroupEntry) -> bool:
        entry = entry_of(each.value.call) if isinstance(each.value, GroupPlan) else None
        return entry is not None and entry.job_id in ids

    return replace(
        changes,
        jobs=[job for job in changes.jobs if job.id not in ids],
        pending=[job for job in changes.pending if job.id not in ids],
        ended=[job for job in changes.ended if job.id not in ids],
        group_entries=[each for each in changes.group_entries if not is_purged_plan(each)],
        marks=list(filter(is_kept, changes.marks)),
        freed=list(filter(is_kept, changes.freed)),
    )
