"""Output of commands: JSON, tables, bodies and progress. Terminal libraries are imported only on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def print_json(document: Any) -> None:
    """A document on one line; structures are written as objects."""
    sys.stdout.write(msgspec.json.encode(document).decode() + "\n")


def print_result(document: Any, text: str, as_json: bool) -> None:
    """Print a command's result: the document with --json, else the text."""
    if as_json:
        print_json(document)
    else:
        print(text)


def print_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """A table: framed on a terminal; else columns with two spaces between, nothing cut. Numbers go to the right."""
    columns = list(map(escape_controls, columns))
    texts = [[_cell(value) for value in row] for row in rows]
    filled = [[row[at] for row in rows if row[at] is not None] for at in range(len(columns))]
    right = [bool(values) and all(isinstance(value, int | float) for value in values) for values in filled]
    if sys.stdout.isatty():
        _print_framed(columns, texts, right)
        return
    widths = [max(map(len, column)) for column in zip(columns, *texts, strict=True)]
    for line in (columns, *texts):
        cells = (
            text.rjust(width) if is_right else text.ljust(width)
            for text, width, is_right in zip(line, widths, right, strict=True)
        )
        print("  ".join(cells).rstrip())


def print_fields(fields: dict[str, object]) -> None:
    """Names and values, one per line."""
    width = max(map(len, fields)) + 2
    for name, value in fields.items():
        print(f"{name:<{width}}{_cell(value)}")


def as_text(body: bytes) -> str:
    """A body as text when it is UTF-8, else as `hex:` and its bytes; on a terminal without control characters."""
    try:
        text = body.decode()
    except UnicodeDecodeError:
        return f"hex:{body.hex()}"
    return escape_controls(text) if sys.stdout.isatty() else text


def escape_controls(text: str) -> str:
    """Escape terminal control characters."""
    return "".join(mark if mark.isprintable() else repr(mark)[1:-1] for mark in text)


def as_time(ms: int | None) -> str:
    """Format a time in UTC. A time outside the years 1 to 9999 is put in words, so that it does not fail a table."""
    if ms is None:
        return ""

    try:
        moment = _EPOCH + timedelta(milliseconds=ms)
    except OverflowError:
        return "after the year 9999" if ms > 0 else "before the year 1"
    return moment.isoformat(" ", "seconds").replace("+00:00", "Z")


def as_size(size: int) -> str:
    """Format a number of bytes with a unit, such as `1.5 MiB`."""
    for unit, name in ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")):
        if size >= unit:
            return f"{size / unit:,.1f} {name}"
    return counted(size, "byte")


def counted(count: int, noun: str, plural: str = "") -> str:
    """A count with its noun: `1 row`, `2,000 rows`. Give `plural` if adding an s does not form it."""
    return f"1 {noun}" if count == 1 else f"{count:,} {plural or noun + 's'}"


@contextmanager
def counting(label: str) -> Iterator[Callable[[int], None]]:
    """Show a running count on a terminal. Yields a function to call with each increment."""
    if not sys.stderr.isatty():
        yield lambda more: None  # noqa: ARG005 - nothing to show
        return
    from rich.console import Console
    from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    columns = (SpinnerColumn(), TextColumn(label + " {task.completed:,.0f}"), TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(label, total=None)
        yield lambda more: progress.advance(task, more)


def _cell(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, int) and not isinstance(value, bool):
        return f"{value:,}"
    return f"{value:,.2f}" if isinstance(value, float) else escape_controls(str(value))


def _print_framed(columns: Sequence[str], texts: list[list[str]], right: list[bool]) -> None:
    from rich.box import SIMPLE_HEAD
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(box=SIMPLE_HEAD, pad_edge=False)
    for name, is_right in zip(columns, right, strict=True):
        table.add_column(Text(name), justify="right" if is_right else "left", overflow="fold")
    for line in texts:
        table.add_row(*map(Text, line))
    Console().print(table)
