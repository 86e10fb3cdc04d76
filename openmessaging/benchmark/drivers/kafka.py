"""Kafka through confluent-kafka."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from importlib.metadata import version
from itertools import groupby
from queue import SimpleQueue
from typing import Annotated, Any, Literal

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicCollection,
    TopicPartition,
    libversion,
)
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, OffsetSpec
from msgspec import Meta

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.batching import Pattern, batched, pattern_of
from openmessaging.benchmark.drivers.existing import no_such_topic
from openmessaging.benchmark.drivers.kafka_properties import (
    batch_settings,
    consumer_settings,
    parse,
    producer_settings,
    translate,
)
from openmessaging.benchmark.drivers.kafka_senders import POLL_SECONDS, BulkSender, Sender
from openmessaging.benchmark.drivers.sharing import MAX_MEMBERS, Members, Pool
from openmessaging.benchmark.drivers.urls import place_of
from openmessaging.benchmark.files import bad_value, checked
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.kafka.factory import SETTINGS, settings_of
from openmessaging.drivers.kafka.failures import is_retriable, translate_error
from openmessaging.drivers.kafka.settings import IN_SYNC, REPLICAS, Brokers, count_of, new_topic
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unless_missing
from openmessaging.system.attempts import Attempts
from openmessaging.system.threads import in_thread

MAX_PRODUCERS = 8
"""The clients that a worker's producers share. Each has threads and connections of its own."""
MAX_CONSUMERS = 400
"""The clients of a worker's consumers. Each has about five threads, and thousands of those stall the whole machine."""
BATCH = 5000
"""The most messages of one delivery, unless `max.poll.records` is given."""
CONNECT_SECONDS = 10.0
CLOSE_SECONDS = 10.0
_Sync = Literal["always", "later", "unknown"]
_FLUSH = "flush.messages"
_LOGIN = ("bootstrap.", "sasl.", "ssl.", "security.")
_SHOWN = ("acks", "enable.idempotence", "linger.ms", "batch.", "compression.", "max.in.flight.", "delivery.report.")
_SHOWN_OF_CONSUMERS = ("fetch.m", "fetch.wait.", "max.partition.", "auto.commit.", "isolation.")
_HAS_MEMBERS = (KafkaError.UNKNOWN_MEMBER_ID, KafkaError.REBALANCE_IN_PROGRESS, KafkaError.ILLEGAL_GENERATION)
_UNKNOWN_TOPIC = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION)


class KafkaSettings(Settings, frozen=True, kw_only=True):
    """The keys of the Java benchmark's Kafka driver. Each block is the text of a property file."""

    replication_factor: Annotated[int, Meta(ge=0, lt=1 << 15)] = 0
    """0: as the driver `api` chooses it."""
    topic_config: str = ""
    common_config: str = ""
    producer_config: str = ""
    consumer_config: str = ""
    reset: bool = False
    """In Confluent's fork, whether to delete the topics of earlier runs. Here every run deletes its own."""


