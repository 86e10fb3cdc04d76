"""A list of transforms, each with an optional condition, applied to one record at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from copy import copy as shallow_copy
from functools import cache, cached_property, partial

from msgspec.structs import replace

from openmessaging.connectors.captured import (
    ADDED,
    FETCHED,
    FIRST,
    MIGRATIONS,
    POSITION,
    SNAPSHOT,
    TEXT_TYPES,
    UNSURE,
    Copied,
    read_added,
    table_of,
    take_notes,
    write_added,
)
from openmessaging.connectors.following.doubts import Doubts
from openmessaging.connectors.following.memory import Memory
from openmessaging.connectors.following.migrated import misled_steps, transformed_note
from openmessaging.connectors.following.rows import Copy, as_plain
from openmessaging.connectors.following.stages import Stages
from openmessaging.connectors.hiding.guard import Guard
from openmessaging.connectors.pipeline.copies import Ends
from openmessaging.connectors.step import Step, apply_all
from openmessaging.records.inference import per_schema
from openmessaging.records.record import Record, Schema
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


class Chain:
    """Steps that are applied in order. An empty chain is false.

    With a `copy`, the changes of a table's rows become the changes of that copy. Without, each is just a record.
    `ends` describes the source and the sinks, which decide where a hidden value could be written.
    """

    def __init__(self, steps: Iterable[Step] = (), copy: Copy | None = None, ends: Ends | None = None) -> None:
        self.steps = list(steps)
        self.memory = Memory()
        self.doubts = Doubts()
        self._copy = copy
        self._ends = ends or Ends()
        self._migrations: dict[str, str] = {}
        """The last note `MIGRATIONS` of each table."""
        self._warnings: set[str] = set()
        self._begun: dict[str, set[tuple[str | None, str]]] = {}
        """For each table whose snapshot has begun, the queues and tables that have got a row of it."""

    def __bool__(self) -> bool:
        return bool(self.steps)

    def __call__(self, record: Record) -> list[Record]:
        """Return the records that one becomes, each with its partition and offset.

        Raises TransformError, or ConnectException if a value that the steps hide might pass.
        """
        partition, offset, queue = record.partition, record.offset, record.queue
        guard = None if record.operation == "truncate" else self.guard
        if guard:
            guard.check(record)

        is_row = record.operation is not None or self._is_polled_row(record)
        records = self._apply_to_row(record) if is_row else apply_all(self.steps, record)
        if guard:
            guard.confirm(records)

        for index, made in enumerate(records):
            if made.offset is not offset or made.partition is not partition:
                records[index] = replace(made, partition=partition, offset=offset, queue=made.queue or queue)
        return records

    @cached_property
    def guard(self) -> Guard | None:
        """The guard that checks that hidden values stay hidden, or None if no step hides any."""
        if not any(step.may_hide for step in self.steps):
            return None
        return Guard(self.steps, self._ends)

    @cached_property
    def _stages(self) -> Stages | None:
        return None if self._copy is None else Stages(self.steps, self._copy, self.memory, self.doubts)

    @cached_property
    def _renamed_notes(self) -> Callable[[Schema], Callable[[str], dict[str, str]]]:
        from openmessaging.connectors.text_types import renamed_notes

        steps = [each.describe for each in self.steps]
        return per_schema(lambda schema: cache(partial(renamed_notes, schema=schema, steps=steps)))

    def _is_polled_row(self, record: Record) -> bool:
        if record.extensions and (TEXT_TYPES in record.extensions or UNSURE in record.extensions):
            return True
        if self._copy is None or record.schema is None:
            return False
        return record.key_schema is not None or "table" in (record.extensions or ())

    def _apply_to_row(self, record: Record) -> list[Record]:
        change = as_plain(record)
        notes = take_notes(change)
        table = table_of(change.extensions)
        if (ADDED in notes or MIGRATIONS in notes) and self.guard:
            notes |= self.guard.without_defaults(change, notes)
        if MIGRATIONS in notes:
            self._warn_of_renames(table, notes[MIGRATIONS])
        before = shallow_copy(change.data) if ADDED in notes else None

        records = apply_all(self.steps, change) if self._stages is None else self._stages.follow(record, change, notes)
        if not notes:
            return records

        if TEXT_TYPES in notes and record.schema is not None:
            notes |= self._renamed_notes(record.schema)(notes.pop(TEXT_TYPES))
        if notes.pop(FIRST, None):
            self._begun[table] = set()
        if record.operation is None:
            return [replace(made, extensions={**(made.extensions or {}), **notes}) for made in records]

        records = [_with_notes(made, notes, number, before, self.steps) for number, made in enumerate(records)]
        if SNAPSHOT in notes and record.operation != "truncate":
            self._mark_ends(table, records)
        return records

    def _warn_of_renames(self, table: str, note: str) -> None:
        if self._migrations.get(table) == note:
            return

        self._migrations[table] = note
        for text in misled_steps(table, note, self.steps):
            if text not in self._warnings:
                self._warnings.add(text)
                log.warning("%s", text)

    def _mark_ends(self, table: str, records: list[Record]) -> None:
        """Mark the first and the last record that each destination gets of a snapshot, and no others."""
        begun = self._begun.get(table)
        latest: dict[tuple[str | None, str], dict[str, str]] = {}
        for made in records:
            if not made.operation or made.extensions is None:
                continue
            destination = made.queue, table_of(made.extensions)
            if begun is not None and destination not in begun:
                begun.add(destination)
                made.extensions[FIRST] = "true"
            if destination in latest:
                latest[destination][SNAPSHOT] = Copied.MORE.value
            latest[destination] = made.extensions

    def close(self) -> None:
        """Call `stop()` of each transform that has it."""
        with ExitStack() as stack:
            for step in self.steps:
                if hasattr(step.transform, "stop"):
                    stack.callback(step.transform.stop)


def _with_notes(made: Record, notes: Mapping[str, str], number: int, before: object, steps: list[Step]) -> Record:
    """Return one of the records that a change has become, with the notes of that change, whose data was `before`."""
    if not made.operation:
        if TEXT_TYPES not in notes:
            return made
        notes = {TEXT_TYPES: notes[TEXT_TYPES]}

    its = {**(made.extensions or {}), **notes}
    if made.operation == "delete":
        its.pop(FETCHED, None)
    if POSITION in notes:
        its[POSITION] += f"/{number}"

    if MIGRATIONS in notes:
        its[MIGRATIONS] = transformed_note(notes[MIGRATIONS], steps, before, made.data)
        if its[MIGRATIONS] != notes[MIGRATIONS]:
            its[ADDED] = write_added({})
    elif ADDED in notes and made.data != before:  # the older rows' values have passed no transform
        its[ADDED] = write_added({name: None for name, value in read_added(notes[ADDED]).items() if value is None})
    return replace(made, extensions=its)
