"""Any system by its URL, through this library's API."""

from __future__ import annotations

import asyncio
import sys
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Literal

from msgspec.structs import replace

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.existing import would_take_messages
from openmessaging.benchmark.drivers.sharing import warn_once
from openmessaging.benchmark.files import bad_value
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException
from openmessaging.model.spi import Durability as Reached
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.aio.consuming.pull import PullConsumer
from openmessaging.runtime.drivers import resolve
from openmessaging.system.attempts import Attempts

BATCH = 500
"""The most messages of one receive."""
PREFETCH = {"rabbitmq": 1000, "amqp": 1000, "mqtt": 1000, "rocketmq": 1000, "redis": 2000, "nats": 2000}
"""For systems that track each delivered message: about as many as the drivers of their own clients fetch ahead."""
LARGE_PREFETCH = 10_000
"""The prefetch for other systems. With less, a consumer falls behind a producer at full speed."""
_LEAVE_SECONDS = 15.0
CLIENTS = {
    "kafka": "confluent-kafka",
    "redis": "redis",
    "nats": "nats-py",
    "rabbitmq": "aiormq",
    "pulsar": "pulsar-client",
    "rocketmq": "rocketmq-python-client",
    "mqtt": "paho-mqtt",
    "amqp": "python-qpid-proton",
}
"""The client library of each driver."""


