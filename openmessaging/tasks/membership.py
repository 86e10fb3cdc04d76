"""Tells whether a task is part of a chain or a group, of which only the id is known.

That id is the last job's, whose record does not name the steps before it. So `mark_members` gives one job of each other
task an id that can be computed from the chain's, and `is_member` looks that job up. The job's call names the chain in
`part_of`, since the id alone proves nothing: an app may let its users choose ids.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.call import GroupStep, Steps, TaskStep, id_prefix, read_call
from openmessaging.model.jobs.types import JobRow
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.owner import TaskOwner
from openmessaging.tasks.store.interface import LIST_STEP, JobFilter, JobQueue
from openmessaging.tasks.workflow import is_failure_handler

_SCAN = 10 * LIST_STEP
"""How many records a store without an index searches for the newest jobs of a task."""
_CANNOT_LOOK = (OMSDestinationException, OMSSecurityException, OMSUnsupportException)
"""The errors for a queue that keeps no state, or that this account may not read."""


def mark_members(steps: Steps, last: TaskStep | GroupStep, chosen_ids: Container[str]) -> Steps:
    """Return the steps with a mark on one job of each task, except that of `last`, the job that gives them their id."""
    if last.id in chosen_ids:  # It may be chosen again while the marked jobs are still known under their ids.
        return steps

    marked_tasks = {last.task} if isinstance(last, TaskStep) else set()

    def mark(step: TaskStep) -> TaskStep:
        if step.task in marked_tasks or step.id in chosen_ids or is_failure_handler(step):
            return step

        marked_tasks.add(step.task)
        return replace(step, id=_marked_id(last.id, step.task, step.queue), call=replace(step.call, part_of=last.id))

    def mark_all(steps: Steps) -> Steps:
        marked: Steps = []
        for step in steps:
            if isinstance(step, GroupStep):
                step = replace(step, members=list(map(mark_all, step.members)))
            elif isinstance(step, TaskStep):
                step = mark(step)
            marked.append(step)
        return marked

    return mark_all(steps)


async def is_member(app: TaskOwner, task: str, job_id: str) -> bool:
    """Return whether a job of a task is known to come before the job `job_id`, in one chain or group.

    Steps have no marks if their id was chosen, or if a release before 0.6.0 has enqueued them. They are searched for
    among the task's newest jobs, so False does not prove that the task is no part of them.
    """
    tasks = app._task_registry()
    own_queues = tasks.by_name[task].queues

    for queue in dict.fromkeys([*own_queues, *tasks.queues]):  # `using` can choose any queue of the app.
        with suppress(*_CANNOT_LOOK):
            marked = await app._job_record(_marked_id(job_id, task, queue), queue)
            if marked.task == task and _leads_to(marked.call, job_id):
                return True

    if tasks.is_eager:
        return False

    for queue in own_queues:
        with suppress(*_CANNOT_LOOK):
            newest = await app._run_connected(partial(_newest_jobs, app._job_client().queue(tasks, queue), task))
            if any(job.task == task and _leads_to(job.call, job_id) for job in newest):
                return True

    return False


def _marked_id(last_id: str, task: str, queue: str) -> str:
    """Return the id of a task's marked job. It has the form of a random id."""
    digest = hashlib.sha256(f"{last_id}\n{task}".encode()).hexdigest()
    return id_prefix(queue) + digest[:24]


async def _newest_jobs(queue: JobQueue, task: str, client: JobClient) -> Iterable[JobRow]:
    store = await client.store()
    page = await store.page(queue, JobFilter(task=task, limit=LIST_STEP, scan=_SCAN))
    return page.jobs


def _leads_to(body: bytes | None, job_id: str) -> bool:
    """Return whether a stored call names a job as the end of its chain, or as one of the steps that follow it."""
    try:
        call = read_call(body or b"{}")
    except (ValueError, RecursionError):
        return False

    return call.part_of == job_id or any(step.id == job_id and not is_failure_handler(step) for step in call.then)
