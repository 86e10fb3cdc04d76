"""Administration of namespaces, queues and groups on Artemis."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.management import Management
from openmessaging.drivers.amqp.topology import MAX_PARTITIONS, NativeQueue, Topology
from openmessaging.drivers.partial import PartialDriver
from openmessaging.drivers.queues import no_group, no_namespace, no_queue
from openmessaging.model import dead_letter
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, bad_argument, error, unsupported
from openmessaging.model.spi import GroupConfig, GroupInfo, QueueConfig, QueueInfo


class AmqpAdmin(PartialDriver):
    """The driver's base class, with its administrative methods."""

    def __init__(self, link: Link, partitions: int | None) -> None:
        super().__init__()
        self._partitions = partitions
        """The partition count of auto-created queues; None disables auto-creation."""
        self._topology = Topology(Management(link))
        self._counts: dict[str, int] = {}

    async def _count(self, name: str) -> int:
        """The partition count, auto-creating the queue if enabled.

        Raises `Code.DESTINATION_NOT_FOUND` or `Code.NAMESPACE_NOT_FOUND`.
        """
        found = self._counts.get(name) or await self._topology.count(name)
        if found is None:
            if self._partitions is None:
                raise no_queue(name)
            await self._check_namespace(name)
            await self._topology.create(name, self._partitions)
            found = self._partitions
        self._counts[name] = found
        return found

    async def _current_partitions(self, name: str) -> int:
        """The partition count, bypassing the cache. Raises `Code.DESTINATION_NOT_FOUND`."""
        self._counts.pop(name, None)
        found = await self._topology.count(name)
        if found is None:
            raise no_queue(name)
        return found

    async def _check_namespace(self, queue: str) -> None:
        namespace = split_name(queue)[0]
        if namespace != DEFAULT_NAMESPACE and namespace not in await self._topology.namespaces():
            raise no_namespace(namespace)

    # ---- namespaces ------------------------------------------------------------------------------------------------

    async def create_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_ALREADY_EXISTS` if it exists."""
        if name in await self._topology.namespaces():
            raise error(Code.NAMESPACE_ALREADY_EXISTS, f"namespace {name} already exists", next_step="Use another name")
        await self._topology.create_namespace(name)

    async def delete_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND` when missing, `Code.BAD_REQUEST` when it has queues."""
        if await self._topology.queues(name) or name == DEFAULT_NAMESPACE:
            reason = f"namespace {name} has queues, or is the default one"
            raise error(Code.BAD_REQUEST, reason, next_step="Delete its queues first")
        await self._topology.delete_namespace(name)

    async def list_namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        return sorted(await self._topology.namespaces())

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND`, `Code.DESTINATION_ALREADY_EXISTS` or `Code.BAD_PARAMETER`;
        OMSUnsupportException for non-default settings.
        """
        _check_settings(config)
        if not 1 <= partitions <= MAX_PARTITIONS:
            reason = f"partitions: {partitions} is not between 1 and {MAX_PARTITIONS}"
            raise bad_argument(reason, next_step="Spread the messages over several queues", field="partitions")
        await self._check_namespace(name)
        if await self._topology.count(name) is not None or not await self._topology.create(name, partitions):
            step = "Use it, or delete it first"
            raise error(Code.DESTINATION_ALREADY_EXISTS, f"queue {name} already exists", next_step=step)
        self._counts[name] = partitions

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND`; OMSUnsupportException for non-default settings."""
        await self._current_partitions(name)
        _check_settings(config)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its groups. Raises `Code.DESTINATION_NOT_FOUND`."""
        await self._topology.delete(name, await self._current_partitions(name))

    async def purge_queue(self, name: str) -> int:
        """Drop all messages that are not in flight and return their number. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._topology.purge(name, await self._current_partitions(name))

    async def list_queues(self, namespace: str) -> list[str]:
        """List the queues' full names, sorted; queues of other programs are among them.

        Raises `Code.NAMESPACE_NOT_FOUND`.
        """
        return await self._topology.queues(namespace)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. `messages` is the largest backlog of any group. Raises `Code.DESTINATION_NOT_FOUND`."""
        count = await self._current_partitions(name)
        groups = await self._topology.groups(name, count)
        kept = [*groups.values(), await self._topology.messages(name, count)]
        waiting = max(sum(native.messages for native in natives) for natives in kept)
        delayed = max(sum(native.scheduled for native in natives) for natives in kept)
        settings = {"retention": "consumed"}
        return QueueInfo(name, count, waiting, [(0, 0)] * count, sorted(groups), settings, delayed=delayed)

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue. Raises `Code.DESTINATION_NOT_FOUND`."""
        queues = [queue] if queue is not None else []
        if queue is None:
            for namespace in await self.list_namespaces():
                queues += await self.list_queues(namespace)
        found: list[GroupInfo] = []
        for name in queues:
            groups = await self._topology.groups(name, await self._current_partitions(name))
            found += [_info(name, group, groups[group]) for group in sorted(groups)]
        return found

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Raises `Code.DESTINATION_NOT_FOUND`."""
        groups = await self._topology.groups(queue, await self._current_partitions(queue))
        if group not in groups:
            raise no_group(queue, group)
        return _info(queue, group, groups[group])

    async def delete_group(self, queue: str, group: str) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND`."""
        if not await self._topology.drop_group(queue, await self._current_partitions(queue), group):
            raise no_group(queue, group)


def _info(queue: str, group: str, natives: list[NativeQueue]) -> GroupInfo:
    return GroupInfo(
        name=group,
        queue=queue,
        lag=sum(native.messages for native in natives),
        in_flight=sum(native.delivering for native in natives),
        retrying=sum(native.scheduled for native in natives),
        floors=[0] * len(natives),
        dead_letter_queue=dead_letter.queue_of(queue, group),
        oldest_ms=None,
        config=natives[0].owner.config if natives[0].owner else GroupConfig(),
    )


def _check_settings(config: dict[str, Any]) -> None:
    for name, value in config.items():
        if value != getattr(QueueConfig(), name, None):
            failure = unsupported(f"the setting {name}", next_step="Set it in Artemis, for the queue's address")
            failure.field = name
            raise failure
