"""Finds and runs the programs that these tests need."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from openmessaging.testing.servers import Server


class Programs(Server):
    """The required programs and how to install them."""

    name = "programs"
    programs = {  # noqa: RUF012 - as in its base
        "go": "apt-get install golang-go",
        "java": "apt-get install default-jdk-headless",
        "javac": "apt-get install default-jdk-headless",
        "kcat": "apt-get install kcat",
    }


program = Programs.program


def run(
    *command: str | Path,
    stdin: str = "",
    folder: Path | None = None,
    environment: Mapping[str, str] | None = None,
    seconds: float = 240,
    statuses: tuple[int, ...] = (0,),
) -> str:
    """The output of a command, which must end with one of `statuses`. `environment` adds variables."""
    variables = {**os.environ, **(environment or {})}
    try:
        done = subprocess.run(
            command, input=stdin.encode(), cwd=folder, env=variables, capture_output=True, timeout=seconds
        )
    except subprocess.TimeoutExpired as late:
        pytest.fail(f"{late}\n{_ends(late.stdout, late.stderr)}")
    assert done.returncode in statuses, _ends(done.stdout, done.stderr)
    return done.stdout.decode(errors="replace")


def _ends(*outputs: bytes | None) -> str:
    return "\n".join(output[-8000:].decode(errors="replace") for output in outputs if output)
