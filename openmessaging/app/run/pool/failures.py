"""`EarlyFailures`: makes a worker not ready while all of its jobs fail in children that lack a connection."""

from __future__ import annotations

FAILURES_TO_SUSPECT = 3
"""If this many jobs fail before any succeeds, the worker assumes that its children lack a connection."""


class EarlyFailures:
    """Counts the calls that fail before the first one succeeds.

    This catches the uses of a connection that `reach` cannot be sure of, such as one in a branch.

    Args:
        missing: The names of the connections that the children lack and may need.
    """

    def __init__(self, missing: list[str]) -> None:
        self._missing = missing
        self._failures = 0
        self._has_succeeded = False

    def record_success(self) -> None:
        """Record that a call has succeeded. Later failures are then not blamed on a missing connection."""
        self._has_succeeded = True

    def record_failure(self) -> bool:
        """Count a failed call. Returns True if this is the one that makes the worker not ready."""
        self._failures += 1
        return self._failures == FAILURES_TO_SUSPECT and bool(self.problems())

    def problems(self) -> list[str]:
        """Return the likely reason why every call has failed, if there is one."""
        if self._has_succeeded or not self._missing or self._failures < FAILURES_TO_SUSPECT:
            return []
        return [f"every job has failed in child processes, which do not have {', '.join(self._missing)}"]
