"""Consuming from a durable pull consumer. Messages are settled through their reply subjects.

A plain `+ACK` is not confirmed, so the last ack of a batch requests a reply; the server handles a connection's acks in
order. Acks are idempotent and are repeated after a lost connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.mapping import is_expired
from openmessaging.drivers.nats.codec import Position, to_record
from openmessaging.drivers.nats.connection import RETRY_TIMEOUT, Connection, ConnectionLost, NoResponders, unreachable
from openmessaging.drivers.nats.puller import PAUSE, Puller, fields_of
from openmessaging.drivers.nats.streams import Stream

if TYPE_CHECKING:
    from nats.aio.msg import Msg

_ACK, _PROGRESS = b"+ACK", b"+WPI"


class NatsSource:
    """A `Source` on one JetStream consumer."""

    def __init__(
        self,
        connection: Connection,
        stream: Stream,
        puller: Puller,
        ack_wait: float,
        leave: Callable[[], Awaitable[object]] | None,
    ) -> None:
        self._connection = connection
        self._stream = stream
        self._puller = puller
        self._ack_wait = ack_wait
        self._on_close = leave
        """Deletes a broadcast consumer's group on close."""
        self._loop = asyncio.get_running_loop()
        self._extended: dict[str, float] = {}
        """Ack subject -> deadline, for leases extended beyond `ack_wait`."""
        self._renewal_timer: asyncio.TimerHandle | None = None
        self._renewals: set[asyncio.Task[None]] = set()

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available. Expired ones are acked and dropped."""
        deadline = self._loop.time() + wait
        while True:
            messages = await self._puller.pull(maximum, max(deadline - self._loop.time(), 0.0))
            received = [self._received(message) for message in messages]
            now_ms = time.time_ns() // 1_000_000
            expired = [each for each in received if is_expired(each.record, now_ms)]
            if expired:
                await self.acknowledge(expired)
                received = [each for each in received if each not in expired]
            if received or not messages:
                return received

    def _received(self, message: Msg) -> Received:
        _, _, attempt, sequence, _, stored_ns, *_ = fields_of(message.reply)
        partition = self._stream.partition_of(message.subject)
        place = Position(self._stream.native, int(sequence), int(stored_ns) // 1_000_000, partition)
        record = to_record(message.headers, message.data, place)
        return Received(record, message.reply, int(attempt), partition)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Ack messages. The server confirms from memory and persists the acks shortly after."""
        await self._send_acks(messages, _ACK)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:  # noqa: ARG002 - NATS counts all
        """Nack messages. The attempt always counts."""
        await self._send_acks(messages, _nak(delay))

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Restart the `ack_wait` timer, repeatedly if `seconds` is longer than it."""
        await self._send_acks(messages, _PROGRESS, keep=True)
        if seconds > self._ack_wait:
            until = self._loop.time() + seconds
            self._extended |= dict.fromkeys((each.receipt for each in messages), until)
            self._schedule_renewal()

    async def _send_acks(self, messages: Sequence[Received], what: bytes, keep: bool = False) -> None:
        """Send acks of one type until they are confirmed. Raises OMSRuntimeException 1503 on a timeout."""
        if not keep:
            for each in messages:
                self._extended.pop(each.receipt, None)
        receipts = [each.receipt for each in messages]
        deadline = self._loop.time() + RETRY_TIMEOUT
        while True:
            await self._connection.ready(deadline)
            try:
                for receipt in receipts[:-1]:
                    await self._connection.publish(receipt, what)
                await self._connection.ask(receipts[-1], what)
                return
            except NoResponders as cause:
                if await self._puller.is_gone():
                    return  # a deleted consumer needs no acks
                if self._loop.time() >= deadline:
                    raise unreachable("the group has no responders") from cause
                await asyncio.sleep(PAUSE)
            except ConnectionLost as cause:
                if self._loop.time() >= deadline:
                    raise unreachable(str(cause)) from cause

    def _schedule_renewal(self) -> None:
        if self._renewal_timer is None and self._extended:
            self._renewal_timer = self._loop.call_later(self._ack_wait / 3, self._renew)

    def _renew(self) -> None:
        self._renewal_timer = None
        now = self._loop.time()
        self._extended = {receipt: until for receipt, until in self._extended.items() if until > now}
        for receipt, until in self._extended.items():
            if until - now > 0:
                task = self._loop.create_task(self._try_ack(receipt, _PROGRESS))
                self._renewals.add(task)
                task.add_done_callback(self._renewals.discard)
        self._schedule_renewal()

    async def _try_ack(self, receipt: str, what: bytes) -> None:
        with contextlib.suppress(ConnectionLost):  # `ack_wait` then expires
            await self._connection.publish(receipt, what)

    async def close(self) -> None:
        """Stop pulling and nack buffered messages."""
        if self._renewal_timer is not None:
            self._renewal_timer.cancel()
        await self._puller.close()
        while self._puller.arrived:
            await self._try_ack(self._puller.arrived.popleft()[1].reply, _nak(0.0))
        if self._on_close is not None:
            await self._on_close()


def _nak(delay: float) -> bytes:
    """The payload of a nack with a delay in seconds."""
    if delay <= 0:
        return b"-NAK"
    return b"-NAK " + msgspec.json.encode({"delay": round(delay * 1e9)})
