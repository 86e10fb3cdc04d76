"""Logs the jobs that fail or cannot run. Many of one kind are summed up, so that an outage does not flood the log."""

from __future__ import annotations

import logging
from time import monotonic

from openmessaging.model.dead_letter import queue_of
from openmessaging.model.jobs.call import is_parked
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.failures import LogLimiter, for_log
from openmessaging.runtime.interceptor import logger as failure_logger
from openmessaging.runtime.listener import Refusal, Reject, Retry
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.report import AttemptReport

logger = logging.getLogger("openmessaging.app")


class JobLog:
    """The log of one worker. `interval` is the time between two summaries, in seconds."""

    def __init__(self, queue: JobQueue, interval: float) -> None:
        self._queue = queue
        self._dead_letters = queue_of(queue.name, queue.group_name)
        self._failures = LogLimiter(interval)
        self._warnings = LogLimiter(60.0)

    def started(self, job: ClaimedJob) -> None:
        """Log that a task is about to be called."""
        logger.debug("the job %s of %s starts", job.id, job.task)

    def ended(self, job: ClaimedJob, report: AttemptReport, failure: BaseException | None) -> None:
        """Log how an attempt has ended."""
        if report.outcome == "expired":
            logger.warning("the job %s of %s is dropped: its ttl has ended", job.id, job.task)
        elif report.outcome == "cancelled":
            logger.info("the job %s of %s is cancelled", job.id, self._queue.name)
        elif report.outcome == "lost":
            logger.warning("the job %s has lost its lease: its outcome is stored already, or is dropped", job.id)

        if failure is not None:
            self._failed(job, failure, JobState(report.outcome) if report.outcome in ("failed", "retrying") else None)

    def _failed(self, job: ClaimedJob, failure: BaseException, state: JobState | None) -> None:
        """Log a failed attempt. `state` is the job's new one, or None if that was not this attempt's to set."""
        self.summarize()
        is_dead = state is JobState.FAILED
        if not self._failures.passes((type(failure).__name__, is_dead, job.task), monotonic()):
            return

        if isinstance(failure, Reject) and not isinstance(failure, Refusal):
            failure = failure.__cause__ or failure  # What a rule has made final is still a failure of the task.

        subject = f"{job.id} of {self._queue.name}"
        where = f"in the dead-letter queue {self._dead_letters}"
        if is_dead and isinstance(failure, Refusal):
            failure_logger.error("%s is %s: %s", subject, where, failure.reason)
        elif is_dead and isinstance(failure, Reject):
            text = "%s is %s, because the task %s rejected it: %s"
            failure_logger.warning(text, subject, where, job.task, failure.reason)
        elif state is JobState.RETRYING and isinstance(failure, Retry):
            failure_logger.info("%s comes again, as the task %s asked: %s", subject, job.task, failure.reason)
        else:
            sequel = {
                JobState.FAILED: f"it is {where}",
                JobState.RETRYING: "it comes again",
                None: "it was settled before",
            }
            failure_logger.error(
                "the task %s of %s (group %s) failed on delivery %d of %d of %s; %s",
                job.task,
                self._queue.name,
                self._queue.group,
                job.attempt,
                job.retry.max_delivery,
                job.id,
                sequel[state],
                exc_info=for_log(failure),
            )

    def summarize(self) -> None:
        """Log how many failures were left out, once in each interval."""
        for kind, count in self._failures.suppressed(monotonic()):
            exception, is_dead, task = kind or ("exceptions of other kinds", False, None)
            failure_logger.error(
                "%s of %s (group %s) failed %d more times within %g s with %s; %s",
                f"the task {task}" if task else "tasks",
                self._queue.name,
                self._queue.group,
                count,
                self._failures.interval,
                exception,
                f"dead letters are in {self._dead_letters}" if is_dead else "they come again",
            )

    def put_off(self, job: ClaimedJob, reason: str) -> None:
        """Warn of a job that this worker cannot run, when that is first seen."""
        if not is_parked(job.message) and self._may_warn(job.task):
            hint = "Is its module imported?" if job.definition is None else "Is this worker older than the sender?"
            logger.warning("the job %s waits for another worker: %s. %s", job.id, reason, hint)

    def found_celery(self) -> None:
        """Warn that Celery uses this queue too."""
        if self._may_warn(None):
            text = "%s has jobs of Celery, whose workers delete ours. Use another virtual host or another queue name"
            logger.error(text, self._queue.name)

    def _may_warn(self, task: str | None) -> bool:
        now = monotonic()
        self._warnings.suppressed(now)
        return self._warnings.passes(task, now)
