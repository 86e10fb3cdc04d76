"""Fires due delayed messages and schedules, and wakes the maintenance thread for them."""

from __future__ import annotations

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry
from openmessaging.broker.timers import delays
from openmessaging.broker.wakeups import Wake, do_nothing

_SOON_MS = 2_000
"""Maintenance checks the clock more often than this."""
_TRY_AGAIN_MS = 100


class Alarm:
    """The runner's timer. Its methods and the two maintenance callbacks are called under the runner's lock."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._not_before_ms = 0
        self.needs_rebuild = False
        """Whether a timer update was interrupted, so that the timer index must be rebuilt."""
        self.on_soon: Wake = do_nothing
        """Called when a timer is due within two seconds."""
        self.on_urgent: Wake = do_nothing
        """Called when messages were staged and no sender will sync them."""

    def next_ms(self) -> int | None:
        """The next due time in ms; may be in the past."""
        try:
            due = self._engine.next_due()
        except BaseException:
            self.needs_rebuild = True
            raise
        return None if due is None else max(due, self._not_before_ms)

    def due(self, now_ms: int) -> Entry | None:
        """The entry that fires the due timers, or None."""
        if self._not_before_ms > now_ms + _TRY_AGAIN_MS:
            self._not_before_ms = 0  # the clock was set back since
        due = self.next_ms()
        try:
            return self._engine.fire(now_ms) if due is not None and due <= now_ms else None
        except BaseException:
            self.needs_rebuild = True
            raise

    def postpone(self, now_ms: int) -> None:
        """Retry shortly."""
        self._not_before_ms = now_ms + _TRY_AGAIN_MS

    def applied(self, entry: Entry) -> None:
        """Add the delayed messages of an applied entry to the timer index."""
        if entry.dues is None:
            return
        firsts: list[int] = []
        try:
            for number, times in entry.dues.items():
                batch, placed = entry.batches[number], entry.placed[number]
                firsts.append(delays.index(self._engine.timers, placed, times, batch.head, batch.payload))
        except BaseException:
            self.needs_rebuild = True
            raise
        if min(firsts) - entry.now_ms < _SOON_MS:
            self.on_soon()
