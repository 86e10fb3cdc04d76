"""The terms and memberships of a log: what Raft must know of it without reading it.

Like Kafka's leader epoch checkpoint, the history has a file of its own. That is written before the entries it names, so
it may run ahead of the log, never behind.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter

import msgspec

from openmessaging.model.errors import bad_argument
from openmessaging.storage.interface import EntryKind

HISTORY = "history"
"""The file's name in a store. A store whose segments have format 1 has none."""

_index = itemgetter(0)


class History(msgspec.Struct, frozen=True):
    """The control entries of a log, including those that retention has deleted."""

    terms: tuple[tuple[int, int], ...] = ()
    """(first index, term) of each term above 0, oldest first."""
    memberships: tuple[tuple[int, bytes], ...] = ()
    """(index, body) of each membership entry, oldest first."""

    def term_at(self, index: int) -> int:
        """The term of an entry; 0 for index -1."""
        count = bisect_right(self.terms, index, key=_index)
        return self.terms[count - 1][1] if count else 0

    def up_to(self, index: int) -> History:
        """The history without the entries after an index."""
        return History(
            self.terms[: bisect_right(self.terms, index, key=_index)],
            self.memberships[: bisect_right(self.memberships, index, key=_index)],
        )

    def with_entry(self, index: int, kind: int, term: int, body: bytes) -> History:
        """The history after one more entry. Raises `Code.BAD_PARAMETER` if its term is lower than the last."""
        last = self.term_at(index)
        if term < last:
            step = "Truncate the entries of later terms first"
            raise bad_argument(f"entry {index} has term {term}, but follows one of term {last}", next_step=step)
        return History(
            (*self.terms, (index, term)) if term > last else self.terms,
            (*self.memberships, (index, body)) if kind == EntryKind.MEMBERSHIP else self.memberships,
        )


class SavedHistory(msgspec.Struct, frozen=True):
    """The contents of the history file."""

    history: History
    truncate_at: int | None = None
    """The position at which the log is being truncated. Opening the log completes that."""
