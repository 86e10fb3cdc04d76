"""Retries or cancels many jobs, in steps that keep no state on a server.

The steps go from the newest job to the oldest. A job that changes its state becomes the newest, so a retried job that
fails again is not met a second time, and neither is one that is enqueued meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.model.jobs.call import GROUP
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.admin.selection import PAGE, Selection, select
from openmessaging.tasks.admin.waiting import task_of_a_member
from openmessaging.tasks.catalog import Catalog, QueuedRow
from openmessaging.tasks.store.interface import JobQueue

_CONCURRENCY = 25
"""How many jobs are changed at once, so that they share round trips and syncs."""
_STEP_SECONDS = 2.0
"""A step begins no more changes after this time, so that a slow system still reports progress."""


class Action(StrEnum):
    """What is done to each job."""

    RETRY = "retry"
    CANCEL = "cancel"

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
}


class BulkResult(msgspec.Struct):
    """What one step has done."""

    changed: int = 0
    """The number of jobs that were retried or cancelled."""
    skipped: int = 0
    """Jobs in another state by now, and failed ones that have no dead letter or whose unique key is taken."""
    more: bool = False
    """Whether other jobs may match. Without a cursor, they are beyond what a system without an index can search."""
    cursor: str | None = None
    """The `before` of the next step, or null after the last."""


async def change_matching(catalog: Catalog, action: Action, selection: Selection, before: str = "") -> BulkResult:
    """Retry or cancel the next few hundred jobs of a selection. Raises as `Action.narrow` and the store."""
    page = await select(catalog, action.narrow(selection), PAGE, before)
    result = BulkResult(more=page.more, cursor=page.cursor)

    clock = asyncio.get_running_loop().time
    deadline = clock() + _STEP_SECONDS
    for start in range(0, len(page.jobs), _CONCURRENCY):
        if start and clock() >= deadline:
            return replace(result, more=True, cursor=page.jobs[start - 1].row.cursor)

        batch = page.jobs[start : start + _CONCURRENCY]
        jobs = await without_undeclared_tasks(catalog, selection, batch)
        result.skipped += len(batch) - len(jobs)
        await _tally(result, (_change(catalog, action, job.id, queue, selection.group) for job, queue in jobs))
    return result


async def without_undeclared_tasks(catalog: Catalog, selection: Selection, jobs: list[QueuedRow]) -> list[QueuedRow]:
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
    catalog: Catalog, action: Action, ids: Sequence[str], queue: str | None, group: str | None
) -> BulkResult:
    """Retry or cancel the jobs with these ids. An unknown one is skipped. Raises as `Catalog.find` and the store."""

    async def find_and_change(job_id: str) -> bool:
        found_in, job = await catalog.record(job_id, queue, group)
        if found_in is None or job.state not in _STATES[action]:
            return False
        return await _change(catalog, action, job_id, found_in, group)

    distinct = list(dict.fromkeys(ids))
    result = BulkResult()
    for start in range(0, len(distinct), _CONCURRENCY):
        await _tally(result, map(find_and_change, distinct[start : start + _CONCURRENCY]))
    return result


async def _tally(result: BulkResult, changes: Iterable[Awaitable[bool]]) -> None:
    """Make changes at once and count them. If one raises, the others have ended when this does."""
    for outcome in await asyncio.gather(*changes, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome

        if outcome:
            result.changed += 1
        else:
            result.skipped += 1


async def _change(catalog: Catalog, action: Action, job_id: str, queue: JobQueue, group: str | None) -> bool:
    if action is Action.RETRY:
        return await _retry(catalog, job_id, queue)
    if queue.group is None:  # No worker has run yet, so the group has to be prepared.
        return await catalog.cancel(job_id, queue.name, group)

    control = await catalog.client.control(queue)
    return await control.cancel(job_id, with_workflow=False)


async def _retry(catalog: Catalog, job_id: str, queue: JobQueue) -> bool:
    try:
        return await catalog.retry(queue, job_id)
    except OMSRuntimeException as failure:
        if failure.code == Code.DESTINATION_ALREADY_EXISTS:  # Another job holds its unique key.
            return False
        raise
