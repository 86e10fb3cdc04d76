"""Retries, cancels or hastens many jobs, in steps that keep no state on a server.

The steps go from the newest job to the oldest. A job that changes its state becomes the newest, so a retried job that
fails again is not met a second time, and neither is one that is enqueued meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from enum import StrEnum
from itertools import starmap

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.jobs.call import GROUP, read_call_or_empty
from openmessaging.model.jobs.types import JobRecord, JobRow, JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.admin.selection import PAGE, Selection, select
from openmessaging.tasks.admin.waiting import task_of_a_member
from openmessaging.tasks.admin.workflows import cancel_promptly
from openmessaging.tasks.catalog import Catalog, QueuedRow, stands_for_workflow
from openmessaging.tasks.store.interface import JobQueue

_CONCURRENCY = 25
"""How many jobs are changed at once, so that they share round trips and syncs."""
_STEP_SECONDS = 2.0
"""A step begins no more changes after this time, so that a slow system still reports progress."""


class Action(StrEnum):
    """What is done to each job."""

    RETRY = "retry"
    CANCEL = "cancel"
    RUN_NOW = "run"

    def narrow(self, selection: Selection) -> Selection:
        """Limit a selection to the jobs to which this applies. Raises `ErrorKind.BAD_ARGUMENT` for another state."""
        states = _STATES[self]
        for state in selection.states:
            if state not in states:
                step = f"Choose jobs that are {' or '.join(states)}"
                raise bad_argument(f"cannot {self} jobs that are {state}", next_step=step, field="state")
        return replace(selection, states=selection.states or states)


_STATES = {
    Action.RETRY: (JobState.FAILED,),
    Action.CANCEL: (JobState.WAITING, JobState.RUNNING, JobState.RETRYING),
    Action.RUN_NOW: (JobState.WAITING, JobState.RETRYING),
}


class BulkResult(msgspec.Struct):
    """What one step has done."""

    changed: int = 0
    """The number of jobs that were retried, cancelled or made due. A cancelled workflow counts as one."""
    skipped: int = 0
    """Jobs that the action does not fit, such as those in another state by now, or without a dead letter to retry."""
    more: bool = False
    """Whether other jobs may match. Without a cursor, they are beyond what a system without an index can search."""
    cursor: str | None = None
    """The `before` of the next step, or null after the last."""


type OnChange = Callable[[str], object]
"""Is given the id of each job or workflow that was changed, also if the step then fails."""


async def change_matching(
    catalog: Catalog, action: Action, selection: Selection, before: str = "", on_change: OnChange | None = None
) -> BulkResult:
    """Change the next few hundred jobs of a selection. Raises as `Action.narrow` and the store.

    The last job of a workflow stands only for itself here, since the others may not match.
    """
    page = await select(catalog, action.narrow(selection), PAGE, before)
    result = BulkResult(more=page.more, cursor=page.cursor)

    clock = asyncio.get_running_loop().time
    deadline = clock() + _STEP_SECONDS
    for start in range(0, len(page.jobs), _CONCURRENCY):
        if start and clock() >= deadline:
            return replace(result, more=True, cursor=page.jobs[start - 1].row.cursor)

        batch = page.jobs[start : start + _CONCURRENCY]
        jobs = await changeable(catalog, action, selection, batch)
        result.skipped += len(batch) - len(jobs)
        changes = [(job.id, _change(catalog, action, job.id, queue, selection.group)) for job, queue in jobs]
        await _tally(result, changes, on_change)
    return result


async def changeable(catalog: Catalog, action: Action, selection: Selection, jobs: list[QueuedRow]) -> list[QueuedRow]:
    """Return those of a selection's jobs on which an action is tried."""
    if action is Action.RUN_NOW:
        now = now_ms()
        jobs = [job for job in jobs if _may_be_due_later(job.row, now)]

    return await _without_undeclared_tasks(catalog, selection, jobs)


def _may_be_due_later(job: JobRow, now: int) -> bool:
    if job.retry_ms:
        return job.retry_ms > now

    # Some systems do not tell when the next attempt is due.
    return job.state is JobState.RETRYING or (job.due_ms or 0) > now


