"""Counts the attempts of a worker."""

from __future__ import annotations

from collections import Counter

from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.report import AttemptReport


class JobMetrics:
    """The figures of one worker."""

    def __init__(self, queue: JobQueue, tasks: TaskRegistry) -> None:
        self._queue = queue
        self._tasks = tasks
        self._outcomes: Counter[tuple[str | None, str | None]] = Counter()

    def count(self, job: ClaimedJob, report: AttemptReport) -> None:
        """Count an attempt that has ended."""
        self._outcomes[job.task if job.definition else None, report.outcome] += 1
