"""Logs a line for each attempt at a job.

Only the first failures of a kind are errors with a traceback, so that an outage does not flood an error tracker.
"""

from __future__ import annotations

import logging
from time import monotonic

from openmessaging.model.dead_letter import queue_of
from openmessaging.model.jobs.call import is_parked
from openmessaging.runtime.failures import LogLimiter, for_log
from openmessaging.runtime.interceptor import logger as failure_logger
from openmessaging.runtime.listener import Refusal, Reject, Retry
from openmessaging.system.console_log import sole_console
from openmessaging.system.logs import log_with_fields
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.report import AttemptReport

logger = logging.getLogger("openmessaging.app")
job_logger = logging.getLogger("openmessaging.jobs")
"""It gets only routine lines, so silencing it hides no warning and no error."""

_ENDINGS = {
    "done": (logging.INFO, "is done"),
    "cancelled": (logging.INFO, "is cancelled"),
    "interrupted": (logging.INFO, "was suspended or interrupted, and goes back to its queue"),
    "returned": (logging.INFO, "was nacked or rejected by middleware"),
    "moved": (logging.DEBUG, "is moved to the queue of its task"),
    "postponed": (logging.DEBUG, "is postponed"),
    "self-postponed": (logging.INFO, "has postponed itself"),
    "expired": (logging.WARNING, "is dropped: its ttl has ended"),
    "lost": (logging.WARNING, "has lost its lease: its outcome is stored already, or is dropped"),
    "failed": (logging.WARNING, "was interrupted, and will not be retried"),
    "retrying": (logging.INFO, "will be retried"),
}
"""The level and the words of each outcome, for attempts that have raised nothing."""


class JobLog:
    """The log of one worker. `interval` is the time between two summaries of failures, in seconds."""

    def __init__(self, queue: JobQueue, interval: float) -> None:
        self._queue = queue
        self._dead_letters = queue_of(queue.name, queue.group_name)
        self._failures = LogLimiter(interval)
        self._warnings = LogLimiter(60.0)
        self._unlimited_tasks: set[str] = set()

    def started(self, job: ClaimedJob) -> None:
        """Log that a task is about to be called."""
        if job_logger.isEnabledFor(logging.DEBUG):
            self._write(job_logger, logging.DEBUG, job, AttemptReport(), "starts")

    def ended(self, job: ClaimedJob, report: AttemptReport, failure: BaseException | None) -> None:
        """Log how an attempt has ended."""
        if failure is not None:
            self._failed(job, report, failure)
            return

        level, event = _ENDINGS[report.outcome]
        if report.outcome == "self-postponed":
            event += f" for {report.retry_seconds:.1f} s"
        self._write(job_logger if level <= logging.INFO else logger, level, job, report, event)

    def _failed(self, job: ClaimedJob, report: AttemptReport, failure: BaseException) -> None:
        sequel = self._sequel(report)
        if report.outcome == "retrying" and isinstance(failure, Retry):
            self._write(job_logger, logging.INFO, job, report, f"{sequel}: {failure.reason}")
            return

        if isinstance(failure, Reject) and not isinstance(failure, Refusal):
            failure = failure.__cause__ or failure  # What a rule has made final is still a failure of the task.

        exception = type(failure).__name__
        event = f"failed with {exception}, and {sequel}"
        is_dead = report.outcome == "failed"

        self.summarize()
        if not self._failures.passes((exception, is_dead, job.task), monotonic()):
            self._write(job_logger, logging.INFO, job, report, event)
        elif is_dead and isinstance(failure, Refusal):
            self._write(failure_logger, logging.ERROR, job, report, f"{sequel}: {failure.reason}")
        elif is_dead and isinstance(failure, Reject):
            event = f"{sequel}, because the task rejected it: {failure.reason}"
            self._write(failure_logger, logging.WARNING, job, report, event)
        else:
            self._write(failure_logger, logging.ERROR, job, report, event, for_log(failure))

    def _sequel(self, report: AttemptReport) -> str:
        """Say what becomes of a job whose attempt has failed."""
        if report.outcome == "retrying":
            return f"will be retried in {report.retry_seconds:.1f} s"
        if report.outcome == "failed":
            return f"stays failed, in the dead-letter queue {self._dead_letters}"
        return _ENDINGS[report.outcome][1]

    def _write(
        self,
        target: logging.Logger,
        level: int,
        job: ClaimedJob,
        report: AttemptReport,
        event: str,
        failure: BaseException | None = None,
    ) -> None:
        if not target.isEnabledFor(level):
            return

        attempt = job.attempt
        if report.outcome == "failed" and report.run_seconds is None:
            attempt = min(attempt, job.retry.max_delivery)  # The delivery after a lost last attempt only reports that.

        text = "the job %s of %s %s (attempt %d of %d)"
        task = job.task or self._queue.name
        arguments: tuple[object, ...] = (job.id, task, event, attempt, job.max_attempts)
        if report.run_seconds is not None:
            text = "the job %s of %s %s (attempt %d of %d, waited %.3f s, ran %.3f s)"
            arguments += (report.wait_seconds, report.run_seconds)

        # A record adds about a tenth to the CPU time of a short job, and the default log shows none of its fields.
        console = sole_console(target) if level == logging.INFO else None
        if console is not None and (line := text % arguments).isprintable():
            console.write_info(line)
            return

        fields = {
            "task": job.task,
            "job_id": job.id,
            "queue": self._queue.name,
            "outcome": report.outcome or None,
            "attempt": attempt,
            "wait_seconds": report.wait_seconds,
            "run_seconds": report.run_seconds,
        }
        log_with_fields(target, level, text, arguments, fields, failure)

    def summarize(self) -> None:
        """Log how many failures were not logged as errors, once in each interval."""
        for kind, count in self._failures.suppressed(monotonic()):
            exception, is_dead, task = kind or ("exceptions of other kinds", False, None)
            failure_logger.error(
                "jobs of %s failed %d more times within %g s with %s%s",
                task or self._queue.name,
                count,
                self._failures.interval,
                exception,
                f"; they are in the dead-letter queue {self._dead_letters}" if is_dead else "",
            )

    def postpone(self, job: ClaimedJob, reason: str) -> None:
        """Warn of a job that this worker cannot run, when that is first seen."""
        if not is_parked(job.message) and self._may_warn(job.task):
            hint = "Is its module imported?" if job.definition is None else "Is this worker older than the sender?"
            logger.warning("the job %s waits for another worker: %s. %s", job.id, reason, hint)

    def runs_without_limit(self, task: str, limit_queue: str) -> None:
        """Warn, once for each task, that some of its jobs run in a queue that does not keep its limit."""
        if task not in self._unlimited_tasks:
            self._unlimited_tasks.add(task)
            text = "some earlier jobs of %s run in %s without its limit, since they cannot be moved to the queue %s"
            logger.warning(text, task, self._queue.name, limit_queue)

    def found_celery(self) -> None:
        """Warn that Celery uses this queue too."""
        if self._may_warn(None):
            text = "%s has jobs of Celery, whose workers delete ours. Use another virtual host or another queue name"
            logger.error(text, self._queue.name)

    def _may_warn(self, task: str | None) -> bool:
        now = monotonic()
        self._warnings.suppressed(now)
        return self._warnings.passes(task, now)
