"""Lists the workers that run jobs.

Every system shows those that have begun a job. On our own brokers a worker of tasks also holds a mailbox under its
name, which writes nothing to the store and ends with its connection. So idle workers are seen there too.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec

from openmessaging.model.driver.rpc import WORKER
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.records import STATES
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.aio.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.packer import process_name
from openmessaging.tasks.catalog import Catalog, ListedJob
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.tasks.store.queues import stem_of

_GOODBYE = 1.0
"""Seconds for which a stopping worker waits for a broker that is away."""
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
    mailboxes, address = mailboxes_of(await access_point.get_driver()), None
    if access_point.is_own:
        serves = f"{access_point.full(queue)}.{group}{STATES}", f"{WORKER}{process_name()}"
        with suppress(OMSSecurityException):
            address = await call(mailboxes.open_mailbox, lambda _: None, serves)
    try:
        yield
    finally:
        if address is not None:
            with suppress(OMSRuntimeException, TimeoutError):  # then it ends with the connection
                await asyncio.wait_for(call(mailboxes.close_mailbox, address), _GOODBYE)


async def list_workers(catalog: Catalog) -> list[WorkerInfo]:
    """The workers that are connected or have run one of the newest jobs, by name. Raises as `Catalog.page`."""
    access_point = catalog.access_point
    driver = await access_point.get_driver()
    found: dict[str, WorkerInfo] = {}

    def worker_of(name: str, queue: str) -> WorkerInfo:
        worker = found.setdefault(name, WorkerInfo(name))
        worker.queues.add(queue)
        return worker

    queues = {stem_of(queue) + STATES: queue.name for queue in await catalog.queues()}
    for service in await call(mailboxes_of(driver).services, None) if access_point.is_own else ():
        if service.queue in queues and service.group.startswith(WORKER):
            worker_of(service.group.removeprefix(WORKER), queues[service.queue]).connected = True
    for state, limit in ((JobState.RUNNING, _RUNNING), (None, _RECENT)):
        for job in (await catalog.page(None, JobFilter(state, limit=limit, scan=4 * limit))).jobs:
            if job.worker is not None:
                worker = worker_of(job.worker, job.queue)
                worker.last_job_ms = max(worker.last_job_ms or 0, job.since_ms)
                if state is not None:
                    worker.running.append(job)
    return [found[name] for name in sorted(found)]
