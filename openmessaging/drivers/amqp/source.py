"""Consuming from Artemis, with link credit that matches the size of the pull.

If no pull follows soon, the credit is drained, so that other consumers get the messages.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec
from proton import Delivery

from openmessaging.drivers.amqp.codec import copy_of, from_native
from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.failures import translate_error
from openmessaging.drivers.amqp.links import LinkEnded, Receiver
from openmessaging.drivers.amqp.sender import Sender
from openmessaging.drivers.consuming import PAUSE_AFTER, RELEASE_AFTER, KeyOrder, PushedSource, Received
from openmessaging.model.errors import Code, error
from openmessaging.system.loops import shielded

MAX_PENDING = 1_000
"""The limit of extra credit granted for messages queued behind their keys."""


class Receipt(msgspec.Struct, eq=False):
    """The data needed to settle a message."""

    receiver: Receiver
    delivery: Delivery
    data: bytes
    path: str
    """The native queue that it came from."""


class AmqpSource(PushedSource):
    """Links on the native queues of a group (`paths`), one per partition."""

    def __init__(
        self,
        link: Link,
        sender: Sender,
        paths: Sequence[str],
        ordered: bool = False,
        on_close: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        super().__init__(on_close)
        self._link = link
        self._sender = sender
        self._paths = paths
        self._key_order = KeyOrder() if ordered else None
        self._receivers: list[Receiver] = []
        self._retries: set[asyncio.TimerHandle] = set()

    async def open(self) -> None:
        """Attach now: the broker auto-deletes a broadcast queue only after it has had a consumer."""
        await self._request(0)

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` while there is no connection. Heartbeats end one to a silent broker."""
        await self._link.wire(0.0)

    async def _grant(self, maximum: int, within: float, no_wait: bool) -> bool:
        """Grant credit. With `no_wait`, drain it at once, to learn that no more messages are available."""
        async with self._flow_lock:
            try:
                if not self._receivers or any(receiver.close_reason for receiver in self._receivers):
                    await self._attach(within)
                waiting = min(self._key_order.waiting, MAX_PENDING) if self._key_order else 0
                share = -(-(maximum + waiting) // len(self._receivers))
                for receiver in self._receivers:
                    if receiver.credit < share:
                        receiver.grant(share - receiver.credit)
                if no_wait:
                    for receiver in self._receivers:
                        await receiver.drain()
            except LinkEnded as ended:
                if ended.condition:
                    raise translate_error(ended, f"queue {self._paths[0]}") from ended
                return False
        return True

    async def _attach(self, within: float) -> None:
        """Replace the links. The broker requeues their unsettled messages."""
        for receiver in self._receivers:
            if receiver.close_reason is not None and receiver.close_reason.condition:
                raise receiver.close_reason
            receiver.close()
        self._receivers = []
        self._forget()
        wire = await self._link.wire(within)
        receivers: list[Receiver] = []
        for partition, path in enumerate(self._paths):

            def take(delivery: Delivery, data: bytes, partition: int = partition, path: str = path) -> None:
                self._arrive(receivers[partition], delivery, data, partition, path)

            receivers.append(await wire.receiver(path, take, self._on_link_ended))
        self._receivers = receivers

    def _on_link_ended(self) -> None:
        self._report_lost(lambda message: message.receipt.receiver.close_reason is not None)
        self._wake.set()

    def _forget(self) -> None:
        self._report_lost(lambda _: True)
        self._ready.clear()
        for timer in self._retries:
            timer.cancel()
        self._retries.clear()
        if self._key_order is not None:
            self._key_order.clear()

    def _arrive(self, receiver: Receiver, delivery: Delivery, data: bytes, partition: int, path: str) -> None:
        read = from_native(data)
        message = Received(read.record, Receipt(receiver, delivery, data, path), read.attempt, partition)
        if self._key_order is None or self._key_order.arrive(message):
            self._deliver(message)

    def _discard(self, message: Received) -> None:
        self._accept(message)

    async def _drain(self) -> None:
        async with self._flow_lock:
            if self._pulling.is_set():  # a new pull has started
                return
            with suppress(LinkEnded):
                for receiver in self._receivers:
                    await receiver.drain()

    async def _on_idle(self) -> None:
        """Drain the idle credit, and release buffered messages after `RELEASE_AFTER` seconds."""
        await asyncio.sleep(PAUSE_AFTER)
        await shielded(self._drain())
        await asyncio.sleep(RELEASE_AFTER)
        if self._key_order is None:
            while self._ready:
                self._return(self._ready.pop(), failed=False)

    # ---- settling --------------------------------------------------------------------------------------------------

    def _accept(self, message: Received) -> bool:
        """Accept a message; returns False if its link has closed."""
        receipt: Receipt = message.receipt
        if receipt.receiver.close_reason is not None:
            return False
        receipt.receiver.accept(receipt.delivery)
        following = self._key_order.done(message) if self._key_order else None
        if following is not None:
            self._deliver(following)
        return True

    def _return(self, message: Received, failed: bool) -> None:
        receipt: Receipt = message.receipt
        if receipt.receiver.close_reason is None:  # a closed link has released it already
            receipt.receiver.nack(receipt.delivery, failed)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Acknowledge messages.

        Raises `Code.SERVICE_NOT_AVAILABLE` if that is not confirmed; they may be redelivered.
        """
        accepted = [message for message in messages if self._accept(message)]
        confirmed = accepted if accepted and await self._sender.fence() else []
        lost = len(messages) - sum(message.receipt.receiver.close_reason is None for message in confirmed)
        if lost:
            reason = f"{lost} messages may not be settled: their connection was lost, or the broker did not answer"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Unsettled messages are redelivered")

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages: in place without a delay, otherwise as scheduled copies with their attempt count. With per-key
        order they are retried locally, ahead of the other messages of their keys."""
        if self._key_order is not None:
            for message in messages:
                self._retry(message, delay, counted)
        elif delay <= 0:
            for message in messages:
                self._return(message, failed=counted)
        else:
            await self._copy([each for each in messages if each.receipt.receiver.close_reason is None], delay, counted)

    def _retry(self, message: Received, delay: float, counted: bool) -> None:
        again = Received(message.record, message.receipt, message.attempt + counted, message.partition)

        def due() -> None:
            self._retries.discard(timer)
            if again.receipt.receiver.close_reason is None:
                self._deliver(again)

        timer = self._loop.call_later(max(delay, 0.0), due)
        self._retries.add(timer)

    async def _copy(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        due_ms = time.time_ns() // 1_000_000 + int(delay * 1000)
        copies = []
        for each in messages:
            attempts = each.attempt if counted else each.attempt - 1
            copies.append(copy_of(each.receipt.data, each.receipt.path, attempts, due_ms))
        failures = await self._sender.publish(copies)
        for message, failure in zip(messages, failures, strict=True):
            if failure is None:
                self._accept(message)
        for failure in failures:
            if failure is not None:
                raise failure

    async def _detach(self) -> None:
        async with self._flow_lock:
            self._forget()
            for receiver in self._receivers:
                receiver.close()
