"""The driver for Amazon SQS."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

import msgspec

from openmessaging.drivers.partial import Outcome, PartialDriver, check_spec
from openmessaging.drivers.sqs import checks, limits, names, sender
from openmessaging.drivers.sqs.admin import Admin
from openmessaging.drivers.sqs.catalog import Catalog
from openmessaging.drivers.sqs.client import Client, in_thread
from openmessaging.drivers.sqs.groups import Groups
from openmessaging.drivers.sqs.receiver import Receiver, RecentCounts
from openmessaging.drivers.sqs.settings import Settings
from openmessaging.drivers.sqs.source import SqsSource
from openmessaging.drivers.sqs.subscription import SqsSubscription
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.spi import Capability, GroupInfo, OutgoingBatch, QueueInfo, SubscriptionSpec, Traits


class SqsDriver(PartialDriver):
    """A driver whose requests each run in a thread."""

    capabilities = frozenset(
        {
            Capability.KEEP,
            Capability.SHARE,
            Capability.COUNT,
            Capability.DURABLE_ACK,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.ADMIN,
            Capability.DELAY,
        }
    )
    enabled_by: Mapping[Capability, str] = MappingProxyType({Capability.KEY_ORDER: "fifo=true"})
    max_body_bytes = limits.BODY_BYTES
    traits = Traits(
        has_partitions=False,
        has_replay=False,
        keeps_order=False,
        key_order_suffix=names.FIFO,
        counts_retries_in_flight=True,
        has_current_counts=False,
        retention="limited",
        max_delay=limits.MAX_DELAY,
        max_lease=limits.MAX_LEASE,
    )

    def __init__(self, client: Client, settings: Settings) -> None:
        super().__init__()
        self._catalog = Catalog(client, settings)
        self._groups = Groups(self._catalog)
        self._admin = Admin(self._catalog, self._groups)
        self._releases = RecentCounts()

        self.traits = msgspec.structs.replace(self.traits, has_groups=client.has_sns)
        if settings.all_fifo:
            self.capabilities = (self.capabilities - {Capability.DELAY}) | {Capability.KEY_ORDER}

    def recent_partition_count(self, destination: str) -> int | None:
        """Return 1 for a queue that has been looked up."""
        return 1 if destination in self._catalog.known else None

    async def partition_count(self, destination: str) -> int:
        """Return 1, after creating the queue if needed."""
        if destination not in self._catalog.known:
            await in_thread(self._catalog.provide, destination)
        return 1

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store the batches of one queue, and return the outcome of each."""
        return await sender.put(self._catalog, batches)

    async def subscribe(self, spec: SubscriptionSpec) -> SqsSubscription:
        """Join a group. Creating a further group of a queue takes five seconds."""
        check_spec(spec, order=True)
        checks.check_order(self._catalog.names.native(spec.destination), spec.config)

        queue = await in_thread(self._groups.join, spec.destination, spec.group)
        policy = await in_thread(queue.redrive_policy)
        source = SqsSource(Receiver(queue, spec, self._catalog.names, self._releases))
        return SqsSubscription(source, spec, self._catalog, policy)

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Check a program's queues and groups, without changing anything."""
        return await checks.check_uses(self._catalog, uses)

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue."""
        await in_thread(self._admin.create_queue, name, partitions, config)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings."""
        await in_thread(self._admin.update_queue, name, config)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue with its groups."""
        await in_thread(self._admin.delete_queue, name)

    async def purge_queue(self, name: str) -> int:
        """Delete a queue's messages, and return about how many there were."""
        return await in_thread(self._admin.purge_queue, name)

    async def list_namespaces(self) -> list[str]:
        """Return the names of all namespaces."""
        return await in_thread(self._admin.list_namespaces)

    async def list_queues(self, namespace: str) -> list[str]:
        """Return the full names of a namespace's queues."""
        return await in_thread(self._admin.list_queues, namespace)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's state."""
        return await in_thread(self._admin.describe_queue, name)

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue."""
        return await in_thread(self._admin.list_groups, queue)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Return a group's state."""
        return await in_thread(self._admin.describe_group, queue, group)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        await in_thread(self._groups.delete, queue, group)

    async def disconnect(self) -> None:
        """Close the idle connections."""
        self._catalog.client.close()
