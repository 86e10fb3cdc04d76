"""Side queues: the extra queues in which emulations keep a queue's prioritized or delayed messages.

The first producer that needs a side queue creates it, and records that in the queue's index, `QUEUE.oms-index`. So a
consumer polls for only one name, and a queue without side queues costs no more than that.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

import msgspec

from openmessaging.drivers.emulation.diverting import DivertingLayer
from openmessaging.drivers.emulation.holding import create_missing
from openmessaging.drivers.emulation.layer import native_of, outline
from openmessaging.drivers.interface import refuse
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.errors import (
    Code,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    unless_missing,
)
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Driver, GroupInfo, OutgoingBatch, QueueInfo
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.emulation")

INDEX = ".oms-index"
SCHEDULED = ".oms-scheduled"
"""The side queue that stays empty, and tells the workers of a queue that it has a schedule."""
_LOOK_RARELY = 60.0
"""Seconds between checks of an index that the account may not read, and for side queues whose creator died before
indexing them."""
_PROVIDED_FOR = 5.0
"""Seconds for which a producer caches that a side queue exists."""
_SIDE_QUEUE = re.compile(r"\.oms-(index|scheduled|priority-\d+|wait(-[\d.]+s)?)$")

Watcher = Callable[[frozenset[str]], None]
"""A callback that gets the suffixes of a queue's side queues after each check."""


def is_side_queue(name: str) -> bool:
    """Return whether a queue is one that an emulation keeps beside another."""
    return _SIDE_QUEUE.search(name) is not None


async def described(driver: Driver, queue: str) -> QueueInfo | None:
    """Describe a queue as `outline` does; None if it is missing, or cannot exist."""
    try:
        return await outline(driver, queue)
    except OMSUnsupportException:
        return None
    except OMSRuntimeException as failure:
        if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.BAD_PARAMETER):
            raise
        return None


class _Known(msgspec.Struct):
    suffixes: frozenset[str] = frozenset()
    index: object = None
    """The size of the index at the last lookup."""
    until: float = 0.0
    """The loop time until which `suffixes` is valid, unless the index changes."""
    forbidden: bool = False


