"""A worker's rules for time limits, retries, and jobs that it cannot run.

These functions only decide. They do no I/O, and get the time and random numbers as arguments.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from enum import Enum, auto

from msgspec.structs import replace

from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSMessageFormatException,
    OMSRuntimeException,
    OMSUnsupportException,
)
from openmessaging.model.jobs.call import (
    TaskCall,
    due_ms_of,
    is_parked,
    stored_ms,
    task_name_of,
)
from openmessaging.model.jobs.ownership import Owner
from openmessaging.model.jobs.types import JobOutcome, JobState
from openmessaging.model.jobs.workflow_record import is_failure_handler
from openmessaging.model.message import Message
from openmessaging.runtime.failures import class_and_traceback, storable
from openmessaging.runtime.last_attempt import is_last_attempt
from openmessaging.runtime.listener import ASKED, Refusal, Retry, cause_of, reason_of, retry_delay
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.store.interface import LEASE_SECONDS
from openmessaging.tasks.worker.claimed import ClaimedJob

UNKNOWN_SECONDS = 86_400.0
"""How long a job waits for a worker that can run it, before it becomes a dead letter."""
MAX_POSTPONEMENT = 60.0
"""The longest delay, in seconds, before such a job is offered to the workers again."""
_SHORTEST_DELAY = 0.001
"""The shortest delay of a retry. Without any delay, it would overtake the jobs that are already waiting."""
_WATCH_SECONDS = LEASE_SECONDS / 2
"""How long a lapsed run is watched before it counts as dead. After an outage of the records, every run has lapsed."""
_NEARLY_DUE_MS = 5_000
"""A delivery that comes less than this before its job is due is held instead of returned, as clocks differ a little."""


class Verdict(Enum):
    """What a worker does with a delivery, given the owner of its job."""

    START = auto()
    """Begin the next attempt."""
    HOLD = auto()
    """Keep the delivery, and look again."""
    COMPLETE = auto()
    """Send the next steps of an outcome that a dead run has decided on, and store that outcome."""
    SETTLE = auto()
    """Acknowledge, reject or delay the delivery without running the job."""


def verdict_on(job: ClaimedJob, owner: Owner | None, now_ms: int, watched: float) -> Verdict:
    """Decide what to do with a delivery. `watched` is the seconds for which the owner has been seen not to change."""
    if owner is None:
        return Verdict.START
    if owner.is_final_for(job.redrives):
        return Verdict.SETTLE

    is_running = owner.state is JobState.RUNNING
    if is_running and (owner.is_alive(now_ms) or watched < _WATCH_SECONDS):
        return Verdict.HOLD
    if job.redrives > owner.redrives:
        return Verdict.START
    if is_running:
        return Verdict.START if owner.decision is None else Verdict.COMPLETE

    if owner.until_ms > now_ms + _NEARLY_DUE_MS:
        return Verdict.SETTLE
    return Verdict.HOLD if owner.until_ms > now_ms else Verdict.START


def next_attempt(job: ClaimedJob, owner: Owner | None, kept_since_ms: float) -> int:
    """Return the number of the attempt that a delivery begins. Records from before `kept_since_ms` have expired."""
    if owner is not None:
        return owner.next_attempt(job.redrives)
    if max(job.enqueued_ms, job.call.due_ms) >= kept_since_ms:
        return 1

    # Only the broker's count is left. That may be too high, so the job gets at least one attempt.
    return min(job.attempt, job.retry.max_delivery)


def has_expired(job: ClaimedJob, now_ms: int) -> bool:
    """Return whether a job's ttl has passed. A job that was retried by hand never expires."""
    if job.call.ttl is None or job.was_redriven:
        return False

    expires_ms = due_ms_of(job.message, job.call) + job.call.ttl * 1000
    return now_ms >= expires_ms


def time_limit(job: ClaimedJob, task: TaskDefinition) -> float:
    """Return the seconds that an attempt may take. The job's own limit overrides its task's, and 0 means none."""
    if job.call.max_processing is not None:
        return job.call.max_processing or math.inf
    return task.options.max_processing or math.inf


def failed_outcome(failure: BaseException) -> JobOutcome:
    """Describe the failure of a task as the outcome of its last attempt."""
    if isinstance(failure, Retry) and failure.reason == ASKED:
        failure.reason = "the task asked for another attempt"

    exception, traceback = class_and_traceback(cause_of(failure))
    return JobOutcome(JobState.FAILED, error=reason_of(failure), exception=exception, traceback=traceback)


def refusal_of_result(task: str | None, cause: OMSRuntimeException) -> Refusal:
    """Return the failure of a job whose result the store will never accept."""
    refusal = Refusal(f"the result of {task} cannot be kept or passed on: {reason_of(cause)}")
    refusal.__cause__ = cause
    return refusal


def outcome_of_failure(job: ClaimedJob, failure: BaseException, jitter: float, max_lease: float | None) -> JobOutcome:
    """Decide whether and when a failed job is retried.

    `jitter` is a random number from 0 to 1. `max_lease` is the longest delay that the system supports, if it has one.
    """
    outcome = failed_outcome(failure)

    was_acknowledged_early = not is_pending(job.message)
    if was_acknowledged_early or is_last_attempt(failure, job.attempt, job.max_attempts):
        return outcome

    delay = min(job.retry.delay(job.attempt, jitter), max_lease or math.inf)
    if isinstance(failure, Retry) and failure.delay is not None:
        delay = retry_delay(failure.delay, max_lease)
    return replace(outcome, state=JobState.RETRYING, delay=max(delay, _SHORTEST_DELAY))


def outcome_of_postponing(job: ClaimedJob, reason: str, now_ms: int) -> JobOutcome:
    """Decide when a job that this worker cannot run is offered again. Raises `Refusal` after a day of waiting."""
    waited = (now_ms - stored_ms(job.message)) / 1000 if is_parked(job.message) else 0.0
    if waited > UNKNOWN_SECONDS:
        raise Refusal(
            f"{reason}, and no other worker has taken the job for a day. Deploy the task, and redrive the job"
        )

    # Each delay is as long as the wait so far, so the delays double.
    delay = min(max(waited, 1.0), MAX_POSTPONEMENT)
    return JobOutcome(JobState.WAITING, error=storable(reason), delay=delay)


def fallbacks_of(job: ClaimedJob) -> Iterator[ClaimedJob]:
    """Yield a failed job, then the job without its failure handlers, and then without anything to store.

    The store may refuse the steps that follow a failure, for example as too large. The job must still be able to end.
    """
    yield job

    without_handlers = [step for step in job.call.then if not is_failure_handler(step)]
    yield replace(job, call=replace(job.call, then=without_handlers))
    yield replace(job, call=TaskCall(), keep=None)


def is_refusal(failure: OMSRuntimeException) -> bool:
    """Return whether the store has refused a write for a permanent reason, so that repeating it cannot help."""
    if isinstance(failure, OMSMessageFormatException | OMSUnsupportException):
        return True
    return failure.code in (Code.FORBIDDEN, Code.BAD_PARAMETER) or failure.kind == ErrorKind.TOO_LARGE


def is_for_celery(message: Message) -> bool:
    """Return whether a message has the headers of Celery's protocol 2 instead of ours."""
    return task_name_of(message) is None and all(name in message.properties for name in ("lang", "task", "id"))
