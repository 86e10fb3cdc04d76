"""`KeyedQueue`: reads a queue of records, notes or cancellations by key, where its system has an index for that."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.keys import KeyedReads
from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Driver, QueueInfo
from openmessaging.runtime.positions import end_of, messages_of
from openmessaging.tasks.store.queues import outline

_DESCRIBE_AGAIN = 5.0
"""Seconds for which a queue's settings and its number of partitions are remembered."""
_ASK_AGAIN = 60.0
"""Seconds after which a system that had no index is asked again, since it may have been upgraded."""


class KeyedQueue:
    """One of a group's three queues. Only a system at a state URL can have an index of it.

    A read returns None if there is no index, and raises `ErrorKind.NOT_FOUND` if the queue is missing.
    """

    def __init__(self, driver: Driver, name: str) -> None:
        self.is_indexed = False
        """Whether the index has answered the last read."""
        self._name = name
        self._driver = driver
        self._reads: KeyedReads | None = getattr(driver, "keyed_reads", None)
        self._refused_until = 0.0
        self._info: QueueInfo | None = None
        self._described_until = 0.0
        self._describing = asyncio.Lock()

    async def describe(self) -> QueueInfo:
        """Return the queue as it was up to a few seconds ago. Its offsets are therefore of no use."""
        async with self._describing:
            if self._info is None or time.monotonic() > self._described_until:
                self._info = await outline(self._driver, self._name)
                self._described_until = time.monotonic() + _DESCRIBE_AGAIN
            return self._info

    async def messages(self, key: str, start: int = 0, *, placed_by: str | None = None) -> list[Message] | None:
        """Return a key's messages from an offset on. `placed_by` chooses their partition, if the key does not."""
        found: list[Message] = []
        if self._reads is None:
            return None

        while True:
            page = await self._ask(self._reads.read_key, key if placed_by is None else placed_by, key, start)
            if page is None:
                return None

            for message in messages_of(page.deliveries):
                JOB_STATES.check_message(message.record, self._name)
                found.append(message)

            if not page.more:
                return found
            if page.deliveries:
                start = end_of(page.deliveries)

    async def keys(self, subject: str, after: int) -> NotePage | None:
        """List a page of a subject's keys, as `KeyedReads.list_keys` does."""
        if self._reads is None:
            return None
        return await self._ask(self._reads.list_keys, subject, subject, after)

    async def _ask[T](
        self, read: Callable[[str, int, str, int], Awaitable[T]], placed_by: str, key: str, offset: int
    ) -> T | None:
        if time.monotonic() < self._refused_until:
            return None

        info = await self.describe()
        try:
            page = await read(self._name, partition_of_key(placed_by, info.partitions), key, offset)
        except OMSDestinationException:
            self._info = None
            raise
        except OMSRuntimeException as failure:
            is_older_server = failure.field == "operation"
            if not is_older_server and not isinstance(failure, OMSUnsupportException):
                raise

            self.is_indexed = False
            self._refused_until = time.monotonic() + _ASK_AGAIN
            return None

        self.is_indexed = True
        return page
