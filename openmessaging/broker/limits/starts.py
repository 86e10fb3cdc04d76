"""Counts the recent starts of a task that has a rate."""

from __future__ import annotations

from openmessaging.broker.paged_dict import PagedDict
from openmessaging.model.jobs.types import TaskLimit

Buckets = tuple[tuple[int, int], ...]
"""The starts that expire together, as the time of the last one in ms and their number. The earliest come first."""
_BUCKETS_PER_PERIOD = 32


class RecentStarts:
    """Keeps the starts of each key for one period.

    A bucket has the time of its starts, not that of their expiry, so that a new period holds for them at once.
    """

    def __init__(self, limit: TaskLimit) -> None:
        self.limit = limit
        self.by_key: PagedDict[str, Buckets] = PagedDict()
        """The key whose last start is the oldest comes first."""

    def left(self, key: str, now_ms: int) -> int:
        """Return how many starts a key has left, which may be negative after its rate was lowered."""
        return self.limit.starts - sum([count for _, count in self._current(key, now_ms)])

    def next_start_ms(self, key: str, now_ms: int) -> int:
        """Return when a key gets its next start, or 0 if it has one left."""
        total = 0
        for last_ms, count in reversed(self._current(key, now_ms)):
            total += count
            if total >= self.limit.starts:
                return self._expiry_ms(last_ms)
        return 0

    def add(self, key: str, now_ms: int) -> None:
        """Count a start."""
        buckets = self._current(key, now_ms)
        if buckets and self._bucket_of(buckets[-1][0]) >= self._bucket_of(now_ms):
            last_ms, count = buckets.pop()
            buckets.append((max(last_ms, now_ms), count + 1))
        else:
            buckets.append((now_ms, 1))

        if key in self.by_key:
            del self.by_key[key]
        self.by_key[key] = tuple(buckets)

    def refund(self, key: str, start_ms: int) -> None:
        """Take a start back, unless it is forgotten already."""
        counts = dict(self.by_key.get(key) or ())
        last_ms = next((each for each in counts if self._bucket_of(each) == self._bucket_of(start_ms)), None)
        if last_ms is None:
            return

        counts[last_ms] -= 1
        if not counts[last_ms]:
            del counts[last_ms]

        if counts:
            self.by_key[key] = tuple(counts.items())
        else:
            del self.by_key[key]

    def has_idle_key(self, now_ms: int) -> bool:
        """Return whether all starts of the first key have expired."""
        key = next(iter(self.by_key), None)
        return key is not None and not self._current(key, now_ms)

    def forget_idle_keys(self, now_ms: int, max_keys: int) -> int:
        """Forget up to `max_keys` keys whose starts have all expired, and return how many there were."""
        forgotten = 0
        while forgotten < max_keys and self.has_idle_key(now_ms):
            self.by_key.popitem()
            forgotten += 1
        return forgotten

    def _current(self, key: str, now_ms: int) -> list[tuple[int, int]]:
        buckets = list(self.by_key.get(key) or ())
        while buckets and self._expiry_ms(buckets[0][0]) <= now_ms:
            del buckets[0]
        return buckets

    def _expiry_ms(self, last_ms: int) -> int:
        """Return when a bucket stops counting, given the time of its last start."""
        return last_ms + self.limit.period_ms

    def _bucket_of(self, start_ms: int) -> int:
        width_ms = max(self.limit.period_ms // _BUCKETS_PER_PERIOD, 1)
        return start_ms // width_ms
