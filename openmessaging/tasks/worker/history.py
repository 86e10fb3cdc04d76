"""What a job's stored attempts tell of the runs before the present one."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.model.jobs.types import INTERRUPTED, LOST, AttemptRecord
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.worker.claimed import ClaimedJob

CHILD_CRASH = "builtins.ChildProcessError"
"""The exception of an attempt whose child process has died."""


async def earlier_runs(store: JobStore, queue: JobQueue, job: ClaimedJob) -> list[AttemptRecord]:
    """Read the runs of a claimed job that are over, the oldest first."""
    record = (await store.get([queue], job.id)).get(queue)
    runs = [] if record is None else list(record.attempts)

    lists_present_run = bool(runs) and runs[-1].number == job.attempt and not runs[-1].ended_ms
    return runs[:-1] if lists_present_run else runs


def has_interruption(runs: Sequence[AttemptRecord], attempt: int) -> bool:
    """Return whether a shutdown or a crash has cut short one of the runs before this attempt."""
    return losses_in_a_row(runs, attempt) > 0 or any(map(_is_interrupted, runs))


def losses_in_a_row(runs: Sequence[AttemptRecord], attempt: int) -> int:
    """Return how many of the attempts right before this one were lost with their workers.

    An attempt that is not listed was lost too: its worker has died before the record of its start was stored.
    """
    latest = {run.number: run for run in runs}  # A retry by hand uses the numbers again.
    ended = [number for number, run in latest.items() if number < attempt and not _is_lost(run)]
    return attempt - 1 - max(ended, default=0)


def _is_interrupted(run: AttemptRecord) -> bool:
    return _is_lost(run) or run.exception == CHILD_CRASH


def _is_lost(run: AttemptRecord) -> bool:
    # If the latest run of an attempt was shut down, another has followed it and has left no record.
    return not run.ended_ms or (run.error or "").startswith((LOST, INTERRUPTED))
