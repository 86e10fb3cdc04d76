"""Administration of namespaces, queues and groups."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.queues import no_group
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Queue
from openmessaging.drivers.redis.reader import Reader
from openmessaging.drivers.redis.source import CLAIM_INTERVAL
from openmessaging.model import dead_letter
from openmessaging.model.destination import DEAD_LETTER_SUFFIX, DEFAULT_NAMESPACE
from openmessaging.model.errors import Code, OMSSecurityException, error
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.spi import GroupInfo, QueueInfo

if TYPE_CHECKING:
    from openmessaging.drivers.redis.jobs.commands import QueueCommands

_COUNT = 5_000
"""The page size for counting entries when the server does not report a group's lag."""


class Admin(Reader):
    """The driver's administrative operations."""

    async def _job_commands(self, key: str) -> QueueCommands | None:
        """Return the job table's part of these operations, if this key of the table exists."""
        raise NotImplementedError

    async def _jobs_of(self, queue: Queue) -> QueueCommands | None:
        return await self._job_commands(queue.keys.of(names.JOB_TABLE))

    async def _count_delayed_jobs(self, queue: Queue) -> tuple[int, int]:
        jobs = await self._job_commands(queue.keys.of("job-timers"))
        return (0, 0) if jobs is None else await jobs.count_delayed(queue)

    async def _reconcile_jobs(self, name: str, *suffixes: str) -> None:
        """Update the job table that depends on a queue, if the queue's name has one of these suffixes."""
        if name.endswith(suffixes) and (jobs := await self._job_commands(names.JOB_QUEUES)):
            await jobs.reconcile_with(name)

    # ---- namespaces ------------------------------------------------------------------------------------------------

    async def create_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_ALREADY_EXISTS` if it exists."""
        if name == DEFAULT_NAMESPACE or (await self.connection.write(("SADD", names.NAMESPACES, name)))[0] == [0]:
            raise error(Code.NAMESPACE_ALREADY_EXISTS, f"namespace {name} already exists", next_step="Use another name")

    async def delete_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND` when missing, `Code.BAD_REQUEST` when it has queues."""
        if await self.list_queues(name) or name == DEFAULT_NAMESPACE:
            raise error(
                Code.BAD_REQUEST,
                f"namespace {name} has queues, or is the default one",
                next_step="Delete its queues first",
            )
        await self.connection.write(("SREM", names.NAMESPACES, name))

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        return await self._catalog.namespaces()

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Raises `Code.DESTINATION_ALREADY_EXISTS` if the queue or a stream of its name exists,
        `Code.NAMESPACE_NOT_FOUND` if its namespace is missing, `Code.BAD_PARAMETER` for an invalid partition count or
        setting.
        """
        await self._catalog.create(name, partitions, config)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change settings, registering a stream that another client created.

        Raises `Code.DESTINATION_NOT_FOUND` or `Code.BAD_PARAMETER`.
        """
        await self._catalog.update(name, config)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its groups. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        queue = await self._catalog.get(name)
        await self._reconcile_jobs(name, STATES, NOTES, CANCELLATIONS)  # or their last entries would be lost

        if jobs := await self._jobs_of(queue):
            await jobs.delete(name)
        else:
            await self._catalog.delete(name)

        await self._reconcile_jobs(name, DEAD_LETTER_SUFFIX)
        self._wake(queue)

    async def purge_queue(self, name: str) -> int:
        """Drop all messages; returns how many. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        queue = await self._catalog.get(name)
        if jobs := await self._jobs_of(queue):
            return await jobs.purge(name)

        counts, _ = await self.connection.write(*[("XTRIM", stream, "MAXLEN", 0) for stream in queue.streams])
        await self._reconcile_jobs(name, DEAD_LETTER_SUFFIX)
        return sum(counts)

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted; streams of other programs are among them.

        Raises `Code.NAMESPACE_NOT_FOUND` when the namespace is missing.
        """
        return await self._catalog.queues(namespace)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        queue = await self._catalog.get(name)
        messages = sum(await self.connection.execute(*[("XLEN", stream) for stream in queue.streams]))
        offsets = [await self._bounds(stream) for stream in queue.streams]
        groups = sorted(map(names.NAMING.group_of, await self._catalog.groups(queue.streams[0])))
        delayed, due = await self._count_delayed_jobs(queue)
        return QueueInfo(name, len(queue.streams), messages + due, offsets, groups, queue.settings, delayed=delayed)

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups that the account may see, or those of one queue. Raises `Code.DESTINATION_NOT_FOUND`."""
        if queue is not None:
            known = await self._catalog.get(queue)
            groups = sorted(await self._catalog.groups(known.streams[0]), key=names.NAMING.group_of)
            return [await self._describe(known, names.NAMING.group_of(native), native) for native in groups]
        found: list[GroupInfo] = []
        for namespace in await self.list_namespaces():
            for name in await self.list_queues(namespace):
                try:
                    found += await self.list_groups(name)
                except OMSSecurityException:
                    continue  # SCAN also shows the keys of other accounts
        return found

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        known, native = await self._group(queue, group)
        return await self._describe(known, group, native)

    async def _describe(self, queue: Queue, group: str, native: str) -> GroupInfo:
        _, lag = await self._count_delayed_jobs(queue)
        pending = waiting = 0
        floors: list[int] = []
        oldest: list[int] = []
        for stream in queue.streams:
            facts = await self._facts(stream, native)
            behind, taken, parked, floor, oldest_ms = await self._progress(stream, native, facts)
            lag, pending, waiting = lag + behind, pending + taken, waiting + parked
            floors.append(floor)
            oldest += [] if oldest_ms is None else [oldest_ms]
        config, paused, rate_limit = await self._catalog.group_state(queue, native)
        return GroupInfo(
            name=group,
            queue=queue.keys.queue,
            lag=lag + pending,
            in_flight=max(pending - waiting, 0),
            retrying=waiting,
            floors=floors,
            dead_letter_queue=dead_letter.queue_of(queue.keys.queue, group),
            oldest_ms=min(oldest, default=None),
            config=config,
            paused=paused,
            rate_limit=rate_limit,
        )

    async def _progress(
        self, stream: str, group: str, facts: dict[bytes, Any]
    ) -> tuple[int, int, int, int, int | None]:
        """Return the numbers of undelivered messages, of pending ones and of those awaiting a retry, the offset below
        which all are settled, and the time of the oldest unsettled one."""
        delivered = facts[b"last-delivered-id"].decode()
        first_left, length, (count, lowest, _, consumers) = await self.connection.execute(
            ("XRANGE", stream, f"({delivered}", "+", "COUNT", 1), ("XLEN", stream), ("XPENDING", stream, group)
        )
        # The server's figure is too high after a trim or a failover.
        behind = facts.get(b"lag") if first_left else 0
        behind = await self._count(stream, delivered) if behind is None else min(behind, length)
        oldest: int | None
        if count:
            floor, oldest = names.offset_of(lowest) or 0, names.time_of(lowest)
        else:
            floor = (names.offset_of(delivered.encode()) or 0) + 1
            oldest = names.time_of(first_left[0][0]) if first_left else None
        parked = sum(int(held) for name, held in consumers or () if name[:4] == b"oms-" and name.endswith(b"-waiting"))
        ready = sum(int(held) for name, held in consumers or () if name.startswith(names.READY.encode()))
        due = min(behind + ready, length)  # Trimmed entries stay pending until their turn.
        return due, count - ready, parked, floor, oldest

    async def _count(self, stream: str, after: str) -> int:
        total = 0
        while True:
            entries = await self._ask("XRANGE", stream, f"({after}", "+", "COUNT", _COUNT)
            total += len(entries)
            if len(entries) < _COUNT:
                return total
            after = entries[-1][0].decode()

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for an invalid position."""
        known, native = await self._group(queue, group)
        async with self._moving(known, native):
            for partition, stream in enumerate(known.streams):
                place = to if isinstance(to, str) else to[partition]
                if place is not None:
                    start = names.start_of(place) if isinstance(place, str) else names.entry_before(place)
                    await self._catalog.seek(known, stream, native, start)

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause or resume a group. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        known, native = await self._group(queue, group)
        await self._throttle(known, names.throttle(native)[0], "1" if paused else None)
        return await self._describe(known, group, native)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Set or remove a group's rate limit. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        known, native = await self._group(queue, group)
        await self._throttle(known, names.throttle(native)[1], None if rate_limit is None else repr(rate_limit))
        return await self._describe(known, group, native)

    async def _throttle(self, queue: Queue, field: str, value: str | None) -> None:
        if value is None:
            await self.connection.write(("HDEL", queue.keys.groups, field))
        elif (await self.connection.write(("HSET", queue.keys.groups, field, value)))[0] == [1]:
            await asyncio.sleep(2 * CLAIM_INTERVAL)  # wait until the consumers have seen the new field

        if jobs := await self._jobs_of(queue):
            await jobs.wake_workers(queue.keys.queue)

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        known, native = await self._group(queue, group)
        async with self._moving(known, native):
            await self._catalog.delete_group(known, native)

    async def is_settled(self, queue: str, group: str, offset: int) -> bool:
        """Whether a group has acknowledged a message of the first partition. Raises `Code.DESTINATION_NOT_FOUND`."""
        known, native = await self._group(queue, group)
        stream, entry = known.streams[0], names.entry_at(offset)
        delivered = names.known_offset((await self._facts(stream, native))[b"last-delivered-id"])
        return offset <= delivered and not await self._ask("XPENDING", stream, native, entry, entry, 1)

    @asynccontextmanager
    async def _moving(self, queue: Queue, group: str) -> AsyncIterator[None]:
        """Keep a queue's jobs in line with a group while that is moved or deleted."""
        jobs = await self._jobs_of(queue)
        if jobs:
            await jobs.before_move(queue.keys.queue, group)

        yield

        self._wake(queue)
        if jobs:
            await jobs.group_moved(queue.keys.queue)

    def _wake(self, queue: Queue) -> None:
        if (watcher := self._watchers.get(queue.keys.prefix)) is not None:
            watcher.wake(queue.streams[0])

    async def _group(self, name: str, group: str) -> tuple[Queue, str]:
        """A group's queue, and its name in Redis. Raises `Code.DESTINATION_NOT_FOUND`."""
        queue = await self._catalog.get(name)
        native = await self._catalog.group_name(queue, group)
        await self._facts(queue.streams[0], native)
        return queue, native

    async def _facts(self, stream: str, group: str) -> dict[bytes, Any]:
        """A group's XINFO. Raises `Code.DESTINATION_NOT_FOUND`."""
        facts = (await self._catalog.groups(stream)).get(group)
        if facts is None:
            raise no_group(stream, group)
        return facts
