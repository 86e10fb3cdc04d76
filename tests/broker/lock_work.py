"""Counts the most work that is done in one hold of a store's lock, to show that it does not grow with a backlog.

    def work_with(count):
        client = ...  # a store without background threads, in which `count` things have piled up
        return lock_work(client.runner, client.maintain)

    assert_bounded(work_with(2_000), work_with(8_000))

Lines show loops in Python, and allocated bytes show copies and sorts in C. A loop in C that allocates nothing, such as
`min` of a list, stays unseen.
"""

from __future__ import annotations

import gc
import sys
import threading
import tracemalloc
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType
from typing import Any

from openmessaging.broker.runner import Runner

GROWTH = 1.5
"""How much more work a pile may take that is at least four times as large."""
SPARE_LINES = 300
SPARE_BYTES = 16_000


@dataclass
class Work:
    """The largest counts of any hold."""

    lines: int = 0
    busiest: str = ""
    """The functions that ran most of those lines."""
    allocated_bytes: int = 0
    allocator: str = ""
    """The function that held the lock while they were allocated."""
    holds: int = 0


def lock_work(runner: Runner, step: Callable[[], object]) -> Work:
    """Run a step, and measure each hold of the runner's lock meanwhile, on any thread."""
    lock = runner.lock
    measured = _MeasuredLock(lock)
    users = _references(lock)

    for user, name in users:
        _assign(user, name, measured)
    try:
        step()
    finally:
        for user, name in users:
            _assign(user, name, lock)

    assert measured.work.holds, "the step never took the lock"
    return measured.work


def work_of(step: Callable[[], object]) -> Work:
    """Measure a whole call as one hold: for code that runs on an event loop, or whose caller has the lock."""
    measured = _MeasuredLock(threading.Lock())
    with measured:
        step()
    return measured.work


def assert_bounded(small: Work, large: Work) -> None:
    """Fail if the work has grown with the pile. Even the small pile must be larger than one batch of the step."""
    lines = f"{small.lines:,} lines grew to {large.lines:,}, in {large.busiest}"
    assert large.lines <= GROWTH * small.lines + SPARE_LINES, lines

    allocated = f"{small.allocated_bytes:,} bytes grew to {large.allocated_bytes:,}, under {large.allocator}"
    assert large.allocated_bytes <= GROWTH * small.allocated_bytes + SPARE_BYTES, allocated


class _MeasuredLock:
    __slots__ = ("_holder", "_lines", "_lock", "_tracer", "work")

    def __init__(self, lock: Any) -> None:
        self._lock = lock
        self._lines: Counter[str] = Counter()
        self.work = Work()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if not self._lock.acquire(blocking, timeout):
            return False

        self._lines.clear()
        self._tracer = sys.gettrace()
        self._holder = sys._getframe(1)
        self._holder.f_trace = self._count  # `settrace` applies only to the calls that follow
        tracemalloc.start()
        sys.settrace(self._count)
        return True

    def release(self, *_: object) -> None:
        sys.settrace(self._tracer)
        _, allocated_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        self._holder.f_trace = None

        work = self.work
        work.holds += 1
        if self._lines.total() > work.lines:
            work.lines = self._lines.total()
            work.busiest = ", ".join(f"{name} ({lines:,})" for name, lines in self._lines.most_common(3))
        if allocated_bytes > work.allocated_bytes:
            work.allocated_bytes = allocated_bytes
            work.allocator = self._holder.f_code.co_qualname

        del self._holder
        self._lock.release()

    __enter__ = acquire
    __exit__ = release

    def locked(self) -> bool:
        return self._lock.locked()

    def _count(self, frame: FrameType, event: str, _: object) -> Any:
        if event == "line":
            self._lines[frame.f_code.co_qualname] += 1
        return self._count


def _references(lock: object) -> list[tuple[Any, str]]:
    """Find the attributes that refer to a lock, each as an object or its `__dict__`, and a name."""
    found = []
    for user in gc.get_referrers(lock):
        if isinstance(user, dict):
            found += [(user, name) for name, value in user.items() if value is lock]
        elif type(user).__module__.startswith("openmessaging."):
            names = [*getattr(user, "__dict__", ()), *getattr(user, "__slots__", ())]
            found += [(user, name) for name in names if getattr(user, name, None) is lock]
    return found


def _assign(user: Any, name: str, lock: object) -> None:
    if isinstance(user, dict):
        user[name] = lock
    else:
        setattr(user, name, lock)
