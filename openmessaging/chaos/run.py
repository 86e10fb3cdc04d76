"""A chaos run: start a cluster and its clients, inject and heal faults round by round, drain the queue, and check."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random

import msgspec

from openmessaging.chaos import faults
from openmessaging.chaos.injector import Injector
from openmessaging.chaos.report import Report, Round, recovery_times, summarize
from openmessaging.chaos.workload import QUEUE, QUEUE_CONFIG, Workload
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.testing.servers.cluster import NODE_IDS, TIMEOUT, LocalCluster


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `oms chaos`.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a fault that cannot be injected.
    """

    faults: Sequence[Sequence[str]]
    """The faults of each round; repeated if there are more rounds."""
    fault_nodes: Sequence[str]
    nodes: int
    clients: int
    rate: float
    rounds: int
    interval: float
    seed: int
    max_rto: float | None

    def __post_init__(self) -> None:
        for name in self.names:
            faults.check(name, list(NODE_IDS[: self.nodes]), self.fault_nodes)
        if self.fault_nodes and not any(name.startswith("fixed-") for name in self.names):
            step = "Name one, such as --fault fixed-kill"
            raise bad_argument("only the fixed faults use --fault-nodes", next_step=step, field="--fault-nodes")
        if self.rounds < len(self.faults):
            step = f"Use --rounds {len(self.faults)} or more"
            raise bad_argument("there are fewer rounds than faults", next_step=step, field="--rounds")

    @property
    def names(self) -> list[str]:
        """The faults of all rounds."""
        return [name for together in self.faults for name in together]


class ChaosRun:
    """One run of a plan.

    Args:
        plan: what to do.
        folder: an empty directory for the nodes' stores and logs, and the sends of a run that fails.
        watch: called with the seconds of the run and a description of each event.
    """

    def __init__(self, plan: Plan, folder: Path, watch: Callable[[float, str], None]) -> None:
        self._plan = plan
        self._watch = watch
        self._began = time.monotonic()
        self._random = Random(plan.seed)  # noqa: S311 - must be repeatable
        self._cluster = LocalCluster(plan.nodes, folder)
        # Traffic decides how many numbers the proxies draw, which must not change the choice of victims.
        self._injector = Injector(self._cluster, Random(self._random.random()))  # noqa: S311
        self._workload = Workload(self._cluster.url, plan.clients, plan.rate, self._now)
        self._timeline: list[Round] = []

    async def run(self) -> Report:
        """Run it to the end, or until the cluster fails to recover."""
        plan, workload, aborted = self._plan, self._workload, None
        try:
            await self._run()
        except* OMSRuntimeException as failures:
            aborted = _first_reason(failures)
        finally:
            self._cluster.close()
            await self._injector.close()
        seen = (workload.history.check(), workload.sends, workload.deliveries, self._timeline)
        report = summarize(*seen, seed=plan.seed, max_rto=plan.max_rto, aborted=aborted)
        if not report.valid:
            (self._cluster.folder / "sends.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(workload.sends))
        return report

    async def _run(self) -> None:
        plan = self._plan
        self._say(f"starting {plan.nodes} nodes in {self._cluster.folder}, seed {plan.seed}")
        if any(faults.KINDS[name] in faults.NETWORK_KINDS for name in plan.names):
            await self._injector.start_proxies()
        self._cluster.begin()
        await asyncio.to_thread(self._cluster.wait_until_whole)
        await asyncio.to_thread(self._cluster.create_queue, QUEUE, **QUEUE_CONFIG)
        async with asyncio.TaskGroup() as tasks:
            clients = tasks.create_task(self._workload.run())
            await self._writable("before any fault")
            for number in range(plan.rounds):
                await asyncio.sleep(plan.interval)
                await self._round(number)
            self._say("draining the queue")
            self._workload.stop()
            await _in_time(clients, "the queue was not drained")

    async def _round(self, number: int) -> None:
        plan, nodes = self._plan, list(self._cluster.nodes)
        leader = (await asyncio.to_thread(self._cluster.leader)).id
        names = plan.faults[number % len(plan.faults)]
        chosen = [faults.choose(name, nodes, leader, plan.fault_nodes, self._random) for name in names]
        current = Round(chosen, faults.leaves_quorum(chosen, nodes), leader, self._now())
        self._timeline.append(current)
        for fault in chosen:
            self._injector.inject(fault)
        text = " + ".join(map(str, chosen)) + ("" if current.quorum else " (no quorum)")
        self._say(f"round {number + 1}/{plan.rounds}: {text}")
        await asyncio.sleep(plan.interval)
        if current.quorum:
            await self._writable(f"during {text}")
        current.healed = self._now()
        self._injector.heal()
        self._say("healed")
        current.leader_after = (await asyncio.to_thread(self._cluster.wait_until_whole, applied=False)).id
        current.whole = self._now()
        await self._writable(f"after {text}")
        since = current.injected if current.quorum else current.healed
        current.rto = recovery_times(self._workload.sends, plan.clients, since, self._now())
        self._say(f"all nodes caught up, {current.leader_after} leads; longest outage {max(current.rto):.2f} s")

    async def _writable(self, when: str) -> None:
        await _in_time(self._workload.wait_until_writable(), f"{when}, a producer had none of its sends confirmed")

    def _now(self) -> float:
        return round(time.monotonic() - self._began, 6)

    def _say(self, text: str) -> None:
        self._watch(self._now(), text)


async def _in_time(work: Awaitable[None], problem: str) -> None:
    try:
        await asyncio.wait_for(work, TIMEOUT)
    except TimeoutError:
        raise error(Code.REQUEST_TIMEOUT, f"{problem} within {TIMEOUT:g} s") from None


def _first_reason(failure: BaseException) -> str:
    return _first_reason(failure.exceptions[0]) if isinstance(failure, BaseExceptionGroup) else str(failure)
