"""Time: the wall clock and the monotonic clock as one small interface, and a timed wait that another thread can end."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from datetime import datetime
from typing import Protocol


class Clock(Protocol):
    """A source of time."""

    def now_ms(self) -> int:
        """Milliseconds since the epoch, UTC; may jump when the machine's clock is set."""
        ...

    def monotonic(self) -> float:
        """Seconds that never go back; only differences mean something."""
        ...


class SystemClock:
    """The machine's clocks."""

    def now_ms(self) -> int:
        """Milliseconds since the epoch, UTC."""
        return time.time_ns() // 1_000_000

    monotonic = staticmethod(time.monotonic)
    """Seconds of the monotonic clock."""


def timestamp_of(moment: datetime) -> float:
    """A time as seconds since the epoch. A naive one is local."""
    try:
        return moment.timestamp()
    except OSError:  # Windows knows local time only from 1970 to 3000. Leap years have every date.
        known = moment.replace(year=1972 if moment.year < 1972 else 2996)
        return known.timestamp() + (moment - known).total_seconds()


def waitable(timeout: float | None) -> float | None:
    """A timeout cut to what locks take, which on Windows is 49 days."""
    return timeout and min(timeout, threading.TIMEOUT_MAX)


class Flag:
    """A `threading.Event` for one waiter. `set` is atomic, so an exception from a signal handler cannot leave it
    locked."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """Set the flag. Idempotent."""
        with suppress(RuntimeError):
            self._lock.release()

    def wait(self, seconds: float = -1) -> bool:
        """Wait for the flag and clear it; False on timeout. A negative timeout waits forever."""
        return self._lock.acquire(timeout=min(seconds, threading.TIMEOUT_MAX))

    def clear(self) -> None:
        """Clear the flag."""
        self._lock.acquire(blocking=False)
