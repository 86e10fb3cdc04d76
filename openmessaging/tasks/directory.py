"""The table in which workers publish the queues and declarations of their tasks, for senders that have only a name.

Each app has one row, whose key is its title. An app whose tasks are all in the default queue and declare nothing for
their senders does not create the table.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import msgspec

from openmessaging.model.destination import full_name, split_name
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
from openmessaging.runtime.aio.access_point import DEFAULT_GROUP, AccessPoint
from openmessaging.tasks.declaration import Declaration, declaration_of
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.emulated.index import Index

logger = logging.getLogger("openmessaging.app")
TABLE = "app.task-queues"
_NOTHING_DECLARED = Declaration()


class PublishedApp(msgspec.Struct, frozen=True):
    """The row of an app. Workers and servers of 0.5.0 write and read only the first two fields."""

    queues: dict[str, str]
    """For each task that does not declare the default queue, the full name of its first queue."""
    reads_default: bool
    """Whether another task of the app declares the default queue."""
    group: str | None = None
    reads: list[str] = []
    """The full names of all its task queues."""
    tasks: dict[str, Declaration] = {}
    first_queues: dict[str, str] = {}
    """For each task that declares the default queue after another, the full name of that other one."""

    def queue_of(self, task: str) -> str | None:
        """Return a task's first queue, unless that is the default queue or the app does not have the task."""
        return self.queues.get(task) or self.first_queues.get(task)

    @property
    def is_plain(self) -> bool:
        """Whether a sender that knows nothing of the app enqueues its tasks correctly."""
        has_options = any(each != _NOTHING_DECLARED for each in self.tasks.values())
        return not (self.queues or self.first_queues or has_options)


class Destination(msgspec.Struct, frozen=True):
    """Where the job of a task goes, and what applies to it there."""

    queue: str
    """The queue's full name."""
    group: str | None = None
    """The group of the app that has published `declaration`. None if no app has."""
    declaration: Declaration = _NOTHING_DECLARED
    declares_default: bool = False
    """Whether the task also declares the default queue."""
    is_foreign: bool = False
    """Whether `declaration` was published in another namespace than the queue's, whose owner may not agree with it."""
    keeps_notes: bool = True
    """False if the sender may not write the notes by which a job is unique, debounced, or seen during its delay."""


class _Row(msgspec.Struct, frozen=True):
    offset: int
    stored_ms: int
    app: PublishedApp


class TaskDirectory:
    """Reads the tables of a system, of which each namespace has its own."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self._indexes: dict[str, Index[_Row]] = {}

    async def apps(self, namespace: str) -> dict[str, PublishedApp]:
        """Return the rows by title, the newest first."""
        table = full_name(TABLE, namespace)
        try:
            info = await self.driver.describe_queue(table)
        except OMSDestinationException:
            return {}

        if table not in self._indexes:
            self._indexes[table] = Index(self.driver, table, _add_row)

        rows: dict[str, _Row] = {}
        for partition, (start, end) in enumerate(info.offsets):
            rows.update(await self._indexes[table].entries(partition, start, end))

        newest_first = sorted(rows, key=lambda title: (rows[title].stored_ms, rows[title].offset), reverse=True)
        return {title: rows[title].app for title in newest_first}

    async def destination(self, task: str, namespace: str, queue: str | None, group: str | None) -> Destination:
        """Return the destination of a job whose sender may have named the queue, in full, and the app's group.

        Raises `ErrorKind.BAD_ARGUMENT` if it has not, and several apps have the task in different queues.
        """
        apps = list((await self.apps(namespace)).values())
        if queue is None:
            queue = await self._queue_of(task, apps, full_name(DEFAULT_QUEUE, namespace), group)

        local_apps = apps
        if (other_namespace := split_name(queue)[0]) != namespace:
            local_apps = list((await self.apps(other_namespace)).values())
            apps = apps + local_apps

        # If several apps remain, the newest counts: an app that has changed its title has left its old row behind.
        # A sender that names no group has always meant the default one, so that comes first.
        for app in sorted(apps, key=lambda app: app.group != DEFAULT_GROUP):
            if task in app.tasks and queue in app.reads and group in (None, app.group):
                declares_default = task not in app.queues
                return Destination(queue, app.group, app.tasks[task], declares_default, app not in local_apps)
        return Destination(queue)

    async def _queue_of(self, task: str, apps: list[PublishedApp], default_queue: str, group: str | None) -> str:
        """Return a task's queue, or the default queue if no other is known."""
        in_group = [app for app in apps if task in app.tasks and app.group == group]
        owners = [app for app in in_group or apps if app.queue_of(task)]
        if not owners:
            return default_queue

        is_settled = in_group or any(app.reads_default for app in owners)
        if not is_settled and await self._may_run_in(default_queue, task, apps):
            return default_queue

        queues = {app.queue_of(task) or default_queue for app in owners}
        if len(queues) > 1:
            raise bad_argument(f"several apps have a task {task}", next_step="Name its queue", field="queue")
        return queues.pop()

    async def _may_run_in(self, default_queue: str, task: str, apps: list[PublishedApp]) -> bool:
        """Return whether the default queue has a group that may have a task of this name."""
        try:
            groups = set((await self.driver.describe_queue(default_queue)).groups)
        except OMSDestinationException:
            return False

        readers = [app for app in apps if default_queue in app.reads]
        with_task = {app.group for app in readers if task in app.tasks}
        without_task = {app.group for app in readers} - with_task
        return bool(groups - without_task)


async def publish_queues(title: str, tasks: TaskRegistry, access_point: AccessPoint) -> None:
    """Bring an app's row up to date. A failure is only logged, since workers check the queue of each job anyway."""
    if not tasks.by_name or not access_point.is_own:
        return

    current = _row_of(tasks, access_point)
    directory = TaskDirectory(await access_point.get_driver())
    try:
        published = await directory.apps(access_point.namespace)
        if published.get(title) == current or (current.is_plain and not published):
            return

        if not published:
            with unless_exists():
                await access_point.resource_manager().create_queue(TABLE, compact=True)
        await access_point.send(TABLE, msgspec.json.encode(current), key=title)
    except OMSRuntimeException as failure:
        if current.is_plain:
            return

        reason = str(failure)
        if isinstance(failure, OMSSecurityException):  # The server names only the first right that is missing.
            reason = f"grant this account 'browse,send,manage {access_point.full(TABLE)}'"
        text = "HTTP, Go and C++ senders must give each task's queue and options, since this worker cannot publish them"
        logger.warning("%s: %s", text, reason)


def _row_of(tasks: TaskRegistry, access_point: AccessPoint) -> PublishedApp:
    default_queue = access_point.full(DEFAULT_QUEUE)
    queues = {}
    first_queues = {}
    for name, task in tasks.by_name.items():
        declared = [access_point.full(queue) for queue in task.queues]
        if default_queue not in declared:
            queues[name] = declared[0]
        elif default_queue != declared[0]:
            first_queues[name] = declared[0]

    return PublishedApp(
        queues,
        reads_default=len(queues) < len(tasks.by_name),
        group=tasks.group,
        reads=sorted(map(access_point.full, tasks.queues)),
        tasks={name: declaration_of(task) for name, task in tasks.by_name.items()},
        first_queues=first_queues,
    )


def _add_row(rows: dict[str, _Row], message: Message) -> None:
    TASK_QUEUES.check_message(message.record, TABLE)
    title = message.key or ""
    rows.pop(title, None)

    with suppress(ValueError):  # An empty body deletes the row.
        app = msgspec.json.decode(message.data, type=PublishedApp)
        rows[title] = _Row(message.offset or 0, stored_ms(message), app)
