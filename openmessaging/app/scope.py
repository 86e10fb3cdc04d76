"""`AppScope`: which queues, groups and jobs of a shared system belong to one app."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence

from openmessaging.app.declare.declared import Declared
from openmessaging.model import dead_letter
from openmessaging.model.destination import is_pattern, split_name
from openmessaging.model.jobs.call import DEFAULT_QUEUE
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.tasks.store.interface import JobQueue

logger = logging.getLogger("openmessaging.app")


class AppScope:
    """The queues, consumer groups, schedules and tasks that belong to an app.

    The methods take the full names of queues, and also see what the app declares later. An app that declares no
    function and names no queue for its tasks owns its whole namespace.

    Args:
        app: The app.
        warn: Is called with a warning, once for each queue or task that is left out although it may be the app's.
    """

    def __init__(self, app: Declared, warn: Callable[[str], object] = logger.warning) -> None:
        self._app = app
        self._warn = warn
        self._warnings: set[str] = set()
        self.group = app.group

    def task_queues(self) -> list[str]:
        """Return the queues of the app's tasks, and those that it names for tasks that are yet to be imported."""
        tasks = self._app.tasks
        named = [queue for queue in tasks.defaults.queue if queue != DEFAULT_QUEUE]
        return list(dict.fromkeys(map(self._full, [*tasks.queues, *named])))

    def job_queues(self) -> list[JobQueue]:
        """Return each queue that the app reads by its name, with the group."""
        subscriptions = dict.fromkeys(self._subscriptions())
        return [JobQueue(queue, group) for queue, group in subscriptions if not is_pattern(queue)]

    def has_group(self, queue: str, group: str | None) -> bool:
        """Return whether the app reads a queue in a group. None stands for any group."""
        if self._reads_nothing():
            return self.has_namespace(split_name(queue)[0])
        return any(matches(name, queue) and group in (None, own) for name, own in self._subscriptions())

    def has_queue(self, queue: str) -> bool:
        """Return whether the app reads or declares a queue, or that queue keeps the state of one of its groups."""
        declared = map(self._full, self._app.queues)
        return self.has_group(queue, None) or queue in declared or self.origin_of(queue) is not None

    def origin_of(self, queue: str) -> JobQueue | None:
        """If a queue keeps the dead letters or job states of one of the app's groups, return that group."""
        for group in sorted({group for _, group in self._subscriptions()}):
            endings = [dead_letter.queue_of("", group), *(f".{group}{kind}" for kind in (STATES, CANCELLATIONS, NOTES))]
            for ending in endings:
                origin = queue.removesuffix(ending)
                if origin != queue and self.has_group(origin, group):
                    return JobQueue(origin, group)
        return None

    def has_namespace(self, namespace: str) -> bool:
        """Return whether a namespace is the app's own, or has one of its queues."""
        queues = [*(name for name, _ in self._subscriptions()), *map(self._full, self._app.queues)]
        return namespace == self._app.namespace or any(split_name(queue)[0] == namespace for queue in queues)

    def declares_schedule(self, name: str) -> bool:
        """Return whether the app declares a schedule."""
        return name in self._app.schedules

    def declares_task(self, name: str) -> bool:
        """Return whether the app declares a task."""
        return name in self._app.tasks.by_name

    def own_queues(self, queues: Sequence[JobQueue]) -> list[JobQueue]:
        """Select the app's job queues.

        Another queue in the app's namespace and group causes a warning, since its tasks may just not be imported.
        """
        own = []
        for queue in queues:
            is_in_namespace = split_name(queue.name)[0] == self._app.namespace
            if self.has_group(queue.name, queue.group):
                own.append(queue)
            elif is_in_namespace and queue.group in (None, self.group):
                step = "If they are the app's, import their tasks, or use the system's URL instead of the app"
                self._warn_once(f"the jobs in {queue.name} are left out, since the app does not read there. {step}")
        return own

    def skips_in_bulk(self, queue: JobQueue, task: str | None) -> bool:
        """Return whether an action on many jobs must skip those of a task, and warn if so.

        Two apps with default settings share a queue. Only the name of a task then tells which of them owns a job.
        """
        has_tasks_here = bool(self._app.tasks.by_name) and queue.name in self.task_queues()
        if not has_tasks_here or task is None or self.declares_task(task):
            return False

        step = "To include them, select that task by its name"
        self._warn_once(f"the jobs of {task!r} are skipped, since the app does not declare that task. {step}")
        return True

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            self._warn(text)

    def _subscriptions(self) -> Iterator[tuple[str, str]]:
        """Yield each queue or pattern that the app reads, with its group."""
        for queue in self.task_queues():
            yield queue, self.group
        for callee in (*self._app.listeners, *self._app.services, *self._app.routes):
            for queue in callee.queues:
                yield self._full(queue), callee.group

    def _reads_nothing(self) -> bool:
        return next(self._subscriptions(), None) is None

    def _full(self, queue: str) -> str:
        return queue if "://" in queue else f"{self._app.namespace}://{queue}"