async def _without_undeclared_tasks(catalog: Catalog, selection: Selection, jobs: list[QueuedRow]) -> list[QueuedRow]:
    """Leave out the jobs of tasks that the catalog's app does not declare, unless the selection names their task."""
    scope = catalog.scope
    if scope is None or selection.task is not None:
        return jobs

    declared = []
    for job in jobs:
        task = job.row.task
        if task == GROUP and job.row.state is JobState.FAILED:
            continue  # Only its members can be retried, so there is no need to find out whose it is.

        if task == GROUP:  # A group belongs to the app whose tasks it runs.
            task = await task_of_a_member(catalog, job.queue, job.row.call) or GROUP

        if not scope.skips_in_bulk(job.queue, task):
            declared.append(job)
    return declared


async def change_by_id(
    catalog: Catalog,
    action: Action,
    ids: Sequence[str],
    queue: str | None,
    group: str | None,
    on_change: OnChange | None = None,
) -> BulkResult:
    """Change the jobs and whole workflows with these ids. An unknown one is skipped. Raises as `Catalog.find`."""
    workflows: list[tuple[JobQueue, str]] = []

    async def change_unless_workflow(job_id: str) -> int | None:
        found_in, job = await catalog.record(job_id, queue, group)
        if found_in is None:
            return 0
        if action is not Action.RUN_NOW and stands_for_workflow(job):
            workflows.append((found_in, job_id))
            return None
        if job.state not in _STATES[action]:
            return 0

        # If a member were repaired before the others, its group would fail once more.
        if action is Action.RETRY and await is_in_given_workflow(job):
            return None

        return await _change(catalog, action, job_id, found_in, group, by_id=True)

    async def is_in_given_workflow(job: JobRecord) -> bool:
        workflow_id = read_call_or_empty(job.call).part_of
        if workflow_id not in given or workflow_id == job.id:
            return False

        _, last = await catalog.record(workflow_id, queue, group)
        return stands_for_workflow(last)

    given = set(ids)
    distinct = list(dict.fromkeys(ids))
    result = BulkResult()
    for start in range(0, len(distinct), _CONCURRENCY):
        batch = distinct[start : start + _CONCURRENCY]
        await _tally(result, [(job_id, change_unless_workflow(job_id)) for job_id in batch], on_change)

    # Workflows come last, so that a member whose id was given too is not changed twice at once.
    for found_in, job_id in workflows:
        change: Awaitable[int]
        if action is Action.CANCEL:
            change = cancel_promptly(catalog, job_id, found_in.name, group)
        else:
            change = _change(catalog, action, job_id, found_in, group, by_id=True)
        await _tally(result, [(job_id, change)], on_change)
    return result


async def _tally(
    result: BulkResult, changes: Sequence[tuple[str, Awaitable[int | None]]], on_change: OnChange | None
) -> None:
    """Make the changes of some jobs at once and count them. If one raises, the others have ended when this does."""

    async def reported(job_id: str, change: Awaitable[int | None]) -> int | None:
        outcome = await change
        if outcome and on_change is not None:
            on_change(job_id)
        return outcome

    for outcome in await asyncio.gather(*starmap(reported, changes), return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome

        if outcome:
            result.changed += outcome
        elif outcome is not None:
            result.skipped += 1


async def _change(
    catalog: Catalog, action: Action, job_id: str, queue: JobQueue, group: str | None, *, by_id: bool = False
) -> int:
    """Change a job, and with `by_id` the workflow that it stands for. Returns 0 if it is skipped."""
    queue = await catalog.with_group(queue, group)
    if by_id and action is not Action.RUN_NOW:
        await catalog.require_whole_workflow([queue], job_id)

    control = await catalog.client.control(queue)
    try:
        if action is Action.RETRY:
            return await control.retry(job_id, with_workflow=by_id)
        if action is Action.CANCEL:
            return await control.cancel(job_id, with_workflow=by_id)
        return await control.run_now(job_id)
    except OMSRuntimeException as failure:
        is_key_taken = action is Action.RETRY and failure.code == Code.DESTINATION_ALREADY_EXISTS
        is_debounced = action is Action.RUN_NOW and failure.kind == ErrorKind.BAD_ARGUMENT
        if is_key_taken or is_debounced:
            return 0
        raise
