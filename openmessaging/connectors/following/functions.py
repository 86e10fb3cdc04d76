"""Calls a user's function that may have state or side effects, and detects when it may leave rows outdated."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy as shallow_copy

from msgspec.structs import replace

from openmessaging.connectors.captured import INFERRED, UNSURE, table_of
from openmessaging.connectors.following.doubts import Doubt, Doubts
from openmessaging.connectors.following.memory import Memory, Route
from openmessaging.connectors.following.rows import Copy
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.record import Record

_DECLARE = (
    "Give it the attribute places_rows = True if its result depends only on the row, or places_rows = False if it "
    "only skips needless changes or handles events"
)


class OpaqueFunction:
    """A step that is called once for each record, and whose results are passed on as they are."""

    def __init__(self, step: Step, copy: Copy, memory: Memory, doubts: Doubts) -> None:
        self._step = step
        self._copy = copy
        self._memory = memory
        self._doubts = doubts
        self.is_declared = step.places_rows is not None

    def call(self, change: Record, notes: Mapping[str, str]) -> list[Record]:
        """Return the records of a change. Its internal extensions are passed separately, in `notes`."""
        if INFERRED in notes:
            return self._pass_inferred(change)

        given = replace(change, key=shallow_copy(change.key), extensions=shallow_copy(change.extensions))
        made = self._step.apply(change)
        for each in made:
            each.queue = each.queue or given.queue

        if not self.is_declared:
            self._check(given, made, may_replace=UNSURE in notes or given.operation not in (None, "create"))
        return made

    def _pass_inferred(self, delete: Record) -> list[Record]:
        """Return the records of a delete that an earlier transform has made."""
        step = self._step
        if step.applies_to(delete, self._copy.column_headers) is False:
            return [delete]

        # A deduplicator would count the key as seen, and a delete that went around the function could hit another row.
        if not self.is_declared:
            cause = f"the transform {step.name} is not given the deletes of rows that leave an earlier filter or route"
            self._doubts.add(Doubt(f"{cause}. {_DECLARE}"), delete)
            return []

        try:
            return step.apply(delete)
        except TransformError:
            self._doubts.add(Doubt.of_failure(step.name), delete)
            return []

    def _check(self, given: Record, made: list[Record], *, may_replace: bool) -> None:
        """Report a doubt if the function may have kept a change from reaching the place where its row is."""
        if given.key is None and given.operation != "truncate":
            return  # an update is then a delete and a create, each with the whole row

        rows = [each for each in made if each.operation or not given.operation]
        has_routes = self._has_several_routes(given, rows)
        if not may_replace:
            return

        if not made:
            action = "has dropped a change of a row that it may have passed before"
        elif has_routes or any(not _values_of(each.key) <= _values_of(given.key) for each in rows):
            action = "chooses the queue, table or key of rows that change"
        else:
            return

        name = self._step.name
        self._doubts.add(Doubt(f"the transform {name} {action}. {_DECLARE}", function=name), given)

    def _has_several_routes(self, given: Record, rows: list[Record]) -> bool:
        label, table = self._step.label, table_of(given.extensions)
        for row in rows:
            if len(self._memory.routes(label, table)) < 2:
                self._memory.add(Route.between(label, given, row))

        return len(self._memory.routes(label, table)) > 1


def _values_of(key: object) -> set[str]:
    """Return the values of a key, whatever their names and types are."""
    if isinstance(key, dict):
        return set(map(str, key.values()))
    return set() if key is None else {str(key)}
