"""Turns the change of a row into changes of its copy: a delete where the row leaves, and a create where it enters.

The old and the new row both pass through the transforms, and their places (queue, table and key) are compared. Both
pass under the same operation, so that a condition on the operation moves no row. If the old row is not known, a
`Search` finds every place where it may be.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.captured import FETCHED, INFERRED, UNSURE, Inferred, table_of
from openmessaging.connectors.following.doubts import Doubt, Doubts
from openmessaging.connectors.following.memory import MOST_ROUTES, Memory, Moved, Route, Tested
from openmessaging.connectors.following.rows import Copy, Effect, Logged, Place, lacks_columns, unshared, with_notes
from openmessaging.connectors.following.search import KeyUnknown, Search
from openmessaging.connectors.step import Step, TransformError, apply_all
from openmessaging.records.compact import unpack
from openmessaging.records.inference import UNKNOWN, fields_of
from openmessaging.records.record import Record

MOST_ROUTES_OF_AN_UPDATE = 32
"""An update without its old row costs one delete for each destination of a route. A route with more destinations than
this gets no such deletes."""
_PLAIN_NAME = re.compile(r"[a-z_][a-z0-9_]*")
"""A name that PostgreSQL reads the same without quotes."""


class _Found(NamedTuple):
    """The result of a search."""

    deletes: dict[Place, Record]
    """A delete for each further place in which the row can be."""
    is_unsure: bool = False


class Follower:
    """Applies steps to changes, and adds the inferred deletes. The steps may be called repeatedly for one change."""

    def __init__(self, steps: Sequence[Step], copy: Copy, memory: Memory, doubts: Doubts) -> None:
        self._steps, self._copy, self._memory = steps, copy, memory
        self._functions = [step for step in steps if step.is_custom]
        self._effects = {step.effect for step in steps if step.effect and (step.reads_columns or copy.column_headers)}
        self._doubts = doubts

    def follow(self, change: Record, notes: Mapping[str, str], logged: Logged | None) -> list[Record]:
        """Return the records that a change becomes.

        Args:
            change: The change, without its internal extensions.
            notes: Those internal extensions.
            logged: The change as the database's log has it, if the log has the whole old row.
        """
        if not (self._effects or self._functions):
            return apply_all(self._steps, change)

        operation = change.operation
        if operation == "truncate":
            return self._everywhere(change)
        if operation is None:
            may_replace = UNSURE in notes and self._copy.follows_polls
            return self._replace(change, Inferred.POLL) if may_replace else self._run(change)
        if change.key is None:  # its table's updates are a delete and a create, each with the whole row
            return self._run(change)

        if operation == "delete":
            return self._run(change) if logged else self._delete(change, INFERRED in notes)
        if _has_lost_values(change, notes) and (deletes := self._vanish(change)):
            return deletes
        if operation == "update" or UNSURE in notes:
            return self._update(change, logged) if logged else self._replace(change, Inferred.UPDATE)
        return self._run(change)

    def _update(self, change: Record, logged: Logged) -> list[Record]:
        """Return the records of an update whose old row is known."""
        made = self._run(change)
        old = logged.before() if logged.before else None
        if isinstance(old, Record):
            with suppress(TransformError):  # an old row that fails has left an even older one in the copy
                return self._compare(replace(change, data=old.data), change, made)
        return self._with_deletes(change, made, Inferred.UPDATE)

    def _compare(self, old: Record, new: Record, made: list[Record]) -> list[Record]:
        """Add a delete for each place that a row leaves, and turn its update into a create where it enters."""
        before, after = self._places(self._run(old)), self._places(made)
        if before == after:
            return made

        created = self._created(new)
        left, entered = before - after - created, (after - before) & created
        deletes = self._run(replace(old, operation="delete")) if left else []
        place = self._copy.place

        records = [_inferred(each, Inferred.UPDATE) for each in deletes if place(each) in left]
        for each in made:
            enters = each.operation == "update" and place(each) in entered
            records.append(replace(each, operation="create") if enters else each)
        return records

    def _replace(self, change: Record, cause: Inferred) -> list[Record]:
        """Return the records of a row whose earlier values are unknown."""
        return self._with_deletes(change, self._run(change), cause)

    def _with_deletes(self, change: Record, made: list[Record], cause: Inferred) -> list[Record]:
        """Put a delete before the records in `made` for each other place in which the old row may be."""
        if made and self._functions and not self._may_move():
            found = _Found({}, is_unsure=True)  # spares the functions a call
        else:
            found = self._find(change, self._places(made), MOST_ROUTES_OF_AN_UPDATE)
        if not found.is_unsure:
            return made

        stays = self._created(change) if found.deletes and cause is Inferred.UPDATE else set()
        deletes = [_unsure(_inferred(each, cause)) for at, each in found.deletes.items() if at not in stays]
        return deletes + [_unsure(each) if each.operation == "update" else each for each in made]

    def _delete(self, change: Record, is_inferred: bool) -> list[Record]:
        """Return the records of a delete. Its values, if it has any, may differ from those in the copy."""
        if lacks_columns(change) or change.data == change.key:
            return self._everywhere(change, is_inferred=is_inferred)

        made = self._run(change)
        if made and not self._may_move():
            return made
        # Compaction may have removed the update by which the row left a place.
        found = self._find(change, self._places(made), MOST_ROUTES_OF_AN_UPDATE)
        return made + [_unsure(each) for each in found.deletes.values() if found.is_unsure]

    def _vanish(self, change: Record) -> list[Record]:
        """Return deletes for a row that was already gone when the source looked up its large values.

        The row is incomplete, so it must not be created in a new place.
        """
        found = self._find(change, (), MOST_ROUTES)
        return [_unsure(_inferred(each, Inferred.UPDATE)) for each in found.deletes.values() if found.is_unsure]

    def _everywhere(self, change: Record, *, is_inferred: bool = False) -> list[Record]:
        """Return a truncate, or a delete that has only its key, for each place that can have its rows."""
        search = Search(self._steps, self._copy, self._memory)
        try:
            made = list(search.run(change, change.operation).values())[::-1]
        except KeyUnknown as failure:
            self._warn_of_moves(failure.name, change)
            return [] if is_inferred else self._run(change)
        except TransformError as failure:
            if not is_inferred:
                raise
            self._doubts.add(Doubt.of_failure(failure.name), change)
            return []

        if search.too_wide:
            self._doubts.warn(
                f"{_table(change)} has {MOST_ROUTES} routes, which is the limit. Further routes do not get its deletes "
                "and truncates"
            )
        if not search.is_unsure or change.operation == "truncate":
            return made

        has_values = change.data != self._copy.key_only(change).data
        return [_unsure(self._copy.key_only(each) if has_values else each) for each in made]

    def _find(self, change: Record, known: Collection[Place], most_routes: int) -> _Found:
        """Search for the places of a row, other than those known.

        A transform may need more than the key. It then gets the whole row, and its result is cut down to the key.
        """
        new_search = partial(Search, self._steps, self._copy, self._memory, most_routes)
        key_only = self._copy.key_only(change)
        try:
            return self._search(new_search(), key_only, known)
        except TransformError as failure:
            name = failure.name
            moves = isinstance(failure, KeyUnknown) or self._moving_function() is not None
            if moves and change.key is not None:
                self._warn_of_moves(name, change)

        with suppress(TransformError):
            deletes, is_unsure = self._search(new_search(hides_values=True), change, known)
            return _Found({place: self._cut(each, key_only) for place, each in deletes.items()}, is_unsure)

        self._doubts.add(Doubt.of_failure(name), change)
        return _Found({})

    def _search(self, search: Search, record: Record, known: Collection[Place]) -> _Found:
        possible = search.run(record, record.operation)
        misses_known = not all(place in possible for place in known)
        if mover := search.too_wide or (self._moving_function() if misses_known else None):
            self._warn_of_moves(mover.name, record)

        others = {place for place, each in possible.items() if place not in known and _has_key(each)}
        deletes = search.run(record, "delete") if others else {}
        return _Found({place: each for place, each in deletes.items() if place in others}, search.is_unsure)

    def _cut(self, delete: Record, given: Record) -> Record:
        """Return a delete without the values that transforms have put into its data and extensions."""
        names = {name: value for name, value in (delete.extensions or {}).items() if name in ("schema", "table")}
        return self._copy.key_only(replace(delete, extensions={**(given.extensions or {}), **names}))

    def _run(self, change: Record) -> list[Record]:
        """Apply the steps to a whole row, and remember where they send it."""
        records = [unshared(change) if self._functions else change]
        for step in self._steps:
            records = [made for given in records for made in self._run_step(step, given)]
            for check in step.literal_checks:
                while check.mismatches:  # the check has logged them
                    self._doubts.untold.add(Doubt(check.mismatches.pop()))
        return records

    def _run_step(self, step: Step, record: Record) -> list[Record]:
        if record.operation != "delete" and isinstance(record.data, dict):
            for field in step.tested_fields:
                exists = field in record.data or field in fields_of(record.schema or UNKNOWN)
                self._memory.add(Tested(step.label, table_of(record.extensions), field, exists))

        if not step.applies(record):
            return [record]
        if step.is_custom:
            return self._call(step, record)

        made = step.run(record)
        if step.chooses_routes and (step.reads_columns or self._copy.column_headers):
            self._memory.add(Route.between(step.label, record, made[0]))
        return made

    def _call(self, step: Step, record: Record) -> list[Record]:
        """Call a user's function, and remember if it read the row's columns and changed its queue, table or key."""
        place = self._copy.place(record)
        made, has_looked = step.watch(record)
        if made and (has_looked or step.reads_columns) and self._places(made) != {place}:
            self._memory.add(Moved(step.label))
        return made

    def _created(self, row: Record) -> set[Place]:
        """Return the places in which a snapshot would put a row."""
        return self._places(self._run(replace(row, operation="create")))

    def _places(self, records: Iterable[Record]) -> set[Place]:
        return set(map(self._copy.place, records))

    def _may_move(self) -> bool:
        return bool(self._effects - {Effect.SELECTS}) or self._moving_function() is not None

    def _moving_function(self) -> Step | None:
        return next((step for step in self._functions if self._memory.moves_rows(step.label)), None)

    def _warn_of_moves(self, transform: str, change: Record) -> None:
        if change.operation != "create":
            self._doubts.warn(
                f"The transform {transform} filters, routes or keys the rows of {_table(change)} by a column whose old "
                f"value it does not get. If that column changes, the old row stays in the copy. "
                f"{how_to_get_old_rows(change)}"
            )


def how_to_get_old_rows(change: Record) -> str:
    """Return the advice for a transform that needs the old rows of a change's table."""
    extensions = change.extensions or {}
    names = [extensions[part] for part in ("schema", "table") if extensions.get(part)]
    table = ".".join(name if _PLAIN_NAME.fullmatch(name) else '"' + name.replace('"', '""') + '"' for name in names)
    return (
        "Put the transform before the queue of a postgres_cdc or mysql_cdc source and before any function without "
        f"places_rows = True, and on PostgreSQL run ALTER TABLE {table or '...'} REPLICA IDENTITY FULL"
    )


def _inferred(delete: Record, cause: Inferred) -> Record:
    return with_notes(delete, {INFERRED: cause.value})


def _unsure(change: Record) -> Record:
    return with_notes(change, {UNSURE: "true"})


def _has_lost_values(change: Record, notes: Mapping[str, str]) -> bool:
    """Return whether a change lacks a large value that the source has tried to read from the table."""
    if FETCHED not in notes or not lacks_columns(change):
        return False
    columns = fields_of(change.schema or UNKNOWN)
    return any(name in columns and name not in change.data for name in unpack(notes[FETCHED]))


def _has_key(record: Record) -> bool:
    return None not in record.key.values() if isinstance(record.key, dict) else record.key is not None


def _table(change: Record) -> str:
    return table_of(change.extensions) or "the source"
