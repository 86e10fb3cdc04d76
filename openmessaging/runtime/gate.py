"""`Gate`: decides which of the jobs that were lost with their worker may run together. It does no I/O.

A crash loses every job of a process, and nothing tells which of them has caused it. Such a job is a suspect. If all
suspects ran together again, they would be lost together again until their attempts were used up. So they run apart:

- Suspects run one at a time. If there are many, a tenth of them may run together.
- A suspect that was lost twice in a row, or is on its last attempt, runs beside no other suspect.
- One that was lost twice also starts beside no job that is on its last attempt, and keeps those out for a minute.

All other jobs never come to the gate. A listener's message counts as a job here.
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

PATIENCE = 3600.0
"""The most seconds for which a job waits at the gate, and for which one that runs holds up others."""
GUARD = 60.0
"""The most seconds for which a prime suspect keeps protected jobs waiting, before its start and again after it."""
GATHERING = 0.05
"""Seconds for which the first suspect waits, so that those that were lost with it can join the line."""
_QUIET = 1.0
"""Seconds without a suspect after which the next one counts as a first."""
_POLL = 1.0


@dataclass(frozen=True)
class Suspicion:
    """What is known of a job that comes to the gate."""

    losses: int
    """How many of its attempts in a row were lost. With 0, it is no suspect, and is only protected from them."""
    attempt: int
    is_last_attempt: bool
    patience: float = PATIENCE
    """It is shorter than `PATIENCE` if the losses are only presumed, and the job may be an ordinary retry."""

    @property
    def is_prime(self) -> bool:
        """Whether the job has probably caused its losses."""
        return self.losses > 1

    @property
    def runs_alone(self) -> bool:
        """Whether a suspect must run beside no other."""
        return self.is_prime or self.is_last_attempt


class Turn:
    """One job's place at the gate. `lot` decides between equal suspects, and `wake` tells the job that it may start."""

    def __init__(self, suspicion: Suspicion, now: float, lot: float, wake: Callable[[Turn], object]) -> None:
        self.suspicion = suspicion
        self.wake = wake
        # Where a broker counts an attempt for waiting jobs too, a fixed order could put the culprit first every time.
        self.rank = (suspicion.losses, suspicion.attempt, lot)
        self.since = now
        """When it began to wait, and later when it was admitted."""
        self.is_admitted = False
        self.is_paused = False
        """Whether it waits for the result of another job, which may be a suspect too."""

    @property
    def until(self) -> float:
        """When it stops waiting, or stops holding up others."""
        return self.since + self.suspicion.patience

    def keeps_protected_out(self, now: float) -> bool:
        """Return whether jobs on their last attempt must wait for it. A long job must not stop a whole queue."""
        return self.suspicion.is_prime and now < self.since + GUARD

    def holds_up_others(self, now: float) -> bool:
        """Return whether a job that was admitted still counts as running."""
        return not self.is_paused and now < self.until


class Gate:
    """The jobs that wait at the gate, and those that have passed it and still run."""

    def __init__(self) -> None:
        self._line: list[Turn] = []
        """The waiting suspects, the least suspicious first."""
        self._running: set[Turn] = set()
        self._protected_line: dict[Turn, None] = {}
        self._protected_running: set[Turn] = set()
        """The jobs on their last attempt that are no suspects."""
        self._most_suspects = 0
        """The most suspects that there were at once, since there was none."""
        self._opens_at = -math.inf
        self._last_suspect_at = -math.inf
        self._next_deadline = math.inf

    def join(self, turn: Turn, now: float) -> None:
        """Have a job wait until `admit` returns it."""
        self._next_deadline = min(self._next_deadline, turn.until)
        if not turn.suspicion.losses:
            self._protected_line[turn] = None
            return

        if not self._line and not self._running:
            self._most_suspects = 0
            is_first = not 0 <= now - self._last_suspect_at <= _QUIET  # Each test kit has a clock of its own.
            self._opens_at = now + GATHERING if is_first else now

        insort(self._line, turn, key=attrgetter("rank"))
        self._most_suspects = max(self._most_suspects, len(self._line) + len(self._running))

    def leave(self, turn: Turn, now: float) -> None:
        """Forget a job that has ended, or no longer waits."""
        if not turn.suspicion.losses:
            self._protected_line.pop(turn, None)
            self._protected_running.discard(turn)
            return

        self._last_suspect_at = now
        self._running.discard(turn)
        if not turn.is_admitted and turn in self._line:
            self._line.remove(turn)

    def admit(self, now: float) -> list[Turn]:
        """Return the waiting jobs that may start now."""
        admitted = self._take_overdue(now)
        running = [turn for turn in self._running if turn.holds_up_others(now)]
        suspects = [turn.suspicion for turn in running]

        if self._protected_line and not self._is_dangerous(running, now):
            admitted += self._protected_line
            self._protected_running.update(self._protected_line)
            for turn in self._protected_line:
                turn.since = now
            self._protected_line.clear()

        while self._line and self._may_start(self._line[0].suspicion, suspects, now):
            turn = self._line.pop(0)
            turn.since = now
            self._running.add(turn)
            suspects.append(turn.suspicion)
            admitted.append(turn)

        for turn in admitted:
            turn.is_admitted = True
        return admitted

    def next_check(self, now: float) -> float:
        """Return when to call `admit` again, if no job joins or leaves before."""
        return now + (GATHERING if now < self._opens_at else _POLL)

    def _take_overdue(self, now: float) -> list[Turn]:
        """Remove and return the jobs that have waited for too long. They start, and hold up no others."""
        if now < self._next_deadline:
            return []

        overdue = [turn for turn in (*self._line, *self._protected_line) if turn.until <= now]
        self._line = [turn for turn in self._line if turn.until > now]
        self._protected_line = {turn: None for turn in self._protected_line if turn.until > now}
        self._next_deadline = min((turn.until for turn in (*self._line, *self._protected_line)), default=math.inf)
        return overdue

    def _is_dangerous(self, running: list[Turn], now: float) -> bool:
        """Return whether a prime suspect has just started, or waits only for the protected jobs to end."""
        if running:
            return any(turn.keeps_protected_out(now) for turn in running)
        if not self._line:
            return False

        first = self._line[0]
        is_presumed = first.suspicion.patience < PATIENCE
        return first.keeps_protected_out(now) and not is_presumed

    def _may_start(self, suspect: Suspicion, suspects: list[Suspicion], now: float) -> bool:
        if now < self._opens_at:
            return False
        if suspect.is_prime and any(turn.holds_up_others(now) for turn in self._protected_running):
            return False
        if not suspects:
            return True

        width = (self._most_suspects + 5) // 10
        return len(suspects) < width and not suspect.runs_alone and not any(each.runs_alone for each in suspects)
