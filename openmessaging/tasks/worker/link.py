"""`ExecutionLink`: answers what a running job asks of its worker, such as to store a checkpoint."""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from openmessaging.model.errors import OMSUnsupportException
from openmessaging.model.jobs.types import AttemptRecord, ClaimStatus, JobHeartbeat
from openmessaging.runtime.listener import Refusal
from openmessaging.system.loops import runs_here, shielded
from openmessaging.tasks.context import Operation, WorkerLink, needs_kept_state
from openmessaging.tasks.worker.execution import AwaitedJob, Execution
from openmessaging.tasks.worker.history import earlier_runs, has_interruption

if TYPE_CHECKING:
    from openmessaging.tasks.worker.services import WorkerServices


class ExecutionLink(WorkerLink):
    """The worker's end of a job's link. Each `Operation` is one of its methods, and runs in the worker's event loop."""

    _checkpoint: bytes | None = None
    """What the store has, or None until that is read."""
    _first_checkpoint = b""
    """What it had when this execution began."""

    def __init__(self, execution: Execution, services: WorkerServices) -> None:
        self._execution = execution
        self._services = services
        self._calling = threading.Lock()

    def is_stopping(self) -> bool:
        """See `WorkerLink.is_stopping`."""
        return self._execution.is_stopping()

    def lift_time_limit(self) -> None:
        """See `WorkerLink.lift_time_limit`."""
        self._execution.enter_debugger()

    def call(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.call`."""
        loop = self._execution.ended.get_loop()
        if runs_here(loop):
            raise Refusal(f"{operation} would block the worker's event loop. Write `await job.a{operation}(…)`")

        with self._calling:
            future = self.submit(operation, *arguments)
            if not future.done() and not loop.is_running():  # The sync test kit pauses it while a task runs.
                return loop.run_until_complete(asyncio.wrap_future(future, loop=loop))

        try:
            return future.result()
        except concurrent.futures.CancelledError:  # The task's `except Exception` would catch this one.
            raise asyncio.CancelledError from None

    async def acall(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.acall`."""
        if not self._execution.ended.get_loop().is_running():
            return self.call(operation, *arguments)

        # A save that is given up halfway could reach the store after the next one.
        return await shielded(asyncio.wrap_future(self.submit(operation, *arguments)))

    def submit(self, operation: Operation, *arguments: Any) -> concurrent.futures.Future[Any]:
        """Start an operation from any thread. Its future is cancelled if the execution is stopped."""
        if self._execution.ended.done():  # A thread has outlived it, and perhaps the event loop too.
            cancelled: concurrent.futures.Future[Any] = concurrent.futures.Future()
            cancelled.cancel()
            return cancelled

        work = getattr(self, operation)(*arguments)
        # The task's context variables, such as its database transaction, are not meant for the worker's calls.
        return Context().run(asyncio.run_coroutine_threadsafe, work, self._execution.ended.get_loop())

    # ---- operations --------------------------------------------------------------------------------------------------

    async def load_checkpoint(self) -> bytes:
        """Return the job's checkpoint, which is empty if it has none."""
        job = self._execution.job
        if job.keep is None:
            raise needs_kept_state(job.task)

        async with self._checkpoint_lock:
            if self._checkpoint is None:
                self._checkpoint = await self._ask_store(self._services.store.checkpoint, job.id)
                self._first_checkpoint = self._checkpoint
                self._execution.is_resumed = bool(self._checkpoint)
            return self._checkpoint

    async def save_checkpoint(self, data: bytes) -> None:
        """Store a checkpoint durably, or stop the execution if the job is cancelled or no longer this worker's."""
        execution = self._execution
        await self.load_checkpoint()  # Only the earlier one tells whether this one is new.

        async with self._checkpoint_lock:
            if not execution.has_pending() and not execution.is_stopped():
                raise Refusal(f"{execution.job.task} cannot save a checkpoint after its message was acknowledged")

            heartbeat = JobHeartbeat(execution.job.claim(), progress=execution.progress, checkpoint=data)
            status = await self._ask_store(self._services.store.heartbeat, execution.job.message, heartbeat)
            if status is not ClaimStatus.HELD:
                execution.apply_status(status)
                raise asyncio.CancelledError

            self._checkpoint = data
            execution.has_new_checkpoint = data != self._first_checkpoint

    async def was_interrupted(self) -> bool:
        """Return whether the job's history has a run that was cut short."""
        job = self._execution.job
        if job.keep is None:
            raise needs_kept_state(job.task, "was_interrupted")

        runs: list[AttemptRecord] = await self._ask_store(partial(earlier_runs, self._services.store), job)
        return has_interruption(runs, job.attempt)

    async def report_wait(self, job_id: str, queue: str, is_running: bool) -> None:
        """Note that the job waits for another."""
        awaited = AwaitedJob(job_id, queue, is_running)
        self._execution.awaited_jobs[job_id] = awaited
        self._services.screening.note_wait(self._execution.job, is_waiting=True)
        await self._services.deadlocks.check_slots(awaited)
        await self._services.deadlocks.check_limit(self._execution, self._services)

    async def end_wait(self, job_id: str) -> None:
        """Note that the job no longer waits for another."""
        self._execution.awaited_jobs.pop(job_id, None)
        self._services.screening.note_wait(self._execution.job, is_waiting=bool(self._execution.awaited_jobs))

    @cached_property
    def _checkpoint_lock(self) -> asyncio.Lock:
        return asyncio.Lock()

    async def _ask_store[T](self, method: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Call the store, and wait through an outage for as long as the execution goes on."""
        execution = self._execution

        async def ask() -> T:
            if execution.is_stopped() or execution.ended.done():
                raise asyncio.CancelledError
            return await method(self._services.queue, *arguments)

        try:
            return await self._services.outages.retry(ask)
        except OMSUnsupportException as failure:
            raise Refusal(f"{execution.job.task} cannot use checkpoints: {failure}") from failure
