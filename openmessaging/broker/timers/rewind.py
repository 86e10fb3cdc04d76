"""Checks all schedules after the clock was set back, or may have been, a few at each tick."""

from __future__ import annotations

import logging
from collections.abc import Callable

from openmessaging.broker.entry import Entry, PutSchedule
from openmessaging.broker.state import State
from openmessaging.broker.timers import schedules

_LOG = logging.getLogger("openmessaging.store")
_AT_ONCE = 50
"""Schedules per step. Each may evaluate a cron rule, and put its message into the entry."""
_NAMED = 10


class Rewind:
    """One pass over the schedules, under the runner's lock. `by_ms` is the clock's step, or 0 if that is not known."""

    def __init__(self, state: State, by_ms: int) -> None:
        self._state = state
        self._by_ms = by_ms
        self._unchecked = list(state.timetable.by_name.values())
        self._moved: list[str] = []

    def step(self, now_ms: int, stage: Callable[[Entry], object]) -> bool:
        """Move those of the next schedules that need it, and return whether all are done. Raises as `stage`."""
        operations: list[PutSchedule] = []
        for before in self._unchecked[:_AT_ONCE]:
            present = self._state.timetable.by_name.get(before.spec.name)
            if present is None:
                continue

            # A time that has changed since was computed by the new clock.
            by_ms = self._by_ms if present.next_ms == before.next_ms else 0
            operations += schedules.decide_rewind(present, now_ms, by_ms)

        if operations:
            stage(Entry(now_ms, operations))
            self._moved += [each.schedule.spec.name for each in operations]

        del self._unchecked[:_AT_ONCE]
        if self._unchecked:
            return False

        if self._moved:
            self._warn()
        return True

    def _warn(self) -> None:
        names = ", ".join(self._moved[:_NAMED])
        if len(self._moved) > _NAMED:
            names += ", …"
        _LOG.warning("the clock was set back: these schedules continue from the new time: %s", names)
