"""Retries failed jobs by hand, and has the steps that failed with them wait again."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.call import GROUP, JoinStep, TaskCall, WorkflowPlace
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import EXPIRED, JobRecord, JobState
from openmessaging.model.jobs.workflow_record import Tally, is_failure_handler
from openmessaging.tasks.restriction import forbidden_step
from openmessaging.tasks.store.changes import Changes, StepOutcome
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.access import LOOKUPS_AT_ONCE, FoundJob, JobAccess
from openmessaging.tasks.workflows.purges import has_lost_record, keep_purged_count
from openmessaging.tasks.workflows.repairs import log_subject
from openmessaging.tasks.workflows.rules import join_of
from openmessaging.tasks.workflows.sparing import spare_steps


async def retry_workflow(access: JobAccess, workflow_id: str, place: WorkflowPlace) -> int:
    """Retry all failed jobs of a workflow, and return their number."""
    # They are listed first, since a job that fails again would otherwise be met a second time.
    failed = await _failed_jobs(access, workflow_id, place)

    retried = 0
    revived: list[FoundJob] = []
    upcoming: list[FoundJob] = []
    try:
        for start in range(0, len(failed), LOOKUPS_AT_ONCE):
            jobs = await access.get_many(failed[start : start + LOOKUPS_AT_ONCE])
            others = [job for job in jobs if not _needs_revival(access, job)]
            retried += sum(await asyncio.gather(*(retry_job(access, job) for job in others)))

            # A job is sent back only when later ones wait again. Otherwise their group would fail once more with it.
            upcoming = [job for job in jobs if _needs_revival(access, job)]
            if upcoming:
                await asyncio.gather(*(_revive_job(access, job) for job in upcoming))

                ready, revived, upcoming = revived, upcoming, []
                retried += await _send_all_back(access, ready)
    except Exception:
        with suppress(OMSRuntimeException):
            await asyncio.gather(*(_fail_again(access, job) for job in [*revived, *upcoming]))
        raise

    return retried + await _send_all_back(access, revived)


async def _failed_jobs(access: JobAccess, workflow_id: str, place: WorkflowPlace) -> list[tuple[JobQueue, str]]:
    """Return the queues and ids of a workflow's failed jobs in their order, which keeps each group together."""
    queues = await access.queues_of(place)
    if await has_lost_record(access, queues, place.key):
        jobs = access.numbered_jobs(place, 0, place.size - 1, workflow_id)
        return [(job.queue, job.record.id) async for job in jobs if job.record.state is JobState.FAILED]

    failed = []
    for queue in queues:
        async for entries in access.entries(queue, place.key, Tally.FAILED):
            failed += [(entry, queue) for entry in entries]

    failed.sort(key=lambda each: each[0].number)
    return [(queue, entry.job_id) for entry, queue in failed]


async def retry_job(access: JobAccess, job: FoundJob) -> bool:
    """Send a failed job's dead letter back. Returns False if it has none, and raises as `JobStore.retry`."""
    if not _needs_revival(access, job):
        return await access.store.retry(job.queue, job.record.id)

    # The later steps wait again first, since the job may end at any moment once it is back in its queue.
    await _revive_job(access, job)
    return await _send_back(access, job)


def _needs_revival(access: JobAccess, job: FoundJob) -> bool:
    is_in_workflow = bool(job.call.then or job.call.part_of)
    is_forbidden = forbidden_step(access.tasks, job.call.then, job.queue.name, access.full_name) is not None
    return is_in_workflow and not is_forbidden and _may_have_dead_letter(job.record)


async def _revive_job(access: JobAccess, job: FoundJob) -> None:
    with suppress(OMSSecurityException):  # The job's worker does it then.
        without_locks = [key for key in job.call.notes if not key.startswith("unique:")]
        await revive(access, job.queue, job.record.id, replace(job.call, notes=without_locks))


async def _send_all_back(access: JobAccess, jobs: list[FoundJob]) -> int:
    return sum(await asyncio.gather(*(_send_back(access, job) for job in jobs)))


async def _send_back(access: JobAccess, job: FoundJob) -> bool:
    """Move a job's dead letter back to its queue. If that fails, mark its later steps as failed again."""
    is_retried = False
    try:
        is_retried = await access.store.retry(job.queue, job.record.id)
    finally:
        if not is_retried:
            await _fail_again(access, job)

    return is_retried


async def revive(access: JobAccess, queue: JobQueue, job_id: str, call: TaskCall) -> None:
    """Undo what has followed from a job's failure, up to the outermost group that has failed because of it."""
    await keep_purged_count(access, call)

    workflow = access.workflow()
    workflow.revive(queue.name, job_id, call)
    join = join_of(call.then)
    await _store_revival(access, queue, workflow.changes, join)

    async with access.reviving:
        while join is not None:
            join = await _revive_group(access, join)


async def _revive_group(access: JobAccess, join: JoinStep) -> JoinStep | None:
    """Have a member's group wait again if it has failed. Returns the step that joins it to a group of its own."""
    queue = access.queue(join.queue)
    log = await access.repair_logs.read(queue, join.id)
    if log.completed_by is None:
        return None

    job = await access.get(queue, join.id)
    if job.record.state not in (JobState.FAILED, JobState.UNKNOWN):
        return None

    group = await access.store.completed_group(queue, log.completed_by)
    if group is None or group.plan is None:
        return None

    workflow = access.workflow()
    workflow.revive_group(queue.name, join.id, group.plan)
    outer_join = join_of(group.plan.later_steps)
    await _store_revival(access, queue, workflow.changes, outer_join)
    return outer_join


async def _store_revival(access: JobAccess, queue: JobQueue, changes: Changes, join: JoinStep | None) -> None:
    """Store that a job or a group waits again. `join` leads to the group of which its chain is a member."""
    if join is not None and await _is_group_gone(access, join):
        # If a purge has also taken the rest of the chain, no join would ever delete the note of this repair.
        marks = [mark for mark in changes.marks if subject_of(mark[1]) != log_subject(join.id)]
        changes = replace(changes, marks=marks)

    await access.store_changes(queue, await spare_steps(access, changes))


async def _is_group_gone(access: JobAccess, join: JoinStep) -> bool:
    with suppress(OMSSecurityException):
        return access.is_indexed and not await access.total(access.queue(join.queue), f"group:{join.id}")

    return False


async def _fail_again(access: JobAccess, job: FoundJob) -> None:
    """End the later steps of a job once more, because it could not be retried after all."""
    with suppress(OMSSecurityException):
        current = await access.get(job.queue, job.record.id)
        if current.record.state is not JobState.FAILED:  # Someone else has retried it.
            return

        call = replace(job.call, then=[step for step in job.call.then if not is_failure_handler(step)])
        outcome = StepOutcome(JobState.FAILED, job_id=job.record.id, error=job.record.error or "")
        workflow = access.workflow()
        workflow.end_job(job.queue.name, job.record.id, call, outcome, repairs=1)
        await access.store_changes(job.queue, await spare_steps(access, workflow.changes))


def _may_have_dead_letter(job: JobRecord) -> bool:
    """Return whether a job has failed by itself. A group, a skipped step and an expired job leave no dead letter."""
    if job.state is not JobState.FAILED or job.task == GROUP:
        return False

    error = job.error or ""
    was_skipped = not job.attempt and error.startswith("the step ")
    return not was_skipped and not error.startswith(EXPIRED)
