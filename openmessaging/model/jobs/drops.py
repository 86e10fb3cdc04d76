"""How a dropped job is reported. A job is *dropped* if its message was taken away before the job had ended.

A store answers for such a job as for an unknown one, and adds the reason and the time. So workflows, unique keys and
chosen ids treat it as gone. Only someone who asks for the job is told that it has failed.
"""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.jobs.types import JobRecord, JobState

_DROPPED = "it was dropped, because"
"""How the error of a dropped job begins."""

_CAUSES: dict[str, str] = {
    DropReason.CANCELLED: "its delayed message was cancelled",
    DropReason.EXPIRED: "its message had expired",
    DropReason.FILTERED: "it did not match the filter of its queue or group",
    DropReason.GROUP_DELETED: "its consumer group was deleted",
    DropReason.PURGED: "its queue was purged",
    DropReason.RETENTION: "its queue had exceeded its retention by age or size",
    DropReason.SKIPPED: "its consumer group was moved past it",
}


def dropped_job(job_id: str, task: str | None, reason: str, dropped_ms: int) -> JobRecord:
    """Return a store's answer for a job that was dropped for a `DropReason`."""
    cause = _CAUSES.get(reason, "its message was deleted")
    return JobRecord(job_id, JobState.UNKNOWN, task=task, error=f"{_DROPPED} {cause}", ended_ms=dropped_ms)


def is_dropped(job: JobRecord) -> bool:
    """Return whether a store's answer is that for a dropped job."""
    return job.state is JobState.UNKNOWN and job.error is not None


def tells_of_drop(error: str | None) -> bool:
    """Return whether the error of a job that a user gets is that of a dropped one."""
    return error is not None and error.startswith(_DROPPED)


def as_shown(job: JobRecord) -> JobRecord:
    """Return a store's answer as a user gets it, to whom a dropped job has failed."""
    return replace(job, state=JobState.FAILED) if is_dropped(job) else job
