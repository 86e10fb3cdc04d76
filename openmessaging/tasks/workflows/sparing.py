"""Keeps a step cancelled or purged, whatever happens to the job before it.

That job carries its later steps, and does not know what has become of them. So before the changes that follow from its
end or its retry are stored, they are compared with the workflow's record.
"""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.types import JobState
from openmessaging.model.jobs.workflow_record import Tally, entry_of, parse_entry, subject_of_tally
from openmessaging.tasks.store.changes import Changes, EndedJob, NewJob, PendingJob, StepOutcome
from openmessaging.tasks.workflows.access import JobAccess
from openmessaging.tasks.workflows.purges import without_purged_steps


async def spare_steps(access: JobAccess, changes: Changes) -> Changes:
    """Return changes that bring back no purged step, and that neither fail a cancelled step nor have it wait."""
    changes = await without_purged_steps(access, changes)
    return await _spare_cancelled(access, changes)


async def _spare_cancelled(access: JobAccess, changes: Changes) -> Changes:
    steps: list[EndedJob | PendingJob] = [job for job in changes.ended if job.outcome.state is JobState.FAILED]
    steps += changes.pending

    tallies = set()
    for step in steps:
        if step.call is not None and (entry := entry_of(step.call)):
            tallies.add((step.queue, subject_of_tally(entry.workflow, Tally.CANCELLED, groups=entry.is_group)))

    try:
        totals = [await access.total(access.home.sibling(queue), subject) for queue, subject in tallies]
        if not any(totals):
            return changes

        jobs = await access.get_many([(access.home.sibling(step.queue), step.id) for step in steps])
        unknown_ids = {job.record.id for job in jobs if job.record.state is JobState.UNKNOWN}
        revived = [step for step in changes.pending if step.is_revived and step.id in unknown_ids]
        changes = await _cancel_again(access, changes, revived)
    except OMSSecurityException:  # To take a step, it is enough that a worker may send to the step's queue.
        return changes

    return _with_cancelled(changes, {job.record.id for job in jobs if job.record.state is JobState.CANCELLED})


async def _cancel_again(access: JobAccess, changes: Changes, steps: list[PendingJob]) -> Changes:
    """Of some steps that are no longer kept but wait again, cancel those that the record lists as cancelled."""
    by_entry = {entry: step for step in steps if (entry := entry_of(step.call))}
    jobs = [(access.home.sibling(step.queue), entry) for entry, step in by_entry.items()]

    workflow = access.workflow()
    for entry in sorted(await access.listed(jobs, Tally.CANCELLED)):
        workflow.cancel_pending(by_entry[entry])

    added = workflow.changes
    return replace(
        changes, ended=changes.ended + added.ended, marks=changes.marks + added.marks, freed=changes.freed + added.freed
    )


def _with_cancelled(changes: Changes, ids: set[str]) -> Changes:
    marks = []
    for queue, key in changes.marks:
        entry = parse_entry(key)
        if entry is not None and entry.job_id in ids:
            marks.append((queue, entry.key(Tally.CANCELLED)))
        else:
            marks.append((queue, key))

    cancelled = StepOutcome(JobState.CANCELLED)
    ended = [replace(job, outcome=cancelled, may_get_turn=True) if job.id in ids else job for job in changes.ended]
    pending = [job for job in changes.pending if job.id not in ids]

    jobs = [_without_delay(job) if job.id in ids else job for job in changes.jobs]
    return replace(changes, jobs=jobs, pending=pending, ended=ended, marks=marks)


def _without_delay(step: NewJob) -> NewJob:
    """A worker ends a cancelled step when it gets its message. With a delay, its group would wait for that long."""
    return replace(step, delay_ms=None, call=replace(step.call, due_ms=0))
