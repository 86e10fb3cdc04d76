"""The form of the cases under `tests` in a pipeline file. `testing.pipeline_tests` runs them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from openmessaging.connectors.pipeline import Pipeline, Step
from openmessaging.connectors.pipeline.flow import QUEUE
from openmessaging.connectors.validation import Fault, typed, unknown


class Input(msgspec.Struct, forbid_unknown_fields=True):
    """A record as the source would yield it."""

    data: Any = UNSET
    key: Any = UNSET
    queue: str | UnsetType = UNSET
    timestamp: int | UnsetType | None = UNSET
    extensions: dict[str, str] | UnsetType | None = UNSET
    operation: Literal["create", "update", "delete", "truncate"] | UnsetType | None = UNSET


class Expected(Input):
    """A record that must arrive. Only the given parts are compared; `matches` is a JMESPath predicate."""

    matches: str | UnsetType = UNSET


class Case(msgspec.Struct, forbid_unknown_fields=True):
    """A test of a pipeline's transforms and conditions."""

    name: str
    """What the case shows."""
    input: Annotated[list[Input], msgspec.Meta(min_length=1)]
    """Records in place of the source's, each with `data` and optionally `key`, `queue`, `timestamp`, `extensions` and
    `operation`."""
    expect: list[Expected] | None = None
    """All records that must arrive, in order. Only the parts given are compared, with dates and decimals as text.
    `matches` takes a JMESPath predicate."""
    error: str | None = None
    """Text that the error of a failing record must contain. At least one record must fail."""
    sink: str = ""
    """The sink where `expect` looks, if there are several. `queue` stands for the records that no sink reads."""
    mocks: dict[str, dict[str, Any] | None] = {}
    """By the type of a transform, another transform to run in its place, or null to skip it."""
    environment: dict[str, str] = {}
    """Environment variables for the references in transforms."""

    def replacements(self) -> dict[str, Step | None]:
        """The mocks as steps."""
        return {
            name: Step(mock["type"], {key: value for key, value in mock.items() if key != "type"}) if mock else None
            for name, mock in self.mocks.items()
        }


def parse_cases(pipeline: Pipeline) -> tuple[list[Case], list[Fault]]:
    """The readable cases of a pipeline, each with its sink filled in, and the faults."""
    cases, faults = [], []
    for index, given in enumerate(pipeline.tests):
        found = list(_unknown_keys(given))
        if not found:
            try:
                case = typed(given, Case)
                found += _check(case, pipeline)
                cases.append(msgspec.structs.replace(case, sink=case.sink or next(iter(pipeline.sinks), QUEUE)))
            except ValueError as cause:
                found.append(Fault((), str(cause)))
        faults += [Fault(("tests", index, *each.path), each.message) for each in found]
    return cases, faults


def _unknown_keys(given: dict[str, Any]) -> Iterator[Fault]:
    for key, value in given.items():
        if key not in Case.__struct_fields__:
            yield Fault((key,), unknown("key", key, Case.__struct_fields__))
        elif key in ("input", "expect") and isinstance(value, list):
            parts = (Input if key == "input" else Expected).__struct_fields__
            for index, record in enumerate(value):
                if not isinstance(record, dict) or record.keys() - parts:
                    yield Fault((key, index), f"a record has only {', '.join(parts)}. Put its content under `data`")


def _check(case: Case, pipeline: Pipeline) -> Iterator[Fault]:
    if case.expect is None and case.error is None:
        yield Fault((), "it checks nothing. Add `expect` or `error`")
    if case.sink not in ("", QUEUE, *pipeline.sinks):
        yield Fault(("sink",), unknown("sink", case.sink, [*pipeline.sinks, QUEUE]))
    elif not case.sink and case.expect is not None and len(pipeline.sinks) > 1:
        yield Fault(("sink",), f"missing. Choose from {', '.join(pipeline.sinks)}")
    used = {step.type: None for _, kind, step in pipeline.steps() if kind == "transform"}
    for name, mock in case.mocks.items():
        if name not in used:
            yield Fault(("mocks", name), unknown("transform of this pipeline", name, used))
        if mock and not isinstance(mock.get("type"), str):
            yield Fault(("mocks", name), "`type` is missing")
