"""Counts and times the attempts of a worker by task, and exports the figures for Prometheus."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from openmessaging.endpoint.exposition import Family

if TYPE_CHECKING:
    from openmessaging.tasks.worker.report import AttemptReport

BUCKETS = (0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0, 21600.0)
"""The upper bounds of the histograms, in seconds."""
_USUAL_OUTCOMES = ("done", "retrying", "failed")
"""These are exported from the start, because Prometheus sees no increase in the first sample of a series."""


class Durations(msgspec.Struct, array_like=True):
    """A histogram that can be sent to another process."""

    counts: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BUCKETS) + 1))
    seconds: float = 0.0

    def observe(self, seconds: float) -> None:
        """Count a duration."""
        self.counts[bisect_left(BUCKETS, seconds)] += 1
        self.seconds += seconds

    def add(self, other: Durations) -> None:
        """Add the durations of another histogram."""
        self.counts = [own + added for own, added in zip(self.counts, other.counts, strict=True)]
        self.seconds += other.seconds


class TaskStats(msgspec.Struct, array_like=True):
    """The figures of one task in one queue."""

    queue: str
    task: str
    running: int = 0
    outcomes: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(_USUAL_OUTCOMES, 0))
    waits: Durations = msgspec.field(default_factory=Durations)
    runs: Durations = msgspec.field(default_factory=Durations)

    def add(self, other: TaskStats) -> None:
        """Add the figures of another worker."""
        self.running += other.running
        self.waits.add(other.waits)
        self.runs.add(other.runs)
        for outcome, count in other.outcomes.items():
            self.outcomes[outcome] = self.outcomes.get(outcome, 0) + count


_decode = msgspec.json.Decoder(list[TaskStats]).decode


class JobMetrics:
    """The figures of the jobs in one queue. `tasks` are exported from the start, and others once they are seen."""

    def __init__(self, queue: str, tasks: Iterable[str]) -> None:
        self._queue = queue
        self._by_task = {task: TaskStats(queue, task) for task in tasks}

    def count(self, report: AttemptReport) -> None:
        """Count an attempt that has ended."""
        stats = self._by_task.get(report.task)
        if stats is None:
            stats = self._by_task[report.task] = TaskStats(self._queue, report.task)

        stats.outcomes[report.outcome] = stats.outcomes.get(report.outcome, 0) + 1
        if report.run_seconds is not None:
            stats.runs.observe(report.run_seconds)
        if report.queue_seconds is not None:
            stats.waits.observe(report.queue_seconds)

    def stats(self, running_tasks: Iterable[str | None]) -> list[TaskStats]:
        """Return the figures, given the task of each running job. Any thread may ask."""
        found = self._by_task.copy()
        for task, count in Counter(filter(None, running_tasks)).items():
            found[task] = replace(found.get(task) or TaskStats(self._queue, task), running=count)
        return list(found.values())


class JobTotals:
    """The figures of several worker processes. Those of a process that has ended are kept, so no counter falls."""

    def __init__(self) -> None:
        self._current: dict[object, msgspec.Raw] = {}
        self._past: list[TaskStats] = []

    def update(self, worker: object, stats: msgspec.Raw) -> None:
        """Replace the figures of a worker. They stay JSON until they are needed."""
        self._current[worker] = stats

    def retire(self, worker: object) -> None:
        """Note that a worker has ended."""
        last = [replace(stats, running=0) for stats in _decode(self._current.pop(worker, b"[]"))]
        self._past = _summed([self._past, last])

    def stats(self) -> list[TaskStats]:
        """Return the sums."""
        return _summed([self._past, *map(_decode, self._current.values())])


def _summed(workers: Iterable[list[TaskStats]]) -> list[TaskStats]:
    sums: dict[tuple[str, str], TaskStats] = {}
    for worker in workers:
        for stats in worker:
            key = (stats.queue, stats.task)
            sums.setdefault(key, TaskStats(*key)).add(stats)
    return list(sums.values())


def job_families(tasks: Iterable[TaskStats]) -> list[Family]:
    """Return the metrics of jobs."""
    attempts = Family("oms_job_attempts_total", "counter", "Attempts at jobs that have ended")
    running = Family("oms_jobs_running", "gauge", "Jobs that run now")
    waits = Family("oms_job_wait_seconds", "histogram", "Time from when a job is due until its first attempt")
    runs = Family("oms_job_run_seconds", "histogram", "Running time of an attempt")

    for stats in tasks:
        names = {"queue": stats.queue, "task": stats.task}
        for outcome, count in stats.outcomes.items():
            attempts.add(count, {**names, "outcome": outcome})
        running.add(stats.running, names)
        waits.add_histogram(BUCKETS, stats.waits.counts, stats.waits.seconds, names)
        runs.add_histogram(BUCKETS, stats.runs.counts, stats.runs.seconds, names)
    return [attempts, running, waits, runs]
