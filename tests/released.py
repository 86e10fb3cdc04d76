"""The releases, taken from the history of this repository, to run their clients, servers and pages beside today's."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import pytest

from openmessaging.testing.servers import OmsServer

ROOT = Path(__file__).parent.parent
VERSIONS = {"eed657d": "0.1.0", "8a04210c": "0.2.0", "39473fe9": "0.3.0", "39b7d1a2": "0.4.0", "2da09826": "0.5.0"}
"""The commits whose programs and stores keep working, and their versions."""
FIRST, SECOND, THIRD, FOURTH, FIFTH = RELEASES = tuple(VERSIONS)
UP_TO_SECOND = (FIRST, SECOND)
"""For tests of what only 0.1.0 and 0.2.0 do."""
NEWEST = RELEASES[-1]


def since(oldest: str, *, costly: bool = False) -> list[Any]:
    """Parameters of a test: a release and all later ones. If it is `costly`, all but the newest are marked `soak`."""
    return [
        pytest.param(commit, id=VERSIONS[commit], marks=[pytest.mark.soak] if costly and commit != NEWEST else [])
        for commit in RELEASES[RELEASES.index(oldest) :]
    ]


def released(commit: str = FIRST) -> Path:
    """The directory with the sources of a release. Without the history, the test is skipped, or fails in CI."""
    there = ROOT / "build" / "released" / commit
    if there.exists():
        return there
    packed = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        refuse = pytest.fail if os.environ.get("CI") else pytest.skip
        refuse(f"needs the history with {commit} (git fetch --unshallow): {packed.stderr.decode().strip()}")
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
    kept.pop("PYTHONDONTWRITEBYTECODE", None)  # or each of many short processes would compile the package again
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


def server(sources: Path, folder: Path, *arguments: str, kafka: bool = False) -> OmsServer:
    """`oms serve` of the package in `sources`, with HTTP. It is not started yet."""
    return OmsServer(folder, http=True, kafka=kafka, arguments=arguments, environment={"PYTHONPATH": str(sources)})
