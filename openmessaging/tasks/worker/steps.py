"""A worker's part in chains and groups: what follows from the end of a job, and from its retry by hand."""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.call import JOIN
from openmessaging.model.jobs.types import ENDED, JobOutcome, JobState
from openmessaging.tasks.store.changes import Changes, StepOutcome
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.workflows import retrying


def changes_after(services: WorkerServices, job: ClaimedJob, outcome: JobOutcome, *, has_called_task: bool) -> Changes:
    """Return the changes that follow from an outcome: the next steps, and the locks and pending jobs to delete."""
    has_follow_up = job.call.then or job.call.notes
    if outcome.state not in ENDED or not has_follow_up or job.task == JOIN:
        return Changes()

    if outcome.state is JobState.DONE:
        step_outcome = StepOutcome(outcome.state, msgspec.Raw(outcome.result.data), secrets=outcome.secrets)
    else:
        step_outcome = StepOutcome(outcome.state, job_id=job.id, error=outcome.error or "")

    workflow = services.workflow()
    workflow.end_job(services.queue.name, job.id, job.call, step_outcome, job.repairs)
    if not has_called_task:
        workflow.end_burst(services.queue.name, job.id, job.call)

    return workflow.changes


async def revive(services: WorkerServices, job: ClaimedJob) -> None:
    """Restore the unique lock and the later steps of a failed job. A redrive of its dead letter has not done that."""
    if not job.call.then and not job.call.notes:
        return

    await services.control.ending.prepare_retry(job.call)
    await retrying.revive(services.control.access, services.queue, job.id, job.call)
