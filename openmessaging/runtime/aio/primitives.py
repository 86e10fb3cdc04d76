"""The concurrency primitives of the asyncio API: futures, locks, tasks, timers and fetches.

Producers and consumers are written once, for asyncio, and `scripts/unasync.py` generates the blocking API from them.
That works because they use this module instead of `asyncio`, and `openmessaging.runtime.threads.primitives` implements
the same names with threads. A name that you add here needs a counterpart there.
"""

from __future__ import annotations

import asyncio
import time
import types
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any, NoReturn, cast

from openmessaging.model.errors import Code, OMSRuntimeException, OMSTimeOutException, closed_error, error
from openmessaging.model.spi import Delivery
from openmessaging.model.spi import Driver as Driver
from openmessaging.model.spi import Subscription as Subscription
from openmessaging.model.timing import FOREVER, Seconds, wait_seconds
from openmessaging.runtime.deadline import Overdue
from openmessaging.runtime.failures import is_interrupt
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.packer import MAY_BE_STORED
from openmessaging.system import supervisor
from openmessaging.system.loops import is_awaitable
from openmessaging.system.visits import Visitor as Visitor

IDLE_WAIT = 3600.0
"""The longest time in seconds that a single fetch waits. Closing the consumer interrupts the wait."""
AWAITS = True
"""Whether the application's functions may be coroutine functions."""

sleep = asyncio.sleep


class Future[T](asyncio.Future[T]):
    """The pending result of `Producer.send_async`. It is an `asyncio.Future` that also has the standard's methods."""

    def is_done(self) -> bool:
        """Return whether the future has a result, has failed, or was cancelled."""
        return self.done()

    def is_cancelled(self) -> bool:
        """Return whether the future was cancelled."""
        return self.cancelled()

    async def get(self, timeout: Seconds | None = None) -> T:
        """Wait for the result and return it. If the call has failed, this raises its error.

        Args:
            timeout: Seconds to wait. A timeout does not cancel the call. Default: no limit.

        Raises:
            OMSTimeOutException: There was no result within `timeout` (`ErrorKind.TIMEOUT`).
        """
        timeout = None if timeout is None else wait_seconds(timeout, "timeout")
        done, _ = await asyncio.wait([self], timeout=timeout)
        if not done:
            raise OMSTimeOutException(Code.REQUEST_TIMEOUT, f"no result within {timeout} s", next_step="Wait again")
        return self.result()

    def get_throwable(self) -> BaseException | None:
        """Return the error of the call, or None if it has succeeded, was cancelled or is still running."""
        return self.exception() if self.done() and not self.cancelled() else None

    def add_listener(self, listener: Callable[[Future[T]], object]) -> None:
        """Call `listener(future)` when the future is done. If it is already done, the listener is called at once."""
        if self.done():
            listener(self)
        else:
            self.add_done_callback(listener)


class Lock(asyncio.Lock):
    """A fair lock with a timeout."""

    async def acquire_within(self, timeout: float | None) -> bool:
        """Try to acquire the lock for `timeout` seconds; return whether that succeeded."""
        if not self.locked():
            return await self.acquire()
        try:
            async with asyncio.timeout(timeout):
                return await self.acquire()
        except TimeoutError:
            return False


class Event(asyncio.Event):
    """An event with a timeout."""

    async def wait_within(self, timeout: float | None) -> bool:
        """Wait up to `timeout` seconds; return whether the event is set."""
        try:
            async with asyncio.timeout(timeout):
                return await self.wait()
        except TimeoutError:
            return self.is_set()


