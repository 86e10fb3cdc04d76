"""`make test` on any system: python scripts/run_tests.py [OPTIONS FOR PYTEST]

It sets up .venv if that is needed, and runs the main tests of every package.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence

import environment
from ci.core import CORE_TESTS

WORKERS = 3
"""One more than a small machine has cores, since many tests wait for a server or a timer."""
ON_WINDOWS = ("app/", "broker/", "cli/", "runtime/", "storage/")
"""The tests in other folders need Unix."""


def main(options: Sequence[str]) -> int:
    """Run the tests, and return the exit code of pytest."""
    # Tests start hundreds of processes. Without stored bytecode, each would compile every module again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    python = environment.for_development().python

    paths = [f"tests/{path}" for path in CORE_TESTS if os.name != "nt" or path.startswith(ON_WINDOWS)]
    command = [str(python), "-m", "pytest", "-n", str(WORKERS), "--suite", "core", *options, *paths]

    # Ctrl-C reaches pytest too, which then needs time to stop its servers and report.
    signal.signal(signal.SIGINT, lambda *_: None)
    return subprocess.call(command, cwd=environment.ROOT)  # noqa: S603


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("setup: interrupted")
