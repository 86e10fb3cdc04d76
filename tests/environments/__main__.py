"""Tests the package with other dependencies or another Python than those of .venv.

    python -m tests.environments lowest [PYTEST_ARGS ...]   the lowest allowed dependencies, on the oldest Python
    python -m tests.environments newest [PYTEST_ARGS ...]   the newest allowed ones, on the newest Python
    python -m tests.environments 3.15 [PYTEST_ARGS ...]     requirements/dev.lock, on that Python
    python -m tests.environments extras [EXTRA ...]         each extra alone, at its lowest versions; `none` is no extra

Each environment is made anew in build/environments/NAME. It stays there, with its versions in requirements.txt, so that
a failure can be looked into.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Collection, Iterable
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.environments.trials import NO_EXTRA, TRIALS
from tests.installed import ROOT, interpreter

OLDEST_PYTHON, NEWEST_PYTHON = "3.14", "3.15"
LOCK = ROOT / "requirements" / "dev.lock"
UV = ROOT / ".venv" / "bin" / "uv"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS = PYPROJECT["project"]["optional-dependencies"]
SUITE_EXTRAS = [extra for extra in EXTRAS if extra != "spark"]
LEFT_OUT = {"import-linter", "mutmut", "schemathesis"}
"""Tools that allow fewer versions of click, rich or jsonschema-rs than we do. No quick test runs them."""
TOOLS = [each for each in PYPROJECT["dependency-groups"]["dev"] if Requirement(each).name not in LEFT_OUT]
NOT_ON_NEWEST = "pulsar"
"""Pulsar's client has no build for the newest Python. Its extra, library and tests are left out there."""
STEP_SECONDS = 900


class StepFailed(Exception):
    """A program failed. The text has its command and its output."""


def step(*command: str | Path, cwd: str | Path = ROOT, env: dict[str, str] | None = None) -> None:
    """Run a program quietly. Raises StepFailed."""
    # Not a pipe: a server that a failed trial leaves behind would hold it open.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        try:
            subprocess.run(command, cwd=cwd, env=env, timeout=STEP_SECONDS, check=True, **streams)
        except subprocess.SubprocessError as cause:
            output.seek(0)
            end = f"exit code {cause.returncode}" if isinstance(cause, subprocess.CalledProcessError) else "timed out"
            raise StepFailed(f"{shlex.join(map(str, command))}: {end}\n{output.read()}") from None


def lower_bounds(extras: Iterable[str]) -> dict[str, Version]:
    """The direct dependencies of the package with these extras, and the lowest version that it allows of each."""
    found = {}
    for each in map(Requirement, chain(PYPROJECT["project"]["dependencies"], *map(EXTRAS.get, extras))):
        if each.name == "openmessaging":
            found |= lower_bounds(each.extras)
        elif each.marker is None or each.marker.evaluate({"python_version": OLDEST_PYTHON}):
            (bound,) = (clause.version for clause in each.specifier if clause.operator == ">=")
            found[canonicalize_name(each.name)] = Version(bound)
    return found


class Environment:
    """A new, empty virtual environment."""

    def __init__(self, name: str, python: str) -> None:
        self.folder = ROOT / "build" / "environments" / name
        self.python = self.folder / "bin" / "python"
        self.requirements = self.folder / "requirements.txt"
        shutil.rmtree(self.folder, ignore_errors=True)
        step(UV, "venv", "--python", interpreter(python), self.folder)

    def written(self, name: str, lines: Iterable[str]) -> Path:
        (self.folder / name).write_text("\n".join(lines))
        return self.folder / name

    def resolve(self, extras: Collection[str], *arguments: str | Path) -> dict[str, str]:
        """Write `requirements`, keeping its versions where they fit. Returns the versions of direct dependencies."""
        wanted = "pyproject.toml", *arguments, *(f"--extra={extra}" for extra in extras)
        output = "--no-header", "--no-annotate", "--output-file", self.requirements
        step(UV, "pip", "compile", "--python", self.python, *wanted, *output)
        versions = dict(line.split("==") for line in self.requirements.read_text().splitlines())
        return {name: versions[name] for name in sorted(versions.keys() & lower_bounds(extras))}

    def install(self, *options: str) -> None:
        """Install `requirements`, and the package in editable form."""
        wanted = "--no-deps", "--requirement", self.requirements, "--editable", ROOT
        step(UV, "pip", "install", "--python", self.python, *wanted, *options)

    def variables(self) -> dict[str, str]:
        """With these, `python` and `oms` are its own, and each library is compiled once, not by every process."""
        dropped = "OMS_", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE"
        kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
        return kept | {"PATH": f"{self.python.parent}{os.pathsep}{kept['PATH']}", "VIRTUAL_ENV": str(self.folder)}