class ApiDriver(Driver):
    """Producers and pull consumers. Each of the two kinds shares an access point."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        if not settings.url:
            raise bad_value("url", "this key is missing", "Give the system's URL")
        where = resolve(settings.url, settings.attributes)
        self._sending, self._receiving = (connect(settings.url, settings.attributes) for _ in range(2))
        self._place = where, where.attributes(settings.attributes)
        self._closing = AsyncExitStack()
        self._prefetch = PREFETCH.get(where.driver, LARGE_PREFETCH)
        self._existing: dict[str, str] = {}
        """The start of new groups, for each queue that others own."""
        self._unreadable: dict[str, str] = {}
        """Why a group would take the owners' messages, for some of those queues."""
        self._groups_to_delete: set[tuple[str, str]] = set()
        self._reached: Reached | None = None
        self._has_queues = where.driver != "mqtt"  # a topic of MQTT is only a name
        if where.driver == "memory":
            self.durability = Durability(sync="never", copies=1, quorum=1)
        elif where.driver == "embedded":
            self.durability = store_durability(str(self._place[1].get("flush", "always")))
        if package := CLIENTS.get(where.driver):
            with suppress(PackageNotFoundError):
                self.versions = {"redis-py" if package == "redis" else package: version(package)}

    def describe_client(self) -> dict[str, str]:
        """How it sends and receives."""
        return {"batches": "lists" if self._sending.is_own else "send_async", "prefetch": str(self._prefetch)}

    async def open(self) -> None:
        """Connect. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a Redis that evicts keys."""
        for access_point in (self._sending, self._receiving):
            await self._closing.enter_async_context(access_point)
        if self._sending.system == "redis":
            from openmessaging.benchmark.drivers.redis import examine_for_api  # it needs the extra

            self.durability = await examine_for_api(self._place)

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a queue."""
        if self._has_queues:
            await self._sending.resource_manager().create_queue(topic, partitions=partitions)
            await self._ask_for_copies(topic)
        elif partitions > 1:
            warn_once(self.warnings, "MQTT has no partitions, so each topic is one")

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:
        """Look up a queue."""
        self._existing[topic] = "earliest" if from_start else "latest"
        if not self._has_queues:
            return 1
        queue = await self._sending.resource_manager().describe_queue(topic)
        default_retention = "keep" if self._sending.system in ("kafka", "pulsar", "rocketmq") else "consumed"
        if self._sending.system in ("rabbitmq", "amqp"):
            self._unreadable[topic] = "its queue gives each message to one consumer"
        elif queue.config.get("nats", {}).get("retention") == "workqueue":
            self._unreadable[topic] = "it is a work queue"
        elif queue.config.get("retention", default_retention) == "consumed" and not queue.groups:
            self._unreadable[topic] = "it has no other group, and deletes what all groups have acknowledged"
        await self._ask_for_copies(topic)
        return queue.partitions

    async def create_producer(self, topic: str) -> Send:
        """Create a producer. It sends lists to this library's own store, and single messages to other systems.

        A list is stored atomically, for which Kafka needs a transaction, and which others cannot do across partitions.
        The producer gathers single messages into batches itself.
        """
        limit = sys.maxsize  # the benchmark bounds what is in flight
        producer = await self._closing.enter_async_context(self._sending.create_producer(buffer_bytes=limit))
        create, takes_lists = producer.create_message, self._sending.is_own

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            if keys is None:
                messages = [create(topic, body) for body in bodies]
            else:
                messages = [create(topic, body, key=key) for body, key in zip(bodies, keys, strict=True)]
            if len(messages) == 1:
                sent = await producer.send(messages[0])
                if self._reached is None:
                    self._reached = sent.durability
                    self._state_durability()
            elif takes_lists:
                await producer.send(messages)
            else:
                await _all_sent([producer.send_async(message) for message in messages])

        return send

    async def _ask_for_copies(self, topic: str) -> None:
        """Find out how many copies a queue has, where this library can tell."""
        system = self._sending.system
        if system == "kafka":
            config: Any = (await self._sending.resource_manager().describe_queue(topic)).config
            if "min.insync.replicas" in (told := config["kafka"]):  # the account may read the topic's configs
                copies = told["replication.factor"]
                self.durability = Durability(copies=copies, quorum=min(copies, told["min.insync.replicas"]))
        elif system in ("oms", "http", "https"):
            cluster = getattr(await self._sending.get_driver(), "cluster", None)
            copies = len(cluster.nodes) if cluster else 1
            self.durability = Durability(copies=copies, quorum=copies // 2 + 1)

    def _state_durability(self) -> None:
        """Take the sync from the result of a send. A driver that cannot see the server's settings says `memory`."""
        if self.durability.sync != "unknown" or self._sending.system == "redis":  # which has been asked
            return
        if self._reached != Reached.MEMORY:
            self.durability = replace(self.durability, sync="always")
        elif self.durability.copies is not None:
            self.durability = replace(self.durability, sync="later")

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Join a group."""
        if reason := self._unreadable.get(topic):
            raise would_take_messages(topic, reason)
        if topic in self._existing and self._has_queues:
            self._groups_to_delete.add((topic, subscription))
        partitions, start = 1, self._existing.get(topic, "earliest")
        if self._has_queues:
            partitions = (await self._receiving.resource_manager().describe_queue(topic)).partitions
        consumer = self._receiving.create_pull_consumer(topic, subscription, start=start, prefetch=self._prefetch)
        await consumer.startup()
        return _deliveries(consumer, partitions)

    async def delete_topic(self, topic: str) -> None:
        """Delete a queue with its groups."""
        manager = self._sending.resource_manager()
        if self._sending.system == "kafka":  # which keeps groups for some minutes after their topic
            with suppress(OMSRuntimeException):
                for group in (await manager.describe_queue(topic)).groups:
                    await manager.delete_group(topic, group)
        if self._has_queues:
            with suppress(OMSDestinationException):  # its creation had failed
                await manager.delete_queue(topic)

    async def close(self) -> None:
        """Delete its groups on existing queues, and close the producers and the access points."""
        async with self._closing:
            for topic, group in self._groups_to_delete:
                await self._delete_group(topic, group)

    async def _delete_group(self, topic: str, group: str) -> None:
        """Delete a group. Some systems refuse until the consumers of the other workers have left it."""
        attempts = Attempts(_LEAVE_SECONDS)
        while True:
            try:
                return await self._sending.resource_manager().delete_group(topic, group)
            except OMSRuntimeException as failure:
                if failure.code == Code.DESTINATION_NOT_FOUND:
                    return None
                if not await attempts.pause():
                    raise failure.located(f"the group {group} of {topic}") from failure


async def _all_sent(sends: Sequence[asyncio.Future[Any]]) -> None:
    """Wait for futures in turn, which unlike `gather` costs nothing for those that are done."""
    try:
        for each in sends:
            await each
    except BaseException:
        for each in sends:
            each.cancel()  # also so that their errors are not logged
        raise


async def _deliveries(consumer: PullConsumer, partitions: int) -> Deliveries:
    try:
        while True:
            messages = await consumer.batch_receive(BATCH)
            if partitions == 1:
                yield {0: [message.data for message in messages]}
            else:
                bodies = defaultdict(list)
                for message in messages:
                    bodies[message.partition or 0].append(message.data)
                yield bodies
            await consumer.ack(messages)
    finally:
        await consumer.shutdown()


def store_durability(flush: str, copies: int = 1) -> Durability:
    """The durability of an embedded store or of `oms serve` with a flush mode."""
    sync: Literal["always", "later"] = "always" if flush == "always" else "later"
    return Durability(sync=sync, copies=copies, quorum=copies // 2 + 1, settings={"flush": flush})
