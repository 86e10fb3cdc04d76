"""Long maintenance work in steps, between which timers fire and acknowledgements are synced."""

from __future__ import annotations

from collections.abc import Generator

from openmessaging.broker.maintenance.gil_yield import GilYield

type Steps[T] = Generator[int, None, T]
"""Work that yields the `cost` of what it has just done."""
STEP_COST = 10_000


def cost(size_bytes: int = 0, messages: int = 0) -> int:
    """The effort of handling a batch or an entry, in units of one decoded message."""
    return 4 + messages + (size_bytes >> 10)


class Rounds:
    """Work that is done in rounds, one at a time. A subclass begins one by setting `_steps`."""

    def __init__(self, gil_yield: GilYield) -> None:
        self._gil_yield = gil_yield
        self._steps: Steps[None] | None = None

    @property
    def active(self) -> bool:
        """Whether a round has begun and is not done."""
        return self._steps is not None

    def step(self) -> None:
        """Run one step of the round, if any. Raises `Code.STORAGE_SERVICE_ERROR` and abandons the round."""
        steps, self._steps, spent = self._steps, None, 0
        for more in steps or ():
            self._gil_yield()
            spent += more
            if spent >= STEP_COST:
                self._steps = steps
                return

    def stop(self) -> None:
        """Abandon the round."""
        steps, self._steps = self._steps, None
        if steps is not None:
            steps.close()
