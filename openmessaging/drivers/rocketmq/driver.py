"""The RocketMQ driver. `docs/how-to/rocketmq.md` lists its limits."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec
from openmessaging.drivers.rocketmq.admin import TYPE, TopicAdmin, check_type, settings_of
from openmessaging.drivers.rocketmq.checks import Checks
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.delayed import Delayed
from openmessaging.drivers.rocketmq.filters import expression
from openmessaging.drivers.rocketmq.groups import Groups
from openmessaging.drivers.rocketmq.member import Member
from openmessaging.drivers.rocketmq.placing import Placing
from openmessaging.drivers.rocketmq.prepared import Prepared
from openmessaging.drivers.rocketmq.reader import Queue, Reader, deliveries_of
from openmessaging.drivers.rocketmq.remoting import Brokers
from openmessaging.drivers.rocketmq.sender import Sender
from openmessaging.drivers.rocketmq.source import POLL, RocketmqSource
from openmessaging.drivers.rocketmq.subscription import RocketmqSubscription
from openmessaging.drivers.rocketmq.topics import Topics
from openmessaging.filters import compile_condition
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.transaction import InDoubt, Preparation
from openmessaging.model.errors import Code, bad_argument, error, unless_missing, unsupported
from openmessaging.model.spi import (
    Capability,
    DelayedInfo,
    Delivery,
    Durability,
    GroupInfo,
    OutgoingBatch,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
    Traits,
)

_ROOM = 192 << 10
"""The bytes of a message reserved for its fields."""
_MOST_PARTITIONS = 128
BY_BROKERS = frozenset((Capability.ADMIN, Capability.BROWSE, Capability.SEEK, Capability.BROADCAST))
"""The capabilities that need a name server."""
ALWAYS = frozenset(
    (
        Capability.KEY_ORDER,
        Capability.KEEP,
        Capability.SHARE,
        Capability.COUNT,
        Capability.LEASE,
        Capability.EXTEND_LEASE,
        Capability.NACK_DELAY,
        Capability.DEAD_LETTER,
        Capability.DELAY,
        Capability.PREPARE,
    )
)
_BY_SETTING = {"enablePropertyFilter": Capability.FILTER, "recallMessageEnable": Capability.RECALL}
"""The capabilities that a setting of the brokers turns on."""


class Options(msgspec.Struct, frozen=True):
    """The attributes of an access point that the driver acts on."""

    auto_create: bool
    sync_flush: bool
    native_dead_letters: bool
    partitioner: str
    secured: bool
    """Whether it has an account or TLS."""


class RocketmqDriver(PartialDriver):
    """A driver on gRPC channels to the proxies, with direct access to brokers if a name server is given.

    `settings`: the brokers' configuration, as far as it is known. `largest`: the maximum message size in bytes.
    """

    traits = Traits(
        redelivers_in_order=False,
        max_first_offset=0,
        retention="limited",
        settings_key="rocketmq",
        inherited_settings=("rocketmq",),  # It holds the topic's message type.
    )

    def __init__(
        self, proxy: Proxy, brokers: Brokers | None, settings: Mapping[str, str], options: Options, largest: int
    ) -> None:
        super().__init__()
        self.max_body_bytes = largest - _ROOM
        enabled = {capability for name, capability in _BY_SETTING.items() if settings.get(name) == "true"}
        self.capabilities = ALWAYS if brokers is None else ALWAYS | BY_BROKERS | enabled
        self._proxy = proxy
        self._brokers = brokers
        self._options = options
        self._kept = float(settings.get("fileReservedTime", 0)) * 3600
        partitioner = Placing(options.partitioner, brokers, options.secured)
        mixed = settings.get("enableMixedMessageType") == "true"
        self._topics = Topics(proxy, TopicAdmin(brokers) if brokers else None, partitioner, mixed, options.auto_create)
        self._groups = Groups(brokers, options.native_dead_letters) if brokers else None
        self._delayed = Delayed(proxy, brokers, settings) if brokers and Capability.RECALL in enabled else None
        synced = options.sync_flush or settings.get("flushDiskType") == "SYNC_FLUSH"
        durability = Durability.FSYNC if synced else Durability.MEMORY
        self._sender = Sender(proxy, self._topics, durability, self._delayed.sent if self._delayed else None)
        last_check = int(settings.get("transactionCheckMax", 15))
        self._prepared = Prepared(proxy, self._topics, brokers, self._sender, last_check)
        unsynced = bool(settings) and not synced
        self._checks = Checks(
            proxy,
            self._topics,
            self._groups,
            self._kept,
            unsynced,
            partitioner.guesses,
            options.native_dead_letters,
            separate_retries=settings.get("enableRetryTopicV2") == "true",
        )

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Check the topics, groups and rights that these uses need, and return the problems."""
        return await run_checks(self._checks.of(uses))

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches, in order within each queue."""
        return await self._sender.put(batches)

    async def partition_count(self, destination: str) -> int:
        """The number of message queues, if the topic accepts message groups (which select one); otherwise 1."""
        return await self._topics.partitions(destination)

    def recent_partition_count(self, destination: str) -> int | None:
        """The result of `partition_count`, if the topic's route is fresh."""
        topic = self._topics.recent(destination)
        return None if topic is None else topic.partitions

    async def prepare(self, preparation: Preparation) -> None:
        """Store a half message, invisible until committed."""
        await self._prepared.prepare(preparation)

    async def end_transaction(self, transaction_id: str, commit: bool) -> None:
        """Commit or roll back a prepared message. RocketMQ does not report its offset."""
        await self._prepared.end(transaction_id, commit)

    async def check_transactions(self, producer: str, max_messages: int) -> list[InDoubt]:
        """The brokers' pending transaction checks for a producer id."""
        return await self._prepared.asked(producer, max_messages)

    async def poll_checks(self, producer: str, max_messages: int, asker: str, held: Sequence[str]) -> list[InDoubt]:
        """Return the pending checks. Holds work only within this access point, as the brokers choose whom to ask."""
        self._prepared.hold(asker, held)
        return await self._prepared.asked(producer, max_messages, asker)

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group, creating it if needed."""
        able = self.capabilities
        check_spec(spec, order=True, filter=Capability.FILTER in able, broadcast=Capability.BROADCAST in able)
        condition = compile_condition(spec.config.filter) if spec.config.filter else None
        selector = expression(self._proxy.types, condition)
        member = await Member.join(self._proxy, self._topics, self._groups, spec, selector)
        source = RocketmqSource(member, spec, condition)
        return RocketmqSubscription(source, spec, self._sender, self._options.native_dead_letters)

    # ---- delayed messages, browsing and administration, which need a name server ------------------------------------

    async def cancel_delayed(self, destination: str, message_id: str) -> bool:
        """Cancel a delayed message; False if it is too late."""
        return await _needed(self._delayed).cancel(await self._topics.current(destination), message_id)

    async def reschedule_delayed(self, destination: str, message_id: str, due_ms: int) -> bool:
        """Change a delayed message's due time; False if it is too late."""
        topic = await self._topics.current(destination)
        return await _needed(self._delayed).reschedule(destination, topic, message_id, due_ms)

    async def list_delayed(self, destination: str, maximum: int) -> list[DelayedInfo]:
        """The messages of a queue that are due next."""
        return await _needed(self._delayed).listed(destination, await self._topics.current(destination), maximum)

    async def find_delayed(self, destination: str, message_id: str) -> DelayedInfo | None:
        """A message that is not due yet."""
        return await _needed(self._delayed).find(destination, await self._topics.current(destination), message_id)

    @property
    def _reader(self) -> Reader:
        return Reader(_needed(self._brokers))

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        native, queue = await self._message_queue(destination, partition)
        found = await self._reader.read(native, queue, offset, max_messages, wait)
        return deliveries_of(destination, native, partition, found)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        native, queue = await self._message_queue(destination, partition)
        found = await self._reader.read_before(native, queue, offset)
        return next(iter(deliveries_of(destination, native, partition, found)), None)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time."""
        return await self._reader.find_time(*await self._message_queue(destination, partition), timestamp_ms)

    async def _message_queue(self, queue: str, partition: int) -> tuple[str, Queue]:
        topic = await self._topics.use(queue)
        check_partition(queue, partition, len(topic.queues))
        return topic.native, topic.queues[partition]

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a topic with `partitions` message queues.

        Raises `Code.DESTINATION_ALREADY_EXISTS`, `Code.BAD_PARAMETER`, OMSUnsupportException for settings.
        """
        settings = settings_of(config, self._kept)
        if not 1 <= partitions <= _MOST_PARTITIONS:
            what = f"partitions: {partitions} is not between 1 and {_MOST_PARTITIONS}"
            raise bad_argument(what, next_step="Give another number", field="partitions")
        await self._topics.create(name, partitions, settings)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a topic's attributes, but never its type.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` or OMSUnsupportException.
        """
        settings = settings_of(config, self._kept)
        topic = await self._topics.find(name)
        check_type(topic, settings)
        if settings.attributes:
            await self._topics.admin.update(topic.native, settings)

    async def delete_queue(self, name: str) -> None:
        """Delete a topic. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        await self._topics.delete(name)

    async def purge_queue(self, name: str) -> int:
        """Delete and recreate the topic, because brokers cannot purge one. This resets its groups.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        topic = await self._topics.find(name)
        spans = await self._reader.spans(topic.native, topic.queues)
        await self._topics.admin.renew(topic.native)
        return sum(end - first for first, end in spans)

    async def list_namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in await self._topics.names())})

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted. Raises `Code.NAMESPACE_NOT_FOUND`."""
        found = [name for name in await self._topics.names() if split_name(name)[0] == namespace]
        if not found and namespace != DEFAULT_NAMESPACE:
            raise error(Code.NAMESPACE_NOT_FOUND, f"namespace {namespace!r} has no queue", next_step="Create one in it")
        return found

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a topic, with the brokers' retention. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        topic = await self._topics.find(name)
        spans = await self._reader.spans(topic.native, topic.queues)
        messages = sum(end - first for first, end in spans)
        config = {"retention": "keep", "retention_age": self._kept or None, "rocketmq": {TYPE: topic.kind}}
        return QueueInfo(name, len(spans), messages, spans, await _needed(self._groups).names(topic), config)

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue."""
        groups = _needed(self._groups)
        if queue is not None:
            return await groups.list(queue, await self._topics.find(queue))
        found: list[GroupInfo] = []
        for name in await self._topics.names():
            with unless_missing():  # it may have been deleted since it was listed
                found += await self.list_groups(name)
        return found

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        return await _needed(self._groups).describe(queue, await self._topics.find(queue), group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises `Code.DESTINATION_NOT_FOUND` or `Code.BAD_PARAMETER`."""
        await _needed(self._groups).seek(queue, await self._topics.find(queue), group, to)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group.

        Raises `Code.DESTINATION_NOT_FOUND` when missing, `Code.BAD_PARAMETER` if it reads other queues too.
        """
        await self._proxy.settle()  # a closed consumer's last poll would recreate the group
        await _needed(self._groups).delete(queue, await self._topics.find(queue), group)

    async def disconnect(self) -> None:
        """Wait for the last polls of closed consumers, whose messages would stay hidden, and disconnect."""
        try:
            await self._prepared.close()
            await self._proxy.settle(POLL + 2.0)
        finally:
            if self._brokers is not None:
                self._brokers.close()
            await self._proxy.close()


def _needed[T](part: T | None) -> T:
    if part is None:
        step = "Give the attribute name_server; to recall delayed messages, set the brokers' recallMessageEnable=true"
        raise unsupported("this call", next_step=step)
    return part
