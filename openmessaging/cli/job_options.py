"""The options that the commands of `oms job` share. Each decorator hands its command one value for several options."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial, wraps
from typing import Any

import click
from click.core import ParameterSource
from msgspec.structs import replace

from openmessaging.cli.options import connection, load_app, store_options, yes_option
from openmessaging.cli.output import escape_controls
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.tasks.admin.selection import Selection
from openmessaging.tasks.catalog import Catalog, Scope
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.store.interface import SCAN

Command = Callable[..., Any]
Named = tuple[str, str | None]
"""A job's id, and its queue if that was given."""
STATES = [each.value for each in JobState if each is not JobState.UNKNOWN]


class Source:
    """The system that has the jobs, and the scope of the app if one was named."""

    def __init__(self, open_access_point: Callable[[], AccessPoint], scope: Scope | None = None) -> None:
        self._open = open_access_point
        self._scope = scope

    def run[T](self, use: Callable[[Catalog], Awaitable[T]]) -> T:
        """Connect, call a function with the jobs, and disconnect."""

        async def connected() -> T:
            async with self._open() as access_point, access_point.create_producer() as producer:
                return await use(Catalog(JobClient(access_point, producer), self._scope))

        return asyncio.run(connected())


def _warn(text: str) -> None:
    click.echo(f"oms: {escape_controls(text)}", err=True)


def _named(_: click.Context, __: click.Parameter, words: tuple[str, ...]) -> Named | None:
    if not words:
        return None
    if len(words) > 2:
        raise click.BadParameter("give one job")
    return words[-1].encode(errors="replace").decode(), words[0] if len(words) == 2 else None


def _not_empty(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    if text == "":  # A shell variable that is not set must not select all jobs.
        raise click.BadParameter("it is empty")
    return text


job_argument = partial(click.argument, "named", nargs=-1, metavar="[QUEUE] ID", callback=_named)
group_option = click.option("--group", help="The job's consumer group, if several groups keep results.")


def source_options(command: Command) -> Command:
    """Add `--app` and `--url`, which become `source`, and `--json`."""

    @click.option(
        "--app", metavar="MODULE[:NAME]", help="Connect as this app, named as for `oms run`, and use only its jobs."
    )
    @store_options
    @wraps(command)
    def with_source(app: str | None, url: str | None, **others: Any) -> Any:
        if app is None:
            where, attributes, emulate = connection(url, create=False)
            return command(source=Source(partial(connect, where, attributes, emulate=emulate)), **others)

        from openmessaging.app.scope import AppScope  # A command without an app need not import that package.

        # As with `oms run`, only --url overrides the app's own URL, and OMS_URL does not.
        is_given = click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE
        loaded = load_app(app, url if is_given else None)
        return command(source=Source(loaded._connect, AppScope(loaded, _warn)), **others)

    return with_source


def selection_options(command: Command) -> Command:
    """Add the filters, which become `selection`."""

    @click.option("--state", type=click.Choice(STATES), help="Only jobs in this state.")
    @click.option("--task", help="Only jobs of the task with this name.")
    @click.option("--queue", help="Only jobs in this queue.")
    @group_option
    @click.option("--error", help="Only jobs with this error, as `oms job errors` shows it.")
    @click.option("--search", callback=_not_empty, help="Only jobs with this text in their id, arguments or error.")
    @click.option(
        "--scan",
        type=click.IntRange(1),
        default=SCAN,
        show_default=True,
        help="Maximum number of records to search on an external system.",
    )
    @wraps(command)
    def with_selection(state: str | None, **others: Any) -> Any:
        filters = {name: others.pop(name) for name in Selection.__struct_fields__ if name != "states"}
        states = (JobState(state),) if state else ()
        return command(selection=Selection(states=states, **filters), **others)

    return with_selection


def target_options(command: Command) -> Command:
    """Add a job's id, or `--all` with filters. They become `job_id`, which is None for all, `selection` and `yes`."""

    @job_argument(metavar="[[QUEUE] ID]")
    @click.option("--all", "is_all", is_flag=True, help="Act on all jobs that match the filters, instead of one ID.")
    @selection_options
    @yes_option
    @wraps(command)
    def with_target(named: Named | None, is_all: bool, selection: Selection, **others: Any) -> Any:
        if is_all and named is None:
            return command(job_id=None, selection=selection, **others)

        has_filters = selection != Selection(queue=selection.queue, group=selection.group)
        if named is None or is_all or has_filters:
            raise click.UsageError("give either a job's id, or --all with any filters")

        job_id, queue = named
        return command(job_id=job_id, selection=replace(selection, queue=queue or selection.queue), **others)

    return with_target
