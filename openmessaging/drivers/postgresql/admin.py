"""Administration of namespaces, queues, groups and delayed messages."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Sequence
from typing import Any

import msgspec

from openmessaging.drivers.postgresql.codec import to_json
from openmessaging.drivers.postgresql.reader import Reader
from openmessaging.drivers.queues import END, checked_settings, no_group, no_namespace, no_queue, position_of
from openmessaging.model import dead_letter
from openmessaging.model.destination import DEFAULT_NAMESPACE, full_name
from openmessaging.model.errors import Code, OMSDestinationException, bad_argument, error
from openmessaging.model.spi import DelayedInfo, GroupInfo, QueueInfo

MAX_PARTITIONS = 256
SETTINGS = ("retention", "retention_age", "retention_bytes", "compact", "tombstone_age", "deduplication_window")
_CACHED_FOR, _MAX_CACHED = 5.0, 10_000
_DELAYED = "SELECT message_id, partition, due_ms, key, length(body) FROM {schema}.pending"


def check_partitions(count: int) -> None:
    """Raise `Code.BAD_PARAMETER` for a number of partitions that a queue cannot have."""
    if not 1 <= count <= MAX_PARTITIONS:
        raise bad_argument(
            f"partitions: {count}", next_step=f"Give a number from 1 to {MAX_PARTITIONS}", field="partitions"
        )


class Admin(Reader):
    """The driver's methods for ADMIN, SEEK, PAUSE, RATE_LIMIT and RECALL. They raise as `model/spi.py` says."""

    _default_partitions: int | None
    _queues: dict[str, tuple[float, QueueInfo]]
    """Cached queue metadata by name, with its expiry time."""
    _refreshes: dict[str, asyncio.Task[QueueInfo]]
    """The running requests for that, which concurrent callers share."""

    # Namespaces

    async def create_namespace(self, name: str) -> None:
        """Create a namespace."""
        sql = "INSERT INTO {schema}.namespaces VALUES ($1) ON CONFLICT DO NOTHING RETURNING name"
        if not await self._pool.query(sql, name):
            raise error(Code.NAMESPACE_ALREADY_EXISTS, f"namespace {name} already exists", next_step="Use another name")

    async def delete_namespace(self, name: str) -> None:
        """Delete an empty namespace."""
        if await self.list_queues(name) or name == DEFAULT_NAMESPACE:
            raise error(
                Code.BAD_REQUEST, f"namespace {name} has queues, or is the default one", next_step="Delete its queues"
            )
        await self._pool.query("DELETE FROM {schema}.namespaces WHERE name = $1", name)

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        rows = await self._pool.query("SELECT name FROM {schema}.namespaces")

        # The default namespace is listed even if the schema has not been created yet.
        return sorted({DEFAULT_NAMESPACE, *(name for (name,) in rows)})

    # Queues

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue."""
        name = full_name(name)  # emulations name their state queue without its namespace
        check_partitions(partitions)
        self._queues.pop(name, None)
        if not await self._pool.value("create_queue", name, partitions, to_json(checked_settings(config, SETTINGS))):
            raise error(
                Code.DESTINATION_ALREADY_EXISTS, f"queue {name} already exists", next_step="Use it, or delete it first"
            )

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings."""
        await self._pool.call("update_queue", name, list(config), to_json(checked_settings(config, SETTINGS)))
        self._queues.pop(name, None)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its groups."""
        await self._pool.call("delete_queue", name, repeat=False)
        self._queues.pop(name, None)
        self._poller.wake(name)

    async def purge_queue(self, name: str) -> int:
        """Delete all messages, delayed ones too, and return their number."""
        return int(await self._pool.value("purge_queue", name, repeat=False))

    async def trim_before(self, queue: str, offset: int) -> None:
        """Delete the messages of a queue's first partition that lie before an offset."""
        await self._pool.call("trim_before", full_name(queue), 0, offset)

    async def list_queues(self, namespace: str) -> list[str]:
        """List the full names of a namespace's queues, sorted."""
        rows = await self._pool.query("SELECT name FROM {schema}.queues WHERE namespace = $1", namespace)
        if not rows and namespace not in await self.list_namespaces():
            raise no_namespace(namespace)
        return sorted(name for (name,) in rows)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's state."""
        return await self._describe(name, count=True)

    async def outline_queue(self, name: str) -> QueueInfo:
        """Return a queue's state without counting rows."""
        return await self._describe(name, count=False)

    async def _describe(self, name: str, count: bool) -> QueueInfo:
        left = END
        while True:  # the offsets must cover all that is committed, and one call admits only some thousand messages
            if (text := await self._pool.value("describe_queue", full_name(name), count)) is None:
                raise no_queue(name)
            found = msgspec.json.decode(text)
            if not 0 < found["due"] < left:
                break
            left = found["due"]
        info = msgspec.convert(found, QueueInfo)
        info.config.setdefault("retention", "keep" if "compact" in info.config else "consumed")
        info.config.setdefault("retention_age", None)
        return info

    async def partition_count(self, destination: str) -> int:
        """Return a queue's number of partitions, creating it on first use."""
        return (await self._provide(destination)).partitions

    async def _provide(self, name: str) -> QueueInfo:
        until, info = self._queues.get(name, (0.0, None))
        if info is not None and time.monotonic() <= until:
            return info

        refresh = self._refreshes.get(name)
        if refresh is None:
            refresh = self._refreshes[name] = asyncio.create_task(self._refresh(name))
            refresh.add_done_callback(lambda task: task.cancelled() or task.exception())  # All callers may have left.

        await asyncio.wait([refresh])  # It goes on for the others if this caller is cancelled.
        return refresh.result()

    async def _refresh(self, name: str) -> QueueInfo:
        try:
            info = await self.outline_queue(name)
        except OMSDestinationException:
            await self._pool.call("lock_queue", name, self._default_partitions)
            info = await self.outline_queue(name)
        finally:
            del self._refreshes[name]

        if len(self._queues) >= _MAX_CACHED:
            self._queues.clear()
        self._queues[name] = time.monotonic() + _CACHED_FOR, info
        return info

    # Groups

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue."""
        if queue is not None:
            await self.outline_queue(queue)
            return await self._groups(queue, None)
        rows = await self._pool.query("SELECT DISTINCT queue FROM {schema}.groups")
        return [group for (name,) in sorted(rows) for group in await self._groups(name, None)]

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Return a group's state."""
        if not (found := await self._groups(queue, group)):
            raise no_group(queue, group)
        return found[0]

    async def _groups(self, queue: str, group: str | None) -> list[GroupInfo]:
        found = [msgspec.json.decode(text) for (text,) in await self._pool.call("describe_groups", queue, group)]
        for each in found:
            each["dead_letter_queue"] = dead_letter.queue_of(queue, each["name"])
        return msgspec.convert(found, list[GroupInfo])

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        await self._pool.call("delete_group", queue, group, repeat=False)
        self._poller.wake(queue)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Move a group, and end its leases."""
        if isinstance(to, str) and (read := re.fullmatch(r"read:(\d+):(\d+):(.*)", to)):  # a reader's position
            await self.read_page(queue, int(read[1]), int(read[2]), 0, history=read[3])
            to = [*[None] * int(read[1]), int(read[2])]
        offsets, time_ms = position_of(to) if isinstance(to, str) else (list(to), None)
        await self._pool.call("seek_group", queue, group, to_json(offsets), time_ms)
        self._poller.wake(queue)

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause or resume a group."""
        return await self._change_group("UPDATE {schema}.groups SET paused = $3", queue, group, paused)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Set or remove a group's rate limit."""
        return await self._change_group("UPDATE {schema}.groups SET rate_limit = $3", queue, group, rate_limit)

    async def _change_group(self, update: str, queue: str, group: str, value: object) -> GroupInfo:
        await self._pool.query(f"{update} WHERE queue = $1 AND name = $2", queue, group, value)
        self._poller.wake(queue)
        return await self.describe_group(queue, group)

    # Delayed messages

    async def cancel_delayed(self, destination: str, message_id: str) -> bool:
        """Cancel a delayed message; return False if it is too late."""
        return bool(await self._pool.value("reschedule", destination, _checked_id(message_id), None, repeat=False))

    async def reschedule_delayed(self, destination: str, message_id: str, due_ms: int) -> bool:
        """Change a delayed message's due time; return False if it is too late."""
        return bool(await self._pool.value("reschedule", destination, _checked_id(message_id), due_ms, repeat=False))

    async def list_delayed(self, destination: str, maximum: int) -> list[DelayedInfo]:
        """Return the delayed messages that are due first."""
        return await self._delayed(destination, "ORDER BY due_ms, id LIMIT $2", maximum)

    async def find_delayed(self, destination: str, message_id: str) -> DelayedInfo | None:
        """Return a delayed message by its id."""
        return next(iter(await self._delayed(destination, "AND message_id = $2", _checked_id(message_id))), None)

    async def _delayed(self, queue: str, clause: str, argument: object) -> list[DelayedInfo]:
        await self.outline_queue(queue)  # which also moves those that are due
        rows = await self._pool.query(f"{_DELAYED} WHERE queue = $1 AND due_ms > 0 {clause}", queue, argument)
        return [
            DelayedInfo(message_id, queue, partition, due_ms, None if key is None else key.decode(), size)
            for message_id, partition, due_ms, key, size in rows
        ]


def _checked_id(message_id: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{32}", message_id):
        raise bad_argument(
            f"{message_id!r} is not a message id", next_step="Give the id that the send returned", field="message_id"
        )
    return message_id.lower()
