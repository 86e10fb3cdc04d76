"""Finds out since when each task has been failing, from the attempts of its jobs that have not succeeded.

No store has an index of attempts. So this reads a bounded number of jobs, and says if that has left any out.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

import msgspec

from openmessaging.model.jobs.call import GROUP
from openmessaging.model.jobs.types import INTERRUPTED, Intervals, JobRow, JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.catalog import Catalog, QueuedRow
from openmessaging.tasks.options import KEEP_RESULTS
from openmessaging.tasks.store.interface import JobFilter, JobQueue, JobStore

_ROWS = 2000
"""How many jobs of each state one call lists. The tasks share them."""
_HISTORIES = 200
"""How many jobs one call reads with all their attempts. The tasks share them too."""
_FEWEST_ROWS, _FEWEST_HISTORIES = 20, 2
"""What a task gets of each, however many tasks there are."""
_WITH_FAILURES = (JobState.RETRYING, JobState.FAILED, JobState.RUNNING)


class TaskFailures(msgspec.Struct, rename="camel"):
    """The failed attempts of one task's jobs that are retrying, running again or failed."""

    task: str
    """The name of the task."""
    failing_since_timestamp: int | None
    """The first failed attempt after the latest success, in milliseconds since the epoch. Null if none followed it.
    If no success is kept, only the last day counts."""
    retrying_since_timestamp: int | None
    """The first failed attempt of the jobs that have attempts left, if any, in milliseconds since the epoch."""
    last_failure_timestamp: int
    """When the latest failed attempt ended, in milliseconds since the epoch."""
    last_success_timestamp: int | None
    """When the latest job succeeded, in milliseconds since the epoch. Null if no such job is kept."""
    error: str | None
    """The error of the latest failed attempt."""
    retried: list[int]
    """For each interval, the failed attempts that were not their job's last."""
    complete: bool
    """False if some jobs were left out. Then the failures may have begun earlier, and be more."""


class _Failure(NamedTuple):
    """One failed attempt."""

    at_ms: int
    error: str | None
    job_state: JobState
    is_last: bool
    """Whether its job has failed for good with it."""


async def failures_by_task(catalog: Catalog, queue: str | None, intervals: Intervals) -> list[TaskFailures]:
    """Describe the tasks that have jobs with failed attempts, in one queue or all. Raises as `Catalog.count`."""
    places: dict[str, dict[JobState, list[JobQueue]]] = defaultdict(lambda: defaultdict(list))
    for found_in, counts in (await catalog.count(queue)).items():
        for each in counts:
            if each.task is not None and each.task != GROUP:
                places[each.task][each.state].append(found_in)

    tasks = sorted(task for task, states in places.items() if states.keys() & _WITH_FAILURES)
    sharing = sum(JobState.RETRYING in places[task] or JobState.FAILED in places[task] for task in tasks)
    store = await catalog.store()

    found = []
    for task in tasks:
        reader = _TaskReader(store, task, places[task], share=1 / max(sharing, 1))
        if failures := await reader.read(intervals):
            found.append(failures)
    return found


