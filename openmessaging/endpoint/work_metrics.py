"""The metrics that say whether work gets done. A server and a dashboard export them under the same names."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Iterable

from openmessaging.endpoint.exposition import OTHERS, Family, Gauge, labels
from openmessaging.model.jobs.types import JobCount, JobState

NO_GROUP = "(none)"
"""Stands for the group of a queue that no consumer has joined yet."""
_STATES = [state for state in JobState if state is not JobState.UNKNOWN]


class IdleTimes:
    """Remembers when a scrape last found nothing ready in each group.

    A store knows when a message was due, but not when it was given back, or when a pause, a limit or its key let it go.
    Without this bound, the age would jump to hours at such a moment.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._idle_at: dict[str, float] = {}

    def bound(self, ages: Family) -> Family:
        """Limit each group's age to the time since a scrape last found no work ready in that group."""
        now = self._clock()
        before, self._idle_at = self._idle_at, {}

        bounded = Family(ages.name, ages.kind, ages.help)
        for suffix, label_set, age in ages.samples:
            idle_at = self._idle_at[label_set] = before.get(label_set, -math.inf) if age else now
            bounded.samples.append((suffix, label_set, min(age, round(now - idle_at, 3))))
        return bounded


class WorkMetrics:
    """Collects one scrape. The groups after the first `max_series` are merged as `(others)`."""

    def __init__(self, max_series: int, idle_times: IdleTimes) -> None:
        self._max_series = max_series
        self._idle_times = idle_times
        self._named: set[tuple[str, str]] = set()

        help = "How long the oldest job or message that could start now has waited for a consumer"
        self._ages = Gauge("oms_group_oldest_ready_age_seconds", help, is_maximum=True)
        self._consumers = Gauge("oms_group_consumers", "Workers and consumers that are connected")
        self._jobs = Gauge("oms_group_jobs", "Jobs by state, as far as they are still kept")

    def add_ready_age(self, queue: str, group: str | None, seconds: float) -> None:
        """Report for how long a group's work has been ready."""
        self._ages.add(labels(self._names(queue, group)), seconds)

    def add_consumers(self, queue: str, group: str | None, count: int) -> None:
        """Report the consumers of a group."""
        self._consumers.add(labels(self._names(queue, group)), count)

    def add_jobs(self, queue: str, group: str | None, counts: Iterable[JobCount]) -> None:
        """Report the jobs of a group. Every state gets a series, so that a chart falls to 0 instead of ending."""
        by_state = Counter[JobState]()
        for each in counts:
            by_state[each.state] += each.count

        names = self._names(queue, group)
        for state in _STATES:
            self._jobs.add(labels({**names, "state": state.value}), by_state[state])

    def families(self) -> list[Family]:
        """Return what was reported."""
        return [self._idle_times.bound(self._ages.family()), self._consumers.family(), self._jobs.family()]

    def _names(self, queue: str, group: str | None) -> dict[str, str]:
        key = (queue, group or NO_GROUP)
        if queue != OTHERS and len(self._named) < self._max_series:
            self._named.add(key)

        if key not in self._named:
            return {"queue": OTHERS, "group": OTHERS}
        return {"queue": queue, "group": group or NO_GROUP}
