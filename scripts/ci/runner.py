"""Runs a suite: its installations, its commands and its tests, one after the other."""

from __future__ import annotations

import json
import shlex
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from . import ROOT
from .outcome import Outcome, worst
from .shell import execute
from .suites import Case, Suite

LOGS = ROOT / "build" / "logs"


def collect() -> dict[str, list[Case]]:
    """Return all tests by the name of their suite. Exits if a test cannot be collected, or belongs to no suite."""
    log = _new_log("collect")

    # The tests of AMQP 1.0 import its client, which `make setup` leaves out.
    if execute("scripts/install.sh proton", log) is not Outcome.PASSED:
        sys.exit(Outcome.NOT_STARTED.exit_code)

    with tempfile.TemporaryDirectory() as folder:
        listing = Path(folder, "suites.json")
        command = shlex.join(["python", "-m", "pytest", "--quiet", "-m", "", f"--write-suites={listing}"])
        if execute(command, log) is not Outcome.PASSED:
            sys.exit("ci: the tests cannot be collected; see the errors above")

        suites = json.loads(listing.read_text())

    return {name: [Case(*fields) for fields in cases] for name, cases in suites.items()}


def run(suite: Suite, cases: Sequence[Case]) -> Outcome:
    """Install what a suite needs, and run each of its commands once, also after one has failed."""
    log = _new_log(suite.name)

    systems = {system for case in cases for system in (case.system, *case.other_systems) if system}
    needs = sorted(systems.union(suite.needs))
    if needs and execute(shlex.join(["scripts/install.sh", *needs]), log) is not Outcome.PASSED:
        return Outcome.NOT_STARTED

    commands = list(suite.commands)
    if not suite.commands_run_tests:
        commands += pytest_commands(suite, cases)

    return worst(execute(command, log) for command in commands)


def pytest_commands(suite: Suite, cases: Sequence[Case]) -> Iterator[str]:
    """Yield the commands that run a suite's tests, with the soak tests last.

    Each system gets a pytest of its own, so that its server ends before the next one starts.
    """
    files: dict[tuple[bool, str], set[str]] = defaultdict(set)
    for case in cases:
        files[case.tier == "soak", case.system].add(case.id.partition("::")[0])

    for (is_soak, system), paths in sorted(files.items()):
        marker = "soak" if is_soak else "not soak"
        options = [f"--suite={suite.name}", f"--system={system}", "-m", marker, "--durations=5"]
        if not is_soak and not system:
            options += ["-n", str(suite.workers)]

        yield shlex.join(["python", "-m", "pytest", *options, *sorted(paths)])


def _new_log(name: str) -> Path:
    LOGS.mkdir(parents=True, exist_ok=True)
    log = LOGS / f"{name}.log"
    log.write_text("")
    return log
