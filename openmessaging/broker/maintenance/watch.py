"""Notices that a store's maintenance is stuck, for the log, the metrics and the dashboard."""

from __future__ import annotations

import logging

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system import Clock

_LOG = logging.getLogger("openmessaging.store")
FAILING_SECONDS = 10.0
"""Maintenance is stuck when it has had a problem for this long. Shorter trouble is normal on a full disk."""
SILENT_SECONDS = 120.0
"""It is also stuck when it has not finished a round for this long."""


class MaintenanceWatch:
    """The maintenance thread reports to this object, and another thread checks it, since the first one may hang."""

    def __init__(self, clock: Clock) -> None:
        self.stuck: str | None = None
        """Why maintenance was stuck at the last check."""
        self._clock = clock
        self._problem: str | None = None
        self._reported_at = clock.monotonic()
        self._failing_since = 0.0

    def report(self, failure: OMSRuntimeException | None) -> None:
        """Record the end of a round, with what could not be done in it."""
        self._reported_at = self._clock.monotonic()
        if self._problem is None:
            self._failing_since = self._reported_at
        self._problem = describe(failure) if failure else None

    def check(self) -> None:
        """Update `stuck`, and log when that begins and when it ends."""
        stuck = self._why_stuck()
        if stuck and not self.stuck:
            _LOG.error("maintenance is stuck, so disk space may not be freed: %s", stuck)
        elif self.stuck and not stuck:
            _LOG.info("maintenance works again")
        self.stuck = stuck

    def _why_stuck(self) -> str | None:
        now = self._clock.monotonic()
        silence = now - self._reported_at
        if silence >= SILENT_SECONDS:
            return f"no round has ended for {silence:.0f} s. Check the disk, then restart the process"

        problem = self._problem
        return problem if now - self._failing_since >= FAILING_SECONDS else None


def describe(failure: OMSRuntimeException) -> str:
    """Return an error's reason and next step, without its code."""
    return f"{failure.reason}. {failure.next_step}" if failure.next_step else failure.reason
