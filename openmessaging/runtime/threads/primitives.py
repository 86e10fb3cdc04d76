"""Concurrency primitives of the blocking API; `openmessaging.runtime.aio.primitives` has the same names."""

from __future__ import annotations

import _thread
import concurrent.futures
import logging
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from math import inf
from types import MethodType
from typing import Any, NoReturn

from openmessaging.model.blocking_spi import BlockingDriver as Driver
from openmessaging.model.blocking_spi import BlockingSubscription as Subscription
from openmessaging.model.driver.timed_call import TimedCall
from openmessaging.model.errors import Code, OMSRuntimeException, OMSTimeOutException
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import FOREVER, Seconds, wait_seconds
from openmessaging.runtime.deadline import Overdue, thread_deadline, time_left
from openmessaging.runtime.failures import is_interrupt
from openmessaging.system.clock import waitable
from openmessaging.system.fork import at_fork
from openmessaging.system.supervisor import SupervisedThread, detach_thread

__all__ = [
    "AWAITS",
    "Alarm",
    "Driver",
    "Entered",
    "Event",
    "Fetcher",
    "Future",
    "Heartbeat",
    "Lock",
    "Periodic",
    "Subscription",
    "Task",
    "Timer",
    "call",
    "call_by",
    "call_within",
    "current_scope",
    "has_ended",
    "is_failure",
    "isolated",
    "report",
    "settled",
    "sleep",
]

logger = logging.getLogger("openmessaging")

IDLE_WAIT = 0.5
"""Longest single wait of a fetch, seconds: a consumer that was stopped meanwhile is noticed after it."""
ROUND_ROBIN_WAIT = 0.02
"""Longest wait of a fetch from one of several queues, seconds."""
CLEANUP_WAIT = 1.0
"""Longest wait for the cleanup of a generator, seconds."""
AWAITS = False
"""Whether the application's functions may be coroutine functions."""

sleep = time.sleep
in_callback = ContextVar("in_callback", default=False)
"""Whether this thread runs a future's callback. It may then be the thread that completes other futures."""


class Future[T](concurrent.futures.Future[T]):
    """The pending result of `Producer.send_async`.

    It is a `concurrent.futures.Future` that also has the standard's methods, and can be awaited. As in asyncio, an
    error that nobody reads is logged.
    """

    _unread: BaseException | None = None

    def __del__(self) -> None:
        if self._unread is not None:
            logger.error("a send has failed, and nobody has read its future: %s", self._unread)

    def set_result(self, result: T) -> None:
        """Complete the future with a result. Nothing happens if it is done, since another thread may cancel it."""
        with suppress(concurrent.futures.InvalidStateError):
            super().set_result(result)

    def set_exception(self, exception: BaseException | None) -> None:
        """Complete the future with an error. Nothing happens if it is already done."""
        self._unread = exception
        with suppress(concurrent.futures.InvalidStateError):
            super().set_exception(exception)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait until the future is done, and return its error or None."""
        failure = super().exception(timeout)
        self._unread = None
        return failure

    def result(self, timeout: float | None = None) -> T:
        """Wait for the result, or raise its error."""
        try:
            return super().result(waitable(timeout))
        except BaseException as raised:
            if raised is self._unread:
                self._unread = None
            raise

    def is_done(self) -> bool:
        """Return whether the future has a result, has failed, or was cancelled."""
        return self.done()

    def is_cancelled(self) -> bool:
        """Return whether the future was cancelled."""
        return self.cancelled()

    def get(self, timeout: Seconds | None = None) -> T:
        """Wait for the result and return it. If the call has failed, this raises its error.

        Args:
            timeout: Seconds to wait. A timeout does not cancel the call. Default: no limit.

        Raises:
            OMSTimeOutException: There was no result within `timeout` (`ErrorKind.TIMEOUT`).
        """
        timeout = None if timeout is None else wait_seconds(timeout, "timeout")
        try:
            return self.result(timeout)
        except TimeoutError:
            if self.done():
                raise
            raise OMSTimeOutException(
                Code.REQUEST_TIMEOUT, f"no result within {timeout} s", next_step="Wait again"
            ) from None

    def get_throwable(self) -> BaseException | None:
        """Return the error of the call, or None if it has succeeded, was cancelled or is still running."""
        return self.exception() if self.done() and not self.cancelled() else None

    def add_listener(self, listener: Callable[[Any], object]) -> None:
        """Call `listener(future)` when the future is done. If it is already done, the listener is called at once."""
        self.add_done_callback(listener)

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        """Call `fn` with this future when it is done. Any exception is logged, because it runs in a shared thread."""

        def guarded(future: Any) -> None:
            token = in_callback.set(True)
            try:
                fn(future)
            except BaseException as failure:
                if is_interrupt(failure):
                    raise
                logger.exception("a callback of a result failed: %r", fn)
            finally:
                in_callback.reset(token)

        super().add_done_callback(guarded)

    def __await__(self) -> Generator[Any, None, T]:
        import asyncio

        return asyncio.wrap_future(self).__await__()


class Lock:
    """A reentrant lock with a timeout."""

    def __init__(self) -> None:
        self._lock = threading.RLock()

    def acquire_within(self, timeout: float | None) -> bool:
        """Try to acquire the lock for `timeout` seconds; return whether that succeeded."""
        return self._lock.acquire(timeout=-1 if timeout is None else min(timeout, threading.TIMEOUT_MAX))

    def release(self) -> None:
        """Release the lock."""
        self._lock.release()

    def __enter__(self) -> None:
        if not self.acquire_within(time_left()):
            raise Overdue

    def __exit__(self, *_: object) -> None:
        self._lock.release()


class Event(threading.Event):
    """An event with a timeout."""

    def wait_within(self, timeout: float | None) -> bool:
        """Wait up to `timeout` seconds; return whether the event is set."""
        return self.wait(waitable(timeout))


class Task:
    """A background task that runs once, in a daemon thread. A failure is logged and counted."""

    def __init__(self, function: Callable[..., object], *arguments: Any) -> None:
        self._thread = detach_thread("client-work", partial(function, *arguments))

    def is_done(self) -> bool:
        """Whether it has ended."""
        return not self._thread.is_alive()

    def is_ending(self) -> bool:
        """Whether it has ended."""
        return self.is_done()

    def is_current(self) -> bool:
        """Whether the caller runs in it."""
        return self._thread is threading.current_thread()

    def cancel(self) -> None:
        """Prevent a restart. A thread that runs cannot be cancelled."""
        self._thread.stop_restarting()

    def join(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds; return whether the thread has ended."""
        if self.is_current():
            return False
        self._thread.join(waitable(timeout))
        return not self._thread.is_alive()


