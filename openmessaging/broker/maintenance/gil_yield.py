"""Releases the GIL during long maintenance work.

A busy thread releases it only every 5 ms, which would delay senders and consumers by that much after each system call.
"""

from __future__ import annotations

import threading

from openmessaging.system import Clock

WORK = 0.0001
"""Seconds of work between two pauses."""
PAUSE = 0.0001
"""Seconds of a pause."""


class GilYield:
    """Call it often in a long loop; it pauses when due. Active only between `begin` and `end`: in a simulation or while
    a store closes, no other thread is waiting."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._over = threading.Event()
        self._over.set()
        self._next = 0.0

    def begin(self) -> None:
        """Pause from now on."""
        self._over.clear()

    def end(self) -> None:
        """Stop pausing, and end a current pause."""
        self._over.set()

    def __call__(self) -> None:
        """Pause, if the last pause is long enough ago."""
        if self._clock.monotonic() >= self._next and not self._over.wait(PAUSE):
            self._next = self._clock.monotonic() + WORK
