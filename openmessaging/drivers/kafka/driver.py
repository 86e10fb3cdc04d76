"""The Kafka driver, built on confluent-kafka's producer, consumer and admin client."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from functools import partial
from typing import Any
from weakref import WeakSet

from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.kafka.failures import translate_error
from openmessaging.drivers.kafka.groups import Groups
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.sender import AtomicSender, Sender
from openmessaging.drivers.kafka.source import KafkaSource, Member
from openmessaging.drivers.kafka.topics import NAMING, Topic, Topics, config_of
from openmessaging.drivers.partial import PartialDriver, check_spec, closed
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Done,
    GroupInfo,
    OutgoingBatch,
    Placement,
    QueueInfo,
    SubscriptionSpec,
)
from openmessaging.system.threads import in_thread

CONNECT_TIMEOUT = 5.0
"""Seconds within which a broker must answer."""
_MESSAGE_ROOM = 16_384
"""The bytes of a record reserved for the key, headers and Kafka's overhead."""
_SESSION = (6.0, 45.0)
"""The range of the session timeout in seconds; brokers allow 6 to 1800."""


class KafkaDriver(PartialDriver):
    """A driver for one Kafka cluster."""

    capabilities: frozenset[Capability] = frozenset(
        {
            Capability.KEY_ORDER,
            Capability.KEEP,
            Capability.COUNT,
            Capability.DURABLE_ACK,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.SEEK,
            Capability.BROWSE,
            Capability.BROADCAST,
            Capability.ATOMIC_BATCH,
            Capability.ADMIN,
        }
    )

    def __init__(
        self,
        settings: dict[str, Any],
        admin: AdminClient,
        timeout: float,
        partitions: int | None,
        max_record_bytes: int,
    ) -> None:
        super().__init__()
        self.max_body_bytes = max_record_bytes - _MESSAGE_ROOM
        self._settings = settings
        self._timeout = timeout
        self._topics = Topics(admin, timeout, partitions)
        self._reader = Reader(settings)
        self._groups = Groups(settings, admin, self._topics, self._reader, timeout)
        producing = {
            "queue.buffering.max.messages": 0,
            **settings,
            "message.max.bytes": max_record_bytes,
            "enable.idempotence": True,
            "acks": "all",
        }
        self._sender = Sender({**producing, "topic.metadata.propagation.max.ms": 5_000}, self._missing)
        self._atomic = AtomicSender(producing)
        self._known: dict[str, Topic] = {}
        self._asked: dict[str, asyncio.Task[Topic]] = {}
        self._waiting: dict[str, list[tuple[OutgoingBatch, Done]]] = {}
        self._next: dict[str, int] = {}
        self._members: dict[tuple[str, str, str], Member] = {}
        """By queue, group and order; consumers with the same three share a member."""
        self._subscriptions: WeakSet[ForeignSubscription] = WeakSet()

    @classmethod
    async def connect(cls, url: str, settings: dict[str, Any], timeout: float, partitions: int | None) -> KafkaDriver:
        """Connect to a cluster. `partitions` applies to auto-created queues.

        Raises OMSRuntimeException 10000 when no broker answers, 1401, 1418.
        """
        refusals: list[KafkaError] = []
        try:
            watched: dict[str, Any] = {**settings, "error_cb": refusals.append}
            admin = AdminClient(watched)
            broker = await _any_broker(admin)
        except KafkaException as cause:
            failure = cause.args[0]
            if failure.code() == KafkaError._INVALID_ARG:
                raise translate_error(failure) from cause
            admin.poll(0)  # runs the error callback
            denied = [each for each in refusals if each.code() == KafkaError._AUTHENTICATION]
            if denied:
                raise translate_error(denied[0]) from cause
            why = f" ({refusals[0].str()})" if refusals else ""
            step = "Check the address and that Kafka is running"
            raise error(10000, f"{url}: {failure.str()}{why}", next_step=step) from cause
        said = settings.get("message.max.bytes")
        largest = int(said) if said is not None else await _largest_record(admin, broker, timeout)
        return cls(settings, admin, timeout, partitions, largest)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Hand a batch to Kafka's client; `done` is called in this loop."""
        topic = self._known.get(batch.destination)
        if self._closed:
            self._loop.call_soon(done, None, closed())
        elif topic is not None:
            self._sender.send(topic, self._partition(batch, topic), batch, done)
        else:
            self._waiting.setdefault(batch.destination, []).append((batch, done))
            self._ask(batch.destination)

    def soon(self, callback: Any) -> None:
        """Run a callback at the end of this event-loop iteration; Kafka's client does the batching."""
        self._loop.call_soon(callback)

    def _partition(self, batch: OutgoingBatch, topic: Topic) -> int:
        if batch.partition is not None:
            return batch.partition
        following = self._next[topic.native] = (self._next.get(topic.native, -1) + 1) % topic.partitions
        return following

    def _ask(self, name: str) -> asyncio.Task[Topic]:
        """Start fetching a queue's metadata. Sends wait for it in order."""
        task = self._asked.get(name)
        if task is None:
            task = self._asked[name] = self._loop.create_task(self._topics.use(name))
            task.add_done_callback(partial(self._answered, name))
        return task

    def _answered(self, name: str, found: asyncio.Task[Topic]) -> None:
        del self._asked[name]
        waiting = self._waiting.pop(name, [])
        failure = found.exception()
        if failure is None:
            self._known[name] = topic = found.result()
            for batch, done in waiting:
                self._sender.send(topic, self._partition(batch, topic), batch, done)
        else:
            for _, done in waiting:
                done(None, failure)

    async def _topic(self, name: str) -> Topic:
        known = self._known.get(name)
        return known if known is not None else await asyncio.shield(self._ask(name))

    def _missing(self, name: str) -> None:
        """Drop the cached metadata of a queue that was deleted or recreated."""
        self._known.pop(name, None)

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches atomically, using a transaction for more than one message."""
        if len(batches) == 1 and batches[0].batch.count == 1:
            return await super().send(batches)
        if self._closed:
            raise closed()
        topics = [await self._topic(batch.destination) for batch in batches]
        addressed = [
            (topic, self._partition(batch, topic), batch) for topic, batch in zip(topics, batches, strict=True)
        ]
        return await self._atomic.send(addressed)

    async def partition_count(self, destination: str) -> int:
        """Number of partitions of a queue. Raises 1404."""
        return (await self._topic(destination)).partitions

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a consumer group. Raises 1404."""
        check_spec(spec, order=True, broadcast=True)
        topic = self._known[spec.destination] = await self._topics.use(spec.destination)
        name = (spec.destination, spec.group, spec.config.order)
        starts: dict[int, int] = {}
        if spec.broadcast or name not in self._members:
            starts = await self._starts(spec, topic)
        member = None if spec.broadcast else self._members.get(name)
        if member is None or member.failure is not None:
            settings = self._consumer_settings(spec)
            member = Member(settings, topic, spec.config.order == "key", starts, self._forget)
            if not spec.broadcast:
                self._members[name] = member
        source = KafkaSource(member)
        subscription = ForeignSubscription(source, spec, self._dead_letter, redelivers=False)
        source.on_lost = lambda: subscription.lose(lambda message: message.receipt.lost)
        self._subscriptions.add(subscription)
        return subscription

    async def _starts(self, spec: SubscriptionSpec, topic: Topic) -> dict[int, int]:
        """Commit and return a new group's start offsets by partition. Empty for an existing group."""
        if spec.broadcast:
            return await self._groups.positions(spec.destination, spec.config.start)
        [committed] = await self._groups.committed([spec.group], topic)
        if committed:
            return {}
        starts = await self._groups.positions(spec.destination, spec.config.start)
        positions = [TopicPartition(topic.native, at, offset) for at, offset in starts.items()]
        try:
            await self._groups.commit(spec.group, positions)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_REQUEST:  # the group has active members, so `starts` applies on assignment
                raise
        return starts

    def _forget(self, member: Member) -> None:
        self._members = {name: each for name, each in self._members.items() if each is not member}

    def _consumer_settings(self, spec: SubscriptionSpec) -> dict[str, Any]:
        session = int(min(max(spec.config.invisible_time, _SESSION[0]), _SESSION[1]) * 1000)
        return {
            "partition.assignment.strategy": "cooperative-sticky",
            "session.timeout.ms": session,
            "heartbeat.interval.ms": min(session // 3, 3_000),
            "fetch.error.backoff.ms": 100,
            "fetch.queue.backoff.ms": 100,  # the default pauses for a second after the fetch queue fills
            **self._settings,
            "group.id": None if spec.broadcast else NAMING.group(spec.group),
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
        }

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        if queue not in self._known:
            self._known[queue] = await self._topics.use(queue, 1)
        await super().send([OutgoingBatch(queue, None, encode_own(records, time.time_ns() // 1_000_000))])

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        await self._check_partition(destination, partition)
        return await self._reader.read(destination, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        await self._check_partition(destination, partition)
        return await self._reader.read_before(destination, partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time, by record timestamp."""
        await self._check_partition(destination, partition)
        return await self._reader.find_time(destination, partition, timestamp_ms)

    async def _check_partition(self, destination: str, partition: int) -> None:
        if destination not in self._known:
            self._known[destination] = await self._topics.find(destination)
        count = self._known[destination].partitions
        if not 0 <= partition < count:
            step = f"It has {count}, numbered from 0"
            raise error(1418, f"partition {partition} of {destination!r} does not exist", next_step=step)

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a topic."""
        await self._topics.create(name, partitions, config)
        self._known.pop(name, None)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change settings of a topic."""
        await self._topics.update(name, config)
        self._known.pop(name, None)

    async def delete_queue(self, name: str) -> None:
        """Delete a topic."""
        await self._topics.delete(name)
        self._known.pop(name, None)

    async def purge_queue(self, name: str) -> int:
        """Delete all records of a topic."""
        return await self._topics.purge(name)

    async def list_queues(self, namespace: str) -> list[str]:
        """Topics whose names are those of queues."""
        return await self._topics.list(namespace)

    async def list_namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one."""
        return await self._topics.namespaces()

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a topic."""
        topic = await self._topics.find(name)
        offsets = await self._topics.offsets(name, topic.partitions)
        config = config_of(await self._topics.configuration(name))
        groups = await self._groups.readers(name)
        messages = sum(following - first for first, following in offsets)
        return QueueInfo(name, topic.partitions, messages, offsets, groups, config)

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """List the groups with committed offsets."""
        return await self._groups.list(queue)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group with committed offsets."""
        return await self._groups.describe(queue, group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group's local consumers, or its committed offsets if it has no consumers. Raises 1400 if it has
        consumers elsewhere."""
        positions = await self._groups.positions(queue, to)
        mine = [member for name, member in self._members.items() if name[:2] == (queue, group)]
        if mine:
            await asyncio.gather(*[member.seek(positions) for member in mine])
            return
        await self.describe_group(queue, group)
        native = (await self._topic(queue)).native
        await self._groups.commit(group, [TopicPartition(native, at, offset) for at, offset in positions.items()])

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        await self._groups.delete(queue, group)

    async def disconnect(self) -> None:
        """Leave all groups and flush pending sends."""
        await asyncio.gather(*[subscription.close() for subscription in self._subscriptions])
        if self._asked:
            await asyncio.gather(*self._asked.values(), return_exceptions=True)
        await self._sender.close()
        await self._atomic.close()
        await self._reader.close()


async def _any_broker(admin: AdminClient) -> int:
    """The id of any broker. Retries, because a stalled or starting broker may respond before it joins the cluster.
    Raises KafkaException."""
    until = time.monotonic() + CONNECT_TIMEOUT
    while True:
        cluster = await in_thread(admin.list_topics, timeout=CONNECT_TIMEOUT)
        if cluster.brokers:
            return next(iter(cluster.brokers))
        if time.monotonic() > until:
            raise KafkaException(KafkaError(KafkaError._ALL_BROKERS_DOWN, "its brokers have not joined the cluster"))
        await asyncio.sleep(0.1)


async def _largest_record(admin: AdminClient, broker: int, timeout: float) -> int:
    resource = ConfigResource(ResourceType.BROKER, str(broker))
    try:
        future = admin.describe_configs([resource], request_timeout=timeout)[resource]
        return int((await asyncio.wrap_future(future))["message.max.bytes"].value)
    except (KafkaException, KeyError):  # no permission to read configs: use Kafka's default
        return 1_048_588
