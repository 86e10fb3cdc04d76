"""`oms schema copy`."""

from __future__ import annotations

import asyncio
import os
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from openmessaging.cli.options import connection, json_option
from openmessaging.cli.output import escape_controls, print_json
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.schemas import connect
from openmessaging.schemas.connecting import is_http
from openmessaging.schemas.contents import ManagedRegistry
from openmessaging.schemas.copying import Report, Stages, copy
from openmessaging.schemas.state import MAX_ID
from openmessaging.transport.credentials import ATTRIBUTES

DIFFERENT = 4
"""The exit code if the target does not equal the source."""
_LINE_SECONDS = 10


def credentials(prefix: str = "OMS_") -> dict[str, str]:
    """The attributes of a connection that the environment has."""
    return {name: value for name in ATTRIBUTES if (value := os.environ.get(prefix + name))}


def registry_at(url: str | None, *, create: bool = False, prefix: str = "OMS_") -> ManagedRegistry:
    """A registry client. Its credentials come from the environment variables that begin with `prefix`."""
    if url and re.fullmatch(r"[\w.-]+:\d+(/.*)?", url):
        step = (
            f"Write `http://{url}` for a registry's HTTP API, `oms://{url}` for a broker, or `./{url}` for a directory"
        )
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, f"{url} has no scheme", next_step=step)
    where, options = (url, {}) if url and is_http(url) else connection(url, create)[:2]
    return connect(
        where, {name: each for name, each in options.items() if name not in ATTRIBUTES} | credentials(prefix)
    )


def _side(name: str, url: str, *, create: bool = False, prefix: str = "OMS_") -> ManagedRegistry:
    """The registry that the argument `name` gives."""
    try:
        return registry_at(url, create=create, prefix=prefix)
    except OMSRuntimeException as failure:
        if "--url" not in failure.next_step:
            raise
        step = f"Give {name} as an HTTP URL, the directory of a store, or oms://HOST"
        raise error(failure.code, failure.reason.replace("--url", name), next_step=step) from failure


@click.command("copy")
@click.argument("source")
@click.argument("target")
@click.option("--context", metavar="NAME", help="The Confluent schema context to copy. `.` is the default context.")
@click.option(
    "--max-id",
    type=click.IntRange(1, MAX_ID),
    metavar="ID",
    help="Also reserve all schema ids up to this one.",
)
@click.option("--check", is_flag=True, help="Only compare; change nothing.")
@json_option
def command(source: str, target: str, context: str | None, max_id: int | None, check: bool, as_json: bool) -> int:
    """Copy a registry with its ids, settings and soft-deleted versions, and check the result.

    SOURCE and TARGET are each an HTTP URL with Confluent's API, a directory or oms://HOST. Run it again to catch up.
    The key for SOURCE is OMS_SOURCE_ACCOUNT_KEY, and that for TARGET is OMS_ACCOUNT_KEY. The exit code is 4 if
    something differs at the end.
    """

    async def run(stages: Stages) -> Report:
        async with (
            _side("SOURCE", source, prefix="OMS_SOURCE_") as old,
            _side("TARGET", target, create=not check) as new,
        ):
            return await copy(old, new, stages, context=context, write=not check, max_id=max_id or 0)

    with _shown() as stages:
        report = asyncio.run(run(stages))
    if as_json:
        print_json(report)
    else:
        _print(report)
    return DIFFERENT if report.differences else 0


def _print(report: Report) -> None:
    for subject, number in report.only_in_target:
        print(escape_controls(f"{subject}, version {number}: only in the target, and left there"))
    for each in report.differences:
        place = "the registry" if each.subject is None else each.subject
        print(escape_controls(f"{place}{f', version {each.version}' if each.version else ''}: {each.reason}"))
    counts = f"subjects: {report.subjects}, versions: {report.versions}"
    print(f"{counts}, copied: {report.copied}, soft-deleted: {report.deleted}")
    print(f"differences: {len(report.differences)}" if report.differences else "the target has all that the source has")
    if not report.max_id_told:
        print(f"the source does not tell its highest id; if it has ever given one above {report.max_id}, add --max-id")
    if not report.reserved:
        print(f"register nothing in the target: it would give ids up to {report.max_id}, which the source has given")
    elif report.mode != "READWRITE":
        print(
            f"the target is in the mode {report.mode}; to take new schemas it needs `oms schema mode --set READWRITE`"
        )


@contextmanager
def _shown() -> Iterator[Stages]:
    """Show a progress bar on a terminal, and elsewhere a line now and then."""
    if sys.stderr.isatty():
        from rich.console import Console
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
        with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
            task = progress.add_task("connecting", total=None)
            yield lambda stage, done, total: progress.update(task, description=stage, completed=done, total=total)
        return
    last = time.monotonic()

    def line(stage: str, done: int, total: int) -> None:
        nonlocal last
        if time.monotonic() - last >= _LINE_SECONDS:
            last = time.monotonic()
            click.echo(f"{stage}: {done} of {total}", err=True)

    yield line
