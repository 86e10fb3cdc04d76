"""Adjusts a store to a clock that has jumped, while the store ran or before it was opened.

The runner moves leases, retries and schedules, and `storage/dating.py` dates the stored messages.
"""

from __future__ import annotations

from contextlib import suppress

from openmessaging.broker.applier import Applier
from openmessaging.broker.entry import Entry, Extend, SetBack, set_back
from openmessaging.broker.receiving.downtime import last_entry_ms
from openmessaging.broker.runner import SET_BACK_MS, Runner
from openmessaging.model.errors import OMSRuntimeException


def note_time_of_snapshot(applier: Applier) -> None:
    """Let `Applier.latest_ms` begin at the last entry that the snapshot covers. Call this before the replay."""
    with suppress(OMSRuntimeException):  # Damage in that entry must not keep the store from opening.
        applier.latest_ms = last_entry_ms(applier.storage, applier.applied)


def follow_log(runner: Runner, latest_ms: int) -> None:
    """Move the leases and retries of a store that opens with a clock that is behind `Applier.latest_ms`.

    The clock was then set back while the store was closed, or just before a crash. Sends do not look for such a step,
    so the last entries may have the new time although no deadline was moved.
    """
    with suppress(OMSRuntimeException):  # A full disk must not keep the store from opening.
        runner.change(lambda _, now_ms: Entry(now_ms, decide_set_back(runner, latest_ms, now_ms)))


def decide_set_back(runner: Runner, last_ms: int, now_ms: int) -> list[SetBack | Extend]:
    """Return the operations for a runner's first entry. A clock that is behind the log's last entry was set back."""
    runner.indexes.clock_watch.follow(last_ms)
    behind_ms = last_ms - now_ms
    return [set_back(behind_ms, replicated=runner.replicated)] if behind_ms > SET_BACK_MS else []


class ClockJumps:
    """Tells the deadlines that are not in the log about each jump. It is called by one thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._seen = runner.indexes.clock_watch.last_jump
        self._adjust()  # The clock may have been corrected before this runner began.

    def check(self) -> None:
        """Look at the clock, and adjust the deadlines if it has jumped since the last call."""
        indexes = self._runner.indexes
        indexes.check_clock()
        jump = indexes.clock_watch.last_jump
        if jump is not self._seen:
            self._seen = jump
            self._adjust()

    def _adjust(self) -> None:
        runner = self._runner
        with runner.lock:
            now_ms = runner.clock.now_ms()
            runner.engine.once.follow_clock(now_ms, runner.engine.queues)
            runner.engine.prepared.follow_clock(now_ms)
