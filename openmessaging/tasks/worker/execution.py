"""`Execution`: one running call of a task. `Executions`: all such calls of one worker.

A call can be stopped by its time limit, a cancellation, a lost lease or a shutdown. In each case the execution is first
marked as stopped. Then `enforce_limits` cancels its asyncio task, which also ends a child process. A call that still
does not end, such as one in a thread, is abandoned: the worker stops waiting for it, but keeps count of it.

One timer per worker calls `enforce_limits` for all executions.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import threading
from collections.abc import Awaitable, Callable, Collection
from contextvars import ContextVar
from typing import Any, NamedTuple

from openmessaging.model.jobs.types import ClaimStatus, EncodedValue
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, begin
from openmessaging.runtime.aio.primitives import Alarm
from openmessaging.runtime.calls import CLEANUP, MAX_COPIES, STOPPING_FROM, Abandoned, Call
from openmessaging.runtime.failures import is_debugger_quit, is_interrupt
from openmessaging.runtime.listener import Refusal
from openmessaging.system.fork import exit_if_forked
from openmessaging.system.loops import settle
from openmessaging.system.user_threads import ThreadCall, left_running, still_running
from openmessaging.tasks.arguments.parameters import TaskResult
from openmessaging.tasks.context import ATTRIBUTE, NO_NEW_CHECKPOINT, is_suspension, postponement_in
from openmessaging.tasks.worker.claimed import ClaimedJob

logger = logging.getLogger("openmessaging.app")

TaskHandler = Callable[[ReceivedMessage, "Execution"], Awaitable[TaskResult]]
"""Calls a task, in this process or in a child, inside the app's middleware and rules."""

_current: ContextVar[Execution | None] = ContextVar("execution", default=None)


class AwaitedJob(NamedTuple):
    """A job whose result a running job is waiting for."""

    id: str
    queue: str
    is_running: bool


