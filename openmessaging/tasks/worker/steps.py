"""A worker's part in chains and groups: what follows from the end of a job, its retry by hand, or its move."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.call import JOIN
from openmessaging.model.jobs.types import ENDED, JobOutcome, JobState
from openmessaging.model.jobs.workflow_record import spans_queues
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


async def announce_move(services: WorkerServices, job: ClaimedJob, target: str) -> None:
    """Note a job's move in the queue of its workflow's last job too, since the queue that it leaves may be deleted."""
    place = job.call.workflow
    if place is None or not spans_queues(job.call):
        return
    if services.tasks.restricted:  # Such an app writes to no queue merely because a sender names it.
        return

    access = services.control.access
    last_queue = access.queues_named(place.queues)[0]
    if last_queue.name == services.queue.name:
        return

    workflow = services.workflow()
    workflow.note_move(last_queue.name, job.call, target)
    with suppress(OMSSecurityException):  # A worker needs no rights in that queue.
        await access.store_changes(last_queue, workflow.changes)
