"""`oms job`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, TypeVar

import click
import msgspec

from openmessaging.cli.failure import NOTHING
from openmessaging.cli.options import connection, duration, store_options
from openmessaging.cli.output import as_text, as_time, escape_controls, print_fields, print_json, print_table
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.access_point import connect
from openmessaging.tasks.catalog import Catalog, ListedJob
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.job import Attempt, masked
from openmessaging.tasks.store.interface import SCAN, JobFilter

T = TypeVar("T")
Named = tuple[str, str | None]
"""A job's id, and its queue if that was given."""
_STATES = [each.value for each in JobState if each is not JobState.UNKNOWN]


def _named(_: click.Context, __: click.Parameter, words: tuple[str, ...]) -> Named:
    if len(words) > 2:
        raise click.BadParameter("give one job")
    return words[-1].encode(errors="replace").decode(), words[0] if len(words) == 2 else None


job_argument = click.argument("named", nargs=-1, required=True, metavar="[QUEUE] ID", callback=_named)
group_option = click.option("--group", help="Its consumer group, if several keep results.")


@click.group("job")
def command() -> None:
    """List, count, show, cancel and retry jobs.

    A job is a call of a task, or a message to a listener with keep_results. Exit code 3: it is unknown.
    """


@command.command("list")
@click.option("--state", type=click.Choice(_STATES), help="Only jobs in this state.")
@click.option("--task", help="Only jobs of the task with this name.")
@click.option("--queue", help="Only jobs in this queue.")
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True, help="The most jobs to list.")
@click.option("--before", default="", metavar="CURSOR", help="Go on after the page that has named this cursor.")
@click.option(
    "--scan",
    type=click.IntRange(1),
    default=SCAN,
    show_default=True,
    help="On other systems, the most records to search.",
)
@store_options
def list_(
    state: str | None,
    task: str | None,
    queue: str | None,
    limit: int,
    before: str,
    scan: int,
    url: str | None,
    as_json: bool,
) -> None:
    """List jobs, the newest first."""
    wanted = JobFilter(JobState(state) if state else None, task, limit, before, scan)
    found = asyncio.run(_with_catalog(url, lambda catalog: catalog.page(queue, wanted)))
    if as_json:
        print_json(found)
        return
    rows = [(e.id, e.state, e.task, e.queue, as_time(e.since_ms), e.attempt, e.worker, _remark(e)) for e in found.jobs]
    print_table(("id", "state", "task", "queue", "since", "attempt", "worker", "details"), rows)
    if found.more:
        advice = f"raise --limit, or go on with --before {found.cursor}" if len(rows) == limit else "raise --scan"
        click.echo(f"oms: there may be more; {advice}", err=True)


@command.command("count")
@click.option("--queue", help="Only jobs in this queue.")
@store_options
def count(queue: str | None, url: str | None, as_json: bool) -> None:
    """Count the jobs of each task by state."""
    found = asyncio.run(_with_catalog(url, lambda catalog: catalog.count(queue)))

    rows: dict[object, dict[str, Any]] = {}
    for found_in, counts in found.items():
        for each in sorted(counts, key=lambda each: each.task or ""):
            empty = {"queue": found_in.name, "group": found_in.group, "task": each.task, **dict.fromkeys(_STATES, 0)}
            rows.setdefault((found_in, each.task), empty)[each.state.value] = each.count

    if as_json:
        print_json(list(rows.values()))
    else:
        print_table(("queue", "group", "task", *_STATES), [tuple(row.values()) for row in rows.values()])


@command.command("show")
@job_argument
@group_option
@click.option("--wait", type=duration, default="0", metavar="DURATION", help="Wait so long for it to end, such as 30s.")
@store_options
def show(named: Named, group: str | None, wait: float, url: str | None, as_json: bool) -> int:
    """Show the job ID: its state, arguments, progress or result, and each attempt with its traceback."""
    _, job = asyncio.run(_with_catalog(url, lambda catalog: catalog.find(*named, group, wait)))
    job = masked(job)
    fields = msgspec.structs.asdict(job)
    if as_json:
        print_json(_plain(fields))
    else:
        fields |= {"args": job.args or None, "kwargs": job.kwargs or None, "attempts": None}
        # Apart, so that the longer names do not move the columns that scripts cut.
        for part in (list(fields)[:6], list(fields)[6:]):
            if lines := {name: _shown(fields[name]) for name in part if fields[name] is not None}:
                print_fields({**lines})
        for attempt in job.attempts:
            _print_attempt(attempt)
    return NOTHING if job.state is JobState.UNKNOWN else 0


@command.command("cancel")
@job_argument
@group_option
@store_options
def cancel(named: Named, group: str | None, url: str | None, as_json: bool) -> int:
    """Cancel the job ID, whether it waits, is delayed or runs. Exit code 3: it is done, failed or unknown."""
    cancelled = asyncio.run(_with_catalog(url, lambda catalog: catalog.cancel(*named, group)))
    why_not = None if cancelled else "is done, failed or unknown; `oms job show` says which"
    return _report(named[0], "cancelled", why_not, as_json)


@command.command("retry")
@job_argument
@group_option
@store_options
def retry(named: Named, group: str | None, url: str | None, as_json: bool) -> int:
    """Run the failed job ID again, with all its attempts. Exit code 3: it is not a dead letter."""

    async def send_back(catalog: Catalog) -> str | None:
        queue, job = await catalog.find(*named, group)
        if queue is None or job.state is not JobState.FAILED:
            return f"is {job.state}; only a failed job can be retried"
        if await catalog.retry(queue, job.id):
            return None
        return "has left no dead letter; retry the step that failed, or enqueue it again"

    return _report(named[0], "retried", asyncio.run(_with_catalog(url, send_back)), as_json)


async def _with_catalog(url: str | None, use: Callable[[Catalog], Awaitable[T]]) -> T:
    where, attributes, emulate = connection(url, create=False)
    async with connect(where, attributes, emulate=emulate) as access_point, access_point.create_producer() as producer:
        return await use(Catalog(JobClient(access_point, producer)))


def _report(job_id: str, done: str, why_not: str | None, as_json: bool) -> int:
    if as_json:
        print_json({"id": job_id, done: why_not is None})
    elif why_not is None:
        print(f"{done} {job_id}")
    else:
        click.echo(f"oms: {job_id} {why_not}", err=True)
    return 0 if why_not is None else NOTHING


def _remark(job: ListedJob) -> str:
    if job.progress is not None:
        return _shown(job.progress)
    return f"due {as_time(job.due_ms)}" if job.due_ms else (job.error or "").partition("\n")[0][:80]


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
