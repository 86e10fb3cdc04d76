"""The RocketMQ driver. `docs/how-to/rocketmq.md` lists its limits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec, dead_letter
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.filters import expression
from openmessaging.drivers.rocketmq.groups import Groups
from openmessaging.drivers.rocketmq.prepared import Prepared
from openmessaging.drivers.rocketmq.proxy import Proxy
from openmessaging.drivers.rocketmq.reader import Reader
from openmessaging.drivers.rocketmq.remoting import Brokers
from openmessaging.drivers.rocketmq.sender import Sender
from openmessaging.drivers.rocketmq.source import RocketmqSource
from openmessaging.drivers.rocketmq.topics import FIFO, NAMES, NORMAL, Topic, Topics
from openmessaging.filters import compile_condition
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import error, unsupported
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Durability,
    GroupInfo,
    OutgoingBatch,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
)
from openmessaging.model.transaction import InDoubt, Preparation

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


class RocketmqDriver(PartialDriver):
    """A driver on one gRPC channel to the proxies, with direct access to brokers if a name server is given.

    `settings`: the brokers' configuration. `auto_create`: create a topic on first use. `largest`: the maximum message
    size in bytes.
    """

    def __init__(
        self,
        proxy: Proxy,
        brokers: Brokers | None,
        capabilities: frozenset[Capability],
        durability: Durability,
        settings: Mapping[str, str],
        auto_create: bool,
        largest: int,
    ) -> None:
        super().__init__()
        self.max_body_bytes = largest - _ROOM
        self.capabilities = capabilities
        self._proxy = proxy
        self._brokers = brokers
        self._kept = float(settings.get("fileReservedTime", 0)) * 3600
        self._topics = Topics(proxy, brokers, settings.get("enableMixedMessageType") == "true", auto_create)
        if brokers is not None:
            self._reader = Reader(proxy.types, brokers)
            self._groups = Groups(brokers, self._reader)
        self._sender = Sender(proxy, self._topics, durability)
        self._prepared = Prepared(proxy, self._topics, brokers)

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches, in order within each queue."""
        return await self._sender.put(batches)

    async def partition_count(self, destination: str) -> int:
        """The number of message queues, if the topic accepts message groups (which select one); otherwise 1."""
        return await self._topics.partitions(destination)

    async def prepare(self, preparation: Preparation) -> None:
        """Store a half message, invisible until committed."""
        await self._prepared.prepare(preparation)

    async def end_transaction(self, transaction_id: str, commit: bool) -> None:
        """Commit or roll back a prepared message. RocketMQ does not report its offset."""
        await self._prepared.end(transaction_id, commit)

    async def check_transactions(self, producer: str, max_messages: int) -> list[InDoubt]:
        """The brokers' pending transaction checks for a producer id."""
        return await self._prepared.asked(producer, max_messages)

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group, creating it if needed."""
        able = self.capabilities
        check_spec(spec, order=True, filter=Capability.FILTER in able, broadcast=Capability.BROADCAST in able)
        by_key = spec.config.order == "key"
        topic = await self._topics.use(spec.destination, FIFO if by_key else NORMAL)
        if by_key and not topic.ordered and len(topic.queues) > 1:
            what = f"{spec.destination} of type {topic.kind} spreads each key over {len(topic.queues)} message queues"
            step = (
                f"mqadmin updateTopic -t {topic.native} -a +message.type=FIFO, then send with keys; or leave out order"
            )
            raise error(1418, what, next_step=step, field="order")
        condition = compile_condition(spec.config.filter) if spec.config.filter else None
        types = self._proxy.types
        settings = types.Settings(client_type=types.ClientType.SIMPLE_CONSUMER, access_point=self._proxy.endpoints)
        settings.subscription.group.name = NAMES.group(spec.group)
        settings.subscription.subscriptions.add(
            topic=types.Resource(name=topic.native), expression=expression(types, condition)
        )
        settled: Callable[[int, int], object] | None = None
        leave: Callable[[], Awaitable[object]] | None = None
        if self._brokers is not None:
            await self._groups.join(topic, spec)
            settled = partial(self._groups.settled, topic.native, NAMES.group(spec.group))
            leave = partial(self._groups.drop, NAMES.group(spec.group)) if spec.broadcast else None
        clients = {proxy: Client(proxy, settings) for proxy in topic.proxies}
        await self._register(spec.destination, clients)
        if by_key and not any(client.fifo for client in clients.values()):
            for client in clients.values():
                await client.close()
            step = f"mqadmin updateSubGroup -g {NAMES.group(spec.group)} -o true, or use another group"
            raise error(1418, f"group {spec.group} is not an ordered one", next_step=step, field="order")
        lease = spec.config.invisible_time
        brokers = {
            queue.broker.name: (clients[proxy], queue) for queue, proxy in zip(topic.queues, topic.proxies, strict=True)
        }
        source = RocketmqSource(self._proxy, list(brokers.values()), lease, condition, settled, leave)
        return ForeignSubscription(source, spec, partial(dead_letter, self._sender.put), redelivers=False)

    async def _register(self, queue: str, clients: Mapping[Proxy, Client]) -> None:
        """Register a consumer with its proxies. One success is enough; the others are retried on later polls."""
        results = await asyncio.gather(
            *(proxy.retry(queue, client.register) for proxy, client in clients.items()), return_exceptions=True
        )
        failures = [each for each in results if each is not None]
        if len(failures) == len(results):
            raise failures[0]

    # ---- browsing and administration, which need a name server ------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        topic = await self._topic(destination, partition)
        return await self._reader.read(destination, topic, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        topic = await self._topic(destination, partition)
        return await self._reader.read_before(destination, topic, partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time."""
        topic = await self._topic(destination, partition)
        return await self._reader.find_time(topic, partition, timestamp_ms)

    async def _topic(self, queue: str, partition: int) -> Topic:
        topic = await self._topics.use(queue)
        check_partition(queue, partition, len(topic.queues))
        return topic

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a topic with `partitions` message queues per broker. Raises 1406, OMSUnsupportException for
        settings."""
        check_settings(config, self._kept)
        if not 1 <= partitions <= _MOST_PARTITIONS:
            what = f"{partitions} partitions, 1 to {_MOST_PARTITIONS} are possible"
            raise error(1418, what, next_step="Give another number", field="partitions")
        await self._topics.create(name, partitions)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Only validate the settings, because retention is set per broker. Raises 1404, OMSUnsupportException."""
        check_settings(config, self._kept)
        await self._topics.find(name)

    async def delete_queue(self, name: str) -> None:
        """Raises 1404 when missing."""
        await self._topics.delete(name)

    async def purge_queue(self, name: str) -> int:
        """Delete and recreate the topic, because brokers cannot purge one. This resets its groups. Raises 1404."""
        topic = await self._topics.find(name)
        spans = [await self._reader.span(topic, partition) for partition in range(len(topic.queues))]
        await self._topics.delete(name)
        await self._topics.make(topic.native, topic.queues[-1].id + 1, topic.kind)
        return sum(end - first for first, end in spans)

    async def list_namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in await self._topics.names())})

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted. Raises 1405."""
        found = [name for name in await self._topics.names() if split_name(name)[0] == namespace]
        if not found and namespace != DEFAULT_NAMESPACE:
            raise error(1405, f"namespace {namespace!r} has no queue", next_step="Create one in it")
        return found

    async def describe_queue(self, name: str) -> QueueInfo:
        """Raises 1404 when missing."""
        topic = await self._topics.find(name)
        spans = [await self._reader.span(topic, partition) for partition in range(len(topic.queues))]
        messages = sum(end - first for first, end in spans)
        return QueueInfo(name, len(spans), messages, spans, await self._groups.names(topic), {"retention": "keep"})

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue."""
        queues = [queue] if queue is not None else await self._topics.names()
        return [info for name in queues for info in await self._groups.list(name, await self._topics.find(name))]

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises 1404 when missing."""
        return await self._groups.describe(queue, await self._topics.find(queue), group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises 1404, 1418."""
        await self._groups.seek(queue, await self._topics.find(queue), group, to)

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises 1404 when missing."""
        await self._proxy.settle()  # a closed consumer's last poll would recreate the group
        await self._groups.delete(queue, await self._topics.find(queue), group)

    async def disconnect(self) -> None:
        """Disconnect."""
        await self._prepared.close()
        await self._proxy.close()
        if self._brokers is not None:
            self._brokers.close()


def check_settings(config: dict[str, Any], kept: float) -> None:
    """Raise OMSUnsupportException for unsupported queue settings. Brokers retain all messages for `kept` seconds, so a
    shorter `retention_age` is accepted."""
    for name, value in config.items():
        allowed = value is None or (name, value) == ("retention", "keep") or (name == "retention_age" and value <= kept)
        if not allowed:
            step = f"Brokers keep all messages for {kept / 3600:g} hours; see fileReservedTime"
            raise unsupported(f"{name}={value!r}", next_step=step)
