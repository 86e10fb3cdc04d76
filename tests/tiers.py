"""The selection of tests by suite and system, and how they are spread over workers."""

import json
import sys
import tempfile
from collections.abc import Generator
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers
from xdist.scheduler import LoadScopeScheduling

from scripts.ci.suites import SUITES, Case, suite_of
from tests.systems import other_systems_of, system_of

_UNITS = pytest.StashKey[Path]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--system", action="append", metavar="NAME", help="run only the tests that need this system")
    parser.addoption("--suite", action="append", choices=SUITES, metavar="NAME", help="run only this suite's tests")
    parser.addoption("--write-suites", type=Path, metavar="FILE", help="only write each suite's tests to a file")


def pytest_sessionstart() -> None:
    """Give property tests the same inputs, whichever worker runs them and whichever tests ran before.

    Hypothesis mixes in the constants of whichever modules are imported, and has no setting against it.
    """
    if settings().derandomize:
        providers.is_local_module_file = lambda _: False


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None]:
    """Let one worker at a time import a test file. The first stores its bytecode, which each would else compile."""
    if sys.platform == "win32" or not isinstance(collector, pytest.Module):
        return (yield)
    import fcntl

    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def _case_of(item: pytest.Item) -> Case:
    system = system_of(item)
    if item.get_closest_marker("soak"):
        return Case(item.nodeid, "soak", system, other_systems_of(item))
    if system or item.get_closest_marker("slow"):
        return Case(item.nodeid, "slow", system, other_systems_of(item))
    return Case(item.nodeid, "quick", system)


def _suite_of(item: pytest.Item) -> str:
    case = _case_of(item)
    if suite := suite_of(case):
        return suite
    raise pytest.UsageError(f"{case.id} ({case.tier}, on {case.system}) is in no suite. Add it to scripts/ci/suites.py")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    """With `--write-suites`, list the tests instead of running them."""
    listing = session.config.getoption("--write-suites")
    if listing is None:
        return None

    suites: dict[str, list[Case]] = {}
    for item in session.items:
        suites.setdefault(_suite_of(item), []).append(_case_of(item))

    listing.write_text(json.dumps(suites))
    return True


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for option, value_of in (("--system", system_of), ("--suite", _suite_of)):
        if wanted := config.getoption(option):
            kept = {item: value_of(item) in wanted for item in items}
            config.hook.pytest_deselected(items=[item for item in items if not kept[item]])
            items[:] = filter(kept.get, items)

    worker = getattr(config, "workerinput", {})
    if worker.get("workerid") == "gw0":
        Path(worker["units"]).write_text(json.dumps({item.nodeid: _unit_of(item) for item in items}))


def _file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


def _unit_of(item: pytest.Item) -> str:
    """Tests of one unit go to one worker: those of a system or a file, whose servers and fixtures then start once."""
    shared = [each[-1] for each in item._fixtureinfo.name2fixturedefs.values() if each[-1].scope == "module"]
    costly = item.get_closest_marker("slow") or item.get_closest_marker("soak")
    alone = costly and all(each.argname == "_short_collections" for each in shared)
    return system_of(item) or (item.nodeid if alone else _file_of(item))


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
