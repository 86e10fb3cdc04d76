"""The driver's operations that need no group: partition lookup, trimming, and reading by offset."""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from openmessaging.drivers.mapping import consecutive, packed
from openmessaging.drivers.partial import PartialDriver, check_partition
from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.entries import from_entry
from openmessaging.drivers.redis.link import Link, script
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, error, unsupported
from openmessaging.model.settings import QueueConfig
from openmessaging.model.spi import Delivery

logger = logging.getLogger("openmessaging.driver")
TRIM_INTERVAL = 1.0
"""Seconds between trims of an active stream."""
_POLL_INTERVAL = 0.2
"""The polling interval at the end of a stream, in seconds."""


class _Seen(NamedTuple):
    """A queue as this client last saw it, from which it is created again after a loss of data."""

    partitions: int
    config: bytes | None
    epoch: bytes | None


class Reader(PartialDriver):
    """The driver's base: the command connection and cached queue metadata."""

    def __init__(self, link: Link, default_partitions: int | None) -> None:
        super().__init__()
        self._link = link
        self._default_partitions = default_partitions
        self._partitions: dict[str, int] = {}
        self._seen: dict[str, _Seen] = {}
        self._round_robin: dict[str, int] = {}
        self._trim_timers: dict[tuple[str, int, int], asyncio.TimerHandle] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def _ask(self, *command: str | bytes | int | float) -> Any:
        return (await self._link.execute(command))[0]

    async def _run(self, text: str, keys: Sequence[str], *arguments: str | bytes | int | float) -> Any:
        return (await self._link.execute(script(text, keys, *arguments)))[0]

    async def partition_count(self, destination: str) -> int:
        """Number of partitions of a queue; a stream that another program made has one. Raises 1404."""
        known = self._partitions.get(destination)
        if known is None:
            known = self._partitions[destination] = await self._find_partitions(destination)
        return known

    async def _look_up(self, queue: str) -> int | None:
        """The partition count, bypassing the cache; None if missing. A queue that the server has lost is made again."""
        partitions, epoch = await self._see(queue)
        if partitions is not None or (seen := self._seen.get(queue)) is None:
            return partitions
        if seen.epoch in (None, epoch):  # deleted on purpose
            del self._seen[queue]
            return None
        logger.warning("Redis has lost its data: the queue %s is created again, without its messages", queue)
        if (namespace := split_name(queue)[0]) != DEFAULT_NAMESPACE:
            await self._ask("SADD", names.NAMESPACES, namespace)
        return await self._ensure(queue, seen.partitions, json.loads(seen.config or b"{}"))

    async def _see(self, queue: str) -> tuple[int | None, bytes | None]:
        """Remember a queue if it exists. Returns its partition count and the server's epoch."""
        found, kind, config, epoch = await self._link.execute(
            ("HGET", names.REGISTRY, queue),
            ("TYPE", names.stream(queue, 0, partitions=1)),
            ("HGET", names.CONFIG, queue),
            ("HGET", names.CONFIG, names.EPOCH),
        )
        if found is None and kind != b"stream":
            return None, epoch
        seen = self._seen[queue] = _Seen(int(found or 1), config, epoch)
        return seen.partitions, epoch

    async def _begin_epoch(self) -> None:
        with suppress(OMSSecurityException):
            await self._ask("HSETNX", names.CONFIG, names.EPOCH, secrets.token_hex(8))

    async def _find_partitions(self, queue: str) -> int:
        if (partitions := await self._look_up(queue)) is not None:
            return partitions
        if self._default_partitions:
            return await self._ensure(queue, self._default_partitions)
        raise no_queue(queue)

    async def _ensure(self, queue: str, partitions: int, config: dict[str, Any] | None = None) -> int:
        """Create a queue if it is missing; returns how many partitions it has."""
        try:
            await self._create(queue, partitions, checked_config(config or {}, {}))
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            return (await self._see(queue))[0] or 1
        return partitions

    async def _create(self, queue: str, partitions: int, config: dict[str, Any]) -> None:
        namespace = split_name(queue)[0]
        keys = [names.REGISTRY, names.CONFIG, names.NAMESPACES, *names.streams(queue, partitions)]
        await self._run(scripts.CREATE, keys, queue, namespace, partitions, json.dumps(config))
        await self._begin_epoch()
        await self._see(queue)

    def _forget(self, queue: str) -> None:
        self._partitions.pop(queue, None)

    def _next_partition(self, queue: str, partitions: int) -> int:
        """Choose a partition round-robin."""
        turn = self._round_robin[queue] = (self._round_robin.get(queue, -1) + 1) % partitions
        return turn

    # ---- trimming --------------------------------------------------------------------------------------------------

    def _stored(self, queue: str, partition: int, partitions: int) -> None:
        """Schedule a trim after a send or an ack."""
        place = (queue, partition, partitions)
        if place not in self._trim_timers:
            self._trim_timers[place] = self._loop.call_later(TRIM_INTERVAL, self._trim_later, place)

    def _trim_later(self, place: tuple[str, int, int]) -> None:
        del self._trim_timers[place]
        task = self._loop.create_task(self._trim(place))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _trim(self, place: tuple[str, int, int]) -> None:
        queue, partition, partitions = place
        keys = [names.stream(queue, partition, partitions), names.CONFIG, names.groups(queue)]
        try:
            await self._run(scripts.TRIM, keys, queue)
        except OMSRuntimeException as failure:  # the next message triggers a retry
            self._loop.call_exception_handler({"message": f"{queue} was not trimmed", "exception": failure})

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
        """Read from an offset; returns one delivery per run of consecutive offsets."""
        stream = await self._stream(destination, partition)
        deadline = self._loop.time() + wait
        while True:
            entries = await self._ask("XRANGE", stream, names.entry_at(offset), "+", "COUNT", max_messages)
            left = deadline - self._loop.time()
            if entries or left <= 0:
                return _deliveries(destination, partition, entries)
            await asyncio.sleep(min(left, _POLL_INTERVAL))

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        stream = await self._stream(destination, partition)
        entries = await self._ask("XREVRANGE", stream, names.entry_before(offset), "-", "COUNT", 1)
        return _deliveries(destination, partition, entries)[0] if entries else None

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time, by the server's clock, exactly."""
        stream = await self._stream(destination, partition)
        entries = await self._ask("XRANGE", stream, max(timestamp_ms, 0), "+", "COUNT", 1)
        return names.known_offset(entries[0][0]) if entries else (await self._bounds(stream))[1]

    async def _stream(self, queue: str, partition: int) -> str:
        partitions = await self.partition_count(queue)
        check_partition(queue, partition, partitions)
        return names.stream(queue, partition, partitions)

    async def _bounds(self, stream: str) -> tuple[int, int]:
        """First and next offset of a stream."""
        facts = await self._info(stream)
        if facts is None:
            return 0, 0
        following = names.known_offset(facts[b"last-generated-id"]) + 1
        first = facts[b"first-entry"]
        return (names.known_offset(first[0]) if first else following), following

    async def _info(self, stream: str) -> dict[bytes, Any] | None:
        """A stream's XINFO, or None if it does not exist yet."""
        if not await self._ask("EXISTS", stream):
            return None
        return as_dict(await self._ask("XINFO", "STREAM", stream))


