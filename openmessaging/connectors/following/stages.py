"""Splits a chain into stages at the user's functions that must be called only once for each change.

Each such function is an `OpaqueFunction`, and the steps between them form a `Follower`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby

from openmessaging.connectors.captured import INFERRED, MOVED, UNSURE, table_of, take_notes
from openmessaging.connectors.following.doubts import Doubts
from openmessaging.connectors.following.follower import Follower
from openmessaging.connectors.following.functions import OpaqueFunction
from openmessaging.connectors.following.memory import Memory
from openmessaging.connectors.following.rows import Copy, Logged, unshared, with_notes
from openmessaging.connectors.step import Step
from openmessaging.records.record import Record

_Stage = Follower | OpaqueFunction


class Stages:
    """Applies steps to the changes of tables. Only the first stage gets the old row of an update."""

    def __init__(self, steps: Sequence[Step], copy: Copy, memory: Memory, doubts: Doubts) -> None:
        self._stages: list[_Stage] = []
        for is_opaque, run in groupby(steps, lambda step: step.is_custom and not step.places_rows):
            if is_opaque:
                self._stages += [OpaqueFunction(step, copy, memory, doubts) for step in run]
            else:
                self._stages.append(Follower(list(run), copy, memory, doubts))

    def follow(self, given: Record, change: Record, notes: Mapping[str, str]) -> list[Record]:
        """Return the records of a change. `change` is a copy of `given` without the internal extensions in `notes`."""
        records = [change]
        for stage in self._stages:
            if len(records) > 1:  # a function may change them in place
                records = list(map(unshared, records))
            records = [made for each in records for made in self._apply(stage, given, each, notes)]

        return [_noting_move(each, records) for each in records] if len(records) > 1 else records

    def _apply(self, stage: _Stage, given: Record, record: Record, notes: Mapping[str, str]) -> list[Record]:
        added = take_notes(record)
        has_become_event = given.operation is not None and record.operation is None
        notes = {} if has_become_event else {**notes, **added}

        if isinstance(stage, OpaqueFunction):
            has_entered = (
                given.operation == "update" and record.operation == "create" and self._is_after_comparison(stage)
            )
            if has_entered and not stage.is_declared:  # it gets no inferred delete, and so no inferred create either
                record.operation = "update"
                added[UNSURE] = "true"
            made = stage.call(record, notes)
        else:
            is_whole_delete = record.operation == "delete" and UNSURE not in notes
            knows_old_row = stage is self._stages[0] or is_whole_delete
            made = stage.follow(record, notes, given if knows_old_row and isinstance(given, Logged) else None)

        return [with_notes(each, added) for each in made] if added else made

    def _is_after_comparison(self, stage: _Stage) -> bool:
        """Return whether a stage comes right after the one that compares old and new rows."""
        return isinstance(self._stages[0], Follower) and stage is self._stages[1]


def _noting_move(record: Record, records: list[Record]) -> Record:
    """If a record is an inferred delete, add an extension that names the queue to which its row has moved."""
    if INFERRED not in (record.extensions or ()):
        return record

    for row in records:
        is_same_row = row.key == record.key and table_of(row.extensions) == table_of(record.extensions)
        if is_same_row and row.queue and row.operation != "delete":
            return with_notes(record, {MOVED: row.queue})
    return record
