"""`oms connect lint`, `test` and `dry-run`: the commands that check a pipeline and write nothing."""

from __future__ import annotations

import asyncio
import json
from itertools import chain, islice
from time import monotonic

import click

from openmessaging.cli.browse import browse
from openmessaging.cli.connect.common import Command, file_argument, files_argument, note, system_options, systems
from openmessaging.cli.failure import FAILED, NOTHING
from openmessaging.cli.options import NO_STORE, connected, json_option
from openmessaging.cli.output import counted, escape_controls, print_json
from openmessaging.connectors.lint import checked, lint
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.pipeline.flow import QUEUE
from openmessaging.connectors.secrets import redact, redact_values
from openmessaging.connectors.testing import preview
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.message import Message


@click.command("lint", cls=Command)
@files_argument
@json_option
def lint_files(files: tuple[str, ...], as_json: bool) -> int:
    """Check pipeline files, and list each error with its line. The exit code is 1 if there is an error.

    The command connects to nothing, so references such as ${DB_PASSWORD} need no values. A secret in plain text is an
    error.
    """
    faults = [fault for file in files for fault in lint(file, stored=True)]
    if as_json:
        print_json(faults)
    else:
        for fault in faults:
            print(escape_controls(str(fault)))
        print(f"{counted(len(files), 'file')} checked: {counted(len(faults), 'fault')}")
    return FAILED if faults else 0


@click.command("test", cls=Command)
@files_argument
@json_option
def test(files: tuple[str, ...], as_json: bool) -> int:
    """Run the cases under `tests` in pipeline files, without a broker, source or sink.

    The exit code is 1 if a case fails, and 3 if there are none.
    """
    from openmessaging.connectors.testing import pipeline_tests

    began = monotonic()
    results = [(each, each.differences()) for file in files for each in pipeline_tests(file)]
    failed = [(each, differences) for each, differences in results if differences]
    if as_json:
        print_json([{"name": str(each), "place": each.place, "differences": found} for each, found in results])
    elif results:
        for each, differences in failed:
            print("\n  ".join(map(escape_controls, [f"{each.place}: {each}", *differences])))
        print(f"{len(results) - len(failed)} passed, {len(failed)} failed in {monotonic() - began:.2f} s")
    else:
        note("There are no cases under `tests`. `oms connect create` writes an example.")
    return FAILED if failed else 0 if results else NOTHING


@click.command("dry-run", cls=Command)
@file_argument
@click.option("--max", "count", type=click.IntRange(1), default=10, show_default=True, help="Records to read.")
@click.option(
    "--timeout",
    type=click.FloatRange(0, min_open=True),
    default=30,
    show_default=True,
    help="Seconds to wait for the source, for the store, and for each sink.",
)
@system_options
def dry_run(file: str, count: int, timeout: float, url: str | None, state: str | None, as_json: bool) -> int:
    """Connect to the source and the sinks, and show the first records as they would arrive. Nothing is written.

    The source is read from the beginning, ignoring stored offsets. Give the --url and --state of earlier runs, so that
    a hidden column that was renamed since then is noticed. A pipeline without a source reads its queue at --url. The
    exit code is 1 if the pipeline would not start or a record or sink fails, and 3 if no record comes.
    """
    pipeline = checked(file, resolve=True)
    if pipeline.source:
        records = asyncio.run(preview.read_source(pipeline, count, timeout))
    else:
        records = asyncio.run(preview.read_messages(pipeline, _oldest(pipeline, count, url)))

    history = asyncio.run(_history(pipeline, state or url, timeout))
    errors = preview.check_hiding(pipeline, history)
    if errors:
        records = []  # they would show the values that are meant to be hidden

    transformed = preview.transform(pipeline, records, history)
    outcomes = [preview.Outcome(redact_values(each.arrived), each.error) for each in transformed]
    if not as_json:
        for number, outcome in enumerate(outcomes, 1):
            for line in _lines(outcome, pipeline):
                print(f"{number:>{len(str(len(outcomes)))}}  {escape_controls(line)}")
    errors += preview.check_following(pipeline, history)
    errors += asyncio.run(preview.try_sinks(pipeline, timeout))
    if as_json:
        print_json({"records": outcomes, "errors": errors})
    else:
        for error in errors:
            note(f"error: {error}")
        note(f"{counted(len(outcomes), 'record')} read, nothing written")
    return FAILED if errors or any(each.error is not None for each in outcomes) else 0 if outcomes else NOTHING


COMMANDS = (lint_files, test, dry_run)


async def _history(pipeline: Pipeline, url: str | None, timeout: float) -> preview.History:
    """Return what earlier runs have stored. A dry run also works where there is no store, or none within reach."""
    has_transforms = pipeline.transforms or any(sink.transforms or sink.when for sink in pipeline.sinks.values())
    if not has_transforms:
        return preview.History()

    try:
        async with asyncio.timeout(timeout), systems(url, None) as (mq, _):
            return await preview.read_history(pipeline, mq)
    except OMSRuntimeException as cause:
        if cause.code == Code.CANNOT_BUILD_AN_ACCESS_POINT and cause.reason.startswith(NO_STORE):
            return preview.History()
        reason = redact(cause.reason)
    except TimeoutError:
        reason = f"no answer within {timeout:g} s"

    note(f"warning: cannot read the state of earlier runs, so a renamed hidden column would be shown: {reason}")
    return preview.History()


def _oldest(pipeline: Pipeline, count: int, url: str | None) -> list[tuple[str, Message]]:
    with connected(url) as mq:
        found = [
            (queue, message)
            for queue in pipeline.queues
            for message in islice(chain.from_iterable(browse(mq, queue, 1.0)), count)
        ]
    return list(found[:count])


def _lines(outcome: preview.Outcome, pipeline: Pipeline) -> list[str]:
    if outcome.error is not None:
        return [f"fails: {outcome.error}"]
    lines = []
    for sink, records in outcome.arrived.items():
        label = f"{sink}: " if len(pipeline.sinks) > 1 else ""
        if pipeline.sinks and sink == QUEUE and sink not in pipeline.sinks:
            label = "read by no sink: "
        for record in records:
            parts = [
                ("" if part == "data" else f"{part}=") + json.dumps(value, ensure_ascii=False)
                for part, value in record.items()
                if part == "data" or (value is not None and (part, value) != ("queue", pipeline.queue))
            ]
            lines.append(label + "  ".join(parts))
    return lines or ["filtered out"]
