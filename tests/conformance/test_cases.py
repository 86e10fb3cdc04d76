"""The kit against what is ours: every case passes, or says why it cannot be tried; and it is large enough."""

import asyncio
import re
import sys
from pathlib import Path

import msgspec
import pytest

from openmessaging.conformance.case import SECTIONS, Status
from openmessaging.conformance.report import Report
from openmessaging.conformance.run import MODULES, all_cases, run
from openmessaging.conformance.systems import System, find
from openmessaging.testing.servers import SETUPS, SYSTEMS, Cluster
from tests.drivers import plain_queue

RESULTS = Path(__file__).parents[2] / "build/conformance"
SKIPPED = {
    "memory": {"jobs", "security", "faults", "client"},
    "embedded": {"jobs", "security", "faults", "client"},
    "oms": {"errors"},
    "http": {"errors"},
}
"""Sections of which something cannot be tried: no users, no connection, queues by the server's setting."""
IN_THE_GATE = ("redis", "nats", "kafka", "postgresql")


async def _passes(system: System, jobs: int, keep: bool = True) -> Report:
    """Run the kit, in which no case may fail, not even once. Servers that are slow to make a queue get fewer `jobs`."""
    try:
        await system.start()
        report = await run(system, all_cases(), jobs=jobs)
    finally:
        await system.stop()
    if keep:  # for the table of systems
        RESULTS.mkdir(parents=True, exist_ok=True)
        (RESULTS / f"{report.system}.json").write_bytes(msgspec.json.encode(report))
    failed = [f"{each.case}: {each.text}" for each in report.failed + report.retried]
    assert not failed, "\n".join(failed)
    return report


def test_the_kit_covers_every_section() -> None:
    cases = all_cases()
    assert len(cases) >= 150
    assert {case.section for case in cases} == set(SECTIONS)
    assert len({case.title for case in cases}) == len(cases), "two cases say the same"
    assert all(case.title.endswith(".") and case.rule for case in cases)
    assert {case.run.__module__ for case in cases} == {module.__name__ for module in MODULES}


def test_cases_have_stable_names() -> None:
    assert all(re.fullmatch(r"[a-z-]+\.[a-z0-9-]+", case.id) for case in all_cases())


@pytest.mark.parametrize(
    "name", ["memory", *(pytest.param(name, marks=pytest.mark.slow) for name in ("embedded", "oms", "http"))]
)
def test_ours_passes_everything_and_declares_everything(name: str) -> None:
    report = asyncio.run(_passes(find(name), jobs=12))
    others = [each for each in report.outcomes if each.status is not Status.PASS]
    assert {each.status for each in others} <= {Status.SKIPPED}
    assert {each.case.partition(".")[0] for each in others} <= SKIPPED[name]
    assert len(others) <= (19 if name == "memory" else 16)  # memory: six need users, 13 a connection or process


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.system(system), *([] if name in IN_THE_GATE else [pytest.mark.soak])])
        for name, system in ({name: name for name in SYSTEMS} | {"postgresql-pgbouncer": "postgresql"}).items()
    ],
)
def test_others_pass_what_they_declare(name: str) -> None:
    asyncio.run(_passes(find(name, {"emulate": ["all"]}), jobs=12 if name in ("redis", "nats") else 6))


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_example_driver_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    examples = Path(__file__).parents[2] / "examples"
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(examples)
    monkeypatch.setenv("PYTHONPATH", str(examples))
    system = System("oms:sqlite://localhost/shop", "example", {"DRIVER_IMPL": "sqlite_driver:driver"})
    assert "request-reply" in asyncio.run(_passes(system, jobs=6, keep=False)).capabilities


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("options", ["?groups=false", "?emulate=all"])
async def test_a_plain_queue_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: str) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    report = await _passes(System(plain_queue.URL + options, "plain", plain_queue.ATTRIBUTES), jobs=6, keep=False)

    statuses = {each.case: each.status for each in report.outcomes}
    for name in ("produce.partition", "groups.start-latest", "batch.order"):
        assert statuses[name] is Status.UNSUPPORTED
    for name in ("resources.create", "produce.partition-missing", "push.batch-success"):
        assert statuses[name] is Status.PASS


async def test_compression_is_skipped_without_its_package() -> None:
    program = "import runpy, sys; sys.modules['zstandard'] = None; runpy.run_module(sys.argv.pop(1), None, '__main__')"
    system = find("memory", adapter=[sys.executable, "-c", program, "openmessaging.conformance.adapter"])
    report = await run(system, [case for case in all_cases() if case.id == "model.compression"])
    assert [each.status for each in report.outcomes] == [Status.SKIPPED]


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("guest", [False, True], ids=["all rights", "guest"])
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.system(setup.driver))
        for name, setup in SETUPS.items()
        if issubclass(setup, Cluster)
    ],
)
def test_a_cluster_with_stock_settings_passes_what_it_declares(name: str, guest: bool) -> None:
    asyncio.run(_passes(find(name, guest=guest), jobs=6))