class Task:
    """A background task that runs once. A failure is logged and counted."""

    def __init__(self, function: Callable[..., Coroutine[Any, Any, None]], *arguments: Any) -> None:
        self._task = supervisor.detach("client-work", function(*arguments))

    def is_done(self) -> bool:
        """Return whether the task has ended."""
        return self._task.done()

    def is_ending(self) -> bool:
        """Return whether the task has ended or is being cancelled."""
        return self._task.done() or self._task.cancelling() > 0

    def is_current(self) -> bool:
        """Return whether the caller runs in this task."""
        return self._task is asyncio.current_task()

    def cancel(self) -> None:
        """Request cancellation."""
        self._task.cancel()

    async def join(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds; return whether the task has ended."""
        done, _ = await asyncio.wait([self._task], timeout=timeout)
        return bool(done)


class SupervisedTask(Task):
    """A long-lived background task, which is restarted after a failure. `name` is for logs and metrics."""

    def __init__(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        self._task = supervisor.supervise(name, work)


def is_failure(raised: BaseException, *, ending: bool) -> bool:
    """Whether an exception is a failure of the user's function, as opposed to one that must propagate.

    Ctrl-C, the closing of the coroutine, and cancellation of a task that is `ending` propagate. A function that
    cancelled itself, or awaited something that was cancelled, has failed.
    """
    if isinstance(raised, Exception):
        return True
    if is_interrupt(raised) or asyncio._get_running_loop() is None:
        return False

    task = asyncio.current_task()
    if task is None or (ending and task.cancelling()):
        return False

    # The cancellation was the function's own, so the task must go on.
    while task.cancelling():
        task.uncancel()
    return True


class Periodic:
    """Calls a function that renews leases, at a fixed interval until `stop`. A failed call does not end the series."""

    def __init__(self, interval: float, function: Callable[[], object]) -> None:
        self._interval = interval
        self._function = supervisor.SupervisedCallback("lease-renewal", function)
        self._handle = asyncio.get_running_loop().call_later(interval, self._run)

    def _run(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(self._interval, self._run)
        self._function()

    def stop(self) -> None:
        """Stop calling the function."""
        self._handle.cancel()
        self._function.end()


class Heartbeat(Periodic):
    """A `Periodic` with a fallback: while the event loop is blocked, a thread calls `fallback` instead."""

    def __init__(self, interval: float, function: Callable[[], object], fallback: Callable[[], object]) -> None:
        from openmessaging.system.loop_watchdog import Beat  # A process that only sends holds no leases.

        super().__init__(interval, function)
        self._beat = Beat(interval, fallback)

    def _run(self) -> None:
        self._beat.beat()
        super()._run()

    def stop(self) -> None:
        """Stop calling both functions."""
        super().stop()
        self._beat.stop()


class Timer:
    """Calls a function once after a delay."""

    def __init__(self, delay: float, function: Callable[[], object]) -> None:
        self._handle = asyncio.get_running_loop().call_later(delay, function)

    def stop(self) -> None:
        """Cancel the call."""
        self._handle.cancel()


class Alarm:
    """A single timer that serves many deadlines.

    It calls its function at the earliest time that was requested, and then forgets all requests. The function is
    therefore responsible for requesting the next deadline.
    """

    def __init__(self, function: Callable[[], object]) -> None:
        loop = self._loop = asyncio.get_running_loop()
        self.now = loop.time if isinstance(loop, asyncio.BaseEventLoop) else time.monotonic
        """The clock of the alarm. This is the event loop's clock, which tests can move. With uvloop it is the monotonic
        clock, because uvloop's own stands still while a callback runs.
        """
        self.at = inf
        """The time at which the alarm rings next."""
        self._function = supervisor.SupervisedCallback("time-limits", function)
        self._context = copy_context()
        self._handle: asyncio.TimerHandle | None = None

    def ring_by(self, at: float) -> None:
        """Ring at the given time, unless the alarm is already set to ring earlier."""
        if at < self.at:
            if self._handle is not None:
                self._handle.cancel()
            self.at = at
            delay = min(at - self.now(), FOREVER)
            self._handle = self._loop.call_later(delay, self._ring, context=self._context)

    def ring_soon(self) -> None:
        """Ring at once, but not inside this call. Any thread may call this."""
        with suppress(RuntimeError):  # The event loop is closed.
            self._loop.call_soon_threadsafe(self.ring_by, 0.0)

    def _ring(self) -> None:
        self.at = inf
        pause = self._function()
        if pause is not None:
            self.ring_by(self.now() + pause)

    def stop(self) -> None:
        """Never ring again."""
        self.at = -inf
        self._function.end()
        if self._handle is not None:
            self._handle.cancel()


class Interrupted(Exception):
    """Raised by `Interruptible.run` after `interrupt`."""


class Interruptible:
    """Lets other code abort one wait of a task, without ending the task. The default is the current task."""

    def __init__(self, task: asyncio.Task[Any] | None = None) -> None:
        self._task = task or asyncio.current_task()
        self._inside = self._interrupted = False

    def interrupt(self) -> None:
        """Abort the current wait, if any."""
        if self._inside and not self._interrupted and self._task is not None:
            self._interrupted = True
            self._task.cancel()

    async def run(self, value: Any) -> Any:
        """Await the value if it is awaitable. Raises Interrupted after `interrupt`."""
        if not hasattr(value, "__await__"):
            return value

        task = self._task
        cancelled = 0 if task is None else task.cancelling()
        self._inside = True
        try:
            result = await value
        except asyncio.CancelledError:
            # If anyone else has cancelled the task too, that cancellation must propagate.
            if self._interrupted and task is not None and task.cancelling() == cancelled + 1:
                raise Interrupted from None
            raise
        finally:
            self._inside = False
            if self._interrupted and task is not None:
                self._interrupted = False
                task.uncancel()
        return result


class Fetcher:
    """Runs fetches so that cancellation loses no messages.

    Cancelling the caller cancels its fetches, but deliveries that already arrived still reach `on_fetched`.
    """

    def __init__(self, on_fetched: Callable[[Any, list[Delivery]], object]) -> None:
        self._on_fetched = on_fetched
        self._tasks: list[asyncio.Task[list[Delivery]]] = []
        self._alone: Interruptible | None = None
        """The current fetch, if there is only one source and it runs in the caller's task."""

    async def run(self, sources: Sequence[tuple[Any, Callable[[float], Any]]], wait: float) -> None:
        """Fetch from all sources until one returns or `wait` seconds have passed; errors propagate.

        A source is a pair: a tag that is passed to `on_fetched`, and a fetch function that takes a timeout.
        """
        if len(sources) == 1:
            await self._run_alone(*sources[0], min(wait, IDLE_WAIT))
            return

        tasks = self._tasks = [asyncio.ensure_future(fetch(min(wait, IDLE_WAIT))) for _, fetch in sources]
        for (source, _), task in zip(sources, tasks, strict=True):
            task.add_done_callback(partial(self._done, source))

        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.interrupt()

        await asyncio.wait(tasks)
        for task in tasks:
            if not task.cancelled():
                task.result()  # This raises the error of a failed fetch.

    async def _run_alone(self, source: Any, fetch: Callable[[float], Any], wait: float) -> None:
        """Fetch in the caller's task, which saves two event-loop iterations."""
        caller = asyncio.current_task()
        assert caller is not None
        cancelled = caller.cancelling()

        self._alone = Interruptible(caller)
        try:
            self._on_fetched(source, await self._alone.run(fetch(wait)))
        except Interrupted:
            return

        if caller.cancelling() > cancelled:  # The caller was cancelled, but the fetch still completed.
            raise asyncio.CancelledError

    def interrupt(self) -> None:
        """Abort the running fetches; `run` returns normally."""
        if self._alone is not None:
            self._alone.interrupt()
        for task in self._tasks:
            task.cancel()

    def _done(self, source: Any, task: asyncio.Task[list[Delivery]]) -> None:
        if not task.cancelled() and task.exception() is None:
            self._on_fetched(source, task.result())


async def call(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function or a coroutine function."""
    result = function(*arguments)
    return await result if is_awaitable(result) else result


@types.coroutine
def isolated[T](function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> Generator[Any, Any, T]:
    """Await a coroutine function in a copy of the context variables, as a task would, at a fraction of its cost."""
    run = copy_context().run
    coroutine = function(*arguments)
    step: Callable[[Any], Any] = coroutine.send
    value = None

    while True:
        try:
            awaited = run(step, value)
        except StopIteration as done:
            result: T = done.value
            return result

        try:
            value = yield awaited
            step = coroutine.send
        except GeneratorExit:
            run(coroutine.close)
            raise
        except BaseException as thrown:
            value = thrown
            step = coroutine.throw


async def settled(value: Any) -> Any:
    """Await a value if it is awaitable."""
    return await value if is_awaitable(value) else value


def when_ready[T](value: T | Awaitable[T], done: Callable[[T], object]) -> None:
    """Call `done` with a value, or with an awaitable's result unless it fails."""

    def on_done(future: asyncio.Future[T]) -> None:
        if not future.cancelled() and future.exception() is None:
            done(future.result())

    if is_awaitable(value):
        asyncio.ensure_future(value).add_done_callback(on_done)
    else:
        done(cast(T, value))


async def call_within[T](timeout: float, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Await a send, and raise OMSTimeOutException if it takes more than `timeout` seconds."""
    try:
        async with asyncio.timeout(timeout):
            return await function(*arguments)
    except OMSTimeOutException:
        raise
    except TimeoutError:
        raise error(Code.REQUEST_TIMEOUT, f"no answer within {timeout:g} s", next_step=MAY_BE_STORED) from None


async def call_by(deadline: float, function: Callable[..., Any], *arguments: Any) -> Any:
    """Like `call`, but raise Overdue at `deadline`, a `time.monotonic()`. A call that does not wait needs no timer."""
    result = function(*arguments)
    if not is_awaitable(result):
        return result

    timeout = None if deadline == inf else deadline - time.monotonic()
    try:
        async with asyncio.timeout(timeout) as timer:
            return await result
    except TimeoutError:
        if timer.expired():
            raise Overdue from None
        raise


_reporting: set[asyncio.Task[Any]] = set()
"""Strong references: the event loop keeps only weak ones to its tasks."""


def report[T](
    done: Callable[[T | None, BaseException | None], object],
    function: Callable[..., Coroutine[Any, Any, T]],
    *arguments: Any,
) -> None:
    """Run a coroutine function in a task, and then call `done` with its result or its error."""

    def ended(task: asyncio.Task[T]) -> None:
        _reporting.discard(task)
        if task.cancelled():
            done(None, closed_error("the driver was closed", next_step="Open the access point again"))
        elif (failure := task.exception()) is not None:
            done(None, failure)
        else:
            done(task.result(), None)

    task = asyncio.get_running_loop().create_task(function(*arguments))
    _reporting.add(task)
    task.add_done_callback(ended)


async def finalize(cleanup: Callable[[], object]) -> None:
    """Run the cleanup of a generator. Asyncio closes an abandoned one in a task, so it may take locks."""
    try:
        await call(cleanup)
    except OMSRuntimeException as failure:  # The connection may be closing. The leases then expire.
        logger.debug("cleanup after a receive loop failed: %s", failure)


def with_usage_errors[T](messages: AsyncIterator[T]) -> AsyncIterator[T]:
    """Wrap an async generator so that `await` and a plain `for` say what to write instead."""
    return _Messages(cast("AsyncGenerator[T]", messages))


class _Messages[T](AsyncIterator[T]):
    def __init__(self, messages: AsyncGenerator[T]) -> None:
        self._messages = messages
        self.aclose = messages.aclose

    def __aiter__(self) -> AsyncIterator[T]:
        return self._messages

    def __anext__(self) -> Awaitable[T]:
        return anext(self._messages)

    def __await__(self) -> NoReturn:
        raise TypeError("write `async for message in mq.receive(…)`, or `await anext(mq.receive(…))` for one message")

    def __iter__(self) -> NoReturn:
        raise TypeError("write `async for`, or `import openmessaging.blocking as oms` in a program without asyncio")


def current_scope() -> object:
    """Return the scope that a driver is bound to, which is the running event loop."""
    return asyncio.get_running_loop()


def has_ended(scope: object) -> bool:
    """Return whether the event loop of a scope is closed."""
    return isinstance(scope, asyncio.AbstractEventLoop) and scope.is_closed()


class Entered:
    """Base class that gives a helpful error for `with` in place of `async with`."""

    def __enter__(self) -> NoReturn:
        raise TypeError(
            "this belongs to asyncio: write `async with`. In a program without asyncio, write "
            "`import openmessaging.blocking as oms`"
        )

    def __exit__(self, *_: object) -> None:
        """Never called, but `with` checks for it before calling `__enter__`."""
