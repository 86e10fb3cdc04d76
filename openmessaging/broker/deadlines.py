"""Names in the order of their deadlines, so that finding the due ones does not look at the others."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from operator import itemgetter


class Deadlines[Time: (int, float)]:
    """Keeps one deadline for each name.

    Unlike a heap, it leaves no stale entries behind, which one unlucky call would have to remove. A change moves part
    of a list in memory, so it suits collections that have a limit, up to some 100,000 names.
    """

    def __init__(self) -> None:
        self._by_name: dict[str, Time] = {}
        self._ordered: list[tuple[Time, str]] = []

    def __len__(self) -> int:
        return len(self._ordered)

    def put(self, name: str, deadline: Time) -> None:
        """Set or replace a deadline."""
        self.discard(name)
        self._by_name[name] = deadline
        insort(self._ordered, (deadline, name))

    def discard(self, name: str) -> None:
        """Remove a deadline, if there is one."""
        deadline = self._by_name.pop(name, None)
        if deadline is not None:
            del self._ordered[bisect_left(self._ordered, (deadline, name))]

    def earliest(self) -> Time | None:
        """Return the first deadline, or None if there is none."""
        return self._ordered[0][0] if self._ordered else None

    def due(self, now: Time, limit: int) -> list[str]:
        """Return up to `limit` names whose deadlines have come, the earliest first. They stay until discarded."""
        count = bisect_right(self._ordered, now, key=itemgetter(0))
        return [self._ordered[at][1] for at in range(min(count, limit))]
