"""Gives a queue that is in use its streams, and copies the messages that wait in it to them.

exchange orders__stream__filling   exists until that is done, so that the next client finishes an interrupted copy
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from pamqp.commands import Basic

from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import attempt_of
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.locks import Lock, Locks
from openmessaging.drivers.rabbitmq.retries import Copier, Copy
from openmessaging.drivers.rabbitmq.settings import plan_of
from openmessaging.drivers.rabbitmq.topology import STREAM, Layout, Topology
from openmessaging.drivers.rabbitmq.wire import Message
from openmessaging.system.loops import shielded

_BATCH = 100
"""The number of messages copied at a time, which is also the most that a crash can duplicate."""
_ARRIVAL_WAIT = 2.0
"""Seconds to wait for messages that were counted. Other consumers may have taken them."""


class Backfill:
    """Adds streams to queues with this library's layout."""

    def __init__(self, link: Link, locks: Locks, topology: Topology, copier: Copier) -> None:
        self._link = link
        self._locks = locks
        self._topology = topology
        self._copier = copier

    async def run(self, layout: Layout) -> None:
        """Return when a queue has filled streams, whichever client adds them. Raises OMSSecurityException."""
        marker = f"{layout.queues[0]}{STREAM}__filling"
        if await self._is_done(layout, marker):
            return

        async with Lock(self._locks, marker).holding():
            if await self._is_done(layout, marker):
                return

            declare = partial(Channel.exchange_declare, exchange=marker, exchange_type="fanout", durable=True)
            await self._link.call(f"exchange {marker}", declare)
            await self._topology.add(layout, plan_of(layout.partitions, {}, streams=True).stream, ())

            for queue in layout.queues:
                await self._copy_backlog(layout, queue)
            await self._link.call(f"exchange {marker}", partial(Channel.exchange_delete, exchange=marker))

    async def _is_done(self, layout: Layout, marker: str) -> bool:
        has_stream = await probes.has_queue(self._link, layout.queues[0] + STREAM)
        return has_stream and not await probes.has_exchange(self._link, marker)

    async def _copy_backlog(self, layout: Layout, queue: str) -> None:
        counts = await probes.counts(self._link, queue)
        left = counts.ready if counts else 0
        while left > 0:
            copy = partial(self._copy_batch, layout, queue, min(left, _BATCH))
            copied = await shielded(self._link.call(f"queue {queue}", copy))  # Half a batch leaves duplicates.
            if not copied:
                return
            left -= copied

    async def _copy_batch(self, layout: Layout, queue: str, count: int, channel: Channel) -> int:
        """Copy messages to the stream, and move them to the end of their queue. A requeue would cost an attempt."""
        messages = await _take(channel, queue, count)
        if not messages:
            return 0

        for target in (queue + STREAM, queue):
            copies = [Copy(each, target, attempt_of(each.properties, each.redelivered) - 1) for each in messages]
            for failure in filter(None, await self._copier.copy(layout, copies, 0.0)):
                raise failure

        # Of many single acknowledgements to a quorum queue, the later ones are lost if the channel closes at once.
        channel.write_methods([Basic.Ack(messages[-1].delivery_tag, multiple=True)])
        await probes.counts_on(channel, queue)  # Its reply follows the acknowledgement.
        return len(messages)


async def _take(channel: Channel, queue: str, count: int) -> list[Message]:
    """Receive up to `count` messages without acknowledging them."""
    messages: list[Message] = []
    is_full = asyncio.Event()

    def take(message: Message) -> None:
        messages.append(message)
        if len(messages) == count:
            is_full.set()

    await channel.basic_qos(prefetch_count=count)
    consumer = await channel.consume(queue, take)
    with suppress(TimeoutError):
        async with asyncio.timeout(_ARRIVAL_WAIT):
            await is_full.wait()

    await channel.basic_cancel(consumer)
    return list(messages)