class KafkaDriver(Driver):
    """A topic with its partitions, and a consumer group for each subscription."""

    settings_type = KafkaSettings

    def __init__(self, settings: KafkaSettings) -> None:
        super().__init__(settings)
        common: dict[str, Any] = translate("commonConfig", settings.common_config, self.warnings)
        self._replicas = settings.replication_factor
        address = {"commonConfig.bootstrap.servers": common.get("bootstrap.servers")}
        if place := place_of(settings, "kafka", (SETTINGS, "replicas"), address):
            common = settings_of(*place) | common
            common.pop("logger")
            if not self._replicas and "replicas" in place[1]:
                self._replicas = count_of(place[1]["replicas"], "replicas")
        self._common = common = {"log_level": 0, "allow.auto.create.topics": False, **common}
        producing = common | translate("producerConfig", settings.producer_config, self.warnings)
        consuming = common | translate("consumerConfig", settings.consumer_config, self.warnings)
        self._producing, self._consuming = producer_settings(producing), consumer_settings(consuming)
        self._given = frozenset(producing)
        self._batch = int(consuming.get("max.poll.records", BATCH))
        self._commits_each = _is_false(consuming.get("enable.auto.commit"))
        for each in (self._common, self._producing):
            each.pop("max.poll.records", None)
        _check("producerConfig", Producer, self._producing)
        _check("consumerConfig", Consumer, self._consuming | {"group.id": "unused"})
        self._topic_config = parse(settings.topic_config)
        for name in self._topic_config.keys() & {_FLUSH, IN_SYNC}:
            checked(f"topicConfig.{name}", self._topic_config[name], Annotated[int, Meta(ge=1)], strict=False)
        # A file of the Java benchmark states its topics' syncs, and means Kafka's default where it is silent.
        self.durability = self._durability(self._topic_config, self._replicas, "unknown" if place else "later")
        self.versions = {"confluent-kafka": version("confluent-kafka"), "librdkafka": libversion()[0]}
        self._senders = Pool(MAX_PRODUCERS, self._new_sender)
        self._members = Members(self.warnings)
        self._partitions: dict[str, int] = {}
        self._pattern, self._has_one_topic = Pattern.SCHEDULED, False
        self._read_from_end: set[str] = set()
        self._creating_group = asyncio.Lock()
        self._groups: set[str] = set()
        self._brokers = Brokers(1, {})
        self._admin: Any = None

    def adapt_to_workload(self, workload: Workload) -> None:
        """Choose how sends are batched."""
        self._pattern, self._has_one_topic = pattern_of(workload), workload.topics == 1
        self._producing |= {name: value for name, value in batch_settings(workload).items() if name not in self._given}

    def describe_client(self) -> dict[str, str]:
        """The producers' guarantees and batching, and the consumers' fetch settings that are not the default."""
        shown = {name: value for name, value in self._producing.items() if name.startswith(_SHOWN)}
        shown |= {name: value for name, value in self._consuming.items() if name.startswith(_SHOWN_OF_CONSUMERS)}
        shown |= {"enable.auto.commit": False} if self._commits_each else {}
        return {name: str(value).lower() for name, value in shown.items()}

    def _durability(self, config: Mapping[str, str], replicas: int, sync: _Sync = "unknown") -> Durability:
        """The durability of a topic with these configs; `sync` applies if they lack `flush.messages`."""
        acks = str(self._producing.get("acks", "all")).replace("-1", "all")
        if _FLUSH in config:
            sync = "always" if int(config[_FLUSH]) == 1 and acks != "0" else "later"
        in_sync = 1 if replicas == 1 else int(config.get(IN_SYNC, 0))
        quorum = int(acks) if acks != "all" else min(in_sync, replicas or in_sync) or None
        facts = {name: config[name] for name in (_FLUSH, IN_SYNC) if name in config} | {"acks": acks}
        facts |= {REPLICAS: str(replicas)} if replicas else {}
        return Durability(sync=sync, copies=replicas or None, quorum=quorum, settings=facts)

    async def open(self) -> None:
        """Connect, and read the size and the defaults of the cluster."""
        failures: list[KafkaError] = []
        settings: dict[str, Any] = {**self._common, "error_cb": failures.append}
        try:
            self._admin = AdminClient(settings)
        except KafkaException as refusal:
            raise bad_value("commonConfig", refusal.args[0].str(), "Correct it") from None
        asking = asyncio.ensure_future(_answer(self._admin.describe_cluster(request_timeout=CONNECT_SECONDS)))
        try:
            while not asking.done():
                await asyncio.wait([asking], timeout=0.05)
                self._admin.poll(0)
                if any(each.code() == KafkaError._ALL_BROKERS_DOWN for each in failures):
                    break
            if not asking.done() or asking.exception():
                raise _not_connected(self._common["bootstrap.servers"], failures)
        finally:
            asking.cancel()
        nodes = asking.result().nodes
        self._brokers = Brokers(len(nodes), await self._config(ConfigResource("broker", str(nodes[0].id))))

    async def _config(self, resource: ConfigResource) -> dict[str, str]:
        """The configs of a broker or topic; none if the account may not read them."""
        with suppress(OMSRuntimeException):
            entries = await _answer(self._admin.describe_configs([resource])[resource])
            return {name: entry.value for name, entry in entries.items() if entry.value is not None}
        return {}

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a topic, wait for its leaders, and ask for its durability."""
        replicas, config = self._replicas, self._topic_config
        if not replicas:
            replicas, defaults = new_topic({}, self._brokers, None)
            config = defaults | config
        await _answer(self._admin.create_topics([NewTopic(topic, partitions, replicas, config=config)])[topic])
        await self._count_partitions(topic)
        self.durability = self._durability(config | await self._config(ConfigResource("topic", topic)), replicas)

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:
        """Look up a topic, and ask for its durability."""
        if not (partitions := await self._find_partitions(topic)):
            raise no_such_topic(topic)
        if not from_start:
            self._read_from_end.add(topic)
        if self._topic_config or self._replicas:
            self.warnings.append("topicConfig and replicationFactor have no effect on an existing topic")
        config = await self._config(ConfigResource("topic", topic))
        self.durability = self._durability(config, len(partitions[0].replicas))
        return await self._count_partitions(topic)

    async def _find_partitions(self, topic: str) -> list[Any]:
        with unless_missing():
            return list((await _answer(self._admin.describe_topics(TopicCollection([topic]))[topic])).partitions)
        return []

    async def _count_partitions(self, topic: str) -> int:
        """Wait until every partition of a topic has a leader, and count them."""
        if topic not in self._partitions:
            async for _ in Attempts(longest=0.1):
                if (found := await self._find_partitions(topic)) and all(each.leader for each in found):
                    self._partitions[topic] = len(found)
                    break
        return self._partitions[topic]

    async def _new_sender(self) -> Sender | BulkSender:
        one_partition = self._has_one_topic and sum(self._partitions.values()) == 1
        if self._pattern is Pattern.BULK and one_partition and not _is_false(self._producing["enable.idempotence"]):
            self._producing["delivery.report.only.error"] = True
            return BulkSender(await in_thread(Producer, self._producing))
        return Sender(await in_thread(Producer, self._producing | {"delivery.report.only.error": False}))

    async def create_producer(self, topic: str) -> Send:
        """Create a producer, which shares a client once there are `MAX_PRODUCERS`."""
        await self._count_partitions(topic)
        send = partial((await self._senders.take()).send, topic)
        return batched(send, self._pattern, 1) if self._pattern is Pattern.MANY_SENDERS else send

    async def check_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:
        """Refuse a workload that needs more Kafka consumers than one worker may have."""
        groups = Counter(subscriptions).items()
        clients = sum([min(members, await self._most_members(topic)) for (topic, _), members in groups])
        if clients > MAX_CONSUMERS:
            reason = f"they need {clients:,} Kafka clients, and a worker has at most {MAX_CONSUMERS}"
            raise bad_argument(reason, next_step="Add workers on other machines, or lower the number of consumers")

    async def _most_members(self, topic: str) -> int:
        return min(MAX_MEMBERS, await self._count_partitions(topic))

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Join a group, and wait for its assignment. A consumer that could get no partition needs no client."""

        async def join() -> Deliveries:
            async with self._creating_group:
                if subscription not in self._groups:
                    self._groups.add(subscription)
                    if topic in self._read_from_end:
                        await self._commit_ends(topic, subscription)
            member = _Member(self._consuming | {"group.id": subscription}, topic, self._batch, self._commits_each)
            return await member.join()

        return await self._members.join(subscription, await self._most_members(topic), join)

    async def _commit_ends(self, topic: str, group: str) -> None:
        """Start a group at the end. `auto.offset.reset=latest` would skip what is sent until its first fetch."""
        asked = {TopicPartition(topic, at): OffsetSpec.latest() for at in range(self._partitions[topic])}
        found = self._admin.list_offsets(asked).items()
        ends = [TopicPartition(topic, each.partition, (await _answer(end)).offset) for each, end in found]
        attempts = Attempts(3 * CONNECT_SECONDS)
        while True:
            committing = self._admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, ends)])
            try:
                for each in (await asyncio.wrap_future(committing[group])).topic_partitions:
                    if each.error is not None:
                        raise KafkaException(each.error)
                return
            except KafkaException as failure:
                if failure.args[0].code() in _HAS_MEMBERS:  # another worker has done it, and joined
                    return
                if not (is_retriable(failure.args[0]) and await attempts.pause()):
                    raise translate_error(failure) from failure

    async def delete_topic(self, topic: str) -> None:
        """Delete a topic."""
        with unless_missing():
            await _answer(self._admin.delete_topics([topic], request_timeout=3 * CLOSE_SECONDS)[topic])

    async def close(self) -> None:
        """Delete the groups that it has joined, drop what is unsent, and close the clients."""
        try:
            await self._delete_groups()
        finally:
            admin, self._admin = [self._admin], None
            await asyncio.gather(in_thread(admin.clear), *(sender.close() for sender in self._senders.clients))

    async def _delete_groups(self) -> None:
        """Delete the consumer groups. Kafka refuses while one has members, so the last worker to leave succeeds.

        No refusal matters: Kafka itself removes an empty group some minutes after its topic.
        """
        if self._groups:
            asked = self._admin.delete_consumer_groups(list(self._groups), request_timeout=CLOSE_SECONDS)
            await asyncio.gather(*map(_answer, asked.values()), return_exceptions=True)


