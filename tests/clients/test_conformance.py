"""The conformance kit through the adapter of each client."""

import msgspec
import pytest

from openmessaging.conformance.case import Status
from openmessaging.conformance.run import all_cases, run
from openmessaging.conformance.systems import find
from tests.clients.programs import CLIENTS, ROOT, adapter

RESULTS = ROOT / "build" / "conformance" / "clients"
NO_PROXY = {f"faults.{name}" for name in ("connection-cut", "connection-hangs", "nothing-hangs", "silence")}
NO_WORKER = {case.id for case in all_cases() if case.section == "jobs"}
SKIPPED = {"oms": set(), "oms-cluster": {*NO_PROXY, "client.status"}}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", ["oms", pytest.param("oms-cluster", marks=pytest.mark.soak)])
@pytest.mark.parametrize("language", CLIENTS)
async def test_a_client_passes_every_case(language: str, name: str) -> None:
    system = find(name, adapter=adapter(language))
    try:
        await system.start()
        report = await run(system, all_cases())
    finally:
        await system.stop()
    RESULTS.mkdir(parents=True, exist_ok=True)
    (RESULTS / f"{language}-{name}.json").write_bytes(msgspec.json.encode(report))
    assert [(each.case, each.text) for each in report.failed + report.retried] == []
    others = {each.case: each.status for each in report.outcomes if each.status is not Status.PASS}
    assert others == dict.fromkeys({"errors.no-queue", *NO_WORKER, *SKIPPED[name]}, Status.SKIPPED)