def _deliveries(queue: str, partition: int, entries: Sequence[Any]) -> list[Delivery]:
    """Entries as deliveries: one for each run whose offsets follow one another."""
    found: list[Delivery] = []
    offsets = [names.known_offset(entry) for entry, _ in entries]
    for run in consecutive(offsets):
        records = [from_entry(entry, fields) for entry, fields in entries[run]]
        stored = names.time_of(entries[run.start][0])
        place = {"partition": partition, "base_offset": offsets[run.start], "store_ms": stored}
        found.append(packed(queue, records, stored, **place))
    return found


def start_of(text: str) -> str:
    """The entry id just before a position. Raises OMSRuntimeException 1418 for an invalid position."""
    kind, _, number = text.partition(":")
    if text in ("earliest", "latest"):
        return "0-0" if text == "earliest" else "$"
    if kind not in ("offset", "ts") or not number.isdecimal():
        step = "Use earliest, latest, offset:<n> or ts:<ms>"
        raise error(1418, f"{text!r} is not a valid position", next_step=step, field="position")
    return names.entry_before(int(number) if kind == "offset" else int(number) << 20)


def as_dict(flat: Sequence[Any]) -> dict[bytes, Any]:
    """Convert a flat list of names and values to a dict."""
    return dict(zip(flat[::2], flat[1::2], strict=True))


def no_queue(queue: str) -> OMSRuntimeException:
    """The error for a missing queue."""
    return error(1404, f"there is no queue {queue}", next_step="Create it, or let queues be created by their first use")


def checked_config(config: dict[str, Any], before: dict[str, Any]) -> dict[str, Any]:
    """Merge and validate queue settings. Raises OMSRuntimeException 1418 for an invalid one, OMSUnsupportException for
    an unsupported one."""
    try:
        whole = msgspec.convert({**before, **config}, QueueConfig)
    except msgspec.ValidationError as cause:
        raise error(1418, f"settings: {cause}", next_step="See QueueConfig", field="config") from cause
    plain = QueueConfig()
    for name in ("retention_bytes", "compact", "deduplication_window", "expired_queue", "filter"):
        if getattr(whole, name) != getattr(plain, name):
            raise unsupported(name, next_step="Leave it out: Redis keeps retention and retention_age")
    given: dict[str, Any] = msgspec.to_builtins(whole)
    return {name: given[name] for name in ("retention", "retention_age")}
