"""`oms sql`: a query whose tables are queues."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.options import connected, store_options
from openmessaging.cli.output import counted, counting, print_json, print_table
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.system.text import decoded

if TYPE_CHECKING:
    from openmessaging.streaming import Query

SHOWN_ROWS = 1_000
_FORMATS = (".csv", ".jsonl", ".parquet")


@click.command("sql")
@click.argument("query")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV.")
@click.option(
    "--output", "-o", type=click.Path(dir_okay=False, path_type=Path), help="Write a .csv, .jsonl or .parquet file."
)
@click.option("--skip-unreadable", is_flag=True, help="Leave out bodies that cannot be read, and count them.")
@click.option("--infer-all", is_flag=True, help="Infer the columns from all messages instead of a sample.")
@click.option("--registry", metavar="URL", help="The schema registry, if it is not the store's own.")
@click.option("--memory-limit", metavar="SIZE", help="Spill to temporary files above this much memory, such as 500MB.")
@store_options
def command(
    query: str,
    as_csv: bool,
    output: Path | None,
    skip_unreadable: bool,
    url: str | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Query queues with SQL, and join them with one another and with files.

    QUERY is in DuckDB's SQL; - reads it from standard input. A queue's columns are the fields of its message bodies,
    plus _key, _time, _partition, _offset and _properties. A query does not consume messages. With --json, each row is
    printed as one object per line. The command needs the `sql` extra.

    \b
    oms sql "select origin, avg(delay) from flights group by 1" --url ./store
    oms sql "from orders where _time > now() - interval 1 hour" -o orders.parquet
    """
    if as_csv and (as_json or output):
        raise click.UsageError("--csv cannot be used with --json or --output.")
    if output is not None and output.suffix.lower() not in _FORMATS:
        raise click.UsageError(f"--output must end with one of {', '.join(_FORMATS)}.")
    from openmessaging.streaming import Query
    from openmessaging.streaming.queries.output import shown_rows, write

    text = decoded(sys.stdin.buffer.read(), "standard input") if query == "-" else query
    skipped = _Skipped()
    with (
        connected(url) as mq,
        counting("messages read") as progress,
        Query(mq, text, on_unreadable=skipped.add if skip_unreadable else None, progress=progress, **options) as result,
    ):
        rows: list[list[str]] | None = None
        if output is not None:
            count = _save(result, output)
        elif as_csv or as_json:
            write(result.schema, result, ".csv" if as_csv else ".jsonl", sys.stdout.buffer)
        else:
            rows = shown_rows(result.schema, result, SHOWN_ROWS + 1)
    if rows is not None:
        print_table(result.schema.names, rows[:SHOWN_ROWS])
        if len(rows) > SHOWN_ROWS:
            click.echo(f"oms: only the first {SHOWN_ROWS:,} rows; --csv, --json and --output give all", err=True)
    elif output is not None and as_json:
        print_json({"file": str(output), "rows": count, "skipped": skipped.count})
    elif output is not None:
        click.echo(f"{counted(count, 'row')} written to {output}")
    if skipped.count:
        click.echo(f"oms: skipped {skipped.count:,} unreadable; the first: {skipped.first}", err=True)


class _Skipped:
    def __init__(self) -> None:
        self.count, self.first = 0, ""

    def add(self, failure: OMSRuntimeException) -> None:
        self.count += 1
        self.first = self.first or failure.reason


def _save(result: Query, path: Path) -> int:
    """Write a file whole or not at all."""
    from openmessaging.streaming.queries.output import write

    partial = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        with partial.open("wb") as file:
            count = write(result.schema, result, path.suffix.lower(), file)
        partial.replace(path)
    except OSError as cause:
        if isinstance(cause, OMSRuntimeException):
            raise
        step = "Give another --output"
        raise bad_argument(f"{path} cannot be written: {cause.strerror or cause}", next_step=step) from None
    finally:
        partial.unlink(missing_ok=True)
    return count
