"""The worker group of a run: assignment of producers and consumers, and clock synchronization."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.benchmark import machine
from openmessaging.benchmark.driver_file import DriverFile
from openmessaging.benchmark.load.generator import Traffic
from openmessaging.benchmark.load.sample import Sample
from openmessaging.benchmark.load.worker import Description, LocalWorker, Worker, new_names
from openmessaging.benchmark.results.result import WorkerFacts
from openmessaging.benchmark.workload import FLAT_OUT, Workload
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.fine_clock import Clock
from openmessaging.system.loops import shielded

CLOCK_READINGS = 16


class _Skew(NamedTuple):
    """A worker's clocks minus this process's, in ns."""

    monotonic: int
    wall: int
    bound: int
    """Half the round trip of the reading; 0 on the same host."""


class Team:
    """Workers with one workload. A single worker produces and consumes.

    Of several, the first half produces and the rest consumes. Those that one side has no clients for go to the other.
    """

    def __init__(self, workers: Sequence[Worker], workload: Workload, clock: Clock) -> None:
        self._workers, self._workload, self._clock = workers, workload, clock
        producers = workload.topics * workload.producers_per_topic
        consumers = workload.topics * workload.subscriptions * workload.consumer_per_subscription
        self._producing = workers[: min(producers, max(1, len(workers) // 2, len(workers) - consumers))]
        self._consuming = workers[len(self._producing) :] or workers
        self._shares = [
            len(range(at, producers, len(self._producing))) / producers for at in range(len(self._producing))
        ]
        self.partitions = workload.partitions_per_topic
        """Partitions per topic; for existing topics their maximum, known after `start`."""
        self._consumers: list[tuple[str, str]] = []
        self._skews: list[_Skew] = []
        self._sampling: asyncio.Task[list[Sample]] | None = None
        self._cpu_seconds = time.process_time()

    async def start(self, driver: DriverFile, traffic: Traffic) -> Mapping[str, Sequence[str]]:
        """Create topics, consumers and producers, and return the subscriptions of each topic.

        Without producers, consumers would begin to read at once, so they wait for `create_consumers`.
        """
        workload = self._workload
        for worker in self._workers:
            self._skews.append(await self._skew(worker))
            await worker.set_clock(self._clock.base - self._skews[-1].monotonic)
        await _all(worker.initialize_driver(driver, workload) for worker in self._workers)
        if topics := list(workload.existing_topics):
            self.partitions = max((await _all(worker.use_existing_topics() for worker in self._workers))[0])
            stems = new_names(workload.topic_prefix, len(topics))
        else:
            stems = topics = await self._workers[0].create_topics(workload.topics, workload.partitions_per_topic)
        subscriptions = {
            topic: [f"{stem}-sub-{at:03d}" for at in range(workload.subscriptions)]
            for topic, stem in zip(topics, stems, strict=True)
        }
        self._consumers = [
            (topic, name)
            for topic, names in subscriptions.items()
            for name in names
            for _ in range(workload.consumer_per_subscription)
        ]
        if self._producing:
            await self.create_consumers()
        producers = [topic for topic in topics for _ in range(workload.producers_per_topic)]
        await _all(worker.create_producers(share) for worker, share in _assign(self._producing, producers))
        await _all(
            worker.start_load(replace(traffic, max_in_flight=_part(traffic.max_in_flight, share)), 0)
            for worker, share in zip(self._producing, self._shares, strict=True)
        )
        return subscriptions

    async def create_consumers(self) -> None:
        """Create the consumers of all subscriptions."""
        await _all(worker.create_consumers(share) for worker, share in _assign(self._consuming, self._consumers))

    async def _skew(self, worker: Worker) -> _Skew:
        """Read a worker's clocks several times, and trust the quickest answer."""
        readings = []
        for _ in range(CLOCK_READINGS):
            before = self._clock.monotonic()
            read = await worker.read_clock()
            bound = (self._clock.monotonic() - before + 1) // 2
            skew = _Skew(read.monotonic - before - bound, read.wall - self._clock.base - before - bound, bound)
            if read.machine == machine.identity() and abs(skew.monotonic) <= bound:
                return _Skew(0, 0, 0)
            readings.append(skew._replace(bound=max(1, bound)))
        return min(readings, key=lambda each: each.bound)

    async def describe(self) -> list[Description]:
        """Describe each worker."""
        return await _all(worker.describe() for worker in self._workers)

    async def facts(self, descriptions: Sequence[Description]) -> list[WorkerFacts]:
        """The workers for a result. Their clocks are read again, so that the bounds include the drift."""
        facts = []
        for worker, description, first in zip(self._workers, descriptions, self._skews, strict=True):
            last = await self._skew(worker)
            bound = max(first.bound, abs(last.monotonic - first.monotonic) + last.bound)
            facts.append(
                WorkerFacts(
                    host=description.host,
                    same_host=not first.bound,
                    clock_offset_ms=first.wall / 1e6,
                    clock_bound_ms=bound / 1e6,
                )
            )
        return facts

    async def probe(self) -> None:
        """Send one message from each producer."""
        await _all(worker.probe_producers() for worker in self._producing)

    async def set_rate(self, rate: float, seconds: float = math.inf) -> None:
        """Send at a total rate for at most `seconds`, split among the workers by their numbers of producers."""
        await _all(
            worker.adjust_publish_rate(rate if rate >= FLAT_OUT else rate * share, seconds)
            for worker, share in zip(self._producing, self._shares, strict=True)
        )

    async def pause_consumers(self) -> None:
        """Close all consumers."""
        await _all(worker.pause_consumers() for worker in self._consuming)

    async def resume_consumers(self) -> None:
        """Create them again."""
        await _all(worker.resume_consumers() for worker in self._consuming)

    async def give_up(self) -> None:
        """Count the sends that have no answer yet as unfinished."""
        await _all(worker.give_up() for worker in self._producing)

    async def sample(self) -> list[Sample]:
        """Take a sample of each worker. Those of a cancelled call come with the next, so that no count is lost."""
        self._sampling = asyncio.create_task(self._sample(self._sampling))
        samples = await shielded(self._sampling)
        self._sampling = None
        return samples

    async def _sample(self, cancelled: Awaitable[list[Sample]] | None) -> list[Sample]:
        earlier = [] if cancelled is None else await cancelled
        samples = await _all(worker.sample() for worker in self._workers)
        for worker, skew, sample in zip(self._workers, self._skews, samples, strict=True):
            if not skew.bound and not isinstance(worker, LocalWorker):
                sample.cpu_seconds_here = sum(sample.cpu_seconds.values())
        before, self._cpu_seconds = self._cpu_seconds, time.process_time()
        samples[0].cpu_seconds_here += self._cpu_seconds - before
        return earlier + samples

    async def stop(self) -> None:
        """End the run on every worker; last on the first, which deletes the topics."""
        try:
            if self._workload.existing_topics and self._consumers:  # a group cannot be deleted while it has members
                with suppress(OMSRuntimeException):  # `stop_all` tells of a worker that is gone
                    await self.pause_consumers()
            await _all(worker.stop_all() for worker in self._workers[1:])
        finally:
            await _all(worker.stop_all() for worker in self._workers[:1])


def _part(limit: int, share: float) -> int:
    return max(1, round(limit * share)) if limit else 0


def _assign[T](workers: Sequence[Worker], items: Sequence[T]) -> list[tuple[Worker, Sequence[T]]]:
    return [(worker, items[at :: len(workers)]) for at, worker in enumerate(workers) if at < len(items)]


async def _all[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Await calls together. Raises the first error, once all have ended."""
    answers = []
    for answer in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(answer, BaseException):
            raise answer
        answers.append(answer)
    return answers
