"""Tells a worker that runs with `--once` how long to wait for debounced jobs."""

from __future__ import annotations

import asyncio

_CLAIM_MARGIN = 0.25
"""Seconds that a worker gets to claim a job whose pause is over."""


class Successors:
    """Follows the debounced jobs that pause because their predecessors have not ended.

    A pause is only worth waiting for if a debounced job has run. Otherwise the predecessor still waits for a retry.
    """

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._paused_until = 0.0
        self._awaited_until = 0.0
        self._has_run = False

    def note_pause(self, seconds: float) -> None:
        """Record that a job has gone back to its queue to wait for its predecessor."""
        self._paused_until = max(self._paused_until, self._now() + seconds + _CLAIM_MARGIN)

    def note_run(self) -> None:
        """Record that a debounced job runs."""
        self._has_run = True

    def have_paused(self) -> bool:
        """Return whether any job has paused here."""
        return self._paused_until > 0

    def are_awaited(self) -> bool:
        """Return whether a job still pauses whose predecessor may have ended. Ask only while no job runs."""
        if self._has_run:
            self._has_run = False
            self._awaited_until = self._paused_until
        return self._now() < self._awaited_until
