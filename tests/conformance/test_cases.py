"""The kit against what is ours: every case passes, or says why it cannot be tried; and it is large enough."""

import asyncio
import re
from pathlib import Path

import msgspec
import pytest

from openmessaging.conformance.case import SECTIONS, Status
from openmessaging.conformance.report import Report
from openmessaging.conformance.run import MODULES, all_cases, run
from openmessaging.conformance.systems import find

RESULTS = Path(__file__).parents[2] / "build/conformance"
SKIPPED = {
    "memory": {"security", "faults"},
    "embedded": {"security", "faults"},
    "oms": {"errors"},
    "http": {"errors"},
}
"""Sections of which something cannot be tried: no users, no connection, queues by the server's setting."""
JOBS = {"rabbitmq": 6, "kafka": 6}
"""Concurrent cases. These servers take long to set up a queue, and share two cores with the kit."""


async def _run(name: str, attributes: dict | None = None) -> Report:
    """A run whose result is stored: continuous integration makes the page of the documentation from it."""
    system = find(name, attributes)
    try:
        await system.start()
        report = await run(system, all_cases(), jobs=JOBS.get(name, 12))
    finally:
        await system.stop()
    RESULTS.mkdir(parents=True, exist_ok=True)
    (RESULTS / f"{name}.json").write_bytes(msgspec.json.encode(report))
    return report


def test_the_kit_covers_every_section() -> None:
    cases = all_cases()
    assert len(cases) >= 150
    assert {case.section for case in cases} == set(SECTIONS)
    assert len({case.title for case in cases}) == len(cases), "two cases say the same"
    assert all(case.title.endswith(".") and case.rule for case in cases)
    assert len(MODULES) == len(SECTIONS)


def test_cases_have_stable_names() -> None:
    assert all(re.fullmatch(r"[a-z-]+\.[a-z0-9-]+", case.id) for case in all_cases())


@pytest.mark.parametrize(
    "name", ["memory", *(pytest.param(name, marks=pytest.mark.slow) for name in ("embedded", "oms", "http"))]
)
def test_ours_passes_everything_and_declares_everything(name: str) -> None:
    report = asyncio.run(_run(name))
    assert [(each.case, each.text) for each in report.failed + report.retried] == []
    others = [each for each in report.outcomes if each.status is not Status.PASS]
    assert {each.status for each in others} <= {Status.SKIPPED}
    assert {each.case.partition(".")[0] for each in others} <= SKIPPED[name]
    assert len(others) <= (16 if name == "memory" else 15)  # memory: six need users, ten a connection or process


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "name",
    [
        *(pytest.param(name, marks=pytest.mark.system(name)) for name in ("redis", "nats", "kafka")),
        pytest.param("rabbitmq", marks=[pytest.mark.system("rabbitmq"), pytest.mark.soak]),
    ],
)
def test_others_pass_what_they_declare(name: str) -> None:
    report = asyncio.run(_run(name, {"emulate": ["all"]}))
    assert [(each.case, each.text) for each in report.failed + report.retried] == []


def test_every_case_stands_in_the_module_of_its_section() -> None:
    folder = Path(__file__).parents[2] / "openmessaging/conformance/cases"
    found = {path.stem: path.read_text() for path in folder.glob("*.py")}
    for case in all_cases():
        assert f'@case(\n    "{case.id}"' in found[case.section.replace("-", "_")] or (
            f'@case("{case.id}"' in found[case.section.replace("-", "_")]
        )
