"""`TaskSenders`: enqueues tasks for HTTP, Go and C++, by the declarations that workers have published."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from openmessaging.endpoint.security import Action
from openmessaging.endpoint.security.guard import Guard
from openmessaging.endpoint.spi import Driver
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.errors import OMSSecurityException, bad_argument
from openmessaging.model.jobs.call import DEFAULT_QUEUE, Routing, TaskCall, read_call
from openmessaging.tasks.by_name import Enqueued, NamedCall, enqueue_by_name
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.directory import Destination, TaskDirectory
from openmessaging.wire.jobs import EnqueuedTask, NewTaskJob, TaskRoute

_TOKEN = re.compile("[0-9a-f]{24}")


class TaskSenders:
    """In each method, `driver` is the sender's, and so has that sender's rights.

    Args:
        own_driver: Returns the server's own driver, which changes with the leadership of a cluster.
        catalog_of: Returns the catalog for a driver.
    """

    def __init__(self, own_driver: Callable[[], Driver], catalog_of: Callable[[Driver], Awaitable[Catalog]]) -> None:
        self._own_driver = own_driver
        self._catalog_of = catalog_of
        self._directory: TaskDirectory | None = None

    async def enqueue(
        self, driver: Driver, call: NamedCall, namespace: str, queue: str | None
    ) -> tuple[Destination, Enqueued]:
        """Enqueue a call, in its task's own queue unless the sender names one. Raises as `Task.enqueue`."""
        destination = await self._destination(driver, call.task, namespace, queue, call.group)
        if queue is None and destination.queue == full_name(DEFAULT_QUEUE, namespace):
            call = call._replace(arguments=replace(call.arguments, routing=_routing_for(driver, namespace)))

        # The right to send is enough for what the task declares, although that reads and writes the state of its jobs.
        declared = destination.declaration
        has_own_conditions = call.options.keys() & {"unique", "job_id"}
        is_as_declared = not has_own_conditions and not destination.is_foreign
        if isinstance(driver, Guard) and (declared.merges_jobs or declared.delay) and is_as_declared:
            await _charge(driver, call.arguments)
            driver = self._own_driver()

        return destination, await enqueue_by_name(await self._catalog_of(driver), call, destination)

    async def route_task(
        self, driver: Driver, task: str, namespace: str, queue: str | None, group: str | None
    ) -> TaskRoute:
        """See `JobCalls.route_task`."""
        destination = await self._destination(driver, task, namespace, queue, group)
        declared = destination.declaration
        delay_ms = round((declared.delay or 0) * 1000)
        ttl_ms = max(round(declared.ttl * 1000), 1) if declared.ttl else 0
        priority = declared.priority or 0
        return TaskRoute(destination.queue, destination.group, delay_ms, ttl_ms, priority, declared.merges_jobs)

    async def enqueue_task(self, driver: Driver, job: NewTaskJob) -> EnqueuedTask:
        """See `JobCalls.enqueue_task`."""
        destination, enqueued = await self.enqueue(driver, _call_of(job), job.namespace, job.queue)
        return EnqueuedTask(enqueued.id, destination.queue, enqueued.is_new)

    async def queues_beside(self, queue: str) -> list[str]:
        """Return the queues to which a job may have gone instead of `queue`, if that is a default queue."""
        namespace, name = split_name(queue)
        directory = await self._open_directory()
        if name != DEFAULT_QUEUE or directory is None:
            return []

        apps = (await directory.apps(namespace)).values()
        return sorted({each for app in apps for each in (*app.queues.values(), *app.first_queues.values())})

    async def _destination(
        self, driver: Driver, task: str, namespace: str, queue: str | None, group: str | None
    ) -> Destination:
        """Look a task up with the server's rights. Raises OMSSecurityException unless the sender may send there."""
        if queue is not None:
            queue = full_name(queue, namespace)

        default_queue = full_name(DEFAULT_QUEUE, namespace)
        destination = Destination(queue or default_queue)
        if (directory := await self._open_directory()) is not None:
            with suppress(OMSSecurityException):  # The account of `oms dashboard` may not read the table.
                destination = await directory.destination(task, namespace, queue, group)

        if not isinstance(driver, Guard):
            return destination

        if queue is None and destination.declares_default and not driver.may(Action.SEND, destination.queue):
            destination = replace(destination, queue=default_queue)
        driver.need("enqueue_task", Action.SEND, destination.queue)
        return destination

    async def _open_directory(self) -> TaskDirectory | None:
        """Return the directory, or None on another system than ours, where workers publish nothing."""
        access_point = (await self._catalog_of(self._own_driver())).access_point
        if not access_point.is_own:
            return None

        driver = await access_point.get_driver()
        if self._directory is None or self._directory.driver is not driver:
            self._directory = TaskDirectory(driver)
        return self._directory


def _routing_for(driver: Driver, namespace: str) -> Routing:
    """Return what a worker does with a job that went to the default queue for want of a better one."""
    if isinstance(driver, Guard) and not driver.may(Action.SEND, f"{namespace}://"):
        return Routing.UNMOVABLE
    return Routing.MOVABLE


async def _charge(guard: Guard, arguments: TaskCall) -> None:
    """Count a job against its sender's quotas. Raises as `Guard.admit`."""
    await guard.admit("enqueue_task", ())

    usage = guard.identity.usage
    if usage is not None and usage.counts:
        parts = (*arguments.args, *arguments.kwargs, *arguments.kwargs.values(), *arguments.properties.values())
        usage.take(1, sum(map(len, parts)))


def _call_of(job: NewTaskJob) -> NamedCall:
    """Return the call of a native client. Raises `ErrorKind.BAD_ARGUMENT`."""
    if not _TOKEN.fullmatch(job.token):
        raise bad_argument("the token is malformed", next_step="Give 24 random hexadecimal digits", field="token")

    try:
        sent = read_call(job.call or b"{}")
    except (ValueError, RecursionError) as cause:
        step = "Send it as JSON. An interceptor must not encode the call of a unique or debounced job"
        raise bad_argument(f"the call of {job.task} cannot be read: {cause}", next_step=step, field="call") from cause

    delay = None if job.delay_ms is None else job.delay_ms / 1000
    given: dict[str, Any] = {"delay": delay, "ttl": sent.ttl, "priority": job.priority}
    given |= {"unique": job.unique, "job_id": job.job_id}
    options = {name: value for name, value in given.items() if value is not None}

    # The job may be stored with the server's rights, so the sender gets no say in its notes and steps.
    arguments = TaskCall(sent.args, sent.kwargs, properties=job.properties)
    return NamedCall(job.task, arguments, options, job.group, job.token)
