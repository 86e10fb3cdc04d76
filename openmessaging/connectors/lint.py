"""Finds every fault of a pipeline that can be found without connecting to anything.

It imports the modules that the pipeline names, so a pipeline must be trusted like code.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from openmessaging.connectors import plugins, secrets
from openmessaging.connectors.following.checks import definition_faults
from openmessaging.connectors.pipeline import Kind, Pipeline, Step, parse
from openmessaging.connectors.pipeline.cases import parse_cases
from openmessaging.connectors.pipeline.document import Document
from openmessaging.connectors.validation import Fault, InvalidPipeline

Definition = Pipeline | Mapping[str, Any] | str | os.PathLike[str]
"""A pipeline, the content of a pipeline file, or the file's path."""


def lint(definition: Definition, *, resolve: bool = False, stored: bool = False) -> list[Fault]:
    """Check a pipeline without connecting to anything.

    This imports the modules that the pipeline names, so only check pipelines that you trust.

    ```python
    for fault in lint("orders.yaml"):
        print(fault)
    ```

    Args:
        definition: A `Pipeline`, a dict with the content of a pipeline file, or the path of such a file.
        resolve: Whether references such as `${NAME}` must have values in this process. Set it if the pipeline will run
            here. Default: False.
        stored: Whether a secret in plain text is a fault. Set it if the pipeline will be stored for workers. Default:
            False.

    Returns:
        All faults, or an empty list. The faults of a file have their line numbers.
    """
    try:
        pipeline = checked(definition, resolve=resolve, stored=stored)
    except InvalidPipeline as invalid:
        return invalid.faults

    faults = definition_faults(pipeline)
    return Document(definition).locate(faults) if faults and isinstance(definition, str | os.PathLike) else faults


def checked(definition: Definition, *, resolve: bool = False, stored: bool = False) -> Pipeline:
    """Return the pipeline, or raise InvalidPipeline with the faults that `lint` finds.

    Whether its tables can follow the source is left to its start, which knows if it has run before.
    """
    given = Document(definition) if isinstance(definition, str | os.PathLike) else definition
    pipeline, faults = parse(given.to_dict() if isinstance(given, Pipeline) else given)
    for path, kind, step in pipeline.steps():
        found = _check_step(kind, step, pipeline.directory, resolve)
        faults += [Fault((*path, *each.path), each.message) for each in found]
    faults += parse_cases(pipeline)[1]
    if stored:
        faults += literal_secrets(pipeline)
    if faults:
        raise InvalidPipeline(given.locate(faults) if isinstance(given, Document) else faults)
    return pipeline


def literal_secrets(pipeline: Pipeline) -> list[Fault]:
    """A fault for each secret that is written out in a pipeline."""
    message = "a secret is written out, and would be stored. Write ${VARIABLE}, ${file:PATH} or ${keyring:SERVICE/USER}"
    return [
        Fault((*path, *place), message)
        for path, setting, secret in _settings(pipeline)
        for place in secrets.literals(setting, secret=secret)
    ]


def _settings(pipeline: Pipeline) -> Iterator[tuple[secrets.Keys, dict[str, Any], bool]]:
    """Each setting as a dict of one entry, with the place of its step and whether it is declared a secret."""
    for path, kind, step in pipeline.steps():
        declared: Mapping[str, plugins.Setting] = {}
        with suppress(InvalidPipeline):  # not installed here, so the names of its settings have to do
            declared = plugins.find(kind, step.type, pipeline.directory).settings if step.settings else {}
        for name, value in step.settings.items():
            yield path, {name: value}, name in declared and declared[name].secret


def _check_step(kind: Kind, step: Step, directory: str | None, resolve: bool) -> Iterator[Fault]:
    if step.when is not None:
        try:
            plugins.load("openmessaging.connectors.expressions:predicate")(step.when)
        except ValueError as cause:
            yield Fault(("when",), str(cause))
    if not step.type:
        return
    try:
        plugin = plugins.find(kind, step.type, directory)
        if resolve or not secrets.has_reference(step.settings):
            plugin.bind(step.settings)
        else:
            yield from plugin.check(step.settings, resolve=False)[1]
    except InvalidPipeline as invalid:
        yield from invalid.faults
