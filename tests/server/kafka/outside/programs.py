"""Finds and runs the programs that these tests need."""

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from openmessaging.testing.servers import Server
from openmessaging.testing.servers.java import JavaServer

KAFKA_VERSION = "4.3.1"
LOGGER = ("org.slf4j:slf4j-api:2.0.17", "org.slf4j:slf4j-simple:2.0.17")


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


class Application(Server):
    """A program that works on topics until it is ended."""

    def __init__(self, folder: Path, bootstrap: str) -> None:
        super().__init__(folder)
        self.bootstrap = bootstrap

    def answers(self) -> bool:
        return True

    def check(self) -> None:
        """Fail if it has given up."""
        assert self.processes[0].poll() is None, self.log_tail()


class JavaApplication(Application, JavaServer):
    """Its `artifacts` may also be jars with a classifier."""

    memory = ("-Xmx512m",)

    @classmethod
    def _fetch(cls, work: Path) -> None:
        super()._fetch(work)
        for jar in work.glob("*.jar"):
            jar.rename(work / "parts" / jar.name)

    def properties(self, settings: Mapping[str, object]) -> str:
        """Write these settings and the brokers' addresses to a file, and return its path."""
        file = self.folder / f"{self.name}.properties"
        settings = {"bootstrap.servers": self.bootstrap, **settings}
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        return str(file)


def python_with(folder: Path, *packages: str) -> Path:
    """The Python of a new environment with these packages."""
    python = folder / "venv/bin/python"
    run(sys.executable, "-m", "venv", folder / "venv")
    run(python, "-m", "pip", "install", *packages)
    return python


def run(
    *command: str | Path,
    stdin: str = "",
    folder: Path | None = None,
    environment: Mapping[str, str] | None = None,
    seconds: float = 240,
    statuses: tuple[int, ...] = (0,),
    stderr: int = subprocess.PIPE,
) -> str:
    """The output of a command, which must end with one of `statuses`. `environment` adds variables."""
    variables = {**os.environ, **(environment or {})}
    try:
        done = subprocess.run(
            command,
            input=stdin.encode(),
            cwd=folder,
            env=variables,
            stdout=subprocess.PIPE,
            stderr=stderr,
            timeout=seconds,
        )
    except subprocess.TimeoutExpired as late:
        pytest.fail(f"{late}\n{_ends(late.stdout, late.stderr)}")
    assert done.returncode in statuses, _ends(done.stdout, done.stderr)
    return done.stdout.decode(errors="replace")


def _ends(*outputs: bytes | None) -> str:
    return "\n".join(output[-8000:].decode(errors="replace") for output in outputs if output)
