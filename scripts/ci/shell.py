"""Runs one command line, logs its output, and ends whatever it leaves behind."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import time
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from . import ROOT
from .outcome import Outcome

TIME_LIMIT = 3 * 3600
"""Seconds after which a command is taken to hang. Tests have their own timeout, but it cannot end a frozen Python."""
_GRACE = 30
"""Seconds in which an interrupted pytest may stop its servers and report."""

# Options for make or pytest, such as -k, would let a suite pass that has not run whole.
# Many container images set PYTHONUNBUFFERED, which would hide that users never get some output.
_DROPPED_VARIABLES = ("MAKEFLAGS", "MAKELEVEL", "PYTEST_ADDOPTS", "PYTHONDONTWRITEBYTECODE", "PYTHONUNBUFFERED")


def execute(command: str, log: Path, limit: float = TIME_LIMIT) -> Outcome:
    """Run a command for at most `limit` seconds. Its output is printed, and appended to the log."""
    print(f"ci: {textwrap.shorten(command, 200)}", flush=True)

    # The command writes to the file and not to a pipe, which a server that it leaves behind would hold open.
    with log.open("a") as writer, log.open(errors="replace") as reader:
        print(f"$ {command}", file=writer, flush=True)
        reader.seek(0, os.SEEK_END)

        process = subprocess.Popen(  # noqa: S602 - the commands are those of the suites
            command,
            shell=True,
            cwd=ROOT,
            env=_environment(),
            stdin=subprocess.DEVNULL,
            stdout=writer,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            return _follow(process, reader, limit)
        finally:
            _end(process)
            print(reader.read(), end="", flush=True)


def _follow(process: subprocess.Popen[bytes], output: TextIO, limit: float) -> Outcome:
    """Print a command's output until it ends or its time is up."""
    deadline = time.monotonic() + limit
    while time.monotonic() < deadline:
        try:
            return Outcome.from_exit_code(process.wait(0.5))
        except subprocess.TimeoutExpired:
            print(output.read(), end="", flush=True)

    return Outcome.TIMED_OUT


def _end(process: subprocess.Popen[bytes]) -> None:
    """Interrupt a command that still runs, and then kill all that is left of its process group."""
    with suppress(ProcessLookupError):
        try:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_GRACE)
        finally:
            os.killpg(process.pid, signal.SIGKILL)

    process.wait()


def _environment() -> dict[str, str]:
    programs = Path(sys.executable).parent
    inherited = {name: value for name, value in os.environ.items() if name not in _DROPPED_VARIABLES}
    return inherited | {
        "CI": "1",  # a test whose system is missing is not skipped
        "DAY": time.strftime("%y%m%d", time.gmtime()),
        "OMS": str(programs / "oms"),  # the server for the tests in clients/
        "PATH": os.pathsep.join([str(programs), os.environ["PATH"], "/usr/sbin"]),
    }
