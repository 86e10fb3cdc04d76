"""The commands of `oms connect` that manage stored pipelines and their offsets."""

from __future__ import annotations

import asyncio
import difflib
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, BinaryIO

import click
import msgspec

from openmessaging.cli.connect.common import Command, files_argument, note, skipped, system_options, systems
from openmessaging.cli.failure import FAILED, NOTHING
from openmessaging.cli.options import confirm, yes_option
from openmessaging.cli.output import (
    as_size,
    counted,
    escape_controls,
    print_fields,
    print_json,
    print_result,
    print_table,
)
from openmessaging.connectors.lint import checked
from openmessaging.connectors.pipeline import NAME, Pipeline
from openmessaging.connectors.pipeline.copies import CDC
from openmessaging.connectors.pipeline.document import to_yaml
from openmessaging.connectors.validation import Fault, InvalidPipeline
from openmessaging.connectors.worker import Connect, Offsets, PipelineStatus, State, backlog
from openmessaging.connectors.worker.errors import describe
from openmessaging.model.errors import OMSDestinationException
from openmessaging.system.text import decoded

pipeline_argument = click.argument("pipeline", metavar="NAME|FILE")


@asynccontextmanager
async def _control(url: str | None, state: str | None, *, create: bool = False) -> AsyncIterator[Connect]:
    async with systems(url, state, create=create) as (mq, kept):
        yield Connect(mq, state=kept)


def pipeline_or_name(text: str) -> str | Pipeline:
    """Load the pipeline if the argument is a file's path; otherwise it is a pipeline's name."""
    is_file = not re.fullmatch(NAME, text) and ("." in text or os.path.exists(text))
    return Pipeline.load(text) if is_file else text


def _name(text: str) -> str:
    given = pipeline_or_name(text)
    return given if isinstance(given, str) else given.name


async def _warn_without_workers(control: Connect) -> None:
    if not await control.workers():
        note("No worker is running, so nothing moves yet. Start one with `oms connect worker` and the same --url.")


def _print_result(as_json: bool, text: str, **fields: Any) -> None:
    print_result(fields, text, as_json)


@click.command("apply", cls=Command)
@files_argument
@click.option("--dry-run", is_flag=True, help="Show the changes without storing them.")
@system_options
async def apply(files: tuple[str, ...], dry_run: bool, url: str | None, state: str | None, as_json: bool) -> None:
    """Store pipelines for the workers, and show what changes.

    A changed pipeline restarts from its offsets. References such as ${DB_PASSWORD} are stored as they are, and a secret
    in plain text is refused. If any file has an error, nothing is stored.
    """
    pipelines = _storable(files)
    results = []
    async with _control(url, state, create=True) as control:
        for pipeline in pipelines:
            try:
                before = await control.get(pipeline.name)
            except OMSDestinationException:
                before = None
            lines = (to_yaml(each.to_dict()).splitlines() if each else [] for each in (before, pipeline))
            diff = list(difflib.unified_diff(next(lines), next(lines), lineterm=""))[3:]
            change = "created" if before is None else "changed" if diff else "unchanged"
            if not dry_run:
                await control.apply(pipeline)
            results.append({"name": pipeline.name, "change": change, "diff": diff})
            if not as_json:
                for line in diff:
                    click.secho(
                        line, fg=None if os.environ.get("NO_COLOR") else {"+": "green", "-": "red"}.get(line[0])
                    )
                click.echo(f"{pipeline.name}: {'would be ' if dry_run else ''}{change}")
        if as_json:
            print_json({"pipelines": results, "workers": len(await control.workers())})
        elif not dry_run:
            await _warn_without_workers(control)


def _storable(files: tuple[str, ...]) -> list[Pipeline]:
    pipelines: dict[str, Pipeline] = {}
    faults = []
    for file in dict.fromkeys(files):
        try:
            pipeline = checked(file, stored=True)
        except InvalidPipeline as invalid:
            faults += invalid.faults
            continue
        if pipeline.name in pipelines:
            faults.append(Fault(("name",), f"another of the files is also named {pipeline.name}. Rename one", file))
        pipelines[pipeline.name] = msgspec.structs.replace(pipeline, tests=())
    if faults:
        raise InvalidPipeline(faults)
    return list(pipelines.values())


@click.command("list", cls=Command)
@system_options
async def list_pipelines(url: str | None, state: str | None, as_json: bool) -> None:
    """List the applied pipelines."""
    async with _control(url, state) as control:
        found = await control.pipelines()
        if as_json:
            print_json(found)
            return
        rows = []
        for each in found:
            lag = max((count for count in each.lag.values() if count is not None), default=None)
            rows.append((each.name, each.state, len(each.tasks), lag, sum(task.dead_letters for task in each.tasks)))
        print_table(("pipeline", "state", "tasks", "lag", "dead letters"), rows)
        if any(each.state == State.UNASSIGNED for each in found):
            await _warn_without_workers(control)


