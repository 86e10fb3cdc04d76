"""The Pulsar driver. `docs/how-to/pulsar.md` lists its limits."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote

import msgspec
import pulsar

from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec, closed, dead_letter
from openmessaging.drivers.pulsar.groups import Groups
from openmessaging.drivers.pulsar.link import Address, Link
from openmessaging.drivers.pulsar.reader import Reader
from openmessaging.drivers.pulsar.records import offset_at
from openmessaging.drivers.pulsar.sender import Sender
from openmessaging.drivers.pulsar.source import AckTracker, PulsarSource, PulsarSubscription
from openmessaging.drivers.pulsar.topics import NAMING, Topics
from openmessaging.model.errors import Code, OMSRuntimeException, error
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

_LARGEST = 5 << 20
"""The brokers' default `maxMessageSize`."""
_FIELD_BYTES = 64 << 10
"""The bytes of a message reserved for its fields."""
_PREFETCH = 200
"""The receiver queue size. Prefetched messages are not available to other consumers."""


class PulsarDriver(PartialDriver):
    """A driver for one Pulsar cluster."""

    capabilities = frozenset(
        {
            Capability.KEY_ORDER,
            Capability.KEEP,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.SEEK,
            Capability.BROWSE,
            Capability.BROADCAST,
            Capability.ADMIN,
            Capability.DELAY,
        }
    )

    def __init__(
        self,
        link: Link,
        default_partitions: int | None,
        durability: Durability,
        ack_timeout: float,
        largest: int = _LARGEST,
    ) -> None:
        super().__init__()
        self.max_body_bytes = largest - _FIELD_BYTES
        self._ack_timeout = ack_timeout
        self._link = link
        self._topics = Topics(link, default_partitions)
        self._sender = Sender(link, self._topics, durability)
        self._groups = Groups(link, self._topics)
        self._reader = Reader(link)

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches independently."""
        return await self._sender.put(batches)

    async def partition_count(self, destination: str) -> int:
        """Number of partitions."""
        return await self._topics.partitions(destination)

    async def disconnect(self) -> None:
        """Disconnect."""
        await self._link.close()

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group. Raises 1404, or 1418 if `order` differs from the group's."""
        check_spec(spec, order=True, broadcast=True)
        if self._closed:
            raise closed()
        topics = await self._topics.names(spec.destination)
        config = await self._groups.join(spec)
        by_key = config.order == "key"
        consumer = await self._link.call(
            self._link.client.subscribe,
            topics if len(topics) > 1 else topics[0],
            NAMING.group(spec.group),
            consumer_type=pulsar.ConsumerType.KeyShared if by_key else pulsar.ConsumerType.Shared,
            receiver_queue_size=_PREFETCH,
            negative_ack_redelivery_delay_ms=1,
            batch_index_ack_enabled=True,
            initial_position=pulsar.InitialPosition.Earliest,
        )

        async def leave() -> None:
            await self._link.call(consumer.close)
            await self._groups.delete(spec.destination, spec.group)

        ask = partial(self._link.call, self._link.client.get_topic_partitions, topics[0])
        acks = AckTracker(consumer, ask, self._ack_timeout)
        source = PulsarSource(consumer, len(topics), by_key, acks, leave if spec.broadcast else None)
        found = msgspec.structs.replace(spec, config=config)
        return PulsarSubscription(source, found, partial(dead_letter, self._sender.put))

    # ---- reading ---------------------------------------------------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        topic = await self._topic(destination, partition)
        return await self._reader.read(destination, topic, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        topic = await self._topic(destination, partition)
        internal_stats = await self._link.admin("GET", f"{self._topics.admin(destination, partition)}/internalStats")
        return await self._reader.read_before(destination, topic, partition, offset, _entries(internal_stats))

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time."""
        topic = await self._topic(destination, partition)
        found = await self._reader.find_time(topic, timestamp_ms)
        if found is not None:
            return found
        return _ends(await self._link.admin("GET", f"{self._topics.admin(destination, partition)}/internalStats"))[1]

    async def _topic(self, queue: str, partition: int) -> str:
        topics = await self._topics.names(queue)
        check_partition(queue, partition, len(topics))
        return topics[partition]

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_namespace(self, name: str) -> None:
        """Raises 1407 if it exists."""
        try:
            await self._link.admin("PUT", f"namespaces/{quote(self._topics.space(name))}", {})
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            raise error(1407, f"the namespace {name} already exists", next_step="Use another name") from failure

    async def delete_namespace(self, name: str) -> None:
        """Raises 1405 when missing, 1400 when it has queues."""
        queues = await self._topics.queues(name)
        if queues:
            step = "Delete them first"
            raise error(1400, f"the namespace {name} has {len(queues)} queues", next_step=step)
        await self._link.admin("DELETE", f"namespaces/{quote(self._topics.space(name))}")

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        return await self._topics.namespaces()

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a partitioned topic. Raises 1405, 1406."""
        await self._topics.create(name, partitions, config)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's retention. Raises 1404."""
        await self._topics.partitions(name, create=False)
        await self._topics.configure(name, config)

    async def purge_queue(self, name: str) -> int:
        """Drop all messages; returns how many entries they were. Raises 1404."""
        before = (await self.describe_queue(name)).messages
        # Truncation skips the open ledger, so unload the topic to start a new one.
        await self._link.admin("PUT", f"{self._topics.admin(name)}/unload")
        await self._link.admin("DELETE", f"{self._topics.admin(name)}/truncate")
        return before

    async def delete_queue(self, name: str) -> None:
        """Delete a topic with its subscriptions. Raises 1404."""
        topics = await self._topics.names(name, create=False)
        await self._sender.drop(topics)
        await self._reader.drop(topics)
        await self._topics.delete(name)

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted. Raises 1405."""
        return await self._topics.queues(namespace)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. `messages` counts entries, which hold one or more messages each. Raises 1404."""
        partitions = await self._topics.partitions(name, create=False)
        internal_stats = [
            await self._link.admin("GET", f"{self._topics.admin(name, number)}/internalStats")
            for number in range(partitions)
        ]
        return QueueInfo(
            name=name,
            partitions=partitions,
            messages=sum(each["numberOfEntries"] for each in internal_stats),
            offsets=[_ends(each) for each in internal_stats],
            groups=[group.name for group in await self._groups.list(name)],
            config=await self._topics.config(name),
        )

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue."""
        queues = [queue] if queue is not None else []
        if queue is None:
            for namespace in await self._topics.namespaces():
                queues += await self._topics.queues(namespace)
        return [info for name in queues for info in await self._groups.list(name)]

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises 1404 when missing."""
        return await self._groups.describe(queue, group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group; its consumers reconnect. Raises 1404, 1418."""
        await self._topics.partitions(queue, create=False)
        await self._groups.seek(queue, group, to)

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises 1404 when missing."""
        await self._groups.delete(queue, group)


def _entries(internal_stats: dict[str, Any]) -> list[tuple[int, int]]:
    """A topic's non-empty ledgers with their entry counts."""
    ledger, _, entry = internal_stats["lastConfirmedEntry"].partition(":")
    held = {each["ledgerId"]: each["entries"] for each in internal_stats["ledgers"]}
    held[int(ledger)] = max(held.get(int(ledger), 0), int(entry) + 1)  # the open ledger reports 0
    return sorted((number, entries) for number, entries in held.items() if entries)


def _ends(internal_stats: dict[str, Any]) -> tuple[int, int]:
    """First and next offset of a topic."""
    ledger, _, entry = internal_stats["lastConfirmedEntry"].partition(":")
    following = offset_at(int(ledger), int(entry) + 1) or 0
    ledgers = internal_stats["ledgers"]
    first = offset_at(ledgers[0]["ledgerId"], 0) if ledgers else following
    return (min(first or 0, following), following)


async def open_driver(
    address: Address, default_partitions: int | None, durability: Durability, ack_timeout: float
) -> PulsarDriver:
    """Connect and check that the cluster responds. `ack_timeout`: how long acks are retried, in seconds. Raises
    OMSRuntimeException 10000, 1401."""
    link = Link(address)
    try:
        await _answered(link.admin("GET", f"namespaces/{quote(address.tenant)}"))
        await _answered(link.call(link.client.get_topic_partitions, f"persistent://{address.tenant}/default/__oms"))
    except OMSRuntimeException as failure:
        await link.close()
        if failure.code == Code.UNAUTHORIZED:
            raise
        step = "Check the URL and the attribute admin, and that the brokers run"
        raise error(10000, f"pulsar://{address.brokers}: {failure.reason}", next_step=step) from failure
    return PulsarDriver(link, default_partitions, durability, ack_timeout, await _largest(link))


async def _largest(link: Link) -> int:
    """The brokers' `maxMessageSize`, or the default if it cannot be read."""
    try:
        return int((await link.admin("GET", "brokers/configuration/runtime"))["maxMessageSize"])
    except (OMSRuntimeException, KeyError, TypeError, ValueError):
        return _LARGEST


async def _answered(asking: Awaitable[object]) -> None:
    """Await a probe, accepting "permission denied" as a response: most accounts may only produce and consume."""
    try:
        await asking
    except OMSRuntimeException as failure:
        if failure.code != Code.FORBIDDEN:
            raise
