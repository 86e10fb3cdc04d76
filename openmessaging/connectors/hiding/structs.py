"""Finds hidden fields that a step cannot reach, because an earlier `flatten` has replaced them by their own fields.

No schema tells which values of a JSON column are structs, so this check looks at the values of each record.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from openmessaging.connectors.hiding.names import folded
from openmessaging.connectors.hiding.trace import ALL_LEVELS, Origin, Trace, will_apply
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.step import Step
from openmessaging.records.record import Record


def check_structs(steps: Sequence[Step], hidden: Collection[str], record: Record) -> None:
    """Raise ConnectException if the first step flattens a struct that a later one hides, so that its fields would pass.

    `hidden` are the `folded` names that the later steps hide.
    """
    delimiter = steps[0].flattens_with or ""
    for struct in _structs(record.data, ()):
        name = folded(delimiter.join(struct))
        if name in hidden:
            _check_struct(steps, struct, name, record)


def _check_struct(steps: Sequence[Step], struct: Origin, name: str, record: Record) -> None:
    for run in Trace(steps, record, ALL_LEVELS).runs:
        if not any(origin[: len(struct)] == struct for origin in run.passing):
            continue

        for visit in run.visits:
            step = visit.step
            missed = [path for path in step.hidden_fields if folded(path) == name and path not in visit.fields]
            if missed and step.hides_data and will_apply(steps, step, record) is not False:
                raise ConnectException(
                    f"The transform {step.name} hides {missed[0]!r}, but flatten has moved the fields of that struct "
                    f"to the top level, so their values would pass. Hide {'.'.join(struct)!r} before flatten. If they "
                    "are no secret, limit the transform with `when`"
                )


def _structs(value: Any, origin: Origin) -> Iterator[Origin]:
    """Yield the names that lead to each struct inside a value."""
    if not isinstance(value, dict):
        return

    for name, item in value.items():
        if isinstance(item, dict):
            inner = (*origin, str(name))
            yield inner
            yield from _structs(item, inner)