@click.command("status", cls=Command)
@pipeline_argument
@system_options
async def status(pipeline: str, url: str | None, state: str | None, as_json: bool) -> int:
    """Show the tasks of a pipeline, and how far it is behind. The exit code is 1 if a task has failed.

    If the pipeline is not running, the command asks the source's database for the backlog. To get that backlog for a
    pipeline that is not applied or has a custom source, give its FILE instead of its NAME.
    """
    async with _control(url, state) as control:
        found = await control.status(_name(pipeline))
        if found.behind_bytes is None and found.retained_bytes is None:
            await _add_backlog(control, pipeline_or_name(pipeline), found)
        if as_json:
            print_json(found)
        else:
            _print_status(found)
            if found.state == State.UNASSIGNED:
                await _warn_without_workers(control)
    return FAILED if found.state == State.FAILED else 0


async def _add_backlog(control: Connect, given: str | Pipeline, found: PipelineStatus) -> None:
    if isinstance(given, str):
        source = None
        with suppress(OMSDestinationException):
            source = (await control.get(given)).source
        # Of a pipeline that `run` has run, only the outline is stored. And a look at a status imports nobody's module.
        if source is None or not source.settings or source.type not in CDC:
            return
    try:
        async with asyncio.timeout(backlog.TIMEOUT):
            measured = await control.backlog(given)
    except Exception as failure:
        cause = "the database does not answer" if isinstance(failure, TimeoutError) else describe(failure)
        note(f"The source's backlog is not known: {cause}")
    else:
        if measured is not None:
            found.behind_bytes, found.retained_bytes = measured.behind_bytes, measured.retained_bytes


def _print_status(found: PipelineStatus) -> None:
    behind_ms = max((task.behind_ms for task in found.tasks if task.behind_ms is not None), default=None)
    behind = [] if behind_ms is None else [f"{behind_ms / 1000:,.1f} s"]
    behind += [] if found.behind_bytes is None else [f"{as_size(found.behind_bytes)} of log"]
    fields = {
        "pipeline": found.name,
        "state": found.state,
        "source behind": ", ".join(behind) or None,
        "log kept for it": None if found.retained_bytes is None else as_size(found.retained_bytes),
        "skipped": ", ".join(skipped(found.tasks)) or None,
        **{f"lag of {sink}": count for sink, count in found.lag.items()},
    }
    print_fields({name: value for name, value in fields.items() if value is not None})
    print()
    print_table(
        ("task", "state", "worker", "read", "written", "dropped", "dead letters", "retries"),
        [(t.id, t.state, t.worker, t.read, t.written, t.dropped, t.dead_letters, t.retries) for t in found.tasks],
    )
    if found.incomplete_tables:
        print()
        print_table(("incomplete table", "reason"), sorted(found.incomplete_tables.items()))
    for task in found.tasks:
        if task.error:
            print(f"\n{task.id}: {escape_controls(task.error)}")
    if found.state == State.FAILED:
        print(f"Remove the cause, then run `oms connect restart {found.name} --only-failed`.")


@click.command("pause", cls=Command)
@pipeline_argument
@system_options
async def pause(pipeline: str, url: str | None, state: str | None, as_json: bool) -> None:
    """Stop the tasks of a pipeline until it is resumed."""
    name = _name(pipeline)
    async with _control(url, state) as control:
        await control.pause(name)
    _print_result(as_json, f"{name}: paused", name=name, paused=True)


@click.command("resume", cls=Command)
@pipeline_argument
@system_options
async def resume(pipeline: str, url: str | None, state: str | None, as_json: bool) -> None:
    """Resume a paused pipeline from its offsets."""
    name = _name(pipeline)
    async with _control(url, state) as control:
        await control.resume(name)
        _print_result(as_json, f"{name}: resumed", name=name, paused=False)
        if not as_json:
            await _warn_without_workers(control)


@click.command("restart", cls=Command)
@pipeline_argument
@click.option("--task", help="Only this task, as `status` names it.")
@click.option("--only-failed", is_flag=True, help="Only the tasks that have failed.")
@system_options
async def restart(
    pipeline: str, task: str | None, only_failed: bool, url: str | None, state: str | None, as_json: bool
) -> None:
    """Restart the tasks of a pipeline from their offsets. They resolve their references again."""
    name = _name(pipeline)
    async with _control(url, state) as control:
        tasks = await control.restart(name, task, only_failed=only_failed)
    _print_result(as_json, f"{name}: restarting {', '.join(tasks) or 'no task'}", name=name, restarted=tasks)


