"""Finds every queue, table and key under which a row may be in the copy, when the row's values are not known."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.following.memory import MOST_ROUTES, Memory
from openmessaging.connectors.following.rows import Copy, Effect, Place, unshared
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.inference import fields_of
from openmessaging.records.record import Record


class KeyUnknown(TransformError):
    """A transform makes the key from a column that the record does not have."""

    def __init__(self, name: str) -> None:
        super().__init__(name, ValueError("the key is made from a column that the change leaves out"))


class Search:
    """Passes a record that lacks columns through steps, and tries both outcomes of each condition that needs one.

    Args:
        steps: The transforms.
        copy: What is known about the copy that the results go to.
        memory: What the steps did with complete rows.
        most_routes: A route with more destinations than this is not searched.
        hides_values: Whether conditions and routes must also ignore the columns that the record does have.
    """

    def __init__(
        self,
        steps: Sequence[Step],
        copy: Copy,
        memory: Memory,
        most_routes: int = MOST_ROUTES,
        *,
        hides_values: bool = False,
    ) -> None:
        self._steps, self._copy, self._memory, self._most_routes = steps, copy, memory, most_routes
        self._hides_values = hides_values
        self.is_unsure = False
        """Whether a missing column could have kept the row from one of the places."""
        self.too_wide: Step | None = None
        """A route whose destinations were not all searched."""

    def run(self, record: Record, operation: Any) -> dict[Place, Record]:
        """Return what a record with this operation becomes in each place. Raises TransformError."""
        records = [replace(record, operation=operation)]
        for step in self._steps:
            records = [made for given in records for made in self._branches(step, given)]
        return {self._copy.place(made): made for made in reversed(records)}

    def _branches(self, step: Step, record: Record) -> list[Record]:
        applies = step.applies_to(self._visible(step, record), self._copy.column_headers)
        if applies is not None:
            return self._apply(step, record) if applies else [record]

        applied = [record]
        try:
            applied = self._apply(step, record)
        except KeyUnknown:
            raise
        except TransformError:
            pass  # the condition may be there to keep such records from the transform

        if len(applied) == 1 and _is_addressed_alike(record, applied[0]):
            return [_common(record, applied[0])]
        self.is_unsure = True
        return [record, *applied]

    def _apply(self, step: Step, record: Record) -> list[Record]:
        if step.is_custom:
            return self._call(step, record)

        if step.effect is Effect.KEYS:
            if record.operation != "truncate" and step.lacks_input(record, self._copy.column_headers):
                raise KeyUnknown(step.name)
        elif step.effect is not None:
            visible = self._visible(step, record)
            if step.lacks_input(visible, self._copy.column_headers):
                self.is_unsure = True
                return self._spread(step, record) if step.effect is Effect.ROUTES else [record]
            if step.is_filter:
                return [record] if step.run(visible) else []
            return step.run(record)

        if record.operation == "truncate":
            return step.run(record)
        # The built-in transforms expect missing columns only of a delete.
        return [replace(made, operation=record.operation) for made in step.run(replace(record, operation="delete"))]

    def _spread(self, step: Step, record: Record) -> list[Record]:
        """Return a record for each destination to which a route has ever sent a row of this table."""
        routes = self._memory.routes(step.label, table_of(record.extensions))
        if len(routes) > self._most_routes or len(routes) >= MOST_ROUTES:
            self.too_wide = step
        if len(routes) > self._most_routes:
            return []
        return [route.send(record) for route in routes] or [record]

    def _call(self, step: Step, record: Record) -> list[Record]:
        made, has_looked = step.watch(unshared(record))
        self.is_unsure |= has_looked
        if made or not has_looked:
            return made

        # If the function takes the same values as a new row, it has dropped the operation and not the row.
        with suppress(TransformError):
            if not step.run(unshared(record, operation="create")):
                self.is_unsure = True
                return [record]
        return []

    def _visible(self, step: Step, record: Record) -> Record:
        """Return a record as the conditions of a step see it, with null for the columns of other tables."""
        if self._hides_values:
            record = self._copy.key_only(record)
        foreign = [field for field in step.tested_fields if not self._may_have(step, record, field)]
        if not foreign or not isinstance(record.data, dict):
            return record
        return replace(record, data=dict.fromkeys(foreign) | record.data)

    def _may_have(self, step: Step, record: Record, field: str) -> bool:
        has_field = self._memory.has_field(step.label, table_of(record.extensions), field)
        if has_field is not None:
            return has_field
        # Any copied rows are from an earlier release, whose `filter` let such a record through while `when` did not.
        return step.name == "filter" or record.schema is None or field in fields_of(record.schema)


def _is_addressed_alike(one: Record, other: Record) -> bool:
    return (one.queue, one.key, one.extensions) == (other.queue, other.key, other.extensions)


def _common(one: Record, other: Record) -> Record:
    """Return `one` without the fields in which `other` differs, so that later conditions treat those as unknown."""
    if not isinstance(one.data, dict) or not isinstance(other.data, dict):
        return one
    key = one.key if isinstance(one.key, dict) else {}
    data = {name: value for name, value in one.data.items() if name in key or other.data.get(name) == value}
    return replace(one, data=data)
