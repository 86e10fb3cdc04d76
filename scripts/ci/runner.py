"""Running one part: its installations, commands and tests, one after the other."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from . import ROOT
from .parts import Part
from .results import Outcome, worst

Files = dict[str, list[str]]
"""A part's test files, grouped by the system that they need. The empty key has those that need none."""


def collect() -> dict[str, Files]:
    """The files of all tests by part. Exits if a test cannot be collected, or belongs to no part."""
    with tempfile.TemporaryDirectory() as folder:
        listing = Path(folder, "parts.json")
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "", f"--write-parts={listing}"]
        done = subprocess.run(command, cwd=ROOT, env=_environment(), capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode:
            sys.exit(f"{done.stdout[-4000:]}{done.stderr}ci: the tests cannot be collected")
        found: dict[str, Files] = json.loads(listing.read_text())
        return found


def steps(part: Part, files: Files) -> Iterator[str]:
    """The command lines of a part. Each system gets a pytest of its own, so its server ends before the next starts."""
    lines = list(part.commands)
    for system, paths in () if part.tests_by_command else files.items():
        options = f"--part={part.name} --system={system} -n {0 if system else part.workers} --durations=5"
        lines.append(f"python -m pytest -m '' {options} {shlex.join(paths)}")
    return (f"scripts/with_go.sh env {line}" if "go" in (*part.needs, *files) else line for line in lines)


def run(part: Part, files: Files) -> tuple[Outcome, int]:
    """Run a part, and return its outcome and seconds. Installing counts neither for those nor for its limit."""
    needs = dict.fromkeys(filter(None, (*part.needs, *files)))
    if needs and execute([f"scripts/install.sh {' '.join(needs)}"]) is not Outcome.PASSED:
        return Outcome.NOT_STARTED, 0
    began = time.monotonic()
    return execute(steps(part, files), part.minutes * 60), round(time.monotonic() - began)


def execute(lines: Iterable[str], limit: float = Part.minutes * 60) -> Outcome:
    """Run each command line once, also after one has failed, for at most `limit` seconds together."""
    began = time.monotonic()
    outcomes: list[Outcome] = []
    for line in lines:
        print(f"ci: {line if len(line) < 200 else line[:200] + '…'}", flush=True)
        process = subprocess.Popen(  # noqa: S602 - lines of the table
            line, shell=True, cwd=ROOT, env=_environment(), stdin=subprocess.DEVNULL, start_new_session=True
        )
        try:
            code = process.wait(began + limit - time.monotonic())
        except subprocess.TimeoutExpired:
            return worst([*outcomes, Outcome.TIMED_OUT])
        finally:
            _end(process)
        outcomes.append(next((each for each in Outcome if each.exit_code == code), Outcome.FAILED))
    return worst(outcomes)


def _end(process: subprocess.Popen[bytes]) -> None:
    """End a command and what it has left behind. An interrupt first lets pytest stop its servers and report."""
    with contextlib.suppress(ProcessLookupError):
        try:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(30)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _environment() -> dict[str, str]:
    programs = Path(sys.executable).parent
    # Options for make or pytest, such as -k, would let a part pass that has not run whole.
    # Many container images set PYTHONUNBUFFERED, which would hide output that users never get.
    dropped = ("PYTHONDONTWRITEBYTECODE", "PYTHONUNBUFFERED", "PYTEST_ADDOPTS", "MAKEFLAGS", "MAKELEVEL")
    return {name: value for name, value in os.environ.items() if name not in dropped} | {
        "CI": "1",  # a test whose system is missing is not skipped
        "DAY": time.strftime("%y%m%d", time.gmtime()),
        "OMS": str(programs / "oms"),  # the server for the tests in clients/
        "PATH": os.pathsep.join([str(programs), os.environ["PATH"], "/usr/sbin"]),
    }
