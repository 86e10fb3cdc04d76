"""A worker's part in chains and groups: what follows from the end of a job, and from its retry by hand."""

from __future__ import annotations

import hashlib

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import JOIN, GroupStep, Steps, id_prefix
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.model.jobs.types import ENDED, JobOutcome, JobState
from openmessaging.tasks.store.changes import Changes, StepOutcome
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.workflow import is_failure_handler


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
    workflow.follow(steps_after(job), step_outcome)
    workflow.free(services.queue.name, job.call.notes)

    # A debounced job that ends without running may still hold the lock of its open burst.
    if job.call.burst is not None and not has_called_task:
        workflow.free(services.queue.name, [unique_lock_key(job.call.burst.key, job.id)])

    return workflow.changes


async def revive(services: WorkerServices, job: ClaimedJob) -> None:
    """Restore the unique lock and the later steps of a failed job that was retried by hand."""
    workflow = services.workflow()
    workflow.revive(services.queue.name, job.id, job.call)
    await services.store.enqueue(services.queue, workflow.changes, JobConditions())


def steps_after(job: ClaimedJob) -> Steps:
    """Return the steps that follow a job. If it was retried by hand, its failure handlers get new ids.

    They may have run after its first failure, and a job whose id has ended does not run again.
    """
    if not job.was_redriven:
        return job.call.then
    return _with_new_handlers(job.call.then, f"{job.id}\n{job.redrives}")


def _with_new_handlers(steps: Steps, seed: str) -> Steps:
    renewed: Steps = []
    for step in steps:
        if is_failure_handler(step):
            digest = hashlib.sha256(f"{seed}\n{step.id}".encode()).hexdigest()
            renewed.append(replace(step, id=id_prefix(step.queue) + digest[:24]))
        elif isinstance(step, GroupStep):
            renewed.append(replace(step, members=[_with_new_handlers(member, seed) for member in step.members]))
        else:
            renewed.append(step)
    return renewed
