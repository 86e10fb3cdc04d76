"""Turns the rows of a job table into the records, pages and cursors of the job store."""

from __future__ import annotations

import re

from msgspec.structs import replace

from openmessaging.model.jobs.drops import dropped_job
from openmessaging.model.jobs.operations import invalid_cursor
from openmessaging.model.jobs.table import StoredJob
from openmessaging.model.jobs.types import (
    ENDED,
    LISTED_PROGRESS_BYTES,
    LOST,
    AttemptRecord,
    EncodedValue,
    JobRecord,
    JobRow,
    JobState,
)

_CURSOR = re.compile("([0-9a-f]{12})([^\0]*)")
"""A job's `since_ms`, and then its id."""


def to_record(job: StoredJob) -> JobRecord:
    """Return all that a row tells of its job."""
    if job.state is JobState.UNKNOWN:
        if job.error and not job.moved_to:
            return dropped_job(job.id, job.task, job.error, job.since_ms)
        return JobRecord(job.id, job.state, moved_to=job.moved_to)

    attempts = [each if each.ended_ms else replace(each, error=LOST) for each in job.attempts]
    if job.started_ms:
        error = None if job.state is JobState.RUNNING else LOST
        attempts.append(AttemptRecord(job.attempt, job.worker or "", job.started_ms, error=error))

    has_value = job.state in (JobState.RUNNING, JobState.DONE)
    return JobRecord(
        id=job.id,
        state=job.state,
        attempt=_counted_attempts(job),
        task=job.task,
        call=job.call,
        value=EncodedValue(job.encoding, job.value) if has_value else EncodedValue(),
        secrets=job.secrets,
        error=_error_of(job),
        enqueued_ms=job.enqueued_ms,
        ended_ms=job.since_ms if job.state in ENDED else 0,
        attempts=attempts,
        retry_ms=_retry_ms(job),
        due_ms=job.due_ms,
    )


def to_row(job: StoredJob) -> JobRow:
    """Return a job as a list shows it."""
    attempt = _counted_attempts(job)
    shows_progress = job.state is JobState.RUNNING and 0 < len(job.value) <= LISTED_PROGRESS_BYTES
    return JobRow(
        id=job.id,
        state=job.state,
        task=job.task,
        since_ms=job.since_ms,
        attempt=attempt,
        worker=job.worker if attempt else None,
        due_ms=None if attempt else job.due_ms,
        progress=EncodedValue(job.encoding, job.value) if shows_progress else EncodedValue(),
        error=_error_of(job),
        cursor=f"{job.since_ms:012x}{job.id}",
        call=job.call or b"",
        run_ms=job.run_ms if attempt and not job.started_ms else None,
        retry_ms=_retry_ms(job),
    )


def position_of(cursor: str) -> tuple[int, str] | None:
    """Return the time and the id in a cursor, or None for the first page. Raises `ErrorKind.BAD_ARGUMENT`."""
    if not cursor:
        return None

    parts = _CURSOR.fullmatch(cursor)
    if parts is None:
        raise invalid_cursor(cursor)
    return int(parts[1], 16), parts[2]


def _counted_attempts(job: StoredJob) -> int:
    was_given_back = job.state is JobState.WAITING and job.attempt > 0
    return job.attempt - 1 if was_given_back else job.attempt


def _retry_ms(job: StoredJob) -> int:
    is_between_runs = job.state in (JobState.WAITING, JobState.RETRYING) and not job.started_ms
    return job.since_ms + job.delay_ms if is_between_runs and job.delay_ms > 0 else 0


def _error_of(job: StoredJob) -> str | None:
    if job.state in (JobState.RUNNING, JobState.DONE, JobState.CANCELLED):
        return None

    has_lost_its_worker = job.state is JobState.RETRYING and job.started_ms > 0
    return LOST if has_lost_its_worker else job.error
