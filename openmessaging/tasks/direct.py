"""Calls a task as a plain function, with a checkpoint that lasts for that call."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from inspect import iscoroutine
from typing import Any

from openmessaging.model.message import Message, Record
from openmessaging.runtime.listener import ListenerContext
from openmessaging.tasks.context import (
    NO_NEW_CHECKPOINT,
    JobContext,
    Operation,
    WorkerLink,
    current,
    current_job,
    is_suspension,
    postponement_in,
)

MAX_EAGER_POSTPONEMENTS = 100
"""Eager mode waits for no delay, so a task that waits for a time or for another process would never end."""

_CANCELLATION_POLL = 0.5


class LocalLink(WorkerLink):
    """Keeps a checkpoint in memory. `outer` is the link of the job that has called the task.

    With a `refusal`, every use of the checkpoint raises that.
    """

    def __init__(self, outer: WorkerLink, refusal: Exception | None = None) -> None:
        self._refusal = refusal
        self._outer = outer
        self.checkpoint = b""

    def lift_time_limit(self) -> None:
        """See `WorkerLink.lift_time_limit`."""
        self._outer.lift_time_limit()

    def call(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.call`."""
        if self._refusal is not None:
            raise self._refusal

        if operation == "was_interrupted":
            return False
        if operation == "save_checkpoint":
            [self.checkpoint] = arguments
        return self.checkpoint

    async def acall(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.acall`."""
        if operation in ("report_wait", "end_wait"):  # It is the outer job that holds a slot.
            return await self._outer.acall(operation, *arguments)
        return self.call(operation, *arguments)


def job_without_worker() -> JobContext:
    """Return the context for code that runs in no job."""
    job = JobContext(Message(Record(b""), ""), ListenerContext((), {}), lambda *_: None)
    job._link = LocalLink(job._link)
    return job


class DirectCall:
    """One call of a task's function, which is repeated whenever it suspends or postpones itself.

    Eager mode gives a `link`. The call then continues from the checkpoint of an earlier one, and waits for no delay.
    """

    def __init__(self, function: Callable[[], Any], link: LocalLink | None = None) -> None:
        self._function = function
        self._is_eager = link is not None
        self._postponements = 0
        self._pause = 0.0
        """The seconds to wait before the function is called again."""

        # Inside another job it has that job's id and progress. With its checkpoint too, a second call would skip work.
        self._job = copy(current_job())
        self._link = link or LocalLink(self._job._link)
        self._job._link = self._link
        self._job._checkpoint_class = None

    def run(self) -> Any:
        """Return the function's result, which for an `async def` is a coroutine."""
        while True:
            with self._until_suspended():
                result = self._function()
                return self._await(result) if iscoroutine(result) else result

            self._sleep()

    def _sleep(self) -> None:
        """Wait for the pause. Nothing can interrupt a thread, so this looks out for a cancellation."""
        until = time.monotonic() + self._pause
        while (remaining := until - time.monotonic()) > 0:
            time.sleep(min(remaining, _CANCELLATION_POLL))
            self._raise_if_cancelled()

    async def _await(self, coroutine: Awaitable[Any]) -> Any:
        while True:
            with self._until_suspended():
                return await coroutine

            if self._pause:
                await asyncio.sleep(self._pause)
            coroutine = self._function()

    @contextmanager
    def _until_suspended(self) -> Iterator[None]:
        earlier = self._link.checkpoint
        token = current.set(self._job)
        try:
            yield
        except BaseException as failure:
            if not is_suspension(failure):
                raise

            delay = postponement_in(failure)
            self._pause = 0.0 if self._is_eager else delay
            if delay:
                self._check_postponement()
            elif self._link.checkpoint == earlier:
                raise RuntimeError(NO_NEW_CHECKPOINT) from failure
        finally:
            with suppress(ValueError):  # The garbage collector closes a coroutine in another context.
                current.reset(token)

    def _raise_if_cancelled(self) -> None:
        if self._job.cancelled:  # The job that has called the task is stopped.
            raise asyncio.CancelledError

    def _check_postponement(self) -> None:
        """Raise if the function must not be called again after it has postponed itself."""
        self._raise_if_cancelled()

        self._postponements += 1
        if self._is_eager and self._postponements > MAX_EAGER_POSTPONEMENTS:
            text = f"an eager job has postponed itself more than {MAX_EAGER_POSTPONEMENTS} times"
            raise RuntimeError(f"{text}. Run it with a worker or under SyncTestApp, where delays hold")
