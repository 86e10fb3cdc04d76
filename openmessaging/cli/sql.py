"""`oms sql`: a query whose tables are queues."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from openmessaging.cli.options import connected, store_options
from openmessaging.cli.output import counting, print_json, print_table
from openmessaging.model.errors import OMSRuntimeException, error

if TYPE_CHECKING:
    from openmessaging.streaming import Query

SHOWN_ROWS = 1_000
_FORMATS = (".csv", ".jsonl", ".parquet")
_encode_lines = msgspec.json.Encoder(enc_hook=str).encode_lines


@click.command("sql")
@click.argument("query")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV.")
@click.option(
    "--output", "-o", type=click.Path(dir_okay=False, path_type=Path), help="Write a .csv, .jsonl or .parquet file."
)
@click.option("--skip-unreadable", is_flag=True, help="Leave out bodies that cannot be read, and count them.")
@click.option("--infer-all", is_flag=True, help="Infer the columns from all messages instead of a sample.")
@click.option("--registry", metavar="URL", help="The schema registry, if it is not the store's own.")
@click.option("--memory-limit", metavar="SIZE", help="Spill to temporary files beyond this, such as 500MB.")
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

    QUERY is in DuckDB's SQL; - reads it from standard input.
    Columns are the fields of the bodies, and _key, _time, _partition, _offset and _properties. No consumer group moves.
    With --json, each row is an object on a line. Needs the extra `sql`.

    \b
    oms sql "select origin, avg(delay) from flights group by 1" --url ./store
    oms sql "from orders where _time > now() - interval 1 hour" -o orders.parquet
    """
    if as_csv and (as_json or output):
        raise click.UsageError("--csv goes with neither --json nor --output.")
    if output is not None and output.suffix.lower() not in _FORMATS:
        raise click.UsageError(f"--output must end with one of {', '.join(_FORMATS)}.")
    from openmessaging.streaming import Query

    text = sys.stdin.read() if query == "-" else query
    skipped = _Skipped()
    with (
        connected(url) as mq,
        counting("messages read") as progress,
        Query(mq, text, on_unreadable=skipped.add if skip_unreadable else None, progress=progress, **options) as result,
    ):
        rows: list[list[Any]] | None = None
        if output is not None:
            count = _save(result, output)
        elif as_csv or as_json:
            _write(result, ".csv" if as_csv else ".jsonl", sys.stdout.buffer)
        else:
            rows = _first_rows(result)
    if rows is not None:
        print_table(result.schema.names, rows[:SHOWN_ROWS])
        if len(rows) > SHOWN_ROWS:
            click.echo(f"oms: only the first {SHOWN_ROWS:,} rows; --csv, --json and --output give all", err=True)
    elif output is not None and as_json:
        print_json({"file": str(output), "rows": count, "skipped": skipped.count})
    elif output is not None:
        click.echo(f"{count:,} rows written to {output}")
    if skipped.count:
        click.echo(f"oms: skipped {skipped.count:,} unreadable; the first: {skipped.first}", err=True)


class _Skipped:
    def __init__(self) -> None:
        self.count, self.first = 0, ""

    def add(self, failure: OMSRuntimeException) -> None:
        self.count += 1
        self.first = self.first or failure.reason


def _first_rows(result: Query) -> list[list[Any]]:
    """Format the first rows for display, and one more to tell whether the result is longer. No number is rounded."""
    import pyarrow as pa

    rows: list[list[Any]] = []
    for batch in result:
        columns = [_values(column) for column in batch.slice(0, SHOWN_ROWS + 1 - len(rows)).columns]
        rows += [[_cell(value) for value in row] for row in zip(*columns, strict=True)]
        if len(rows) > SHOWN_ROWS:
            break
    for at, kind in enumerate(result.schema.types):
        if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind):
            width = max([len(result.schema.names[at]), *(len(row[at] or "") for row in rows)])
            for row in rows:
                row[at] = (row[at] or "").rjust(width)
    return rows


def _cell(value: Any) -> Any:
    if isinstance(value, dict | list):
        return _encode_lines([value]).decode().rstrip()
    return value if value is None or isinstance(value, str) else str(value)


def _values(column: Any) -> list[Any]:
    """A column as Python values that JSON can hold. DuckDB's sums of integers are decimals, and become integers."""
    import pyarrow as pa

    if pa.types.is_timestamp(column.type) and column.type.unit == "ns":
        column = column.cast(pa.string())  # Python's times end at microseconds
    try:
        values: list[Any] = column.to_pylist(maps_as_pydicts="lossy")
    except (OverflowError, ValueError) as cause:
        text = f"a value of the type {column.type} cannot be printed: {cause}"
        raise error(1418, text, next_step="Cast the column to varchar, or write Parquet", field="query") from None
    if pa.types.is_decimal(column.type) and column.type.scale == 0:
        return [None if each is None else int(each) for each in values]
    if pa.types.is_interval(column.type):
        return [each and f"P{each.months}M{each.days}DT{each.nanoseconds / 1e9:.6f}S" for each in values]
    return values


def _save(result: Query, path: Path) -> int:
    """Write a file whole or not at all."""
    partial = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        with partial.open("wb") as file:
            count = _write(result, path.suffix.lower(), file)
        partial.replace(path)
    except OSError as cause:
        if isinstance(cause, OMSRuntimeException):
            raise
        step = "Give another --output"
        raise error(1418, f"{path} cannot be written: {cause.strerror or cause}", next_step=step) from None
    finally:
        partial.unlink(missing_ok=True)
    return count


def _write(result: Query, suffix: str, file: Any) -> int:
    count, names = 0, result.schema.names
    if suffix != ".csv" and (twice := [name for name in names if names.count(name) > 1]):
        raise error(1418, f"two columns are named {twice[0]}", next_step="Rename one with AS", field="query")
    if suffix == ".parquet":
        import pyarrow.parquet

        with pyarrow.parquet.ParquetWriter(file, result.schema) as writer:
            for batch in result:
                writer.write_batch(batch)
                count += len(batch)
        return count
    if suffix == ".csv":
        file.write(_csv([names]))
    for batch in result:
        rows = zip(*map(_values, batch.columns), strict=True)
        if suffix == ".csv":
            file.write(_csv([_cell(value) for value in row] for row in rows))
        else:
            file.write(_encode_lines([dict(zip(names, row, strict=True)) for row in rows]))
        count += len(batch)
    return count


def _csv(rows: Iterable[Iterable[Any]]) -> bytes:
    """Encode rows as CSV. Arrow's writer refuses nested columns, and every queue has one."""
    import csv
    import io

    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    return text.getvalue().encode()
