"""Long maintenance work in steps, between which timers fire and acknowledgements are synced."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

from openmessaging.broker.maintenance.gil_yield import GilYield

T = TypeVar("T")
Steps = Generator[int, None, T]
"""Work that yields the `cost` of what it has just done."""
STEP_COST = 10_000


def cost(size_bytes: int = 0, messages: int = 0) -> int:
    """The effort of handling a batch or an entry, in units of one decoded message."""
    return 4 + messages + (size_bytes >> 10)


def step(steps: Steps[None], gil_yield: GilYield) -> bool:
    """Run one step; return whether work is left."""
    spent = 0
    for more in steps:
        gil_yield()
        spent += more
        if spent >= STEP_COST:
            return True
    return False
