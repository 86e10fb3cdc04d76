"""A dry run: connects, and takes the first records through the transforms. Nothing is written or acknowledged."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from typing import Any

import msgspec

from openmessaging.connectors import plugins
from openmessaging.connectors.converters import SchemaNeeded
from openmessaging.connectors.following.checks import check_start
from openmessaging.connectors.hiding.renames import Definition
from openmessaging.connectors.hiding.start import check_tables
from openmessaging.connectors.interface import BadRecord, Checkpoint, ConnectException, Context
from openmessaging.connectors.pipeline import SINK, Pipeline
from openmessaging.connectors.pipeline.flow import Flow, as_json
from openmessaging.connectors.secrets import redact
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.connectors.worker import Sink, Source
from openmessaging.connectors.worker.definitions import definitions_of
from openmessaging.connectors.worker.store import standalone_store
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Message
from openmessaging.records.record import Record
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


class Outcome(msgspec.Struct):
    """What becomes of one record: what arrives at each sink, or why it fails. With neither, it is filtered out."""

    arrived: dict[str, list[dict[str, Any]]] = {}
    error: str | None = None


class History(msgspec.Struct):
    """The state from earlier runs of a pipeline that its checks depend on."""

    has_run: bool = False
    definitions: dict[str | None, dict[str, Definition]] = {}
    """The last definition of each table, by sink, and under None for the source."""


async def read_history(pipeline: Pipeline, mq: AccessPoint) -> History:
    """Return the history of a pipeline, from the system that has its state."""
    async with standalone_store(mq, None, create=False) as store:
        await store.offsets.refresh()
        definitions = {name: each.read() for name, each in definitions_of(store, pipeline).items()}
        return History(bool(store.source_offsets(pipeline.name)), definitions)


async def read_source(pipeline: Pipeline, count: int, timeout: float) -> list[Record | BadRecord]:
    """The first records of the source, as many as come within the timeout. Raises ConnectException."""
    assert pipeline.source is not None
    function = plugins.bind("source", pipeline.source, pipeline.directory)
    records: list[Record | BadRecord] = []
    async with Source(function, _context(pipeline)) as source:
        source.limit = count
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                with _naming_failures("source"):
                    async for items in source:
                        records += (item for item in items if not isinstance(item, Checkpoint))
                        if len(records) >= count:
                            break
    return records[:count]


async def read_messages(pipeline: Pipeline, messages: Iterable[tuple[str, Message]]) -> list[Record | BadRecord]:
    """The records in messages, each given with its queue, for a pipeline without a source."""
    converter = plugins.bind("converter", pipeline.converter, pipeline.directory)

    async def decode(queue: str, message: Message) -> Any:
        try:
            while True:
                try:
                    return converter.decode(message.body, message.message_key, message.properties, queue)
                except SchemaNeeded as needed:
                    await needed.fetch()
        except ValueError as cause:
            return BadRecord(message.body, cause)

    try:
        with _naming_failures("converter"):
            return [await decode(queue, message) for queue, message in messages]
    finally:
        await converter.close()


def transform(
    pipeline: Pipeline, records: Iterable[Record | BadRecord], history: History | None = None
) -> Iterator[Outcome]:
    """The outcome of each record."""
    with Flow(pipeline) as flow:
        flow.recall(history.definitions if history else {})
        for record in records:
            if isinstance(record, BadRecord):
                yield Outcome(error=redact(flow.describe(record.error)))
                continue

            original = deepcopy(record)  # a user's function may change the record before it fails
            try:
                yield Outcome({sink: list(map(as_json, each)) for sink, each in flow.process(record).items()})
            except (ValueError, ConnectException) as cause:
                yield Outcome(error=redact(flow.describe(cause, original)))


def check_hiding(pipeline: Pipeline, history: History | None = None) -> list[str]:
    """Return the reasons why the transforms that hide columns would keep a pipeline from starting.

    The definitions of new tables are added to `history`, because a run stores them before its first record.
    """
    known = history.definitions if history else {}
    with _naming_failures("source"):
        verdicts = check_tables(pipeline, known)

    for name, verdict in verdicts.items():
        known[name] = {each.table: each for each in verdict.definitions} | known.get(name, {})
        for text in verdict.warnings:
            log.warning("%s", text)

    return [text for verdict in verdicts.values() for text in verdict.faults]


def check_following(pipeline: Pipeline, history: History) -> list[str]:
    """Return the reasons why a pipeline would not start because its sinks could not follow the source's changes."""
    with _naming_failures("source"):
        try:
            check_start(pipeline, has_run=history.has_run)
        except InvalidPipeline as refusal:
            return [redact(str(fault)) for fault in refusal.faults]
    return []


async def try_sinks(pipeline: Pipeline, timeout: float) -> list[str]:
    """Start and stop each sink and fallback; the errors of those that fail."""
    errors = []
    for path, kind, step in pipeline.steps():
        if kind != "sink":
            continue
        place = ".".join(map(str, path))
        context = _context(pipeline, SINK if path[0] == SINK else str(path[1]))
        try:
            async with asyncio.timeout(timeout):
                with _naming_failures(place):
                    async with Sink(plugins.bind(kind, step, pipeline.directory), context):
                        pass
        except TimeoutError:
            errors.append(f"{place}: it did not start within {timeout:g} s")
        except ConnectException as cause:
            errors.append(str(cause))
    return errors


def _context(pipeline: Pipeline, sink: str = "") -> Context:
    return Context(pipeline=pipeline.name, sink=sink, directory=pipeline.directory, dry_run=True)


@contextmanager
def _naming_failures(place: str) -> Iterator[None]:
    """Turn any exception into a ConnectException that names the connector."""
    try:
        yield
    except (ConnectException, OMSRuntimeException) as cause:
        raise ConnectException(redact(f"{place}: {cause}")) from cause
    except Exception as cause:
        raise ConnectException(f"{place}: {plugins.explain(cause)}") from cause
