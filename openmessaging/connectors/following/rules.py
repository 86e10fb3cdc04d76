"""Finds the steps that decide which rows a copy has and where, and the columns that those steps read.

Such a step is a *rule*: a filter, a route, a step that sets the key, or a step with `when`. If a rule is edited, the
rows that were copied earlier may be wrong.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from openmessaging.connectors.step import Step
from openmessaging.records.record import Record

EDITED = "a filter, `when`, route or key was added, edited or removed after rows had been copied"
_HEADER_TRANSFORMS = ("insert_header", "drop_headers", "header_from")


class Rule(NamedTuple):
    """A step that filters or routes rows, sets their key or has a `when`, in the form that is stored between runs."""

    digest: str
    scope: str
    """A condition that holds for all records that the step affects; empty if none is known."""

    def may_affect(self, table: str) -> bool:
        """Return whether the step can affect any row of a table."""
        if not self.scope:
            return True

        from openmessaging.connectors.expressions import NAMES, Condition, reads_part

        if any(reads_part(self.scope, part) for part in NAMES if part not in ("data", "extensions")):
            return True

        schema, _, name = table.rpartition(".")
        any_row = Record({}, extensions={"schema": schema, "table": name})
        with suppress(ValueError):
            return Condition(self.scope).decide(any_row, ()) is not False
        return True


def rules_of(steps: Iterable[Step]) -> list[Rule]:
    """Return the rules among the steps of a chain."""
    rules = []
    is_table_known = True
    for step in steps:
        if _is_rule(step):
            settings = [] if step.is_custom else sorted(step.settings.items())
            definition = f"{step.label} {settings}"
            rules.append(Rule(sha256(definition.encode()).hexdigest(), step.scope if is_table_known else ""))
        if step.is_custom or step.name in _HEADER_TRANSFORMS:
            is_table_known = False

    return rules


def edited(old: Sequence[Rule], new: Sequence[Rule]) -> list[Rule]:
    """Return the rules that were added, changed or removed between two runs."""
    unchanged = {rule.digest for rule in old} & {rule.digest for rule in new}
    return [rule for rule in (*old, *new) if rule.digest not in unchanged]


def depends_on(steps: Sequence[Step], column: str) -> bool:
    """Return whether a filter, route, key or `when` may read a column, directly or through an earlier step."""
    is_read = False
    for step in steps:
        is_read = is_read or step.may_read_any or step.mentions(column)
        if is_read and (_is_rule(step) or step.places_rows):
            return True

    return False


def _is_rule(step: Step) -> bool:
    is_placing = step.effect is not None and step.name not in _HEADER_TRANSFORMS
    return is_placing or step.reads_columns or bool(step.scope)
