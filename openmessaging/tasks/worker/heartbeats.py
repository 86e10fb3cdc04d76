"""Tells the store that jobs still run and how far they are, and hears from it which must stop."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from contextvars import copy_context
from functools import partial

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.types import ClaimStatus, EncodedValue, JobHeartbeat
from openmessaging.runtime.aio.consuming.reception import is_outage
from openmessaging.system.supervisor import detach, supervise
from openmessaging.tasks.context import ATTRIBUTE, PROGRESS_INTERVAL, JobContext, WorkerLink, set_attempts
from openmessaging.tasks.store.interface import LEASE_SECONDS, JobQueue, JobStore, JobSubscription
from openmessaging.tasks.worker.execution import Execution, Executions

logger = logging.getLogger("openmessaging.app")

_INTERVAL = LEASE_SECONDS / 4
"""Seconds between two heartbeats of a job, or at most twice that."""


class Heartbeats:
    """Sends the heartbeats of one worker's running jobs. It does nothing while there is none."""

    def __init__(self, store: JobStore, queue: JobQueue, subscription: JobSubscription, executions: Executions) -> None:
        self._store = store
        self._queue = queue
        self._subscription = subscription
        self._executions = executions
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._watcher: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def watch(self, execution: Execution, link: WorkerLink) -> None:
        """Look after an execution until it ends, and give it the context through which its task reaches the worker."""
        execution.last_heartbeat = self._loop.time()
        report = partial(self._on_progress, execution)
        context = JobContext(execution.job.message, execution, report)
        set_attempts(context, execution.job.attempt, execution.job.max_attempts)
        context._link = link
        execution.attributes[ATTRIBUTE] = context

        is_watching = self._watcher is not None and not self._watcher.done()
        if self._queue.retention and not is_watching:
            self._watcher = supervise("job-watcher", self._watch, context=self._context.copy())
            self._keep(self._watcher)

    async def close(self) -> None:
        """Stop sending."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _watch(self) -> None:
        while self._executions.running():
            try:
                may_be_cancelled = await self._subscription.wait_for_cancellation(_INTERVAL)
            except OMSRuntimeException as failure:
                logger.warning("cancellations of %s cannot be read, trying again: %s", self._queue.name, failure)
                await asyncio.sleep(1.0)
                may_be_cancelled = False

            for execution in self._executions.running():
                has_begun = execution.awaited is not None
                if has_begun and self._loop.time() >= execution.last_heartbeat + _INTERVAL:
                    self._record(execution)
                elif may_be_cancelled:
                    self._send_soon(execution, execution.job.inquiry())

    def _on_progress(self, execution: Execution, encoding: str, data: bytes) -> None:
        """Have a job's newest progress recorded soon. Any thread may call this."""
        delay = PROGRESS_INTERVAL if execution.progress.encoding else 0.0
        execution.progress = EncodedValue(encoding, data)
        if execution.has_new_progress or execution.job.keep is None:
            return

        execution.has_new_progress = True
        with suppress(RuntimeError):  # The loop is closed, and a thread has outlived it.
            self._loop.call_soon_threadsafe(self._loop.call_later, delay, self._record, execution)

    def _record(self, execution: Execution) -> None:
        execution.has_new_progress = False
        execution.last_heartbeat = self._loop.time()
        self._send_soon(execution, JobHeartbeat(execution.job.claim(), progress=execution.progress))

    def _send_soon(self, execution: Execution, heartbeat: JobHeartbeat) -> None:
        self._keep(detach("job-heartbeat", self._send(execution, heartbeat), context=self._context.copy()))

    async def _send(self, execution: Execution, heartbeat: JobHeartbeat) -> None:
        if execution.ended.done() or execution.is_lost:
            return

        try:
            status = await self._store.heartbeat(self._queue, execution.job.message, heartbeat)
        except OMSRuntimeException as failure:  # The next heartbeat makes up for it.
            if not is_outage(failure):  # The subscription reports that once.
                logger.warning("the state of a job was not stored: %s", failure)
            return

        has_settled_meanwhile = status is ClaimStatus.LOST and not execution.has_pending()
        if execution.job.has_run or not has_settled_meanwhile:
            execution.apply_status(status)

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
