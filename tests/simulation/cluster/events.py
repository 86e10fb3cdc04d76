"""Virtual time: the queue of events, and each node's clock."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from math import inf
from typing import Any

from openmessaging.simulation.clock import SimulatedClock


class Events:
    """Actions in the order of their time. An action that blocks does so by running the queue itself."""

    def __init__(self) -> None:
        self.now = 0.0
        self.scheduled = 0
        self.limit = inf
        """More scheduled events than this count as a livelock."""
        self.failure: Exception | None = None
        """What an action raised. It ends every level of `run_until`, even if code in between catches it."""
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []

    def after(self, seconds: float, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule a call."""
        self.scheduled += 1
        heappush(self._queue, (self.now + seconds, self.scheduled, action, arguments))

    def run_for(self, seconds: float) -> None:
        """Let time pass."""
        self.run_until(bool, seconds)

    def run_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Run events until a condition holds, for at most some seconds; return whether it holds."""
        end, queue = self.now + seconds, self._queue
        while self.failure is None:
            if condition():
                return True
            if not queue or queue[0][0] > end:
                self.now = max(self.now, end)
                return False
            self.now, _, action, arguments = heappop(queue)
            try:
                assert self.scheduled < self.limit, f"livelock: {self.scheduled:,} events"
                action(*arguments)
            except Exception as failure:
                self.failure = self.failure or failure
        raise self.failure


class NodeClock(SimulatedClock):
    """A clock that follows the events. `advance` and `jump` move it away from the clocks of the other nodes."""

    def __init__(self, events: Events) -> None:
        super().__init__()
        self._events = events

    def now_ms(self) -> int:
        """Milliseconds since the epoch."""
        return self._start_ms + int((self._events.now + self._elapsed) * 1000)

    def monotonic(self) -> float:
        """Seconds since the simulation began."""
        return self._events.now + self._elapsed
