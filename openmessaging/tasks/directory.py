"""The table in which workers publish the queues of their tasks, for a server that is asked to enqueue one by name.

Each app has one row, whose key is its title. An app that uses only the default queue needs none.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import msgspec

from openmessaging.model.errors import (
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    bad_argument,
    unless_exists,
)
from openmessaging.model.formats.stored import TASK_QUEUES
from openmessaging.model.jobs.call import DEFAULT_QUEUE, stored_ms
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.emulated.index import Index

logger = logging.getLogger("openmessaging.app")
TABLE = "app.task-queues"


class AppQueues(msgspec.Struct, frozen=True):
    """The queues of an app's tasks."""

    queues: dict[str, str]
    """For each task that does not declare the default queue, the full name of its first queue."""
    reads_default: bool
    """Whether another task of the app declares the default queue."""


class _Row(msgspec.Struct, frozen=True):
    offset: int
    stored_ms: int
    app: AppQueues


class TaskDirectory:
    """Reads the table of an access point's namespace."""

    def __init__(self, access_point: AccessPoint, driver: Driver) -> None:
        self._driver = driver
        self._default_queue = access_point.full(DEFAULT_QUEUE)
        self._index = Index(driver, access_point.full(TABLE), _add_row)

    async def apps(self) -> dict[str, AppQueues]:
        """Return the rows by title."""
        try:
            info = await self._driver.describe_queue(self._index.queue)
        except OMSDestinationException:
            return {}

        rows: dict[str, _Row] = {}
        for partition, (start, end) in enumerate(info.offsets):
            rows.update(await self._index.entries(partition, start, end))
        return {title: row.app for title, row in rows.items()}

    async def queue_of(self, task: str) -> str:
        """Return the full name of a task's queue, or that of the default queue if no other is known.

        Raises `ErrorKind.BAD_ARGUMENT` if several apps have the task in different queues.
        """
        apps = (await self.apps()).values()
        owners = [app for app in apps if task in app.queues]
        if not owners:
            return self._default_queue

        # Another app reads the default queue then, and may have a task of the same name.
        if not any(app.reads_default for app in owners) and await self._default_queue_has_groups():
            return self._default_queue

        queues = {app.queues[task] for app in owners}
        if len(queues) > 1:
            raise bad_argument(f"several apps have a task {task}", next_step="Name its queue", field="queue")
        return queues.pop()

    async def _default_queue_has_groups(self) -> bool:
        try:
            info = await self._driver.describe_queue(self._default_queue)
        except OMSDestinationException:
            return False
        return bool(info.groups)


async def publish_queues(title: str, tasks: TaskRegistry, access_point: AccessPoint) -> None:
    """Bring an app's row up to date. A failure is only logged, since workers check the queue of each job anyway."""
    if not tasks.by_name or not access_point.is_own:
        return

    current = _queues_of(tasks, access_point)
    directory = TaskDirectory(access_point, await access_point.get_driver())
    try:
        published = await directory.apps()
        if published.get(title) == current:
            return

        if not published:
            with unless_exists():
                await access_point.resource_manager().create_queue(TABLE, compact=True)

        body = b"" if current is None else msgspec.json.encode(current)
        await access_point.send(TABLE, body, key=title)
    except OMSRuntimeException as failure:
        if current is None:
            return

        reason = str(failure)
        if isinstance(failure, OMSSecurityException):  # The server names only the first right that is missing.
            reason = f"grant this account 'browse,send,manage {access_point.full(TABLE)}'"
        logger.warning("HTTP senders must name the queue of each task, since this worker cannot publish it: %s", reason)


def _queues_of(tasks: TaskRegistry, access_point: AccessPoint) -> AppQueues | None:
    default_queue = access_point.full(DEFAULT_QUEUE)
    queues = {}
    for name, task in tasks.by_name.items():
        declared = [access_point.full(queue) for queue in task.queues]
        if default_queue not in declared:
            queues[name] = declared[0]

    if not queues:
        return None
    return AppQueues(queues, reads_default=len(queues) < len(tasks.by_name))


def _add_row(rows: dict[str, _Row], message: Message) -> None:
    TASK_QUEUES.check_message(message.record, TABLE)
    title = message.key or ""
    rows.pop(title, None)

    with suppress(ValueError):  # An empty body deletes the row.
        app = msgspec.json.decode(message.data, type=AppQueues)
        rows[title] = _Row(message.offset or 0, stored_ms(message), app)
