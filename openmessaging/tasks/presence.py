"""Lists the workers that run jobs.

Every system shows those that have begun a job. On our own brokers a worker of tasks also holds a mailbox under its
name, which writes nothing to the store and ends with its connection. On PostgreSQL and Redis it renews an entry beside
the job table. So idle workers are seen on all three.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import cast

import msgspec

from openmessaging.model.driver.rpc import WORKER
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.records import STATES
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


@asynccontextmanager
async def present(access_point: AccessPoint, queue: str, group: str) -> AsyncIterator[None]:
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
        elif driver.job_table is not None:
            announce = partial(cast(JobTable, driver.job_table).announce, name, process_name())
            stack.push_async_callback(_leave, partial(announce, 0))
            stack.callback(supervise("worker-presence", partial(_keep_announcing, announce)).cancel)
        yield


async def _keep_announcing(announce: Callable[[int], Awaitable[None]]) -> None:
    while True:
        with suppress(OMSRuntimeException):  # The worker's own calls report what is wrong.
            await announce(_LISTED_MS)
        await asyncio.sleep(_RENEWAL)


async def _leave(sign_off: Callable[[], Awaitable[object]]) -> None:
    with suppress(OMSRuntimeException, TimeoutError):  # Then it ends with the connection, or lapses.
        await asyncio.wait_for(sign_off(), _GOODBYE)


async def connected_workers(catalog: Catalog, queues: Sequence[JobQueue]) -> list[tuple[str, str]] | None:
    """Return the name and the queue of each connected worker of tasks, or None if the system cannot tell."""
    driver = await catalog.access_point.get_driver()
    if catalog.access_point.is_own:
        names = {stem_of(queue) + STATES: queue.name for queue in queues}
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
            found += [(worker, queue.name) for worker in await cast(JobTable, driver.job_table).workers(queue.name)]
    return found


async def has_worker(catalog: Catalog, queue: JobQueue) -> bool | None:
    """Return whether a worker serves a queue, or None if the system cannot tell. Raises OMSSecurityException."""
    if await connected_workers(catalog, [queue]):
        return True

    driver = await catalog.access_point.get_driver()
    are_workers_listed = catalog.access_point.is_own or driver.job_table is not None
    if not are_workers_listed or not queue.has_tasks:
        return None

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

    for name, queue in await connected_workers(catalog, await catalog.queues()) or ():
        worker_of(name, queue).connected = True

    for state, limit in ((JobState.RUNNING, _RUNNING), (None, _RECENT)):
        for job in (await catalog.page(None, JobFilter(state, limit=limit, scan=4 * limit))).jobs:
            if job.worker is not None:
                worker = worker_of(job.worker, job.queue)
                worker.last_job_ms = max(worker.last_job_ms or 0, job.since_ms)
                if state is not None:
                    worker.running.append(job)
    return [found[name] for name in sorted(found)]
