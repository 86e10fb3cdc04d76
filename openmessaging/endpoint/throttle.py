"""Fairness between the clients that read from a store and all other requests, across protocols."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence

from openmessaging.model.driver.replay import Delivery

BATCHES_PER_ITERATION = 100
"""Approximate number of batches read per event-loop iteration."""
BYTES_PER_BATCH = 8 << 10
"""Bytes that cost as much time as one batch."""


class ReadThrottle:
    """Limits how much all clients together read from the store per event-loop iteration.

    Reads over the limit wait for a later iteration, so that other requests are served in between.
    """

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._ticking = False

    def has_room(self) -> bool:
        """Return whether a read is allowed without waiting."""
        return self._taken < BATCHES_PER_ITERATION and not self._waiting

    async def acquire(self) -> None:
        """Wait, in FIFO order, until a read is allowed. Returns at once if this iteration has budget left."""
        if not self.has_room():
            mine = asyncio.get_running_loop().create_future()
            self._waiting.append(mine)
            await mine

    def take(self, deliveries: Sequence[Delivery]) -> int:
        """Charge deliveries to the budget and return their size in bytes."""
        size = sum([len(each.data) for each in deliveries])
        self.charge(len(deliveries), size)
        return size

    def charge(self, batches: int, size: int) -> None:
        """Charge a number of batches with `size` bytes in all."""
        self._taken += batches + size // BYTES_PER_BATCH
        if not self._ticking:
            self._ticking = True
            asyncio.get_running_loop().call_soon(self._next)

    def _next(self) -> None:
        """Reset the budget and wake one waiter; a single one may use it all."""
        self._taken = 0
        while self._waiting:
            first = self._waiting.popleft()
            if not first.done():  # else it was cancelled
                first.set_result(None)
                asyncio.get_running_loop().call_soon(self._next)
                return
        self._ticking = False
