"""The parts of a system that a fail-over needs."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager

from openmessaging.testing.servers import Server

QUEUE = "bench"
TIMEOUT = 120.0
Send = Callable[[bytes], Awaitable[object]]
"""Sends a body, and returns when it is confirmed."""


class System(ABC):
    """Nodes with one queue that all of them store."""

    nodes: Sequence[Server]

    @abstractmethod
    async def start(self) -> None:
        """Start the nodes and create the queue."""

    @abstractmethod
    async def leader(self) -> Server:
        """Wait until all replicas are up to date, and return the node that leads the queue."""

    @abstractmethod
    def connect(self, node: Server) -> AbstractAsyncContextManager[Send]:
        """A client of one node."""

    def close(self) -> None:
        """Kill the nodes."""
        for node in self.nodes:
            node.kill()


async def eventually[Result](attempt: Callable[[], Awaitable[Result | None]], *errors: type[Exception]) -> Result:
    """Repeat an attempt until it neither returns None nor raises one of the errors."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            try:
                if (result := await attempt()) is not None:
                    return result
            except errors:
                pass
            await asyncio.sleep(0.05)
