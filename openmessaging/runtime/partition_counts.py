"""A connection's cache of partition counts, so that a send with a key needs one round trip."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic

MAX_AGE = 1.0
"""Maximum age of a cached partition count, in seconds. Another client may delete and recreate the queue."""


class PartitionCounts:
    """A short-lived cache of the number of partitions of each queue."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._until = 0.0

    def get(self, queue: str) -> int | None:
        """Return a queue's number of partitions; None if it is unknown or expired. Thread-safe."""
        return self._counts.get(queue) if monotonic() < self._until else None

    async def fetch(self, queue: str, counting: Awaitable[int]) -> int:
        """Await a queue's number of partitions, and cache it unless `clear` was called meanwhile."""
        counts = self._unexpired()
        count = counts[queue] = await counting
        return count

    def fetch_blocking(self, queue: str, count_of: Callable[[str], int]) -> int:
        """Like `fetch`, for any thread."""
        counts = self._unexpired()
        count = counts[queue] = count_of(queue)
        return count

    def _unexpired(self) -> dict[str, int]:
        if monotonic() >= self._until:
            self._counts = {}
            self._until = monotonic() + MAX_AGE
        return self._counts

    def clear(self) -> None:
        """Forget all counts."""
        self._counts = {}
