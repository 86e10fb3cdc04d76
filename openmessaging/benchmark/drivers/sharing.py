"""Connection pools, send windows and consumer limits for the drivers that use a system's own client."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count
from random import randrange
from zlib import crc32

from openmessaging.benchmark.driver import Deliveries

MAX_MEMBERS = 16
"""The consumers of a subscription that are active in one worker. They share one core, so more only add overhead."""
MAX_READS = 400
"""The most pairs of consumer and partition of a subscription in one worker, where each consumer reads all."""
RECONNECT_SECONDS = 30.0
"""The time for which calls wait for a server that is gone."""


class Outage:
    """A reconnect deadline that all calls share, so that a dead server is waited for only once."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._deadline: float | None = None

    async def wait[T](self, connect: Callable[[float], Awaitable[T]]) -> T:
        """Reconnect before the shared deadline. `connect` gets it as the loop's time, and tries at least once."""
        self._deadline = self._deadline or asyncio.get_running_loop().time() + self._seconds
        connection = await connect(self._deadline)
        self._deadline = None
        return connection


class Answers:
    """The acknowledgements that one send waits for."""

    __slots__ = ("future", "left")

    def __init__(self, messages: int) -> None:
        self.left = messages
        self.future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def set_result(self) -> None:
        """Count one acknowledgement."""
        self.left -= 1
        if not self.left and not self.future.done():
            self.future.set_result(None)

    def set_exception(self, failure: BaseException) -> None:
        """Fail the send."""
        if not self.future.done():
            self.future.set_exception(failure)


class Window:
    """A limit on unacknowledged messages, which lets sends pass in the order of their calls."""

    def __init__(self, messages: int) -> None:
        self._size = self._free = messages
        self._turn = asyncio.Lock()
        self._freed = asyncio.Event()

    async def enter(self, messages: int) -> None:
        """Acquire capacity for a send. One that exceeds the window waits until nothing is in flight."""
        async with self._turn:
            while self._free < min(messages, self._size):
                self._freed.clear()
                await self._freed.wait()
            self._free -= messages

    def leave(self, messages: int) -> None:
        """Release the capacity of a send."""
        self._free += messages
        self._freed.set()


class Pool[T]:
    """Clients that are opened as they are needed, and shared in turn once there are `most`."""

    def __init__(self, most: int, connect: Callable[[], Awaitable[T]]) -> None:
        self._most, self._connect = most, connect
        self._turn = count()
        self._lock = asyncio.Lock()
        self.clients: list[T] = []

    async def take(self) -> T:
        """Get the next client."""
        async with self._lock:
            if len(self.clients) < self._most:
                self.clients.append(await self._connect())
                return self.clients[-1]
            return self.clients[next(self._turn) % self._most]


class Members:
    """The active consumers of each subscription in this worker. Those beyond a limit get no messages."""

    def __init__(self, warnings: list[str]) -> None:
        self._warnings = warnings
        self._active: Counter[str] = Counter()

    async def join(self, subscription: str, most: int, create: Callable[[], Awaitable[Deliveries]]) -> Deliveries:
        """Create a consumer, or an idle one if the subscription has `most`."""
        if self._active[subscription] >= most:
            warning = f"each worker reads a subscription with at most {most} of its consumers; the others are idle"
            warn_once(self._warnings, warning)
            return _idle()
        self._active[subscription] += 1
        try:
            return self._counted(subscription, await create())
        except BaseException:
            self._active[subscription] -= 1
            raise

    async def _counted(self, subscription: str, deliveries: Deliveries) -> Deliveries:
        try:
            async for bodies in deliveries:
                yield bodies
        finally:
            self._active[subscription] -= 1
            await deliveries.aclose()


async def _idle() -> Deliveries:
    yield await asyncio.get_running_loop().create_future()


def most_readers(partitions: int) -> int:
    """The limit on active consumers that each read all partitions."""
    return max(1, min(MAX_MEMBERS, MAX_READS // partitions))


class Partitioner:
    """A producer's choice of partitions: by the hash of a key, and without keys the next one for each send."""

    def __init__(self, partitions: int) -> None:
        self._partitions = partitions
        self._turn = count(randrange(partitions))  # noqa: S311 - so that producers do not move in step

    def split(self, bodies: Sequence[bytes], keys: Sequence[str] | None) -> Mapping[int, Sequence[bytes]]:
        """Group the bodies of a send by partition."""
        partitions = self._partitions
        if keys is None or partitions == 1:
            return {next(self._turn) % partitions: bodies}
        parts = defaultdict(list)
        for body, key in zip(bodies, keys, strict=True):
            parts[crc32(key.encode()) % partitions].append(body)
        return parts


def warn_once(warnings: list[str], warning: str) -> None:
    """Add a warning unless it is there."""
    if warning not in warnings:
        warnings.append(warning)
