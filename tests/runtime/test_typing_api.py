"""The typed surface (`tests/typing_api.py`) holds under both type checkers."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests import node

ROOT = Path(__file__).parent.parent.parent
PYRIGHT = ROOT / "tests" / "pyright"


def assert_passes(*command: str | Path) -> str:
    outcome = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert outcome.returncode == 0, outcome.stdout + outcome.stderr
    return outcome.stdout


@pytest.mark.slow
def test_mypy_gives_users_the_types_they_expect() -> None:
    # As for a user: none of this project's settings, and no findings inside the package.
    options = "--strict", "--config-file=", "--follow-imports=silent", "--cache-dir=build/mypy-api"
    assert_passes(sys.executable, "-m", "mypy", *options, "tests/typing_api.py")


@pytest.mark.system("node")
def test_pyright_gives_users_the_types_they_expect() -> None:
    node.install(PYRIGHT)
    program = PYRIGHT / "node_modules" / "pyright" / "index.js"
    printed = assert_passes("node", program, "--project", PYRIGHT, "--pythonpath", sys.executable, "--stats")
    assert "Found 1 source file" in printed