def above_bounds(versions: dict[str, str]) -> str:
    """A remark on the versions above our lower bounds: another library needs them, or the bound names no release."""
    bounds = lower_bounds(EXTRAS)
    above = [f"{name} {version}" for name, version in versions.items() if Version(version) > bounds[name]]
    return f"; above their bounds: {', '.join(above)}" if above else ""


def lowest() -> Environment:
    made = Environment("lowest", OLDEST_PYTHON)
    versions = made.resolve(SUITE_EXTRAS, "--resolution=lowest-direct")
    print(f"{len(versions)} dependencies at their lowest versions{above_bounds(versions)}")
    # The tools come second and under constraints, so one that needs more steps back or fails, and raises nothing.
    pins = made.written("lowest.txt", map("==".join, versions.items()))
    tools = made.written("tools.txt", TOOLS)
    shutil.copy(LOCK, made.requirements)
    made.resolve(SUITE_EXTRAS, tools, "--constraint", pins)
    return made


def newest() -> Environment:
    made = Environment("newest", NEWEST_PYTHON)
    extras = [extra for extra in SUITE_EXTRAS if extra != NOT_ON_NEWEST]
    tools = [tool for tool in TOOLS if not tool.startswith(NOT_ON_NEWEST)]
    allowed = made.resolve(extras, "--upgrade")
    # Only here with pandas: Arrow behaves differently beside it, and users have it or not.
    versions = made.resolve(extras, made.written("tools.txt", [*tools, "pandas"]))
    for name, version in allowed.items():
        if versions[name] != version:
            print(f"the tools hold {name} at {versions[name]}; users get {version}")
    return made


def locked(python: str) -> Environment:
    made = Environment(python, python)
    lines = LOCK.read_text().splitlines()
    if python == NEWEST_PYTHON:
        lines = [line for line in lines if not line.startswith(NOT_ON_NEWEST)]
    made.written(made.requirements.name, lines)
    return made


def run_pytest(made: Environment, arguments: list[str]) -> None:
    """Install, and become pytest, which then gets the signals and gives the exit code."""
    made.install("--reinstall-package=openmessaging")  # uv would keep the version number of an earlier commit
    print(f"the versions are in {made.requirements.relative_to(ROOT)}", flush=True)
    if NOT_ON_NEWEST not in made.requirements.read_text():
        arguments = [f"--ignore-glob=*{NOT_ON_NEWEST}*", *arguments]
    os.execve(made.python, [made.python, "-m", "pytest", *arguments], made.variables())


def try_extra(extra: str) -> str:
    """Install an extra alone and run its trial. Returns a remark on the versions; raises StepFailed."""
    if extra not in TRIALS:
        raise StepFailed("it has no trial in tests/environments/trials.py")
    made = Environment(f"extras/{extra}", OLDEST_PYTHON)
    versions = made.resolve({extra} - {NO_EXTRA}, "--resolution=lowest-direct")
    made.install()
    with tempfile.TemporaryDirectory() as folder:
        step(made.python, "-m", "tests.environments.trials", extra, cwd=folder, env=made.variables())
    return above_bounds(versions)


def try_extras(extras: list[str]) -> None:
    failures = {}
    for extra in extras:
        began = time.monotonic()
        try:
            remark = try_extra(extra)
            print(f"{extra:12} works, tried in {time.monotonic() - began:.0f} s{remark}", flush=True)
        except StepFailed as failure:
            failures[extra] = str(failure).strip()
            print(f"{extra:12} FAILED: {failures[extra].splitlines()[-1]}", flush=True)
    for extra, text in failures.items():
        print(f"\n--- {extra}\n{text}", flush=True)
    if failures:
        sys.exit(f"\nthese extras failed: {', '.join(failures)}")


def main() -> None:
    match sys.argv[1:]:
        case ["lowest", *arguments]:
            run_pytest(lowest(), arguments)
        case ["newest", *arguments]:
            run_pytest(newest(), arguments)
        case [python, *arguments] if re.fullmatch(r"3\.\d+", python):
            run_pytest(locked(python), arguments)
        case ["extras", *extras]:
            try_extras(extras or [NO_EXTRA, *EXTRAS])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except StepFailed as failure:
        sys.exit(str(failure))
