"""`/metrics` of a dashboard outside `oms serve`: the jobs of any system, also while no worker runs."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import cast

from openmessaging.endpoint.exposition import CONTENT_TYPE, text
from openmessaging.endpoint.work_metrics import IdleTimes, WorkMetrics
from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.table import JobTable
from openmessaging.model.jobs.types import JobCount
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.presence import connected_workers
from openmessaging.tasks.store.interface import JobQueue

_CANNOT_TELL = (OMSDestinationException, OMSSecurityException, OMSUnsupportException)
"""A figure is left out if its queue is gone, or if the account or the system cannot provide it."""
_REST = 50
"""A count of jobs is cached for this multiple of the time that it took to compute. PostgreSQL reads an index entry for
each job, so this keeps counting to a fiftieth of the time, however many jobs there are."""


class JobExporter:
    """Answers scrapes from a catalog."""

    def __init__(self, catalog: Catalog, max_series: int) -> None:
        self._catalog = catalog
        self._max_series = max_series
        self._idle_times = IdleTimes()
        self._counts: dict[JobQueue, list[JobCount]] = {}
        self._count_again_at = 0.0
        self.route = Route(method="GET", path="/metrics", handler=self._respond, summary="Metrics of jobs", hidden=True)

    async def _respond(self, _: Request) -> Response:
        scrape = await self.text()
        return Response(200, [("content-type", CONTENT_TYPE), ("cache-control", "no-store")], scrape.encode())

    async def text(self) -> str:
        """Render a scrape. Raises the driver's error while the system is down, so that Prometheus sees that."""
        work = WorkMetrics(self._max_series, self._idle_times)
        queues = await self._catalog.queues()
        for queue in queues:
            with suppress(*_CANNOT_TELL):
                await self._add_service(work, queue)

        await self._count(queues)
        for queue in queues:
            if queue in self._counts:
                work.add_jobs(queue.name, queue.group, self._counts[queue])

        return "".join(map(text, work.families()))

    async def _add_service(self, work: WorkMetrics, queue: JobQueue) -> None:
        workers = await connected_workers(self._catalog, [queue])
        if workers is not None:
            work.add_consumers(queue.name, queue.group, len(workers))

        driver = await self._catalog.access_point.get_driver()
        if driver.job_table is None:
            return

        age_ms = await cast(JobTable, driver.job_table).ready_age_ms(queue.name, queue.group_name)
        if age_ms is not None:
            work.add_ready_age(queue.name, queue.group, age_ms / 1000)

    async def _count(self, queues: list[JobQueue]) -> None:
        began = time.monotonic()
        if began < self._count_again_at:
            return

        store = await self._catalog.store()
        counts = {}
        try:
            for queue in queues:
                with suppress(*_CANNOT_TELL):
                    counts[queue] = await store.count(queue)
        finally:  # A count that has timed out must not take every scrape with it.
            self._counts = counts
            self._count_again_at = began + _REST * (time.monotonic() - began)
