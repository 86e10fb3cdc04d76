"""`oms connect run` and `worker`: the commands that move records."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from time import monotonic

import click

from openmessaging.cli.connect.common import Command, file_argument, note, skipped, system_options, systems
from openmessaging.cli.connect.target import copies_files, prepare_target, require_empty_input
from openmessaging.cli.output import counted, print_json
from openmessaging.cli.root import INTERRUPTED
from openmessaging.connectors.lint import checked
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.worker import Connect, PipelineStatus, State, TaskStatus, Worker, run
from openmessaging.system.pipes import BROKEN, reader_has_exited
from openmessaging.system.signals import StopSignals


@click.command("run", cls=Command)
@file_argument
@click.option("--from-start", is_flag=True, help="Forget the offsets of earlier runs, and read the whole input again.")
@system_options
async def run_file(file: str, from_start: bool, url: str | None, state: str | None, as_json: bool) -> int:
    """Run a pipeline in this process, until its input ends, SIGTERM or Ctrl-C.

    The pipeline resumes where the last run with the same name ended, even if that run was killed or had other settings.
    A pipeline that copies files to a directory starts over if the directory is new. The summary goes to standard error.
    The exit code is 130 if input of a known size was left unfinished.
    """
    pipeline = checked(file, resolve=True)
    async with systems(url, state, create=True) as (mq, kept):
        control = Connect(mq, state=kept)
        if from_start:
            await control.reset_offsets(pipeline)
        if copies_files(pipeline):
            await prepare_target(mq, kept, pipeline, from_start=from_start)
        resumed = bool((await control.offsets(pipeline)).source)
        began = monotonic()
        with StopSignals() as signals, _fewer_collections(), _bars(pipeline) as show:
            status = await _run_while_read(partial(run, mq, pipeline, state=kept), signals.came, show)
        if copies_files(pipeline) and not resumed and not any(task.read or task.dead_letters for task in status.tasks):
            await require_empty_input(control, pipeline)
    stopped = signals.came.is_set() and status.state != State.FINISHED
    if as_json:
        print_json(status)
    else:
        for line in _summary(status, file, monotonic() - began, resumed, stopped):
            note(line)
    has_end = any(task.total or task.state == State.FINISHED for task in status.tasks)
    return INTERRUPTED if stopped and has_end else 0


@click.command("worker", cls=Command)
@click.option("--name", help="The worker's name in the status of its tasks.")
@click.option("--quiet", is_flag=True, help="Log warnings only.")
@system_options
async def worker(name: str | None, quiet: bool, url: str | None, state: str | None, as_json: bool) -> None:
    """Run applied pipelines, until SIGTERM or Ctrl-C.

    Workers with the same --url share the tasks. Each resolves references and relative paths in its own environment.
    """
    logging.getLogger("openmessaging").setLevel(logging.WARNING if quiet else logging.INFO)
    async with systems(url, state, create=True) as (mq, kept):
        member = Worker(mq, name=name, state=kept)
        with StopSignals() as signals, _fewer_collections():
            if as_json:
                print_json({"worker": member.id})
            elif not quiet:
                note(f"worker {member.id} is running; `oms connect apply FILE` gives it work")
            await member.run(signals.came)


COMMANDS = (run_file, worker)


@contextmanager
def _fewer_collections() -> Iterator[None]:
    """Keep the garbage collector from scanning each batch several times before it is freed anyway."""
    before = gc.get_threshold()
    gc.set_threshold(50_000)
    try:
        yield
    finally:
        gc.set_threshold(*before)


async def _run_while_read(
    start: Callable[..., Awaitable[PipelineStatus]], stop: asyncio.Event, show: Callable[[PipelineStatus], None]
) -> PipelineStatus:
    """Run a pipeline. Raises BrokenPipeError if a sink prints to a reader that has exited, as `head` does.

    The worker would take that for an outage, and wait forever.
    """
    broken = False

    def progress(status: PipelineStatus) -> None:
        nonlocal broken
        show(status)
        if any(os.strerror(BROKEN) in (task.error or "") for task in status.tasks) and reader_has_exited():
            broken = True
            stop.set()

    try:
        return await start(progress=progress, stop=stop)
    finally:
        if broken:
            raise BrokenPipeError


def _by_connector(status: PipelineStatus) -> dict[str, TaskStatus]:
    """The counters of the source and of each sink, summed over their tasks."""
    sums: dict[str, TaskStatus] = {}
    for task in status.tasks:
        name = task.id.rpartition("-")[0]
        total = sums.setdefault(name, TaskStatus(name, task.kind))
        for counter in ("read", "written", "dropped", "dead_letters", "done", "total"):
            setattr(total, counter, (getattr(total, counter) or 0) + (getattr(task, counter) or 0))
    return sums


def _summary(status: PipelineStatus, file: str, seconds: float, resumed: bool, stopped: bool) -> Iterator[str]:
    """Yield the lines that tell the user what a run has done."""
    connectors = _by_connector(status)
    left_out = skipped(status.tasks)
    saw_records = any(each.read or each.dead_letters for each in connectors.values())

    if not (stopped or left_out or saw_records):
        if resumed:
            yield f"{status.name}: nothing new, so nothing was written. An earlier run has already read this input."
            yield "To copy it again, add --from-start."
        else:
            yield f"{status.name}: the input has no records, so nothing was written."
        return

    yield f"{status.name}: {'stopped after' if stopped else 'finished in'} {seconds:.1f} s"
    source = connectors.get("source")
    retried = any(task.retries for task in status.tasks)
    for name, each in connectors.items():
        yield f"  {name}: {_counts(each, source, retried)}"
        if each is source:
            yield from (f"    skipped {kind}" for kind in left_out)

    if any(each.dead_letters for each in connectors.values()):
        yield f"Once their cause is removed, `oms connect replay {file}` processes the dead letters again."
        if source and source.dead_letters:
            yield "Input that the source could not read is not replayed; it has to be read again."

    if stopped:
        yield "The next run resumes from here."
    elif resumed:
        yield "This run read only what was new since the last; --from-start ignores earlier runs."


def _counts(connector: TaskStatus, source: TaskStatus | None, retried: bool) -> str:
    """Describe what the source or a sink did with its records."""
    is_source = connector is source
    if is_source:
        parts = [f"{counted(connector.read, 'record')} read"]
    else:
        parts = [f"{counted(connector.written, 'record')} written"]

    if connector.dropped:
        parts.append(f"{connector.dropped:,} filtered out")
    if connector.dead_letters:
        parts.append(counted(connector.dead_letters, "dead letter"))

    # A retry reads records twice, so the surplus of a sink means nothing after one.
    if source and not is_source and not retried and connector.read > source.written:
        parts.append(f"{connector.read - source.written:,} were already in the queue")
    return ", ".join(parts)


@contextmanager
def _bars(pipeline: Pipeline) -> Iterator[Callable[[PipelineStatus], None]]:
    """A bar for the source and each sink on a terminal, unless records are typed or printed there."""
    types = {step.type for _, _, step in pipeline.steps()}
    if not sys.stderr.isatty() or "stdout" in types or ("stdin" in types and sys.stdin.isatty()):
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

    records = TextColumn("{task.fields[records]:,} records", justify="right")
    columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), records, TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=sys.stdout.isatty()) as bars:
        names = ["source", *pipeline.sinks] if pipeline.source else list(pipeline.sinks)
        rows = {name: bars.add_task(name, total=None, records=0) for name in names}

        def show(status: PipelineStatus) -> None:
            connectors = _by_connector(status)
            source = connectors.get("source") or TaskStatus("source", "source")
            for name, each in connectors.items():
                handled = each.written + each.dropped + each.dead_letters
                share = 1 if each is source else min(1, handled / (source.written or 1))
                bars.update(rows[name], total=source.total or None, completed=source.done * share, records=each.written)

        yield show
