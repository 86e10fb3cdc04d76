"""Lists the workers that run jobs.

Every system shows those that have begun a job. On our own brokers a worker of tasks also holds a mailbox under its
name, which writes nothing to the store and ends with its connection. On PostgreSQL and Redis it renews an entry beside
the job table. So idle workers are seen on all three.

Its report stands apart from its name, where readers of 0.5.0 do not look: beside the entry, or in the name of a second
mailbox, which belongs to the queue of notes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import cast

import msgspec

from openmessaging.model.driver.rpc import WORKER, Mailboxes
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.records import NOTES, STATES
from openmessaging.model.jobs.table import JobTable
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.aio.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.packer import process_name
from openmessaging.system.supervisor import supervise
from openmessaging.tasks.catalog import Catalog, ListedJob
from openmessaging.tasks.store.interface import JobFilter, JobQueue
from openmessaging.tasks.store.queues import stem_of
from openmessaging.tasks.worker_report import Reporter, WorkerReport, read_report

_GOODBYE = 1.0
"""Seconds for which a stopping worker waits for a broker that is away."""
_RENEWAL = 30.0
"""Seconds between two renewals of an entry. Some hosts of Redis charge for each command."""
_LISTED_MS = 75_000
"""How long an entry lasts. It outlives one missed renewal."""
_RECENT, _RUNNING = 500, 5000
"""How many of the newest jobs, and of the running ones, are looked at."""


class WorkerInfo(msgspec.Struct):
    """A process that runs jobs."""

    name: str
    """`host:pid`."""
    connected: bool = False
    """False also if the system cannot tell."""
    queues: set[str] = set()
    running: list[ListedJob] = []
    last_job_ms: int | None = None
    reports: dict[JobQueue, WorkerReport | None] = {}
    """The queues to which it is connected, with its report to each. Workers of 0.5.0 give none."""

    @property
    def report(self) -> WorkerReport | None:
        """Any of its reports, for what they have in common."""
        return next(filter(None, self.reports.values()), None)

    @property
    def slots(self) -> int | None:
        """How many jobs it can run at once, or None if it does not say."""
        pools = {report.pool: report.slots for report in self.reports.values() if report}
        return sum(pools.values()) or None

    def jobs_in(self, queue: JobQueue) -> int:
        """Count the jobs of a queue that it runs now."""
        return sum(job.queue == queue.name and job.group == queue.group for job in self.running)

    def used_slots_of(self, queue: JobQueue) -> int:
        """Count its jobs in the slots that a queue uses, which other queues may share."""
        own = self.reports.get(queue)
        if own is None:
            return self.jobs_in(queue)

        sharing = [each for each, report in self.reports.items() if report and report.pool == own.pool]
        return min(sum(map(self.jobs_in, sharing)), own.slots)  # A job that waits for another run has no slot.


@asynccontextmanager
async def present(access_point: AccessPoint, queue: str, group: str, reporter: Reporter) -> AsyncIterator[None]:
    """Be listed as a worker of a queue, if the system and the account's rights allow it."""
    driver = await access_point.get_driver()
    name = access_point.full(queue)

    async with AsyncExitStack() as stack:
        if access_point.is_own:
            mailboxes = mailboxes_of(driver)
            serves = f"{name}.{group}{STATES}", f"{WORKER}{process_name()}"
            with suppress(OMSSecurityException):
                address = await call(mailboxes.open_mailbox, lambda _: None, serves)
                stack.push_async_callback(_leave, partial(call, mailboxes.close_mailbox, address))

                reports = _ReportMailbox(mailboxes, f"{name}.{group}{NOTES}", reporter)
                await reports.renew()
                stack.push_async_callback(_leave, reports.close)
                if not access_point._is_test_kit:  # Its clock would have to stop for each renewal while it is advanced.
                    stack.callback(supervise("worker-report", reports.keep_renewing).cancel)
        elif driver.job_table is not None:
            announce = partial(cast(JobTable, driver.job_table).announce, name, process_name())
            stack.push_async_callback(_leave, partial(announce, 0))
            stack.callback(supervise("worker-presence", partial(_keep_announcing, announce, reporter)).cancel)
        yield


class _ReportMailbox:
    """The mailbox whose group is a worker's name and report. A new report takes a new mailbox."""

    def __init__(self, mailboxes: Mailboxes, queue: str, reporter: Reporter) -> None:
        self._mailboxes = mailboxes
        self._queue = queue
        self._reporter = reporter
        self._report = ""
        self._addresses: list[str] = []

    async def renew(self) -> None:
        """Replace the mailbox if the report has changed."""
        report = self._reporter.report()
        if report == self._report:
            return

        serves = self._queue, f"{WORKER}{process_name()} {report}"
        self._addresses.append(await call(self._mailboxes.open_mailbox, lambda _: None, serves))
        self._report = report
        await self.close(keep=1)

    async def keep_renewing(self) -> None:
        """Renew the report for ever."""
        while True:
            await asyncio.sleep(_RENEWAL)
            with suppress(OMSRuntimeException):  # The worker's own calls report what is wrong.
                await self.renew()

    async def close(self, keep: int = 0) -> None:
        """Close the mailboxes, except for some of the newest."""
        while len(self._addresses) > keep:
            await call(self._mailboxes.close_mailbox, self._addresses.pop(0))


