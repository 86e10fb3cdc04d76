"""Finishes an upgrade from 0.4.0 on PostgreSQL and Redis.

0.4.0 keeps the state of jobs in three state queues for each queue of tasks. Later releases use a job table, and copy
every change to those queues until the upgrade is finished.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import cast

from openmessaging.drivers.emulation.side_queues import described
from openmessaging.model.errors import unless_missing
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.jobs.table import JobTable
from openmessaging.model.spi import Driver
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.native.ownership import needs_emulation
from openmessaging.tasks.store.queues import stem_of

FINISH = "oms upgrade --finish"
_SUFFIXES = (STATES, NOTES, CANCELLATIONS)


async def old_state_queues(driver: Driver, only: str | None = None) -> list[str]:
    """Return the existing state queues that only 0.4.0 reads, for all queues of tasks or for the one named `only`."""
    return [name for name in await _replaced_by_table(driver, only) if await described(driver, name)]


async def kept_state_queues(driver: Driver, old: Container[str]) -> list[str]:
    """Return the state queues of tasks that are not among the `old` ones. They hold the only copy of their jobs."""
    names = [name for namespace in await driver.list_namespaces() for name in await driver.list_queues(namespace)]

    # A listener has state queues too, but none for notes.
    stems_of_tasks = [name.removesuffix(NOTES) for name in names if name.endswith(NOTES)]
    of_tasks = {stem + suffix for stem in stems_of_tasks for suffix in _SUFFIXES}
    return [name for name in names if name in of_tasks and name not in old]


async def finish_upgrade(driver: Driver, old_queues: list[str], report: Callable[[str], None]) -> None:
    """Keep 0.4.0 out, and delete the state queues that only it reads. This is safe to repeat.

    `report` is called with a line of text for each step.
    """
    table = cast(JobTable, driver.job_table)
    replaced = await _replaced_by_table(driver)

    # This comes first, because 0.4.0 would take a queue that is partly deleted for a complete one.
    await table.end_old_formats(replaced)

    for name in old_queues:
        report(f"deleting {name}")
        with unless_missing():  # The server may have completed the request of an earlier run that was killed.
            while left := await table.shrink_state_queue(name):
                report(f"  {left:,} messages left")
            await driver.delete_queue(name)

    await table.end_old_formats(replaced)  # Redis can block a queue's name only once the queue is gone.


async def _replaced_by_table(driver: Driver, only: str | None = None) -> list[str]:
    """Return the names of the state queues whose jobs are in the job table, whether these queues exist or not.

    This leaves out those of a listener, of a second group, and of a queue whose jobs are not imported yet.
    """
    owners = await cast(JobTable, driver.job_table).owners()

    names = []
    for queue, owner in owners.items():
        if owner is None or only not in (None, queue):
            continue

        if await described(driver, queue) and await needs_emulation(driver, queue):
            continue

        stem = stem_of(JobQueue(queue, owner))
        names += [stem + suffix for suffix in _SUFFIXES]
    return names
