"""The two ways in which a sink task reads its queues. Both deliver each partition in order, also after a crash."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import groupby
from operator import attrgetter
from time import monotonic
from typing import Any, Protocol

from openmessaging.connectors.interface import RetriableException
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.sender import Sender
from openmessaging.connectors.worker.task import Task
from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming import reader
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.positions import messages_of
from openmessaging.system.supervisor import supervise

_DISCOVERY = 5.0
"""Seconds between looks for new partitions and queues."""


class Reader(Protocol):
    """A sink task's input. After an exception a new one starts at the first unacknowledged message."""

    async def open(self) -> None:
        """Start reading."""

    async def receive(self, count: int, timeout: float) -> Sequence[Message]:
        """Return up to `count` messages as soon as there is one, or none after `timeout` seconds."""

    async def acknowledge(self, messages: Sequence[Any], letters: list[Message]) -> None:
        """Durably store dead letters and acknowledge the oldest messages that were received."""

    async def lag(self) -> int | None:
        """The number of unacknowledged messages; None if the system does not tell."""

    async def close(self) -> None:
        """Stop reading."""


class GroupReader:
    """Reads as the only consumer of the sink's group, or on Kafka as the only one of its partitions."""

    def __init__(self, task: Task, sender: Sender) -> None:
        self._mq = mq = task.mq
        self._queues = task.pipeline.queues
        self._group = queues.group_of(task.pipeline, task.name)
        self._sender = sender
        # An MQTT broker would keep giving a share of the group's messages to a killed predecessor.
        private = task.production is not None and Capability.KEEP not in mq.capabilities
        self._consumer = queues.consumer_of(mq, self._queues, self._group, broadcast=private)
        self._held: list[ReceivedMessage] = []
        self._next: dict[tuple[str, int], int] = {}
        """The offset that is due in each queue and partition."""
        self._lease = mq.traits.lease_within(queues.LEASE)
        self._renew_every = min(task.member.intervals.renewal, self._lease / 3)
        self._renewal: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """End the leases of an earlier task, whose messages would otherwise come after later ones, and subscribe."""
        manager = self._mq.resource_manager()
        if {Capability.SEEK, Capability.SHARE} <= self._mq.capabilities:
            for queue in await queues.expand(self._mq, self._queues):
                info = await queues.describe_group(self._mq, queue, self._group)
                if info and info.lag:
                    await manager.seek_group(queue, self._group, dict(enumerate(info.committed_offsets)))
                if info and not info.config.filter and not await manager.get_filter(queue):
                    self._next |= {(queue, partition): floor for partition, floor in enumerate(info.committed_offsets)}
        await self._consumer.start()
        self._renewal = supervise("connector-leases", self._renew)

    async def receive(self, count: int, timeout: float) -> Sequence[Message]:
        """See `Reader`."""
        messages = await self._consumer.batch_receive(count, timeout)
        self._held += messages
        if queues.assigns_partitions(self._mq):
            await self._extend(messages)
        for _, delivery in groupby(messages, attrgetter("arrival")) if self._next else ():
            await self._check_order(list(delivery))
        return messages

    async def acknowledge(self, messages: Sequence[Any], letters: list[Message]) -> None:
        """See `Reader`."""
        try:
            await self._sender.settle(self._consumer, messages, letters)
        except OMSRuntimeException as failure:
            # A driver may report a lost lease as a bad argument. Without letters, nothing else can be one.
            is_lost = failure.kind in (ErrorKind.LEASE_EXPIRED, ErrorKind.REBALANCED)
            if is_lost or (failure.code == Code.BAD_PARAMETER and not letters):
                raise RetriableException(f"the broker has taken back a batch: {failure.reason}") from failure
            raise
        del self._held[: len(messages)]

    async def lag(self) -> int | None:
        """See `Reader`."""
        return await queues.lag_of(self._mq, self._queues, self._group)

    async def close(self) -> None:
        """See `Reader`."""
        if self._renewal is not None:
            self._renewal.cancel()
        with suppress(OMSRuntimeException):
            if Capability.SEEK not in self._mq.capabilities:
                for message in self._held:  # RabbitMQ requeues these in place, but released ones at the end
                    await message.nack(0)
        with suppress(OMSRuntimeException):
            await self._consumer.stop()

    async def _check_order(self, messages: list[ReceivedMessage]) -> None:
        """Raise RetriableException if the group repeats or skips messages, as it may after a broken connection."""
        place, first = (messages[0].destination, messages[0].partition or 0), messages[0].offset or 0
        if (due := self._next.get(place)) is None:
            return
        skipped = await self._consumer.receive_from(*place, due, max_messages=1) if first > due else []
        if first < due or any((each.offset or 0) < first and not each.get_header("expireTime") for each in skipped):
            raise RetriableException(f"{messages[0].queue} delivered offset {first}, but {due} was expected")
        self._next[place] = (messages[-1].offset or 0) + 1

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._renew_every)
            await self._extend(self._held)

    async def _extend(self, messages: list[ReceivedMessage]) -> None:
        for message in {message.lease: message for message in messages}.values():
            with suppress(OMSRuntimeException):  # the acknowledgement reports a lost lease
                await message.extend(self._lease)


