"""Has a worker that keeps up with a quick stream of jobs pause between claims, as a producer lingers between sends.

Otherwise each job has a claim and a sync of its own. A backlog or a lone job does not wait. Nothing here does I/O.
"""

from __future__ import annotations

import math

LINGER = 0.01
"""The length of the pause, in seconds."""
_QUICK = LINGER / 2
"""The longest mean time between two jobs at which a pause gathers several."""
_SHORTEST_SAMPLE = 16
_LONGEST_SAMPLE = 256


class Linger:
    """Watches the claims of one worker."""

    def __init__(self) -> None:
        self._jobs = 0
        self._since = -math.inf
        self._sample = _SHORTEST_SAMPLE
        """How many jobs must have come quickly before the first pause."""
        self._pauses = 0
        """How many there have been in a row."""

    def pause_after(self, claimed: int, asked: int, now: float) -> float:
        """Return the seconds to wait after a claim for `asked` jobs that has brought `claimed`."""
        self._jobs += claimed
        may_have_backlog = claimed >= asked
        is_sampling = not self._pauses and self._jobs < self._sample and now < self._since + self._sample * _QUICK
        if may_have_backlog or is_sampling:
            return 0.0

        is_quick = now - self._since < self._jobs * _QUICK
        self._jobs = 0
        self._since = now
        if is_quick:
            self._pauses += 1
            return LINGER

        # A single pause has gathered nothing, as when each job waits for the one before it. So the next comes later.
        was_in_vain = self._pauses == 1
        self._sample = min(4 * self._sample, _LONGEST_SAMPLE) if was_in_vain else _SHORTEST_SAMPLE
        self._pauses = 0
        return 0.0
