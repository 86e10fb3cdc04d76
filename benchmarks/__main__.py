"""Measure sections of benchmarks/results.md, and write them into it. The exit code is 1 if any has a failure."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from benchmarks import page, tables
from benchmarks.sections import HEADLINE, SECTIONS, Section
from openmessaging import OMSRuntimeException
from openmessaging.benchmark.series import read_series

ROOT = Path(__file__).parent.parent
QUICK_SCALE = 0.02
TIMEOUT = 1800
"""Seconds for one command."""


class Measured(NamedTuple):
    """The outcome of a section."""

    parts: list[str]
    failed: bool
    headline: str = ""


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


def by_program(section: Section, *, quick: bool) -> Measured:
    arguments = ["-m", f"benchmarks.{section.name}", *(["--scale", str(QUICK_SCALE)] if quick else [])]
    code, output = python(*arguments)
    command = f"`python {' '.join(arguments)}`"
    return Measured([f"**{command} failed.**"] if code else [output, f"Command: {command}."], failed=bool(code))


def by_workloads(section: Section, raw: Path, *, quick: bool) -> Measured:
    shutil.rmtree(raw, ignore_errors=True)
    parts, failed, headline = [], False, ""
    for number, runs in enumerate(section.runs, 1):
        arguments, output = runs.arguments(quick=quick), raw / str(number) if len(section.runs) > 1 else raw
        code, _ = python("-m", "openmessaging.cli", *arguments, "--output", str(output))
        failed |= bool(code)
        parts.append(f"```sh\noms {' '.join(arguments)}\n```")
        try:
            series, _ = read_series(output)
        except OMSRuntimeException:
            parts.append("**It failed before its first result.**")
            continue
        if code and not any(each.failed for each in series):
            parts.append("**It failed before its last run.**")
        parts += tables.described(series, runs.pairs)
        if section.name == HEADLINE:
            headline = str(tables.side_by_side(series, ranges=False))
    return Measured(parts, failed, headline)


def measure(sections: Sequence[Section], results: Path, readme: Path, raw: Path, *, quick: bool) -> list[str]:
    """Measure sections and write each as soon as it is there. Returns the names of those with a failure."""
    here, failures = page.this_machine(), []
    for section in sections:
        began, date = time.monotonic(), datetime.now(UTC).date()
        print(f"== {section.name}", flush=True)
        found = (
            by_workloads(section, raw / section.name, quick=quick) if section.runs else by_program(section, quick=quick)
        )
        text = "\n\n".join(filter(None, (section.about, *found.parts, f"Section `{section.name}`, {date}.")))
        results.write_text(page.updated(results.read_text() if results.exists() else "", {section.title: text}, here))
        if section.name == HEADLINE:
            headline = f"On {here}.\n{found.headline}" if found.headline else "The last measurement failed."
            readme.write_text(page.with_headline(readme.read_text(), headline))
        failures += [section.name] * found.failed
        print(f"== {section.name}: {'FAILED after ' * found.failed}{time.monotonic() - began:.0f} s", flush=True)
    return failures


def main() -> int:
    names = [section.name for section in SECTIONS]
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--quick", metavar="DIR", help="only try the commands, briefly, and write everything to DIR")
    given = parser.parse_args()
    if unknown := [name for name in given.sections if name not in names]:
        parser.error(f"there is no section {unknown[0]}; choose from {', '.join(names)}")
    results, readme, raw = ROOT / "benchmarks" / "results.md", ROOT / "README.md", ROOT / "build" / "bench"
    if given.quick:
        raw = Path(given.quick).absolute() / "bench"
        try:
            raw.mkdir(parents=True, exist_ok=True)
        except OSError as cause:
            parser.error(f"{given.quick}: {cause.strerror}")
        results, readme = raw / results.name, Path(shutil.copyfile(readme, raw / readme.name))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process that is started compiles its modules
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    chosen = [section for section in SECTIONS if section.name in (given.sections or names)]
    try:
        failures = measure(chosen, results, readme, raw, quick=bool(given.quick))
    except KeyboardInterrupt:
        print(f"interrupted; the sections that were finished are in {results}", file=sys.stderr)
        return 130
    print(f"wrote {results}" + (f"; failures in {', '.join(failures)}" if failures else ""))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
