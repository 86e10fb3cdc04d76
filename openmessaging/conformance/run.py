"""The runner: loads the cases, runs them concurrently, and decides their outcomes.

Cases that disrupt others or measure a time run alone. A case that fails concurrently may have timed out on a busy
machine, so it is rerun alone and that result counts; its outcome is marked `retried`.

Cases that mostly wait run in the background of all others, so that they add little to the time of a run. Only the
restarts of the server and the reruns wait for them.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Sequence
from typing import Any

from openmessaging.conformance.case import CLIENT_RULES, PROMISES, Broken, Case, Outcome, Skip, Status, registered
from openmessaging.conformance.cases import (
    access_point,
    batch,
    broadcast,
    client,
    delay,
    errors,
    expiry,
    faults,
    filters,
    groups,
    interceptors,
    job_incidents,
    lifecycle,
    limits,
    model,
    one_way,
    order,
    priority,
    produce,
    pull,
    push,
    request_reply,
    resources,
    routing,
    security,
    settlement,
    shutdown,
    streaming,
    transactions,
)
from openmessaging.conformance.cases import jobs as job_cases
from openmessaging.conformance.kit import Kit
from openmessaging.conformance.protocol import Gone, Implementation, Refusal
from openmessaging.conformance.report import Report
from openmessaging.conformance.systems import System
from openmessaging.model.errors import Code

MODULES = (
    *(model, access_point, lifecycle, produce, batch, one_way, pull, push, streaming, settlement, order, groups),
    *(broadcast, delay, expiry, priority, transactions, filters, routing, resources, interceptors, errors, limits),
    *(request_reply, job_cases, job_incidents, security, shutdown, client, faults),
)
"""The modules of cases: one per section, and a second for `jobs`."""


def all_cases() -> list[Case]:
    """All cases, in the order of sections."""
    return registered()


JOBS = 12
"""Number of concurrent cases."""
CLOSING = 15.0
"""Seconds allowed for a case's cleanup."""
Progress = Callable[[Case, Outcome], object]


async def run(system: System, cases: Sequence[Case], progress: Progress | None = None, jobs: int = JOBS) -> Report:
    """Run cases against a system that is started. Raises Refusal and Gone when it cannot be opened."""
    began = time.monotonic()
    implementation = await system.implementation()
    try:
        facts = await implementation.perform("connect", {})
        one = _Run(system, implementation, facts, progress)
        await one.take_all(cases, jobs)
    finally:
        await implementation.close()
    outcomes = [one.outcomes[case.id] for case in cases]
    return Report(
        system=system.name,
        version=str(facts.get("version", "")),
        date=time.strftime("%Y-%m-%d", time.gmtime()),
        seconds=round(time.monotonic() - began, 1),
        capabilities=sorted(facts["capabilities"]),
        emulated=sorted(facts.get("emulated", ())),
        outcomes=outcomes,
        has_state_url=bool(facts.get("needsStateUrl")),
    )


class _Run:
    def __init__(
        self, system: System, implementation: Implementation, facts: dict[str, Any], progress: Progress | None
    ) -> None:
        self.outcomes: dict[str, Outcome] = {}
        self._system = system
        self._implementation = implementation
        self._facts = facts
        self._progress = progress
        self._token = secrets.token_hex(3)
        self._failures: dict[str, str] = {}
        """Reasons for failures in the concurrent run, by case id."""

    async def take_all(self, cases: Sequence[Case], jobs: int) -> None:
        """Run all cases. Apart from those in the background, at most `jobs` run at once."""
        gate = asyncio.Semaphore(jobs)
        background_gate = asyncio.Semaphore(jobs)
        numbered = list(enumerate(cases))

        async with asyncio.TaskGroup() as background:
            for number, case in numbered:
                if case.waits:
                    background.create_task(self.take(number, case, background_gate))

            concurrent = [(number, case) for number, case in numbered if not (case.alone or case.waits)]
            await asyncio.gather(*(self.take(number, case, gate) for number, case in concurrent))
            for number, case in numbered:
                if case.alone and not case.restarts:
                    await self.take(number, case, gate)

        for number, case in numbered:
            if case.id in self._failures:
                await self.take(number + len(cases), case, gate, again=True)
        for number, case in numbered:
            if case.restarts:
                await self.take(number, case, gate)

    async def take(self, number: int, case: Case, gate: asyncio.Semaphore, *, again: bool = False) -> None:
        """Run a case and record its outcome, unless it must be rerun alone."""
        async with gate:
            kit = Kit(self._implementation, self._system, self._facts, f"k{self._token}-{number}")
            began = time.monotonic()
            status, text = await self._judge(case, kit)
            seconds = round(time.monotonic() - began, 3)
            try:
                await asyncio.wait_for(kit.close(), CLOSING)
            except TimeoutError:
                if status not in (Status.FAIL, Status.SKIPPED):
                    status, text = Status.FAIL, f"what it made does not close within {CLOSING:g} s"
        if status is Status.FAIL and not (case.alone or again):
            self._failures[case.id] = text
            return
        if again and status is not Status.FAIL:
            text = f"{text}; alone. Beside others: {self._failures[case.id]}".removeprefix("; ")
        outcome = Outcome(case.id, status, seconds, text, retried=again)
        self.outcomes[case.id] = outcome
        if self._progress is not None:
            self._progress(case, outcome)

    async def _judge(self, case: Case, kit: Kit) -> tuple[Status, str]:
        missing = sorted(case.needs - kit.declared)
        missing_capability = f"{', '.join(missing)} not declared"
        if CLIENT_RULES in missing or "order" in missing:  # Order may hold by chance, which would prove nothing.
            return Status.UNSUPPORTED, missing_capability
        not_refused = f"{missing_capability}, and not refused as unsupported: " if missing else ""
        promised = PROMISES.isdisjoint(missing)
        try:
            await self._system.provide_special(kit.queue(), case.needs)
            async with asyncio.timeout(case.seconds) as kit.time_limit:
                await case.run(kit)
        except Skip as skip:
            return Status.SKIPPED, str(skip)
        except Refusal as refusal:
            if refusal.code == Code.DESTINATION_NOT_FOUND and "keep" not in kit.declared:
                return Status.UNSUPPORTED, f"keep not declared: {refusal}"
            if (refusal.unsupported and missing) or not promised:
                return Status.UNSUPPORTED, f"{missing_capability}: {refusal.reason}"
            return Status.FAIL, f"{not_refused}{refusal}"
        except (Broken, Gone) as broken:
            if not promised:
                return Status.UNSUPPORTED, f"{missing_capability}: {broken}"
            return Status.FAIL, f"{not_refused}{broken}"
        except TimeoutError:
            late = f"it was not over after {case.seconds:g} s"
            return (Status.FAIL, late) if promised else (Status.UNSUPPORTED, f"{missing_capability}: {late}")
        except Exception as failure:
            return Status.FAIL, f"{type(failure).__name__}: {failure}"
        if missing:
            return Status.UNDECLARED, missing_capability
        emulated = sorted(case.needs & frozenset(kit.facts.get("emulated", ())))
        return (Status.EMULATED, ", ".join(emulated)) if emulated else (Status.PASS, "")