async def _keep_announcing(announce: Callable[[int, str], Awaitable[None]], reporter: Reporter) -> None:
    while True:
        with suppress(OMSRuntimeException):  # The worker's own calls report what is wrong.
            await announce(_LISTED_MS, reporter.report())
        await asyncio.sleep(_RENEWAL)


async def _leave(sign_off: Callable[[], Awaitable[object]]) -> None:
    with suppress(OMSRuntimeException, TimeoutError):  # Then it ends with the connection, or lapses.
        await asyncio.wait_for(sign_off(), _GOODBYE)


async def connected_workers(catalog: Catalog, queues: Sequence[JobQueue]) -> list[tuple[str, JobQueue]] | None:
    """Return the name and the queue of each connected worker of tasks, or None if the system cannot tell."""
    driver = await catalog.access_point.get_driver()
    if catalog.access_point.is_own:
        names = {stem_of(queue) + STATES: queue for queue in queues}
        return [
            (service.group.removeprefix(WORKER), names[service.queue])
            for service in await call(mailboxes_of(driver).services, None)
            if service.queue in names and service.group.startswith(WORKER)
        ]

    if driver.job_table is None:
        return None

    found = []
    for queue in queues:
        with suppress(OMSSecurityException):
            found += [(worker, queue) for worker in await cast(JobTable, driver.job_table).workers(queue.name)]
    return found


async def _reports(catalog: Catalog, queues: Sequence[JobQueue]) -> dict[tuple[str, JobQueue], str]:
    """Return the reports of the connected workers, by their names and queues."""
    driver = await catalog.access_point.get_driver()
    found = {}

    if catalog.access_point.is_own:
        names = {stem_of(queue) + NOTES: queue for queue in queues}
        for service in await call(mailboxes_of(driver).services, None):
            if service.queue in names and service.group.startswith(WORKER):
                worker, _, report = service.group.removeprefix(WORKER).partition(" ")
                found[worker, names[service.queue]] = report
    elif driver.job_table is not None:
        for queue in queues:
            with suppress(OMSSecurityException):
                reports = await cast(JobTable, driver.job_table).worker_reports(queue.name)
                found |= {(worker, queue): report for worker, report in reports.items()}
    return found


async def are_workers_listed(catalog: Catalog) -> bool:
    """Return whether the system knows of a worker of tasks that runs no job."""
    driver = await catalog.access_point.get_driver()
    return catalog.access_point.is_own or driver.job_table is not None


async def has_worker(catalog: Catalog, queue: JobQueue) -> bool | None:
    """Return whether a worker serves a queue, or None if the system cannot tell. Raises OMSSecurityException."""
    if await connected_workers(catalog, [queue]):
        return True

    if not await are_workers_listed(catalog) or not queue.has_tasks:
        return None

    driver = await catalog.access_point.get_driver()
    try:
        group = await driver.describe_group(queue.name, queue.group_name)
    except OMSDestinationException:  # No worker has ever run.
        return False

    # Whoever holds a job may be a worker that does not announce itself, or one that has died.
    return None if group.in_flight else False


async def list_workers(catalog: Catalog) -> list[WorkerInfo]:
    """Return the workers that are connected or have run one of the newest jobs, by name. Raises as `Catalog.page`."""
    found: dict[str, WorkerInfo] = {}

    def worker_of(name: str, queue: str) -> WorkerInfo:
        worker = found.setdefault(name, WorkerInfo(name))
        worker.queues.add(queue)
        return worker

    queues = await catalog.queues()
    reports = await _reports(catalog, queues)
    for name, queue in await connected_workers(catalog, queues) or ():
        worker = worker_of(name, queue.name)
        worker.connected = True
        worker.reports[queue] = read_report(reports.get((name, queue), ""))

    for state, limit in ((JobState.RUNNING, _RUNNING), (None, _RECENT)):
        for job in (await catalog.page(None, JobFilter(state, limit=limit, scan=4 * limit))).jobs:
            if job.worker is not None:
                worker = worker_of(job.worker, job.queue)
                worker.last_job_ms = max(worker.last_job_ms or 0, job.since_ms)
                if state is not None:
                    worker.running.append(job)
    return [found[name] for name in sorted(found)]
