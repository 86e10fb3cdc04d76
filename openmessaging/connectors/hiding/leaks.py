"""Finds the ways in which a hidden value of a row would pass: in its key, in a header or under another spelling."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from enum import Enum, auto
from typing import NamedTuple

from openmessaging.connectors.hiding.names import folded, is_mistyped_path, without_table
from openmessaging.connectors.hiding.trace import Origin, Run, Trace, Visit
from openmessaging.connectors.pipeline.copies import Ends
from openmessaging.connectors.step import Step


class Way(Enum):
    """How a hidden value passes."""

    KEY = auto()
    """The column is hidden in the record's data, but is still readable in its key."""
    HEADER = auto()
    """The column is masked in the record's data, but a header still has its original value."""
    DATA = auto()
    """The column is masked in the record's key, but is still readable in its data."""
    SPELLING = auto()
    """The step misses the column, because the column is spelt differently."""
    TYPO = auto()
    """The step does not hide the field, because the name in its settings seems to have a typo."""
    QUALIFIED = auto()
    """The step misses the column, because it names the column together with its table."""
    CONDITION = auto()
    """The step's condition misses a column that it reads, because that column is spelt differently."""


class Leak(NamedTuple):
    """A value that passes although a step is meant to hide it."""

    way: Way
    step: Step
    origin: Origin
    name: str
    """The field of the result that has the value. If the step misses a column, this is the name in its settings."""
    spelling: str = ""
    """The name that the missed column has when the record reaches the step."""
    is_guessed: bool = False
    """Whether a user's function may remove the value, so that the leak must be confirmed on the real result."""

    def explain(self, table: str) -> str:
        """Return an error message that names the leak and its fix."""
        column = f"column {'.'.join(self.origin)!r} of {table}" if table else f"field {'.'.join(self.origin)!r}"
        transform = f"The transform {self.step.name}"
        match self.way:
            case Way.KEY:
                return (
                    f"{transform} hides the {column}, but the record's key has it too, and would pass it on. "
                    "Make a key of other columns with value_to_key, or remove the key with `{type: set_null, part: "
                    "key}`. If the column is no secret, let that transform pass it"
                )
            case Way.HEADER:
                return (
                    f"{transform} hides the {column}, but the header {self.name!r} has a copy of it. Put the "
                    "transform before the one that sets the header"
                )
            case Way.DATA:
                return f"{transform} hides the {column} only in the key. List it a second time, without `part: key`"
            case Way.TYPO:
                return (
                    f"{transform} hides {self.name!r}, which a record lacks, and the similar {column} would pass. "
                    "Correct the name. If these are two different fields, limit the transform with `when` to the "
                    f"records that have {self.name!r}"
                )
            case Way.QUALIFIED:
                return (
                    f"{transform} names {self.name!r}, but a dot leads to a nested field, so the {column} would pass. "
                    "Name the column without its table. To hide it in one table only, or to hide a nested field that "
                    "only some records have, add a `when`"
                )
            case Way.CONDITION:
                return (
                    f"The condition of the transform {self.step.name} reads {self.name!r}, but the {column} is spelt "
                    f"{self.spelling!r} there, so hidden values could pass. Use that spelling in `when`"
                )
        return (
            f"{transform} hides {self.name!r}, but the {column} is named {self.spelling!r} there, so its values would "
            f"pass. List {self.spelling!r} in that transform. If it is no secret, limit the transform with `when`"
        )


def find_leaks(
    trace: Trace, ends: Ends, tables: Collection[str], matched: Collection[str], *, is_table: bool
) -> list[Leak]:
    """Return the leaks of the rows in a trace.

    Args:
        trace: The trace of a row through the steps.
        ends: Where the rows come from and go to.
        tables: The `table_names` of the rows.
        matched: The paths in the steps that lead to a column of some table, and so do not begin with a table's name.
        is_table: Whether a database has defined the key of the rows.
    """
    named = {at for visit in trace.visits for path in visit.step.hidden_fields for at in visit.fields.get(path, ())}
    leaks: list[Leak] = []
    for run in trace.runs:
        for visit in run.visits:
            if visit.step.hides and not visit.is_guessed:
                unlisted = run.passing - named
                leaks += _misspelt(visit, unlisted)
                leaks += _mistyped(visit, unlisted, matched, were_checked=is_table and ends.checks_columns)
                leaks += _qualified(visit, unlisted, tables, matched)
                leaks += _missed_by_condition(visit)

            key_becomes_columns = is_table and ends.writes_tables and "" not in run.data
            if visit.step.works_on_key:
                if is_table and visit.step.masks:
                    leaks += _left_in_data(visit, run)
            elif ends.passes_keys and (visit.step.hides or key_becomes_columns):
                leaks += _copied(visit, run, trace.key_only)

    return list(dict.fromkeys(leaks))


