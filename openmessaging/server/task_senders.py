"""`TaskSenders`: enqueues tasks for HTTP, Go and C++, by the declarations that workers have published."""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import Any

from msgspec.structs import replace

from openmessaging.endpoint.security import Action
from openmessaging.endpoint.security.guard import Guard
from openmessaging.endpoint.spi import Driver
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.errors import OMSSecurityException, bad_argument
from openmessaging.model.jobs.call import DEFAULT_QUEUE, Routing, TaskCall, read_call
from openmessaging.model.jobs.records import NOTES, STATES
from openmessaging.runtime.failures import LogLimiter
from openmessaging.tasks.by_name import Enqueued, NamedCall, enqueue_by_name
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.directory import Destination, TaskDirectory
from openmessaging.wire.jobs import EnqueuedTask, NewTaskJob, TaskRoute

logger = logging.getLogger("openmessaging.app")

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
        self._warnings = LogLimiter()

    async def enqueue(
        self, driver: Driver, call: NamedCall, namespace: str, queue: str | None
    ) -> tuple[Destination, Enqueued]:
        """Enqueue a call, in its task's own queue unless the sender names one. Raises as `Task.enqueue`."""
        destination = await self._declared_destination(call.task, namespace, queue, call.group)
        destination = self._within_rights(driver, call.task, namespace, destination, is_chosen=queue is not None)
        if queue is None and destination.queue == full_name(DEFAULT_QUEUE, namespace):
            call = call._replace(arguments=replace(call.arguments, routing=_routing_for(driver, namespace)))

        # The right to send is enough for what the task declares, although that reads and writes the state of its jobs.
        declared = destination.declaration
        has_own_conditions = call.options.keys() & {"unique", "job_id"}
        if has_own_conditions:
            destination = replace(destination, keeps_notes=True)  # The sender is told which right it lacks.

        is_as_declared = not has_own_conditions and not destination.is_foreign
        if isinstance(driver, Guard) and (declared.merges_jobs or declared.delay) and is_as_declared:
            await _charge(driver, call.arguments)
            driver = self._own_driver()

        return destination, await enqueue_by_name(await self._catalog_of(driver), call, destination)

    async def route_task(
        self, driver: Driver, task: str, namespace: str, queue: str | None, group: str | None
    ) -> TaskRoute:
        """See `JobCalls.route_task`."""
        destination = await self._declared_destination(task, namespace, queue, group)

        # Go and C++ sent all jobs to the default queue before 0.6.0, and a worker still moves them from there.
        default_queue = full_name(DEFAULT_QUEUE, namespace)
        may_be_moved = queue is None and not destination.declares_default
        if (
            may_be_moved
            and isinstance(driver, Guard)
            and _needs_default_queue(driver, default_queue, destination.queue)
        ):
            self._warn(driver, task, f"lacks a right on {destination.queue}, so its jobs go through {default_queue}")
            destination = Destination(default_queue)

        destination = self._within_rights(driver, task, namespace, destination, is_chosen=queue is not None)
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

    async def _declared_destination(
        self, task: str, namespace: str, queue: str | None, group: str | None
    ) -> Destination:
        """Look a task up with the server's rights."""
        if queue is not None:
            queue = full_name(queue, namespace)

        if (directory := await self._open_directory()) is not None:
            with suppress(OMSSecurityException):  # The account of `oms dashboard` may not read the table.
                return await directory.destination(task, namespace, queue, group)

        return Destination(queue or full_name(DEFAULT_QUEUE, namespace))

    def _within_rights(
        self, driver: Driver, task: str, namespace: str, destination: Destination, *, is_chosen: bool
    ) -> Destination:
        """Return what applies to this sender. Raises OMSSecurityException unless it may send there."""
        if not isinstance(driver, Guard):
            return destination

        if not is_chosen and destination.declares_default and not driver.may(Action.SEND, destination.queue):
            destination = replace(destination, queue=full_name(DEFAULT_QUEUE, namespace))
        driver.need("enqueue_task", Action.SEND, destination.queue)

        if not destination.is_foreign or _may_keep_notes(driver, destination):
            return destination

        # Such a sender could enqueue before 0.6.0, and the server must not lend its rights in another namespace.
        if destination.declaration.merges_jobs:
            self._warn(driver, task, f"may not browse and send to {destination.queue}*, so its jobs are not merged")
        declaration = replace(destination.declaration, unique=False, debounce=None)
        return replace(destination, declaration=declaration, keeps_notes=False)

    def _warn(self, guard: Guard, task: str, problem: str) -> None:
        """Tell the operator that a part of a task's declaration does not apply to a sender, for lack of a right."""
        account = guard.identity.name
        if self._warnings.passes((account, task), monotonic()):
            logger.warning("the account %s enqueues %s, but %s", account, task, problem)

    async def _open_directory(self) -> TaskDirectory | None:
        """Return the directory, or None on another system than ours, where workers publish nothing."""
        access_point = (await self._catalog_of(self._own_driver())).access_point
        if not access_point.is_own:
            return None

        driver = await access_point.get_driver()
        if self._directory is None or self._directory.driver is not driver:
            self._directory = TaskDirectory(driver)
        return self._directory


def _needs_default_queue(guard: Guard, default_queue: str, queue: str) -> bool:
    """Return whether a sender could enqueue, or read its results, in the default queue but not in a task's own."""
    if not guard.may(Action.SEND, default_queue):
        return False

    actions = (Action.SEND, Action.BROWSE)
    return any(guard.may(action, default_queue) and not guard.may(action, queue) for action in actions)


def _may_keep_notes(guard: Guard, destination: Destination) -> bool:
    stem = f"{destination.queue}.{destination.group}"
    may_see = all(guard.may(Action.BROWSE, queue) for queue in (destination.queue, stem + STATES))
    return may_see and guard.may(Action.SEND, stem + NOTES)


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
        step = "Send it as JSON"
        raise bad_argument(f"the call of {job.task} cannot be read: {cause}", next_step=step, field="call") from cause

    delay = None if job.delay_ms is None else job.delay_ms / 1000
    given: dict[str, Any] = {"delay": delay, "ttl": sent.ttl, "priority": job.priority}
    given |= {"unique": job.unique, "job_id": job.job_id}
    options = {name: value for name, value in given.items() if value is not None}

    # The job may be stored with the server's rights, so the sender gets no say in its notes and steps.
    arguments = TaskCall(sent.args, sent.kwargs, properties=job.properties)
    return NamedCall(job.task, arguments, options, job.group, job.token)
