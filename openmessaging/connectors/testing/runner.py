"""Runs the cases under `tests` in a pipeline file. Their input replaces the source, and no sink is started."""

from __future__ import annotations

import copy
import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import msgspec

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Pipeline, parse
from openmessaging.connectors.pipeline.cases import Case, parse_cases
from openmessaging.connectors.pipeline.document import Document
from openmessaging.connectors.pipeline.flow import Flow, as_json
from openmessaging.connectors.secrets import redact
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.records.record import Record
from openmessaging.system.logs import escape_for_terminal


@dataclass(frozen=True, repr=False)
class PipelineTest:
    """One test case of a pipeline file. Its `repr` is the name of the case."""

    pipeline: Pipeline
    """The pipeline that is tested."""
    case: Case
    """The case, with its input and its expectations."""
    place: str
    """The file and the line of the case."""

    def __repr__(self) -> str:
        return self.case.name

    def run(self) -> None:
        """Run the case.

        Raises:
            AssertionError: The records do not arrive as expected. The message lists every difference.
        """
        __tracebackhide__ = True
        if differences := self.differences():
            report = "\n  ".join([f"{self.place}: {self}", *differences])
            raise AssertionError(escape_for_terminal(report))

    def differences(self) -> list[str]:
        """Run the case, and return a line for each difference from its expectations. The list is empty if it passes."""
        case = self.case
        records: list[Record] = []
        errors = {}
        try:
            with patch.dict(os.environ, case.environment), Flow(self.pipeline, case.replacements()) as flow:
                for index, given in enumerate(case.input):
                    fields: dict[str, Any] = {"data": None, **copy.deepcopy(msgspec.to_builtins(given))}
                    record = Record(**fields)
                    try:
                        records += flow.process(record).get(case.sink, [])
                    except ValueError as cause:
                        errors[index] = str(cause)
            found = list(_compare(case, records, errors))
        except (ConnectException, OSError, ValueError) as cause:
            found = str(cause).split("\n")
        return [redact(each) for each in found]


def pipeline_tests(file: str | os.PathLike[str]) -> list[PipelineTest]:
    """Return the test cases of a pipeline file, to run them with pytest.

    ```python
    @pytest.mark.parametrize("case", pipeline_tests("orders.yaml"), ids=str)
    def test_pipeline(case):
        case.run()
    ```

    Args:
        file: The path of the pipeline file.

    Raises:
        InvalidPipeline: The file or one of its cases is invalid.
    """
    document = Document(file)
    pipeline, faults = parse(document)
    cases, more = parse_cases(pipeline)
    if faults or more:
        raise InvalidPipeline(document.locate(faults + more))
    return [PipelineTest(pipeline, case, f"{file}:{document.line(('tests', at))}") for at, case in enumerate(cases)]


def _compare(case: Case, records: list[Record], errors: dict[int, str]) -> Iterator[str]:
    from openmessaging.connectors.expressions import predicate  # needs the extra, which `oms connect --help` does not

    for index, error in errors.items():
        if case.error is None or case.error not in error:
            yield f"input[{index}] failed: {error}"
    if case.error is not None and not errors:
        yield f"expected an error with {case.error!r}, but no record failed"
    if case.expect is not None and len(records) != len(case.expect):
        data = [as_json(record)["data"] for record in records]
        yield f"expect: {len(case.expect)} expected, but {len(records)} arrived: {_show(data)}"
        return
    for index, (expected, record) in enumerate(zip(case.expect or (), records, strict=False)):
        got = as_json(record)
        for part, value in msgspec.to_builtins(expected).items():
            if part != "matches":
                yield from _differences(f"expect[{index}].{part}", value, got[part])
            elif not predicate(value)(record):
                yield f"expect[{index}]: {value} is false for {_show(got['data'])}"


def _differences(path: str, expected: Any, got: Any) -> Iterator[str]:
    if isinstance(expected, dict) and isinstance(got, dict):
        for key in expected | got:
            yield from _differences(f"{path}.{key}", expected.get(key, ...), got.get(key, ...))
    elif isinstance(expected, list) and isinstance(got, list | tuple) and len(expected) == len(got):
        for index, pair in enumerate(zip(expected, got, strict=True)):
            yield from _differences(f"{path}[{index}]", *pair)
    elif expected != got or isinstance(expected, bool) != isinstance(got, bool):
        yield f"{path}: expected {_show(expected)}, got {_show(got)}"


def _show(value: Any) -> str:
    return "no such field" if value is ... else json.dumps(value, ensure_ascii=False)
