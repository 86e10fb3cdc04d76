"""A server's view of jobs, for HTTP and for native clients in other languages, which do not read job states."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from openmessaging.endpoint.security import Action
from openmessaging.endpoint.security.guard import Guard
from openmessaging.endpoint.spi import Driver
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException, bad_argument
from openmessaging.model.jobs.call import Routing, read_call_or_empty
from openmessaging.model.jobs.operations import LONGEST_WAIT
from openmessaging.model.jobs.records import CANCELLATIONS, STATES
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.server.http.clients import RequestAccessPoint
from openmessaging.server.task_senders import TaskSenders
from openmessaging.system.supervisor import supervise
from openmessaging.tasks.admin.workflows import cancel_promptly
from openmessaging.tasks.arguments import values
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.job import Job
from openmessaging.wire.jobs import JobStatus

_KEEP = 600.0
"""Seconds for which an unused catalog is kept at least, since it is costly to read again."""


class Jobs:
    """Implements `JobCalls`. Each call gets the client's guarded driver, and so has that client's rights."""

    def __init__(self, own_driver: Callable[[], Driver]) -> None:
        self._own_driver = own_driver
        self.senders = TaskSenders(own_driver, self.catalog)
        self.route_task = self.senders.route_task
        self.enqueue_task = self.senders.enqueue_task
        self.borrowed: tuple[Catalog, Producer] | None = None
        """Outside `oms serve`, what all requests use. Then there is nothing to close."""
        self._catalogs: dict[Driver, tuple[Catalog, Producer]] = {}
        self._used: set[Driver] = set()
        self._sweeping: asyncio.Task[None] | None = None

    async def catalog(self, driver: Driver) -> Catalog:
        """Return a client's catalog of jobs."""
        catalog, _ = await self._connect(driver)
        return catalog

    async def producer(self, driver: Driver) -> Producer:
        """Return the producer that sends a client's jobs."""
        _, producer = await self._connect(driver)
        return producer

    async def _connect(self, driver: Driver) -> tuple[Catalog, Producer]:
        if self.borrowed is not None:
            return self.borrowed
        if self._sweeping is None:
            self._sweeping = supervise("job-catalog-sweep", self._sweep)

        self._used.add(driver)
        if driver in self._catalogs:
            return self._catalogs[driver]

        access_point = RequestAccessPoint(driver, DEFAULT_NAMESPACE)
        producer = access_point.create_producer()
        await producer.start()

        catalog, kept = self._catalogs.setdefault(driver, (Catalog(JobClient(access_point, producer)), producer))
        if kept is not producer:  # Another request was quicker.
            await producer.stop()
        return catalog, kept

    async def find_job(self, driver: Driver, job_id: str, queue: str, group: str | None, wait: float) -> JobStatus:
        """See `JobCalls.find_job`."""
        if not wait >= 0:
            raise bad_argument(f"wait: {wait} is not a duration", next_step="Give 0 or more seconds", field="wait")

        async def find(catalog: Catalog, found_in: str) -> Job[Any]:
            _, job = await catalog.find(job_id, found_in, group, min(wait, LONGEST_WAIT))
            return job

        job = await self._on_job(driver, job_id, queue, group, find, (Action.BROWSE, STATES))
        progress, result = (values.write(each).decode() for each in (job.progress, job.result))
        exception = job.attempts[-1].exception if job.attempts else None
        return JobStatus(job.state.value, job.attempt, progress, result, job.error, exception)

    async def cancel_job(self, driver: Driver, job_id: str, queue: str, group: str | None) -> bool:
        """See `JobCalls.cancel_job`."""

        def cancel(catalog: Catalog, found_in: str) -> Awaitable[bool]:
            return cancel_promptly(catalog, job_id, found_in, group)

        return await self._on_job(driver, job_id, queue, group, cancel, (Action.SEND, CANCELLATIONS))

    async def _on_job[T](
        self,
        driver: Driver,
        job_id: str,
        queue: str,
        group: str | None,
        act: Callable[[Catalog, str], Awaitable[T]],
        right: tuple[Action, str],
    ) -> T:
        """Act on a job in its queue. `right` is the action that this takes, and the suffix of the queue that it is on.

        A client before 0.6.0 may have that right only for the default queue. It keeps it for a job that was moved.
        """
        catalog = await self.catalog(driver)
        try:
            return await act(catalog, await self._queue_with(catalog, job_id, queue, group))
        except OMSSecurityException:
            action, suffix = right
            if not isinstance(driver, Guard) or not driver.may(action, f"{queue}.{group}{suffix}"):
                raise

            own_catalog = await self.catalog(self._own_driver())
            moved_to = await self._queue_with(own_catalog, job_id, queue, group)
            _, job = await own_catalog.record(job_id, moved_to, group)
            if moved_to == queue or read_call_or_empty(job.call).routing is not Routing.MOVED:
                raise

        return await act(own_catalog, moved_to)

    async def _queue_with(self, catalog: Catalog, job_id: str, queue: str, group: str | None) -> str:
        """Return the queue in which to look for a job. A client that does not know it names the default queue."""
        others = await self.senders.queues_beside(queue)
        if not others:
            return queue

        for candidate in (queue, *others):
            with suppress(OMSDestinationException, OMSSecurityException):
                found_in, job = await catalog.record(job_id, candidate, group)
                if found_in is not None and job.state is not JobState.UNKNOWN:
                    return found_in.name
        return queue

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(_KEEP)
            used, self._used = self._used, set()
            await self._release(self._catalogs.keys() - used)

    async def _release(self, drivers: set[Driver]) -> None:
        for _, producer in [self._catalogs.pop(driver) for driver in drivers]:
            with suppress(OMSRuntimeException):  # the store has closed or lost its leadership
                await producer.stop()

    async def close(self) -> None:
        """Release the catalogs."""
        if self._sweeping is not None:
            self._sweeping.cancel()
        await self._release(set(self._catalogs))
