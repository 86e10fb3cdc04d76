"""A worker: the producers and consumers of one process. `workers/` makes it reachable over HTTP."""

from __future__ import annotations

import asyncio
import gc
import math
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from random import Random
from typing import Protocol

import msgspec

from openmessaging.benchmark import files, machine
from openmessaging.benchmark.driver import Driver, Durability
from openmessaging.benchmark.driver_file import DriverFile, check_facts
from openmessaging.benchmark.load.generator import Load, Traffic
from openmessaging.benchmark.load.receiver import Receiver
from openmessaging.benchmark.load.sample import Recorder, Sample, described
from openmessaging.benchmark.results.masking import masked
from openmessaging.benchmark.results.result import Host
from openmessaging.benchmark.workload import Workload
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.fine_clock import Clock

CALL_SECONDS = 60.0
"""The time that a driver has for one call other than a send."""
AT_ONCE = 16
"""Topics, producers or consumers that are created at the same time."""
MAX_TOPICS = 10_000
LAG_EVERY_NS = 20_000_000


class Description(msgspec.Struct):
    """A worker's machine, and the facts that its driver has."""

    host: Host
    durability: Durability
    versions: dict[str, str]
    warnings: list[str]
    client: dict[str, str] = {}


class ClockReading(msgspec.Struct):
    """A worker's clocks, in ns."""

    machine: str
    """Equal for workers that share a monotonic clock."""
    monotonic: int
    wall: int


class Worker(Protocol):
    """The calls of a run to a worker, in this process or another. All raise OMSRuntimeException."""

    async def read_clock(self) -> ClockReading:
        """Read its clocks."""

    async def set_clock(self, base: int) -> None:
        """Set the time at which its monotonic clock was 0, before `initialize_driver`."""

    async def initialize_driver(self, driver: DriverFile, workload: Workload | None = None) -> None:
        """Begin a run: make the driver and connect. The Java coordinator and that of 0.3.0 tell no workload."""

    async def use_existing_topics(self) -> list[int]:
        """Look up the workload's existing topics, and return their numbers of partitions."""

    async def create_topics(self, count: int, partitions: int) -> list[str]:
        """Create topics, and return their names."""

    async def create_producers(self, topics: Sequence[str]) -> None:
        """Create a producer for each topic of the list."""

    async def create_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:
        """Create a consumer for each pair of topic and subscription."""

    async def describe(self) -> Description:
        """Describe its machine and its driver."""

    async def probe_producers(self) -> None:
        """Start the send of one message from each producer."""

    async def start_load(self, traffic: Traffic, rate: float) -> None:
        """Send messages at a rate."""

    async def adjust_publish_rate(self, rate: float, seconds: float = math.inf) -> None:
        """Send at a new rate for at most `seconds`; 0 stops sending."""

    async def pause_consumers(self) -> None:
        """Close the consumers, so that nothing is fetched ahead. Their subscriptions stay."""

    async def resume_consumers(self) -> None:
        """Create the consumers again."""

    async def give_up(self) -> None:
        """Count the sends that have no answer yet as unfinished."""

    async def sample(self) -> Sample:
        """Take the events since the last call."""

    async def stop_all(self) -> None:
        """End the run, if there is one: close everything, and delete the topics that it created."""


