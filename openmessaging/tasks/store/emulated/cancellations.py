"""Reads a group's requests to cancel: by key if their system has an index, and otherwise into a copy in memory."""

from __future__ import annotations

import asyncio

from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import (
    OMSRuntimeException,
)
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.records import CANCELLATIONS
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.positions import READ_MESSAGES, end_of, messages_of
from openmessaging.tasks.store.emulated.keyed import KeyedQueue
from openmessaging.tasks.store.queues import CANCELLATION_AGE

RELOAD_AFTER = 12 * 3600.0
"""Seconds without a read after which a table is read anew, since tombstones last for only a day."""


class Cancellations:
    """The ids of the jobs that are cancelled and that no worker has taken from the queue yet."""

    def __init__(self, driver: Driver, stem: str) -> None:
        self.queue = stem + CANCELLATIONS
        self.ids: dict[str, int] = {}
        """Each with the offset of its request, as of the last `refresh`."""
        self._driver = driver
        self._keyed = KeyedQueue(driver, self.queue)
        self._reader, self._position = Reader(driver, self.queue, 0), 0
        self._read_at: float | None = None
        self._turn = asyncio.Lock()
        self._asked = self._answered = 0

    async def outlast(self, delay: float) -> None:
        """Keep requests until well after a job that is due in `delay` seconds. Raises if the system refuses that."""
        if delay > CANCELLATION_AGE / 2:
            config = (await self._driver.describe_queue(self.queue)).config
            age = config.get("retention_age") or CANCELLATION_AGE
            if not config.get("compact") and age < delay + CANCELLATION_AGE / 2:
                settings = {"retention": "keep", "retention_age": delay + CANCELLATION_AGE}
                await self._driver.update_queue(self.queue, settings)

    async def has(self, job_id: str) -> bool:
        """Whether a job's cancellation is stored. The job is `running` until its worker has read it.

        Raises `ErrorKind.NOT_FOUND`.
        """
        requests = await self._keyed.messages(job_id)
        if requests is not None:
            return bool(requests and requests[-1].data)

        await self.refresh()
        return job_id in self.ids

    async def refresh(self, wait: float = 0.0) -> None:
        """Read all changes that are stored by now, waiting up to `wait` seconds if there is none.

        Raises `ErrorKind.NOT_FOUND`.
        """
        if wait:
            await self._catch_up(wait)
            return
        # Every job asks as it begins. A read answers all that asked before it.
        number = self._asked = self._asked + 1
        async with self._turn:
            if self._answered < number:
                asked = self._asked
                await self._catch_up(0.0)
                self._answered = asked

    async def _catch_up(self, wait: float) -> None:
        before, self._read_at = self._read_at, asyncio.get_running_loop().time()
        if before is not None and self._read_at - before > RELOAD_AFTER:
            self._start_over()
        while await self._read(wait):
            wait = 0.0
            await asyncio.sleep(0)

    def _start_over(self) -> None:
        self._reader, self._position, self.ids = Reader(self._driver, self.queue, 0), 0, {}

    async def _read(self, wait: float) -> bool:
        """Read some changes, and return whether there may be more."""
        reader, first = self._reader, self._reader.first
        try:
            deliveries = await reader.read(self._position, READ_MESSAGES, wait)
        except OMSRuntimeException as failure:
            if not is_stale(failure):
                raise
            deliveries = None
        if reader is not self._reader:  # a concurrent call has started over
            return True
        if deliveries is None or reader.first < first:
            self._start_over()
            return True
        if reader.first > first:
            self.ids = {job_id: offset for job_id, offset in self.ids.items() if offset >= reader.first}
        for message in messages_of(deliveries):
            JOB_STATES.check_message(message.record, self.queue)
            if (offset := message.offset or 0) >= self._position:  # or a concurrent call has been here
                self.ids.pop(message.key or "", None)
                if message.data:
                    self.ids[message.key or ""] = offset
        if deliveries:
            self._position = max(self._position, end_of(deliveries))
        return bool(deliveries)