def _misspelt(visit: Visit, unlisted: set[Origin]) -> Iterator[Leak]:
    """Yield the values that pass because the record has a hidden field under another name."""
    for wanted in visit.step.hidden_fields:
        if wanted not in visit.fields:
            for path, origin in _meant_by(wanted, visit, unlisted):
                yield Leak(Way.SPELLING, visit.step, origin, wanted, path)


def _mistyped(visit: Visit, unlisted: set[Origin], matched: Collection[str], *, were_checked: bool) -> Iterator[Leak]:
    """Yield a leak for each field that stays visible because the step seems to have a typo in its name.

    A name is not a typo if another table has a column of that name. If `were_checked` is true, `check_tables` has
    already checked the names of columns, so only the names of nested fields are checked here.
    """
    for wanted in visit.step.hidden_fields:
        is_column = "." not in wanted and (were_checked or wanted in matched)
        if is_column or wanted in visit.fields:
            continue

        for path, origins in visit.fields.items():
            if is_mistyped_path(wanted, path):
                for origin in sorted(origins & unlisted):
                    yield Leak(Way.TYPO, visit.step, origin, wanted, path)


def _qualified(
    visit: Visit, unlisted: set[Origin], tables: Collection[str], matched: Collection[str]
) -> Iterator[Leak]:
    """Yield the values that pass because a step names their column like `public.users.email`."""
    step = visit.step
    for wanted in step.hidden_fields:
        begins_with_field = any(f"{wanted}.".startswith(f"{path}.") for path in visit.fields)
        if begins_with_field or wanted in matched:
            continue

        for name in without_table(wanted, tables):
            if name not in step.hidden_fields:
                exact = visit.named(name) & unlisted
                misspelt = {origin for _, origin in _meant_by(name, visit, unlisted)}
                for origin in sorted(exact | misspelt):
                    yield Leak(Way.QUALIFIED, step, origin, wanted)


def _meant_by(wanted: str, visit: Visit, unlisted: set[Origin]) -> Iterator[tuple[str, Origin]]:
    """Yield the path and the origin of each unlisted value whose present or original name is a spelling of `wanted`."""
    for path, origins in visit.fields.items():
        for origin in sorted(origins & unlisted):
            was_renamed = folded(wanted) == folded(".".join(origin)) and not visit.has_fields(path)
            if was_renamed or _is_spelling(wanted, path, visit):
                yield path, origin


def _missed_by_condition(visit: Visit) -> Iterator[Leak]:
    """Yield the columns that a step's condition reads in another spelling than the record has."""
    step = visit.step
    if step.works_on_key or not visit.hidden:
        return

    for wanted in step.tested_fields:
        for path, origins in visit.fields.items():
            is_missed = wanted not in visit.fields and path not in step.tested_fields
            if is_missed and origins and folded(path) == folded(wanted):
                yield Leak(Way.CONDITION, step, min(origins), wanted, path)


def _is_spelling(wanted: str, path: str, visit: Visit) -> bool:
    """Return whether a path is a spelling of `wanted`, or of one of its parents whose fields are not known."""
    if folded(wanted) == folded(path):
        return True

    above = [wanted[:at] for at, letter in enumerate(wanted) if letter == "."]
    is_above = any(each not in visit.fields and folded(each) == folded(path) for each in above)
    return is_above and not visit.has_fields(path)


def _copied(visit: Visit, run: Run, key_only: set[Origin]) -> Iterator[Leak]:
    """Yield the hidden values that the key or a header still has.

    It is no leak if one step copies a field there and another removes it from the data, because that moves the field.
    """
    step = visit.step
    hidden = visit.hidden | {origin for origin in key_only if origin[0] in step.hidden_fields}
    if not step.masks:
        hidden = hidden - run.chosen
    if step.selects_fields:  # a function such as `to_number` loses the marker, although the column passes
        hidden = {origin for origin in hidden if not (origin[0] in run.data and step.mentions(origin[0]))}

    for name, origins in run.key.items():
        for origin in sorted(origins & hidden):
            yield Leak(Way.KEY, step, origin, name, is_guessed=run.is_guessed)

    if not step.masks:
        return
    for name, origins in run.headers.items():
        for origin in sorted(origins & hidden):
            yield Leak(Way.HEADER, step, origin, name, is_guessed=run.is_guessed)


def _left_in_data(visit: Visit, run: Run) -> Iterator[Leak]:
    """Yield a leak for each column that is masked in the record's key but is still readable in its data."""
    for name, origins in run.data.items():
        for origin in sorted(origins & visit.hidden):
            yield Leak(Way.DATA, visit.step, origin, name, is_guessed=run.is_guessed)
