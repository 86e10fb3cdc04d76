"""Notices and logs the jumps of the wall clock, by comparing it with a clock that cannot be set."""

from __future__ import annotations

import logging
import threading
from collections import deque
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from openmessaging.system.clock import Clock, SystemClock, uptime

_LOG = logging.getLogger("openmessaging.store")
JUMP_MS = 5_000
"""A smaller step of the clock is a correction of its drift, or the difference between the nodes of a cluster."""
_REMEMBERED = 64
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Jump(NamedTuple):
    """What the wall clock showed just before and just after it was set."""

    from_ms: int
    to_ms: int


class ClockWatch:
    """Remembers the latest jumps of a clock. All methods may be called from any thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._elapsed = uptime if isinstance(clock, SystemClock) else clock.monotonic
        self._lock = threading.Lock()
        self._jumps: deque[Jump] = deque(maxlen=_REMEMBERED)
        self._offset_ms = clock.now_ms() - self._elapsed() * 1000

        self.steady_since_ms = clock.now_ms()
        """The time of the last jump, or that at which the watch began."""
        self.last_jump: Jump | None = None

    def now_ms(self) -> int:
        """Return the time, and record a jump if there was one since the last call."""
        with self._lock:
            before = self._elapsed()
            now_ms = self._clock.now_ms()
            after = self._elapsed()
            if (after - before) * 1000 > JUMP_MS / 2:  # The process was paused, so the readings cannot be compared.
                return now_ms

            offset_ms = now_ms - after * 1000
            step_ms = round(offset_ms - self._offset_ms)
            self._offset_ms = offset_ms
            if abs(step_ms) <= JUMP_MS:
                return now_ms

            jump = Jump(now_ms - step_ms, now_ms)
            self._record(jump)

        direction = "forward" if step_ms > 0 else "back"
        text = "the clock has jumped %s by %s, from %s to %s"
        _LOG.warning(text, direction, _span(jump), _moment(jump.from_ms), _moment(jump.to_ms))
        return now_ms

    def follow(self, last_ms: int) -> None:
        """Go on from the time of the log's last entry, which an earlier process or another node has written."""
        jump = Jump(last_ms, self.now_ms())
        if jump.from_ms - jump.to_ms <= JUMP_MS:
            return

        with self._lock:
            self._record(jump)
        text = "the clock is %s behind the store's last entry, which is dated %s. One of the two times is wrong"
        _LOG.warning(text, _span(jump), _moment(last_ms))

    def ago(self, age_ms: int) -> int:
        """Return a time such that whatever is dated before it has this age, even if the clock has jumped."""
        by_clock_ms = self.now_ms() - age_ms
        with self._lock:
            jumps = list(self._jumps)

        shown_ms = by_clock_ms
        for jump in reversed(jumps):
            if shown_ms >= jump.to_ms:
                break
            shown_ms -= jump.to_ms - jump.from_ms
        return min(shown_ms, by_clock_ms)

    def _record(self, jump: Jump) -> None:
        self._jumps.append(jump)
        self.steady_since_ms = jump.to_ms
        self.last_jump = jump


def _span(jump: Jump) -> timedelta:
    return timedelta(seconds=round(abs(jump.to_ms - jump.from_ms) / 1000))


def _moment(time_ms: int) -> str:
    try:
        return f"{_EPOCH + timedelta(milliseconds=time_ms):%Y-%m-%d %H:%M:%S} UTC"
    except OverflowError:
        return f"{time_ms} ms after 1970"
