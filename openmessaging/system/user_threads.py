"""Threads for the application's own blocking functions, which may hang and cannot be killed.

They come from the pool of `threads.py`. Unlike a driver's calls, one that outlives its caller is put on record.
"""

from __future__ import annotations

import asyncio
import os
import queue  # not its classes, which gevent may yet replace
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import AbstractContextManager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any

from openmessaging.system.fork import exit_if_forked
from openmessaging.system.threads import Job, start, submit
from openmessaging.system.visits import BlockingCall


class ThreadCall:
    """One call of a function in a thread."""

    thread: int | None = None
    """The thread's identifier, once the call has begun."""
    running = True

    def run[T](self, function: Callable[[], T]) -> T:
        """Make the call. If the function forks, the child ends with it."""
        self.thread = threading.get_ident()
        if (tell := on_thread.get()) is not None:
            tell(threading.get_native_id())
        pid = os.getpid()
        try:
            result = function()
        except BaseException as failure:
            exit_if_forked(pid, failure)
            raise
        finally:
            self.running = False
        exit_if_forked(pid, None)
        return result


left_running: ContextVar[list[ThreadCall]] = ContextVar("left_running")
"""Set by whoever cancels calls: the list that collects those whose threads go on."""
on_thread: ContextVar[Callable[[int], object] | None] = ContextVar("on_thread", default=None)
"""Set by whoever watches calls: it gets the system's id of the thread in which one begins."""
stand_in: ContextVar[Callable[[Job], object] | None] = ContextVar("stand_in", default=None)
"""Set by a test kit that runs the functions in the test's own thread."""
around_call: ContextVar[Callable[[Callable[[], Any]], Any] | None] = ContextVar("around_call", default=None)
"""Set by a test kit that makes the calls itself, in whichever thread they run."""


async def in_user_thread[T](function: Callable[[], T], *, may_stay: bool = False) -> T:
    """Call a function in a thread. If the caller is cancelled, the call is added to `left_running`.

    With `may_stay`, the caller runs under a `Visitor`, and may go on in that thread if the function returns None.
    """
    call = ThreadCall()
    if (around := around_call.get()) is not None:
        function = partial(around, function)
    try:
        if may_stay:
            result: T = await BlockingCall(partial(copy_context().run, call.run, function))
            return result
        return await submit(stand_in.get() or start, partial(call.run, function))
    except asyncio.CancelledError:
        _leave(call)
        raise


def still_running(calls: list[ThreadCall]) -> list[ThreadCall]:
    """Remove the calls that have ended from a list, and return it."""
    calls[:] = [call for call in calls if call.running]
    return calls


def _leave(call: ThreadCall) -> None:
    calls = left_running.get(None)
    if calls is not None and call.running:
        still_running(calls).append(call)


class OneThread(Executor):
    """An executor whose calls share one thread, and so its database connections. It takes none until the first call.

    Args:
        around: makes a context manager that the thread enters before the first call and leaves after the last.
    """

    def __init__(self, around: Callable[[], AbstractContextManager[object]]) -> None:
        self._around = around
        self._mutex = threading.Lock()
        self._jobs: queue.SimpleQueue[Job | None] | None = None
        self._calls: list[ThreadCall] = []
        self._closed = False

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **named: Any) -> Future[T]:
        """Queue a call. After `close`, as from a task that the listener left behind, each gets a thread of its own."""
        future: Future[T] = Future()
        call = ThreadCall()
        job = partial(_complete, future, call, partial(function, *arguments, **named))
        if (elsewhere := stand_in.get()) is not None:
            elsewhere(job)
            return future
        with self._mutex:
            still_running(self._calls).append(call)
            if self._jobs is None:
                self._jobs = queue.SimpleQueue()
                start(partial(self._work, self._jobs))
            self._jobs.put(job)
            if self._closed:
                self._give_back()
        return future

    def close(self) -> None:
        """Give the thread back after the queued calls, without waiting. A running one is added to `left_running`."""
        with self._mutex:
            self._closed = True
            self._give_back()
            if self._calls and still_running(self._calls):
                _leave(self._calls[0])

    def _give_back(self) -> None:
        if self._jobs is not None:
            self._jobs.put(None)
            self._jobs = None

    def _work(self, jobs: queue.SimpleQueue[Job | None]) -> None:
        with self._around():
            while job := jobs.get():
                job()


def _complete[T](future: Future[T], call: ThreadCall, function: Callable[[], T]) -> None:
    if not future.set_running_or_notify_cancel():
        call.running = False
        return
    try:
        result = call.run(function)
    except BaseException as failure:
        future.set_exception(failure)
    else:
        future.set_result(result)
