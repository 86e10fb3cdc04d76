"""Decides whether the job that holds a unique key has expired, in which case no enqueue may be merged into it.

The job tables of PostgreSQL and Redis have the same rule in SQL and Lua. `spec/tasks.md` states it.
"""

from __future__ import annotations

from openmessaging.model.jobs.call import read_call_or_empty
from openmessaging.model.jobs.types import JobRecord, JobState


def is_too_late(job: JobRecord, taken_ms: int, now_ms: int) -> bool:
    """Return whether a job's ttl had passed when its running attempt began, or will have when its next can begin.

    `taken_ms` is when the job took its key. If that was after its first attempt, it was retried by hand, and such a
    job never expires. A debounced job is never too late either, since an enqueue gives it a new due time.
    """
    call = read_call_or_empty(job.call)
    was_retried_by_hand = bool(job.attempts) and taken_ms > job.attempts[0].started_ms
    if call.ttl is None or call.burst is not None or was_retried_by_hand:
        return False

    start_ms = max(now_ms, job.retry_ms)
    if job.state is JobState.RUNNING and job.attempts:
        start_ms = job.attempts[-1].started_ms

    due_ms = call.due_ms or job.enqueued_ms or now_ms
    return start_ms >= due_ms + call.ttl * 1000