class _TaskReader:
    """Reads the failures of one task. `places` has the queues in which it has jobs, by their state."""

    def __init__(self, store: JobStore, task: str, places: dict[JobState, list[JobQueue]], share: float) -> None:
        self._store = store
        self._task = task
        self._places = places
        self._row_limit = max(int(_ROWS * share), _FEWEST_ROWS)
        self._history_limit = max(int(_HISTORIES * share), _FEWEST_HISTORIES)
        self._is_complete = True
        self._has_older_jobs = False
        """Whether a list of jobs went on before the time that was asked for."""

    async def read(self, intervals: Intervals) -> TaskFailures | None:
        """Return the task's failures, or None if none of its jobs has a failed attempt."""
        jobs = await self._list_jobs(JobState.RETRYING) + await self._list_jobs(JobState.RUNNING)
        if not jobs and JobState.FAILED not in self._places:
            return None

        success_ms = await self._last_success_ms()

        # Failed jobs outlast results, so an old failure may have been followed by successes that are forgotten.
        no_success_after_ms = success_ms or now_ms() - int(KEEP_RESULTS * 1000)
        jobs += await self._list_jobs(JobState.FAILED, after_ms=min(no_success_after_ms, intervals.start_ms))
        failures = await self._failures_of(jobs, no_success_after_ms)
        if not failures:
            return None

        latest = max(failures, key=lambda each: each.at_ms)
        after_success = [each.at_ms for each in failures if each.at_ms > no_success_after_ms]
        has_older_failures = self._has_older_jobs or len(after_success) < len(failures)
        if after_success and has_older_failures and not success_ms:
            self._is_complete = False

        unresolved = [each.at_ms for each in failures if each.job_state is not JobState.FAILED]
        return TaskFailures(
            self._task,
            failing_since_timestamp=min(after_success, default=None),
            retrying_since_timestamp=min(unresolved, default=None),
            last_failure_timestamp=latest.at_ms,
            last_success_timestamp=success_ms or None,
            error=latest.error,
            retried=_count_retried(failures, intervals),
            complete=self._is_complete,
        )

    async def _last_success_ms(self) -> int:
        newest = JobFilter(JobState.DONE, self._task, limit=1)
        pages = [await self._store.page(queue, newest) for queue in self._places[JobState.DONE]]
        return max((row.since_ms for page in pages for row in page.jobs), default=0)

    async def _list_jobs(self, state: JobState, after_ms: int = 0) -> list[QueuedRow]:
        """List the newest jobs that came into a state after a time, and have had an attempt that may have failed."""
        found = []
        for queue in self._places[state]:
            rows = await self._list_rows(queue, state, after_ms)

            # A job that has expired, or was dropped or skipped, has failed without a call of its task.
            first_failed = 2 if state is JobState.RUNNING else 1
            found += [QueuedRow(row, queue) for row in rows if row.attempt >= first_failed]
        return found

    async def _list_rows(self, queue: JobQueue, state: JobState, after_ms: int) -> list[JobRow]:
        rows: list[JobRow] = []
        limit = _FEWEST_ROWS  # Most failed jobs are old, so the first page is small.
        while limit > 0:
            page = await self._store.page(queue, JobFilter(state, self._task, limit, rows[-1].cursor if rows else ""))
            recent = [row for row in page.jobs if row.since_ms > after_ms]
            rows += recent

            has_older_jobs = len(recent) < len(page.jobs)
            self._has_older_jobs |= has_older_jobs
            if has_older_jobs or not page.more:
                return rows

            limit = self._row_limit - len(rows) if recent else 0

        self._is_complete = False
        return rows

    async def _failures_of(self, jobs: list[QueuedRow], success_ms: int) -> list[_Failure]:
        """Return the failed attempts of jobs. A row has only the latest, so the others take a call for each job."""

        def has_begun_early(job: QueuedRow) -> tuple[bool, int, int]:
            is_resolved = job.row.state is JobState.FAILED and job.row.since_ms <= success_ms
            return is_resolved, -job.row.attempt, job.row.since_ms

        repeated = sorted((job for job in jobs if job.row.attempt > 1), key=has_begun_early)
        unread = repeated[self._history_limit :]
        self._is_complete &= not unread

        failures = []
        for job in repeated[: self._history_limit]:
            failures += await self._read_history(job)

        for row, _ in [job for job in jobs if job.row.attempt == 1] + unread:
            if row.state is not JobState.RUNNING:
                failures.append(_Failure(row.since_ms, row.error, row.state, row.state is JobState.FAILED))
        return failures

    async def _read_history(self, job: QueuedRow) -> list[_Failure]:
        record = (await self._store.get([job.queue], job.row.id)).get(job.queue)
        if record is None or record.state not in _WITH_FAILURES:  # It has ended or was retried meanwhile.
            return []

        # A store keeps only the first attempt and the latest ones.
        self._is_complete &= len(record.attempts) >= record.attempt

        failed = [each for each in record.attempts if each.error not in (None, INTERRUPTED)]
        last = failed[-1] if failed and record.state is JobState.FAILED else None
        return [_Failure(each.ended_ms or each.started_ms, each.error, record.state, each is last) for each in failed]


def _count_retried(failures: list[_Failure], intervals: Intervals) -> list[int]:
    counts = [0] * intervals.count
    for failure in failures:
        if not failure.is_last and intervals.start_ms <= failure.at_ms < intervals.end_ms:
            counts[(failure.at_ms - intervals.start_ms) // intervals.step_ms] += 1
    return counts
