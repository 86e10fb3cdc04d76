"""Consuming from RabbitMQ.

RabbitMQ pushes messages up to a consumer's prefetch count, which is set to about the size of the pull. If no pull
follows soon, the consumers are cancelled. A settlement would make RabbitMQ push more, so it waits for the next pull or
the cancellation.

A message in transit to a cancelled consumer is requeued out of order and counts as delivered. Each native queue
therefore has one consumer at a time, which is cancelled when its prefetch window is full or no messages are flowing.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from aiormq.abc import DeliveredMessage
from aiormq.channel import Channel
from aiormq.exceptions import ChannelNotFoundEntity

from openmessaging.drivers.consuming import PAUSE_AFTER, RELEASE_AFTER, PushedSource, Received
from openmessaging.drivers.rabbitmq.link import LOST, Link, translate_error, while_open
from openmessaging.drivers.rabbitmq.messages import attempt_of, copy_of, from_native, is_counted, returns_of
from openmessaging.drivers.rabbitmq.publisher import Publication, Publisher
from openmessaging.drivers.rabbitmq.topology import Topology, delay_ms
from openmessaging.model.errors import OMSRuntimeException, error

SETTLE_WAIT = 0.005
"""How long a settlement waits for the next pull, in seconds."""
MAX_REDELIVERIES = 10
"""A message is republished after this many deliveries, because RabbitMQ 4.0 and later drop it after 20."""
_MAX_PREFETCH = 65_535
_FLOW, _FLOWING = 4, 0.1
"""Messages count as flowing if `_FLOW` of them arrived within `_FLOWING` seconds."""


class _Consumer:
    """A RabbitMQ consumer on a native queue, with its prefetch count and its number of unacked messages."""

    def __init__(self, prefetch: int) -> None:
        self.tag = ""
        self.prefetch = prefetch
        self.held = 0

    @property
    def is_full(self) -> bool:
        """Whether the prefetch window is full, so that no message is in transit."""
        return self.held >= self.prefetch


class Receipt(msgspec.Struct, eq=False):
    """The data needed to settle a message."""

    channel: Channel
    tag: int
    queue: str
    message: DeliveredMessage
    consumer: _Consumer


class RabbitmqSource(PushedSource):
    """Consumers on the native queues of a group, one per partition."""

    def __init__(
        self,
        link: Link,
        publisher: Publisher,
        topology: Topology,
        queues: Sequence[str],
        on_close: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        super().__init__(on_close)
        self._link = link
        self._publisher = publisher
        self._topology = topology
        self._queues = list(queues)
        self._broadcast = on_close is not None
        """Whether the queues belong to a broadcast consumer. They expire after a minute without a consumer, so their
        consumers are not cancelled when idle."""
        self._channel: Channel | None = None
        self._consumers: dict[str, _Consumer] = {}
        """By native queue."""
        self._last: deque[float] = deque(maxlen=_FLOW)
        """Arrival times of the latest messages."""
        self._unsettled: dict[int, None] = {}
        self._gone: OMSRuntimeException | None = None

    async def _on_idle(self) -> None:
        """Cancel the idle consumers, and requeue buffered messages after `RELEASE_AFTER` seconds."""
        if self._broadcast or not (self._consumers or self._ready):
            return
        late = self._loop.time() + RELEASE_AFTER
        while self._consumers and self._loop.time() < late:
            await asyncio.sleep(PAUSE_AFTER)
            await asyncio.shield(self._cancel())
        await asyncio.sleep(late - self._loop.time())
        await asyncio.shield(self._cancel(force=True))
        surplus = [message.receipt for message in self._ready]
        self._ready.clear()
        await self._requeue(surplus)

    async def _round_trip(self) -> None:
        """Make one round trip; pending deliveries arrive before the reply."""
        if self._channel is not None:
            with suppress(*LOST):
                await while_open(self._channel, self._channel.basic_qos(prefetch_count=1))
            await asyncio.sleep(0)

    def _discard(self, message: Received) -> None:
        self._loop.create_task(self._settle([message.receipt]))

    async def listen(self) -> None:
        """Start consuming before the first pull. Raises like `pull`."""
        await self._request(1)

    # ---- consumers -------------------------------------------------------------------------------------------------

    async def _grant(self, maximum: int, within: float, no_wait: bool) -> bool:
        """Let RabbitMQ push `maximum` messages beyond the unacked ones."""
        async with self._flow_lock:
            if self._gone is not None:
                raise self._gone
            if self._closed:
                return False
            try:
                if self._channel is None or self._channel.is_closed:
                    await self._open(within)
                await self._end([queue for queue, consumer in self._consumers.items() if consumer.is_full])
                await self._consume(min(len(self._unsettled) + -(-maximum // len(self._queues)), _MAX_PREFETCH))
            except ChannelNotFoundEntity as failure:
                raise translate_error(failure, f"queue {self._queues[0]}") from failure
            except OMSRuntimeException:
                raise
            except LOST:
                self._channel = None
                return False
        if no_wait and not self._ready and not self._closed:
            await self._round_trip()
        return True

    async def _open(self, within: float) -> None:
        channel = await self._link.channel(within=within)
        self._channel, self._consumers = channel, {}
        self._ready.clear()
        self._unsettled.clear()
        channel.closing.add_done_callback(lambda _: self._wake.set())
        channel.on_consumer_cancel_callbacks.add(self._cancelled)

    async def _consume(self, prefetch: int) -> None:
        """Begin a consumer on each native queue that has none."""
        channel = self._channel
        assert channel is not None
        missing = [(at, queue) for at, queue in enumerate(self._queues) if queue not in self._consumers]
        if missing:
            await while_open(channel, channel.basic_qos(prefetch_count=prefetch))
        for partition, queue in missing:
            consumer = self._consumers[queue] = _Consumer(prefetch)

            async def take(
                message: DeliveredMessage,
                partition: int = partition,
                queue: str = queue,
                consumer: _Consumer = consumer,
            ) -> None:
                self._on_message(Receipt(channel, message.delivery_tag or 0, queue, message, consumer), partition)

            begun = await while_open(channel, channel.basic_consume(queue, take))
            consumer.tag = str(begun.consumer_tag)

    async def _cancel(self, *, force: bool = False) -> None:
        """Cancel consumers unless a new pull has started. Their messages stay unacked."""
        async with self._flow_lock:
            if not self._consumers or self._pulling.is_set():
                return
            await self._round_trip()  # a stalled event loop has not seen the latest deliveries yet
            flowing = len(self._last) == _FLOW and self._loop.time() - self._last[0] < _FLOWING
            if not self._pulling.is_set():
                ending = [
                    queue for queue, consumer in self._consumers.items() if force or consumer.is_full or not flowing
                ]
                with suppress(*LOST):
                    await self._end(ending)

    async def _end(self, queues: Sequence[str]) -> None:
        for queue in queues:
            consumer = self._consumers.pop(queue)
            if self._channel is not None:
                await while_open(self._channel, self._channel.basic_cancel(consumer.tag))

    def _on_message(self, receipt: Receipt, partition: int) -> None:
        if receipt.channel is not self._channel:
            return
        message = receipt.message
        properties = message.header.properties
        record = from_native(message.body, properties)
        attempt = attempt_of(properties, bool(message.redelivered))
        self._unsettled[receipt.tag] = None
        receipt.consumer.held += 1
        self._last.append(self._loop.time())
        received = Received(record, receipt, attempt, partition)
        if returns_of(properties) >= MAX_REDELIVERIES:
            self._loop.create_task(self._renew(received))
        else:
            self._deliver(received)

    async def _renew(self, received: Received) -> None:
        """Republish a message to reset RabbitMQ's delivery count; deliver it if that fails."""
        try:
            await self._copy([received], 0.0, counted=False)
        except OMSRuntimeException:
            if self._holds(received.receipt):
                self._deliver(received)

    def _cancelled(self, _: Any) -> None:
        self._gone = error(1404, f"queue {self._queues[0]} was deleted", next_step="Create it, and subscribe again")
        self._wake.set()

    # ---- settling --------------------------------------------------------------------------------------------------

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Ack messages. Raises OMSRuntimeException 1503 if their connection was lost; they are then redelivered."""
        await self._await_pull_or_cancel()
        await self._settle([message.receipt for message in messages])

    async def _await_pull_or_cancel(self) -> None:
        """Wait briefly for the next pull, or else cancel the consumers."""
        if self._broadcast:
            return
        if self._consumers and not self._pulling.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_WAIT):
                    await self._pulling.wait()
        if self._consumers and not self._pulling.is_set():
            await self._cancel()

    def _holds(self, receipt: Receipt) -> bool:
        """Whether a message can still be settled. RabbitMQ requeues it when its channel closes."""
        return receipt.channel is self._channel and not receipt.channel.is_closed

    async def _settle(self, receipts: Sequence[Receipt]) -> None:
        by_tag = sorted(receipts, key=lambda each: each.tag)
        mine = [receipt for receipt in by_tag if self._holds(receipt)]
        lost = len(receipts) - len(mine)
        done = {receipt.tag for receipt in mine}
        upto = 0
        for tag in self._unsettled:  # in ascending order
            if tag not in done:
                break
            upto = tag
        if mine:
            channel = mine[0].channel
            tags = [tag for tag in (upto, *(each.tag for each in mine if each.tag > upto)) if tag]

            async def send() -> None:
                async with self._flow_lock:  # an ack triggers deliveries, so it must not overlap a cancellation
                    for receipt in mine:
                        receipt.consumer.held -= 1
                    for tag in tags:
                        await channel.basic_ack(tag, multiple=tag == upto, wait=False)
                await channel.flow(True)  # the reply confirms the acks

            try:
                await while_open(channel, send())
            except LOST:
                lost = len(receipts)
        for tag in done:
            self._unsettled.pop(tag, None)
        if lost:
            reason = f"{lost} messages were not settled: their connection was lost"
            raise error(1503, reason, next_step="They are delivered again")

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages. A counted, immediate retry is requeued in place; any other is republished to the end of the
        queue with its attempt count."""
        await self._await_pull_or_cancel()
        again = [message for message in messages if counted and delay <= 0 and _counts(message.receipt.message)]
        await self._requeue([message.receipt for message in again])
        copied = [message for message in messages if message not in again and self._holds(message.receipt)]
        try:
            await self._copy(copied, delay, counted)
        except OMSRuntimeException:
            await self._requeue([message.receipt for message in copied])
            raise

    async def _copy(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Republish messages and ack the originals. Raises OMSRuntimeException if a copy was not stored; its original
        stays unacked."""
        exchange, expiration = "", None
        if delay > 0 and messages:
            milliseconds = delay_ms(delay)
            expiration = str(milliseconds)
            exchange = await self._topology.delay(milliseconds, sorted({each.receipt.queue for each in messages}))
        publications = []
        for each in messages:
            attempts = each.attempt if counted else each.attempt - 1
            properties = copy_of(each.receipt.message.header.properties, attempts)
            properties.expiration = expiration
            publications.append(Publication(exchange, each.receipt.queue, properties, each.record.data))
        failures = await self._publisher.publish(publications)
        with suppress(OMSRuntimeException):  # connection lost: they are delivered twice
            await self._settle([each.receipt for each, failed in zip(messages, failures, strict=True) if not failed])
        for failure in failures:
            if failure is not None:
                raise failure

    async def _requeue(self, receipts: Sequence[Receipt]) -> None:
        mine = [receipt for receipt in receipts if self._holds(receipt) and receipt.tag in self._unsettled]
        if not mine:
            return

        async def send() -> None:
            async with self._flow_lock:
                for receipt in mine:
                    receipt.consumer.held -= 1
                    await receipt.channel.basic_nack(receipt.tag, requeue=True, wait=False)

        for receipt in mine:
            self._unsettled.pop(receipt.tag, None)
        with suppress(*LOST):  # a lost connection requeues them too
            await while_open(mine[0].channel, send())

    async def _detach(self) -> None:
        async with self._flow_lock:
            channel, self._channel = self._channel, None
            if channel is not None:
                with suppress(Exception):
                    await channel.close()


def _counts(message: DeliveredMessage) -> bool:
    return is_counted(message.header.properties, bool(message.redelivered))
