"""How a command, a suite or a whole run has ended."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

EX_TEMPFAIL = 75
"""The exit code for `Outcome.NOT_STARTED`. Pytest does not use it."""


class Outcome(StrEnum):
    """The outcomes, from the best to the worst."""

    PASSED = "passed"
    NOT_STARTED = "not started"
    """No test failed, but a foreign server or program could not be installed or did not start."""
    TIMED_OUT = "timed out"
    FAILED = "failed"

    @classmethod
    def from_exit_code(cls, code: int) -> Outcome:
        """Return the outcome of a command that has ended by itself."""
        return {0: cls.PASSED, EX_TEMPFAIL: cls.NOT_STARTED}.get(code, cls.FAILED)

    @property
    def exit_code(self) -> int:
        """The exit code that reports this outcome."""
        return {Outcome.PASSED: 0, Outcome.NOT_STARTED: EX_TEMPFAIL}.get(self, 1)


def worst(outcomes: Iterable[Outcome]) -> Outcome:
    """Combine outcomes, so that a failure is never hidden behind a server that did not start."""
    return max(outcomes, key=list(Outcome).index, default=Outcome.PASSED)
