"""Adjusts a store to a clock that has jumped, while the store ran or before it was opened.

The runner moves leases, retries and schedules, and `storage/dating.py` dates the stored messages.
"""

from __future__ import annotations

from contextlib import suppress

from openmessaging.broker.entry import Entry, SetBack
from openmessaging.broker.receiving.downtime import last_entry_ms
from openmessaging.broker.runner import SET_BACK_MS, Runner
from openmessaging.model.errors import OMSRuntimeException


def follow_last_entry(runner: Runner) -> None:
    """Move the leases and retries of a store that opens, if its clock was set back while it was closed."""
    with suppress(OMSRuntimeException):  # Neither damage in that entry nor a full disk may keep it from opening.
        last_ms = last_entry_ms(runner.local_log, runner.local_log.max_index())
        runner.change(lambda _, now_ms: Entry(now_ms, decide_set_back(runner, last_ms, now_ms)))


def decide_set_back(runner: Runner, last_ms: int, now_ms: int) -> list[SetBack]:
    """Return the operations for a runner's first entry. A clock that is behind the log's last entry was set back."""
    runner.indexes.clock_watch.follow(last_ms)
    behind_ms = last_ms - now_ms
    return [SetBack(behind_ms)] if behind_ms > SET_BACK_MS else []


class ClockJumps:
    """Tells the deadlines that are not in the log about each jump. It is called by one thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._seen = runner.indexes.clock_watch.last_jump
        self._adjust()  # The clock may have been corrected before this runner began.

    def check(self) -> bool:
        """Look at the clock, and return whether it has jumped since the last call."""
        indexes = self._runner.indexes
        indexes.check_clock()
        jump = indexes.clock_watch.last_jump
        if jump is None or jump is self._seen:
            return False

        self._seen = jump
        self._adjust()
        return True

    def _adjust(self) -> None:
        runner = self._runner
        with runner.lock:
            now_ms = runner.clock.now_ms()
            runner.engine.once.corrected_ms = now_ms
            runner.engine.prepared.follow_clock(now_ms)
