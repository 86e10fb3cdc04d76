"""Finds hidden fields that a step cannot reach, because they are inside a text of JSON.

No definition tells which values are such texts, so each record is looked at.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.hiding.trace import Origin, Trace
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.step import Step
from openmessaging.records.record import Record

_ESCAPE = re.compile(r"\\+u([0-9a-fA-F]{4})")
_SEPARATORS = re.compile(r"[\W_]+")
_END_OF_NAME = re.compile(r"""["']\s*:""")


def nested_paths(step: Step) -> list[str]:
    """Return the paths by which a step may hide a part of a column."""
    return [path for path in (*step.hidden_fields, *step.kept_fields) if "." in path and step.hides_data]


def check_texts(steps: Sequence[Step], paths: Sequence[str], record: Record) -> None:
    """Raise ConnectException if one of the `nested_paths` of the first step leads into a text of JSON that passes."""
    step = steps[0]
    for path in paths:
        for origin, text in _texts_on(record.data, path, ()):
            if _may_reveal(step, path, origin, text) and _passes(steps, path, origin, record):
                field = ".".join(origin)
                table = table_of(record.extensions)
                place = f"{field!r} of {table}" if table else repr(field)
                raise ConnectException(
                    f"The transform {step.name} names {path!r}, but {place} has JSON as text, so hidden values would "
                    f"pass inside it. Put `{{type: parse_json, fields: [{field}]}}` before that transform. If only "
                    f"some records have text there, give it `when: \"type(data.{field}) == 'string'\"`"
                )


def _texts_on(value: Any, path: str, origin: Origin) -> Iterator[tuple[Origin, str]]:
    """Yield the texts that stand where a path expects fields."""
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
    """Return whether a text may have a field that a step hides. It is not parsed, since broken JSON reveals as much."""
    if "{" not in text or not _END_OF_NAME.search(text):
        return False

    if path in step.hidden_fields:
        unescaped = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), text)
        name = _letters(path.rpartition(".")[2])
        return any(_letters(before).endswith(name) for before in _END_OF_NAME.split(unescaped)[:-1])

    is_kept_whole = any(".".join(origin[: at + 1]) in step.kept_fields for at in range(len(origin)))
    return not is_kept_whole


def _letters(text: str) -> str:
    return _SEPARATORS.sub("", text.casefold())


def _passes(steps: Sequence[Step], path: str, origin: Origin, record: Record) -> bool:
    """Return whether the column of a text passes. A later step that has the same path is checked in its turn."""
    column = origin[:1]
    for run in Trace(steps, record).runs:
        applies = any(visit.step is steps[0] for visit in run.visits)
        later = [visit for visit in run.visits if visit.step is not steps[0] and visit.step.hides_data]
        is_hidden_later = any(path in visit.step.hidden_fields and column in visit.named(path) for visit in later)
        if applies and column in run.passing and not is_hidden_later:
            return True
    return False
