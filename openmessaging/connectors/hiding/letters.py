"""Removes hidden values from the dead letters and errors of records that have not passed through the transforms.

A dead letter may be the only copy of its record, so it keeps what a replay needs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.hiding.texts import find_packed, nested_paths
from openmessaging.connectors.hiding.trace import ALL_LEVELS, Origin, Trace, Visit, key_fields, may_be_read, will_apply
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.record import Record

_SHORTEST = 4
"""A shorter value is too likely to be in the text of an error by chance."""
_TEXT = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
_CELL = re.compile(rf"column (?P<column>.+?): (?:{_TEXT})(?: is not written like (?:{_TEXT}))?")
_COLUMN = re.compile(r"column '(?P<column>.+?)' cannot hold .*", re.DOTALL)
"""`_CELL` and `_COLUMN` match the errors in which the file and database sources quote a value that they cannot read."""


class Cleared(NamedTuple):
    """A record without the hidden values that a replay can do without."""

    record: Record
    keeps_hidden: bool
    """Whether the record may still have a hidden value."""


def without_hidden(steps: Sequence[Step], record: Record) -> Cleared:
    """Return a record whose hidden values are masked or null, except where that would change the steps' result."""
    data, key = record.data, record.key
    keeps_hidden = False
    visits = list(_hiding_visits(steps, record))
    for visit in visits:
        if visit.step.works_on_key:
            continue
        if _is_out_of_reach(visit, record):
            keeps_hidden = True
            continue

        is_certain = will_apply(steps, visit.step, record) is True
        for origin in visit.hidden:
            is_needed = may_be_read(steps, visit, origin) or _may_be_read_in_key(steps, record, origin)
            if is_certain and not is_needed:
                data = _blanked(data, origin, visit.step)
                key = _blanked(key, origin, visit.step)
            else:
                keeps_hidden = True

    cleared = replace(record, data=data, key=key)
    return Cleared(cleared, keeps_hidden or any(_is_left_in(cleared, visit) for visit in visits))


def without_hidden_row(steps: Sequence[Step], body: bytes, table: str) -> bytes:
    """Return the JSON of a table's row that the source could not read, without its hidden values."""
    schema, _, name = table.rpartition(".")
    extensions = {part: text for part, text in (("schema", schema), ("table", name)) if text}
    try:
        row = Record(json.loads(body), extensions=extensions)
    except ValueError:
        return b""

    # The row's values have no types yet, so every condition that reads one counts as true.
    for visit in Trace(steps, row).visits:
        if visit.step.hides_data:
            if _is_out_of_reach(visit, row):
                return b""
            named = {origin for path in visit.step.hidden_fields for origin in visit.named(path)}
            row.data = row.data | {origin[0]: None for origin in visit.hidden | named}
    return json.dumps(row.data).encode()


def redact_failure(steps: Sequence[Step], record: Record, failure: TransformError) -> TransformError:
    """Return the failure of a transform, or another in its place if it quotes a hidden value of the record."""
    origins = {origin for visit in _hiding_visits(steps, record) for origin in visit.hidden}
    parts = [record.data, key_fields(record)]
    values = {str(value) for origin in origins for part in parts for value in _values_at(part, origin)}
    secrets = sorted((each for each in values if len(each) >= _SHORTEST), key=len, reverse=True)

    causes: list[BaseException] = [failure]
    while (cause := causes[-1].__cause__ or causes[-1].__context__) and cause not in causes:
        causes.append(cause)
    if not any(secret in str(cause) for secret in secrets for cause in causes):
        return failure

    reason = str(failure).removeprefix(f"transform {failure.name}: ")
    for secret in secrets:
        reason = reason.replace(secret, "***")
    return TransformError(failure.name, ValueError(reason))


def redact_source_error(steps: Sequence[Step], text: str) -> str:
    """Return the text of a source's error without the value that it quotes, if a step may hide its column."""

    def redacted(match: re.Match[str]) -> str:
        column = match["column"]
        visits = Trace(steps, Record({column: None})).visits
        is_named = any(step.hides and step.mentions(column) for step in steps)  # perhaps for one table only
        if not is_named and not any(visit.hidden for visit in visits if visit.step.hides):
            return match[0]
        return (
            f"column {column}: a hidden value" if match.re is _CELL else f"column {column!r} cannot hold a hidden value"
        )

    return _CELL.sub(redacted, _COLUMN.sub(redacted, text))


def _hiding_visits(steps: Sequence[Step], record: Record) -> Iterator[Visit]:
    for visit in Trace(steps, record, ALL_LEVELS).visits:
        if visit.step.hides and will_apply(steps, visit.step, record) is not False:
            yield visit


def _is_left_in(cleared: Record, visit: Visit) -> bool:
    """Return whether a hidden value is in a place that is not cleared: in a string of JSON, or only in the key."""
    step = visit.step
    if any(find_packed(step, nested_paths(step), cleared)):
        return True

    was_key_cleared = isinstance(cleared.key, dict) and not step.works_on_key
    values = [value for origin in visit.hidden for value in _values_at(key_fields(cleared), origin)]
    return bool(values) and not was_key_cleared


def _is_out_of_reach(visit: Visit, record: Record) -> bool:
    """Return whether a step may hide a value that is still packed in another, such as a string of JSON."""
    if not isinstance(record.data, dict):
        return record.data is not None and not visit.hidden - {("",)}

    paths = [*visit.step.hidden_fields, *visit.step.kept_fields]
    return visit.follows_parsing and any(path not in visit.fields for path in paths)


def _may_be_read_in_key(steps: Sequence[Step], record: Record, origin: Origin) -> bool:
    """Return whether a step may read a hidden value from the key, which has it even after the data has lost it."""
    if not isinstance(record.key, dict) or origin[0] not in record.key:
        return False

    readers = [step for step in steps if not step.hides or (step.masks and step.works_on_key)]
    return any(step.may_read_any or step.mentions(origin[0]) for step in readers)


def _blanked(value: Any, origin: Origin, step: Step) -> Any:
    """Return a copy of a value in which a field is masked if the step masks it, and otherwise null."""
    if not origin:
        if step.masks and value is not None:
            with suppress(ValueError):
                return step.transform.convert(value, "")  # type: ignore[attr-defined]
        return None
    if isinstance(value, list):
        return [_blanked(item, origin, step) for item in value]
    if isinstance(value, dict) and origin[0] in value:
        return {**value, origin[0]: _blanked(value[origin[0]], origin[1:], step)}
    return value


def _values_at(value: Any, origin: Origin) -> Iterator[Any]:
    if isinstance(value, list):
        for item in value:
            yield from _values_at(item, origin)
    elif origin and isinstance(value, dict):
        yield from _values_at(value.get(origin[0]), origin[1:])
    elif not origin and value is not None:
        yield value
