"""The supervisor, through which every background task and thread is started, so that none of them dies in silence.

An unexpected exception is always logged and counted. By default the work is then started again after a pause. Work
that cannot be repeated safely names an `on_failure` function instead, which closes its owner or marks it as failed.
Health checks call `problems` to learn of work that keeps failing.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from typing import Any

from openmessaging.system.fork import at_fork

FailureHandler = Callable[[BaseException], object]

_LOG = logging.getLogger("openmessaging")
FIRST_PAUSE = 0.1
LONGEST_PAUSE = 10.0
"""The pause before a restart doubles with each failure in a row, up to this many seconds."""
UNHEALTHY_AFTER = 3
"""After this many failures in a row, the process is unhealthy."""
RECOVERED_AFTER = 30.0
"""Work has recovered when it has not failed for this many seconds."""

# These are changed without a lock, which could stay held for ever in a forked child.
_failing: set[_Supervision] = set()
_failure_counts: Counter[str] = Counter()
_detached: set[asyncio.Task[Any]] = set()


def supervise(
    name: str,
    work: Callable[[], Awaitable[object]],
    *,
    on_failure: FailureHandler | None = None,
    context: Context | None = None,
) -> asyncio.Task[None]:
    """Run `work` in a new task until it returns or the task is cancelled. The caller keeps the task.

    Args:
        name: a constant name for logs and metrics, such as `cron-timer`.
        work: an async function, which is called again after each failure.
        on_failure: called with the exception, in place of a restart.
        context: the task's context variables. The default is a copy of the caller's.
    """
    running = _run_task(_Supervision(name, on_failure), work)
    return asyncio.get_running_loop().create_task(running, name=name, context=context)


def detach[T](name: str, work: Coroutine[Any, Any, T], *, context: Context | None = None) -> asyncio.Task[T]:
    """Start a short background task that nobody awaits. A failure is logged and counted, but not retried."""
    task = asyncio.get_running_loop().create_task(work, name=name, context=context)
    _detached.add(task)  # The loop holds its tasks only weakly.
    task.add_done_callback(_on_detached_done)
    return task


def detach_thread(name: str, work: Callable[[], object]) -> SupervisedThread:
    """Run `work` once in a new daemon thread. A failure is logged and counted, but not retried."""
    thread = SupervisedThread(name, work, on_failure=lambda _: None)
    thread.start()
    return thread


class SupervisedThread(threading.Thread):
    """A daemon thread that runs `work` until it returns. The arguments are those of `supervise`."""

    def __init__(self, name: str, work: Callable[[], object], *, on_failure: FailureHandler | None = None) -> None:
        super().__init__(name=f"openmessaging-{name}", daemon=True)
        self._supervision = _Supervision(name, on_failure)
        self._work = work
        self._is_retired = threading.Event()

    def stop_restarting(self) -> None:
        """End a pause, and make the next failure the last. An owner that stops calls this before it joins."""
        self._is_retired.set()

    def run(self) -> None:
        """Call the work, and again after each failure."""
        try:
            while (pause := self._run_once()) is not None:
                if self._is_retired.wait(pause):
                    return
        finally:
            self._supervision.end()
            del self._work, self._supervision  # They refer to the owner, which refers to this thread.

    def _run_once(self) -> float | None:
        try:
            self._work()
        except (Exception, SystemExit, KeyboardInterrupt, asyncio.CancelledError) as failure:
            return self._supervision.fail(failure)
        return None


def report_failure(name: str, failure: BaseException) -> None:
    """Log and count an unexpected exception that background work has caught in order to go on."""
    _failure_counts[name] += 1
    _LOG.error("the background task %s failed", name, exc_info=failure)


class SupervisedCallback:
    """A function that a timer calls again and again. Its failures are reported like those of a task."""

    def __init__(self, name: str, function: Callable[[], object]) -> None:
        self._supervision = _Supervision(name, None)
        self._function = function

    def __call__(self) -> float | None:
        """Call the function. If it fails, return the seconds after which it should be called again."""
        try:
            self._function()
        except Exception as failure:
            return self._supervision.fail(failure)

        self._supervision.succeed()
        return None

    def end(self) -> None:
        """Stop reporting its failures as a problem, because its timer has been stopped."""
        self._supervision.end()


def problems() -> list[str]:
    """Describe the background work of this process that keeps failing. The list is empty if all is well."""
    return sorted({each.problem for each in _failing.copy() if each.is_unhealthy()})


def failure_counts() -> dict[str, int]:
    """Return how often background work has failed in this process, by name."""
    return dict(_failure_counts)


def count_failures(name: str, count: int = 1) -> None:
    """Add failures to `failure_counts` that were logged and handled elsewhere, such as in a child process."""
    _failure_counts[name] += count


class _Supervision:
    """The record of one task's or thread's failures, which decides what follows each of them."""

    def __init__(self, name: str, on_failure: FailureHandler | None) -> None:
        self.problem = ""
        self._name = name
        self._on_failure = on_failure
        self._failures_in_a_row = 0
        self._failed_at = 0.0
        self._pause = FIRST_PAUSE
        self._is_abandoned = False

    def fail(self, failure: BaseException) -> float | None:
        """Report a failure. Returns the seconds until the restart, or None if there is none."""
        _failure_counts[self._name] += 1
        if self._on_failure is not None:
            self._hand_to_owner(self._on_failure, failure)
            return None

        if self._has_recovered():
            self._failures_in_a_row = 0
            self._pause = FIRST_PAUSE

        self._failures_in_a_row += 1
        self._failed_at = time.monotonic()
        self.problem = f"the background task {self._name} keeps failing with {type(failure).__name__}"
        _failing.add(self)

        pause = self._pause
        self._pause = min(2 * pause, LONGEST_PAUSE)
        _LOG.error("the background task %s failed, and is restarted in %g s", self._name, pause, exc_info=failure)
        return pause

    def succeed(self) -> None:
        if self._failures_in_a_row:
            self._failures_in_a_row = 0
            self._pause = FIRST_PAUSE
            self.end()

    def is_unhealthy(self) -> bool:
        if self._is_abandoned:
            return True
        return self._failures_in_a_row >= UNHEALTHY_AFTER and not self._has_recovered()

    def end(self) -> None:
        if not self._is_abandoned:
            _failing.discard(self)

    def _has_recovered(self) -> bool:
        return time.monotonic() - self._failed_at >= RECOVERED_AFTER

    def _hand_to_owner(self, on_failure: FailureHandler, failure: BaseException) -> None:
        _LOG.error("the background task %s failed", self._name, exc_info=failure)
        try:
            on_failure(failure)
        except Exception:
            self.problem = f"the background task {self._name} failed and could not be cleaned up: restart the process"
            self._is_abandoned = True
            _failing.add(self)
            _LOG.exception("%s", self.problem)


async def _run_task(supervision: _Supervision, work: Callable[[], Awaitable[object]]) -> None:
    try:
        while (pause := await _run_once(supervision, work)) is not None:
            if _is_being_cancelled():  # The failure has replaced the cancellation.
                raise asyncio.CancelledError
            await asyncio.sleep(pause)
    finally:
        supervision.end()


async def _run_once(supervision: _Supervision, work: Callable[[], Awaitable[object]]) -> float | None:
    try:
        await work()
    except asyncio.CancelledError as failure:
        if _is_being_cancelled():
            raise
        return supervision.fail(failure)  # Only something that the work was waiting for has been cancelled.
    except Exception as failure:
        return supervision.fail(failure)
    return None


def _is_being_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _on_detached_done(task: asyncio.Task[Any]) -> None:
    _detached.discard(task)
    if task.cancelled():
        return

    failure = task.exception()
    if failure is not None and not isinstance(failure, KeyboardInterrupt):  # Ctrl-C has ended the loop as well.
        report_failure(task.get_name(), failure)


at_fork(after_in_child=_failing.clear)
at_fork(after_in_child=_failure_counts.clear)
