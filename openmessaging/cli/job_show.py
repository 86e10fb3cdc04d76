"""`oms job show`, and the table in which commands list jobs."""

from __future__ import annotations

import shlex
from datetime import datetime
from typing import Any

import click
import msgspec

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.job_options import STATES, Named, Source, group_option, job_argument, source_options
from openmessaging.cli.options import duration
from openmessaging.cli.output import as_text, as_time, escape_controls, print_fields, print_json, print_table
from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.admin.waiting import WaitReason, wait_reasons
from openmessaging.tasks.admin.workflows import workflow_members, workflow_progress
from openmessaging.tasks.arguments.display import shortened
from openmessaging.tasks.catalog import Catalog, ListedJob, Listing, decode_any_job, workflow_id_of
from openmessaging.tasks.job import Attempt, Job, masked, time_of
from openmessaging.tasks.workflows.outcome import WorkflowProgress

_LISTED_TEXT = 80


class _Surroundings(msgspec.Struct):
    """What is shown of a job besides its own fields."""

    waiting_for: list[WaitReason] = []
    workflow_id: str | None = None
    workflow: WorkflowProgress | None = None
    members: Listing | None = None


@click.command("show")
@job_argument(required=True)
@group_option
@click.option(
    "--wait",
    type=duration,
    default="0",
    metavar="DURATION",
    help="Wait up to this long for the job to end, such as 30s.",
)
@click.option("--state", type=click.Choice(STATES), help="Of a workflow, list only the jobs in this state.")
@click.option(
    "--limit",
    type=click.IntRange(1, LARGEST_PAGE),
    default=20,
    show_default=True,
    help="Maximum number of a workflow's jobs to list.",
)
@click.option("--after", default="", metavar="ID", help="List the workflow's jobs that follow this one.")
@source_options
def show(
    named: Named,
    group: str | None,
    wait: float,
    state: str | None,
    limit: int,
    after: str,
    source: Source,
    as_json: bool,
) -> int:
    """Show the job ID: its state, arguments, what it waits for, its progress or result, and each attempt.

    For the id of a chain or a group, also show how far the whole workflow has got, and list its jobs.
    """
    wanted = JobState(state) if state else None

    async def look_up(catalog: Catalog) -> tuple[Job[Any], _Surroundings]:
        queue, record = await catalog.record(*named, group, wait)
        around = _Surroundings(workflow_id=workflow_id_of(record.call))
        if queue is not None:
            around.waiting_for = await wait_reasons(catalog, queue, record)
            around.workflow = await workflow_progress(catalog, queue, record)
            if around.workflow is not None:
                around.members = await workflow_members(catalog, queue, record, wanted, limit, after)

        return masked(decode_any_job(record, queue)), around

    job, around = source.run(look_up)
    if as_json:
        print_json(_plain(msgspec.structs.asdict(job) | msgspec.structs.asdict(around)))
    else:
        _print_job(job, around.waiting_for)
        _print_workflow(job, around)
        if job.state is JobState.UNKNOWN:
            search = escape_controls(f"oms job list --search {shlex.quote(job.id)}")
            click.echo(f"oms: no job with this id is kept. If it is only a part of an id, run `{search}`", err=True)
    return NOTHING if job.state is JobState.UNKNOWN else 0


def print_jobs(jobs: list[ListedJob], *, with_workflows: bool) -> None:
    """Print a table of jobs. With `with_workflows`, its last column has the id of each job's workflow."""
    columns = ["id", "state", "task", "queue", "since", "attempt", "worker", "details", "ran", "arguments"]
    rows = list(map(_table_row, jobs))
    if with_workflows:
        columns.append("workflow")
        rows = [(*row, job.workflow_id) for row, job in zip(rows, jobs, strict=True)]

    print_table(columns, rows)


def _print_workflow(job: Job[Any], around: _Surroundings) -> None:
    if around.workflow_id not in (None, job.id):
        print(f"\npart of the workflow {_shown(around.workflow_id)}")

    progress, members = around.workflow, around.members
    if progress is None or members is None:
        return

    others = f"{progress.failed:,} failed, {progress.cancelled:,} cancelled, {progress.unfinished:,} unfinished"
    print(f"\nworkflow: {progress.done:,} of {progress.total:,} done, {others}")
    print_jobs(members.jobs, with_workflows=False)
    if members.cursor:
        click.echo(escape_controls(f"oms: there are more; go on with --after {shlex.quote(members.cursor)}"), err=True)


def _table_row(job: ListedJob) -> tuple[Any, ...]:
    ran = None if job.run_ms is None else f"{job.run_ms / 1000:.3f}s"
    arguments = shortened(job.arguments or "", _LISTED_TEXT)
    since = as_time(job.since_ms)
    return job.id, job.state, job.task, job.queue, since, job.attempt, job.worker, _remark(job), ran, arguments


def _remark(job: ListedJob) -> str:
    if job.progress is not None:
        return _shown(job.progress)
    if job.state is JobState.WAITING and job.retry_ms and not job.error:
        return f"postponed to {as_time(job.retry_ms)}"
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
