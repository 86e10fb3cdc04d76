"""Copying tables again: the offsets that ask a database source for it, and when that would lose rows."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.captured import UNLOGGED
from openmessaging.connectors.pipeline import Pipeline, Step
from openmessaging.connectors.pipeline.copies import CDC, TABLE_SINKS
from openmessaging.connectors.pipeline.flow import QUEUE, Flow
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

SNAPSHOT = "snapshot:"
"""The start of the partition that holds the state of a captured table's snapshot. The table's name follows."""
running_pipeline: ContextVar[str] = ContextVar("running_pipeline", default="NAME")
"""The name of the current task's pipeline, for the commands that its errors and warnings advise."""
RECOPY = "recopy"
"""The member of an offset that asks a source for a truncate, and then for all rows."""
_BY_HAND = "Empty the target tables and run `oms connect offsets {} --reset`"


def command(verb: str, *arguments: str) -> str:
    """Return an `oms connect` command for the current task's pipeline, in backticks."""
    return f"`oms connect {verb} {shlex.join([running_pipeline.get(), *arguments])}`"


def plan(
    pipeline: Pipeline, offsets: Mapping[str, Any], tables: Sequence[str] | None, *, ordered: bool, outline: bool
) -> tuple[list[str], dict[str, Any]]:
    """The full names of some tables, and the changes to a source's offsets after which it copies them again.

    Args:
        pipeline: The pipeline of the source.
        offsets: The source's current offsets.
        tables: The tables to copy. None stands for all, and also gives up the position in the log.
        ordered: Whether the sinks get all records in one order, which takes a single partition.
        outline: Whether the pipeline was stored without its settings.
    """
    source = pipeline.source
    if source is None or source.type not in (*CDC, "sql"):
        step = f"To read any other input again, use `oms connect offsets {pipeline.name} --reset`"
        raise bad_argument(f"{pipeline.name} has no sql, postgres_cdc or mysql_cdc source", next_step=step)

    prefix = SNAPSHOT if source.type in CDC else ""
    known = _known_tables(source, offsets, prefix, outline=outline)
    if not known:
        step = "Pass the --url on which the pipeline ran. A first run copies every table anyway"
        raise error(Code.DESTINATION_ALREADY_EXISTS, f"{pipeline.name} has not copied a table yet", next_step=step)
    chosen = known if tables is None else list(dict.fromkeys(_find(name, known) for name in tables))

    if source.type == "sql":
        _check_polled(pipeline, ordered)
    elif outline:
        _check_without_settings(pipeline, known, chosen, ordered)
    else:
        in_use = [name for name in known if offsets[prefix + name] or name in chosen]
        _check_targets(pipeline, in_use, chosen, ordered)

    changes: dict[str, Any] = {}
    if tables is None:
        changes = dict.fromkeys(offsets)  # None removes an offset
    return chosen, changes | {prefix + name: {RECOPY: True} for name in chosen}


def _known_tables(source: Step, offsets: Mapping[str, Any], prefix: str, *, outline: bool) -> list[str]:
    """The tables that a source can copy again. The partitions of their offsets start with `prefix`."""
    if source.type == "sql" and not outline:
        table = str(source.settings.get("table") or "query")
        if "${" not in table:  # a reference may resolve only where the workers run
            return [table]
    return [name.removeprefix(prefix) for name in offsets if name.startswith(prefix) and not name.startswith(UNLOGGED)]


def _check_without_settings(pipeline: Pipeline, known: Sequence[str], chosen: Sequence[str], ordered: bool) -> None:
    """Refuse a truncate that would lose rows if tables share a target, which only the settings could tell."""
    copies_all_in_order = ordered and len(chosen) == len(known)
    if len(known) > 1 and not copies_all_in_order:
        step = "Pass the pipeline's file instead of its name. The file shows whether tables share a target"
        reason = f"{pipeline.name} was started by `oms connect run`, which stores no settings"
        raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step=step)


def _find(name: str, known: Sequence[str]) -> str:
    found = [name] if name in known else [each for each in known if each.partition(".")[2] == name]
    if len(found) != 1:
        reason = f"several tables are named {name!r}" if found else f"the pipeline has not copied a table {name!r}"
        raise error(Code.DESTINATION_NOT_FOUND, reason, next_step=f"Name one of {', '.join(sorted(found or known))}")
    return found[0]


def _check_polled(pipeline: Pipeline, ordered: bool) -> None:
    for name, sink in pipeline.sinks.items():
        if sink.type not in TABLE_SINKS:
            step = f"To write the rows once more, use `oms connect offsets {pipeline.name} --reset`"
            raise bad_argument(f"the sink {name} is of the type {sink.type}, and has no table to empty", next_step=step)
    if not ordered:
        reason = "the rows of an sql source spread over the queue's partitions, and could overtake a truncate"
        raise bad_argument(reason, next_step=_BY_HAND.format(pipeline.name))


def _check_targets(pipeline: Pipeline, known: Sequence[str], chosen: Collection[str], ordered: bool) -> None:
    """Refuse a truncate that would delete the rows of another table for good."""
    origins: dict[str, set[str]] = defaultdict(set)
    with Flow(replace(pipeline, converter=Step("none"))) as flow:
        for label in known:
            schema, _, table = label.partition(".")
            arrived = flow.process(Record({}, extensions={"schema": schema, "table": table}, operation="truncate"))
            if not arrived and label in chosen:
                log.warning("A condition drops the truncate of %s, so rows that were deleted stay in its copy", label)
            for name, records in arrived.items():
                if name != QUEUE and pipeline.sinks[name].type in TABLE_SINKS:
                    for record in records:
                        origins[f"{_target(pipeline.sinks[name], record)} of the sink {name}"].add(label)
    for target, labels in origins.items():
        if len(labels) > 1 and not labels.isdisjoint(chosen):
            reason = f"{' and '.join(sorted(labels))} share the table {target}"
            if not ordered:
                raise bad_argument(
                    f"{reason}, and their records are not ordered", next_step=_BY_HAND.format(pipeline.name)
                )
            if not labels.issubset(chosen):
                raise bad_argument(f"{reason}, which would be emptied", next_step="Name all of them")


def _target(sink: Step, record: Record) -> str:
    # Not from the sink itself, whose references may resolve only where the workers run.
    name = str(sink.settings.get("table") or "{table}")
    for field, value in {"table": record.queue, **(record.extensions or {}), "queue": record.queue}.items():
        name = name.replace(f"{{{field}}}", str(value))
    return name
