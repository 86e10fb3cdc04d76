"""Brokers without a job table, on a virtual clock. Their clients are cut off, lose answers, and send twice.

`oms:simulated://SYSTEM/PROCESS` connects a process to a system. A delivery is acknowledged by its offset, as on NATS
and SQS, so a late acknowledgement removes a message that another worker holds.
"""

import asyncio
import math
import random
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from unittest import mock

from msgspec.structs import replace

from openmessaging.drivers.consuming import ForeignSubscription, Received
from openmessaging.drivers.mapping import stored_deliveries, unpacked
from openmessaging.drivers.partial import PartialDriver, dead_letter
from openmessaging.drivers.queues import no_queue
from openmessaging.model.access_point import resolve
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import Capability, Durability, GroupConfig, GroupInfo, Placement, QueueInfo
from openmessaging.runtime import clock
from openmessaging.runtime.drivers import BUILT_IN
from tests.drivers.emulation.simulated_system import now_ms, simulate

_systems = {}


def run(scenario, seed=0):
    """Run `scenario(broker, state)` with two new systems, in an event loop whose time jumps to the next timer."""
    chance = random.Random(seed)
    _systems.update(broker=System(chance), state=System(chance))

    with (
        mock.patch.dict(BUILT_IN, simulated=f"{__name__}:factory"),
        mock.patch.object(clock, "time_ns", now_ns),
        mock.patch("openmessaging.tasks.worker.finisher._random", chance.random),
    ):
        return simulate(scenario(_systems["broker"], _systems["state"]))


def now_ns():
    return now_ms() * 1_000_000


def now():
    return asyncio.get_running_loop().time()


@dataclass
class Unsettled:
    deliveries: int = 0
    visible_at: float = 0.0
    holder: object = None


@dataclass
class Queue:
    config: dict
    log: list = field(default_factory=list)
    unsettled: dict = field(default_factory=dict)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def append(self, record):
        headers = {**(record.headers or {}), "offset": len(self.log), "storeTimestamp": now_ms()}
        self.unsettled[len(self.log)] = Unsettled()
        self.log.append(replace(record, headers=headers))
        self.wake()

    def record(self, offset):
        record = self.log[offset]
        return replace(record, headers=dict(record.headers), properties=dict(record.properties or {}))

    def wake(self):
        self.changed.set()
        self.changed = asyncio.Event()

    async def wait(self, seconds):
        try:
            await asyncio.wait_for(self.changed.wait(), seconds)
        except TimeoutError:
            return


class System:
    """Queues with one partition and one group."""

    def __init__(self, chance):
        self.chance = chance
        self.queues = {}
        self.sources = []
        self.lost_requests = 0.0
        """The chance that a request or its answer is lost."""
        self.doubled_sends = 0.0
        self.cut_until = defaultdict(float)
        """By process. The key None stands for all."""
        self.on_send = lambda process, queue, record: None
        """Called before a message is stored. It may raise, or cut the process off."""

    def queue(self, name):
        return self.queues.setdefault(name if "://" in name else f"default://{name}", Queue({}))

    def cut_off(self, process, seconds=math.inf):
        self.cut_until[process] = max(self.cut_until[process], now() + seconds)

    def take_back(self, process, *, tells=True, counts=True):
        """Deliver again what a process holds, as after a dropped connection or a rebalance."""
        for source in self.sources:
            if source.process == process:
                source.take_back(tells, counts)


