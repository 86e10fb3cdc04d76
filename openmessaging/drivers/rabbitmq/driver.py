"""The RabbitMQ driver. `topology.py` describes how queues and groups are mapped."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome, PartialDriver, check_partition, check_spec, check_start, put_singly
from openmessaging.drivers.rabbitmq.link import Link
from openmessaging.drivers.rabbitmq.messages import to_native
from openmessaging.drivers.rabbitmq.publisher import Publication, Publisher
from openmessaging.drivers.rabbitmq.source import RabbitmqSource
from openmessaging.drivers.rabbitmq.topology import NAMES, QUORUM, Topology, native_group
from openmessaging.model.errors import Code, OMSRuntimeException, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    OutgoingBatch,
    QueueConfig,
    QueueInfo,
    SubscriptionSpec,
)

MAX_BODY_BYTES = 128 << 20
"""RabbitMQ's default `max_message_size`."""
BROADCAST_MS = 60_000
"""How long the queue of a broadcast consumer outlives its connection."""
_SETTING = "Connect with the attribute `streams` for retention; for the rest set a policy in RabbitMQ (rabbitmqctl)"


class RabbitmqDriver(PartialDriver):
    """A driver with two connections, because a memory or disk alarm blocks a publishing connection: `sends` for
    publishing, and `link` for everything else, with one channel per subscription."""

    capabilities = frozenset(
        (
            Capability.KEEP,
            Capability.SHARE,
            Capability.COUNT,
            Capability.DURABLE_ACK,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.BROADCAST,
            Capability.EXPIRY,
            Capability.ADMIN,
        )
    )
    max_body_bytes = MAX_BODY_BYTES
    settings: frozenset[str] = frozenset()
    """The supported queue settings."""

    def __init__(self, link: Link, sends: Link, partitions: int | None, timeout: float) -> None:
        super().__init__()
        self._link = link
        self._partitions = partitions
        """The partition count of auto-created queues; None disables auto-creation."""
        self._topology = Topology(link)
        self._sends = sends
        self._publisher = Publisher(sends, timeout)
        self._counts: dict[str, int] = {}
        self._round_robin: dict[str, int] = {}

    async def disconnect(self) -> None:
        """Disconnect."""
        await asyncio.gather(self._link.close(), self._sends.close())

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Publish all messages, wait for all confirms."""
        outcomes = await put_singly(batches, self._publications, self._publisher.publish)
        for batch, outcome in zip(batches, outcomes, strict=True):
            if isinstance(outcome, OMSRuntimeException) and outcome.code == Code.DESTINATION_NOT_FOUND:
                self._counts.pop(batch.destination, None)
        return outcomes

    async def _publications(self, batch: OutgoingBatch, now_ms: int) -> tuple[int, list[Publication]]:
        name = batch.destination
        count = await self._count(name)
        partition = batch.partition
        if partition is None:
            self._round_robin[name] = turn = self._round_robin.get(name, -1) + 1
            partition = turn % count
        check_partition(name, partition, count)
        exchange, key = NAMES.native(name), str(partition)
        return partition, [
            Publication(exchange, key, to_native(record, now_ms), record.data) for record in unpacked(batch)
        ]

    def partition_count(self, destination: str) -> int | Awaitable[int]:
        """Number of partitions of a queue, auto-created if enabled."""
        return self._counts.get(destination) or self._count(destination)

    async def _count(self, name: str, make: bool = True) -> int:
        known = self._counts.get(name) or await self._topology.count(name)
        if known is None:
            if not make or self._partitions is None:
                raise error(1404, f"there is no queue {name}", next_step="Create it, or leave auto_create on")
            await self._topology.create(name, self._partitions, self._stream(QueueConfig()))
            known = self._partitions
        self._counts[name] = known
        return known

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a group."""
        check_spec(spec, broadcast=True)
        check_start(spec.config.start)
        name = spec.destination
        count = await self._count(name)
        ending = None
        if spec.broadcast:
            queues = [native_group(queue, spec.group) for queue in self._topology.queues(name, count)]
            await self._topology.bind(name, queues, {**QUORUM, "x-expires": BROADCAST_MS})
            ending = partial(self._topology.drop_group, name, count, spec.group)
        else:
            queues = await self._topology.group(name, count, spec.group, spec.config.start == "earliest")
        source = RabbitmqSource(self._link, self._publisher, self._topology, queues, ending)
        if spec.broadcast:
            await source.listen()
        return ForeignSubscription(source, spec, self._dead_letter, redelivers=False)

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        if await self._topology.count(queue) is None:
            await self._topology.create(queue, 1, self._stream(QueueConfig()))
        now_ms = time.time_ns() // 1_000_000
        publications = []
        for record in records:
            headers = {name: value for name, value in (record.headers or {}).items() if name != "expireTime"}
            kept = Record(record.data, record.message_key, record.properties, headers)
            publications.append(Publication(NAMES.native(queue), "0", to_native(kept, now_ms), record.data))
        for failure in await self._publisher.publish(publications):
            if failure is not None:
                raise failure

    # ---- queues and groups -----------------------------------------------------------------------------------------

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue. Raises 1406 if it exists; OMSUnsupportException for non-default settings."""
        for key, value in config.items():
            if key not in self.settings and value != getattr(QueueConfig(), key, None):
                raise unsupported(f"the setting {key}", next_step=_SETTING)
        if partitions < 1:
            raise error(1418, f"partitions: {partitions} is less than 1", next_step="Use 1 or more", field="partitions")
        if await self._topology.count(name) is not None:
            raise error(1406, f"queue {name} already exists", next_step="Use it, or delete it first")
        await self._topology.create(name, partitions, self._stream(QueueConfig(**config)))
        self._counts[name] = partitions

    def _stream(self, _: QueueConfig) -> dict[str, Any] | None:
        """The arguments of a queue's companion stream, or None for no stream."""
        return None

    async def delete_queue(self, name: str) -> None:
        """Delete a queue. The RabbitMQ queues of additional groups cannot be listed and are left in place."""
        count = await self._count(name, make=False)
        self._counts.pop(name, None)
        await self._topology.delete(name, count)

    async def purge_queue(self, name: str) -> int:
        """Purge the main queue; the queues of additional groups are not affected."""
        return await self._topology.purge(self._topology.queues(name, await self._count(name, make=False)))

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. `messages` counts the ready messages of the main queue."""
        self._counts.pop(name, None)
        count = await self._count(name, make=False)
        ready = [await self._topology.ready(queue) or 0 for queue in self._topology.queues(name, count)]
        return QueueInfo(name, count, sum(ready), [(0, 0)] * count, [], {"retention": "consumed"})

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        count = await self._count(queue, make=False)
        if not await self._topology.drop_group(queue, count, group):
            raise _no_group(queue, group)


def _no_group(queue: str, group: str) -> OMSRuntimeException:
    return error(1404, f"queue {queue} has no group {group}", next_step="Subscribe with it first")
