"""`oms connect verify` and `recopy`: finding where a copy differs from its source, and mending it."""

from __future__ import annotations

import asyncio
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.connect.common import Command, note, system_options, systems
from openmessaging.cli.connect.manage import pipeline_argument, pipeline_or_name
from openmessaging.cli.diff import DIFFERENT
from openmessaging.cli.options import confirm, duration, yes_option
from openmessaging.cli.output import counted, escape_controls, print_json, print_table
from openmessaging.connectors.lint import checked
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.worker import Connect

if TYPE_CHECKING:
    from openmessaging.connectors.builtin.verify.compare import Comparison, Verdict
    from openmessaging.connectors.builtin.verify.ledger import Difference

tables_argument = click.argument("tables", metavar="[TABLE]...", nargs=-1)
_NOTE_EVERY = 10.0
"""Seconds between lines of progress where there is no terminal."""


@click.command("verify", cls=Command)
@pipeline_argument
@tables_argument
@click.option("--ignore", metavar="COLUMN", multiple=True, help="Leave out this column of the copy. Can be repeated.")
@click.option(
    "--wait",
    type=duration,
    default="5s",
    show_default=True,
    metavar="TIME",
    help="Keep rechecking rows that differ, until none has caught up for this long.",
)
@click.option(
    "--limit",
    type=click.IntRange(0),
    default=20,
    show_default=True,
    help="Maximum number of differences to list per table.",
)
@system_options
def verify(
    pipeline: str,
    tables: tuple[str, ...],
    ignore: tuple[str, ...],
    wait: float,
    limit: int,
    url: str | None,
    state: str | None,
    as_json: bool,
) -> int:
    """Compare the tables that a pipeline reads with those that its sql sinks write, and list the differences.

    It reads both databases from this process and changes nothing. The pipeline may be running.
    The exit code is 4 if they differ.
    """
    from openmessaging.connectors.builtin.verify.compare import verify as compare  # SQLAlchemy is slow to import

    given = pipeline_or_name(pipeline)
    found = asyncio.run(_applied(given, url, state)) if isinstance(given, str) else checked(pipeline)
    with _progress() as progress:
        verdict = compare(found, tables, ignore=ignore, wait=wait, limit=limit, progress=progress)
    if as_json:
        print_json(verdict)
    else:
        _print(verdict, pipeline)
    return 0 if verdict.equal else DIFFERENT


async def _applied(name: str, url: str | None, state: str | None) -> Pipeline:
    async with systems(url, state) as (mq, kept):
        return await Connect(mq, state=kept).applied(name)


def _print(verdict: Verdict, pipeline: str) -> None:
    """Print the differences, what could not be compared, and what to do next."""
    _print_tables(verdict)
    _print_caveats(verdict)

    to_recopy = [name for table in verdict.tables if _may_be_mended(table) for name in table.sources]
    if to_recopy:
        command = shlex.join(["oms", "connect", "recopy", pipeline, *dict.fromkeys(to_recopy)])
        note(f"The copy differs. If the pipeline is only behind, raise --wait. If not, run `{command}`.")
    elif verdict.equal and verdict.tables:
        note("The copy equals the source.")


def _print_tables(verdict: Verdict) -> None:
    """List the rows that differ, and then the counts of each table."""
    several_sinks = len({each.sink for each in verdict.tables}) > 1
    rows = []
    for table in verdict.tables:
        name = f"{table.sink}: {table.copy}" if several_sinks else table.copy
        for difference in table.differences:
            print(escape_controls(f"{name}: {_describe(difference)}"))

        counts = table.missing, table.extra, table.changed
        unlisted = sum(counts) - sum(each.count for each in table.differences)
        if unlisted and table.differences:
            print(escape_controls(f"{name}: and {unlisted:,} more; --limit lists them"))
        rows.append((", ".join(table.sources), name, table.source_rows, table.copy_rows, *counts))

    if any(each.differences for each in verdict.tables):
        print()
    print_table(("source", "copy", "source rows", "copy rows", "missing", "extra", "changed"), rows)


def _print_caveats(verdict: Verdict) -> None:
    """Explain which rows and columns could not be compared."""
    for text in verdict.notes:
        note(f"{text}.")
    for name, count in verdict.refused.items():
        note(f"The transforms fail on {counted(count, 'row')} of {name}.")

    changing = sum(each.changing for each in verdict.tables)
    if changing:
        note(f"{counted(changing, 'row')} kept changing on both sides, and could not be compared.")

    for table in verdict.tables:
        if table.lossy:
            options = shlex.join(part for name in table.lossy for part in ("--ignore", name))
            note(
                f"{', '.join(table.sources)} has values in {', '.join(table.lossy)} that no copy keeps, such as a zero "
                f"date or an array's bounds. Change them at the source, or leave them out with `{options}`."
            )


def _may_be_mended(table: Comparison) -> bool:
    """Whether a table has differences that may be gone after it is copied again."""
    lost = sum(each.kind == "changed" and each.columns.keys() <= set(table.lossy) for each in table.differences)
    return table.missing + table.extra + table.changed > lost


def _describe(difference: Difference) -> str:
    key = ", ".join(f"{name}={value}" for name, value in difference.key.items()) or "a row of nulls"
    columns = "".join(
        f"; {name} is {_shown(values.source)} at the source, {_shown(values.copy)} in the copy"
        for name, values in difference.columns.items()
        if difference.kind == "changed"
    )
    return f"{difference.kind} {key}{columns}" + (f" ({difference.count:,} times)" if difference.count > 1 else "")


def _shown(text: str | None) -> str:
    return "NULL" if text is None else f"'{text}'"


@contextmanager
def _progress() -> Iterator[Callable[[str, int, int], None]]:
    """A bar on a terminal, and else a line now and then."""
    if not sys.stderr.isatty():
        noted_at = time.monotonic()

        def write(label: str, count: int, _: int) -> None:
            nonlocal noted_at
            if time.monotonic() - noted_at >= _NOTE_EVERY:
                noted_at = time.monotonic()
                note(f"reading {label}: {counted(count, 'row')}")

        yield write
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn

    columns = TextColumn("{task.description}", markup=False), BarColumn(), TextColumn("{task.completed:,} rows")
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("connecting", total=None)
        yield lambda label, count, estimate: bar.update(
            task, description=escape_controls(label), completed=count, total=max(estimate, count + 1)
        )


@click.command("recopy", cls=Command)
@pipeline_argument
@tables_argument
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Copy every table again, starting from a new position in the database's log.",
)
@yes_option
@system_options
def recopy(
    pipeline: str,
    tables: tuple[str, ...],
    everything: bool,
    yes: bool,
    url: str | None,
    state: str | None,
    as_json: bool,
) -> Any:
    """Empty the copies of some tables and copy them again. The other tables keep their offsets.

    Workers start copying at once, unless the pipeline is paused. If you run the pipeline with `oms connect run`, stop
    it first. Its next run copies the tables.
    """
    if bool(tables) == everything:
        raise click.UsageError("Name the tables, or give --all.")
    given = pipeline_or_name(pipeline)
    name = given if isinstance(given, str) else given.name
    confirm(f"Empty the copy of {', '.join(tables) or 'every table'} of {name}, and fill it again?", yes)

    async def change() -> None:
        async with systems(url, state) as (mq, kept):
            chosen = await Connect(mq, state=kept).recopy(given, tables or None)
        if as_json:
            print_json({"name": name, "tables": chosen})
        else:
            print(escape_controls(f"{name}: {', '.join(chosen)} will be copied again as soon as the pipeline runs"))

    return change()


COMMANDS = (verify, recopy)
