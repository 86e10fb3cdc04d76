"""Measure sections of measurements/results.md, and write them into it. The exit code is 1 if any has a failure."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

from measurements import chart, page, tables
from measurements.common import MIN_SECONDS
from measurements.sections import PROGRAMS, QUICK_SCALE, RUNS, SYSTEMS, Runs, Section
from openmessaging.benchmark.results.series import files_of

ROOT = Path(__file__).parent.parent
TIMEOUT = 3600
"""Seconds for one command."""


class Output(NamedTuple):
    """The places that are written to."""

    results: Path
    chart: Path
    raw: Path
    """The directory that keeps the results of each `oms bench run`."""

    def write(self, section: Section, text: str, date: str, machine: str) -> None:
        """Replace a section of the page."""
        body = "\n\n".join(filter(None, (section.about, text, f"Section `{section.name}`, {date}.")))
        before = self.results.read_text() if self.results.exists() else ""
        self.results.write_text(page.updated(before, {section.title: body}, machine))


def python(*arguments: str) -> tuple[int, str]:
    """Run Python to its end, and return its exit code and output. Progress and errors go to standard error."""
    with subprocess.Popen([sys.executable, *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate(timeout=TIMEOUT)
        except subprocess.TimeoutExpired:
            print(f"stopped after {TIMEOUT} s", file=sys.stderr)
            return 1, ""
        finally:
            process.terminate()  # on which it stops its servers
    return process.returncode, output.strip()


def measure_program(section: Section, output: Output, *, quick: bool) -> bool:
    """Run a program and write its section. Returns whether it succeeded."""
    code, text = python("-m", f"measurements.{section.name}", *(["--scale", str(QUICK_SCALE)] if quick else []))
    output.write(section, "**It failed.**" if code else text, str(datetime.now(UTC).date()), page.this_machine())
    return not code


def measure_runs(runs: Runs, output: Output, *, quick: bool) -> bool:
    """Run a command, and keep its earlier results in `NAME.previous`. Returns whether it succeeded."""
    folder = output.raw / runs.name
    if files_of(folder):
        shutil.rmtree(previous := folder.with_suffix(".previous"), ignore_errors=True)
        folder.rename(previous)
    code, _ = python("-m", "openmessaging.cli", *runs.arguments(quick=quick), "--output", str(folder))
    return not code


def write_systems(output: Output, *, quick: bool) -> bool:
    """Write the section on the six systems from stored results. Returns whether all runs are there and good."""
    if missing := [runs.name for runs in RUNS if not files_of(output.raw / runs.name)]:
        print(f"{SYSTEMS.name} is not written: {output.raw} lacks {', '.join(missing)}; measure those", file=sys.stderr)
        return False
    found = tables.Systems([output.raw / runs.name for runs in RUNS], least_seconds=0 if quick else MIN_SECONDS)
    commands = "\n".join(f"oms {' '.join(runs.arguments(quick=quick))}" for runs in RUNS)
    machine = page.described(found.host) if found.host else page.this_machine()
    output.write(SYSTEMS, "\n\n".join((*found.parts(), f"```sh\n{commands}\n```")), found.date, machine)
    return not found.failures


def draw_chart(output: Output) -> bool:
    """Draw the README's chart from the results. Returns whether all of its figures were clean."""
    try:
        picture = chart.draw(output.results.read_text())
    except chart.NotCleanError as cause:
        print(f"the chart is not drawn, because {cause}; measure that again", file=sys.stderr)
        return False

    output.chart.write_text(picture)
    return True


def steps(names: Sequence[str], *, stored: bool) -> Iterator[tuple[str, Callable[..., bool]]]:
    """The work for some sections or commands, by name."""
    chosen = [runs for runs in RUNS if runs.name in names or SYSTEMS.name in names]
    yield from ((runs.name, partial(measure_runs, runs)) for runs in chosen)
    if chosen or stored:
        yield SYSTEMS.name, write_systems
    yield from ((each.name, partial(measure_program, each)) for each in PROGRAMS if each.name in names)


def main() -> int:
    names = [each.name for each in (SYSTEMS, *RUNS, *PROGRAMS)]
    parser = argparse.ArgumentParser(prog="python -m measurements", description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--quick", metavar="DIR", help="only try the commands, briefly, and write everything to DIR")
    parser.add_argument("--stored", action="store_true", help="measure nothing; write `systems` from stored results")
    given = parser.parse_args()
    if given.stored and given.sections:
        parser.error("--stored takes no section")
    if unknown := [name for name in given.sections if name not in names]:
        parser.error(f"there is no section {unknown[0]}; choose from {', '.join(names)}")

    output = Output(
        ROOT / "measurements" / "results.md", ROOT / "docs/images/performance.svg", ROOT / "build" / "bench"
    )
    if given.quick:
        raw = Path(given.quick).absolute() / "bench"
        try:
            raw.mkdir(parents=True, exist_ok=True)
        except OSError as cause:
            parser.error(f"{given.quick}: {cause.strerror}")
        output = Output(raw / output.results.name, raw / output.chart.name, raw)

    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process that is started compiles its modules
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    failures = []
    try:
        for name, step in steps([] if given.stored else given.sections or names, stored=given.stored):
            print(f"== {name}", flush=True)
            began = time.monotonic()
            try:
                failed = not step(output, quick=bool(given.quick))
            except Exception:  # the remaining sections can still be measured
                traceback.print_exc()
                failed = True
            failures += [name] * failed
            print(f"== {name}: {'FAILED after ' * failed}{time.monotonic() - began:.0f} s", flush=True)
    except KeyboardInterrupt:
        print(f"interrupted; the sections that were finished are in {output.results}", file=sys.stderr)
        return 130

    if not given.quick and not draw_chart(output):
        failures.append("the chart")

    print(f"see {output.results}" + (f"; failures in {', '.join(failures)}" if failures else ""))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
