"""Enqueues a task by its name, for a sender that does not have its function."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.call import DEFAULT_QUEUE, TaskCall
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.directory import TaskDirectory
from openmessaging.tasks.options import Options
from openmessaging.tasks.request import request_by_name


async def enqueue_by_name(
    catalog: Catalog, queue: str, group: str | None, task: str, call: TaskCall, options: Mapping[str, Any]
) -> tuple[str, bool]:
    """Enqueue a task by its name, with options of `Task.using`. Its worker checks the arguments.

    Returns the job's id, and False if that is an earlier job with its unique key. Raises as `Task.enqueue`.
    """
    tasks = TaskRegistry(Options(queue=(queue,)))
    driver = await catalog.access_point.get_driver()
    has_notes = driver.state_driver is not None or options.keys() & {"delay", "deliver_at", "unique", "job_id"}
    if has_notes:  # They are kept with the workers' group.
        tasks.group = await catalog.group_of(queue, group)

    request = request_by_name(tasks, task, call, options)
    holder = await catalog.client.enqueue(tasks, request)
    return holder or request.steps[0].id, holder is None


async def queue_of(catalog: Catalog, task: str) -> str:
    """Return the full name of the queue for a job that names none. Raises as `TaskDirectory.queue_of`."""
    access_point = catalog.access_point
    if access_point.is_own:
        with suppress(OMSSecurityException):  # The account of `oms dashboard` may not read the table.
            return await TaskDirectory(access_point, await access_point.get_driver()).queue_of(task)
    return access_point.full(DEFAULT_QUEUE)
