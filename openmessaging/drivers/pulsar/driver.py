"""The Pulsar driver. `docs/how-to/pulsar.md` lists its limits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote
from weakref import WeakSet

import msgspec

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec, closed
from openmessaging.drivers.pulsar import policies
from openmessaging.drivers.pulsar.checks import Checks
from openmessaging.drivers.pulsar.connection import FAILOVER_TIMEOUT, Address, Connection
from openmessaging.drivers.pulsar.dead_letters import Letters
from openmessaging.drivers.pulsar.groups import Groups
from openmessaging.drivers.pulsar.offsets import ends_of
from openmessaging.drivers.pulsar.placing import Placing
from openmessaging.drivers.pulsar.reader import Reader
from openmessaging.drivers.pulsar.sender import Sender
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.drivers.pulsar.source import PulsarSource, PulsarSubscription
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.drivers.retries import RECONNECT_TIMEOUT, Retries
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import (
    Capability,
    Delivery,
    GroupInfo,
    OutgoingBatch,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
    Traits,
)
from openmessaging.system.threads import in_thread

_LARGEST_IN_CHUNKS = 128 << 20
_FIELD_BYTES = 64 << 10
"""The bytes of a message reserved for its fields."""


class PulsarDriver(PartialDriver):
    """A driver for one Pulsar cluster."""

    traits = Traits(
        counts_retries_in_flight=True,
        offsets="sparse",
        max_first_offset=None,
        retention="groups",
        settings_key="pulsar",
    )
    compacts = True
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

    def __init__(self, connection: Connection, settings: Settings) -> None:
        super().__init__()
        self.max_body_bytes = _LARGEST_IN_CHUNKS if settings.chunks else settings.largest - _FIELD_BYTES
        self._connection = connection
        self._settings = settings
        self._topics = Topics(connection, settings)
        self._sender = Sender(connection, self._topics, settings)
        self._reader = Reader(connection, self._topics, settings)
        self._groups = Groups(connection, self._topics, self._reader, settings)
        self._letters = Letters(connection, self._topics, self._groups, settings)
        self._placing = Placing(connection, self._topics, self._groups, self._reader, settings.partitioner)
        self._sources: WeakSet[PulsarSource] = WeakSet()

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions, invalid settings and weaker guarantees."""
        checks = Checks(self._connection, self._settings, self._topics, self._groups, self._sender, self._placing)
        return await run_checks(checks.of(uses))

    async def disconnect(self) -> None:
        """Disconnect."""
        self._topics.close()
        try:
            await asyncio.gather(*[source.close() for source in self._sources], return_exceptions=True)
        finally:
            await self._connection.close()

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches independently."""
        return await self._sender.put(batches)

    async def partition_count(self, destination: str) -> int:
        """The number of partitions, with the topic's partitioner."""
        return await self._placing.partitions(await self._topics.get(destination))

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group.

        Raises `Code.DESTINATION_NOT_FOUND`, or `Code.BAD_PARAMETER` if `order` differs from the group's.
        """
        check_spec(spec, order=True, broadcast=True)
        if self._closed:
            raise closed()
        queue = spec.destination
        with suppress(OMSRuntimeException):  # a cached topic may be gone or have grown; `get` raises what remains
            await self._topics.look_up(queue)
        topic = await self._topics.get(queue)
        group, config = await self._groups.join(topic, spec)
        spec = msgspec.structs.replace(spec, config=config)
        leave = partial(self._groups.delete, topic, spec.group) if spec.broadcast else None
        source = PulsarSource(self._connection, self._settings, spec, group.native, group.type_for(config.order), leave)
        self._sources.add(source)
        await source.open(self._topics, topic)
        letters = self._groups.dead_letter_queue(queue, spec.group)
        return PulsarSubscription(source, spec, self._letters.store, letters)

    # ---- reading ---------------------------------------------------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._reader.read(await self._with(destination, partition), partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._reader.read_before(await self._with(destination, partition), partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._reader.find_time(await self._with(destination, partition), partition, timestamp_ms)

    async def _with(self, queue: str, partition: int) -> Topic:
        """The topic of a queue that has this partition. Raises `Code.DESTINATION_NOT_FOUND` or `Code.BAD_PARAMETER`."""
        topic = await self._topics.get(queue, create=False)
        if partition >= len(topic.names):
            topic = await self._topics.look_up(queue)
        check_partition(queue, partition, len(topic.names))
        return topic

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_ALREADY_EXISTS` if it exists."""
        try:
            await self._connection.admin("PUT", f"namespaces/{quote(await self._topics.space(name))}", {})
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            reason = f"the namespace {name} already exists"
            raise error(Code.NAMESPACE_ALREADY_EXISTS, reason, next_step="Use another name") from failure

    async def delete_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND` when missing, `Code.BAD_REQUEST` when it has queues."""
        queues = await self._topics.queues(name)
        if queues:
            step = "Delete them first"
            raise error(Code.BAD_REQUEST, f"the namespace {name} has {len(queues)} queues", next_step=step)
        await self._connection.admin("DELETE", f"namespaces/{quote(await self._topics.space(name))}")

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        return await self._topics.namespaces()

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a partitioned topic. Raises `Code.NAMESPACE_NOT_FOUND` or `Code.DESTINATION_ALREADY_EXISTS`."""
        await self._topics.create(name, partitions, config)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a topic's policies.

        Raises `Code.DESTINATION_NOT_FOUND`, and `Code.BAD_PARAMETER` if another client created the topic and the change
        is not given in the setting `pulsar`.
        """
        await self._topics.update(name, config)

    async def purge_queue(self, name: str) -> int:
        """Drop all messages; returns how many entries they were. Raises `Code.DESTINATION_NOT_FOUND`."""
        before = (await self.describe_queue(name)).messages
        topic = await self._topics.get(name, create=False)
        # Truncation skips the open ledger, so unload the topic to start a new one.
        await self._connection.admin("PUT", f"{topic.admin()}/unload")
        await self._connection.admin("DELETE", f"{topic.admin()}/truncate")
        await self._reader.drop(topic.names)
        return before

    async def delete_queue(self, name: str) -> None:
        """Delete a topic with its subscriptions. Raises `Code.DESTINATION_NOT_FOUND`."""
        topic = await self._topics.look_up(name)
        await self._sender.drop(topic.names)
        await self._letters.sender.drop(topic.names)
        await self._reader.drop(topic.names)
        await self._topics.delete(topic)

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted. Raises `Code.NAMESPACE_NOT_FOUND`."""
        return await self._topics.queues(namespace)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. `messages` counts entries, which hold one or more messages each.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        topic = await self._topics.look_up(name)
        stats = await asyncio.gather(*[self._topics.internal_stats(topic, each) for each in range(len(topic.names))])
        return QueueInfo(
            name=name,
            partitions=len(stats),
            messages=sum(each["numberOfEntries"] for each in stats),
            offsets=[ends_of(each, topic.layouts[number]) for number, each in enumerate(stats)],
            groups=[group.name for group in await self._groups.list(topic)],
            config=await policies.describe(self._connection, topic.path, topic.properties),
        )

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue."""
        queues = [queue] if queue is not None else []
        if queue is None:
            for namespace in await self._topics.namespaces():
                queues += await self._topics.queues(namespace)
        return [info for name in queues for info in await self._groups.list(await self._topics.look_up(name))]

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        return await self._groups.describe(await self._topics.look_up(queue), group)

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group; its consumers reconnect. Raises `Code.DESTINATION_NOT_FOUND` or `Code.BAD_PARAMETER`."""
        await self._groups.seek(await self._topics.look_up(queue), group, to)

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        await self._groups.delete(await self._topics.look_up(queue), group)


async def open_driver(address: Address, settings: Settings, timeout: float) -> PulsarDriver:
    """Open a driver whose calls have `timeout` seconds. Raises as `open_link`."""
    connection = await open_link(address, settings.client)
    settings = settings.with_brokers(await _configuration(connection))
    connection.retries = Retries("pulsar", timeout)
    connection.retries.failover = FAILOVER_TIMEOUT - RECONNECT_TIMEOUT
    return PulsarDriver(connection, settings)


async def open_link(address: Address, arguments: dict[str, Any]) -> Connection:
    """Connect and check that the cluster responds.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT`, `Code.UNAUTHORIZED` or `Code.BAD_PARAMETER`.
    """
    connection = await in_thread(Connection, address, arguments)  # fetching a token may block
    try:
        await _answered(connection.admin("GET", f"namespaces/{quote(address.tenant)}"), Code.FORBIDDEN)
        await _reach_a_broker(connection)
    except OMSRuntimeException as failure:
        await connection.close()
        if failure.code in (Code.UNAUTHORIZED, Code.BAD_PARAMETER):
            raise
        missing = failure.code == Code.DESTINATION_NOT_FOUND
        step = f"Check the URL and the attribute{'s tenant and' if missing else ''} admin, and that the brokers run"
        reason = f"pulsar://{address.brokers}: {failure.reason}"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=step) from failure
    return connection


async def _reach_a_broker(connection: Connection) -> None:
    """Check that a broker answers, by looking up a topic that cannot be auto-created because its namespace is
    missing."""
    nowhere = f"persistent://{connection.address.tenant}/__oms/__oms"
    for left in reversed(range(connection.address.brokers.count(",") + 1)):
        try:
            asking = connection.call(connection.client.get_topic_partitions, nowhere)
            await _answered(asking, Code.FORBIDDEN, Code.DESTINATION_NOT_FOUND)
            return
        except OMSRuntimeException as failure:
            if not left or failure.code == Code.UNAUTHORIZED:
                raise


async def _configuration(connection: Connection) -> dict[str, str]:
    """The brokers' settings; none if the account may not read them."""
    try:
        return dict(await connection.admin("GET", "brokers/configuration/runtime"))
    except OMSRuntimeException, TypeError, ValueError:
        return {}


async def _answered(asking: Awaitable[object], *refusals: Code) -> None:
    """Await a probe, accepting some refusals as a response: most accounts may only produce and consume."""
    try:
        await asking
    except OMSRuntimeException as failure:
        if failure.code not in refusals:
            raise
