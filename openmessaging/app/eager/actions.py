"""`EagerActions`: what the handle of an eager job can do besides reading and cancelling it."""

from __future__ import annotations

from collections import Counter

from openmessaging.app.eager.history import JobHistory
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import GROUP
from openmessaging.model.jobs.types import ENDED, JobRecord, JobState
from openmessaging.tasks.workflows.access import FoundJob
from openmessaging.tasks.workflows.outcome import WorkflowProgress


class EagerActions:
    """The `JobActions` of an app in eager mode."""

    def __init__(self, history: JobHistory) -> None:
        self._history = history

    async def retry(self, job_id: str) -> int:
        """Return 0 unless the job has failed. Then raise `ErrorKind.BAD_ARGUMENT`, since there are no dead letters."""
        job = self._history.get(job_id)
        if job is None or job.record.state is not JobState.FAILED:
            return 0

        step = "Enqueue it again, or test retries with a worker or under SyncTestApp"
        raise bad_argument(f"the job {job_id} cannot be retried in eager mode", next_step=step, field="eager")

    async def run_now(self, job_id: str) -> bool:  # noqa: ARG002
        """Return False, since no eager job waits for its time."""
        return False

    async def progress(self, record: JobRecord) -> WorkflowProgress | None:
        """Count the jobs of a job's workflow."""
        jobs = self._workflow_of(record)
        if not jobs:
            return None

        states = Counter(job.record.state for job in jobs if job.record.task != GROUP)
        return WorkflowProgress(
            id=jobs[-1].record.id,
            total=states.total(),
            done=states[JobState.DONE],
            failed=states[JobState.FAILED],
            cancelled=states[JobState.CANCELLED],
            unfinished=sum(count for state, count in states.items() if state not in ENDED),
        )

    async def members(self, record: JobRecord, state: JobState | None, limit: int, after: str = "") -> list[FoundJob]:
        """List the jobs of a job's workflow."""
        jobs = self._workflow_of(record)
        ids = [job.record.id for job in jobs]
        if after in ids:
            jobs = jobs[ids.index(after) + 1 :]

        return [job for job in jobs if job.record.task != GROUP and state in (None, job.record.state)][:limit]

    def _workflow_of(self, record: JobRecord) -> list[FoundJob]:
        job = self._history.get(record.id)
        if job is None:
            return []

        known = filter(None, map(self._history.get, job.workflow))
        return [FoundJob.of(each.queue, each.record) for each in known]
