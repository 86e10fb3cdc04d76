"""The Kafka driver, built on confluent-kafka's producer, consumer and admin client."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, cast
from weakref import WeakSet

import msgspec
from confluent_kafka import KafkaError, KafkaException

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.consuming import Received
from openmessaging.drivers.kafka import overflow, task_queues
from openmessaging.drivers.kafka.catalog import Catalog
from openmessaging.drivers.kafka.census import Census
from openmessaging.drivers.kafka.checks import Checks
from openmessaging.drivers.kafka.clients import AdminClient
from openmessaging.drivers.kafka.discovery import Cluster, Overrides, common_settings, discover, producer_settings
from openmessaging.drivers.kafka.failures import translate_error
from openmessaging.drivers.kafka.groups import Groups
from openmessaging.drivers.kafka.login import LOGIN, Login
from openmessaging.drivers.kafka.membership import INSTANCE, Broadcast, Membership, instance_id
from openmessaging.drivers.kafka.partitioners import Stated
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.sender import Sender, Target
from openmessaging.drivers.kafka.settings import LARGEST, config_of
from openmessaging.drivers.kafka.source import Group, Member, by_partition
from openmessaging.drivers.kafka.subscription import KafkaSubscription
from openmessaging.drivers.kafka.topics import Topic, Topics
from openmessaging.drivers.kafka.transactions import (
    TRANSACTIONAL_ID,
    Addressed,
    NamedTransactor,
    Settled,
    Transactor,
    fenced,
)
from openmessaging.drivers.partial import PartialDriver, check_partition, check_spec, closed
from openmessaging.model.batch import PRODUCER_BITS, encode_own
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, unsupported
from openmessaging.model.keys import partition_of_key
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Done,
    GroupInfo,
    OutgoingBatch,
    Placement,
    ProducerEpoch,
    QueueInfo,
    SubscriptionSpec,
    Traits,
)
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.driver.kafka")

_MESSAGE_ROOM = 16_384
"""The bytes of a record reserved for the key, headers and Kafka's overhead."""
_USUAL_BYTES = 1_048_588
"""Kafka's default for the broker's `message.max.bytes`."""
_CLIENT_BYTES = (1_000, 1_000_000_000)
"""The range of the client's `message.max.bytes`."""
_NO_LIMIT = 0


class Options(msgspec.Struct, frozen=True):
    """The attributes of an access point that are not settings of Kafka's client."""

    timeout: float
    partitions: int | None
    """The partition count of auto-created queues; None if auto-creation is off."""
    has_own_partitions: bool
    """Whether the user has chosen that count, so that it also applies to queues of tasks."""
    replicas: int | None
    partitioners: Stated
    overrides: Overrides


