"""An unbounded pool of daemon threads for blocking functions called from an event loop.

The loop's default executor is small, and a hung call there would block other calls and process exit.

Waking a thread costs more than a quick call. So only one thread is woken at a time, and it takes jobs until none is
left. Before it begins one, it wakes a further thread for the rest, which gets its turn as soon as that job blocks.
"""

from __future__ import annotations

import asyncio
import queue  # not its classes, which gevent may yet replace
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any

from openmessaging.system.fork import at_fork
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import detach_thread

Job = Callable[[], None]
IDLE_TIMEOUT = 10.0
"""Seconds that a thread waits for another call before it ends."""


@dataclass(slots=True)
class _Summons:
    """A request to a thread that it look for jobs."""

    is_answered: bool


# These are changed only by atomic operations, because a lock could stay held forever in a forked child.
_jobs: deque[Job] = deque()
_idle: list[_Worker] = []
_last_summons = _Summons(is_answered=True)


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
    """Run a job in a thread. It never waits for another job to end."""
    _jobs.append(job)
    try:
        _summon()
    except RuntimeError:  # The system gives no more threads.
        with suppress(ValueError):  # A thread that has just finished has taken the job after all.
            _jobs.remove(job)
            raise


def _summon() -> None:
    """Have a thread look for jobs, unless one is on its way."""
    global _last_summons
    if not _last_summons.is_answered:
        return

    try:
        worker = _idle.pop()
    except IndexError:
        worker = _Worker()

    # In this order, Ctrl-C cannot leave a summons on record that no thread will answer.
    summons = _Summons(is_answered=False)
    worker.summonses.put(summons)
    _last_summons = summons


class _Worker:
    """A thread of the pool."""

    def __init__(self, idle_timeout: float = IDLE_TIMEOUT) -> None:
        self._idle_timeout = idle_timeout
        self.summonses: queue.SimpleQueue[_Summons] = queue.SimpleQueue()
        detach_thread("call", self._work)

    def _work(self) -> None:
        while True:
            try:
                summons = self.summonses.get(timeout=self._idle_timeout)
            except queue.Empty:
                try:
                    _idle.remove(self)
                except ValueError:  # a caller has just claimed this thread
                    continue
                return

            summons.is_answered = True
            while _run_next_job():
                pass
            _idle.append(self)


def _run_next_job() -> bool:
    """Run the first waiting job, and return whether there was one."""
    try:
        job = _jobs.popleft()
    except IndexError:
        return False

    if _jobs:  # This job may block, so the others need a thread of their own.
        with suppress(RuntimeError):  # The system gives no more threads, so they get the next that is free.
            _summon()

    job()
    return True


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


def _forget_threads() -> None:
    """Reset the pool in a forked child, which has none of its threads and must not run its parent's jobs."""
    _jobs.clear()
    _idle.clear()
    _last_summons.is_answered = True


at_fork(after_in_child=_forget_threads)
