"""One run of a workload on a system, from the first connection to its result."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from random import Random
from typing import Any

import msgspec

from openmessaging.benchmark import machine
from openmessaging.benchmark.load import bodies
from openmessaging.benchmark.load.accounts import RunTotals
from openmessaging.benchmark.load.coordinator import INTERRUPTED, Coordinator, Status
from openmessaging.benchmark.load.generator import Traffic
from openmessaging.benchmark.load.phase import Phase, latencies
from openmessaging.benchmark.load.team import Team
from openmessaging.benchmark.load.worker import Description, Worker
from openmessaging.benchmark.results import verdict
from openmessaging.benchmark.results.result import Details, Result
from openmessaging.benchmark.systems import System
from openmessaging.benchmark.workload import Workload
from openmessaging.connectors.secrets import redact
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.fine_clock import SECOND, Clock


class Run:
    """A run. Its `result` is there also if it fails or is interrupted."""

    def __init__(
        self, workload: Workload, system: System, workers: Sequence[Worker], clock: Clock, ceiling: dict[int, float]
    ) -> None:
        workload = msgspec.structs.replace(workload, topics=len(workload.existing_topics) or workload.topics)
        self._workload, self._system, self._clock = workload, system, clock
        self._team = Team(workers, workload, clock)
        self._pool = bodies.payloads(workload, Random(0))  # noqa: S311 - every system gets the same bodies
        self.interrupted = self.restarted_server = False
        keys = _keys(workload)
        driver = system.driver.shown()
        same = (keys, system.identity(), len(workers))
        self._details = Details(
            started=datetime.fromtimestamp(clock.now() // SECOND, UTC).isoformat(),
            workload=keys,
            driver=driver,
            server=system.server.settings_used() if system.server else {},
            digest=hashlib.sha256(msgspec.json.encode(same, order="sorted")).hexdigest()[:12],
            versions={"openmessaging": _version()},
            ceiling=ceiling,
        )
        self.result = Result(
            workload=workload.name,
            driver=system.driver.name,
            message_size=round(self._pool.mean_size) if workload.producers_per_topic else 0,
            topics=workload.topics,
            partitions=workload.partitions_per_topic,
            producers_per_topic=workload.producers_per_topic,
            consumers_per_topic=workload.consumer_per_subscription,
            warnings=list(workload.warnings),
            durability=system.server.durability if system.server else system.driver.create().durability,
            details=self._details,
        )

    async def measure(self, show: Callable[[Status], None]) -> Result:
        """Run it. If it is cancelled while messages flow, it sets `interrupted` and returns what it has."""
        result = self.result
        try:
            self._details.disk = self._system.probe_disk()
            await self._measure(show)
        except OMSRuntimeException as failure:
            result.problems.insert(0, self._system.trouble() or f"{failure.reason}. {failure.next_step}".rstrip(". "))
        finally:
            await self._clean_up()
        result.warnings += verdict.warnings(result, self._details)
        result.problems = list(map(redact, result.problems))
        result.warnings = list(map(redact, result.warnings))
        return result

    async def _measure(self, show: Callable[[Status], None]) -> None:
        workload, result, details = self._workload, self.result, self._details
        show(Status("connecting", 0, float("inf")))
        count_syncs = machine.sync_counter(self._system.folder) if self._system.holds_data else None
        payloads, weights = self._pool
        traffic = Traffic(payloads, workload.key_distributor, workload.batch_size, workload.max_in_flight, weights)
        accounts = RunTotals(await self._team.start(self._system.driver, traffic))
        result.partitions = self._team.partitions
        descriptions = await self._team.describe()
        self._describe(descriptions)
        coordinator = Coordinator(
            self._team,
            workload,
            accounts,
            message_size=result.message_size,
            clock=self._clock,
            surroundings=self._system,
            count_syncs=count_syncs,
            show=show,
        )
        try:
            await coordinator.run()
        finally:
            self.interrupted = coordinator.interrupted
            details.counts = accounts.counts(still_coming=coordinator.still_coming)
            details.search, details.backlog = coordinator.search.steps, coordinator.backlog
            result.problems += [*coordinator.problems, *verdict.losses(details.counts)]
            if coordinator.measured is not None:
                self._take_figures(coordinator.measured)
            if INTERRUPTED in result.problems:  # which itself leaves sends without an answer, and the rate short
                del result.problems[result.problems.index(INTERRUPTED) + 1 :]
        self._describe(await self._team.describe())  # a driver learns of some things, such as keys, only from the load
        details.workers = await self._team.facts(descriptions)

    async def _clean_up(self) -> None:
        if self._system.server and self._system.server_exit_code() is not None:
            with suppress(OSError):  # the next run says why it does not start
                self._system.server.restart()  # to delete the topics
                self.restarted_server = True
        try:
            await self._team.stop()
        except OMSRuntimeException as failure:
            self.result.warnings.append(f"topics may be left behind, as {failure.reason}")
        self._system.clear()

    def _describe(self, descriptions: Sequence[Description]) -> None:
        server = self._system.server
        if server is None:
            self.result.durability = descriptions[0].durability
        told = (warning for each in descriptions for warning in each.warnings)
        self.result.warnings[:] = dict.fromkeys((*self.result.warnings, *told))
        for description in reversed(descriptions):
            self._details.versions |= description.versions
            self._details.client |= description.client
        self._details.versions |= server.versions() if server else {}

    def _take_figures(self, phase: Phase) -> None:
        result, details, totals = self.result, self._details, phase.totals
        result.publish_rate, result.consume_rate = phase.publish_rate, phase.consume_rate
        result.periods, result.latency = phase.periods, latencies(totals)
        result.quantiles = {timing: histogram.quantiles() for timing, histogram in totals.latency.items()}
        details.asked_rate = phase.rate if phase.is_scheduled else None
        details.cpu, details.loop_lag = phase.cpu, totals.loop_lag.summary()
        details.generator_bound = verdict.is_generator_bound(phase)
        # The disk's count is of all programs.
        if phase.syncs is not None and totals.acknowledged and phase.cpu.others_share <= verdict.DISTURBED:
            details.syncs_per_message = phase.syncs / totals.acknowledged
        result.warnings += verdict.short_reading(phase)
        result.problems += [
            *verdict.stalls(phase.periods_under_load, phase.rate if self._workload.producers_per_topic else 0),
            *verdict.shortfalls(phase, self._workload),
        ]


def _keys(workload: Workload) -> dict[str, Any]:
    fields = [field for field in msgspec.structs.fields(workload) if field.name not in ("file", "warnings")]
    keys = {field.encode_name: getattr(workload, field.name) for field in fields}
    return keys | {"existingTopics": list(workload.existing_topics)}  # as it is when read from a result file


def _version() -> str:
    try:
        return version("openmessaging")
    except PackageNotFoundError:
        return "not installed"