class PartitionReader:
    """Reads every n-th partition by offset, and acknowledges by moving the sink's group."""

    def __init__(self, task: Task, sender: Sender) -> None:
        self._task = task
        self._manager = task.mq.resource_manager()
        self._group = queues.group_of(task.pipeline, task.name)
        self._sender = sender
        self._readers: dict[tuple[str, int], reader.Reader] = {}
        self._positions: dict[tuple[str, int], int] = {}
        self._held = 0
        self._discovered_at = 0.0

    async def open(self) -> None:
        """See `Reader`."""
        await self._discover()

    async def receive(self, count: int, timeout: float) -> Sequence[Message]:
        """See `Reader`."""
        if monotonic() - self._discovered_at > _DISCOVERY:
            await self._discover()
        if not self._positions:
            await asyncio.sleep(timeout)
            return []
        for wait in (0.0, timeout / len(self._positions)):
            for place, offset in self._positions.items():
                if messages := await self._read(place, offset, count, wait):
                    del self._positions[place]  # it goes to the end, so that partitions take turns
                    self._positions[place] = (messages[-1].offset or 0) + 1
                    self._held += len(messages)
                    return messages
        return []

    async def acknowledge(self, messages: Sequence[Any], letters: list[Message]) -> None:
        """See `Reader`."""
        await self._sender.send_in_parts(letters)
        await self._task.member.confirm()
        for (queue, partition), last in {(each.destination, each.partition): each for each in messages}.items():
            read, offset = self._readers[queue, partition], last.offset + 1
            with _restarting():
                is_committed = await read.commit(self._group, offset)
            if not is_committed:
                await self._manager.seek_group(queue, self._group, {partition: offset})
        self._held -= len(messages)

    async def lag(self) -> int | None:
        """The messages that are held, and one for each partition that has more."""
        await self._discover()
        return self._held + sum([len(await self._read(place, at, 1, 0.0)) for place, at in self._positions.items()])

    async def close(self) -> None:
        """Do nothing: it has no subscription."""

    async def _read(self, place: tuple[str, int], offset: int, count: int, wait: float) -> list[Message]:
        key = self._task.mq.full(place[0]), place[1]
        if key not in self._readers:
            self._readers[key] = reader.Reader(await self._task.mq.get_driver(), *key)
        with _restarting():
            return messages_of(await self._readers[key].read(offset, count, wait))

    async def _discover(self) -> None:
        task = self._task
        names = await queues.expand(task.mq, task.pipeline.queues)
        await task.prepare_queues()
        self._positions = {place: offset for place, offset in self._positions.items() if place[0] in names}
        for queue in names:
            first = partition_of_key(queue, task.context.tasks)  # or task 0 would get every queue of one partition
            info = await self._manager.describe_group(queue, self._group)
            for partition, floor in enumerate(info.committed_offsets):
                if (first + partition) % task.context.tasks == task.context.task:
                    self._positions.setdefault((queue, partition), floor)
        self._discovered_at = monotonic()


@contextmanager
def _restarting() -> Iterator[None]:
    """After a stale offset, have the task start again from the offsets of its group."""
    try:
        yield
    except OMSRuntimeException as failure:
        if not is_stale(failure):
            raise
        raise RetriableException(failure.reason) from failure
