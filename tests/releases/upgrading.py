"""The systems on which an upgrade is tested, and a way to run a test's function with the code of a release."""

import inspect
import json
import subprocess
import sys
import textwrap
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.released import RELEASES, VERSIONS, environment, run
from tests.releases.shop import Shop

Scenario = Callable[..., Awaitable[Any]]


def on(*systems: str) -> pytest.MarkDecorator:
    """Run a test with an empty store of each system as its `url`. `+emulated` adds `emulate=all` to the URL."""
    cases = []
    for system in systems:
        name = system.removesuffix("+emulated")
        marks = [] if name in ("directory", "server") else [pytest.mark.system(name)]
        if name == "redis-cluster":
            marks = [pytest.mark.system("redis"), pytest.mark.soak]
        cases.append(pytest.param(system, marks=marks))
    return pytest.mark.parametrize("url", cases, indirect=True)


def deploys(oldest: str, *directions: str) -> pytest.MarkDecorator:
    """Run a test with a `deploy` between today's code and each release from `oldest` on.

    A direction is `upgrade` or `rollback`. By default, the test runs in both.
    """
    commits = RELEASES[RELEASES.index(oldest) :]
    cases = [
        pytest.param((commit, direction), id=f"{VERSIONS[commit]}-{direction}")
        for commit in commits
        for direction in directions or ("upgrade", "rollback")
    ]
    return pytest.mark.parametrize("deploy", cases, indirect=True)


class Deploy(NamedTuple):
    """The sources that run before a deploy, and those that run after it."""

    before: Path
    after: Path


on_each_system = on("directory", "redis", "redis-cluster", "postgresql")
# Emulation changes how results, unique keys and steps are stored.
with_and_without_emulation = on(
    "directory", "redis", "redis+emulated", "redis-cluster", "postgresql", "postgresql+emulated"
)


class Release:
    """Runs scenarios in a process that imports a release.

    Only a scenario's source gets there. So it can use its shop, its own imports and the names in `shop.main`.
    The other arguments are the shop's.
    """

    def __init__(self, sources: Path, url: str, *, upgraded: bool = False, **options: str) -> None:
        self.sources = sources
        self._settings = json.dumps({"url": url, "upgraded": upgraded, **options})

    def run(self, scenario: Scenario, *arguments: str) -> Any:
        """Run a scenario to its end, and return its result as JSON values. It gets the shop and then `arguments`."""
        return json.loads(run(self.sources, *self._arguments(scenario), *arguments))

    @contextmanager
    def killed_afterwards(self, scenario: Scenario) -> Iterator[None]:
        """Enter the block when a scenario prints `ready`, and kill its process at the end of the block."""
        command = [sys.executable, "-u", *self._arguments(scenario)]
        with subprocess.Popen(command, env=environment(self.sources), stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout.readline() == "ready\n"
                yield
            finally:
                process.kill()

    def _arguments(self, scenario: Scenario) -> list[str]:
        source = textwrap.dedent(inspect.getsource(scenario))
        return [inspect.getfile(Shop), self._settings, source, scenario.__name__]
