"""Reads from a workflow's record how far it has got, and which jobs it has."""

from __future__ import annotations

from typing import NamedTuple

from openmessaging.model.jobs.call import GROUP, WorkflowPlace
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import JobState
from openmessaging.model.jobs.workflow_record import Entry, Tally, stop_key, subject_of_tally
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter, JobQueue
from openmessaging.tasks.workflows.access import LOOKUPS_AT_ONCE, FoundJob, JobAccess
from openmessaging.tasks.workflows.outcome import WorkflowProgress
from openmessaging.tasks.workflows.purge_notes import count_purged
from openmessaging.tasks.workflows.purges import has_lost_record, has_purge, purges_of


class _Part(NamedTuple):
    """What one queue's part of a record says. Purged jobs are among the cancelled ones."""

    open: int
    failed: int
    cancelled: int
    is_stopped: bool


async def progress_of(access: JobAccess, workflow_id: str, place: WorkflowPlace) -> WorkflowProgress | None:
    """Count a workflow's jobs, or return None if its record is lost. The cost depends only on its number of queues."""
    queues = access.queues_named(place.queues)
    parts = {queue: await _read_part(access, queue, place.key) for queue in queues}

    # These queues are read last, so that a job which moves meanwhile is never taken for done.
    for queue in await access.move_targets(queues, place.key):
        parts[queue] = await _read_part(access, queue, place.key, is_move_target=True)

    if await has_lost_record(access, list(parts), place.key):
        return None

    failed = sum(part.failed for part in parts.values())
    cancelled = min(sum(part.cancelled for part in parts.values()), place.calls - failed)
    unfinished = max(min(sum(part.open for part in parts.values()), place.calls - failed - cancelled), 0)
    done = max(place.calls - failed - cancelled - unfinished, 0)
    if any(part.is_stopped for part in parts.values()):
        return WorkflowProgress(workflow_id, place.calls, done, failed, cancelled + unfinished, 0)

    return WorkflowProgress(workflow_id, place.calls, done, failed, cancelled, unfinished)


async def _read_part(access: JobAccess, queue: JobQueue, workflow: str, *, is_move_target: bool = False) -> _Part:
    # The open jobs are counted first, so that one which fails or is purged meanwhile is never taken for done.
    tallies = (Tally.OPEN, Tally.FAILED, Tally.CANCELLED)
    still_open, failed, cancelled = [await access.total(queue, subject_of_tally(workflow, each)) for each in tallies]

    purges = await purges_of(access, queue, workflow)
    purged = count_purged(purges, failed + cancelled)
    if is_move_target:  # Its lists also grow through jobs that have arrived after a purge, so nothing is subtracted.
        purged = sum(purge.jobs for purge in purges)

    is_stopped = bool(await access.total(queue, subject_of(stop_key(workflow))))
    return _Part(still_open, failed, cancelled + purged, is_stopped)


async def members_of(
    access: JobAccess, workflow_id: str, place: WorkflowPlace, state: JobState | None, limit: int, start: int = 0
) -> list[FoundJob]:
    """Return up to `limit` of a workflow's jobs in their order, from the number `start` on. Groups are left out."""
    if state is None or not await _has_entry_for_each(access, place, state):
        return await _numbered_members(access, workflow_id, place, state, limit, start)

    listed: dict[Entry, JobQueue] = {}
    queues = access.queues_named(place.queues)
    for queue in queues:
        listed |= dict.fromkeys(await _entries_in_state(access, queue, place, state), queue)
    for queue in await access.move_targets(queues, place.key):
        listed |= dict.fromkeys(await _entries_in_state(access, queue, place, state), queue)

    candidates = [(entry.number, listed[entry], entry.job_id) for entry in sorted(listed) if entry.number >= start]
    members: list[FoundJob] = []
    for first in range(0, len(candidates), LOOKUPS_AT_ONCE):
        jobs = await access.get_members(place, candidates[first : first + LOOKUPS_AT_ONCE])
        members += [job for job in jobs if job.record.state is state]
        if len(members) >= limit:
            break

    return members[:limit]


async def _has_entry_for_each(access: JobAccess, place: WorkflowPlace, state: JobState) -> bool:
    """Return whether the workflow's record lists every job in this state. If not, each job must be looked up."""
    if state is JobState.DONE:
        return False

    queues = await access.queues_of(place)
    if state is JobState.CANCELLED:  # Such a job may be listed as open until its end is stored, and so be purged.
        return not await has_purge(access, queues, place.key)

    return not await has_lost_record(access, queues, place.key)


async def _entries_in_state(access: JobAccess, queue: JobQueue, place: WorkflowPlace, state: JobState) -> list[Entry]:
    """Return the entries of those jobs in a queue that may be in a state, so that the others need no lookup."""
    tallies = {JobState.FAILED: [Tally.FAILED], JobState.CANCELLED: [Tally.CANCELLED, Tally.OPEN]}
    entries = []
    for tally in tallies.get(state, [Tally.OPEN]):
        async for page in access.entries(queue, place.key, tally):
            entries += page

    is_rare = state in (JobState.RUNNING, JobState.RETRYING)
    if not is_rare or not access.is_indexed or len(entries) <= LIST_STEP:
        return entries

    ids = await _ids_in_state(access, queue, state, most=len(entries))
    return entries if ids is None else [entry for entry in entries if entry.job_id in ids]


async def _ids_in_state(access: JobAccess, queue: JobQueue, state: JobState, most: int) -> set[str] | None:
    """Return the ids of all jobs of a queue in a state, or None if there are more than `most`."""
    ids: set[str] = set()
    before = ""
    while len(ids) <= most:
        page = await access.store.page(queue, JobFilter(state, limit=LIST_STEP, before=before))
        ids.update(job.id for job in page.jobs)
        if not page.more or not page.jobs:
            return ids
        before = page.jobs[-1].cursor

    return None


async def _numbered_members(
    access: JobAccess, workflow_id: str, place: WorkflowPlace, state: JobState | None, limit: int, start: int
) -> list[FoundJob]:
    members = []
    async for job in access.numbered_jobs(place, start, place.size - 1, workflow_id):
        if job.record.task != GROUP and state in (None, job.record.state):
            members.append(job)
        if len(members) >= limit:
            break

    return members
