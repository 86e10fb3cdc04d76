"""An index by job id of a queue's messages, held in memory and brought up to date before each use."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from itertools import takewhile
from typing import Protocol

from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.admin.replay import between
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.positions import messages_of


class Stored(Protocol):
    """An entry of an index, with the place and time of the newest message that has changed it."""

    @property
    def offset(self) -> int:
        """The message's offset."""

    @property
    def stored_ms(self) -> int:
        """When it was stored."""


class _Partition[E: Stored]:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.entries: dict[str, E] = {}
        self.position: int | None = None
        """The next offset to read; None before the first read."""
        self.start = 0


class Index[E: Stored]:
    """The entries of one queue. A partition is read when it is first asked for, and from then on only what is new.

    `take` adds a message to the entries. It adds an entry that changes again, so that the oldest stay in front.
    """

    def __init__(self, driver: Driver, queue: str, take: Callable[[dict[str, E], Message], None]) -> None:
        self.queue = queue
        self._driver = driver
        self._take = take
        self._partitions: dict[int, _Partition[E]] = {}
        self._locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def entries(self, partition: int, start: int, end: int, since_ms: int = 0) -> dict[str, E]:
        """The entries of a partition up to at least `end`, without those before `start` or stored before a time."""
        async with self._locks[partition]:
            part = self._partitions.get(partition)
            if part is None or await self._was_replaced(part, end):
                part = self._partitions[partition] = _Partition(Reader(self._driver, self.queue, partition))
            if part.position is None:
                late = since_ms > 0 and start < end
                part.position = await self._driver.find_time(self.queue, partition, since_ms) if late else start
                await part.reader.check(part.position)
            entries, part.start = part.entries, max(start, part.start)
            async for messages in between(part.reader, max(part.position, start), end):
                for message in messages:
                    self._take(entries, message)
                    part.position = (message.offset or 0) + 1
            old = takewhile(lambda pair: pair[1].offset < start or pair[1].stored_ms < since_ms, entries.items())
            for job_id, _ in list(old):
                del entries[job_id]
            return entries

    async def message(self, partition: int, offset: int, job_id: str) -> Message | None:
        """The message of a job's entry; None if it is gone."""
        read = messages_of(await self._driver.read(self.queue, partition, offset, 1))
        found = next((each for each in read if each.offset == offset), None)
        if found is not None and job_id not in (found.key, job_id_of(found)):  # the queue was replaced unnoticed
            self.forget(partition)
            return None
        return found

    def known(self, job_id: str) -> list[tuple[int, E]]:
        """The partitions and entries of a job, as far as they have been read."""
        return [(number, part.entries[job_id]) for number, part in self._partitions.items() if job_id in part.entries]

    def start(self, partition: int) -> int:
        """The offset before which a partition's entries were dropped."""
        return self._partitions[partition].start if partition in self._partitions else 0

    def forget(self, partition: int) -> None:
        """Have a partition read again."""
        self._partitions.pop(partition, None)

    async def _was_replaced(self, part: _Partition[E], end: int) -> bool:
        """Whether the queue was made again or restored since a partition was read."""
        position, number, first = part.position or 0, part.reader.partition, part.reader.first
        try:
            await part.reader.check(position)
        except OMSRuntimeException as failure:
            if not is_stale(failure):
                raise
            return True
        if part.reader.is_checked or position <= end:
            return part.reader.first < first
        offsets = (await self._driver.describe_queue(self.queue)).offsets  # usually another lookup has read further
        return number >= len(offsets) or offsets[number][1] < position