class Execution(Call):
    """One call of a task. Middleware gets it as its context.

    After `run`, the first of these that applies is the outcome: `is_lost`, `failure`, `cancelled`, `result`. If none
    applies, the job must go back to its queue.
    """

    def __init__(self, job: ClaimedJob, attributes: dict[str, Any], limit: float) -> None:
        super().__init__([job.message], attributes)
        self.job = job
        self.key = (job.id, job.offset)
        """Identifies the message across redeliveries, if the broker reports offsets."""
        self.limit = limit
        """The time limit in seconds."""
        self.is_timed = False
        """Whether the time limit is running. It is not while the call waits for a child process."""
        self.result: TaskResult | None = None
        self.has_started = False
        """Whether the task's code may have begun."""
        self.postponement: float | None = None
        """The seconds for which the task has postponed its job. It is 0 if the task has only suspended it."""
        self.is_lost = False
        self.is_given_back = False
        """Whether it was stopped so that another worker can run the job."""
        self.is_resumed = False
        """Whether it has found the checkpoint of an earlier run."""
        self.has_new_checkpoint = False
        self.awaited_jobs: dict[str, AwaitedJob] = {}

        self.progress = EncodedValue()
        self.has_new_progress = False
        self.last_heartbeat = 0.0

        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._task: asyncio.Task[None] | None = None
        self._threads: list[ThreadCall] = []
        """The threads that it was waiting for when it was interrupted."""

    async def run(self, handler: TaskHandler) -> None:
        """Call the task, unless the execution is already stopped. Returns when the call has ended or is abandoned."""
        self.since = self.now()
        self.is_timed = True
        # The call has an asyncio task of its own, which can be left behind if it ignores its cancellation.
        self._task = self.ended.get_loop().create_task(self._call(handler))
        await self.ended

    async def _call(self, handler: TaskHandler) -> None:
        """Run the handler, and record its result or its failure."""
        pid = os.getpid()
        _current.set(self)
        left_running.set(self._threads)

        try:
            runs_here = self.job.definition is None or not self.job.definition.runs_in_child
            if runs_here and not self.is_stopped():
                await self.count_attempt()
                self.has_started = not self.is_stopped()

            # It may have been stopped during that wait.
            if not self.is_stopped():
                self.awaited = handler(self.job.message, self)
                self.result = await self.awaited
        except BaseException as failure:
            exit_if_forked(pid, failure)
            if is_interrupt(failure):
                self.is_lost = True  # The attempt counts, because this job may be why the user stops the worker.
                raise
            if not self.is_stopped():
                self.failure = self._failure_of(failure)
        finally:
            self.awaited = None
            settle(self.ended, None, None)

    def _failure_of(self, raised: BaseException) -> BaseException | None:
        """Return the failure that an exception of the task stands for, if any."""
        if is_suspension(raised):
            self.postponement = postponement_in(raised)
            return self._failure_of_suspension()
        if self.is_debugged and is_debugger_quit(raised):  # A retry would open the debugger again at once.
            return Refusal("the debugger was quit. Run the job again with `oms job retry`")
        return raised

    def _failure_of_suspension(self) -> Exception | None:
        """Return the failure for a job that suspends itself without progress, since it could otherwise run for ever."""
        if self.postponement or self.has_new_checkpoint or self.is_shutting_down:
            return None
        return RuntimeError(NO_NEW_CHECKPOINT)

    async def count_attempt(self) -> None:
        """Make a crash of the worker count as an attempt from now on. The pool calls this once it has a child."""
        await begin([self.job.message])
        self.has_started = True

    def is_cut_short(self) -> bool:
        """Return whether a shutdown has interrupted the running task. A task that suspends itself does not count."""
        return self.is_given_back and self.has_started and self.postponement is None

    def is_stopped(self) -> bool:
        """Return whether the call was told to end, so that its outcome no longer counts."""
        return self._cancelled or self.is_given_back

    @property
    def was_interrupted(self) -> bool:
        """Whether its asyncio task was cancelled."""
        return self.give_up_at != math.inf

    def is_caller(self) -> bool:
        """Return whether this is called from inside the execution's own task."""
        return _current.get() is self

    def apply_status(self, status: ClaimStatus) -> None:
        """Stop the call if the store reports that the job is cancelled, or no longer belongs to this worker."""
        if status is ClaimStatus.HELD or self.ended.done():
            return

        if status is ClaimStatus.LOST and not self.is_lost:
            self.is_lost = True
            if not self.job.has_run:  # Otherwise its delivery may well be valid, and has to be returned.
                self.job.message.lease.settled((self.job.message.leased_offset,))
            if self._task is not None:
                logger.warning("the job %s has lost its lease, and is stopped here", self.job.id)
        self.cancel()

    def release(self) -> None:
        """Stop the call, and have the job returned to its queue without using up an attempt."""
        self.is_given_back = True
        self.wake()

    def enforce_limits(self, now: float) -> float:
        """Time out, interrupt or abandon the call if that is due. Returns the time of the next check."""
        if self.ended.done():
            return math.inf
        if self._task is None or self.awaited is None:  # It has not begun, and will not if it is stopped.
            return now + self.limit * STOPPING_FROM
        if now >= self.give_up_at:  # It has ignored its cancellation, so stop waiting for it.
            self.ended.set_result(None)
            return math.inf

        if not self.is_timed:  # It waits for a child process, which does not count towards its limit.
            self.since = now
        elif not self._cancelled and now >= self.since + self.limit:
            self.time_out(self.limit, threading.get_ident(), f"the task {self.job.task}")

        if not self.is_stopped():
            return self.announce_stop()

        if not self.was_interrupted:
            self.give_up_at = now + self._cleanup_time()
            self._task.cancel()
        return self.give_up_at

    def _cleanup_time(self) -> float:
        """Return the seconds that the call gets to end after its cancellation, before it is abandoned."""
        shortest, longest = CLEANUP
        if self.is_given_back:
            return shortest
        return min(max(self.limit, shortest), longest)

    def still_runs(self) -> bool:
        """Return whether the task's code is still running although it was interrupted."""
        return self.awaited is not None or any(thread.running for thread in self._threads)

    def locate_hang(self) -> None:
        """If a thread of a timed-out call hangs, make the error's traceback show where."""
        self._threads[:] = still_running(self._threads)
        if self._threads and self._timed_out:
            self.hangs_in(self._threads[0].thread)

    def forget_call(self) -> None:
        """Break the reference cycles of a call that is over, so that its arguments are freed now."""
        self.attributes.pop(ATTRIBUTE, None)
        self._task = None

    def kill(self) -> None:
        """Cancel its asyncio task once more."""
        if self._task is not None:
            self._task.cancel()


