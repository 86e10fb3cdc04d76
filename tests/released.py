"""The releases, taken from the history of this repository, to run their clients, servers and pages beside today's."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest

from openmessaging.testing.servers import OmsServer

ROOT = Path(__file__).parent.parent
FIRST, SECOND = RELEASES = ("eed657d", "8a04210c")
"""The commits whose programs and stores keep working."""


def released(commit: str = FIRST) -> Path:
    """The directory with the sources of a release. Skips the test where the history does not reach back to them."""
    there = ROOT / "build" / "released" / commit
    if there.exists():
        return there
    packed = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"needs the history of the repository with {commit}: {packed.stderr.decode().strip()}")
    there.parent.mkdir(parents=True, exist_ok=True)
    unpacked = tempfile.mkdtemp(dir=there.parent)
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as tar:
        tar.extractall(unpacked, filter="data")
    try:
        os.rename(unpacked, there)
    except OSError:
        assert there.exists()  # another worker was faster
    return there


def environment(sources: Path) -> dict[str, str]:
    """Variables with which Python imports the package from `sources`, the current directory notwithstanding."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("OMS_", "COVERAGE_"))}
    return kept | {"PYTHONPATH": str(sources), "PYTHONSAFEPATH": "1", "COLUMNS": "200", "NO_COLOR": "1"}


def run(sources: Path, *arguments: str, directory: Path | None = None, timeout: float = 120) -> str:
    """What `python ARGUMENTS` prints with the package from `sources`; fails with its output unless it ends with 0."""
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env=environment(sources),
        capture_output=True,
        text=True,
        timeout=timeout,
        stdin=subprocess.DEVNULL,
        check=False,
    )
    assert done.returncode == 0, f"{arguments}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def oms(sources: Path, *arguments: str, directory: Path | None = None) -> str:
    return run(sources, "-m", "openmessaging.cli", *arguments, directory=directory)


def server(sources: Path, folder: Path, *arguments: str) -> OmsServer:
    """`oms serve` of the package in `sources`, with HTTP. It is not started yet."""
    return OmsServer(folder, http=True, arguments=arguments, environment={"PYTHONPATH": str(sources)})