class LocalWorker:
    """The `Worker` of this process."""

    def __init__(self, clock: Clock | None = None, random: Random | None = None) -> None:
        self._clock, self._random = clock or Clock(), random or Random()  # noqa: S311 - for load
        self._id = secrets.token_hex(4)
        self._recorder = Recorder()
        self._running: tuple[Driver, Load] | None = None
        self._workload = Workload()
        self._topics: list[str] = []
        """The topics that this worker created. It deletes no others."""
        self._subscriptions: list[tuple[str, str]] = []
        self._consumers: list[asyncio.Task[None]] = []
        self._paused = False
        self._cpu_seconds = time.process_time()

    @property
    def _driver(self) -> Driver:
        return self._started()[0]

    @property
    def _load(self) -> Load:
        return self._started()[1]

    def _started(self) -> tuple[Driver, Load]:
        if self._running is None:
            raise bad_argument("this worker has no driver", next_step="Call initialize-driver first")
        return self._running

    async def read_clock(self) -> ClockReading:
        return ClockReading(machine.identity(), self._clock.monotonic(), time.time_ns())

    async def set_clock(self, base: int) -> None:
        self._clock.base = base

    async def initialize_driver(self, driver: DriverFile, workload: Workload | None = None) -> None:
        if self._running is not None:
            reason = "this worker is in a run"
            raise error(Code.PRODUCER_ID_ALREADY_EXISTS, reason, next_step="Wait for its end, or call stop-all")
        self._recorder = Recorder()
        self._running = driver.create(), Load(self._recorder, self._clock, self._random)
        self._lag_timer = self._clock.timer(self._measure_lag)
        self._lag_due = self._clock.now()
        self._measure_lag()
        gc.freeze()  # or a full collection of all that was imported would stop the schedule for tens of ms
        self._workload = workload or Workload()

        async def connect() -> None:
            if workload is not None:
                self._driver.adapt_to_workload(workload)
            await self._driver.open()

        await _call("connect", connect())

    def _measure_lag(self) -> None:
        now = self._clock.now()
        self._recorder.sample.loop_lag.record(now - self._lag_due)
        self._lag_due = now + LAG_EVERY_NS
        self._lag_timer.set(self._lag_due)

    async def use_existing_topics(self) -> list[int]:
        from_start = not self._workload.producers_per_topic
        return [
            await _call(f"use the topic {topic}", self._driver.use_existing_topic(topic, from_start=from_start))
            for topic in self._workload.existing_topics
        ]

    async def create_topics(self, count: int, partitions: int) -> list[str]:
        if not 0 < count <= MAX_TOPICS or partitions < 1:
            reason = f"{count:,} topics of {partitions:,} partitions cannot be created"
            raise bad_argument(reason, next_step=f"Give 1 to {MAX_TOPICS:,} topics, and at least 1 partition")
        driver = self._driver

        async def create(topic: str) -> None:
            self._topics.append(topic)
            await _call("create a topic", driver.create_topic(topic, partitions))

        topics = new_names(self._workload.topic_prefix, count)
        await _each(create, topics)
        return topics

    async def create_producers(self, topics: Sequence[str]) -> None:
        driver, load = self._started()

        async def create(topic: str) -> None:
            load.add_producer(topic, await _call("create a producer", driver.create_producer(topic)))

        await _each(create, topics)

    async def create_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:
        await _call("create its consumers", self._driver.check_consumers([*self._subscriptions, *subscriptions]))
        self._subscriptions += subscriptions
        await _each(self._create_consumer, subscriptions)

    async def _create_consumer(self, pair: tuple[str, str]) -> None:
        deliveries = await _call("create a consumer", self._driver.create_consumer(*pair))
        receiver = Receiver(pair[1], self._recorder, self._clock, reads_stamps=self._workload.producers_per_topic > 0)
        self._consumers.append(asyncio.create_task(receiver.run(deliveries)))
        await asyncio.sleep(0)  # a generator that never started would not run its `finally`

    async def describe(self) -> Description:
        check_facts(driver := self._driver)

        async def settings() -> dict[str, str]:
            return masked(files.checked("describe_client", driver.describe_client(), dict[str, str]))

        client, warnings = await _call("describe its client", settings()), list(dict.fromkeys(driver.warnings))
        return Description(machine.host(), driver.durability, driver.versions, warnings, client)

    async def probe_producers(self) -> None:
        self._load.probe()

    async def start_load(self, traffic: Traffic, rate: float) -> None:
        self._load.configure(traffic)
        self._load.set_rate(rate)

    async def adjust_publish_rate(self, rate: float, seconds: float = math.inf) -> None:
        self._load.set_rate(rate, seconds)

    async def pause_consumers(self) -> None:
        self._paused = True
        consumers, self._consumers = self._consumers, []
        for consumer in consumers:
            consumer.cancel()
        if consumers:
            await _call("close its consumers", asyncio.wait(consumers))

    async def resume_consumers(self) -> None:
        if self._paused:
            self._paused = False
            await _each(self._create_consumer, self._subscriptions)

    async def give_up(self) -> None:
        await _call("cancel its sends", self._load.give_up())

    async def sample(self) -> Sample:
        sample, before = self._recorder.take(), self._cpu_seconds
        self._cpu_seconds = time.process_time()
        sample.cpu_seconds[self._id] = self._cpu_seconds - before
        return sample

    async def stop_all(self) -> None:
        if self._running is None:
            return
        (driver, load), topics = self._running, self._topics
        self._lag_timer.close()
        gc.unfreeze()
        try:
            await _call("cancel its sends", load.close())
            await self.pause_consumers()
            await _each(lambda topic: _call(f"delete the topic {topic}", driver.delete_topic(topic)), topics)
        finally:
            self._running, self._topics, self._subscriptions, self._paused = None, [], [], False
            await _call("close", driver.close())


def new_names(prefix: str, count: int) -> list[str]:
    """Make names for topics or groups that no other run has."""
    run = secrets.token_hex(4)
    return [f"{prefix}{run}-{number:07d}" for number in range(count)]


async def _call[T](action: str, call: Awaitable[T]) -> T:
    """Await a call of a driver. Raises OMSRuntimeException, whatever the driver raised."""
    step = "Check that the system runs, and the driver's settings"
    try:
        async with asyncio.timeout(CALL_SECONDS) as limit:
            return await call
    except OMSRuntimeException as cause:
        raise cause.located(f"the driver could not {action}") from cause
    except Exception as cause:
        if limit.expired():
            raise error(
                Code.REQUEST_TIMEOUT, f"the driver could not {action} in {CALL_SECONDS:g} s", next_step=step
            ) from None
        raise error(Code.SERVER_ERROR, f"the driver could not {action}: {described(cause)}", next_step=step) from cause


async def _each[T](action: Callable[[T], Awaitable[object]], items: Iterable[T]) -> None:
    """Call a function for each item, `AT_ONCE` at a time. Raises the first error, once the running calls have ended."""
    waiting, failures = iter(items), list[Exception]()

    async def work() -> None:
        try:
            for item in waiting:
                await action(item)
                if failures:
                    return
        except Exception as failure:
            failures.append(failure)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))
    if failures:
        raise failures[0]
