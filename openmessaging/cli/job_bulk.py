"""`oms job retry --all` and `oms job cancel --all`."""

from __future__ import annotations

import sys
from functools import partial

import click

from openmessaging.cli.failure import FAILED, NOTHING
from openmessaging.cli.job_options import Source
from openmessaging.cli.options import confirm
from openmessaging.cli.output import print_json
from openmessaging.tasks.admin.bulk import Action, BulkResult, change_matching, without_undeclared_tasks
from openmessaging.tasks.admin.selection import SEARCHED, Selection, select
from openmessaging.tasks.catalog import Catalog

_PAST = {Action.RETRY: "retried", Action.CANCEL: "cancelled"}


def change_all(source: Source, action: Action, selection: Selection, *, yes: bool, as_json: bool) -> int:
    """Ask, change all jobs of a selection, and print how many they were. Returns the exit code."""
    selection = action.narrow(selection)
    if not yes:
        matching = source.run(partial(_count, selection))
        if not matching.changed:
            return _report(action, selection, matching, as_json)
        confirm(f"{action.capitalize()} {matching.changed:,} job(s)?", yes)

    total = BulkResult(cursor="")
    try:
        source.run(partial(_change, action, selection, total))
    except BaseException:
        if total.changed and not as_json:
            click.echo(f"oms: {_PAST[action]} at least {total.changed:,} before it stopped", err=True)
        raise
    return _report(action, selection, total, as_json)


async def _count(selection: Selection, catalog: Catalog) -> BulkResult:
    """Return what the result would be if all of the changes succeeded."""
    total = BulkResult(cursor="")
    while total.cursor is not None:
        page = await select(catalog, selection, SEARCHED, total.cursor)
        jobs = await without_undeclared_tasks(catalog, selection, page.jobs)
        total.changed += len(jobs)
        total.skipped += len(page.jobs) - len(jobs)
        total.more = page.more
        total.cursor = page.cursor
    return total


async def _change(action: Action, selection: Selection, total: BulkResult, catalog: Catalog) -> None:
    while total.cursor is not None:
        step = await change_matching(catalog, action, selection, total.cursor)
        total.changed += step.changed
        total.skipped += step.skipped
        total.more = step.more
        total.cursor = step.cursor

        if sys.stderr.isatty():
            click.echo(f"{_PAST[action]} {total.changed:,}\r", nl=False, err=True)


def _report(action: Action, selection: Selection, total: BulkResult, as_json: bool) -> int:
    if as_json:
        print_json({_PAST[action]: total.changed, "skipped": total.skipped, "more": total.more})
    else:
        print(f"{_PAST[action]} {total.changed:,}, skipped {total.skipped:,}")
        if selection.task and not total.changed and not total.skipped:
            hint = "--task takes the whole name, such as module.function; `oms job list` shows the names"
            click.echo(f"oms: no job of the task {selection.task!r} matches. {hint}", err=True)

    if total.more:
        click.echo("oms: older jobs were not searched; raise --scan", err=True)
        return FAILED
    return 0 if total.changed else NOTHING
