"""The selection of tests by part and system, and how they are spread over workers."""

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

from scripts.ci.parts import PARTS, Case, part_of
from tests.systems import system_of

_UNITS = pytest.StashKey[Path]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--system", action="append", metavar="NAME", help="run only the tests that need this system")
    parser.addoption("--part", action="append", choices=PARTS, metavar="NAME", help="run only this part's tests")
    parser.addoption("--write-parts", type=Path, metavar="FILE", help="write each part's test files, by system")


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


def _part_of(item: pytest.Item) -> str:
    system = system_of(item)
    slow = system or item.get_closest_marker("slow")
    tier = "soak" if item.get_closest_marker("soak") else "slow" if slow else "quick"
    if part := part_of(Case(item.nodeid, tier, system)):
        return part
    raise pytest.UsageError(f"{item.nodeid} ({tier}, on {system}) is in no part of CI. Add it to scripts/ci/parts.py")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for option, value_of in (("--system", system_of), ("--part", _part_of)):
        if wanted := config.getoption(option):
            kept = {item: value_of(item) in wanted for item in items}
            config.hook.pytest_deselected(items=[item for item in items if not kept[item]])
            items[:] = filter(kept.get, items)
    if listing := config.getoption("--write-parts"):
        parts: dict[str, dict[str, list[str]]] = {}
        for part, system, file in dict.fromkeys((_part_of(item), system_of(item), _file_of(item)) for item in items):
            parts.setdefault(part, {}).setdefault(system, []).append(file)
        listing.write_text(json.dumps(parts))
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