@click.command("delete", cls=Command)
@pipeline_argument
@yes_option
@system_options
def delete(pipeline: str, yes: bool, url: str | None, state: str | None, as_json: bool) -> Any:
    """Stop and delete a pipeline. Its queues and offsets stay, so it resumes if it is applied again."""
    name = _name(pipeline)
    confirm(f"Delete the pipeline {name}?", yes)  # outside the event loop, which would hold back Ctrl-C

    async def remove() -> None:
        async with _control(url, state) as control:
            source = None
            with suppress(OMSDestinationException):  # `delete` has the better message
                source = (await control.get(name)).source
            await control.delete(name)
        _print_result(as_json, f"{name}: deleted", name=name, deleted=True)
        if source and source.type == "postgres_cdc":
            note(_left_in_postgres(name, source.settings))

    return remove()


def _left_in_postgres(pipeline: str, settings: dict[str, Any]) -> str:
    """A note with the statements that drop the slot and publication of a deleted `postgres_cdc` pipeline."""
    try:
        from openmessaging.connectors.builtin.postgres.source import slot_name
    except ImportError:  # only its workers need the driver
        return "Its replication slot keeps WAL. Find it in pg_replication_slots, and call pg_drop_replication_slot."
    slot = settings.get("slot") or slot_name(pipeline)
    publication = "" if settings.get("publication") else f'; DROP PUBLICATION "{slot}"'
    return f"Its replication slot keeps WAL. To clean up, run: SELECT pg_drop_replication_slot('{slot}'){publication}"


@click.command("offsets", cls=Command)
@pipeline_argument
@click.option("--set", "edited", type=click.File("rb"), help="Store these offsets, in the form that --json prints.")
@click.option("--reset", is_flag=True, help="Start from the beginning of the input.")
@click.option("--only", metavar="source|SINK", help="Reset only the source, or one sink to the start of the queue.")
@yes_option
@system_options
def offsets(
    pipeline: str,
    edited: BinaryIO | None,
    reset: bool,
    only: str | None,
    yes: bool,
    url: str | None,
    state: str | None,
    as_json: bool,
) -> Any:
    """Show, set or reset where a pipeline resumes. Pause an applied pipeline before changing them.

    \b
    oms connect offsets orders --json > offsets.json
    oms connect offsets orders --set offsets.json
    oms connect offsets orders --reset --only archive
    """
    if (edited and reset) or (only and not reset):
        raise click.UsageError("Give either --set or --reset; --only goes with --reset.")
    given = pipeline_or_name(pipeline)
    try:
        wanted = msgspec.json.decode(decoded(edited.read(), "the file"), type=Offsets) if edited else None
    except msgspec.DecodeError as cause:
        raise click.BadParameter(f"{cause}. Edit what --json prints.", param_hint="--set") from None
    if reset:
        confirm(f"Reset the offsets of {_name(pipeline)}, so that records are written again?", yes)

    async def change() -> None:
        async with _control(url, state) as control:
            if reset:
                await control.reset_offsets(given, only)
            elif wanted:
                await control.set_offsets(given, wanted)
            (print_json if as_json else _print_offsets)(await control.offsets(given))

    return change()


def _print_offsets(found: Offsets) -> None:
    rows = [("source", partition, msgspec.json.encode(offset).decode()) for partition, offset in found.source.items()]
    for sink, queues in found.sinks.items():
        for queue, partitions in queues.items():
            rows += [(sink, f"{queue}/{number}", str(offset)) for number, offset in partitions.items()]
    print_table(("connector", "partition", "offset"), rows)


@click.command("replay", cls=Command)
@pipeline_argument
@click.option("--force", is_flag=True, help="Also replay row changes that may have been superseded.")
@system_options
async def replay(pipeline: str, force: bool, url: str | None, state: str | None, as_json: bool) -> int:
    """Process the dead letters of a pipeline again, in this process.

    A row change is dropped if the row has changed again since, because replaying it would undo the later change. Dead
    letters that fail again stay in their queue, and the exit code is then 1. The exit code is 3 if there are no dead
    letters.
    """
    given = pipeline_or_name(pipeline)
    if isinstance(given, Pipeline):
        checked(pipeline)
    async with _control(url, state) as control:
        replayed, left = result = await control.replay(given, force=force)
    dropped = f", {result.outdated:,} dropped because their rows have changed again" if result.outdated else ""
    text = f"{counted(replayed, 'dead letter')} replayed{dropped}, {left:,} left"
    kinds = {"outdated": result.outdated, "unknown": result.unknown, "unreadable": result.unreadable}
    _print_result(as_json, text, replayed=replayed, left=left, **kinds)
    if result.unreadable and not as_json:
        note(
            f"{result.unreadable:,} of those left cannot be replayed: the source could not read them, or they were too "
            "large to keep. Read that input again with `oms connect run --from-start`, `offsets --reset` or `recopy`, "
            "and purge the dead-letter queue."
        )
    if result.unknown and not as_json:
        note(
            f"{result.unknown:,} of those left might undo a later change of their rows. Copy their tables again with "
            "`oms connect recopy`, and purge the dead-letter queue; or replay them with --force."
        )
    return FAILED if left else 0 if replayed or result.outdated else NOTHING


COMMANDS = (apply, list_pipelines, status, pause, resume, restart, delete, offsets, replay)
