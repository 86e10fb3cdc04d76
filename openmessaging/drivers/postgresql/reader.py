"""Reading by offset, time or key, without a group."""

from __future__ import annotations

from contextlib import closing
from functools import cached_property

import asyncpg

from openmessaging.drivers.mapping import stored_deliveries
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.polling import Poller
from openmessaging.drivers.postgresql.codec import to_record
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.keys import PostgresKeyIndex
from openmessaging.drivers.queues import END, no_queue
from openmessaging.model.destination import full_name
from openmessaging.model.driver.replay import Delivery, Page, stale_offset
from openmessaging.model.jobs.keys import KeyPage
from openmessaging.model.jobs.operations import NotePage

_MAX_READ = 10_000
_FIND_TIME = """
    SELECT {schema}.find_offset(p, $3) FROM {schema}.queues JOIN {schema}.partitions p ON queue_id = id
    WHERE name = $1 AND partition = $2
"""


class Reader:
    """The driver's methods for BROWSE, and its `KeyedReads`."""

    _pool: Pool
    _poller: Poller

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset. At the end, wait up to `wait` seconds. Raises `Code.DESTINATION_NOT_FOUND`."""
        return (await self.read_page(destination, partition, offset, max_messages, wait)).deliveries

    async def read_page(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0, history: str = ""
    ) -> Page:
        """Read as `read`.

        Raises `Code.BAD_PARAMETER` if the queue was created again, or the database restored, since `history`.
        """
        destination = full_name(destination)
        if wait <= 0 or not max_messages:
            return (await self._page(destination, partition, offset, max_messages, history))[0]
        page = None

        async def look() -> list[Delivery]:
            nonlocal page
            page, end = await self._page(destination, partition, offset, max_messages, history)
            watch.subject = destination, None, partition, end
            return page.deliveries

        with closing(self._poller.watch(destination, (destination, None, 0, 0))) as watch:
            await watch.until(look, wait)
        assert page is not None  # a new watch looks at once
        return page

    async def _page(self, queue: str, partition: int, offset: int, limit: int, history: str) -> tuple[Page, int]:
        """A page and the partition's end. A history has the queue's id, an offset, and the latest time before that."""
        uid, *numbers = history.split("/")
        passed, last_ms = map(int, numbers) if len(numbers) == 2 and all(map(str.isdecimal, numbers)) else (0, 0)
        rows = await self._rows(queue, partition, offset, limit, passed, uid)
        state = rows[0]
        if passed > state["end_offset"] or (state["before_ms"] or 0) > last_ms:
            raise stale_offset(queue, partition, "the database was restored, or has lost messages in a failover")
        deliveries = []
        if state["message_offset"] is not None:
            offsets, times = [row["message_offset"] for row in rows], [row["stored_ms"] for row in rows]
            deliveries = stored_deliveries(queue, partition, list(map(to_record, rows)), offsets, times)
            offset = offsets[-1] + 1
        history = f"{state['uid']}/{max(min(offset, state['end_offset']), 0)}/{state['last_ms']}"
        return Page(deliveries, history, state["first_offset"], state["partitions"]), state["end_offset"]

    async def _rows(
        self, queue: str, partition: int, offset: int = 0, limit: int = 0, before: int = 0, uid: str = ""
    ) -> list[asyncpg.Record]:
        arguments = queue, partition, min(offset, END), min(limit, _MAX_READ), min(before, END)
        rows = await self._pool.call("read", *arguments, True)
        if rows and rows[0]["uid"] is None:
            rows = await self._pool.call("read", *arguments, False)
        if not rows:
            raise no_queue(queue)
        if uid and uid != rows[0]["uid"]:
            raise stale_offset(queue, partition, "the queue was created again")
        check_partition(queue, partition, rows[0]["partitions"])
        return rows

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """Return the message before an offset, if any. Raises `Code.DESTINATION_NOT_FOUND`."""
        while (before := (await self._rows(destination, partition, before=offset))[0]["before_offset"]) is not None:
            found = await self.read(destination, partition, before, 1)
            if found and found[0].base_offset == before:  # or it was deleted meanwhile
                return found[0]
        return None

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """Return the first offset stored at or after a time, by the server's clock.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        await self._rows(destination, partition)
        for (offset,) in await self._pool.query(_FIND_TIME, destination, partition, min(timestamp_ms, END)):
            return int(offset)
        raise no_queue(destination)

    @cached_property
    def _key_index(self) -> PostgresKeyIndex:
        return PostgresKeyIndex(self._pool)

    async def read_key(self, queue: str, partition: int, key: str, start: int = 0) -> KeyPage:
        """See `KeyedReads.read_key`."""
        return await self._key_index.read_key(queue, partition, key, start)

    async def list_keys(self, queue: str, partition: int, subject: str, after: int = -1) -> NotePage:
        """See `KeyedReads.list_keys`."""
        return await self._key_index.list_keys(queue, partition, subject, after)
