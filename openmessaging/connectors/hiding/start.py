"""Checks a pipeline's hidden columns against all tables of its database, before the pipeline reads a row."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from openmessaging.connectors import plugins
from openmessaging.connectors.captured import table_of
from openmessaging.connectors.hiding.leaks import find_leaks
from openmessaging.connectors.hiding.names import folded, is_typo, table_names
from openmessaging.connectors.hiding.renames import Definition
from openmessaging.connectors.hiding.trace import Trace
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.pipeline import Pipeline, Sink
from openmessaging.connectors.pipeline.copies import Ends, ends_of
from openmessaging.connectors.step import Step
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.records.record import Record

_NEXT_STEP = (
    "Correct the name, or remove it if its column was dropped. If a migration is about to bring the column, start the "
    "pipeline after that"
)


class Verdict(NamedTuple):
    """The result of checking the transforms of the source, or of one sink, against the tables."""

    faults: list[str]
    warnings: list[str]
    definitions: list[Definition]
    """The present definitions of the tables, with the columns that reach those transforms."""


class _Table(NamedTuple):
    row: Record
    generated: Collection[str]
    """The generated columns, which the database's log may leave out."""


def check_tables(
    pipeline: Pipeline, known: Mapping[str | None, Mapping[str, Definition]] = {}
) -> dict[str | None, Verdict]:
    """Return a verdict for each sink that hides columns, and under None for the source. This queries the database.

    `known` has the same keys, and holds the definitions that earlier runs have stored, by table.
    """
    chains: list[tuple[str | None, Sink | None]] = [(None, None), *pipeline.sinks.items()]
    chains = [(name, sink) for name, sink in chains if hides_columns(pipeline, sink)]
    tables = _read_tables(pipeline) if chains else []
    if not tables:
        return {}

    verdicts = {}
    for name, sink in chains:
        earlier = _bind(pipeline, None) if sink else []
        steps = _bind(pipeline, sink)
        verdicts[name] = _judge(earlier, steps, ends_of(pipeline, sink), tables, known.get(name, {}).values())
    return verdicts


def hides_columns(pipeline: Pipeline, sink: Sink | None) -> bool:
    """Return whether a sink's transforms may hide columns of a database. Without a sink, it asks about the source's."""
    return ends_of(pipeline).reads_tables and any(step.may_hide for step in _bind(pipeline, sink))


def _judge(
    earlier: list[Step], steps: list[Step], ends: Ends, tables: list[_Table], known: Collection[Definition]
) -> Verdict:
    """Return the verdict for the steps of one chain. For a sink, `earlier` are the steps before the queue."""
    verdict = Verdict([], [], [])
    traces = {table_of(table.row.extensions): Trace([*earlier, *steps], table.row) for table in tables}
    matched_before = {path for definition in known for path in definition.matched}
    matched = matched_before.union(*(trace.matched for trace in traces.values()))

    for table in tables:
        name = table_of(table.row.extensions)
        leaks = find_leaks(traces[name], ends, table_names(table.row, ends), matched, is_table=True)
        certain = [leak for leak in leaks if leak.step in steps and not leak.is_guessed]
        verdict.faults.extend(dict.fromkeys(leak.explain(name or "the query") for leak in certain))

    if not verdict.faults:
        for step in steps:
            if step.hides_data:  # a wrong name in a step of the key has already been found as a leak
                _check_names(step, traces, matched_before, verdict)

    for table in tables:
        verdict.definitions.extend(_definitions(earlier, steps, table))
    return verdict


