"""Consuming from a durable pull consumer. Messages are settled through their reply subjects.

A plain `+ACK` is not confirmed, so the last ack of a batch requests a reply; the server handles a connection's acks in
order. Acks are idempotent and are repeated after a lost connection. A server that has forgotten a delivery, after a
crash or a seek, never answers its ack.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

import msgspec

from openmessaging.drivers.consuming import Gone, Prefetched, Received
from openmessaging.drivers.mapping import is_expired
from openmessaging.drivers.nats.codec import to_record
from openmessaging.drivers.nats.connection import PAUSE, Connection
from openmessaging.drivers.nats.failures import ConnectionLost, NoResponders, unreachable
from openmessaging.drivers.nats.groups import MARGIN
from openmessaging.drivers.nats.layout import Stream
from openmessaging.drivers.nats.puller import GONE, Puller, fields_of
from openmessaging.drivers.nats.releases import Releases
from openmessaging.drivers.nats.trimmer import Trimmer
from openmessaging.drivers.nats.wire import Incoming
from openmessaging.model.errors import bad_argument
from openmessaging.system.supervisor import detach, supervise

_ACK, _PROGRESS = b"+ACK", b"+WPI"
_IDLE = 0.25
"""Seconds without a pull after which an open request is cancelled, so that an idle consumer holds no messages."""
_WAITED_SHARE = 0.02
"""The part of its lease that a message may spend waiting for a pull. After more, the lease is renewed."""
_ACK_TIMEOUT = 1.0
"""Seconds to wait for the reply to an ack before checking the consumer and resending. Doubles with each try."""


@dataclass(eq=False, repr=False)
class NatsSource:
    """A `Source` on one JetStream consumer. A `lease` that is longer than its `ack_wait` is kept up by renewals."""

    _connection: Connection
    _stream: Stream
    _puller: Puller
    _releases: Releases
    _trimmer: Trimmer
    _ack_wait: float
    _lease: float
    _on_close: Callable[[], Awaitable[object]] | None
    """Deletes a broadcast consumer's group on close."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._extended: dict[str, float] = {}
        """Ack subject -> deadline, for leases extended beyond `ack_wait`."""
        self._renewal: asyncio.Task[None] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._idling: asyncio.Task[None] | None = None
        self._report_lost: Callable[[Gone], None] = lambda _: None

    def report_losses_to(self, callback: Callable[[Gone], None]) -> None:
        """Have `callback` told of the deliveries that the server has forgotten."""
        self._report_lost = callback

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available. Expired ones are acked and dropped."""
        deadline = self._loop.time() + wait
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        if self._puller.arrived:
            await self._renew_arrived()
        while True:
            messages = await self._puller.pull(maximum, max(deadline - self._loop.time(), 0.0))
            waited = max(self._loop.time() - self._puller.arrived_at - MARGIN / 2, 0.0)
            received = [self._received(message, waited) for message in messages]
            now_ms = time.time_ns() // 1_000_000
            expired = [each for each in received if is_expired(each.record, now_ms)]
            if expired:
                await self._send_acks([each.receipt for each in expired], _ACK)
                received = [each for each in received if not is_expired(each.record, now_ms)]
            if self._lease > self._ack_wait:
                self._keep([each.receipt for each in received], self._lease + MARGIN)
            if again := [each for each in received if each.attempt > 1]:
                await self._releases.correct_attempts(again)
            if received or not messages:
                if self._puller.is_asking or self._puller.arrived:
                    self._idle_timer = self._loop.call_later(_IDLE, self._on_idle)
                return received

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` unless the consumer can deliver."""
        await self._puller.probe()

    def _on_idle(self) -> None:
        self._idling = detach("nats-idle-release", self._give_back())

    async def _give_back(self) -> None:
        """Withdraw the open request, and release the messages that no pull has returned."""
        await self._puller.interrupt()
        if receipts := [message.reply for message in self._puller.arrived]:
            self._puller.arrived.clear()
            await self._releases.record(receipts)
            await self._try_acks(receipts, _nak(0.0))

    async def _renew_arrived(self) -> None:
        """Renew the lease of messages that have waited long for a pull, or drop them if their `ack_wait` has
        expired."""
        age, receipts = self._loop.time() - self._puller.arrived_at, [each.reply for each in self._puller.arrived]
        if age >= self._ack_wait:
            self._puller.arrived.clear()
            await self._releases.record(receipts)
        elif age > max(MARGIN / 2, _WAITED_SHARE * min(self._lease, self._ack_wait)):
            self._puller.arrived_at = self._loop.time()
            await self._try_acks(receipts, _PROGRESS)

    def _received(self, message: Incoming, waited: float) -> Received:
        attempt, sequence, _, stored_ns = fields_of(message.reply)[2:6]
        place = self._stream.position(message.subject, int(sequence), int(stored_ns) // 1_000_000)
        record = to_record(message.headers, message.data, place)
        return Prefetched(record, message.reply, int(attempt), place.partition, waited=waited)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Ack messages. The server confirms from memory and persists the acks shortly after.

        Raises `Code.BAD_PARAMETER` if the server has forgotten some of the deliveries.
        """
        forgotten = await self._send_acks([each.receipt for each in messages], _ACK)
        self._trimmer.consider(self._stream)
        if forgotten:
            reason = (
                f"NATS has forgotten the delivery of {len(forgotten)} acknowledged message(s) of {self._stream.queue}"
            )
            step = "They will be redelivered: the server was killed, or the group was moved"
            raise bad_argument(reason, next_step=step, field="receipt")

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages."""
        receipts = [each.receipt for each in messages]
        if not counted:
            await self._puller.interrupt()  # or a consumer that is closing would get them again
            await self._releases.record(receipts)
        await self._send_acks(receipts, _nak(delay))

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Restart the `ack_wait` timer, repeatedly if `seconds` is longer than it."""
        receipts = [each.receipt for each in messages]
        forgotten = await self._send_acks(receipts, _PROGRESS)
        if forgotten:
            self._report_lost(lambda message: message.receipt in forgotten)
        if seconds > self._ack_wait:
            self._keep(receipts, seconds)

    def _keep(self, receipts: list[str], seconds: float) -> None:
        self._extended |= dict.fromkeys(receipts, self._loop.time() + seconds)
        self._schedule_renewal()

    async def _send_acks(self, receipts: list[str], what: bytes) -> set[str]:
        """Send acks of one type until they are confirmed, and return those that the server has forgotten.

        Raises `Code.FORBIDDEN`, and `Code.SERVICE_NOT_AVAILABLE` on a timeout.
        """
        if self._extended and what != _PROGRESS:
            for receipt in receipts:
                self._extended.pop(receipt, None)
        # All settlements that wait for one outage share its timeout.
        retries = self._connection.retries
        down_since = self._connection.down_since or self._loop.time()
        outage = retries.begin(down_since + retries.patience - self._loop.time(), longest=PAUSE)
        asked, timeout = receipts, _ACK_TIMEOUT
        while receipts:
            await self._connection.await_connection(outage)
            try:
                await self._connection.ask_all([(receipt, b"", what) for receipt in receipts], timeout)
                break
            except (NoResponders, ConnectionLost) as cause:
                last = await self._puller.last_delivered()
                if last == GONE:
                    return set()  # a deleted consumer needs no acks
                if last is not None:
                    receipts = [each for each in receipts if int(fields_of(each)[3]) <= last]
                if receipts:
                    await outage.wait(unreachable(f"the group of {self._stream.queue} does not answer"))
                if isinstance(cause, ConnectionLost):
                    timeout = min(2 * timeout, 4 * _ACK_TIMEOUT)
        return set() if receipts is asked else set(asked).difference(receipts)

    def _schedule_renewal(self) -> None:
        if self._extended and (self._renewal is None or self._renewal.done()):
            self._renewal = supervise("nats-lease-renewal", self._renew)

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._ack_wait / 3)
            now = self._loop.time()
            self._extended = {receipt: until for receipt, until in self._extended.items() if until > now}
            if not self._extended:
                return

            await self._try_acks(self._extended, _PROGRESS)

    async def _try_acks(self, receipts: Iterable[str], what: bytes) -> None:
        with contextlib.suppress(ConnectionLost):  # `ack_wait` then expires
            await self._connection.publish_all([(receipt, b"", what) for receipt in receipts])

    async def close(self) -> None:
        """Stop pulling and nack buffered messages."""
        if self._renewal is not None:
            self._renewal.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        await self._puller.close()
        if self._idling is not None:
            await asyncio.wait([self._idling])
        await self._give_back()
        if self._on_close is not None:
            await self._on_close()


def _nak(delay: float) -> bytes:
    """The payload of a nack with a delay in seconds."""
    if delay <= 0:
        return b"-NAK"
    return b"-NAK " + msgspec.json.encode({"delay": round(delay * 1e9)})
