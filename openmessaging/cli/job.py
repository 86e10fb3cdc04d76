"""`oms job`."""

from __future__ import annotations

import shlex
from datetime import datetime
from typing import Any

import click
import msgspec

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.job_bulk import change_all
from openmessaging.cli.job_options import (
    STATES,
    Named,
    Source,
    group_option,
    job_argument,
    selection_options,
    source_options,
    target_options,
)
from openmessaging.cli.options import duration
from openmessaging.cli.output import as_text, as_time, escape_controls, print_fields, print_json, print_table
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.admin.bulk import Action
from openmessaging.tasks.admin.selection import Selection, select
from openmessaging.tasks.admin.statistics import ErrorGroups
from openmessaging.tasks.admin.waiting import WaitReason, wait_reasons
from openmessaging.tasks.arguments.display import shortened
from openmessaging.tasks.catalog import Catalog, ListedJob, Rows, decode_any_job
from openmessaging.tasks.job import Attempt, Job, masked, time_of

_LISTED_TEXT = 80


@click.group("job")
def command() -> None:
    """List, count, show, cancel and retry jobs.

    A job is a call of a task, or a message to a listener with keep_results. The exit code is 3 if the job is unknown.
    """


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

    columns = ("id", "state", "task", "queue", "since", "attempt", "worker", "details", "ran", "arguments")
    print_table(columns, list(map(_table_row, found.jobs)))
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


@command.command("show")
@job_argument(required=True)
@group_option
@click.option(
    "--wait",
    type=duration,
    default="0",
    metavar="DURATION",
    help="Wait up to this long for the job to end, such as 30s.",
)
@source_options
def show(named: Named, group: str | None, wait: float, source: Source, as_json: bool) -> int:
    """Show the job ID: its state, arguments, what it waits for, its progress or result, and each attempt."""

    async def look_up(catalog: Catalog) -> tuple[Job[Any], list[WaitReason]]:
        queue, record = await catalog.record(*named, group, wait)
        reasons = await wait_reasons(catalog, queue, record) if queue else []
        return masked(decode_any_job(record, queue)), reasons

    job, reasons = source.run(look_up)
    if as_json:
        print_json(_plain(msgspec.structs.asdict(job) | {"waiting_for": reasons}))
    else:
        _print_job(job, reasons)
        if job.state is JobState.UNKNOWN:
            search = escape_controls(f"oms job list --search {shlex.quote(job.id)}")
            click.echo(f"oms: no job with this id is kept. If it is only a part of an id, run `{search}`", err=True)
    return NOTHING if job.state is JobState.UNKNOWN else 0


@command.command("cancel")
@target_options
@source_options
def cancel(job_id: str | None, selection: Selection, yes: bool, source: Source, as_json: bool) -> int:
    """Cancel the job ID, or with --all every matching job. Waiting, delayed and running jobs can be cancelled.

    The exit code is 3 if nothing was cancelled, for example because the job is done, failed or unknown.
    """
    if job_id is None:
        return change_all(source, Action.CANCEL, selection, yes=yes, as_json=as_json)

    cancelled = source.run(lambda catalog: catalog.cancel(job_id, selection.queue, selection.group))
    why_not = None if cancelled else "is done, failed or unknown; `oms job show` says which"
    return _report(job_id, "cancelled", why_not, as_json)


@command.command("retry")
@target_options
@source_options
def retry(job_id: str | None, selection: Selection, yes: bool, source: Source, as_json: bool) -> int:
    """Retry the failed job ID, or with --all every matching job. Each job gets all its attempts again.

    The exit code is 3 if nothing was retried, for example because the job is not a dead letter.
    """
    if job_id is None:
        return change_all(source, Action.RETRY, selection, yes=yes, as_json=as_json)

    async def send_back(catalog: Catalog) -> str | None:
        queue, job = await catalog.record(job_id, selection.queue, selection.group)
        if queue is None or job.state is not JobState.FAILED:
            return f"is {job.state}; only a failed job can be retried"
        if await catalog.retry(queue, job.id):
            return None
        return "has left no dead letter; retry the step that failed, or enqueue it again"

    return _report(job_id, "retried", source.run(send_back), as_json)


def _report(job_id: str, done: str, why_not: str | None, as_json: bool) -> int:
    if as_json:
        print_json({"id": job_id, done: why_not is None})
    elif why_not is None:
        print(f"{done} {job_id}")
    else:
        click.echo(f"oms: {job_id} {why_not}", err=True)
    return 0 if why_not is None else NOTHING


def _table_row(job: ListedJob) -> tuple[Any, ...]:
    ran = None if job.run_ms is None else f"{job.run_ms / 1000:.3f}s"
    arguments = shortened(job.arguments or "", _LISTED_TEXT)
    since = as_time(job.since_ms)
    return job.id, job.state, job.task, job.queue, since, job.attempt, job.worker, _remark(job), ran, arguments


def _remark(job: ListedJob) -> str:
    if job.progress is not None:
        return _shown(job.progress)
    return f"due {as_time(job.due_ms)}" if job.due_ms else (job.error or "").partition("\n")[0][:_LISTED_TEXT]


def _print_job(job: Job[Any], reasons: list[WaitReason]) -> None:
    fields = msgspec.structs.asdict(job) | {"args": job.args or None, "kwargs": job.kwargs or None, "attempts": None}
    # Apart, so that the longer names do not move the columns that scripts cut.
    for part in (list(fields)[:6], list(fields)[6:]):
        if lines := {name: _shown(fields[name]) for name in part if fields[name] is not None}:
            print_fields({**lines})

    for reason in reasons:
        until = f", until {_shown(time_of(reason.until_ms) or as_time(reason.until_ms))}" if reason.until_ms else ""
        step = f" (job {reason.job.id})" if reason.job else ""
        print(escape_controls(f"waiting for {reason.text}{step}{until}"))

    for attempt in job.attempts:
        _print_attempt(attempt)


def _print_attempt(attempt: Attempt) -> None:
    until = f" to {_shown(attempt.ended_at)}" if attempt.ended_at else ""
    print(f"\n#{attempt.number} on {_shown(attempt.worker)}, from {_shown(attempt.started_at)}{until}")
    for line in (attempt.traceback or attempt.error or "").splitlines():
        print(f"  {escape_controls(line)}")


def _plain(value: Any) -> Any:
    """A value that JSON can hold: a key or a path becomes its text."""
    if isinstance(value, dict):
        return {str(key): _plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_plain(each) for each in value]
    return msgspec.to_builtins(value, enc_hook=str)


def _shown(value: Any) -> str:
    if isinstance(value, str):
        return escape_controls(value)
    if isinstance(value, datetime):
        return value.isoformat(" ", "milliseconds").replace("+00:00", "Z")
    return as_text(value if isinstance(value, bytes) else msgspec.json.encode(_plain(value)))
