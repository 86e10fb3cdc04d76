"""Primitives that are safe against Ctrl-C, signal handlers that raise, and RecursionError."""

from __future__ import annotations

import _thread
from collections.abc import Callable


def run_uninterrupted[T](work: Callable[[], T]) -> T:
    """Run `work` uninterrupted on its own thread and wait for it. Costs about 50 us.

    An exception that interrupts the caller is raised afterwards; one from `work` takes precedence.
    """
    task = _Task(work)
    interruption: BaseException | None = None
    while not task.over:
        try:
            if not task.begun:
                task.begun = True  # no signal handler can run between this line and the next
                _thread.start_new_thread(task, ())
            task.done.acquire()
        except BaseException as cause:
            if isinstance(cause, RuntimeError) and str(cause).startswith("can't"):
                task()  # no more threads, or the interpreter ends
            else:
                interruption = cause
    if task.failure is not None:
        raise task.failure
    if interruption is not None:
        raise interruption
    return task.result


class _Task[T]:
    result: T

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        self.begun = self.over = False
        self.failure: BaseException | None = None
        self.done = _thread.allocate_lock()
        self.done.acquire()

    def __call__(self) -> None:
        try:
            self.result = self._work()
        except BaseException as cause:
            self.failure = cause
        finally:
            self.over = True
            self.done.release()