class SupervisedTask(Task):
    """A long-lived background task, which is restarted after a failure. `name` is for logs and metrics."""

    def __init__(self, name: str, work: Callable[[], object]) -> None:
        self._thread = SupervisedThread(name, work)
        self._thread.start()


def is_failure(raised: BaseException, *, ending: bool) -> bool:  # noqa: ARG001 - threads are not ended from outside
    """Always True: in a worker thread, every exception is a failure of the user's function."""
    return True


class Periodic:
    """Calls a function that renews leases at an interval until stopped, also after it has failed."""

    def __init__(self, interval: float, function: Callable[[], object]) -> None:
        self._interval = min(interval, FOREVER, threading.TIMEOUT_MAX)
        self._function = function
        self._stopped = threading.Event()
        SupervisedTask("lease-renewal", self._run)

    def _run(self) -> None:
        while not self._stopped.wait(self._interval):
            self._function()

    def stop(self) -> None:
        """Stop calling the function."""
        self._stopped.set()


class Heartbeat(Periodic):
    """A `Periodic`. It has its own thread, so it needs no fallback for a blocked event loop."""

    def __init__(self, interval: float, function: Callable[[], object], _fallback: Callable[[], object]) -> None:
        super().__init__(interval, function)


class Timer:
    """Calls a function once after a delay."""

    def __init__(self, delay: float, function: Callable[[], object]) -> None:
        self._timer = threading.Timer(min(delay, threading.TIMEOUT_MAX), function)
        self._timer.daemon = True
        self._timer.start()

    def stop(self) -> None:
        """Cancel the call."""
        self._timer.cancel()


class Alarm:
    """One timer for many deadlines: calls a function at the earliest time asked for, and then forgets them all."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.now = time.monotonic
        """Its clock."""
        self.at = inf
        """When it rings next."""
        self._function = function
        self._changed = threading.Condition()
        self._thread: Task | None = None

    def ring_by(self, at: float) -> None:
        """Ring at a time, unless it rings earlier."""
        with self._changed:
            if at < self.at:
                self.at = at
                self._changed.notify()
                self._thread = self._thread or SupervisedTask("time-limits", self._run)

    def ring_soon(self) -> None:
        """Ring at once, but not inside this call."""
        self.ring_by(0.0)

    def _run(self) -> None:
        while self._wait():
            try:
                self._function()
            except Exception:
                self.ring_soon()  # The deadlines that it has not dealt with would be forgotten.
                raise

    def _wait(self) -> bool:
        """Wait until it is time to ring; False if it was stopped."""
        with self._changed:
            while (left := self.at - self.now()) > 0:
                self._changed.wait(min(left, FOREVER, threading.TIMEOUT_MAX))
            if self.at == -inf:
                return False
            self.at = inf
            return True

    def stop(self) -> None:
        """Never ring again."""
        with self._changed:
            self.at = -inf
            self._changed.notify()


class Interrupted(Exception):
    """Never raised here: a thread cannot be interrupted."""


class Interruptible:
    """A placeholder: a thread's waits cannot be aborted."""

    def interrupt(self) -> None:
        """Does nothing."""

    def run(self, value: Any) -> Any:
        """The value."""
        return value


