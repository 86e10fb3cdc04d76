"""The wall clock and the monotonic clock behind one interface, so that tests can replace them.

The module also has `Flag`, a timed wait that another thread can end.
"""

from __future__ import annotations

import sys
import threading
import time
from contextlib import suppress
from datetime import datetime
from typing import Protocol


class Clock(Protocol):
    """A source of time."""

    def now_ms(self) -> int:
        """Return the milliseconds since the epoch. The value may jump when the machine's clock is set."""
        ...

    def monotonic(self) -> float:
        """Return a time in seconds that never decreases. Only differences between its values have a meaning."""
        ...


class SystemClock:
    """The machine's clocks."""

    def now_ms(self) -> int:
        """Return the milliseconds since the epoch."""
        return time.time_ns() // 1_000_000

    monotonic = staticmethod(time.monotonic)
    """Seconds of the monotonic clock."""


def uptime() -> float:
    """Return seconds of a clock that cannot be set. Unlike the monotonic one, it goes on while the machine sleeps."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


def timestamp_of(moment: datetime) -> float:
    """Convert a datetime to seconds since the epoch. A naive datetime is taken as local time."""
    try:
        return moment.timestamp()
    except OSError:  # Windows knows local time only from 1970 to 3000. Leap years have every date.
        known = moment.replace(year=1972 if moment.year < 1972 else 2996)
        return known.timestamp() + (moment - known).total_seconds()


def waitable(timeout: float | None) -> float | None:
    """Cap a timeout at the longest that locks accept, which is 49 days on Windows."""
    return timeout and min(timeout, threading.TIMEOUT_MAX)


class Flag:
    """An event for one waiter that is safe to use with signal handlers.

    Unlike that of `threading.Event`, its `set` is atomic, so an exception from a signal handler cannot leave it locked.
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """Set the flag. Idempotent."""
        with suppress(RuntimeError):
            self._lock.release()

    def wait(self, seconds: float = -1) -> bool:
        """Wait for the flag and clear it. Return False on timeout. A negative timeout waits forever."""
        return self._lock.acquire(timeout=min(seconds, threading.TIMEOUT_MAX))

    def clear(self) -> None:
        """Clear the flag."""
        self._lock.acquire(blocking=False)
