"""An unbounded pool of daemon threads for blocking functions called from an event loop.

The loop's default executor is small, and a hung call there would block other calls and process exit.
"""

from __future__ import annotations

import asyncio
import queue  # not its classes, which gevent may yet replace
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any

from openmessaging.system.fork import at_fork
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import detach_thread

Job = Callable[[], None]
IDLE_TIMEOUT = 10.0
"""Seconds that a thread waits for another call before it ends."""

_idle: list[_Worker] = []
"""Changed only by atomic list operations: a lock could stay held forever in a forked child."""


async def in_thread[T](function: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
    """Call a function in a thread. Concurrency is unlimited, so the caller must bound it.

    Cancellation does not stop the call. Running calls do not keep the process alive.
    """
    return await submit(start, partial(function, *arguments, **named))


def submit[T](to: Callable[[Job], object], function: Callable[[], T]) -> asyncio.Future[T]:
    """Hand a call to a function that runs jobs, such as `start`, and return its future."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()
    to(partial(_run, loop, future, partial(copy_context().run, function)))
    return future


def start(job: Job) -> None:
    """Run a job in an idle or a new thread."""
    try:
        worker = _idle.pop()
    except IndexError:
        worker = _Worker()
    worker.jobs.put(job)


class _Worker:
    """A worker thread and its job queue."""

    def __init__(self, idle_timeout: float = IDLE_TIMEOUT) -> None:
        self._idle_timeout = idle_timeout
        self.jobs: queue.SimpleQueue[Job] = queue.SimpleQueue()
        detach_thread("call", self._work)

    def _work(self) -> None:
        while True:
            try:
                job = self.jobs.get(timeout=self._idle_timeout)
            except queue.Empty:
                try:
                    _idle.remove(self)
                except ValueError:  # a caller has just claimed this thread
                    continue
                return
            job()
            del job  # and all that it holds
            _idle.append(self)


def _run[T](loop: asyncio.AbstractEventLoop, future: asyncio.Future[T], function: Callable[[], T]) -> None:
    try:
        done: Callable[[], None] = partial(settle, future, function(), None)
    except StopIteration as failure:  # futures reject StopIteration
        raised = RuntimeError("a function raised StopIteration")
        raised.__cause__ = failure
        done = partial(settle, future, None, raised)
    except BaseException as failure:
        done = partial(settle, future, None, failure)
    try:
        loop.call_soon_threadsafe(done)
    except RuntimeError:  # the loop is closed
        return


at_fork(after_in_child=_idle.clear)
