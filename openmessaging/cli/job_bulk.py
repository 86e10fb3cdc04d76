"""`--all` of `oms job retry`, `cancel` and `run-now`."""

from __future__ import annotations

import sys
from functools import partial

import click

from openmessaging.cli.failure import FAILED, NOTHING
from openmessaging.cli.job_options import Source
from openmessaging.cli.options import confirm
from openmessaging.cli.output import print_json
from openmessaging.tasks.admin.bulk import Action, BulkResult, change_matching, changeable
from openmessaging.tasks.admin.selection import SEARCHED, Selection, select
from openmessaging.tasks.catalog import Catalog

PAST = {Action.RETRY: "retried", Action.CANCEL: "cancelled", Action.RUN_NOW: "made due"}


def change_all(source: Source, action: Action, selection: Selection, *, yes: bool, as_json: bool) -> int:
    """Ask, change all jobs of a selection, and print how many they were. Returns the exit code."""
    selection = action.narrow(selection)
    if not yes:
        matching = source.run(partial(_count, action, selection))
        if not matching.changed:
            return _report(action, selection, matching, as_json)
        when = " now" if action is Action.RUN_NOW else ""
        confirm(f"{action.capitalize()} {matching.changed:,} job(s){when}?", yes)

    total = BulkResult(cursor="")
    try:
        source.run(partial(_change, action, selection, total))
    except BaseException:
        if total.changed and not as_json:
            click.echo(f"oms: {PAST[action]} at least {total.changed:,} before it stopped", err=True)
        raise
    return _report(action, selection, total, as_json)


def json_key(action: Action) -> str:
    """Return the field in which `--json` says what an action has changed."""
    return PAST[action].replace(" ", "_")


async def _count(action: Action, selection: Selection, catalog: Catalog) -> BulkResult:
    """Return what the result would be if all of the changes succeeded."""
    total = BulkResult(cursor="")
    while total.cursor is not None:
        page = await select(catalog, selection, SEARCHED, total.cursor)
        jobs = await changeable(catalog, action, selection, page.jobs)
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
            click.echo(f"{PAST[action]} {total.changed:,}\r", nl=False, err=True)


def _report(action: Action, selection: Selection, total: BulkResult, as_json: bool) -> int:
    if as_json:
        print_json({json_key(action): total.changed, "skipped": total.skipped, "more": total.more})
    else:
        print(f"{PAST[action]} {total.changed:,}, skipped {total.skipped:,}")
        if selection.task and not total.changed and not total.skipped:
            hint = "--task takes the whole name, such as module.function; `oms job list` shows the names"
            click.echo(f"oms: no job of the task {selection.task!r} matches. {hint}", err=True)

    if total.more:
        click.echo("oms: older jobs were not searched; raise --scan", err=True)
        return FAILED
    return 0 if total.changed else NOTHING
