"""Which tests need a real system, and how tests are spread over workers. CONTRIBUTING.md says when each tier runs."""

import os
from collections.abc import Generator
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

from openmessaging.testing.servers import SYSTEMS, Missing, Server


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
    if name := system_of(item):
        item.add_marker(pytest.mark.xdist_group(name))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if wanted := config.getoption("--system"):
        config.hook.pytest_deselected(items=[item for item in items if system_of(item) not in wanted])
        items[:] = [item for item in items if system_of(item) in wanted]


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


class ByFileOrSystem(LoadScopeScheduling):
    """A file of tests goes to one worker. So do all tests of a real system, which is then started once."""

    def _split_scope(self, nodeid: str) -> str:
        _, at, system = nodeid.rpartition("]")[2].rpartition("@")  # as `--dist loadgroup` names a group
        return system if at else nodeid.partition("::")[0]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByFileOrSystem:
    return ByFileOrSystem(config, log)