class SideQueues:
    """The side queues of all queues, for all layers of one driver."""

    def __init__(self, driver: Driver) -> None:
        self.suffixes = {SCHEDULED}
        """The suffixes to look for. The layers register theirs."""
        self.look_every = _LOOK_RARELY
        """The polling interval in seconds: the shortest that any layer requests."""
        self._driver = driver
        self._known: dict[str, _Known] = {}
        self._provided: dict[str, float] = {}
        self._watchers: dict[str, list[Watcher]] = {}
        self._looking: dict[str, asyncio.Task[None]] = {}

    def register(self, suffixes: frozenset[str], look_every: float) -> None:
        """Look for the side queues of another layer too, at least every `look_every` seconds."""
        self.suffixes |= suffixes
        self.look_every = min(self.look_every, look_every)
        self._known.clear()

    async def of(self, queue: str) -> frozenset[str]:
        """Look for a queue's side queues, and return their suffixes."""
        now = asyncio.get_running_loop().time()
        known = self._known.get(queue, _Known())
        if is_side_queue(queue) or (known.forbidden and now < known.until):
            return frozenset()
        try:
            index = await described(self._driver, queue + INDEX)
        except OMSSecurityException as refusal:
            if not known.forbidden:
                logger.info("priorities and long delays of %s are not visible to this account: %s", queue, refusal)
            self._known[queue] = _Known(until=now + _LOOK_RARELY, forbidden=True)
            return frozenset()
        if index is None:
            self._known.pop(queue, None)
            return frozenset()
        size = index.messages, index.offsets
        if size != known.index or now > known.until:
            found = [each for each in sorted(self.suffixes) if await described(self._driver, queue + each)]
            known = self._known[queue] = _Known(frozenset(found), size, now + _LOOK_RARELY)
        return known.suffixes

    async def provide(self, queue: str, suffix: str, make: Callable[[], Awaitable[bool]]) -> None:
        """Ensure that a side queue exists and is in the index. `make` returns whether it had to create it."""
        clock = asyncio.get_running_loop().time
        if self._provided.get(queue + suffix, 0.0) > clock():
            return
        try:
            if await described(self._driver, queue + INDEX) is None:
                await create_missing(self._driver, queue + INDEX, 1, {})
            if await make() or suffix not in await self.of(queue):
                note = encode(
                    [Record(suffix.encode())],
                    shared=encode_shared({}),
                    born_ms=time.time_ns() // 1_000_000,
                    producer_id=0,
                    first_sequence=0,
                )
                await self._driver.send([OutgoingBatch(queue + INDEX, 0, note)])
        except OMSRuntimeException as failure:
            raise failure.located(f"the emulation needs the queues {queue}{suffix} and {queue}{INDEX}") from failure
        self._provided[queue + suffix] = clock() + _PROVIDED_FOR
        for watcher in self._watchers.get(queue, ()):
            watcher(frozenset((suffix,)))

    async def delete(self, queue: str) -> None:
        """Delete a queue's side queues."""
        self._known.pop(queue, None)
        suffixes = await self.of(queue)
        for suffix in (*suffixes, INDEX) if suffixes else ():
            self._provided.pop(queue + suffix, None)
            with unless_missing():
                await self._driver.delete_queue(queue + suffix)

    def watch(self, queue: str, watcher: Watcher) -> None:
        """Poll for a queue's side queues, and call `watcher` with each result."""
        self._watchers.setdefault(queue, []).append(watcher)
        if queue not in self._looking:
            self._looking[queue] = supervise("side-queue-watcher", partial(self._look, queue))

    def unwatch(self, queue: str, watcher: Watcher) -> None:
        """Remove a watcher, and stop polling after the last one."""
        watchers = self._watchers.get(queue, [])
        if watcher in watchers:
            watchers.remove(watcher)
            if not watchers:
                del self._watchers[queue]
                self._looking.pop(queue).cancel()

    async def _look(self, queue: str) -> None:
        """Poll the index. A driver's optional `fingerprint(queue)` tells more cheaply that it has not changed."""
        fingerprint, clock = getattr(self._driver, "fingerprint", None), asyncio.get_running_loop().time
        known = _Known()
        while True:
            await asyncio.sleep(self.look_every)
            with suppress(OMSRuntimeException):  # the consumer itself reports a system that is down
                index = None if fingerprint is None else await fingerprint(queue + INDEX)
                if index is None or index != known.index or clock() > known.until:
                    known = _Known(await self.of(queue), index, clock() + _LOOK_RARELY)
                for watcher in self._watchers.get(queue, ()):
                    watcher(known.suffixes)

    def close(self) -> None:
        """Stop all polling."""
        self._watchers.clear()
        while self._looking:
            self._looking.popitem()[1].cancel()


def side_queues_of(driver: Driver) -> SideQueues:
    """Return a driver's one `SideQueues`. Does no I/O."""
    native = native_of(driver)
    sides: SideQueues = vars(native).setdefault("_side_queues", SideQueues(native))
    return sides


class SideQueueLayer(DivertingLayer):
    """A layer that sends some batches to side queues. It hides those from lists, and deletes them with their queue."""

    def __init__(self, inner: Driver, adds: frozenset[Capability], suffixes: Iterable[str], look_every: float) -> None:
        super().__init__(inner, adds)
        self.sides = side_queues_of(inner)
        self._suffixes = frozenset(suffixes)
        self.sides.register(self._suffixes, look_every)

    async def own_sides(self, queue: str) -> list[str]:
        """Return the full names of the side queues that this layer keeps for a queue."""
        return [queue + suffix for suffix in sorted(await self.sides.of(queue) & self._suffixes)]

    async def close(self) -> None:
        """Stop looking for side queues, and close the driver."""
        self.sides.close()
        await super().close()

    async def list_queues(self, namespace: str) -> list[str]:
        """List a namespace's queues, without side queues."""
        return [name for name in await self.inner.list_queues(namespace) if not is_side_queue(name)]

    async def describe_queues(self, namespace: str) -> list[QueueInfo]:
        """Refuse, so that the runtime describes each queue with its side queues."""
        refuse("describe_queues", namespace)

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups but those of side queues, or those of one queue."""
        return [info for info in await self.inner.list_groups(queue) if queue or not is_side_queue(info.queue)]

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its side queues."""
        await self.inner.delete_queue(name)
        await self.sides.delete(name)

    async def purge_queue(self, name: str) -> int:
        """Delete all messages of a queue and of its side queues."""
        purged = await self.inner.purge_queue(name)
        return purged + sum([await self.inner.purge_queue(side) for side in await self.own_sides(name)])