class Visitor:
    """A placeholder: a worker is a thread already, so it has no event loop to leave or to come back to."""

    may_stay = is_away = False

    def run(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function."""
        function(*arguments)

    def call_at_home(self, function: Callable[[], None]) -> None:
        """Call a function."""
        function()

    def come_back(self) -> None:
        """Does nothing."""

    def recall(self) -> None:
        """Does nothing."""


class Fetcher:
    """Fetches from one source, or from several in round robin."""

    def __init__(self, on_fetched: Callable[[Any, list[Delivery]], object]) -> None:
        self._on_fetched = on_fetched
        self._interrupted = False
        self._index = 0

    def run(self, sources: Sequence[tuple[Any, Callable[[float], list[Delivery]]]], wait: float) -> None:
        """Fetch until messages arrive, `wait` or `IDLE_WAIT` has passed, or `interrupt` is called."""
        self._interrupted = False
        deadline = time.monotonic() + min(wait, IDLE_WAIT)
        longest = IDLE_WAIT if len(sources) == 1 else ROUND_ROBIN_WAIT
        pause = 0.0 if len(sources) > 1 else longest
        while not self._interrupted:
            fetched = False
            for _ in sources:
                self._index += 1
                source, fetch = sources[self._index % len(sources)]
                left = max(deadline - time.monotonic(), 0.0)
                deliveries = fetch(min(left, pause))
                if deliveries:
                    self._on_fetched(source, deliveries)
                    fetched = True
            if fetched or time.monotonic() >= deadline:
                return
            pause = longest

    def interrupt(self) -> None:
        """Make `run` return after its current wait."""
        self._interrupted = True


def call[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a function."""
    return function(*arguments)


def isolated[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a function in a copy of the context variables."""
    return copy_context().run(function, *arguments)


def settled[T](value: T) -> T:
    """Return the value."""
    return value


def when_ready[T](value: T, done: Callable[[T], object]) -> None:
    """Call `done` with the value."""
    done(value)


def call_within[T](timeout: float, function: Callable[..., T], *arguments: Any) -> T:
    """Call a send function. A bridged driver raises OMSTimeOutException after `timeout` seconds; one that runs in the
    caller's thread has no limit.
    """
    if type(function) is not MethodType and isinstance(function, TimedCall):  # the first test is the cheaper one
        result: T = function.within(timeout, *arguments)
        return result
    return function(*arguments)


def call_by[T](deadline: float, function: Callable[..., T], *arguments: Any) -> T:
    """Call a function whose waits for a bridged driver or a `Lock` raise Overdue at `deadline`, a monotonic time."""
    if deadline == inf:
        return function(*arguments)
    token = thread_deadline.set((threading.get_ident(), deadline))
    try:
        return function(*arguments)
    finally:
        thread_deadline.reset(token)


def report[T](
    done: Callable[[T | None, BaseException | None], object], function: Callable[..., T], *arguments: Any
) -> None:
    """Call a function and then `done` with what it returned or raised."""
    try:
        result = function(*arguments)
    except Exception as failure:
        done(None, failure)
    else:
        done(result, None)


def finalize(cleanup: Callable[[], object]) -> None:
    """Run the cleanup of a generator without the risk of a deadlock.

    The garbage collector may close a generator in any thread, even one that holds a lock the cleanup needs. So another
    thread runs the cleanup, and this one waits only briefly. At interpreter exit it is skipped: no other thread runs.
    """
    if sys.is_finalizing():
        return
    done = threading.Lock()
    done.acquire()

    def run() -> None:
        try:
            cleanup()
        except OMSRuntimeException as failure:  # the connection may be closing; leases then expire
            logger.debug("cleanup after a receive loop failed: %s", failure)
        finally:
            done.release()

    with suppress(RuntimeError):  # no new threads during shutdown
        _thread.start_new_thread(run, ())  # `threading.Thread` takes locks of its own
        done.acquire(timeout=CLEANUP_WAIT)


def with_usage_errors[T](messages: Iterator[T]) -> Iterator[T]:
    """Return the generator: only the asyncio API needs a wrapper."""
    return messages


_scope = object()


def current_scope() -> object:
    """The scope that a driver is bound to: the process."""
    return _scope


def has_ended(_scope: object) -> bool:
    """Always False: the scope lasts as long as the process."""
    return False


def _leave_scope() -> None:
    """Give a forked child a new scope, so that it does not use the parent's connections."""
    global _scope
    _scope = object()


at_fork(after_in_child=_leave_scope)


class Entered:
    """Base class that gives a helpful error for `async with` in place of `with`."""

    async def __aenter__(self) -> NoReturn:
        raise TypeError("this is for threads: write `with`, or `import openmessaging as oms` for asyncio")

    async def __aexit__(self, *_: object) -> None:
        """Never called, but `async with` checks for it before calling `__aenter__`."""
