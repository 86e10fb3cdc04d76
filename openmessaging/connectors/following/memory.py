"""Remembers what the steps of a chain did with complete rows.

A truncate, or a delete that has only a key, lacks the values that decided a row's route. It is sent along the
remembered routes instead.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from openmessaging.connectors.captured import table_of
from openmessaging.records.record import Record

MOST_ROUTES = 1000
"""The destinations that are remembered for one step and table."""


class Tested(msgspec.Struct, frozen=True, tag=True):
    """A row of a table had, or did not have, a field that the condition of a step names."""

    step: str
    origin: str
    field: str
    exists: bool


class Moved(msgspec.Struct, frozen=True, tag=True):
    """A user's function has read the columns of a row, and changed the row's queue, table or key."""

    step: str


class Route(msgspec.Struct, frozen=True, tag=True):
    """A step has sent a row to this destination."""

    step: str
    origin: str
    """The table that the row came from."""
    queue: str | None = None
    schema: str | None = None
    table: str | None = None

    @classmethod
    def between(cls, step: str, given: Record, made: Record) -> Route:
        """Return the route that a record has taken through a step."""
        names = made.extensions or {}
        return cls(step, table_of(given.extensions), made.queue, names.get("schema"), names.get("table"))

    def send(self, record: Record) -> Record:
        """Return a record with this destination."""
        names = {name: value for name, value in (("schema", self.schema), ("table", self.table)) if value}
        return replace(record, queue=self.queue, extensions={**(record.extensions or {}), **names} or None)


Fact = Tested | Moved | Route


class Memory:
    """What one chain has learned about the fields and routes of its tables."""

    def __init__(self) -> None:
        self._facts: set[Fact] = set()
        self._routes: dict[tuple[str, str], list[Route]] = {}
        self.unsaved: list[Fact] = []
        """The new facts. A task stores them before it passes on the rows from which they were learned."""

    def load(self, facts: Iterable[Fact]) -> None:
        """Add facts that are stored already."""
        for fact in facts:
            if isinstance(fact, Route) and fact not in self._facts:
                self._routes.setdefault((fact.step, fact.origin), []).append(fact)
            self._facts.add(fact)

    def add(self, fact: Fact) -> None:
        """Remember a fact. A route is ignored if its step already has `MOST_ROUTES` routes for that table."""
        if fact in self._facts:
            return
        if isinstance(fact, Route) and len(self.routes(fact.step, fact.origin)) >= MOST_ROUTES:
            return
        self.load([fact])
        self.unsaved.append(fact)

    def routes(self, step: str, origin: str) -> list[Route]:
        """Return the routes that the rows of a table have taken through a step."""
        return self._routes.get((step, origin), [])

    def has_field(self, step: str, origin: str, field: str) -> bool | None:
        """Return whether any row of a table had a field at a step, or None if no row has reached that step."""
        if Tested(step, origin, field, exists=True) in self._facts:
            return True
        return False if Tested(step, origin, field, exists=False) in self._facts else None

    def moves_rows(self, step: str) -> bool:
        """Return whether a user's function has changed the queue, table or key of a row."""
        return Moved(step) in self._facts
