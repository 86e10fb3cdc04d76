"""Tells whether a task is part of a chain or a group, of which only the id is known.

The id of a workflow is that of its last job, whose call names all its tasks. A workflow that a release before 0.6.0 has
enqueued has no such list, so the task's newest jobs are searched for one that leads to that id.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.call import (
    GROUP,
    JoinStep,
    TaskCall,
    read_call_or_empty,
)
from openmessaging.model.jobs.records import waiting_key
from openmessaging.model.jobs.types import JobRow
from openmessaging.model.jobs.workflow_record import is_failure_handler
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.job import Job, JobState
from openmessaging.tasks.owner import TaskOwner
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter, JobQueue

_SCAN = 10 * LIST_STEP
"""How many records a store without an index searches for the newest jobs of a task."""
_CANNOT_LOOK = (OMSDestinationException, OMSSecurityException, OMSUnsupportException)
"""The errors for a queue that keeps no state, or that this account may not read."""


class Membership(Enum):
    """How a task is related to a job of another task, or to a group."""

    MEMBER = auto()
    """A job of the task comes before that job, in one chain or group."""
    UNRELATED = auto()
    """Nothing shows that the job belongs to a chain or a group."""
    UNCERTAIN = auto()
    """The job may belong to a chain or a group, but no job of the task was found in it."""


async def membership(app: TaskOwner, task: str, job: Job[Any]) -> Membership:
    """Find out whether a task is part of the chain or group that ends with a job."""
    own_call = await _call_of(app, job)
    if own_call is not None and own_call.workflow is not None and own_call.workflow.is_last:
        return Membership.MEMBER if task in own_call.workflow.tasks else Membership.UNRELATED

    is_a_step = _is_a_step(app, job, own_call)

    has_run_without_waiting = own_call is not None and job.attempt > 0 and waiting_key(job.id) not in own_call.notes
    if has_run_without_waiting and not is_a_step:
        return Membership.UNRELATED

    calls = await _newest_calls(app, task)
    if any(_leads_to(call, job.id) for call in calls):
        return Membership.MEMBER

    if is_a_step or any(map(_leads_into_unmarked_group, calls)):
        return Membership.UNCERTAIN
    return Membership.UNRELATED


async def _newest_calls(app: TaskOwner, task: str) -> list[TaskCall]:
    """Return the calls of a task's newest jobs, up to `LIST_STEP` from each of its queues."""
    tasks = app.registry()
    if tasks.is_eager:
        return []

    calls = []
    for queue in tasks.by_name[task].queues:
        with suppress(*_CANNOT_LOOK):
            newest = await app.run_connected(partial(_newest_jobs, app.client().queue(tasks, queue), task))
            calls += [read_call_or_empty(job.call) for job in newest if job.task == task]
    return calls


async def _call_of(app: TaskOwner, job: Job[Any]) -> TaskCall | None:
    """Return the stored call of a job, or None if it has none, as a listener's job or a skipped step."""
    if job.queue is None:
        return None

    record = await app.record(job.id, job.queue)
    return read_call_or_empty(record.call) if record.call else None


def _is_a_step(app: TaskOwner, job: Job[Any], call: TaskCall | None) -> bool:
    """Return whether a job or its call shows that it belongs to some chain or group."""
    if job.task == GROUP:
        return True

    if call is None:  # Before 0.6.0, some stores kept no call for a step that was skipped.
        return job.state is JobState.FAILED and (job.error or "").startswith("the step ")

    if call.part_of or call.after:
        return True

    # A step from before 0.6.0 shows only that it has waited in a note. A lone job does so too if it is delayed.
    if waiting_key(job.id) in call.notes:
        return not call.due_ms and call.burst is None

    # A waiting step from 0.4.0 differs from a lone job only in that the previous result is missing from its arguments.
    task = app.registry().by_name.get(job.task or "")
    return task is not None and job.attempt == 0 and bool(task.parameters.mismatch(call))


async def _newest_jobs(queue: JobQueue, task: str, client: JobClient) -> Iterable[JobRow]:
    store = await client.store()
    page = await store.page(queue, JobFilter(task=task, limit=LIST_STEP, scan=_SCAN))
    return page.jobs


def _leads_to(call: TaskCall, job_id: str) -> bool:
    """Return whether a call names a job as the end of its chain, or as one of the steps that follow it."""
    return call.part_of == job_id or any(step.id == job_id and not is_failure_handler(step) for step in call.then)


def _leads_into_unmarked_group(call: TaskCall) -> bool:
    """Return whether a call is a member of a group from before 0.6.0. It does not name the steps after that group."""
    return not call.part_of and any(isinstance(step, JoinStep) for step in call.then)
