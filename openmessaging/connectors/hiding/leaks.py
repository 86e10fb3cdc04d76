"""Finds the ways in which a hidden value of a row would pass: in its key, in a header or under another spelling."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from openmessaging.connectors.hiding.trace import Origin, Run, Trace, Visit
from openmessaging.connectors.pipeline.copies import Ends
from openmessaging.connectors.step import Step

_SEPARATORS = re.compile(r"(?<=[^\W_])[\W_]+(?=[^\W_])")
"""Those within a name. At its ends they count, since `_id` and `id` are often both there."""


class Way(Enum):
    """How a hidden value passes."""

    KEY = auto()
    HEADER = auto()
    DATA = auto()
    """It is masked only in the key."""
    SPELLING = auto()
    CONDITION = auto()
    """The condition of the step misses a column, because that has another spelling."""


class Leak(NamedTuple):
    """A value that a step is meant to hide, and that passes."""

    way: Way
    step: Step
    origin: Origin
    name: str
    """The field of the result that has the value. For a spelling, the name as the step has it."""
    spelling: str = ""
    """The name as the row has it when it comes to the step."""
    is_guessed: bool = False
    """Whether a function may remove the value, so that only the result can tell."""

    def explain(self, table: str) -> str:
        """Return the text of the error, with the fix."""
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
            case Way.CONDITION:
                return (
                    f"The condition of the transform {self.step.name} reads {self.name!r}, but the {column} is spelt "
                    f"{self.spelling!r} there, so hidden values could pass. Use that spelling in `when`"
                )
        return (
            f"{transform} hides {self.name!r}, but the {column} is named {self.spelling!r} there, so its values would "
            f"pass. List {self.spelling!r} in that transform. If it is no secret, limit the transform with `when`"
        )


def find_leaks(trace: Trace, ends: Ends, *, is_table: bool) -> list[Leak]:
    """Return the leaks of the rows in a trace. `is_table` tells whether a database has defined their key."""
    named = {at for visit in trace.visits for path in visit.step.hidden_fields for at in visit.fields.get(path, ())}
    leaks: list[Leak] = []
    for run in trace.runs:
        for visit in run.visits:
            if visit.step.hides and not visit.is_guessed:
                leaks += _misspelt(visit, run.passing - named)

            key_becomes_columns = is_table and ends.writes_tables and "" not in run.data
            if visit.step.works_on_key:
                leaks += _left_in_data(visit, run) if is_table else ()
            elif ends.passes_keys and (visit.step.hides or key_becomes_columns):
                leaks += _copied(visit, run, trace.key_only)

    return list(dict.fromkeys(leaks))


@lru_cache(4096)
def folded(name: str) -> str:
    """Return what the spellings of a name have in common, as `E-Mail` and `email` do."""
    plain = unicodedata.normalize("NFKC", name).casefold().strip().lstrip("\ufeff")
    return _SEPARATORS.sub("", plain)


def letters_of(text: str) -> str:
    """Return the letters and digits of a text, as all its spellings have them."""
    return "".join(filter(str.isalnum, folded(text)))


def _misspelt(visit: Visit, unlisted: set[Origin]) -> Iterator[Leak]:
    """Yield the values that pass because a step lacks a field, which it has under another name."""
    step = visit.step
    for wanted in step.hidden_fields:
        if wanted in visit.fields:
            continue
        for path, origins in visit.fields.items():
            for origin in sorted(origins & unlisted):
                was_renamed = folded(wanted) == folded(".".join(origin)) and not visit.has_fields(path)
                if was_renamed or _is_spelling(wanted, path, visit):
                    yield Leak(Way.SPELLING, step, origin, wanted, path)

    if step.works_on_key or not visit.hidden:
        return
    for wanted in step.tested_fields:
        for path, origins in visit.fields.items():
            is_missed = wanted not in visit.fields and path not in step.tested_fields
            if is_missed and origins and folded(path) == folded(wanted):
                yield Leak(Way.CONDITION, step, min(origins), wanted, path)


def _is_spelling(wanted: str, path: str, visit: Visit) -> bool:
    """Return whether a path is another spelling of `wanted`, or of a field above it whose inside is not known."""
    if folded(wanted) == folded(path):
        return True

    above = [wanted[:at] for at, letter in enumerate(wanted) if letter == "."]
    is_above = any(each not in visit.fields and folded(each) == folded(path) for each in above)
    return is_above and not visit.has_fields(path)


def _copied(visit: Visit, run: Run, key_only: set[Origin]) -> Iterator[Leak]:
    """Yield the hidden values that the key or a header still has.

    A step that removes a field after another one has copied it there only moves it.
    """
    step = visit.step
    hidden = visit.hidden | {origin for origin in key_only if origin[0] in step.hidden_fields}
    if not step.masks:
        hidden = hidden - run.chosen
    if step.selects_fields:  # an expression such as `to_number` keeps a column, but not its marker
        hidden = {origin for origin in hidden if not (origin[0] in run.data and step.mentions(origin[0]))}

    for name, origins in run.key.items():
        for origin in sorted(origins & hidden):
            yield Leak(Way.KEY, step, origin, name, is_guessed=run.is_guessed)
    for name, origins in run.headers.items() if step.masks else ():
        for origin in sorted(origins & hidden):
            yield Leak(Way.HEADER, step, origin, name, is_guessed=run.is_guessed)


def _left_in_data(visit: Visit, run: Run) -> Iterator[Leak]:
    for name, origins in run.data.items() if visit.step.masks else ():
        for origin in sorted(origins & visit.hidden):
            yield Leak(Way.DATA, visit.step, origin, name, is_guessed=run.is_guessed)