def _is_false(value: object) -> bool:
    return str(value).lower() in ("false", "f", "0")


def _check(key: str, kind: type[Producer | Consumer], settings: Mapping[str, Any]) -> None:
    """Refuse settings that contradict each other, by making a client that knows no broker."""
    try:
        kind({name: value for name, value in settings.items() if not name.startswith(_LOGIN)} | {"log_level": 0})
    except KafkaException as refusal:
        raise bad_value(key, refusal.args[0].str(), "Correct it") from None


async def _answer[T](future: Future[T]) -> T:
    try:
        return await asyncio.wrap_future(future)
    except KafkaException as failure:
        raise translate_error(failure) from failure


def _not_connected(servers: str, failures: Sequence[KafkaError]) -> OMSRuntimeException:
    for failure in failures:
        if failure.code() == KafkaError._AUTHENTICATION:
            return translate_error(failure)
    reason = failures[0].str() if failures else f"no answer in {CONNECT_SECONDS:g} s"
    step = "Start it, and check host, port and TLS"
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"Kafka at {servers}: {reason}", next_step=step)


class _Member:
    """A member of a group. Its client stays in one thread, which hands each batch to the loop, and stores its offsets
    once it is counted."""

    def __init__(self, settings: dict[str, Any], topic: str, batch: int, commits_each: bool) -> None:
        self._settings, self._topic, self._batch, self._commits_each = settings, topic, batch, commits_each
        self._loop = asyncio.get_running_loop()
        self._joined = asyncio.Event()
        self._arrived: asyncio.Queue[Mapping[int, Sequence[bytes]]] = asyncio.Queue()
        self._counted: SimpleQueue[bool] = SimpleQueue()
        self._assigned: set[int] = set()
        self._closing = False
        self._running = asyncio.ensure_future(in_thread(self._run))
        self._running.add_done_callback(self._ended)

    def _ended(self, running: asyncio.Future[None]) -> None:
        if not running.cancelled():
            running.exception()  # of no interest once it is closed
        self._joined.set()
        self._arrived.put_nowait({})

    async def join(self) -> Deliveries:
        try:
            await self._joined.wait()
            if self._running.done():
                self._running.result()
        except BaseException:
            await self._close()
            raise
        return self._deliveries()

    async def _deliveries(self) -> Deliveries:
        try:
            while bodies := await self._arrived.get():
                yield bodies
                self._counted.put(True)
            self._running.result()
        finally:
            await self._close()

    async def _close(self) -> None:
        self._closing = True
        self._counted.put(False)
        await asyncio.wait([self._running], timeout=CLOSE_SECONDS)

    def _run(self) -> None:
        consumer = Consumer(self._settings)
        try:
            consumer.subscribe([self._topic], on_assign=self._on_assign, on_revoke=self._on_revoke)
            while not self._closing:
                # `consume` alone would wait until its batch is full.
                if (first := consumer.poll(POLL_SECONDS)) is not None:
                    self._hand_over(consumer, [first, *consumer.consume(self._batch - 1, 0)])
        except KafkaException as failure:
            raise translate_error(failure) from failure
        finally:
            consumer.close()

    def _on_assign(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self._assigned.update(each.partition for each in partitions)
        self._loop.call_soon_threadsafe(self._joined.set)

    def _on_revoke(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self._assigned.difference_update(each.partition for each in partitions)

    def _hand_over(self, consumer: Consumer, messages: Sequence[Message]) -> None:
        # `map` and `groupby` keep the loops over messages in C.
        if failures := [each for each in set(map(Message.error, messages)) if each is not None]:
            for failure in failures:
                if not is_retriable(failure) and failure.code() not in _UNKNOWN_TOPIC:
                    raise KafkaException(failure)
            messages = [message for message in messages if message.error() is None]
        found: dict[Any, list[Any]] = defaultdict(list)
        for partition, run in groupby(messages, Message.partition):
            found[partition] += run
        # A partition that was revoked during `consume` is read again by its next owner.
        found = {partition: some for partition, some in found.items() if partition in self._assigned}
        if not found:
            return
        bodies = {partition: [each.value() or b"" for each in some] for partition, some in found.items()}
        self._loop.call_soon_threadsafe(self._arrived.put_nowait, bodies)
        if self._counted.get():
            for some in found.values():
                consumer.store_offsets(some[-1])
            if self._commits_each:
                consumer.commit(asynchronous=True)
