"""An index by job id of a queue's messages, held in memory and brought up to date before each use."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from itertools import takewhile

from openmessaging.app.jobs.state import Entry
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.admin.replay import between
from openmessaging.runtime.positions import messages_of

Take = Callable[[dict[str, Entry], Message], None]
"""A function that adds a message to an index. An entry that changes is added again, so the oldest stay in front."""


class _Partition:
    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.position: int | None = None
        """The next offset to read; None before the first read."""
        self.lock = asyncio.Lock()


class Index:
    """The entries of one queue. A partition is read when it is first asked for, and from then on only what is new."""

    def __init__(self, driver: Driver, queue: str, take: Take) -> None:
        self.queue = queue
        self._driver = driver
        self._take = take
        self._partitions: defaultdict[int, _Partition] = defaultdict(_Partition)

    async def entries(self, partition: int, start: int, end: int, since_ms: int = 0) -> dict[str, Entry]:
        """The entries of a partition up to at least `end`, without those before `start` or stored before a time."""
        part = self._partitions[partition]
        async with part.lock:
            if part.position is not None and part.position > end and await self._was_replaced(partition, part.position):
                part.entries, part.position = {}, None
            if part.position is None:
                late = since_ms > 0 and start < end
                part.position = await self._driver.find_time(self.queue, partition, since_ms) if late else start
            entries = part.entries
            async for messages in between(self._driver, self.queue, partition, max(part.position, start), end):
                for message in messages:
                    self._take(entries, message)
                    part.position = (message.offset or 0) + 1
            old = takewhile(lambda pair: pair[1].offset < start or pair[1].stored_ms < since_ms, entries.items())
            for job_id, _ in list(old):
                del entries[job_id]
            return entries

    async def message(self, partition: int, entry: Entry) -> Message | None:
        """The message of an entry; None if retention has removed it."""
        found = messages_of(await self._driver.read(self.queue, partition, entry.offset, 1))
        return next((each for each in found if each.offset == entry.offset), None)

    async def _was_replaced(self, partition: int, position: int) -> bool:
        """Whether the queue was deleted and created again. Usually another lookup has only read further meanwhile."""
        offsets = (await self._driver.describe_queue(self.queue)).offsets
        return partition >= len(offsets) or offsets[partition][1] < position
