"""Whether a node is fit to lead, by its disk and by how it did as a leader."""

from __future__ import annotations

from enum import StrEnum
from math import inf

from openmessaging.ledger.raft.log import Log

STALLED_AFTER_TIMEOUTS = 3
HUNG_AFTER_TIMEOUTS = 15
STABLE_AFTER_TIMEOUTS = 50
MAX_DOUBLINGS = 7


class DiskState(StrEnum):
    """What the owner knows about its disk."""

    OK = "ok"
    FULL = "full"
    DAMAGED = "damaged"
    """It works, but a committed entry cannot be read."""
    FAILED = "failed"


class DiskHealth:
    """The reported state of a disk, combined with how long its calls take."""

    def __init__(self, log: Log, election_timeout: float) -> None:
        self.state = DiskState.OK
        self.ok = True
        """Neither failed, full, damaged nor stalled."""
        self.stable = True
        """Has been `ok` for long enough to get leadership back as a preferred node."""
        self.only_slow = False
        """Stalled, but not for so long that another slow disk would be better."""
        self.call_seconds = 0.0
        """For how long the oldest running call to the disk has lasted, if the owner can tell. Any thread may set it."""
        self._log = log
        self._timeout = election_timeout
        self._durable = log.durable_index()
        self._waiting_since = inf
        self._last_fault = -inf

    def check(self, now: float) -> None:
        """Update `ok` and `stable`."""
        durable = self._log.durable_index()
        if durable >= self._log.max_index():
            self._waiting_since = inf
        elif durable != self._durable or self._waiting_since == inf:
            self._waiting_since = now
        self._durable = durable
        timeouts = max(now - self._waiting_since, self.call_seconds) / self._timeout
        self.ok = self.state is DiskState.OK and timeouts < STALLED_AFTER_TIMEOUTS
        self.only_slow = self.state is DiskState.OK and STALLED_AFTER_TIMEOUTS <= timeouts < HUNG_AFTER_TIMEOUTS
        if not self.ok:
            self._last_fault = now
        self.stable = now - self._last_fault >= STABLE_AFTER_TIMEOUTS * self._timeout


class Probation:
    """The time for which a leader that could not commit lets others lead. It doubles while the failures go on.

    Nothing shows that a link has healed, short of leading again, and each attempt stops the cluster for seconds.
    """

    def __init__(self, election_timeout: float) -> None:
        self.until = -inf
        self._shortest = STABLE_AFTER_TIMEOUTS * election_timeout
        self._doublings = 0

    def begin(self, now: float) -> None:
        """Count a failure."""
        repeated = now < self.until + self._shortest * 2**MAX_DOUBLINGS
        self._doublings = min(self._doublings + 1, MAX_DOUBLINGS) if repeated else 0
        self.until = now + self._shortest * 2**self._doublings
