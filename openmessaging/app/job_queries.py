"""The methods of an app that list and count its jobs, and ask for its workers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.app.job_methods import JobMethods
from openmessaging.model.errors import OMSDestinationException, bad_argument
from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.job import Job, checked_state
from openmessaging.tasks.store.interface import JobFilter, JobQueue

if TYPE_CHECKING:
    from openmessaging.tasks.catalog import Catalog

logger = logging.getLogger("openmessaging.app")


_LOOKUPS_AT_ONCE = 25


class JobList(msgspec.Struct, frozen=True):
    """A page of jobs, which `App.list_jobs` returns."""

    jobs: list[Job[Any]]
    """The jobs, beginning with the one whose state has changed last."""
    cursor: str | None = None
    """The `before` of the next page, or None if this is the last."""
    more: bool = False
    """Whether older jobs may match. Without a cursor, they are beyond what a system without an index can search."""


class JobQueries(JobMethods):
    """The methods of `App` that ask about many jobs. Any process may call them, without starting the app."""

    def list_jobs(
        self,
        state: JobState | str | None = None,
        *,
        task: str | None = None,
        queue: str | None = None,
        limit: int = 50,
        before: str | None = None,
    ) -> JobList:
        """Return a page of the app's jobs, the newest first.

        ```python
        for job in app.list_jobs("failed", task=charge.name).jobs:
            app.handle(job.id).retry()
        ```

        A job that changes its state during the call is left out, so a page may be short although it has a cursor.

        Args:
            state: List only the jobs in this state. Default: all that are kept.
            task: List only the jobs of the task with this name. Default: those of all tasks and listeners.
            queue: List only the jobs in this queue of the app. Default: those in all its queues.
            limit: The most jobs to return, from 1 to 1,000. Default: 50.
            before: The `cursor` of the previous page. Default: begin with the newest job.

        Raises:
            OMSRuntimeException: An argument is invalid, or the app is in eager mode (`ErrorKind.BAD_ARGUMENT`).
            OMSDestinationException: The queue is not the app's, or keeps no results (`ErrorKind.NOT_FOUND`).
        """
        return self._block(lambda: self.alist_jobs(state, task=task, queue=queue, limit=limit, before=before))

    async def alist_jobs(
        self,
        state: JobState | str | None = None,
        *,
        task: str | None = None,
        queue: str | None = None,
        limit: int = 50,
        before: str | None = None,
    ) -> JobList:
        """Return a page of the app's jobs from asyncio. See `list_jobs`."""
        _require_texts(task=task, queue=queue, before=before)
        if isinstance(limit, bool) or not isinstance(limit, int) or not 1 <= limit <= LARGEST_PAGE:
            raise bad_argument(f"limit: {limit!r} is not allowed", next_step="Give 1 to 1,000", field="limit")

        wanted = JobFilter(checked_state(state), task, limit, before or "")
        rows = await self._read_jobs(queue, lambda catalog: catalog.rows(queue, None, wanted))
        if rows is None:
            return JobList([])

        # A row has neither the result nor the attempts, so each job is looked up.
        handles = [self.handle(row.id, queue=found_in.name, group=found_in.group) for row, found_in in rows.jobs]
        jobs: list[Job[Any]] = []
        for start in range(0, len(handles), _LOOKUPS_AT_ONCE):
            jobs += await asyncio.gather(*(handle.ajob() for handle in handles[start : start + _LOOKUPS_AT_ONCE]))

        matching = [job for job in jobs if job.state is not JobState.UNKNOWN and wanted.state in (None, job.state)]
        return JobList(matching, rows.cursor, rows.more)

    def count_jobs(self, *, task: str | None = None, queue: str | None = None) -> dict[JobState, int]:
        """Count the app's jobs by state.

        ```python
        print(app.count_jobs(queue="mails")["waiting"])
        ```

        Args:
            task: Count only the jobs of the task with this name. Default: those of all tasks and listeners.
            queue: Count only the jobs in this queue of the app. Default: those in all its queues.

        Returns:
            The number of kept jobs for each state except `unknown`, also where that is 0.

        Raises:
            OMSUnsupportException: The system has no index, and a queue has more than 20,000 records
                (`ErrorKind.UNSUPPORTED`). The errors of `list_jobs` can occur too.
        """
        return self._block(lambda: self.acount_jobs(task=task, queue=queue))

    async def acount_jobs(self, *, task: str | None = None, queue: str | None = None) -> dict[JobState, int]:
        """Count the app's jobs from asyncio. See `count_jobs`."""
        _require_texts(task=task, queue=queue)
        by_queue = await self._read_jobs(queue, lambda catalog: catalog.count(queue)) or {}

        totals: dict[JobState, int] = {state: 0 for state in JobState if state is not JobState.UNKNOWN}
        for counts in by_queue.values():
            for each in counts:
                if task in (None, each.task):
                    totals[each.state] += each.count
        return totals

    def has_worker(self, queue: str | None = None) -> bool | None:
        """Return whether a worker is connected that runs the tasks of a queue.

        ```python
        if app.has_worker("reports") is False:
            print("Your report will wait until a worker is started")
        ```

        On PostgreSQL and Redis, a worker that was killed still counts for up to 75 seconds. In eager mode the answer
        is True, since each job runs at once.

        Args:
            queue: The queue's name. Default: the queue of the tasks that name none.

        Returns:
            None if the system cannot tell. Only our own store, PostgreSQL and Redis can, and not for listeners
            or cron functions.
        """
        return self._block(lambda: self.ahas_worker(queue))

    async def ahas_worker(self, queue: str | None = None) -> bool | None:
        """Return from asyncio whether a queue has a worker. See `has_worker`."""
        from openmessaging.tasks import presence  # A process that only enqueues needs none of it.
        from openmessaging.tasks.catalog import Catalog

        _require_texts(queue=queue)
        app = self._declared()
        full_name = self._jobs.client().full_name
        name = full_name(app.tasks.defaults.queue[0] if queue is None else queue)

        is_of_listener = any(name in map(full_name, listener.queues) for listener in app.listeners)
        if app.tasks.is_eager and not is_of_listener:
            return True

        served = JobQueue(name, app.tasks.group, has_tasks=not is_of_listener)
        return await self._jobs.run_connected(lambda client: presence.has_worker(Catalog(client), served))

    async def _read_jobs[T](self, queue: str | None, read: Callable[[Catalog], Awaitable[T]]) -> T | None:
        """Call a function with the app's jobs. Returns None if `queue` is one of its tasks' but does not exist yet."""
        from openmessaging.app.scope import AppScope  # A process that only enqueues needs none of it.
        from openmessaging.tasks.catalog import Catalog

        app = self._declared()
        if app.tasks.is_eager:
            step = "Use the handles that enqueue returns, or test this with a worker or under SyncTestApp"
            raise bad_argument("jobs cannot be listed or counted in eager mode", next_step=step, field="eager")

        scope = AppScope(app, _warn_once)

        async def connected(client: JobClient) -> T | None:
            try:
                return await read(Catalog(client, scope))
            except OMSDestinationException:
                if queue is None or client.full_name(queue) not in scope.task_queues():
                    raise
                return None

        return await self._jobs.run_connected(connected)


def _require_texts(**arguments: object) -> None:
    for name, value in arguments.items():
        if value is not None and not isinstance(value, str):
            step = "Give its name, as in task=resize.name" if name == "task" else "Give a string, or leave it out"
            raise bad_argument(f"{name} must be a string, not {type(value).__name__}", next_step=step, field=name)


@lru_cache(256)
def _warn_once(text: str) -> None:
    logger.warning("%s", text)
