"""Event loop helpers."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import CancelledError, Future, wait
from contextlib import suppress
from typing import Any, TypeGuard

from openmessaging.model.errors import OMSRuntimeException, unsupported

_RESPONDS_WITHIN = 1.0
"""Seconds after which an event loop that has not run a callback counts as blocked."""
CAN_WATCH_SOCKETS = sys.platform != "win32"
"""Whether `wait_until_readable` works in every event loop. Windows' default loop has no `add_reader`."""
_NETNAME_DELETED = 64
"""Windows' error for a connection that was reset."""


def loop_for_thread() -> asyncio.AbstractEventLoop:
    """A new event loop that another thread is to run."""
    if sys.platform == "win32" and threading.current_thread() is threading.main_thread():
        woken = signal.set_wakeup_fd(-1)  # a new loop takes it there, and Ctrl-C would no longer wake the program's own
        try:
            return asyncio.new_event_loop()
        finally:
            with suppress(OSError, ValueError):  # its owner has closed it
                signal.set_wakeup_fd(woken)
    return asyncio.new_event_loop()


def runs_here(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether the caller runs in `loop`, which then needs no system call to wake it."""
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:  # a thread without a loop
        return False


def selector_loop(needed_by: str) -> asyncio.AbstractEventLoop:
    """The running loop, for a caller of `add_reader`. Raises OMSUnsupportException on Windows' default loop."""
    loop = asyncio.get_running_loop()
    with socket.socket() as probe:
        try:
            loop.add_reader(probe.fileno(), lambda: None)
        except NotImplementedError:
            step = "Use WSL, or begin with asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())"
            raise unsupported(f"{needed_by} on Windows' default event loop", next_step=step) from None
        loop.remove_reader(probe.fileno())
    return loop


async def wait_until_readable(source: socket.socket, timeout: float) -> None:
    """Wait until a socket can be read or `timeout` seconds are over. The loop keeps nothing of it afterwards."""
    loop = asyncio.get_running_loop()
    woken = loop.create_future()
    descriptor = source.fileno()

    loop.add_reader(descriptor, settle, woken, None, None)
    timer = loop.call_later(timeout, settle, woken, None, None)
    try:
        await woken
    finally:
        timer.cancel()
        loop.remove_reader(descriptor)


def keep_accepting() -> None:
    """Make the running loop skip connections that are reset before they are accepted. Call it before listening.

    Windows' default loop would close the listener (cpython#93821), and has no public hook. Others are left alone.
    """
    loop = asyncio.get_running_loop()
    proactor = getattr(loop, "_proactor", None)
    if proactor is None or "accept" in vars(proactor):
        return
    accept = proactor.accept

    async def next_connection(listener: socket.socket) -> object:
        while True:
            try:
                return await accept(listener)
            except OSError as failure:
                reset = isinstance(failure, ConnectionError) or getattr(failure, "winerror", 0) == _NETNAME_DELETED
                if not reset or listener.fileno() == -1:
                    raise

    proactor.accept = lambda listener: loop.create_task(next_connection(listener))


def block_on[T](loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in another thread's loop and return its result: a cheaper `run_coroutine_threadsafe`."""
    tasks: list[asyncio.Task[T]] = []
    running = threading.Lock()

    def start() -> None:
        tasks.append(loop.create_task(coroutine))
        tasks[0].add_done_callback(lambda _: running.release())

    running.acquire()
    loop.call_soon_threadsafe(start)
    running.acquire()
    if tasks[0].cancelled():
        raise CancelledError
    return tasks[0].result()


def call_in_loop(loop: asyncio.AbstractEventLoop, function: Callable[[], None]) -> None:
    """Call a quick function in an event loop, wait for it, and raise what it raises.

    If the loop is closed or does not respond, the calling thread runs the function. The loop may be blocked by code
    that waits for this very thread.
    """
    if runs_here(loop):
        function()
        return

    outcome: Future[None] = Future()

    def run() -> None:
        if not outcome.set_running_or_notify_cancel():
            return
        try:
            function()
        except Exception as failure:
            outcome.set_exception(failure)
        else:
            outcome.set_result(None)

    with suppress(RuntimeError):  # The loop is closed.
        loop.call_soon_threadsafe(run)
        wait([outcome], _RESPONDS_WITHIN)

    if outcome.cancel():
        function()
    else:
        outcome.result()


def is_awaitable(value: object) -> TypeGuard[Awaitable[Any]]:
    """A tenfold faster `inspect.isawaitable`, for return values of functions."""
    return hasattr(value, "__await__")


def call_all(loop: asyncio.AbstractEventLoop, callbacks: Sequence[Callable[[], object]]) -> None:
    """Run every callback, reporting failures to the loop's exception handler."""
    for callback in callbacks:
        try:
            callback()
        except Exception as cause:
            loop.call_exception_handler({"message": "a sender failed", "exception": cause})


async def shielded[T](work: Awaitable[T]) -> T:
    """Await work that goes on if the caller is cancelled.

    If it then fails with an OMSRuntimeException, as it does in any outage, nothing is logged. `asyncio.shield` would
    log a traceback, even of an error that others handle.
    """
    future = asyncio.ensure_future(work)
    if future.done():
        return future.result()

    try:
        await asyncio.wait([future])
    except asyncio.CancelledError:
        future.remove_done_callback(_report_if_unexpected)  # Many callers may give up on one future.
        future.add_done_callback(_report_if_unexpected)
        raise
    return future.result()


def _report_if_unexpected(future: asyncio.Future[Any]) -> None:
    failure = None if future.cancelled() else future.exception()
    if failure is None or isinstance(failure, OMSRuntimeException):
        return

    context = {"message": "work failed after its caller had given up", "exception": failure, "future": future}
    future.get_loop().call_exception_handler(context)


def settle(future: asyncio.Future[Any], body: Any, failure: BaseException | None) -> None:
    """Set a future's result or exception, unless it is already done."""
    if not future.done():
        if failure is not None:
            future.set_exception(failure)
        else:
            future.set_result(body)
