"""Decides whether the jobs of a queue and group are kept in the job table, and imports those of 0.4.0 into it."""

from __future__ import annotations

import asyncio
import logging

from openmessaging.model.jobs.table import Adoption, JobTable
from openmessaging.model.spi import Capability, Driver
from openmessaging.tasks.store.interface import JobQueue

logger = logging.getLogger("openmessaging.app")

_ASK_AGAIN = 30.0
"""Seconds after which the owner of a queue is looked up again. It changes when an app is given another group."""
_REPORT_EVERY = 5.0
"""Seconds between two log lines of a long import."""


async def needs_emulation(driver: Driver, queue: str) -> bool:
    """Return whether a queue has a filter or an `expired_queue`. Its workers then use the state queues themselves."""
    if not driver.emulated & {Capability.FILTER, Capability.EXPIRY}:
        return False

    settings = (await driver.describe_queue(queue)).config
    return bool(settings.get("filter") or settings.get("expired_queue"))


class Ownership:
    """Knows which groups own the rows of which queues."""

    def __init__(self, table: JobTable) -> None:
        self._table = table
        self._now = asyncio.get_running_loop().time
        self._known: dict[JobQueue, tuple[bool, float]] = {}
        """For each queue, whether its group owns the rows, and until when that is believed."""
        self._asking = asyncio.Lock()

    async def has_rows(self, queue: JobQueue) -> bool:
        """Return whether a queue's jobs are in the table. An app's queue is adopted if it has no owner yet."""
        if not queue.has_tasks:
            return False

        if not self._is_known(queue):
            async with self._asking:
                if not self._is_known(queue):
                    await self._ask(queue)

        is_owner, _ = self._known[queue]
        return is_owner

    def had_rows(self, queue: JobQueue) -> bool:
        """Return whether a queue's jobs were in the table when that was last looked up, however long ago."""
        is_owner, _ = self._known.get(queue, (False, 0.0))
        return is_owner

    def _is_known(self, queue: JobQueue) -> bool:
        return queue in self._known and self._now() < self._known[queue][1]

    async def _ask(self, queue: JobQueue) -> None:
        if queue.retention:
            await self.adopt(queue, is_worker=False)
            return

        # Without the app, as on the command line, nothing is adopted.
        owners = await self._table.owners()
        self._remember(queue, is_owner=queue.name in owners and queue.group in (None, owners[queue.name]))

    async def owned_queues(self) -> list[JobQueue]:
        """Return the queues that have rows, each with its owner."""
        queues = [JobQueue(name, group) for name, group in (await self._table.owners()).items()]
        for queue in queues:
            self._remember(queue, is_owner=True)
        return queues

    async def adopt(self, queue: JobQueue, *, is_worker: bool) -> bool:
        """Make a queue's group the owner of its rows if it can be, and return whether it is."""
        began = self._now()
        report_at = began + _REPORT_EVERY
        while True:
            adoption = await self._table.adopt(queue.name, queue.group_name, is_worker=is_worker)
            if adoption is not Adoption.IMPORTING:
                break

            if self._now() >= report_at:
                report_at += _REPORT_EVERY
                logger.info("the earlier jobs of %s are being indexed, for %.0f s now", queue.name, self._now() - began)

        is_owner = adoption is Adoption.DONE
        self._remember(queue, is_owner=is_owner)
        return is_owner

    def _remember(self, queue: JobQueue, *, is_owner: bool) -> None:
        self._known[queue] = is_owner, self._now() + _ASK_AGAIN
