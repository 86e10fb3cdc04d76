"""`AppScope`: which queues, groups and jobs of a shared system belong to one app."""

from __future__ import annotations

from collections.abc import Iterator

from openmessaging.app.declare.declared import Declared
from openmessaging.model import dead_letter
from openmessaging.model.destination import split_name
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.tasks.store.interface import JobQueue


class AppScope:
    """The parts of a system that an app declares. It follows later declarations, and takes the full names of queues.

    An app that declares no function only names a connection, so its whole namespace belongs to it.
    """

    def __init__(self, app: Declared) -> None:
        self._app = app
        self.group = app.group

    def task_queues(self) -> list[str]:
        """Return the queues of the app's tasks."""
        return [self._full(queue) for queue in self._app.tasks.queues]

    def has_group(self, queue: str, group: str | None) -> bool:
        """Return whether the app reads a queue in a group. None stands for any group."""
        if self._is_bare():
            return self.has_namespace(split_name(queue)[0])
        return any(matches(name, queue) and group in (None, own) for name, own in self._subscriptions())

    def has_queue(self, queue: str) -> bool:
        """Return whether the app reads or declares a queue, or that queue keeps the state of one of its groups."""
        declared = map(self._full, self._app.queues)
        return self.has_group(queue, None) or queue in declared or self.origin_of(queue) is not None

    def origin_of(self, queue: str) -> JobQueue | None:
        """Return the queue and group of the app whose dead letters or job states a queue keeps, if it does."""
        for _, group in self._subscriptions():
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

    def runs_tasks_in(self, queue: JobQueue) -> bool:
        """Return whether one of the app's queues has the jobs of tasks, among which those of other apps may be."""
        return queue.name in self.task_queues() and queue.group in (None, self.group)

    def tasks(self) -> list[str]:
        """Return the names of the app's tasks."""
        return list(self._app.tasks.by_name)

    def may_have_had(self, task: str) -> bool:
        """Return whether a task that the app does not declare may have been removed from one of its modules."""
        if any(task in other.tasks.by_name for other in list(Declared._all)):
            return False

        module = task.rpartition(".")[0]
        return bool(module) and any(name.rpartition(".")[0] == module for name in self.tasks())

    def _subscriptions(self) -> Iterator[tuple[str, str]]:
        """Yield each queue or pattern that the app reads, with its group."""
        for queue in self.task_queues():
            yield queue, self.group
        for callee in (*self._app.listeners, *self._app.services, *self._app.routes):
            for queue in callee.queues:
                yield self._full(queue), callee.group

    def _is_bare(self) -> bool:
        return next(self._subscriptions(), None) is None

    def _full(self, queue: str) -> str:
        return queue if "://" in queue else f"{self._app.namespace}://{queue}"
