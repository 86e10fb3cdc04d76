"""Enqueues a task of which only the name is known here. Its worker checks the arguments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from openmessaging.app.application import App
from openmessaging.app.jobs.format import Routing, Run
from openmessaging.app.jobs.queues import provide
from openmessaging.app.sender import Connection
from openmessaging.app.tasks.sending import enqueue
from openmessaging.app.tasks.task import Task

NEED_THE_GROUP = frozenset(("delay", "deliver_at", "unique", "job_id"))
"""The options that read or write the states and notes of the workers' group."""


async def enqueue_by_name(
    connection: Connection,
    queue: str,
    group: str,
    name: str,
    call: tuple[Sequence[Any], Mapping[str, Any]],
    options: Mapping[str, Any],
    routing: Routing,
) -> tuple[str, bool]:
    """Return the job's id, and False if that is an earlier job with its unique key. Raises as `Task.enqueue`."""
    task, order, handle = _stand_in(queue, group, name).using(**options).step(*call[0], **call[1])._order()
    [job] = order.steps
    assert isinstance(job, Run)
    job = replace(job, call=replace(job.call, routing=routing))

    holder = await enqueue(task._tasks, replace(order, steps=[job]), connection)
    return holder or handle.id, holder is None


async def provide_for(connection: Connection, queue: str, group: str) -> None:
    """Create the states and notes of a queue of tasks. Its first worker sets how long they are kept."""
    await provide(connection.access_point, _stand_in(queue, group, "any")._tasks.queues[queue], queue, update=False)


def _stand_in(queue: str, group: str, name: str) -> Task[..., Any]:
    """A task with the default options, in an app that never connects."""
    return App("oms:memory:unused", group=group).task(name=name, queue=queue)(_elsewhere)


def _elsewhere(*args: Any, **kwargs: Any) -> object:
    """Stands for a function that only the workers have."""
