"""`AttemptReport`: what the log, the metrics and the span of an attempt are made from."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from openmessaging.model.jobs.call import due_ms_of, stored_ms
from openmessaging.model.jobs.types import EXPIRED, JobOutcome, JobState
from openmessaging.runtime.clock import now_ms

if TYPE_CHECKING:
    from openmessaging.tasks.worker.claimed import ClaimedJob

REPORT = "openmessaging.attempt"
"""The attribute under which interceptors find the report, once the attempt has ended."""
UNKNOWN_TASK = "(unknown)"
"""The label of all tasks that the app does not declare. Senders choose their names, so these have no bound."""


class AttemptReport(msgspec.Struct, gc=False):
    """How an attempt went. It holds no arguments and no result."""

    task: str = UNKNOWN_TASK
    outcome: str = ""
    """It is empty if there is nothing to report, because the message is not one of our jobs."""
    wait_seconds: float | None = None
    """The time from when the job was first due until its task was called. None if it was not called."""
    queue_seconds: float | None = None
    """The same, but only of a first run. Later ones would measure the task's back-off instead of the backlog."""
    run_seconds: float | None = None
    retry_seconds: float = 0.0

    def measure(self, job: ClaimedJob, run_seconds: float, *, is_resumed: bool = False) -> None:
        """Take the times of a run that has just ended."""
        self.run_seconds = run_seconds
        due_ms = stored_ms(job.message) if job.redrives and job.was_redriven else due_ms_of(job.message, job.call)
        self.wait_seconds = max((now_ms() - due_ms) / 1000 - self.run_seconds, 0.0)
        if job.attempt == 1 and not is_resumed:
            self.queue_seconds = self.wait_seconds

    def stored(self, outcome: JobOutcome, was_returned: bool) -> None:
        """Note the outcome that the store has accepted. `was_returned`: middleware has nacked or rejected the job."""
        self.retry_seconds = outcome.delay
        if was_returned:
            self.outcome = "returned"
        elif outcome.state is JobState.WAITING:
            self.outcome = _kind_of_wait(outcome)
        elif outcome.moved_to is not None:
            self.outcome = "moved"
        elif outcome.error == EXPIRED:
            self.outcome = "expired"
        else:
            self.outcome = str(outcome.state)

    def lost(self) -> None:
        """Note that the job is no longer this worker's."""
        self.outcome = "lost"


def _kind_of_wait(outcome: JobOutcome) -> str:
    if outcome.error:
        return "postponed"
    if outcome.delay:
        return "self-postponed"
    return "interrupted"
