"""The shape of a benchmark program, and the measuring tools that several of them use."""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from openmessaging.benchmark.suite import loop_factory

BATCH = 500
MIN_SECONDS = 10.0
"""The least time that a published rate is measured for."""


class Table(NamedTuple):
    """Figures, after a caption that says what was measured and with which durability. A float is rounded."""

    caption: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str | float]]

    def __str__(self) -> str:
        head, *rows = (f"| {' | '.join(map(cell, row))} |" for row in (self.columns, *self.rows))
        return "\n".join((self.caption, "", head, "|---" * len(self.columns) + "|", *rows))


def cell(value: str | float) -> str:
    """A text as it is, and a number with its whole part, or three digits if that is more."""
    if isinstance(value, str):
        return value
    decimals = 0 if isinstance(value, int) else (abs(value) < 99.95) + (abs(value) < 9.995)
    return f"{value:,.{decimals}f}"


def log_row(row: Sequence[str | float]) -> None:
    """Print a finished row to standard error, so that a later failure does not lose it."""
    print(*map(cell, row), sep=" | ", file=sys.stderr)


def main(measure: Callable[[float], Sequence[Table]]) -> None:
    """Run a program's `measure(scale)`, and print its tables as Markdown."""
    parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
    parser.add_argument("--scale", type=_positive, default=1.0, help="a factor for sizes, durations and repeats")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that servers and files are removed
    print(*measure(parser.parse_args().scale), sep="\n\n")


def _positive(text: str) -> float:
    if not 0 < (number := float(text)) <= 1000:
        raise argparse.ArgumentTypeError("give a number above 0, up to 1000")
    return number


def scaled(count: int, scale: float, step: int = 1) -> int:
    """A count times a scale, in whole steps and at least one."""
    return max(1, round(count * scale / step)) * step


def call(function: Callable[..., object], *arguments: object) -> list[str]:
    """The command line that runs a function in a new Python process."""
    module = sys.modules[function.__module__].__spec__.name
    return [sys.executable, "-c", f"from {module} import {function.__name__} as function; function(*{arguments!r})"]


@contextmanager
def folder() -> Iterator[Path]:
    """A fresh temporary directory."""
    with tempfile.TemporaryDirectory(prefix="oms-bench-") as path:
        yield Path(path)


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on the event loop that `oms bench` uses."""
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(coroutine)


def percentile(values: Sequence[float], share: float) -> float:
    """The percentile of the values; `share` is 0.99 for p99."""
    return sorted(values)[min(int(len(values) * share), len(values) - 1)]


def resident_mb(pid: int | None = None) -> float:
    """The resident memory of a process; by default of this one."""
    return psutil.Process(pid).memory_info().rss / 1e6


def cpu_seconds(pid: int) -> float:
    """The CPU time that a process and its ended children have used."""
    return sum(psutil.Process(pid).cpu_times()[:4])


def disk_mb_per_second(mib: int) -> float:
    """The speed of a sequential write with one sync at its end."""
    block = os.urandom(1 << 20)
    with tempfile.TemporaryFile(buffering=0) as file:
        start = time.perf_counter()
        for _ in range(mib):
            file.write(block)
        os.fsync(file.fileno())
        return mib * len(block) / 1e6 / (time.perf_counter() - start)
