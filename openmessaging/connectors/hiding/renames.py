"""Tells whether a change of a table's columns would reveal a hidden one.

Only MySQL's log reports a rename. Elsewhere it looks like one column dropped and another added, so a task remembers
each table's last definition, and stops if the two cannot be told apart.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence

import msgspec

from openmessaging.connectors.hiding.trace import Trace
from openmessaging.connectors.migrations import Migration, names_of, origin_of
from openmessaging.connectors.step import Step

Doubt = tuple[Step, str]
"""A step that may let hidden values pass, and the error message that says so."""
Tracer = Callable[[tuple[str, ...]], Trace]
"""A function that returns the trace of one table as if it had the given columns."""


class Definition(msgspec.Struct, frozen=True):
    """The columns that a table had when its last row passed through a chain. It is stored between runs."""

    table: str
    columns: tuple[str, ...]
    hidden: tuple[str, ...] = ()
    """The columns that a step has hidden by name."""
    matched: tuple[str, ...] = ()
    """The hidden paths that have matched a column of the table at any time."""

    @classmethod
    def of(cls, table: str, columns: tuple[str, ...], trace: Trace, earlier: Definition | None = None) -> Definition:
        """Return the definition of a table with these columns. `earlier` is its previous definition, if any."""
        matched = trace.matched.union(earlier.matched if earlier else ())
        return cls(table, columns, tuple(sorted(trace.listed)), tuple(sorted(matched)))


def reported_renames(
    label: str, columns: tuple[str, ...], migrations: Sequence[Migration], tracer: Tracer
) -> Iterator[Doubt]:
    """Yield the steps that hide a column only by a name that it had before a migration."""
    exposed = tracer(columns).exposed
    for new in (each for each in columns if each in exposed):
        for old in sorted(set(names_of(new, migrations)) - {new}):
            former = tracer(tuple(old if each == new else each for each in columns))
            if step := former.listed.get(old):
                cause = f"The column {old!r} of {label} was renamed to {new!r}, so the transform {step.name} would let"
                yield step, f"{cause} its values pass. List both the old and the new name in that transform"


def possible_renames(
    label: str, before: tuple[str, ...], after: tuple[str, ...], migrations: Sequence[Migration], tracer: Tracer
) -> Iterator[Doubt]:
    """Yield the steps whose hidden or tested column has disappeared from a table, if it may have been renamed."""
    was, now = tracer(before), tracer(after)
    lost = [each for each in before if each not in after]
    gained = [each for each in after if each not in before and origin_of(each, migrations).added_by is None]

    lost_hidden = [each for each in lost if each in was.listed]
    suspects = [each for each in gained if each in now.exposed]
    if suspects and len(lost_hidden) > sum(each in now.listed for each in gained):
        step = was.listed[lost_hidden[0]]
        text = (
            f"{label} has lost {_columns(lost_hidden)}, which the transform {step.name} hides, and has gained "
            f"{_columns(suspects)}, whose values would pass. After a rename, list both the old and the new name in "
            "that transform. If the old column was dropped, remove its name, or limit the transform with `when` to the "
            "records that still have it"
        )
        yield step, text

    for old in (each for each in lost if each in was.tested):
        step = was.tested[old]
        still_hides = any(visit.step is step and visit.hidden for visit in now.visits)
        if still_hides and not any(each in now.tested for each in after if each not in before):
            cause = f"{label} has lost the column {old!r}, which decides whether the transform {step.name} hides values"
            yield step, f"{cause}. Correct its `when`, and after a rename test both the old and the new name"


def reused_names(label: str, before: tuple[str, ...], after: tuple[str, ...], tracer: Tracer) -> Iterator[Doubt]:
    """Yield the steps whose hidden column may have been renamed, while another column has taken its old name.

    PostgreSQL cannot reorder columns: a column only moves towards the front, when an earlier one is dropped. Any other
    change in the position of a name is therefore a rename.
    """
    now = tracer(after)
    for place, (old, new) in enumerate(zip(before, after, strict=False)):
        step = now.listed.get(old)
        if step is None or new not in now.exposed or any(new in each.kept_fields for each in now.steps):
            continue

        if after.index(old) > place or new in before[:place]:
            text = (
                f"The column {new!r} of {label} has the place of {old!r}, which the transform {step.name} hides, so it "
                f"may be that column under a new name. List {new!r} in that transform. If it is no secret, name it in "
                "the `include` of a replace_field"
            )
            yield step, text


def early_edits(label: str, last: Definition, now: Trace, known: Collection[str]) -> Iterator[Doubt]:
    """Yield the steps that list only the new name of a renamed column, while the next rows still have the old one.

    `known` are the names that any table has ever had.
    """
    revealed = [each for each in last.hidden if each in now.exposed]
    for visit in now.visits if revealed else ():
        for path in visit.step.hidden_fields:
            if not visit.may_have(path) and path not in known:
                text = (
                    f"Until now {_columns(revealed)} of {label} was hidden, and the transform {visit.step.name} names "
                    f"{path!r}, which the table's next rows lack. After a rename, list both the old and the new name "
                    f"in that transform. If the values are meant to pass, remove {path!r}"
                )
                yield visit.step, text


def is_same_layout(before: tuple[str, ...], after: tuple[str, ...], hidden: Collection[str]) -> bool:
    """Return whether two files have the same columns in the same order, apart from those that were hidden."""
    others = [(old, new) for old, new in zip(before, after, strict=False) if old not in hidden]
    return len(before) == len(after) and bool(others) and all(old == new for old, new in others)


def _columns(names: Sequence[str]) -> str:
    return f"the column{'s' if len(names) > 1 else ''} {', '.join(map(repr, names))}"
