"""Asyncio primitives for request/reply; `openmessaging.runtime.threads.waits` has the same names."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import types
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from typing import Any, NamedTuple

from openmessaging.runtime.aio.primitives import Interruptible
from openmessaging.system.supervisor import detach, report_failure

_enter: Callable[..., None] | None = getattr(asyncio, "_enter_task", None)
_leave: Callable[..., None] | None = getattr(asyncio, "_leave_task", None)
YIELD_EVERY = 16
"""Yield to the event loop after this many replies that needed no wait."""


class Slot[T]:
    """A lightweight future for one waiter. A second value, or one that comes after the wait, is refused.

    `take` and `fail` implement `openmessaging.runtime.rpc.Call`, through which a pending call is handed its outcome.
    """

    __slots__ = ("_future", "_is_taken", "_slots", "_value", "deadline")

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._future: asyncio.Future[None] | None = None
        self._is_taken = False
        self._value: T | None = None
        self.deadline = 0.0

    def take(self, value: T | None) -> bool:
        """Set the value and return whether it was accepted. Call it in the waiter's event loop."""
        if self._is_taken:
            return False
        self._is_taken = True
        self._value = value
        if self._future is not None and not self._future.done():
            self._future.set_result(None)
        return True

    fail = take
    """Set an error as the value. `wait` returns it, and the waiter decides whether to raise it."""

    async def wait(self, timeout: float) -> T | None:
        """Wait until a value is set, and return it. Returns None if none is set within `timeout` seconds."""
        slots = self._slots
        if self._is_taken:
            slots.immediate += 1
            if not slots.immediate % YIELD_EVERY:
                await asyncio.sleep(0)
            return self._value
        self._future = slots.loop.create_future()
        slots.watch(self, timeout)
        try:
            await self._future
        finally:
            self._is_taken = True
            slots.waiting.pop(self, None)
        return self._value


class Slots:
    """The slots of one event loop. They share a timer, because a timer each would dominate the cost of a wait."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.immediate = 0
        """Number of values that arrived before they were awaited."""
        self.waiting: dict[Slot[Any], None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, slot: Slot[Any], timeout: float) -> None:
        """Set a slot to None after `timeout` seconds, unless it has left `waiting` by then."""
        slot.deadline = self.loop.time() + timeout
        self.waiting[slot] = None
        if self._timer is None or slot.deadline < self._timer.when():
            self._set(slot.deadline)

    def _set(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_at(when, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now = self.loop.time()
        for slot in list(self.waiting):
            if slot.deadline <= now:
                slot.take(None)
            elif self._timer is None or slot.deadline < self._timer.when():
                self._set(slot.deadline)


class Worker:
    """A task that runs jobs one at a time.

    A job submitted from the same event loop starts eagerly inside `give`, as the worker's task, so a job that never
    suspends costs no event-loop iteration. If it suspends, the task continues it. This relies on `asyncio._enter_task`,
    which Python documents for task implementers but may remove; without it jobs start in the task.

    Args:
        main_loop: The body of the task. It calls `become_idle` and then `run_next_job`, until that returns False.
        run_job: Runs one job.
        on_idle: Called when a job has ended inside `give`. The main loop never wakes for such a job, so it cannot
            report that the worker is idle again.
    """

    def __init__(
        self,
        main_loop: Callable[[Worker], Coroutine[Any, Any, None]],
        run_job: Callable[[Any, Worker], Coroutine[Any, Any, None]],
        on_idle: Callable[[Worker], object],
    ) -> None:
        self._run_job = run_job
        self._on_idle = on_idle
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self._next_job: asyncio.Future[Any] = self._loop.create_future()
        """Resolves to a job that has not started, to a `_Suspended` one, or to None if the worker should exit."""
        self._task = detach("client-work", main_loop(self), context=self._context)
        self.waits = Interruptible(self._task)

    def become_idle(self) -> None:
        """Get ready for the next job; `give` may now be called once."""
        self._next_job = self._loop.create_future()

    async def run_next_job(self) -> bool:
        """Wait for a job and run it. Returns False when the worker should exit."""
        next_job = self._next_job
        cancellation: BaseException | None = None
        try:
            job = await next_job
        except asyncio.CancelledError as cancelled:
            # `give` may have started a job just before this task was cancelled. That job is half done, so the
            # cancellation is thrown into it below, which lets it clean up.
            if next_job.cancelled() or not next_job.done():
                raise
            job = next_job.result()
            if not isinstance(job, _Suspended):
                raise
            cancellation = cancelled

        if job is None:
            return False

        if isinstance(job, _Suspended):
            await _resume(job, cancellation)
        else:
            await self._run_job(job, self)
        return True

    def give(self, job: Any) -> None:
        """Submit a job from any thread; None makes the worker exit."""
        loop = self._loop
        is_job_from_own_loop = job is not None and asyncio._get_running_loop() is loop
        if not is_job_from_own_loop or _enter is None or _leave is None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._put, job)
            return

        # A cancelled task would never continue the job, which would stop at its first `await` without cleaning up.
        if self._next_job.cancelled():
            return

        coroutine = self._run_job(job, self)

        # Make the worker's task the current one, or a timeout in the job would cancel the caller's task.
        # The swap is written out because a context manager would add calls to every request.
        caller = asyncio.current_task(loop)
        if caller is not None:
            _leave(loop, caller)
        _enter(loop, self._task)

        # Run the job until it ends or first suspends.
        try:
            awaited = self._context.run(coroutine.send, None)
        except StopIteration, asyncio.CancelledError:
            self._on_idle(self)
        except Exception as failure:  # The caller has reserved this worker, and would never free it.
            report_failure("client-work", failure)
            self._on_idle(self)
        else:
            self._put(_Suspended(coroutine, awaited))
        finally:
            # Swap the tasks back.
            _leave(loop, self._task)
            if caller is not None:
                _enter(loop, caller)

    def _put(self, job: Any) -> None:
        if not self._next_job.done():
            self._next_job.set_result(job)

    def is_done(self) -> bool:
        """Whether the task has ended."""
        return self._task.done()

    def cancel(self) -> None:
        """Cancel the task."""
        self._task.cancel()

    async def join(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds; return whether the task has ended."""
        done, _ = await asyncio.wait([self._task], timeout=timeout)
        return bool(done)


