"""The driver's operations that need no group: partition lookup, trimming, and reading by offset."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from openmessaging.drivers.emulation.scheduling import SchedulingDriver
from openmessaging.drivers.mapping import consecutive, packed
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.queues import no_queue
from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.catalog import MAX_AGE, Catalog, Queue
from openmessaging.drivers.redis.codec import from_entries
from openmessaging.drivers.redis.connection import Connection, checked, script
from openmessaging.drivers.redis.failures import is_missing
from openmessaging.drivers.redis.idle import IdleWatcher
from openmessaging.drivers.redis.node import ConnectionLost, as_dict
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Delivery
from openmessaging.system.supervisor import detach

logger = logging.getLogger("openmessaging.driver")

TRIM_INTERVAL = 1.0
"""Seconds between trims of an active stream."""
_POLL_INTERVAL = 0.2
"""The polling interval at the end of a stream, in seconds."""
_TOMBSTONES_AT_ONCE = 1_000
"""How many tombstones one call deletes. That blocks the server for a few ms."""


class Reader(SchedulingDriver):
    """The driver's base. `connection` is its connection for everything but sending and receiving."""

    def __init__(self, catalog: Catalog) -> None:
        super().__init__()
        self._catalog = catalog
        self.connection = catalog.connection
        self._tail_connection = Connection(catalog.connection.topology)
        """Is opened by the first call of `tail`."""
        self._trim_timers: dict[str, asyncio.TimerHandle] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._tail_epochs: dict[str, bytes | None] = {}
        self._grown: dict[str, asyncio.Event] = {}
        """Per stream, an event that wakes waiting readers when this client writes to it."""
        self._watchers: dict[str, IdleWatcher] = defaultdict(
            lambda: IdleWatcher(Connection(catalog.connection.topology))
        )
        """By `Keys.prefix`."""

    async def _ask(self, *command: str | bytes | int | float) -> Any:
        return (await self.connection.execute(command))[0]

    async def partition_count(self, destination: str) -> int:
        """Number of partitions of a queue; a stream that another program made has one.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        return len((await self._catalog.provide(destination, MAX_AGE)).streams)

    # ---- trimming --------------------------------------------------------------------------------------------------

    def _stored(self, queue: Queue, partition: int) -> None:
        """Wake the readers of a partition and schedule its trim, after a send or an ack."""
        stream = queue.streams[partition]
        if stream in self._grown:
            self._grown.pop(stream).set()
        if stream not in self._trim_timers and self._catalog.scripted:
            self._trim_timers[stream] = self._loop.call_later(TRIM_INTERVAL, self._trim_later, queue, stream)

    def _trim_later(self, queue: Queue, stream: str) -> None:
        del self._trim_timers[stream]
        task = detach("redis-trim", self._trim(queue, stream))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _trim(self, queue: Queue, stream: str) -> None:
        keys = queue.keys
        try:
            await self.connection.execute(script(scripts.TRIM, [stream, keys.config, keys.groups], keys.queue))
        except OMSRuntimeException as failure:
            text = "the consumed messages of %s could not be deleted, which is tried again after its next message: %s"
            logger.warning(text, keys.queue, failure)

    async def apply_retention(self, name: str) -> None:
        """Delete a queue's expired entries and tombstones, which otherwise stay until its next message.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        if not self._catalog.scripted:
            return

        queue = await self._catalog.get(name)
        for stream in queue.streams:
            if queue.options.compact:
                await self._drop_tombstones(queue, stream)
            await self._trim(queue, stream)

    async def _drop_tombstones(self, queue: Queue, stream: str) -> None:
        keys = [stream, queue.keys.of("newest"), queue.keys.tombstones(stream)]
        age_ms = int(queue.options.tombstone_age * 1000)
        command = script(scripts.DROP_TOMBSTONES, keys, age_ms, _TOMBSTONES_AT_ONCE)

        while True:
            (dropped,) = await self.connection.execute(command)
            if dropped < _TOMBSTONES_AT_ONCE:
                return

    async def trim_before(self, queue: str, offset: int) -> None:
        """Delete the messages of a queue's first partition that lie before an offset.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        _, stream = await self._stream(queue, 0)
        await self._ask("XTRIM", stream, "MINID", names.entry_at(offset))

    async def _stop_trimming(self) -> None:
        """Cancel pending trims."""
        for timer in self._trim_timers.values():
            timer.cancel()
        self._trim_timers.clear()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # ---- reading ---------------------------------------------------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset; returns one delivery per run of consecutive offsets.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        queue, stream = await self._stream(destination, partition)
        deadline = self._loop.time() + wait
        while True:
            grown = self._grown.setdefault(stream, asyncio.Event())
            entries = await self._ask("XRANGE", stream, names.entry_at(max(offset, 0)), "+", "COUNT", max_messages)
            left = deadline - self._loop.time()
            if entries or left <= 0:
                return deliveries_of(queue, partition, entries or ())
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left, _POLL_INTERVAL)):
                    await grown.wait()

    async def tail(self, queue: str, offset: int, max_messages: int, wait: float) -> list[Delivery]:
        """Read a queue's first partition with one blocking command, for one caller at a time.

        Raises `Code.FORBIDDEN`, `Code.SERVICE_NOT_AVAILABLE`, and `Code.DESTINATION_NOT_FOUND` once after the server
        has lost its data.
        """
        found = await self._catalog.get(queue, math.inf)

        # XREAD waits on a missing stream, and the ids of a new one follow those of the lost one.
        epoch = self._tail_epochs.get(queue) or found.epoch
        self._tail_epochs[queue] = epoch
        if epoch is not None and epoch != await self._catalog.epoch(found.keys):
            del self._tail_epochs[queue]
            raise no_queue(queue)

        after = names.entry_before(offset)
        command = ("XREAD", "COUNT", max_messages, "BLOCK", math.ceil(wait * 1000), "STREAMS", found.streams[0], after)
        try:
            replies = await self._tail_connection.ask(command, wait=wait)
        except ConnectionLost as lost:
            raise error(Code.SERVICE_NOT_AVAILABLE, f"Redis is unavailable: {lost}", next_step=lost.next_step) from lost

        (streams,) = checked([command], replies)
        if not streams:
            return []
        return deliveries_of(found, 0, streams[0][1])

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset. Raises `Code.DESTINATION_NOT_FOUND`."""
        queue, stream = await self._stream(destination, partition)
        entries = await self._ask("XREVRANGE", stream, names.entry_before(offset), "-", "COUNT", 1)
        return deliveries_of(queue, partition, entries)[0] if entries else None

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time, by the server's clock, exactly.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        _, stream = await self._stream(destination, partition)
        entries = await self._ask("XRANGE", stream, max(timestamp_ms, 0), "+", "COUNT", 1)
        return names.known_offset(entries[0][0]) if entries else (await self._bounds(stream))[1]

    async def fingerprint(self, queue: str) -> object:
        """A value that changes when a queue of one partition gets a message or is deleted, for a single command."""
        commands = [("XREVRANGE", keys.native, "+", "-", "COUNT", 1) for keys in self._catalog.spellings(queue)]
        return repr(await self.connection.replies(*commands))

    async def _stream(self, name: str, partition: int) -> tuple[Queue, str]:
        queue = await self._catalog.get(name, MAX_AGE)
        check_partition(name, partition, len(queue.streams))
        return queue, queue.streams[partition]

    async def _bounds(self, stream: str) -> tuple[int, int]:
        """First and next offset of a stream."""
        command = ("XINFO", "STREAM", stream)
        (found,) = await self.connection.replies(command)
        facts = {} if is_missing(found) else as_dict(checked([command], [found])[0])
        if facts.get(b"last-generated-id", b"0-0") == b"0-0":
            return 0, 0
        following = names.known_offset(facts[b"last-generated-id"]) + 1
        first = facts[b"first-entry"]
        return (names.known_offset(first[0]) if first else following), following


def deliveries_of(queue: Queue, partition: int, entries: Sequence[Any]) -> list[Delivery]:
    """Entries as deliveries: one for each run whose offsets follow one another."""
    found: list[Delivery] = []
    offsets = [names.known_offset(entry) for entry, _ in entries]
    for run in consecutive(offsets):
        records = from_entries(entries[run], queue.options.fields)
        stored = names.time_of(entries[run.start][0])
        place = {"partition": partition, "base_offset": offsets[run.start], "store_ms": stored}
        found.append(packed(queue.keys.queue, records, stored, **place))
    return found
