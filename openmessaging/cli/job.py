"""`oms job`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import click

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.job_bulk import PAST, change_all, json_key
from openmessaging.cli.job_options import STATES, Source, selection_options, source_options, target_options
from openmessaging.cli.job_show import print_jobs, show
from openmessaging.cli.output import as_time, counted, print_json, print_table
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.admin.bulk import Action
from openmessaging.tasks.admin.selection import Selection, select
from openmessaging.tasks.admin.statistics import ErrorGroups
from openmessaging.tasks.admin.workflows import progress_by_id
from openmessaging.tasks.catalog import Catalog, Rows, stands_for_workflow

_QUIET_SECONDS = 1.0
"""A change that takes longer says that it is still at work."""


class _Change(NamedTuple):
    """What a command has done to the job or workflow with an id."""

    why_not: str | None = None
    jobs: int | None = None
    """For a workflow, how many of its jobs were changed."""


@click.group("job")
def command() -> None:
    """List, count, show, cancel and retry jobs, or run them now.

    A job is a call of a task, or a message to a listener with keep_results. The exit code is 3 if the job is unknown.
    """


command.add_command(show)


@command.command("list")
@selection_options
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True, help="Maximum number of jobs to list.")
@click.option(
    "--before",
    default="",
    metavar="CURSOR",
    help="List the next page, using the cursor that the previous page printed.",
)
@source_options
def list_(selection: Selection, limit: int, before: str, source: Source, as_json: bool) -> None:
    """List jobs, the newest first."""

    async def fill_page(catalog: Catalog) -> Rows:
        rows = await select(catalog, selection, limit, before)
        while not selection.is_indexed and rows.cursor and len(rows.jobs) < limit:
            older = await select(catalog, selection, limit - len(rows.jobs), rows.cursor)
            rows = Rows(rows.jobs + older.jobs, older.more, older.cursor)
        return rows

    found = source.run(fill_page).listing()
    if as_json:
        print_json(found)
        return

    print_jobs(found.jobs, with_workflows=any(job.workflow_id for job in found.jobs))
    if found.more:
        advice = f"raise --limit, or go on with --before {found.cursor}" if len(found.jobs) == limit else "raise --scan"
        click.echo(f"oms: there may be more; {advice}", err=True)


@command.command("errors")
@selection_options
@source_options
def errors(selection: Selection, source: Source, as_json: bool) -> None:
    """Group failed jobs by task and error, the largest group first. Use --state retrying for retrying jobs."""
    groups = ErrorGroups()

    async def read_all(catalog: Catalog) -> None:
        cursor: str | None = ""
        while cursor is not None:
            cursor = await groups.read(catalog, selection, cursor)

    source.run(read_all)
    if as_json:
        print_json({"errors": groups.largest_first(), "more": groups.more})
        return

    rows = [(each.count, each.task, as_time(each.last_ms), each.error) for each in groups.largest_first()]
    print_table(("jobs", "task", "last", "error"), rows)
    if groups.more:
        click.echo("oms: there may be more; raise --scan", err=True)


@command.command("count")
@click.option("--queue", help="Only jobs in this queue.")
@source_options
def count(queue: str | None, source: Source, as_json: bool) -> None:
    """Count the jobs of each task by state."""
    found = source.run(lambda catalog: catalog.count(queue))

    rows: dict[object, dict[str, Any]] = {}
    for found_in, counts in found.items():
        for each in sorted(counts, key=lambda each: each.task or ""):
            empty = {"queue": found_in.name, "group": found_in.group, "task": each.task, **dict.fromkeys(STATES, 0)}
            rows.setdefault((found_in, each.task), empty)[each.state.value] = each.count

    if as_json:
        print_json(list(rows.values()))
    else:
        print_table(("queue", "group", "task", *STATES), [tuple(row.values()) for row in rows.values()])


@command.command("cancel")
@target_options
@source_options
def cancel(job_id: str | None, selection: Selection, yes: bool, source: Source, as_json: bool) -> int:
    """Cancel the job ID, or with --all every matching job. Waiting, delayed and running jobs can be cancelled.

    The id of a chain or a group cancels all of its jobs. The exit code is 3 if nothing was cancelled, for example
    because the job is done, failed or unknown.
    """
    if job_id is None:
        return change_all(source, Action.CANCEL, selection, yes=yes, as_json=as_json)

    async def end(catalog: Catalog) -> _Change:
        before = await progress_by_id(catalog, job_id, selection.queue, selection.group)
        with _saying_if_slow("still cancelling; a large workflow takes a while"):
            if await catalog.cancel(job_id, selection.queue, selection.group):
                return _Change(jobs=None if before is None else before.unfinished)

        return _Change("is done, failed or unknown; `oms job show` says which")

    return _report(job_id, Action.CANCEL, source.run(end), as_json)


@command.command("retry")
@target_options
@source_options
def retry(job_id: str | None, selection: Selection, yes: bool, source: Source, as_json: bool) -> int:
    """Retry the failed job ID, or with --all every matching job. Each job gets all its attempts again.

    The id of a chain or a group retries all of its failed jobs. The exit code is 3 if nothing was retried, for example
    because the job is not a dead letter.
    """
    if job_id is None:
        return change_all(source, Action.RETRY, selection, yes=yes, as_json=as_json)

    async def send_back(catalog: Catalog) -> _Change:
        queue, job = await catalog.record(job_id, selection.queue, selection.group)
        if queue is not None and stands_for_workflow(job):
            with _saying_if_slow("still retrying; a large workflow takes a while"):
                retried = await catalog.retry(queue, job.id)
            return _Change(None if retried else "is a workflow without a failed job that can be retried", retried)

        if queue is None or job.state is not JobState.FAILED:
            return _Change(f"is {job.state}; only a failed job can be retried")
        if await catalog.retry(queue, job.id):
            return _Change()
        return _Change("has left no dead letter; retry the step that failed, or enqueue it again")

    return _report(job_id, Action.RETRY, source.run(send_back), as_json)


@command.command("run-now")
@target_options
@source_options
def run_now(job_id: str | None, selection: Selection, yes: bool, source: Source, as_json: bool) -> int:
    """Make the delayed, postponed or retrying job ID due now, or with --all every matching job.

    The job then starts as soon as a worker is free. The exit code is 3 if nothing was made due, for example because the
    job is running or waits for an earlier step.
    """
    if job_id is None:
        return change_all(source, Action.RUN_NOW, selection, yes=yes, as_json=as_json)

    async def make_due(catalog: Catalog) -> _Change:
        queue, job = await catalog.record(job_id, selection.queue, selection.group)
        if queue is None or job.state not in (JobState.WAITING, JobState.RETRYING):
            return _Change(f"is {job.state}; only a delayed, postponed or retrying job can be run now")
        if await catalog.run_now(queue, job.id, selection.group):
            return _Change()
        return _Change("waits for an earlier step, or has just started; `oms job show` says which")

    return _report(job_id, Action.RUN_NOW, source.run(make_due), as_json)


@contextmanager
def _saying_if_slow(text: str) -> Iterator[None]:
    timer = asyncio.get_running_loop().call_later(_QUIET_SECONDS, lambda: click.echo(f"oms: {text}", err=True))
    try:
        yield
    finally:
        timer.cancel()


def _report(job_id: str, action: Action, change: _Change, as_json: bool) -> int:
    is_changed = change.why_not is None
    if as_json:
        jobs = {} if change.jobs is None else {"jobs": change.jobs}
        print_json({"id": job_id, json_key(action): is_changed, **jobs})
    elif not is_changed:
        click.echo(f"oms: {job_id} {change.why_not}", err=True)
    elif change.jobs is None:
        print(f"{PAST[action]} {job_id}")
    else:
        print(f"{PAST[action]} {job_id} ({counted(change.jobs, 'job')} of the workflow)")

    return 0 if is_changed else NOTHING
