"""The one `Gate` of this process, and the evidence about jobs that have no records."""

from __future__ import annotations

import hashlib
import math
import threading
from collections import OrderedDict
from collections.abc import Callable

from openmessaging.runtime.gate import Gate, Suspicion, Turn
from openmessaging.system.fork import at_fork

_REMEMBERED = 50_000
_FAILING_FOR = 600.0
"""Seconds after a failure in which the redeliveries of a queue are most likely ordinary retries."""
_PATIENCE_WHILE_FAILING = 30.0
_LONGEST_PATIENCE = 900.0


class ProcessGate:
    """A `Gate` that all workers and listeners of a process share, from any thread."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all jobs, as a fork must."""
        self._gate = Gate()
        self._mutex = threading.RLock()

    def join(self, job_id: str, suspicion: Suspicion, now: float, wake: Callable[[Turn], object]) -> Turn:
        """Have a job wait for its turn. Any thread may call `wake`, also before this returns, so it must not block."""
        turn = Turn(suspicion, now, lot_of(job_id, suspicion.attempt), wake)
        with self._mutex:
            self._gate.join(turn, now)
        self.poll(now)
        return turn

    def leave(self, turn: Turn, now: float) -> None:
        """Forget a job that has ended, or no longer waits."""
        with self._mutex:
            self._gate.leave(turn, now)
        self.poll(now)

    def poll(self, now: float) -> float:
        """Wake the jobs that may start now. Returns when a consumer that has waiting jobs must call this again."""
        with self._mutex:
            admitted = self._gate.admit(now)
        for turn in admitted:
            turn.wake(turn)
        return self._gate.next_check(now)


def lot_of(job_id: str, attempt: int) -> int:
    """Return a number that orders equal suspects: anew for each attempt, but alike in each replay of a simulation."""
    digest = hashlib.sha256(f"{attempt} {job_id}".encode(errors="replace")).digest()
    return int.from_bytes(digest[:8])


GATE = ProcessGate()
at_fork(after_in_child=GATE.reset)


class Returns:
    """The deliveries that one consumer has itself returned for a retry, and which therefore were not lost."""

    def __init__(self) -> None:
        self._attempts: OrderedDict[str, int] = OrderedDict()
        self._last_at = -math.inf

    def note(self, key: str, attempt: int, now: float) -> None:
        """Remember that an attempt at a job has ended here."""
        self._last_at = now
        self._attempts[key] = attempt
        self._attempts.move_to_end(key)
        if len(self._attempts) > _REMEMBERED:
            self._attempts.popitem(last=False)

    def explains(self, key: str, attempt: int) -> bool:
        """Return whether an attempt is the first, or follows one that has ended here."""
        return self._attempts.get(key, 0) >= attempt - 1

    def presume(self, attempt: int, max_delivery: int, now: float) -> Suspicion:
        """Return the suspicion against a redelivery that nothing explains.

        Another worker may have returned it after an ordinary failure. So its patience is short at first, and doubles
        with each attempt, as a back-off does.
        """
        is_failing = now < self._last_at + _FAILING_FOR
        longest = _PATIENCE_WHILE_FAILING if is_failing else _LONGEST_PATIENCE
        patience = min(2.0 ** min(attempt, 10), longest)

        has_failed_often = attempt > max(max_delivery // 2, 2)
        return Suspicion(2 if has_failed_often else 1, attempt, attempt >= max_delivery, patience)
