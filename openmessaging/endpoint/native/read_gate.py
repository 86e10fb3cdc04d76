"""Backpressure on the fetches and bulk reads of one connection."""

from __future__ import annotations

import asyncio

from openmessaging.endpoint.throttle import ReadThrottle


class ReadGate:
    """Holds back reads from the store until the client can take more data and the server's throttle allows them.

    Args:
        throttle: the limit that all connections share.
        max_unsent_bytes: how much may be leased for the client but not sent yet.
    """

    def __init__(self, throttle: ReadThrottle, max_unsent_bytes: int) -> None:
        self.throttle = throttle
        self.client_reads = True
        """Whether the client is reading from its socket."""
        self._room = max_unsent_bytes
        self._line = asyncio.Lock()
        self._changed = asyncio.Event()

    def is_open(self) -> bool:
        """Return whether a read may begin without a call of `wait`."""
        return self.client_reads and self._room >= 0 and not self._line.locked() and self.throttle.has_room()

    async def wait(self) -> None:
        """Wait, in the order of arrival, until a read may begin."""
        async with self._line:
            while not self.client_reads or self._room < 0:
                self._changed.clear()
                await self._changed.wait()
            await self.throttle.acquire()

    def set_client_reads(self, reads: bool) -> None:
        """Record that the client has stopped or resumed reading from its socket."""
        self.client_reads = reads
        self._changed.set()

    def reserve(self, size: int) -> None:
        """Count bytes that are leased for the client but cannot be sent yet."""
        self._room -= size

    def release(self, size: int) -> None:
        """Stop counting bytes that were reserved."""
        self._room += size
        self._changed.set()
