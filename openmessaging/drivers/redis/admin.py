"""Namespaces, queues and groups."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import Any

import msgspec

from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.reader import Reader, as_dict, checked_config, no_queue, start_of
from openmessaging.drivers.redis.source import CLAIM_INTERVAL
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import error
from openmessaging.model.spi import GroupConfig, GroupInfo, QueueInfo

_SCANNED = 5_000
"""The COUNT of one SCAN."""
_COUNT = 5_000
"""The page size for counting entries when the server does not report a group's lag."""


class Admin(Reader):
    """The driver's administrative operations. Partitions, namespaces and settings are stored in `__oms` keys."""

    # ---- namespaces ------------------------------------------------------------------------------------------------

    async def create_namespace(self, name: str) -> None:
        """Raises 1407 if it exists."""
        if name == DEFAULT_NAMESPACE or not await self._ask("SADD", names.NAMESPACES, name):
            raise error(1407, f"namespace {name} already exists", next_step="Use another name")

    async def delete_namespace(self, name: str) -> None:
        """Raises 1405 when missing, 1400 when it has queues."""
        if await self.list_queues(name) or name == DEFAULT_NAMESPACE:
            raise error(
                1400, f"namespace {name} has queues, or is the default one", next_step="Delete its queues first"
            )
        await self._ask("SREM", names.NAMESPACES, name)

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        found = await self._ask("SMEMBERS", names.NAMESPACES)
        return sorted({DEFAULT_NAMESPACE, *(each.decode() for each in found)})

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Raises 1406 if the queue or a stream of its name exists, 1405 if its namespace is missing, 1418 for an
        invalid partition count or setting."""
        if not 1 <= partitions <= 1024:
            raise error(1418, f"{partitions} partitions, 1 to 1,024 are possible", field="partitions")
        namespace = split_name(name)[0]
        if namespace not in await self.list_namespaces():
            raise error(1405, f"there is no namespace {namespace}", next_step="Create it first")
        await self._create(name, partitions, checked_config(config, {}))
        self._partitions[name] = partitions

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change settings, registering a stream that another client created. Raises 1404, 1418."""
        partitions = await self._current_partitions(name)
        settings = checked_config(config, await self._config(name))
        await self._link.execute(
            ("HSET", names.CONFIG, name, json.dumps(settings)), ("HSET", names.REGISTRY, name, partitions)
        )
        await self._see(name)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its groups. Raises 1404 when missing."""
        partitions = await self._current_partitions(name)
        keys = [names.REGISTRY, names.CONFIG, names.groups(name), *names.streams(name, partitions)]
        await self._run(scripts.DELETE, keys, name, names.retry("", "").removesuffix("/"))
        self._seen.pop(name, None)
        self._forget(name)

    async def purge_queue(self, name: str) -> int:
        """Drop all messages; returns how many. Raises 1404 when missing."""
        commands = [
            ("XTRIM", stream, "MAXLEN", 0) for stream in names.streams(name, await self._current_partitions(name))
        ]
        return sum(await self._link.execute(*commands))

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted; in the default namespace, streams of other programs are among them.
        Raises 1405 when the namespace is missing."""
        there, known = await self._link.execute(("SISMEMBER", names.NAMESPACES, namespace), ("HKEYS", names.REGISTRY))
        found = {name for each in known if split_name(name := each.decode())[0] == namespace}
        if namespace == DEFAULT_NAMESPACE:
            found |= await self._native_streams()
        elif not there:
            raise error(1405, f"there is no namespace {namespace}", next_step="Create it first")
        return sorted(found)

    async def _native_streams(self) -> set[str]:
        """Scan for streams that count as queues of the default namespace."""
        found: set[str] = set()
        cursor = b"0"
        while True:
            cursor, keys = await self._ask("SCAN", cursor, "COUNT", _SCANNED, "TYPE", "stream")
            for key in keys:
                named = names.NAMING.full(key.decode(errors="replace"))
                if named is not None and named[1] is None and split_name(named[0])[0] == DEFAULT_NAMESPACE:
                    found.add(named[0])
            if cursor == b"0":
                return found

    async def describe_queue(self, name: str) -> QueueInfo:
        """Raises 1404 when missing."""
        partitions = await self._current_partitions(name)
        streams = names.streams(name, partitions)
        messages = sum(await self._link.execute(*[("XLEN", stream) for stream in streams]))
        offsets = [await self._bounds(stream) for stream in streams]
        groups = [group[b"name"].decode() for group in await self._groups(streams[0])]
        return QueueInfo(
            name, partitions, messages, offsets, sorted(map(names.NAMING.group_of, groups)), await self._config(name)
        )

    async def _current_partitions(self, queue: str) -> int:
        """The partition count, bypassing the cache. Raises 1404."""
        partitions = await self._look_up(queue)
        self._forget(queue)
        if partitions is None:
            raise no_queue(queue)
        return partitions

    async def _config(self, queue: str) -> dict[str, Any]:
        text = await self._ask("HGET", names.CONFIG, queue)
        if text is None:
            return {"retention": "keep"}  # a stream of another program
        return checked_config(json.loads(text), {})

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue. Raises 1404."""
        queues = [queue]
        if queue is None:
            queues = [each for namespace in await self.list_namespaces() for each in await self.list_queues(namespace)]
        found: list[GroupInfo] = []
        for name in queues:
            assert name is not None
            stream = names.stream(name, 0, await self._current_partitions(name))
            groups = sorted(names.NAMING.group_of(each[b"name"].decode()) for each in await self._groups(stream))
            found += [await self.describe_group(name, group) for group in groups]
        return found

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises 1404 when missing."""
        streams = names.streams(queue, await self._current_partitions(queue))
        native = names.NAMING.group(group)
        lag = pending = waiting = 0
        floors: list[int] = []
        oldest: list[int] = []
        for stream in streams:
            facts = await self._group(stream, group)
            behind, parked, floor, oldest_ms = await self._progress(stream, native, facts)
            lag, pending, waiting = lag + behind, pending + facts[b"pending"], waiting + parked
            floors.append(floor)
            oldest += [] if oldest_ms is None else [oldest_ms]
        paused, rate, _ = await self._ask("HMGET", names.groups(queue), *names.throttle(native))
        return GroupInfo(
            name=group,
            queue=queue,
            lag=lag + pending,
            in_flight=pending - waiting,
            retrying=waiting,
            floors=floors,
            dead_letter_queue=f"{queue}.{group}.dead-letter",
            oldest_ms=min(oldest, default=None),
            config=await self._settings(queue, native),
            paused=paused is not None,
            rate_limit=None if rate is None else float(rate),
        )

    async def _progress(self, stream: str, group: str, facts: dict[bytes, Any]) -> tuple[int, int, int, int | None]:
        """Return the number of undelivered messages, the number awaiting a retry, the offset below which all are
        settled, and the time of the oldest unsettled one."""
        delivered = facts[b"last-delivered-id"].decode()
        first_left = await self._ask("XRANGE", stream, f"({delivered}", "+", "COUNT", 1)
        behind = facts.get(b"lag")
        if behind is None:
            behind = await self._count(stream, delivered)
        count, lowest, _, consumers = await self._ask("XPENDING", stream, group)
        oldest: int | None
        if count:
            floor, oldest = names.offset_of(lowest) or 0, names.time_of(lowest)
        else:
            floor = (names.offset_of(delivered.encode()) or 0) + 1
            oldest = names.time_of(first_left[0][0]) if first_left else None
        parked = {name: int(held) for name, held in consumers or ()}.get(names.WAITING.encode(), 0)
        return behind, parked, floor, oldest

    async def _count(self, stream: str, after: str) -> int:
        total = 0
        while True:
            entries = await self._ask("XRANGE", stream, f"({after}", "+", "COUNT", _COUNT)
            total += len(entries)
            if len(entries) < _COUNT:
                return total
            after = entries[-1][0].decode()

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises 1404, 1418 for an invalid position."""
        streams = names.streams(queue, await self._current_partitions(queue))
        native = names.NAMING.group(group)
        for partition, stream in enumerate(streams):
            await self._group(stream, group)
            place = to if isinstance(to, str) else to[partition]
            if place is None:
                continue
            start = start_of(place) if isinstance(place, str) else names.entry_before(place)
            await self._run(scripts.SEEK, [stream, names.retry(stream, native)], native, start)

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause or resume a group. Raises 1404 when missing."""
        field, _, _ = names.throttle(names.NAMING.group(group))
        return await self._throttle(queue, group, field, "1" if paused else None)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Set or remove a group's rate limit. Raises 1404 when missing."""
        _, field, _ = names.throttle(names.NAMING.group(group))
        return await self._throttle(queue, group, field, None if rate_limit is None else repr(rate_limit))

    async def _throttle(self, queue: str, group: str, field: str, value: str | None) -> GroupInfo:
        await self._group(names.stream(queue, 0, await self._current_partitions(queue)), group)
        if value is None:
            await self._ask("HDEL", names.groups(queue), field)
        elif await self._ask("HSET", names.groups(queue), field, value):  # it is new: let the consumers learn of it
            await asyncio.sleep(2 * CLAIM_INTERVAL)
        return await self.describe_group(queue, group)

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises 1404 when missing."""
        native = names.NAMING.group(group)
        streams = names.streams(queue, await self._current_partitions(queue))
        await self._group(streams[0], group)
        commands = [("XGROUP", "DESTROY", stream, native) for stream in streams]
        forgotten = [("DEL", *[names.retry(stream, native) for stream in streams])]
        await self._link.execute(*commands, *forgotten, ("HDEL", names.groups(queue), native, *names.throttle(native)))

    async def _group(self, stream: str, group: str) -> dict[bytes, Any]:
        """A group's XINFO. Raises 1404."""
        native = names.NAMING.group(group).encode()
        for found in await self._groups(stream):
            if found[b"name"] == native:
                return found
        raise error(1404, f"{stream} has no group {group}", next_step="A group is created by its first consumer")

    async def _groups(self, stream: str) -> list[dict[bytes, Any]]:
        if not await self._ask("EXISTS", stream):
            return []
        return [as_dict(group) for group in await self._ask("XINFO", "GROUPS", stream)]

    async def _settings(self, queue: str, native: str) -> GroupConfig:
        text = await self._ask("HGET", names.groups(queue), native)
        try:
            return msgspec.json.decode(text or b"{}", type=GroupConfig)
        except msgspec.DecodeError as cause:
            raise error(1501, f"settings of group {native}: {cause}") from cause
