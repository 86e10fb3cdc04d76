"""Locks between processes. Each is an exclusive queue, which RabbitMQ deletes when its connection ends.

From RabbitMQ 4.2, the exclusive queues of a node that is down stay until it is back. So a lock has spare names, and is
held by the connection that has one of them while no running node has another.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from enum import Enum
from functools import partial
from typing import Any

from aiormq.exceptions import ChannelAccessRefused, ChannelLockedResource, ChannelNotFoundEntity

from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.failures import is_rejection, missing_name
from openmessaging.drivers.rabbitmq.probes import fits
from openmessaging.drivers.rabbitmq.sender import Publication, Sender
from openmessaging.drivers.rabbitmq.wire import Properties
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import shielded

LOCK = "__lock"
CLASSIC: dict[str, Any] = {"x-queue-type": "classic"}
_SPARES = ("__2", "__3")
"""Enough for the two nodes that a cluster of five may lose."""
_SUSPECT_AFTER = 0.5
"""Seconds without an answer from a lock's queue after which its node may be down."""


class _State(Enum):
    """The state of a lock's exclusive queue, as a connection that does not own it sees it."""

    FREE = 0
    HELD = 1
    ABANDONED = 2
    """On a node that is down."""


class Locks:
    """The locks of one connection."""

    def __init__(self, link: Link, sender: Sender) -> None:
        self.link = link
        self.claimed: dict[str, Lock] = {}
        """The locks that are held or being taken, by name. RabbitMQ's exclusivity is per connection."""
        self._sender = sender
        self._abandoned: set[str] = set()
        self._may_send = True

    async def state_of(self, queue: str) -> _State:
        """Find out whether another connection has a lock's queue.

        For a queue on a dead node, RabbitMQ leaves a declaration unanswered for a minute, but rejects a message at
        once. A node that is merely slow does neither, and keeps its locks.
        """
        if queue in self._abandoned and await self._rejects(queue):
            return _State.ABANDONED
        self._abandoned.discard(queue)
        asking = asyncio.ensure_future(self.link.call(f"queue {queue}", partial(_ask, queue)))
        asking.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            while not (await asyncio.wait([asking], timeout=_SUSPECT_AFTER))[0]:
                if await self._rejects(queue):
                    self._abandoned.add(queue)
                    return _State.ABANDONED
            return asking.result()
        finally:
            asking.cancel()

    async def _rejects(self, queue: str) -> bool:
        alarm = self._sender.alarm
        if not self._may_send or alarm.is_on:
            return False

        sending = asyncio.ensure_future(self._sender.publish([Publication("", queue, Properties(), b"")]))
        try:
            if not await alarm.wait_unless_raised(sending):
                return False
        finally:
            sending.cancel()

        (failure,) = sending.result()
        self._may_send = not isinstance(failure, OMSSecurityException)
        return is_rejection(failure)


async def _ask(queue: str, channel: Channel) -> _State:
    try:
        await channel.queue_declare(queue, passive=True)
    except ChannelLockedResource:
        return _State.HELD
    except ChannelNotFoundEntity as failure:
        return _State.ABANDONED if missing_name(failure) is None else _State.FREE
    except ChannelAccessRefused:
        pass
    return _State.FREE


class Lock:
    """The lock of a name."""

    def __init__(self, locks: Locks, name: str) -> None:
        self._locks = locks
        self._name = name
        self.queue = name + LOCK
        """The queue that it holds, or last held."""
        self._queues = [self.queue, *filter(fits, (name + spare + LOCK for spare in _SPARES))]
        self._connection: Any = None
        self.abandoned = 0
        """The number of earlier holders whose nodes were down at the last `is_contested`."""

    @property
    def is_held(self) -> bool:
        """Whether this object has the lock. Only valid while no `take` runs."""
        return self._connection is not None and self._connection.is_opened

    async def take(self) -> bool:
        """Try to acquire the lock. Raises `Code.FORBIDDEN` without the permission to declare its queue."""
        holder = self._locks.claimed.get(self._name, self)
        if holder is not self and (holder._connection is None or holder.is_held):
            return False
        self._locks.claimed[self._name], self._connection = self, None
        taken = False
        try:
            taken = await self._declare_one() and not await self.is_contested()
        finally:
            if not taken:
                await shielded(self.drop())
        return taken

    async def _declare_one(self) -> bool:
        """Declare the first of its queues that is not abandoned; returns False if another connection has that."""

        async def declare(queue: str, channel: Channel) -> None:
            with suppress(ChannelLockedResource, ChannelNotFoundEntity):  # not found: the holder's node is down
                await channel.queue_declare(queue, exclusive=True, arguments=CLASSIC)
                self.queue, self._connection = queue, channel.connection

        for queue in self._queues:
            await self._locks.link.call(f"queue {queue}", partial(declare, queue))
            if self._connection is not None or await self._locks.state_of(queue) is not _State.ABANDONED:
                break
        return self._connection is not None

    async def is_contested(self) -> bool:
        """Whether another connection has the lock under another of its names, which a returning node can cause."""
        states = [await self._locks.state_of(queue) for queue in self._queues if queue != self.queue]
        self.abandoned = states.count(_State.ABANDONED)
        return _State.HELD in states

    async def drop(self) -> None:
        """Release the lock, if this object holds it."""

        async def delete(channel: Channel) -> None:
            if channel.connection is self._connection:
                await channel.queue_delete(self.queue)

        try:
            if self.is_held:
                with suppress(OMSRuntimeException):
                    await self._locks.link.call(f"queue {self.queue}", delete)
        finally:
            self._connection = None
            if self._locks.claimed.get(self._name) is self:
                del self._locks.claimed[self._name]

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """Wait for the lock, and hold it for the block. An account without the permission runs the block unlocked."""
        try:
            with suppress(OMSSecurityException):
                attempts = Attempts(longest=1.0)
                while not await self.take():
                    await attempts.pause()
            yield
        finally:
            await shielded(self.drop())

    async def wait_until_free(self) -> bool:
        """Wait while another connection has the lock, and return whether one had."""
        attempts, waited = Attempts(longest=1.0), False
        for queue in filter(fits, self._queues):
            while (state := await self._locks.state_of(queue)) is _State.HELD:
                await attempts.pause()
                waited = True
            if state is _State.FREE:
                break
        return waited
