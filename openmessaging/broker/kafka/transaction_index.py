"""Where a partition's open and aborted transactions are."""

from __future__ import annotations

from bisect import bisect_right
from heapq import heappop, heappush

import msgspec


class TransactionIndex(msgspec.Struct, array_like=True, dict=True):
    """The transactions of one partition. Committed ones take no memory: a marker is known by its batch's header."""

    open: dict[int, int] = {}
    """The first offset of each open transaction by producer id, the oldest first."""
    aborted: dict[int, list[int]] = {}
    """By producer id: the first offset of each aborted transaction, and the offset after its marker."""
    end: int = 0
    """The offset after the last marker."""

    def __post_init__(self) -> None:
        # A heap of where each producer's first aborted transaction ends. It is no field, and so not stored.
        # The check of a snapshot loads its outline, in which the lists are empty.
        self._first_ends = sorted((bounds[1], producer_id) for producer_id, bounds in self.aborted.items() if bounds)

    def close(self, producer_id: int, marker: int, *, committed: bool) -> None:
        """End a producer's transaction with the marker at an offset."""
        first, self.end = self.open.pop(producer_id, None), marker + 1
        if first is None or committed:
            return

        if producer_id not in self.aborted:
            heappush(self._first_ends, (self.end, producer_id))
        self.aborted.setdefault(producer_id, []).extend((first, self.end))

    def aborted_from(self, producer_id: int, offset: int) -> int | None:
        """The first offset of the aborted transaction that a producer's batch belongs to, if any. Needs no lock."""
        bounds = self.aborted.get(producer_id, ())
        at = bisect_right(bounds, offset)
        return bounds[at - 1] if at & 1 else None

    def forget_before(self, offset: int) -> None:
        """Forget the aborted transactions whose markers are below an offset."""
        if offset >= self.end:
            self.aborted = {}
            self._first_ends = []

        while self._first_ends and self._first_ends[0][0] <= offset:
            _, producer_id = heappop(self._first_ends)
            bounds = self.aborted[producer_id]
            left = bounds[bisect_right(bounds, offset) & ~1 :]  # A copy, since readers take no lock.
            if left:
                self.aborted[producer_id] = left
                heappush(self._first_ends, (left[1], producer_id))
            else:
                del self.aborted[producer_id]
