"""The clock of benchmarks, with timers that are finer than the event loop's milliseconds."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress

SECOND = 1_000_000_000


class Clock:
    """A monotonic clock in nanoseconds since the epoch."""

    def __init__(self) -> None:
        self.base = time.time_ns() - self.monotonic()
        """The time at which the monotonic clock was 0. Workers of a run agree on it."""

    def monotonic(self) -> int:
        """The machine's monotonic clock. On Windows `time.monotonic` moves in steps of 16 ms."""
        return time.perf_counter_ns()

    def now(self) -> int:
        """The time."""
        return self.monotonic() + self.base

    def timer(self, callback: Callable[[], None]) -> Timer:
        """Create a timer on the running loop."""
        return _LinuxTimer(self, callback) if sys.platform == "linux" else Timer(self, callback)


class Timer:
    """A timer of the event loop, which is up to a millisecond late."""

    def __init__(self, clock: Clock, callback: Callable[[], None]) -> None:
        self._clock, self._callback = clock, callback
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None

    def set(self, at: int) -> None:
        """Schedule the callback for an absolute time, replacing any earlier setting."""
        self.close()
        self._handle = self._loop.call_later((at - self._clock.now()) / SECOND, self._callback)

    def close(self) -> None:
        """Stop it."""
        if self._handle is not None:
            self._handle.cancel()


class _LinuxTimer(Timer):
    """A timer that uses Linux's timerfd, which is more precise than the event loop's timers."""

    def __init__(self, clock: Clock, callback: Callable[[], None]) -> None:
        super().__init__(clock, callback)
        self._descriptor = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_NONBLOCK)
        self._loop.add_reader(self._descriptor, self._expired)

    def set(self, at: int) -> None:
        if self._descriptor < 0:
            return

        due = max(1, at - self._clock.base)  # 0 would switch the timer off
        os.timerfd_settime_ns(self._descriptor, flags=os.TFD_TIMER_ABSTIME, initial=due)

    def _expired(self) -> None:
        with suppress(BlockingIOError):  # it was set again meanwhile
            os.read(self._descriptor, 8)
            self._callback()

    def close(self) -> None:
        if self._descriptor >= 0:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1
