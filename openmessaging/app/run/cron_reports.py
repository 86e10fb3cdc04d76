"""Gives the runs of a cron function the log lines and the metrics of jobs."""

from __future__ import annotations

import asyncio

from openmessaging.app.declare.callee import Handler
from openmessaging.app.declare.listener import Listener, job_queue
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.intervals import INTERVALS
from openmessaging.runtime.listener import ListenerContext, Reject
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.log import JobLog
from openmessaging.tasks.worker.metrics import JobMetrics, TaskStats
from openmessaging.tasks.worker.report import AttemptReport


class CronReports:
    """Wraps the calls of a cron function. `queue` is the full name of its queue."""

    def __init__(self, listener: Listener, queue: str, call: Handler) -> None:
        self._task = listener.queues[0]
        self._retry = listener.retry
        self._call = call
        self._log = JobLog(job_queue(listener, queue), INTERVALS.log_summary)
        self._metrics = JobMetrics(queue, [self._task])
        self._running = 0

    async def call(self, message: ReceivedMessage, context: ListenerContext) -> None:
        """Call the function, and report how that went."""
        job = ClaimedJob.of(message, self._task, keep=None)
        job.retry = self._retry
        report = AttemptReport(self._task, "done")
        now = asyncio.get_running_loop().time

        self._log.started(job)
        self._running += 1
        started = now()
        try:
            await self._call(message, context)
        except BaseException as failure:
            report.outcome = _outcome(job, context, failure)
            raise
        finally:
            self._running -= 1
            report.measure(job, now() - started)
            self._metrics.count(report)
            if report.outcome == "done":  # Its consumer logs every other end.
                self._log.ended(job, report, None)

    def stats(self) -> list[TaskStats]:
        """Return the figures of its runs. Any thread may ask."""
        return self._metrics.stats([self._task] * self._running)


def _outcome(job: ClaimedJob, context: ListenerContext, failure: BaseException) -> str:
    if context.cancelled and not context.timed_out:
        return "cancelled"
    if isinstance(failure, asyncio.CancelledError) and not context.timed_out:
        return "interrupted"

    is_last = isinstance(failure, Reject) or job.attempt >= job.retry.max_delivery
    return "failed" if is_last else "retrying"
