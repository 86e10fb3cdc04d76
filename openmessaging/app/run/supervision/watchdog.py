"""Tells a stuck worker from one that is in a long call.

A worker is stalled while its event loop does not turn. It is stuck once the call that stalls it is past its time limit.
Where that call is not known, all that it could be must be past theirs.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from openmessaging.app.run.supervision.channel import BEAT, Beat
from openmessaging.app.run.supervision.running_calls import RunningCall

PATIENCE = 5.0
"""Seconds of a stall, or of calls that cannot be ended, before a worker is given up: the machine may just be busy."""
LAST_WORDS: int | None = getattr(signal, "SIGVTALRM", None)
"""The signal on which a worker prints the stacks of its threads, which needs no GIL, and ends. Windows has none."""


class Watchdog:
    """Judges one worker by its heartbeats.

    Args:
        entries: reads its running calls.
        cpu: reads the CPU seconds of its threads, as far as the system tells them.
    """

    def __init__(self, entries: Callable[[], list[RunningCall]], cpu: Callable[[], dict[int, float]]) -> None:
        self._entries, self._cpu = entries, cpu
        self._last = Beat()
        self._now: float | None = None
        self._silent = self._unwell = 0.0
        self._cpu_before: dict[int, float] | None = None
        self.stalled = 0.0
        """Seconds since its event loop was last seen to turn."""

    def beat(self, beat: Beat) -> None:
        """Take a heartbeat."""
        self._last, self._silent, self._cpu_before = beat, 0.0, None
        if not beat.is_blocked:
            self.stalled = 0.0

    def tick(self, now: float) -> None:
        """Let time pass. That in which the supervisor did not run either, as after Ctrl-Z, does not count."""
        passed = 0.0 if self._now is None else min(now - self._now, 2 * BEAT)
        self._now = now
        self.stalled += passed
        self._silent += passed
        self._unwell = self._unwell + passed if self._last.abandoned else 0.0
        if self._silent > 3 * BEAT and self._cpu_before is None:
            self._cpu_before = self._cpu()

    def abandoned(self) -> str | None:
        """The reason, if calls that cannot be ended have made it not live for a while."""
        return self._last.abandoned if self._unwell >= PATIENCE else None

    def is_stuck(self, limit: float | None) -> bool:
        """Whether it is stuck. `limit` is the time limit, in seconds, of a stall outside of any call."""
        if self._now is None or self.stalled < PATIENCE:
            return False
        if suspects := self._suspects():
            return self._now > max(each.deadline for each in suspects)
        return limit is not None and self.stalled > limit

    def stall(self) -> str:
        """Say what stalls it."""
        who = " or ".join(sorted({each.name for each in self._suspects()})) or "code outside of its listeners"
        what = "blocked the event loop" if self._cpu_before is None else "held the GIL"
        return f"{who} has {what} for {self.stalled:.0f} s"

    def _suspects(self) -> list[RunningCall]:
        entries = self._entries()
        if self._cpu_before is None:
            return [each for each in entries if each.slot == self._last.blocker] or entries
        used = {thread: seconds - self._cpu_before.get(thread, 0.0) for thread, seconds in self._cpu().items()}
        # Threads that wait for the GIL use a little too, and those that compute without it as much as its holder.
        least = max(max(used.values(), default=0.0) / 4, self._silent / 50)
        return [each for each in entries if used.get(each.thread, 0.0) >= least] or entries


def cpu_of_threads(pid: int) -> dict[int, float]:
    """The CPU seconds of a process's threads, by their ids. Only Linux tells them."""
    found = {}
    with suppress(OSError):
        for folder in Path(f"/proc/{pid}/task").iterdir():
            fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            found[int(folder.name)] = (int(fields[11]) + int(fields[12])) / 100
    return found
