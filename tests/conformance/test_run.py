"""Verdicts: what is declared, what is refused, what is silently left out."""

import asyncio
from typing import Any

import pytest

from openmessaging.conformance.case import Broken, Case, Outcome, Skip, Status
from openmessaging.conformance.kit import Kit
from openmessaging.conformance.protocol import UNSUPPORTED, Refusal
from openmessaging.conformance.run import run
from openmessaging.conformance.systems import System, find


class Stub:
    """An implementation that declares what it is told."""

    def __init__(self, capabilities: list[str], emulated: list[str]) -> None:
        self.facts = {"point": "p", "capabilities": capabilities, "emulated": emulated, "version": "1"}
        self.closed = False

    async def perform(self, operation: str, arguments: dict[str, Any]) -> Any:
        return self.facts

    async def close(self) -> None:
        self.closed = True


class Stubbed(System):
    def __init__(self, stub: Stub) -> None:
        super().__init__("oms:memory:stub")
        self._stub = stub

    async def implementation(self) -> Stub:
        return self._stub


def outcome(raises: Exception | None, needs: set[str], seconds: float = 5.0) -> Outcome:
    async def function(kit: Kit) -> None:
        if raises is not None:
            raise raises

    case = Case("order.x", "order", "rule", "Title.", frozenset(needs), False, seconds, function)
    stub = Stub(["delay"], ["filter"])
    report = asyncio.run(run(Stubbed(stub), [case]))
    assert stub.closed
    return report.outcomes[0]


UNSUPPORTED_CALL = Refusal(UNSUPPORTED, 1400, "no")


@pytest.mark.parametrize(
    ("raises", "needs", "status"),
    [
        (None, set(), Status.PASS),
        (None, {"delay"}, Status.PASS),
        (None, {"filter"}, Status.EMULATED),
        (None, {"routing"}, Status.UNDECLARED),
        (UNSUPPORTED_CALL, {"routing"}, Status.UNSUPPORTED),
        (UNSUPPORTED_CALL, {"delay"}, Status.FAIL),
        (UNSUPPORTED_CALL, {"filter"}, Status.FAIL),
        (Broken("it came at once"), {"routing"}, Status.FAIL),
        (Broken("wrong"), {"delay"}, Status.FAIL),
        (Refusal("OMSRuntimeException", 1418, "no"), {"routing"}, Status.FAIL),
        (RuntimeError("a fault of the case"), set(), Status.FAIL),
        (Skip("no server"), {"delay"}, Status.SKIPPED),
    ],
)
def test_the_verdict(raises: Exception | None, needs: set[str], status: Status) -> None:
    found = outcome(raises, needs)
    assert found.status is status
    assert bool(found.text) == (status is not Status.PASS)


@pytest.mark.parametrize(
    ("alone", "times", "status"), [(False, 1, Status.PASS), (False, 2, Status.FAIL), (True, 1, Status.FAIL)]
)
def test_what_fails_beside_others_is_tried_once_more(alone: bool, times: int, status: Status) -> None:
    failures = [Broken("too late")] * times

    async def function(kit: Kit) -> None:
        if failures:
            raise failures.pop()

    case = Case("order.x", "order", "rule", "Title.", frozenset(), alone, 5.0, function)
    (found,) = asyncio.run(run(Stubbed(Stub([], [])), [case])).outcomes
    assert found.status is status
    assert "too late" in found.text
    assert found.retried is not alone


def test_a_case_that_hangs_fails() -> None:
    async def function(kit: Kit) -> None:
        await asyncio.Event().wait()

    case = Case("order.x", "order", "rule", "Title.", frozenset(), False, 0.05, function)
    report = asyncio.run(run(Stubbed(Stub([], [])), [case]))
    assert report.outcomes[0].status is Status.FAIL
    assert "0.05 s" in report.outcomes[0].text


async def test_a_case_that_waits_runs_beside_all_but_a_restart() -> None:
    events = []
    others_have_run = asyncio.Event()

    async def restart(kit: Kit) -> None:
        events.append("restart")

    async def wait(kit: Kit) -> None:
        await others_have_run.wait()
        await asyncio.sleep(0.05)  # A restart that did not wait would come first.
        events.append("wait")

    async def alone(kit: Kit) -> None:
        events.append("alone")
        others_have_run.set()

    cases = [
        Case("order.x", "order", "rule", "Title.", frozenset(), True, 60, restart, restarts=True),
        Case("order.y", "order", "rule", "Title.", frozenset(), False, 60, wait, waits=True),
        Case("order.z", "order", "rule", "Title.", frozenset(), True, 60, alone),
    ]
    await run(Stubbed(Stub([], [])), cases, jobs=1)
    assert events == ["alone", "wait", "restart"]


def test_adapters_get_a_short_url_in_the_form_of_the_standard() -> None:
    system = find("redis://cache")
    assert (system.name, system.url) == ("redis://cache", "oms:redis://cache/local")


@pytest.mark.parametrize("calls", [1, 20])
async def test_the_time_limit_pauses_while_a_guests_queue_is_created(calls: int, monkeypatch) -> None:
    loop = asyncio.get_running_loop()
    now = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now)
    one_at_a_time = asyncio.Lock()

    class Guest(Stubbed):
        is_guest = True

        async def provide(self, *arguments, **options) -> None:
            nonlocal now
            async with one_at_a_time:
                created = asyncio.Event()
                loop.call_later(40, created.set)  # longer than the whole limit
                now += 41
                await created.wait()

    async def function(kit: Kit) -> None:
        nonlocal now
        now += 5
        await asyncio.gather(*(kit.call("createPullConsumer", queues=[kit.queue()]) for _ in range(calls)))
        assert kit.time_limit.when() - now == pytest.approx(25)

    report = await run(
        Guest(Stub([], [])), [Case("order.x", "order", "rule", "Title.", frozenset(), True, 30, function)]
    )
    assert [(each.status, each.text) for each in report.outcomes] == [(Status.PASS, "")]
