"""Reports where transforms may have left a copy with rows that its table no longer has."""

from __future__ import annotations

from typing import NamedTuple

from openmessaging.connectors.captured import table_of
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


class Doubt(NamedTuple):
    """A reason why a copy may have outdated rows. The text also says how to fix it."""

    reason: str
    function: str | None = None
    """The transform whose `places_rows = False` would show that the copy is right."""

    @classmethod
    def of_failure(cls, transform: str) -> Doubt:
        """Return the doubt after a transform has failed on a delete that the source did not send."""
        cause = f"the transform {transform} fails on the delete of a row that a condition drops"
        return cls(f"{cause}. Let it take a delete that has only the key")


class Doubts:
    """The doubts and warnings of one chain. Each is logged once."""

    def __init__(self) -> None:
        self.untold: set[Doubt] = set()
        """The doubts that a source task has yet to store for the readers of its queues."""
        self._logged: set[str] = set()

    def add(self, doubt: Doubt, change: Record) -> None:
        """Report a doubt about the table of a change."""
        self.untold.add(doubt)
        self.warn(f"A copy of {table_of(change.extensions) or 'the source'} may keep outdated rows: {doubt.reason}")

    def warn(self, text: str) -> None:
        """Log a warning once. Unlike a doubt, it is not stored for the readers of the queues."""
        if text not in self._logged:
            self._logged.add(text)
            log.warning("%s", text)
