"""Virtual time for tests: the store's clock is frozen between advances, which also advance event-loop timers."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextvars import Context

from openmessaging.runtime import clock
from openmessaging.runtime.aio.primitives import Periodic
from openmessaging.simulation.clock import SimulatedClock


class VirtualTime:
    """One virtual clock for a store, message timestamps and event-loop timers.

    The loop's real clock also keeps running, or waits for real events would never end. If the loop's clock cannot be
    replaced (uvloop), its timers are unaffected and only the store's time advances.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.clock = SimulatedClock(time.time_ns() // 1_000_000)
        self._loop = loop
        self._stamps = clock.time_ns
        clock.time_ns = lambda: self.clock.now_ms() * 1_000_000  # for as long as the test lasts
        self._skipped = 0.0
        self._before = vars(loop).get("time") if hasattr(loop, "__dict__") else None
        self._real = loop.time
        self._moves_loop = hasattr(loop, "__dict__") and hasattr(loop, "_scheduled")
        if self._moves_loop:
            loop.time = self._now  # type: ignore[method-assign] # for as long as the test lasts

    def close(self) -> None:
        """Restore the real clocks of the loop and of message timestamps."""
        clock.time_ns = self._stamps
        if not self._moves_loop:
            return
        if self._before is None:
            del vars(self._loop)["time"]
        else:
            self._loop.time = self._before  # type: ignore[method-assign]

    def move(self, seconds: float) -> None:
        """Let seconds pass, at once."""
        self.clock.advance(seconds)
        self._skipped += seconds

    def until_timer(self, *, idle: bool) -> float | None:
        """Seconds until the next timer of the loop; None without one. `idle`: the renewal of leases does not count."""
        times = [handle.when() for handle in self._timers() if not (idle and _renews(handle))]
        return max(min(times) - self._loop.time(), 0.0) if times else None

    def has_ready_callbacks(self) -> bool:
        """Whether the loop has ready callbacks, including timers that have become due."""
        return self._moves_loop and bool(self._loop._ready)  # type: ignore[attr-defined] # what `call_soon` fills

    def timers(self) -> list[tuple[Context, float]]:
        """For each timer of the loop, the context variables of the code that set it and the seconds until it is due."""
        now = self._loop.time()
        return [(each.get_context(), each.when() - now) for each in self._timers()]

    def _timers(self) -> Iterator[asyncio.TimerHandle]:
        if self._moves_loop:
            for handle in self._loop._scheduled:  # type: ignore[attr-defined] # what `call_at` fills, on every version
                if not handle.cancelled():
                    yield handle

    def _now(self) -> float:
        return self._real() + self._skipped


class Stopwatch:
    """Real time for a loop that polls, without the pauses of the whole process, such as a garbage collection."""

    LONGEST_STEP = 0.02
    """The most seconds that count between two readings."""

    def __init__(self) -> None:
        self._seconds, self._read_at = 0.0, time.monotonic()

    def read(self) -> float:
        """The seconds since it was made."""
        before, self._read_at = self._read_at, time.monotonic()
        self._seconds += min(self._read_at - before, self.LONGEST_STEP)
        return self._seconds


def _renews(handle: asyncio.TimerHandle) -> bool:
    """Whether a timer is the library's periodic lease renewal, which does nothing without leases."""
    return isinstance(getattr(handle._callback, "__self__", None), Periodic)  # type: ignore[attr-defined] # undocumented
