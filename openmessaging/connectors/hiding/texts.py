"""Finds hidden fields that a step cannot reach, because they are inside a string of JSON.

No schema tells which strings hold JSON, so these checks look at the values of each record.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.hiding.names import is_typo, letters_of
from openmessaging.connectors.hiding.trace import Origin, Trace, key_fields
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.step import Step
from openmessaging.records.record import Record

_ESCAPE = re.compile(r"\\+u([0-9a-fA-F]{4})")
_END_OF_NAME = re.compile(r"""["']\s*:""")


class Packed(NamedTuple):
    """A string of JSON that may contain a hidden field."""

    path: str
    """The path in the step's settings that leads into the string."""
    origin: Origin
    is_in_key: bool


def nested_paths(step: Step) -> list[str]:
    """Return the paths with which a step may hide a part of a column."""
    return [path for path in (*step.hidden_fields, *step.kept_fields) if "." in path]


def find_packed(step: Step, paths: Sequence[str], record: Record) -> Iterator[Packed]:
    """Yield the strings of JSON that may contain a field which a step hides.

    The key is searched even if the step works on the data, because a column of the primary key is in both.
    """
    key = key_fields(record)
    data = None if step.works_on_key else record.data
    for path in paths:
        for part, is_key in (data, False), (key, True):
            for origin, text in _texts_on(part, path, ()):
                if _may_reveal(step, path, origin, text):
                    yield Packed(path, origin, is_key)


def check_texts(steps: Sequence[Step], paths: Sequence[str], passes_keys: bool, record: Record) -> None:
    """Raise ConnectException if a field that the first step hides would pass inside a string of JSON.

    `paths` are the `nested_paths` of that step.
    """
    for packed in find_packed(steps[0], paths, record):
        is_written = passes_keys or not packed.is_in_key
        if is_written and _passes(steps, packed, record):
            raise ConnectException(_explain(steps[0], packed, table_of(record.extensions)))


def _explain(step: Step, packed: Packed, table: str) -> str:
    field = ".".join(packed.origin)
    place = f"{field!r} of {table}" if table else repr(field)
    cause = f"The transform {step.name} names {packed.path!r}, but {place} has JSON as text"
    if packed.is_in_key:
        return (
            f"{cause} in the key, so hidden values would pass inside it. Make a key of other columns with "
            f"value_to_key, or add `{{type: parse_json, fields: [{field}], part: key}}` and then hide the field with "
            "`part: key`"
        )
    return (
        f"{cause}, so hidden values would pass inside it. Put `{{type: parse_json, fields: [{field}]}}` before that "
        f"transform. If only some records have text there, give it `when: \"type(data.{field}) == 'string'\"`"
    )


def _texts_on(value: Any, path: str, origin: Origin) -> Iterator[tuple[Origin, str]]:
    """Yield the strings that stand where a path expects a struct."""
    if isinstance(value, dict):
        head = path if path not in value else ""
        while head := head.rpartition(".")[0]:
            if head in value:
                yield from _texts_on(value[head], path[len(head) + 1 :], (*origin, head))
                return
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _texts_on(item, path, origin)
    elif origin and isinstance(value, str | bytes):
        yield origin, value if isinstance(value, str) else value.decode(errors="replace")


def _may_reveal(step: Step, path: str, origin: Origin, text: str) -> bool:
    """Return whether a string may have a field that a step hides. It is not parsed, because broken JSON leaks too."""
    if "{" not in text or not _END_OF_NAME.search(text):
        return False

    if path in step.hidden_fields:
        return _has_field(text, path.rpartition(".")[2])

    is_kept_whole = any(".".join(origin[: at + 1]) in step.kept_fields for at in range(len(origin)))
    return not is_kept_whole


def _has_field(text: str, name: str) -> bool:
    """Return whether a string of JSON seems to have a field with this name, allowing for a typo."""
    letters = letters_of(name)
    unescaped = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), text)

    # Each piece ends with the name of a field, without its closing quote.
    for piece in _END_OF_NAME.split(unescaped)[:-1]:
        opening_quote = max(piece.rfind('"'), piece.rfind("'"))
        field = piece[opening_quote + 1 :].rstrip("\\")
        if letters_of(piece).endswith(letters) or is_typo(name, field):
            return True

    return False


def _passes(steps: Sequence[Step], packed: Packed, record: Record) -> bool:
    """Return whether the column with a string of JSON reaches the end of the steps.

    It does not count if a later step has the same path, because that step is checked when the record gets there.
    """
    column = packed.origin[:1]
    if packed.is_in_key and isinstance(record.data, dict):
        # A trace follows a field of the key only if the data has the same value, which may have been parsed since.
        record = replace(record, data=record.data | {column[0]: key_fields(record)[column[0]]})

    for run in Trace(steps, record).runs:
        passing = set().union(*run.key.values()) - run.chosen if packed.is_in_key else run.passing
        applies = any(visit.step is steps[0] for visit in run.visits)
        later = [visit for visit in run.visits if visit.step is not steps[0] and column in visit.named(packed.path)]
        if applies and column in passing and not any(_takes_over(visit.step, steps[0], packed) for visit in later):
            return True
    return False


def _takes_over(later: Step, step: Step, packed: Packed) -> bool:
    """Return whether a later step hides the same field as `step`, in the part of the record that has the string."""
    paths = later.hidden_fields if packed.path in step.hidden_fields else later.kept_fields
    return later.works_on_key == packed.is_in_key and packed.path in paths
