"""Blocking primitives for request/reply; `openmessaging.runtime.aio.waits` has the same names."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from typing import Any

from openmessaging.runtime.threads.primitives import Interruptible, Task

YIELD_EVERY = 16
"""A worker yields to other threads after this many requests."""


class Slot[T]:
    """A lightweight future for one waiter. A second value, or one that comes after the wait, is refused."""

    __slots__ = ("_come", "_open", "_value")

    def __init__(self, _: Slots) -> None:
        self._come = threading.Lock()
        self._come.acquire()
        self._open = threading.Lock()
        self._value: T | None = None

    def take(self, value: T | None) -> bool:
        """Set the value and return whether it was accepted."""
        if not self._open.acquire(blocking=False):
            return False
        self._value = value
        self._come.release()
        return True

    fail = take
    """Set an error as the value. `wait` returns it, and the waiter decides whether to raise it."""

    def wait(self, timeout: float) -> T | None:
        """Wait until a value is set, and return it. Returns None if none is set within `timeout` seconds."""
        if not self._come.acquire(timeout=min(timeout, threading.TIMEOUT_MAX)) and not self._open.acquire(
            blocking=False
        ):
            self._come.acquire()  # it came at the last moment
        return self._value


class Slots:
    """A placeholder: threads need no shared timer."""


class Worker:
    """A thread that runs jobs one at a time.

    Args:
        main_loop: The body of the thread. It calls `become_idle` and then `run_next_job`, until that returns False.
        run_job: Runs one job.
    """

    def __init__(
        self,
        main_loop: Callable[[Worker], None],
        run_job: Callable[[Any, Worker], None],
        _on_idle: Callable[[Worker], object],
    ) -> None:
        self._run_job = run_job
        self._come = threading.Lock()
        self._come.acquire()
        self._job: Any = None
        self.waits = Interruptible()
        self._life = Task(main_loop, self)
        self.is_done, self.join, self.cancel = self._life.is_done, self._life.join, self._life.cancel

    def become_idle(self) -> None:
        """Get ready for the next job; `give` may now be called once."""

    def run_next_job(self) -> bool:
        """Wait for a job and run it. Returns False when the worker should exit."""
        self._come.acquire()
        if self._job is None:
            return False
        self._run_job(self._job, self)
        return True

    def give(self, job: Any) -> None:
        """Submit a job; None makes the worker exit."""
        self._job = job
        self._come.release()


def in_scope[T](function: Callable[[T], object]) -> Callable[[T], object]:
    """Return the function unchanged: any thread may run it."""
    return function


def as_stream(result: Any) -> Generator[Any] | None:
    """Return a handler's result if it is a generator, otherwise None."""
    return result if isinstance(result, Generator) else None


def end_stream(stream: Any) -> None:
    """Close a stream that may not be exhausted."""
    stream.close()
