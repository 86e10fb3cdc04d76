"""Which tests need a real system, and how tests are spread over workers. CONTRIBUTING.md says when each tier runs."""

import json
import os
import tempfile
from collections.abc import Generator
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

from openmessaging.testing.servers import SYSTEMS, Missing, Server

LONGEST = ("rocketmq", "kafka", "rabbitmq", "mariadb", "chromium", "nats", "pulsar")
"""The systems whose tests take longest. They begin first, so that no worker is left with one at the end."""
_UNITS = pytest.StashKey[Path]()


def system_of(item: pytest.Item) -> str | None:
    mark = item.get_closest_marker("system")
    return mark.args[0] if mark else None


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--system", action="append", metavar="NAME", help="run only the tests that need this system")


def pytest_itemcollected(item: pytest.Item) -> None:
    """A test needs the system whose fixture it uses, directly or through another."""
    fixtures = getattr(item, "fixturenames", ())
    for name in SYSTEMS:
        if f"{name}_server" in fixtures and not system_of(item):
            item.add_marker(pytest.mark.system(name))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if wanted := config.getoption("--system"):
        config.hook.pytest_deselected(items=[item for item in items if system_of(item) not in wanted])
        items[:] = [item for item in items if system_of(item) in wanted]
    items.sort(key=lambda item: (*LONGEST, system_of(item)).index(system_of(item)))
    worker = getattr(config, "workerinput", {})
    if worker.get("workerid") == "gw0":
        Path(worker["units"]).write_text(json.dumps({item.nodeid: _unit_of(item) for item in items}))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    return (yield from _with_systems(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    return (yield from _with_systems(item))


def _with_systems(item: pytest.Item) -> Generator[None]:
    """Only a marked test may start a broker. One that raises `Missing` is skipped, except in CI."""
    begin = Server.begin

    def refuse(server: Server) -> None:
        if isinstance(server, tuple(SYSTEMS.values())):
            pytest.fail(f'this test starts {server.name}: mark it with @pytest.mark.system("{server.name}")')
        begin(server)

    try:
        if not system_of(item):
            Server.begin = refuse
        return (yield)
    except Missing as missing:
        if os.environ.get("CI") or not system_of(item):
            raise
        pytest.skip(str(missing))
    finally:
        Server.begin = begin


def _unit_of(item: pytest.Item) -> str:
    """Tests of one unit go to one worker: those of a system or a file, whose servers and fixtures then start once."""
    shared = [each[-1] for each in item._fixtureinfo.name2fixturedefs.values() if each[-1].scope == "module"]
    alone = item.get_closest_marker("slow") and all(each.argname == "_short_collections" for each in shared)
    return system_of(item) or (item.nodeid if alone else item.nodeid.partition("::")[0])


class ByUnit(LoadScopeScheduling):
    """Hands out the units in their order. Only workers collect tests, so the first writes the units to a file."""

    @cached_property
    def _units(self) -> dict[str, str]:
        return json.loads(self.config.stash[_UNITS].read_text())

    def _split_scope(self, nodeid: str) -> str:
        return self._units[nodeid]


def pytest_configure(config: pytest.Config) -> None:
    config.option.loadscopereorder = False
    folder = tempfile.TemporaryDirectory(prefix="oms-tests-")
    config.add_cleanup(folder.cleanup)
    config.stash[_UNITS] = Path(folder.name, "units.json")


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["units"] = str(node.config.stash[_UNITS])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByUnit:
    return ByUnit(config, log)
