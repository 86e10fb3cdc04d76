"""When leases expire, and when groups are woken for their retries. Both are soft state."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush

from openmessaging.broker.group import HeldLease
from openmessaging.broker.offset_set import lowest_bit

AT_ONCE = 250
"""The most leases or wake-ups that are handled in one hold of the store's lock."""
_SLACK = 1_000
"""Stale lease deadlines that are tolerated before they are swept out."""
_SWEPT_PER_PUSH = 16
_WINDOW_MS = 1_024


class LeaseDeadlines:
    """The deadlines of leases in a heap. An entry goes stale when its lease ends or is extended."""

    __slots__ = ("_heap", "_leases", "_unswept")

    def __init__(self, leases: dict[int, HeldLease]) -> None:
        self._leases = leases
        self._heap = [(lease.deadline_ms, lease.id) for lease in leases.values()]
        heapify(self._heap)
        self._unswept: list[tuple[int, int]] = []
        """An earlier heap with many stale entries. Each push moves a few of the others over."""

    def __len__(self) -> int:
        return len(self._heap) + len(self._unswept)

    def push(self, deadline_ms: int, lease_id: int) -> None:
        """Add the deadline of a lease, or the end of its grace period."""
        heappush(self._heap, (deadline_ms, lease_id))
        if self._unswept:
            self._sweep()
        elif len(self._heap) > 2 * len(self._leases) + _SLACK:
            self._heap, self._unswept = [], self._heap

    def next_ms(self) -> int | None:
        """Return the next deadline. Behind very many stale entries, it is an earlier time."""
        dropped = 0
        while self._heap or self._unswept:
            heap = self._heap
            if self._unswept and (not heap or self._unswept[0] < heap[0]):
                heappush(heap, heappop(self._unswept))

            deadline_ms, lease_id = heap[0]
            lease = self._leases.get(lease_id)
            is_current = lease is not None and (lease.deadline_ms == deadline_ms or self.lease_of(heap[0]))
            if is_current or dropped == AT_ONCE:
                return deadline_ms

            heappop(heap)
            dropped += 1
        return None

    def pop_expired(self, now_ms: int) -> Iterator[HeldLease]:
        """Take out the leases that have expired, the earliest first. A lease may come twice."""
        last_size = len(self) - AT_ONCE
        for _ in range(AT_ONCE):
            deadline_ms = self.next_ms()
            if deadline_ms is None or deadline_ms > now_ms:
                return

            lease = self.lease_of(heappop(self._heap))
            if lease is not None and lease.grace_until_ms > now_ms:
                heappush(self._heap, (lease.grace_until_ms, lease.id))
            elif lease is not None:
                yield lease

            if len(self) <= last_size:  # stale entries count as well
                return

    def entries(self) -> list[tuple[int, int]]:
        """Return the deadline and the lease id of each entry, stale or not."""
        return self._heap + self._unswept

    def _sweep(self) -> None:
        for entry in self._unswept[-_SWEPT_PER_PUSH:]:
            if entry[1] in self._leases and self.lease_of(entry):
                heappush(self._heap, entry)
        del self._unswept[-_SWEPT_PER_PUSH:]  # a heap without its last entries is still a heap

    def lease_of(self, entry: tuple[int, int]) -> HeldLease | None:
        """Return the lease of an entry, unless the entry is stale."""
        deadline_ms, lease_id = entry
        lease = self._leases.get(lease_id)
        if lease is None:
            return None

        ends_grace = lease.deadline_ms < deadline_ms == lease.grace_until_ms
        return lease if lease.deadline_ms == deadline_ms or ends_grace else None


class WakeTimes:
    """The times at which groups are woken. A group's times within about a second share a bitmap of milliseconds."""

    __slots__ = ("_heap", "_shift_ms", "_windows", "next_ms")

    def __init__(self) -> None:
        self._windows: dict[tuple[int, int], int] = {}
        """By group id and the window's number."""
        self._heap: list[tuple[int, int]] = []
        """A time and a group id, at least for the earliest time of each window."""
        self._shift_ms = 0
        """How far the clock was set back in all. The stored times are later by so much."""
        self.next_ms: int | None = None
        """The earliest time."""

    def add(self, due_ms: int, group_id: int) -> None:
        """Have a group woken at a time."""
        time = due_ms + self._shift_ms
        number, bit = divmod(time, _WINDOW_MS)
        window = self._windows.get((group_id, number), 0)
        self._windows[group_id, number] = window | 1 << bit

        is_earliest = not window & ((2 << bit) - 1)
        if is_earliest:
            heappush(self._heap, (time, group_id))
            self._find_next()

    def pop_due(self, now_ms: int) -> set[int]:
        """Take out the times that have come, and return the ids of their groups."""
        due: set[int] = set()
        now = now_ms + self._shift_ms
        for _ in range(AT_ONCE):
            if not self._heap or self._heap[0][0] > now:
                break
            time, group_id = heappop(self._heap)
            self._clear(group_id, time // _WINDOW_MS, now)
            due.add(group_id)

        self._find_next()
        return due

    def set_back(self, by_ms: int) -> None:
        """Move all times earlier after the clock was set back."""
        self._shift_ms += by_ms
        self._find_next()

    def _clear(self, group_id: int, number: int, now: int) -> None:
        """Remove the times up to `now` from a window."""
        base = number * _WINDOW_MS
        passed = min(now + 1 - base, _WINDOW_MS)
        window = self._windows.pop((group_id, number), 0)
        rest = window >> passed << passed
        if not rest:
            return

        self._windows[group_id, number] = rest
        if rest != window:
            heappush(self._heap, (base + lowest_bit(rest), group_id))

    def _find_next(self) -> None:
        self.next_ms = self._heap[0][0] - self._shift_ms if self._heap else None
