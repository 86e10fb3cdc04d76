"""The way of a record from the source to each sink, without a queue in between. Previews and tests use it."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from typing import Any, Self

from openmessaging.connectors import chain, plugins
from openmessaging.connectors.captured import take_notes
from openmessaging.connectors.hiding.letters import redact_failure, redact_source_error
from openmessaging.connectors.hiding.renames import Definition
from openmessaging.connectors.pipeline import Pipeline, Sink, Step
from openmessaging.connectors.pipeline.copies import copy_of, ends_of, reads, wants
from openmessaging.connectors.step import Step as BoundStep
from openmessaging.connectors.step import TransformError
from openmessaging.records.record import Record
from openmessaging.records.typed_json import plain

PARTS = ("data", "key", "queue", "timestamp", "extensions", "operation")
"""The parts of a record that reach a sink."""
QUEUE = "queue"
"""Where the records of a pipeline without sinks arrive."""
_OFFLINE = ("json", "string", "bytes")
"""The converters that are applied. Any other might register a schema."""


class Flow:
    """The transforms, converter and conditions of a pipeline, as a context manager.

    Args:
        pipeline: its source and sinks are not touched.
        mocks: by type, what to run in place of a transform; None skips it.
    """

    def __init__(self, pipeline: Pipeline, mocks: Mapping[str, Step | None] | None = None) -> None:
        self._pipeline = pipeline
        self._mocks = mocks or {}
        self._chains = ExitStack()
        # As in a worker, the pipeline's transforms run in each sink if there is no source.
        before, after = (pipeline.transforms, ()) if pipeline.source else ((), pipeline.transforms)
        self._shared = self._chain(before)
        self._sinks = {name: self._chain(after, sink) for name, sink in pipeline.sinks.items()}
        converts = pipeline.source and pipeline.converter.type in _OFFLINE
        self._converter = plugins.bind("converter", pipeline.converter) if converts else None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._chains.close()

    def recall(self, definitions: Mapping[str | None, Mapping[str, Definition]]) -> None:
        """Take over the tables' definitions from earlier runs, by sink, and under None for the source."""
        for name, each in [(None, self._shared), *self._sinks.items()]:
            if each.guard:
                each.guard.definitions.update(definitions.get(name, {}))

    def describe(self, error: Exception, record: Record | None = None) -> str:
        """Return the text of an error without hidden values. It is the source's error unless `record` is given."""
        if record is None:
            return redact_source_error(self._shared.steps, str(error))

        for steps in (self._shared.steps, *(each.steps for each in self._sinks.values())):
            if isinstance(error, TransformError):
                error = redact_failure(steps, record, error)
        return str(error)

    def process(self, record: Record) -> dict[str, list[Record]]:
        """What arrives of a record, by sink. A record for a queue that no sink reads is listed under `queue`."""
        pipeline = self._pipeline
        record.queue = record.queue or pipeline.queue
        arrived: dict[str, list[Record]] = {}
        for made in self._shared(record):
            queue = made.queue or pipeline.queue
            stored = self._converter.decode(*self._converter.encode(made, queue), queue) if self._converter else made
            if pipeline.source and not (self._sinks and reads(pipeline, queue)):
                arrived.setdefault(QUEUE, []).append(stored)
                continue
            for name, transforms in self._sinks.items():
                if wants(pipeline, pipeline.sinks[name], stored):
                    arrived.setdefault(name, []).extend(transforms(copy.deepcopy(stored)))
        for each in (each for records in arrived.values() for each in records):
            take_notes(each)
        return {name: records for name, records in arrived.items() if records}

    def _chain(self, shared: Iterable[Step], sink: Sink | None = None) -> chain.Chain:
        steps = self._bind(shared)
        if sink is not None:
            steps += [BoundStep.of_condition(sink.when)] if sink.when else []
            steps += self._bind(sink.transforms)

        made = chain.Chain(steps, copy_of(self._pipeline, sink), ends_of(self._pipeline, sink))
        self._chains.callback(made.close)
        return made

    def _bind(self, steps: Iterable[Step]) -> list[BoundStep]:
        return [
            BoundStep(step.type, plugins.bind("transform", used, self._pipeline.directory), step.when, used.settings)
            for step in steps
            if (used := self._mocks.get(step.type, step))
        ]


def as_json(record: Record) -> dict[str, Any]:
    """The parts of a record as JSON values. Dates and decimals become text, and so does data that is UTF-8 bytes."""
    parts = {part: plain(getattr(record, part)) for part in PARTS}
    if isinstance(record.data, bytes):
        with suppress(UnicodeDecodeError):
            parts["data"] = record.data.decode()
    return parts
