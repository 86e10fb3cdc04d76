"""The short pauses with which a busy worker gathers quick jobs, so that they share claims and syncs.

A lone job never waits, and neither does the next job after a slow one.
"""

from __future__ import annotations

import asyncio
import math

LINGER = 0.01
"""Seconds for which a worker that keeps up with a quick stream of jobs pauses between claims."""
_GATHER = 0.005
"""The most seconds for which a free slot or an outcome waits for those of other quick jobs."""
_QUICK = LINGER / 2
"""The longest mean time between two jobs at which a pause gathers several."""
_SHORTEST_SAMPLE = 16
_LONGEST_SAMPLE = 256


class Gathering:
    """The pauses of one worker. Unless `is_on` there are none, for the test kit, whose clock stands still."""

    def __init__(self, *, is_on: bool) -> None:
        self._is_on = is_on
        self._loop = asyncio.get_running_loop()
        self._linger = Linger()
        self._is_busy = False
        self._missing_slots = 0
        """How many more slots the next claim waits for."""
        self._has_slots = asyncio.Event()
        self._outcomes_due: asyncio.Event | None = None

    async def after_claim(self, asked: int, claimed: int, missing_slots: int) -> None:
        """Wait until the next claim is likely to bring several jobs. In a backlog, that takes `missing_slots` more."""
        if not self._is_on:
            return

        pause = self._linger.pause_after(claimed, asked, self._loop.time())
        self._is_busy = pause > 0 or claimed > 1
        if pause:
            await asyncio.sleep(pause)
        elif claimed == asked > 1 and missing_slots > 0:
            self._missing_slots = missing_slots
            self._has_slots.clear()
            timer = self._loop.call_later(_GATHER, self._has_slots.set)
            await self._has_slots.wait()
            timer.cancel()

    def slot_freed(self) -> None:
        """Take note that there is one more slot to claim a job for."""
        self._missing_slots -= 1
        if self._missing_slots == 0:
            self._has_slots.set()

    async def before_finish(self) -> None:
        """Wait for the outcomes of other jobs, if some are likely to follow."""
        if self._outcomes_due is None or self._outcomes_due.is_set():
            if not self._is_busy:
                return
            self._outcomes_due = asyncio.Event()
            self._loop.call_later(_GATHER, self._outcomes_due.set)

        await self._outcomes_due.wait()


class Linger:
    """Decides from a worker's claims when it pauses, as a producer lingers between sends."""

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