class Driver(PartialDriver):
    capabilities = frozenset(
        {Capability.KEEP, Capability.SHARE, Capability.COUNT, Capability.DEAD_LETTER, Capability.BROWSE}
        | {Capability.LEASE, Capability.EXTEND_LEASE, Capability.NACK_DELAY, Capability.ADMIN}
    )
    max_body_bytes = 100_000

    def __init__(self, system, process):
        super().__init__()
        self.system = system
        self.process = process

    async def travel(self, code=Code.SERVICE_NOT_AVAILABLE):
        """Let a request or its answer cross the network."""
        system = self.system
        await asyncio.sleep(system.chance.uniform(0.001, 0.01))

        is_cut_off = now() < max(system.cut_until[self.process], system.cut_until[None])
        if is_cut_off or system.chance.random() < system.lost_requests:
            raise error(code, "the connection was lost")

    def existing(self, name):
        if name not in self.system.queues:
            raise no_queue(name)
        return self.system.queues[name]

    async def partition_count(self, destination):
        self.system.queue(destination)
        return 1

    async def put(self, batches):
        placements = []
        for batch in batches:
            queue = self.system.queue(batch.destination)
            placements.append(Placement(0, -1, now_ms(), Durability.FSYNC))
            for record in unpacked(batch):
                self.system.on_send(self.process, batch.destination, record)
                await self.travel(Code.REQUEST_TIMEOUT)
                queue.append(record)
                if self.system.chance.random() < self.system.doubled_sends:
                    queue.append(record)

        await self.travel(Code.REQUEST_TIMEOUT)
        return placements

    async def subscribe(self, spec):
        source = Source(self, spec)
        self.system.sources.append(source)
        source.subscription = ForeignSubscription(source, spec, partial(dead_letter, self.put), redelivers=True)
        return source.subscription

    async def disconnect(self):
        pass

    async def read(self, destination, partition, offset, max_messages, wait=0.0):
        await self.travel()
        queue = self.existing(destination)
        if wait and offset >= len(queue.log):
            await queue.wait(wait)

        offsets = range(offset, min(offset + max_messages, len(queue.log)))
        records = [queue.record(each) for each in offsets]
        await self.travel()
        return stored_deliveries(destination, 0, records, offsets, [each.headers["storeTimestamp"] for each in records])

    async def read_before(self, destination, partition, offset):
        found = await self.read(destination, partition, offset - 1, 1) if offset else []
        return found[0] if found else None

    async def find_time(self, destination, partition, timestamp_ms):
        await self.travel()
        return sum(each.headers["storeTimestamp"] < timestamp_ms for each in self.existing(destination).log)

    async def create_queue(self, name, partitions, config):
        self.system.queues.setdefault(name, Queue(config))

    async def update_queue(self, name, config):
        self.existing(name).config.update(config)

    async def list_namespaces(self):
        return ["default"]

    async def list_queues(self, namespace):
        return sorted(self.system.queues)

    async def describe_queue(self, name):
        await self.travel()
        queue = self.existing(name)
        return QueueInfo(name, 1, len(queue.log), [(0, len(queue.log))], [], queue.config)

    async def describe_group(self, name, group):
        queue = self.existing(name)
        floor = min(queue.unsettled, default=len(queue.log))
        return GroupInfo(group, name, len(queue.unsettled), 0, 0, [floor], queue_of(name, group), None, GroupConfig())


class Source:
    def __init__(self, driver, spec):
        self.process = driver.process
        self.subscription = None
        self._driver = driver
        self._queue = driver.system.queue(spec.destination)
        self._lease = spec.config.invisible_time
        self._is_closed = False

    async def pull(self, maximum, wait):
        deadline = now() + wait
        while True:
            await self._driver.travel()
            found = self._take(maximum)
            if found or now() >= deadline or self._is_closed:
                await self._driver.travel()
                return found

            visible_at = min((each.visible_at for each in self._queue.unsettled.values()), default=math.inf)
            await self._queue.wait(min(visible_at, deadline) - now())

    def _take(self, maximum):
        found = []
        for offset, message in self._queue.unsettled.items():
            if len(found) < maximum and message.visible_at <= now() and not self._is_closed:
                message.deliveries += 1
                message.visible_at = now() + self._lease
                message.holder = Received(self._queue.record(offset), (offset, self), message.deliveries)
                found.append(message.holder)
        return found

    def take_back(self, tells, counts):
        for message in self._queue.unsettled.values():
            if message.holder is not None and message.holder.receipt[1] is self:
                message.deliveries -= 0 if counts else 1
                message.visible_at = 0.0
                message.holder = None

        self._queue.wake()
        if tells:
            self.subscription.lose(lambda _: True)

    def _held(self, messages):
        found = [(self._queue.unsettled.get(each.receipt[0]), each) for each in messages]
        return [message for message, delivery in found if message is not None and message.holder is delivery]

    async def acknowledge(self, messages):
        await self._driver.travel()
        for each in messages:
            self._queue.unsettled.pop(each.receipt[0], None)

    async def nack(self, messages, delay, counted):
        await self._driver.travel()
        for message in self._held(messages):
            message.visible_at = now() + delay
            message.holder = None
        self._queue.wake()

    async def extend(self, messages, seconds):
        await self._driver.travel()
        for message in self._held(messages):
            message.visible_at = now() + seconds

    async def close(self):
        self._is_closed = True
        self._queue.wake()


class Factory:
    def parse_url(self, url):
        return resolve(url)

    async def open(self, access_point, options):
        [(system, _)] = access_point.hosts
        return Driver(_systems[system], access_point.region)


factory = Factory()
