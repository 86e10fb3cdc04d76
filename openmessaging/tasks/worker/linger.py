"""Tells a worker that keeps up with a quick stream of jobs to pause between claims, as a producer lingers between sends.

Otherwise each job has a claim and a sync of its own. A backlog or a lone job does not wait. Nothing here does I/O.
"""

from __future__ import annotations

import math

LINGER = 0.01
"""The length of the pause, in seconds."""
_STREAK = 16
"""How many claims in a row must have come quickly."""


class Linger:
    """Watches the claims of one worker."""

    def __init__(self) -> None:
        self._last_claim = -math.inf
        self._jobs = 0
        self._streak = 0

    def pause_after(self, claimed: int, asked: int, now: float) -> float:
        """Return the seconds to wait after a claim for `asked` jobs that has brought `claimed`."""
        self._jobs += claimed
        has_caught_up = claimed < asked
        if not has_caught_up:
            return 0.0

        # A pause pays if it gathers at least two jobs. It gathers none where each job waits for the one before it.
        is_quick = now - self._last_claim < self._jobs * LINGER / 2
        self._streak = self._streak + 1 if is_quick else 0
        self._last_claim = now
        self._jobs = 0
        return LINGER if self._streak >= _STREAK else 0.0