class Executions:
    """The executions of one worker, including the abandoned ones whose code still runs."""

    def __init__(self) -> None:
        self._running: dict[tuple[str, int], Execution] = {}
        self._is_shutting_down = False
        self._abandoned = Abandoned()
        self._left_behind: list[Execution] = []
        self._alarm = Alarm(self._enforce_limits)
        self.has_too_many_hung = self._abandoned.is_full
        """Whether so many calls cannot be stopped that no more may start."""

    def running(self) -> list[Execution]:
        """Return the executions that have not ended."""
        return list(self._running.values())

    async def add(self, execution: Execution) -> None:
        """Register an execution that is about to run. Raises TimeoutError if too many earlier runs of its job hang."""
        key = execution.key

        # A job that starts again while it runs here is no longer owned by its earlier run.
        while (earlier := self._running.get(key)) is not None and not earlier.ended.done():
            earlier.apply_status(ClaimStatus.LOST)
            await asyncio.wait([earlier.ended])

        copies = self._abandoned.copies(execution.job.id) if self._abandoned else 0
        if copies >= MAX_COPIES:
            raise TimeoutError(f"{copies} earlier calls with this message hang, so no more are started")

        execution.now = self._alarm.now
        execution.since = execution.now()
        execution.wake = self._alarm.ring_soon
        execution.is_shutting_down = self._is_shutting_down

        self._running[key] = execution
        self._alarm.ring_by(execution.since + execution.limit * STOPPING_FROM)

    def remove(self, execution: Execution) -> None:
        """Forget an execution that has ended, or keep it on record if its code still runs."""
        settle(execution.ended, None, None)
        key = execution.key
        if self._running.get(key) is execution:
            del self._running[key]

        if not execution.was_interrupted and execution.awaited is None:  # It has ended by itself.
            execution.forget_call()
            return

        execution.locate_hang()
        if execution.still_runs():
            self._abandon(execution)

    def _abandon(self, execution: Execution) -> None:
        """Keep track of a call that could not be stopped, and report it unless the worker is shutting down."""
        self._left_behind = [other for other in self._left_behind if other.still_runs()]
        self._left_behind.append(execution)
        if not execution.is_given_back:
            job = execution.job
            subject = f"the job {job.id} of {job.task}"
            self._abandoned.add([job.id], execution.since, execution.limit, execution.still_runs)
            self._abandoned.log(subject, "current_job().cancelled", timed_out=execution.timed_out)

    def _enforce_limits(self) -> None:
        now = self._alarm.now()
        for execution in self.running():
            self._alarm.ring_by(execution.enforce_limits(now))

    def stop_lost(self, lease_ids: Collection[int]) -> None:
        """Stop the jobs whose leases are lost, except those that are owned through their records."""
        for execution in self.running():
            is_lost = execution.job.message.lease.id in lease_ids and execution.has_pending()
            if is_lost and not execution.job.has_run:
                execution.apply_status(ClaimStatus.LOST)

    def announce_shutdown(self) -> None:
        """Tell all jobs that the worker shuts down, including those that are about to start."""
        self._is_shutting_down = True
        for execution in self.running():
            execution.is_shutting_down = True
            if execution.is_debugged:  # It would sit at its prompt for the whole grace period.
                execution.release()
        self._alarm.ring_soon()

    def give_back(self) -> int:
        """Release all executions to other workers, except the one that calls this. Returns their number."""
        others = [execution for execution in self.running() if not execution.is_caller()]
        for execution in others:
            execution.release()
        return len(others)

    def any_overdue(self) -> bool:
        """Return whether any execution is past its time limit. Any thread may call this."""
        now = self._alarm.now()
        return any(execution.is_timed and execution.since + execution.limit < now for execution in self.running())

    def problems(self) -> list[str]:
        """Describe the calls that cannot be stopped."""
        return self._abandoned.problems(self._alarm.now())

    def close(self) -> None:
        """Stop the timer, and cancel the abandoned calls once more."""
        self._alarm.stop()
        for execution in self._left_behind:
            execution.kill()
