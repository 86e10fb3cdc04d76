"""The end of an upgrade from 0.4.0 on PostgreSQL and Redis, which copy all jobs for that release until then."""

from __future__ import annotations

from collections.abc import Container
from typing import cast

from openmessaging.drivers.emulation.side_queues import described
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.jobs.table import JobTable
from openmessaging.model.spi import Driver
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.native.ownership import needs_emulation
from openmessaging.tasks.store.queues import stem_of

FINISH = "oms upgrade --finish"


async def old_state_queues(driver: Driver, only: str | None = None) -> list[str]:
    """Return the state queues that only 0.4.0 reads, for all queues of tasks or for one.

    Those of a listener, of a second group, and of a queue that is not imported yet are the only copy, and are left out.
    """
    owners = await cast(JobTable, driver.job_table).owners()

    found = []
    for queue, owner in owners.items():
        if owner is None or only not in (None, queue):
            continue

        if await described(driver, queue) and await needs_emulation(driver, queue):
            continue

        names = [stem_of(JobQueue(queue, owner)) + suffix for suffix in (STATES, NOTES, CANCELLATIONS)]
        found += [name for name in names if await described(driver, name)]
    return found


async def kept_state_queues(driver: Driver, old: Container[str]) -> list[str]:
    """Return the state queues of tasks that are not among the `old` ones, since they are the only copy."""
    names = [name for namespace in await driver.list_namespaces() for name in await driver.list_queues(namespace)]

    stems_of_tasks = [name.removesuffix(NOTES) for name in names if name.endswith(NOTES)]  # A listener has no notes.
    of_tasks = {stem + suffix for stem in stems_of_tasks for suffix in (STATES, NOTES, CANCELLATIONS)}
    return [name for name in names if name in of_tasks and name not in old]


async def finish_upgrade(driver: Driver, state_queues: list[str]) -> None:
    """Keep older releases out, and then delete the state queues that they read. This is safe to repeat."""
    await cast(JobTable, driver.job_table).end_old_formats()

    for name in state_queues:
        await driver.delete_queue(name)