class KafkaDriver(PartialDriver):
    """A driver for one Kafka cluster."""

    traits = Traits(
        group_offsets="assigned",
        max_first_offset=0,
        store_times="indexed",  # Producers set them.
        counts_uncommitted=True,
        settings_key="kafka",
    )
    compacts = True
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
            Capability.TRANSACTIONS,
            Capability.ADMIN,
        }
    )
    shares_commits = True
    fences = True

    def __init__(self, settings: dict[str, Any], admin: AdminClient, cluster: Cluster, options: Options) -> None:
        super().__init__()
        self._cluster = cluster
        self._has_warned_of_lists = False
        if not cluster.transactions.is_used:
            self.capabilities -= {Capability.TRANSACTIONS, Capability.ATOMIC_BATCH}
            self.fences = False

        brokers = cluster.brokers
        self._usual = brokers.number("message.max.bytes", _USUAL_BYTES)
        self._largest = int(settings.get("message.max.bytes") or self._usual)
        self.max_body_bytes = self._largest - _MESSAGE_ROOM
        self._settings = {name: value for name, value in settings.items() if name != TRANSACTIONAL_ID}
        common = common_settings(settings)
        self._topics = Topics(admin, common, brokers, options.timeout, options.partitions, options.replicas)
        self._reader = Reader(common)
        self._producing = producer_settings(settings, is_idempotent=cluster.idempotence.is_used)
        self._senders: dict[int, Sender] = {}
        """One sender per `max.message.bytes`, because the client's own batches must stay within the topic's limit."""

        task_partitions = None
        if options.partitions is not None and not options.has_own_partitions:
            task_partitions = max(task_queues.PARTITIONS, brokers.number("num.partitions", 1))
        self._catalog = Catalog(
            self._topics, self._reader, options.partitioners, self._changed, self._check_clients, task_partitions
        )
        self._snapshots = overflow.Snapshots(self._catalog, self._reader, self._send_own)
        self._groups = Groups(common, self._topics, self._reader, self._snapshots, options.timeout)

        if not brokers.has_acls:  # with ACLs, a read-only account may not open an idempotent producer
            self._sender_for(self._largest)
        self._transacting = {**self._producing, TRANSACTIONAL_ID: settings.get(TRANSACTIONAL_ID)}
        self._transactor = Transactor(self._transacting, self._largest)
        self._named: dict[str, NamedTransactor] = {}
        self._opening: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._given_up: set[asyncio.Future[list[Placement]]] = set()
        """The commits that still run although their callers no longer wait."""
        self._waiting: dict[str, list[tuple[OutgoingBatch, Done]]] = {}
        self._next: dict[str, int] = {}
        self._members: dict[tuple[str, str, str], Member] = {}
        """By queue, group and order; consumers with the same three share a member."""
        self._subscriptions: WeakSet[KafkaSubscription] = WeakSet()

        self._login_watcher: asyncio.Task[None] | None = None
        login: Login | None = settings.get(LOGIN)
        if login is not None:
            watch = partial(login.watch, lambda: self._topics.admin.poll(0), self._note_login)
            self._login_watcher = supervise("kafka-login-watcher", watch)

    @classmethod
    async def connect(cls, url: str, settings: dict[str, Any], options: Options) -> KafkaDriver:
        """Connect to a cluster.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` when no broker answers, `Code.UNAUTHORIZED` or `Code.BAD_PARAMETER`.
        """
        try:
            admin, cluster = await discover(url, settings, options.overrides)
            return cls(settings, admin, cluster, options)
        except KafkaException as cause:  # settings that a client refuses
            raise translate_error(cause) from cause

    def _note_login(self, refusal: KafkaError | None) -> None:
        for sender in self._senders.values():
            sender.note_login(refusal)

    def expect_jobs(self, queue: str, has_records: bool = False) -> None:
        """Note that a queue holds the jobs of tasks, which need several partitions; see `task_queues.py`.

        The job store calls this before it uses the queue. `has_records` says that a worker compares each redelivered
        job with its record.
        """
        known = self._catalog.task_queues
        known[queue] = has_records or known.get(queue, False)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Hand a batch to Kafka's client; `done` is called in this loop."""
        name = batch.destination
        topic = self._catalog.known.get(name)
        if self._closed:
            self._loop.call_soon(done, None, closed())
        elif name in self._waiting:
            self._waiting[name].append((batch, done))
        elif topic is not None:
            self._send_to(topic, batch, done)
        else:
            self._waiting[name] = [(batch, done)]
            self._catalog.ask(name).add_done_callback(partial(self._answered, name))

    def _answered(self, name: str, found: asyncio.Task[Topic]) -> None:
        failure = closed() if found.cancelled() else found.exception()
        for batch, done in self._waiting.pop(name):
            if failure is None:
                self._send_to(found.result(), batch, done)
            else:
                done(None, failure)

    def _send_to(self, topic: Topic, batch: OutgoingBatch, done: Done) -> None:
        limit = topic.max_bytes or self._largest
        if topic.allows("WRITE"):
            sender = self._senders.get(limit) or self._sender_for(limit)
            sender.send(topic, self._partition(batch, topic), batch, done)
        else:
            self._loop.call_soon(done, None, self._forbidden(topic))

    async def _send_own(self, topic: Topic, batch: OutgoingBatch) -> Placement:
        """Store a batch of the driver's own. That still works while it closes its subscriptions."""
        return await _stored(partial(self._send_to, topic, batch))

    def _forbidden(self, topic: Topic) -> OMSRuntimeException:
        self._catalog.forget(topic.name)  # the permission may be granted before the next use
        return translate_error(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED), topic.native)

    def _sender_for(self, limit: int) -> Sender:
        allowed = min(max(limit, _CLIENT_BYTES[0]), _CLIENT_BYTES[1])
        settings = {**self._producing, "message.max.bytes": allowed, "topic.metadata.propagation.max.ms": 5_000}
        sender = self._senders[limit] = Sender(settings, self._catalog.forget)
        return sender

    def soon(self, callback: Any) -> None:
        """Run a callback at the end of this event-loop iteration; Kafka's client does the batching."""
        self._loop.call_soon(callback)

    def _partition(self, batch: OutgoingBatch, topic: Topic) -> Target:
        if batch.partition is not None:
            return batch.partition

        if topic.partitions > 1 and (rotation := self._catalog.rotation(topic)) is not None:
            partitions = rotation.take(batch.batch.count, topic.partitions)
            return partitions[0] if len(partitions) == 1 else partitions

        following = self._next[topic.native] = (self._next.get(topic.native, -1) + 1) % topic.partitions
        return following

    async def _changed(self, topic: Topic) -> None:
        for member in {each.member for each in self._subscriptions if each.member.topic.name == topic.name}:
            if member.topic.id != topic.id and member.has_consumers:
                await member.begin_again(topic, self._reader)
            member.topic = topic
            if isinstance(member.group, Broadcast):
                member.group.resize(topic.partitions)
        if sender := self._senders.get(topic.max_bytes or self._largest):
            await sender.refresh(topic)

    def _check_clients(self) -> None:
        """Replace the clients that stay cut off although the cluster answers; see `contact.py`."""
        for sender in self._senders.values():
            sender.check()
        for member in {each.member for each in self._subscriptions if each.member.has_consumers}:
            member.check()

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches. Several messages share a transaction, if the cluster has those."""
        if len(batches) != 1 or batches[0].batch.count != 1:
            return await self._send_list(batches)
        try:
            return await super().send(batches)
        except OMSRuntimeException as failure:
            is_too_large = failure.code == Code.MESSAGE_BODY_TOO_LARGE
            if not is_too_large or len(batches[0].batch.decoded()[2][0].data) <= self.max_body_bytes:
                raise
        return [await self._send_compressed(batches[0])]

    async def _send_list(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        transactions = self._cluster.transactions
        if transactions.is_used:
            return await self.commit(batches, ())

        if transactions.problem is not None and not self._has_warned_of_lists:
            self._has_warned_of_lists = True
            logger.warning("%s", transactions.problem.reason)
        return await super().send(batches)

    async def _send_compressed(self, batch: OutgoingBatch) -> Placement:
        """Store the copy of a large record, which may have fitted its topic only in compressed form.

        The client's limit is on the size before compression, so here the broker alone decides.
        """
        topic = await self._catalog.get(batch.destination)
        if not topic.allows("WRITE"):
            raise self._forbidden(topic)
        if _NO_LIMIT not in self._senders:
            own = {"message.max.bytes": _CLIENT_BYTES[1], "batch.num.messages": 1, "compression.type": "gzip"}
            self._senders[_NO_LIMIT] = Sender({**self._producing, **own}, self._catalog.forget)
        return await _stored(partial(self._senders[_NO_LIMIT].send, topic, self._partition(batch, topic), batch))

    async def open_producer(self, name: str) -> ProducerEpoch:
        """Fence a name's earlier producers, in any process, and end their open transaction. Nothing is deduplicated."""
        if not self.fences:
            raise unsupported(Capability.UNIQUE, next_step="Allow its emulation")
        async with self._opening[name]:
            if (former := self._named.get(name)) is not None:
                await former.close()
            if self._closed:
                raise closed()
            transactor = NamedTransactor(self._transacting, self._largest, name, former)
            await transactor.open()
            if self._closed:
                await transactor.close()
                raise closed()
            self._named[name] = transactor
        return ProducerEpoch(name, secrets.randbits(PRODUCER_BITS), transactor.epoch, {})

    def _transactor_for(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> Transactor:
        """The transactor of the batches' named producer, or else the shared one.

        Raises `ErrorKind.FENCED` or OMSUnsupportException.
        """
        uniques = [batch.unique for batch in batches if batch.unique is not None]
        if not uniques:
            return self._transactor
        name = uniques[0].producer
        only_fences = not settlements and all(each.producer == name and each.key is None for each in uniques)
        if name is None or name not in self._named or not only_fences:
            raise unsupported(Capability.UNIQUE, next_step="Allow its emulation")
        transactor = self._named[name]
        if any(each.epoch != transactor.epoch for each in uniques):
            raise fenced(name)
        return transactor

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages in one Kafka transaction, which concurrent calls share."""
        if self._closed:
            raise closed()
        if not self._cluster.transactions.is_used:
            raise unsupported(Capability.TRANSACTIONS, next_step="Allow its emulation")

        transactor = self._transactor_for(batches, settlements)
        if self._given_up:  # this may be the next try of one, whose messages are not back in their leases yet
            await asyncio.wait(self._given_up)
        addressed: list[Addressed] = []
        for batch in batches:
            topic = await self._catalog.get(batch.destination)
            if not topic.allows("WRITE"):
                raise self._forbidden(topic)
            addressed.append((topic, self._partition(batch, topic), batch))
        settled: Settled = {}
        taken: list[tuple[Member, list[Received]]] = []
        with ExitStack() as leases:
            for each in settlements:
                subscription = each.subscription
                if not isinstance(subscription, KafkaSubscription) or subscription not in self._subscriptions:
                    step = "Receive and send through the same access point"
                    raise bad_argument("a message came from another connection", next_step=step, field="receipt")
                messages = leases.enter_context(subscription.committing(each.lease_id, each.offsets))
                taken.append((subscription.member, messages))
                if isinstance(group := subscription.member.group, Membership):
                    for tracker, offsets in by_partition(messages).items():
                        settled.setdefault(group, {}).setdefault(tracker, []).extend(offsets)
            if not addressed and not taken:
                return []
            answer = transactor.commit(addressed, settled)
            # The messages stay out of their leases until the outcome is known, even if the caller gives up.
            answer.add_done_callback(partial(_committed, leases.pop_all(), taken))
        try:
            return await shielded(answer)
        except asyncio.CancelledError:
            self._given_up.add(answer)
            answer.add_done_callback(self._given_up.discard)
            raise

    async def partition_count(self, destination: str) -> int:
        """Number of partitions of a queue, with its partitioner. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._catalog.partitions(destination)

    async def subscribe(self, spec: SubscriptionSpec) -> KafkaSubscription:
        """Join a consumer group. Raises `Code.DESTINATION_NOT_FOUND`."""
        check_spec(spec, order=True, broadcast=True)
        topic = await self._catalog.use(spec.destination)
        if not topic.allows("READ"):
            raise self._forbidden(topic)
        name = (spec.destination, spec.group, spec.config.order)
        if spec.broadcast:
            starts = await self._groups.positions(topic, spec.config.start)
            member = self._join(spec, self._catalog.known.get(topic.name, topic), None, starts)  # it may have grown
        elif (shared := self._member(name)) is not None:
            member = shared
        else:
            group = await self._groups.id_of(spec.group, topic)
            starts = await self._groups.starts(group, topic, spec.config.start)
            member = self._members[name] = self._member(name) or self._join(spec, topic, group, starts)
        subscription = KafkaSubscription(member, self._topics, spec, partial(self._dead_letter, topic))
        self._subscriptions.add(subscription)
        return subscription

    def _member(self, name: tuple[str, str, str]) -> Member | None:
        member = self._members.get(name)
        return member if member is not None and member.failure is None else None

    def _join(self, spec: SubscriptionSpec, topic: Topic, group: str | None, starts: dict[int, int]) -> Member:
        settings = {
            "fetch.error.backoff.ms": 100,
            "fetch.queue.backoff.ms": 100,  # the default pauses for a second after the fetch queue fills
            **self._settings,
            "group.id": group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
        }
        if given := settings.get(INSTANCE):
            settings[INSTANCE] = instance_id(str(given), topic.native, spec.config.order)

        joined = None if group is None else self._group(spec, topic, group)
        try:
            return Member(settings, topic, spec.config, starts, joined, self._reader, self._forget)
        except KafkaException as cause:
            raise translate_error(cause, "KAFKA_SETTINGS") from cause

    def _group(self, spec: SubscriptionSpec, topic: Topic, group_id: str) -> Group:
        task_queue = self._catalog.task_queue_of(topic.name)
        census = Census(partial(self._groups.client_ids, group_id, topic))
        return Group(
            overflow.Overflow(self._snapshots, overflow.queue_of(topic.name, spec.group), census),
            is_worker=task_queue == topic.name,
            has_records=task_queue is not None and self._catalog.task_queues[task_queue],
        )

    def _forget(self, member: Member) -> None:
        self._members = {name: each for name, each in self._members.items() if each is not member}

    async def _dead_letter(self, source: Topic, queue: str, records: list[Record]) -> None:
        """Store dead letters from the topic `source`. A new dead-letter topic gets a size limit that fits the source's
        largest record plus the dead-letter headers."""
        if queue not in self._catalog.known:
            size = max(source.max_bytes, self._usual) + _MESSAGE_ROOM
            try:
                await self._catalog.use(queue, 1, {"kafka": {LARGEST: size}})
            except OMSRuntimeException as failure:
                if failure.code != Code.BAD_PARAMETER:  # else the cluster's policy may forbid that size
                    raise
                await self._catalog.use(queue, 1)
        count = await self._catalog.partitions(queue)
        room = ((await self._catalog.get(queue)).max_bytes or self._largest) - _MESSAGE_ROOM
        now_ms = time.time_ns() // 1_000_000
        parts: dict[int | None, list[Record]] = {}
        for record in records:
            at = None if record.message_key is None else partition_of_key(record.message_key, count)
            if len(record.data) > room:
                await self._send_compressed(OutgoingBatch(queue, at, encode_own([record], now_ms)))
            else:
                parts.setdefault(at, []).append(record)
        await super().send([OutgoingBatch(queue, at, encode_own(part, now_ms)) for at, part in parts.items()])

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions, invalid settings and weak replication."""
        problems = await run_checks(Checks(self._topics, self._catalog, self._groups, self._largest).of(uses))
        if any(use.sends for use in uses):
            problems += self._cluster.problems()
        return problems

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        topic = await self._readable(destination, partition)
        return await self._reader.read(topic, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        return await self._reader.read_before(await self._readable(destination, partition), partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time, by record timestamp."""
        return await self._reader.find_time(await self._readable(destination, partition), partition, timestamp_ms)

    async def _readable(self, destination: str, partition: int) -> Topic:
        """Return a queue's topic once this driver's commits are visible in a partition.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` or `Code.SERVICE_NOT_AVAILABLE`.
        """
        topic = self._catalog.known.get(destination)
        if topic is None or partition >= topic.partitions:
            topic = await self._catalog.find(destination)
        check_partition(destination, partition, topic.partitions)
        key = (topic.id, partition)
        unmarked = [each.unmarked for each in (self._transactor, *self._named.values())]
        if starts := {offsets[key] for offsets in unmarked if key in offsets}:
            await self._reader.wait_for_markers(topic, partition, starts)
            for offsets in unmarked:
                offsets.pop(key, None)
        return topic

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a topic."""
        await self._topics.create(name, partitions, config)
        self._catalog.forget(name)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change settings of a topic."""
        await self._topics.update(name, config)
        await self._catalog.find(name)

    async def delete_queue(self, name: str) -> None:
        """Delete a topic."""
        await self._topics.delete(name)
        self._catalog.forget(name)

    async def purge_queue(self, name: str) -> int:
        """Delete all records of a topic."""
        return await self._topics.purge(name)

    async def list_queues(self, namespace: str) -> list[str]:
        """List the full names of a namespace's queues."""
        return await self._topics.list(namespace)

    async def list_namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one."""
        return await self._topics.namespaces()

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a topic."""
        topic = await self._topics.find(name)
        return msgspec.structs.replace(await self._outline(topic), groups=await self._groups.readers(topic))

    async def outline_queue(self, name: str) -> QueueInfo:
        """Describe a topic without its groups, because finding those takes a request per group in the cluster."""
        return await self._outline(await self._topics.find(name))

    async def _outline(self, topic: Topic) -> QueueInfo:
        offsets = await self._topics.offsets(topic)
        messages = sum(following - first for first, following in offsets)
        return QueueInfo(topic.name, topic.partitions, messages, offsets, [], config_of(topic.config, topic.replicas))

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """List the groups with committed offsets."""
        return await self._groups.list(queue)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group with committed offsets."""
        return await self._groups.describe(queue, group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group's local consumers, or its committed offsets if it has no consumers.

        Raises `Code.BAD_REQUEST` if it has consumers elsewhere.
        """
        topic = await self._topics.find(queue)
        positions = await self._groups.positions(topic, to)
        mine = [member for name, member in self._members.items() if name[:2] == (queue, group)]
        if mine:
            await asyncio.gather(*[member.seek(positions) for member in mine])
        else:
            native, _ = await self._groups.find(group, topic)
            await self._groups.commit(native, topic, positions)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        await self._groups.delete(queue, group)

    async def disconnect(self) -> None:
        """Finish transactions, leave all groups and flush pending sends."""
        try:
            await asyncio.gather(*[each.close() for each in (self._transactor, *self._named.values())])
            await asyncio.gather(*[subscription.close() for subscription in self._subscriptions])
        finally:
            if self._login_watcher is not None:
                self._login_watcher.cancel()
            await self._catalog.close()
        await asyncio.gather(*[sender.close() for sender in self._senders.values()])
        await self._reader.close()


async def _stored(send: Callable[[Done], None]) -> Placement:
    """Start a send that takes a callback, and wait for its placement."""
    answers: asyncio.Queue[Any] = asyncio.Queue()
    send(lambda *both: answers.put_nowait(both))

    placement, failure = await answers.get()
    if failure is not None:
        raise failure
    return cast(Placement, placement)


def _committed(
    leases: ExitStack, taken: Sequence[tuple[Member, list[Received]]], answer: asyncio.Future[list[Placement]]
) -> None:
    """Finish a transaction: on success unblock the next message of each settled key, on failure return the messages to
    their leases."""
    with suppress(Exception, asyncio.CancelledError), leases:
        answer.result()
        for member, messages in taken:
            if isinstance(member.group, Broadcast):
                for tracker, offsets in by_partition(messages).items():
                    tracker.settle(offsets)
            member.let_keys_go(messages)
