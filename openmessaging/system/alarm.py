"""A timer for timeouts that are set often and rarely expire."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from openmessaging.system.supervisor import SupervisedCallback


class Alarm:
    """One timer of the running event loop, which calls `check` at the earliest time that it was set to.

    A request that is answered leaves it running, which is cheaper than a timer for each. So `check` must find out
    whether anything is overdue, and set the alarm again for what is still waiting. If it raises, it is called again.
    """

    def __init__(self, check: Callable[[], object]) -> None:
        self._check = SupervisedCallback("request-timeouts", check)
        self._when = math.inf
        self._timer: asyncio.TimerHandle | None = None

    def set(self, when: float) -> None:
        """Have `check` called no later than at the loop time `when`."""
        if when < self._when:
            self.cancel()
            self._when, self._timer = when, asyncio.get_running_loop().call_at(when, self._ring)

    def cancel(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._when, self._timer = math.inf, None

    def _ring(self) -> None:
        self._when, self._timer = math.inf, None
        pause = self._check()
        if pause is not None:
            self.set(asyncio.get_running_loop().time() + pause)
