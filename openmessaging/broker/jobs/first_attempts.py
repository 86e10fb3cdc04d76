"""Remembers the first attempts that are running, for those who wait for their results.

Such a job has no history to read, so its waiter needs no index, which may be far behind after a burst of jobs.
Whatever is not remembered here, or does not succeed, is looked up there.
"""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.operations import FinishedJob
from openmessaging.model.jobs.types import AttemptRecord, JobHeartbeat, JobOutcome, JobRecord, JobState

_MAX_ATTEMPTS = 1_000
_MAX_CALL_BYTES = 4_000


class FirstAttempt(msgspec.Struct):
    """The first attempt at a job."""

    start: JobHeartbeat
    started_ms: int
    outcome: JobOutcome | None = None
    ended_ms: int = 0
    log_index: int = 0
    """That of the entry with its outcome."""

    def done_job(self, durable_index: int) -> JobRecord | None:
        """Return the job if it is done, and that is durable."""
        outcome = self.outcome
        if outcome is None or outcome.state is not JobState.DONE or durable_index < self.log_index:
            return None

        claim = self.start.claim
        return JobRecord(
            id=claim.job_id,
            state=JobState.DONE,
            attempt=1,
            task=claim.task,
            call=self.start.call or None,
            value=outcome.result,
            secrets=outcome.secrets,
            enqueued_ms=claim.enqueued_ms,
            ended_ms=self.ended_ms,
            attempts=[AttemptRecord(1, self.start.worker or "", self.started_ms, self.ended_ms)],
        )


class FirstAttempts:
    """The first attempts by group and job id. Used under the runner's lock."""

    def __init__(self) -> None:
        self._running: dict[tuple[str, str], FirstAttempt] = {}

    def get(self, stem: str, job_id: str) -> FirstAttempt | None:
        """Return a job's attempt. It may have lost its lease since."""
        return self._running.get((stem, job_id))

    def start(self, stem: str, heartbeat: JobHeartbeat, now_ms: int) -> None:
        """Take note of a heartbeat that was recorded."""
        claim = heartbeat.claim
        is_first = heartbeat.worker is not None and claim.attempt == 1 and not claim.redrives
        if not is_first or len(heartbeat.call) > _MAX_CALL_BYTES:
            return

        was_delayed = b'"due_ms"' in heartbeat.call  # Only the index knows whether it was run before its time.
        if was_delayed:
            return

        if len(self._running) >= _MAX_ATTEMPTS:  # Those of dead workers never end.
            self._running.clear()
        self._running[stem, claim.job_id] = FirstAttempt(heartbeat, now_ms)

    def end(self, stem: str, job: FinishedJob, now_ms: int, log_index: int) -> None:
        """Take note of an outcome that was staged."""
        attempt = self._running.pop((stem, job.claim.job_id), None)
        if attempt is not None and attempt.start.claim == job.claim:
            attempt.outcome = job.outcome
            attempt.ended_ms = now_ms
            attempt.log_index = log_index