def _check_names(step: Step, traces: Mapping[str, Trace], matched: Collection[str], verdict: Verdict) -> None:
    """Add a fault or a warning to the verdict for each name in a step that no table has or has ever had."""
    visits = [(name, visit) for name, trace in traces.items() for visit in trace.visits if visit.step is step]
    paths = [*step.hidden_fields, *step.kept_fields]
    passing = {folded(name) for trace in traces.values() for name in _passing_names(trace)}
    columns = {origin[0] for trace in traces.values() for origin in trace.origins}
    hidden_anyway = {path for path in step.hidden_fields if path in columns and folded(path) not in passing}
    found = {path for path in paths for _, visit in visits if visit.may_have(path)}
    missing = [path for path in paths if path not in {*found, *matched, *hidden_anyway}]

    tables = ", ".join(dict.fromkeys(name or "the query" for name, _ in visits)) or "any table that its `when` selects"
    exposed = sorted({column for name, _ in visits for column in _exposed_names(traces[name])})
    hides_nothing = not step.kept_fields and missing == paths

    for path in missing:
        cause = f"The transform {step.name} names {path!r}, but there is no such column in {tables}"
        meant = [column for column in exposed if path in step.hidden_fields and is_typo(path, column)]
        is_for_another_table = not visits and passing.isdisjoint([folded(path), folded(path.partition(".")[0])])
        if meant:
            verdict.faults.append(f"{cause}, and {meant[0]!r} would pass. {_NEXT_STEP}")
        elif hides_nothing and not is_for_another_table:
            verdict.faults.append(f"{cause}, so it hides nothing. {_NEXT_STEP}")
        else:
            verdict.warnings.append(f"{cause}. Check its spelling, unless a migration is about to bring the column")


def _passing_names(trace: Trace) -> set[str]:
    """Return the names of the columns that pass, in the table and in the result."""
    return trace.exposed | {name for run in trace.runs for name, origins in run.data.items() if origins}


def _exposed_names(trace: Trace) -> set[str]:
    """Return the names of the columns that pass and that no step lists, in the table and in the result."""
    exposed = trace.exposed
    fields = [(name, origins) for run in trace.runs for name, origins in run.data.items()]
    return exposed | {name for name, origins in fields if any(origin[0] in exposed for origin in origins)}


def _definitions(earlier: list[Step], steps: list[Step], table: _Table) -> Iterator[Definition]:
    """Yield the definition with which a table's rows come to some steps, if that can be known."""
    name = table_of(table.row.extensions)
    logged = Record({each: None for each in table.row.data if each not in table.generated})
    logged.extensions, logged.queue = table.row.extensions, table.row.queue

    results = {tuple(run.data) for run in Trace(earlier, logged).runs}
    is_known = not any(step.unpacks_values for step in earlier)
    if is_known and len(results) == 1:
        columns = results.pop()
        logged.data = dict.fromkeys(columns)
        yield Definition.of(name, columns, Trace(steps, logged))


def _read_tables(pipeline: Pipeline) -> list[_Table]:
    """Return the source's tables. If they cannot be read, return none, and leave it to the source to report why."""
    from openmessaging.connectors.builtin.verify.origins import find_origins  # it needs SQLAlchemy

    tables = []
    try:
        with find_origins(pipeline) as origins:
            for origin in origins:
                row = origin.record(dict.fromkeys(origin.schemas))
                row.queue = pipeline.queues[0]
                if not origin.is_keyed_as_logged:
                    row.key = row.key_schema = None
                tables.append(_Table(row, origin.generated))
    except RetriableException:
        raise
    except ConnectException:
        return []
    return tables


def _bind(pipeline: Pipeline, sink: Sink | None) -> list[Step]:
    """Return a sink's steps, or without a sink the source's. A user's function is replaced by a placeholder."""
    steps = [Step.of_condition(sink.when)] if sink and sink.when else []
    for each in sink.transforms if sink else pipeline.transforms:
        transform = _unknown
        if each.type in plugins.builtins("transform"):
            with suppress(InvalidPipeline):  # a sink's reference may have a value only where the sink runs
                transform = plugins.bind("transform", each)
        steps.append(Step(each.type, transform, each.when, each.settings))
    return steps


def _unknown(record: Record) -> Record:
    """Stand in for a transform that could do anything."""
    return record