class _Suspended(NamedTuple):
    """An eagerly started job that has suspended, and the future it awaits."""

    coroutine: Coroutine[Any, Any, None]
    awaited: Any


@types.coroutine
def _resume(job: _Suspended, cancellation: BaseException | None) -> Generator[Any, Any]:
    """Continue a coroutine that `Worker.give` has started. A `cancellation` is raised at the `await` where it waits."""
    # This is `await coroutine` written out. A real `await` cannot take over here: the job has already yielded
    # `awaited` to `Worker.give`, and the task must get that future before the job may continue.
    coroutine, awaited = job
    try:
        if cancellation is not None:
            awaited = coroutine.throw(cancellation)

        while True:
            try:
                sent = yield awaited
            except GeneratorExit:
                coroutine.close()
                raise
            except BaseException as failure:
                awaited = coroutine.throw(failure)
            else:
                awaited = coroutine.send(sent)
    except StopIteration:
        return


def in_scope[T](function: Callable[[T], object]) -> Callable[[T], object]:
    """Wrap a function so that it runs in the current event loop, whichever thread calls it.

    The name does not mention the loop because the blocking runtime, which has none, uses the same name.
    """
    loop = asyncio.get_running_loop()

    def run(argument: T) -> None:
        if asyncio._get_running_loop() is loop:
            function(argument)
        else:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(function, argument)

    return run


def as_stream(result: Any) -> AsyncIterator[Any] | None:
    """Return a handler's result as an async iterator if it is a generator of either kind, otherwise None."""
    if type(result) is bytes:  # This spares a common result the slower checks below.
        return None

    if inspect.isasyncgen(result):
        return result
    return _walk(result) if isinstance(result, Generator) else None


async def end_stream(stream: Any) -> None:
    """Close a stream that may not be exhausted."""
    await stream.aclose()


async def _walk(items: Generator[Any]) -> AsyncIterator[Any]:
    with contextlib.closing(items):
        for item in items:
            yield item
