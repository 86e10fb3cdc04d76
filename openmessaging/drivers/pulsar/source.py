"""Consuming from a Pulsar subscription, with one client consumer that is read in a thread.

Pulsar has one redelivery delay per consumer, so a failed message waits out its back-off here and is then nacked, for
any consumer of the group. If this process ends, the brokers redeliver it at once.

A reconnect loses the acks that the client had not sent, and the brokers redeliver all unacked messages. So duplicates
are dropped, and `AckTracker` tracks acks until the brokers have them.

With per-key order, the brokers route a key to one consumer. One message per key is in flight; the others wait for it,
even during its back-off, after which this consumer retries it.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pulsar

from openmessaging.drivers.consuming import DeadLetter, ForeignSubscription, KeyOrder, Received
from openmessaging.drivers.pulsar.link import translate_error
from openmessaging.drivers.pulsar.records import from_message
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.model.timing import due_ms
from openmessaging.system.threads import in_thread

_SLICE_MS = 200
"""The timeout of one blocking receive, and so the longest that `close` waits."""
_MAX_DRAIN = 500
"""Messages taken from the client at once."""
_MAX_QUEUED = 2_000
"""Receiving pauses when this many messages are queued behind their keys."""
_PROBE_WINDOW = 0.02
"""Acks within this many seconds share one probe."""
_ACK_GROUPING = 0.11
"""Seconds until the client has sent its grouped acks."""
_CHECK_INTERVAL = 0.04
"""Seconds between connection checks; a reconnect takes the client at least 0.1 s."""
_STALE = 30.0
"""How long redeliveries may stay in the client's receiver queue after a reconnect, in seconds."""
Forget = Callable[[Sequence[Received]], object]


Position = tuple[int, int | bytes]
"""The partition, and the offset or, if that is out of range, the serialized message id."""


def position_of(message: Received) -> Position:
    """A key that identifies a message across redeliveries."""
    offset = (message.record.headers or {}).get("offset")
    return message.partition, message.receipt.serialize() if offset is None else offset


class PulsarSubscription(ForeignSubscription):
    """A subscription whose `flush` also waits for the client's background acks."""

    def __init__(self, source: PulsarSource, spec: SubscriptionSpec, dead_letter: DeadLetter) -> None:
        super().__init__(source, spec, dead_letter, redelivers=False)
        self._acknowledging = source

    async def flush(self) -> None:
        """Return when every settlement made so far is known to the brokers. Raises 1503 when they do not answer."""
        await super().flush()
        await self._acknowledging.acks.all()


class PulsarSource:
    """A `Source` on one Pulsar consumer."""

    def __init__(
        self,
        consumer: Any,
        partitions: int,
        by_key: bool,
        acks: AckTracker,
        leave: Callable[[], Awaitable[object]] | None,
    ) -> None:
        self._consumer = consumer
        # Python's wrapper of the client's own consumer costs a quarter of a receive.
        self._receive = getattr(consumer, "_consumer", consumer).receive
        self._single_partition = partitions == 1
        self.acks = acks
        self._key_order = KeyOrder() if by_key else None
        self._on_close = leave
        """Deletes a broadcast consumer's group on close."""
        self._loop = asyncio.get_running_loop()
        self._ready: deque[Received] = deque()
        self._sleeping: set[asyncio.TimerHandle] = set()
        self._taking: asyncio.Future[Any] | None = None
        self._woken = asyncio.Event()
        self._failure: OMSRuntimeException | None = None
        self._unacked: set[Position] = set()
        """The messages that the brokers count as unacked by this consumer."""
        self._closed = False

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available."""
        deadline = self._loop.time() + wait
        while not self._closed:
            if self._failure is not None:
                failure, self._failure = self._failure, None
                raise failure
            if (
                not self._ready
                and self._taking is None
                and (self._key_order is None or self._key_order.waiting < _MAX_QUEUED)
            ):
                self._drain()
            if self._ready:
                return [self._ready.popleft() for _ in range(min(maximum, len(self._ready)))]
            if self._taking is None and (self._key_order is None or self._key_order.waiting < _MAX_QUEUED):
                self._taking = self._loop.create_task(in_thread(self._take))
                self._taking.add_done_callback(self._taken)
            self._woken.clear()
            left = deadline - self._loop.time()
            if left <= 0 and self._taking is None:
                return []
            try:
                async with asyncio.timeout(max(left, 0.0) if wait < 1e8 else None):
                    await self._woken.wait()
            except TimeoutError:
                if not self._ready:
                    return []
        return []

    def _take(self) -> Any:
        """Wait for one message, in a thread. Only one, because the thread would contend with the loop for the GIL after
        each."""
        try:
            return self._receive(_SLICE_MS)
        except pulsar.Timeout:
            return None

    def _drain(self) -> None:
        """Buffer the messages in the client's receiver queue."""
        now_ms = time.time_ns() // 1_000_000
        receive, arrived = self._receive, self._arrived
        try:
            for _ in range(_MAX_DRAIN):
                arrived(receive(0), now_ms)
        except pulsar.Timeout:
            pass
        except pulsar.PulsarException as failure:
            self._failure = translate_error(failure)

    def _taken(self, taking: asyncio.Future[Any]) -> None:
        self._taking = None
        self._woken.set()
        if taking.cancelled() or self._closed:
            taking.cancelled() or taking.exception()
            return
        failure = taking.exception()
        if failure is not None:
            self._failure = translate_error(failure)
            return
        message = taking.result()
        if message is not None:
            self._arrived(message, time.time_ns() // 1_000_000)
            self._drain()

    def _arrived(self, message: Any, now_ms: int) -> None:
        message_id = message.message_id()
        record = from_message(message, message_id)
        partition = 0 if self._single_partition else message_id.partition()
        received = Received(record, message_id, message.redelivery_count() + 1, partition)
        place = position_of(received)
        if place in self._unacked:
            return
        self._unacked.add(place)
        headers = record.headers or {}
        early = due_ms(headers["bornTimestamp"], headers) - now_ms if "delayTime" in headers else 0
        if early > 0:  # by up to the brokers' tick
            self._later(early / 1000, self._deliver_in_order, received)
        elif self._key_order is None:
            self._ready.append(received)
        else:
            self._deliver_in_order(received)

    def _deliver_in_order(self, received: Received) -> None:
        if self._key_order is None or self._key_order.arrive(received):
            self._deliver(received)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Pass acks to the client; `AckTracker` checks that they reach the brokers."""
        self.acks.acknowledge(messages, self._forget)
        if self._key_order is not None:
            for each in messages:
                following = self._key_order.done(each)
                if following is not None:
                    self._deliver(following)

    def _forget(self, messages: Sequence[Received]) -> None:
        self._unacked.difference_update(map(position_of, messages))

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages after `delay`; the brokers count every delivery. With per-key order, retry them locally."""
        for each in messages:
            if self._key_order is None or each.record.message_key is None:
                self._later(delay, self._return, each)
                continue
            each.attempt += counted
            self._later(delay, self._deliver, each)

    def _later(self, delay: float, act: Callable[[Received], None], received: Received) -> None:
        if delay <= 0:
            act(received)
            return
        handle: asyncio.TimerHandle

        def due() -> None:
            self._sleeping.discard(handle)
            act(received)

        handle = self._loop.call_later(delay, due)
        self._sleeping.add(handle)

    def _deliver(self, received: Received) -> None:
        if not self._closed:
            self._ready.append(received)
            self._woken.set()

    def _return(self, received: Received) -> None:
        self._unacked.discard(position_of(received))
        if not self._closed:
            with contextlib.suppress(pulsar.PulsarException):  # a lost connection redelivers it too
                self._consumer.negative_acknowledge(received.receipt)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: unacked messages stay with their consumer while it is connected."""

    async def close(self) -> None:
        """Close the consumer; the brokers redeliver its unacked messages."""
        self._closed = True
        self._woken.set()
        self.acks.close()
        for handle in self._sleeping:
            handle.cancel()
        if self._taking is not None:
            await asyncio.wait([self._taking])
        if self._on_close is not None:
            await self._on_close()
        else:
            await in_thread(self._close_consumer)

    def _close_consumer(self) -> None:
        try:
            self._consumer.close()
        except pulsar.PulsarException:
            return  # already disconnected


class AckTracker:
    """Confirms that a consumer's acks have reached the brokers.

    The client groups acks for 0.1 s and sends them without a response. So a probe (`ask`) follows them on the same
    connection, and its response proves that they arrived. If the connection changed meanwhile, the acks are repeated,
    for up to `ack_timeout` seconds.
    """

    def __init__(self, consumer: Any, ask: Callable[[], Awaitable[object]], ack_timeout: float) -> None:
        self._acknowledge = getattr(consumer, "_consumer", consumer).acknowledge
        self._is_connected = consumer.is_connected
        self._ask = ask
        self._ack_timeout = ack_timeout
        self._loop = asyncio.get_running_loop()
        self._gathering: list[Received] | None = None
        self._running: set[asyncio.Task[None]] = set()
        self._failure: OMSRuntimeException | None = None

    def acknowledge(self, messages: Sequence[Received], forget: Forget) -> None:
        """Ack messages. `forget` is called once the acks are confirmed or abandoned."""
        if self._gathering is None:
            self._gathering = []
            task = self._loop.create_task(self._confirm(self._gathering, forget))
            self._running.add(task)
            task.add_done_callback(self._running.discard)
        self._gathering += messages
        self._send_acks(messages)

    def _send_acks(self, messages: Sequence[Received]) -> None:
        acknowledge = self._acknowledge
        with contextlib.suppress(pulsar.PulsarException):  # disconnected: the acks are repeated later
            for each in messages:
                acknowledge(each.receipt)

    async def _confirm(self, messages: list[Received], forget: Forget) -> None:
        await asyncio.sleep(_PROBE_WINDOW)
        self._gathering = None
        deadline, wait = self._loop.time() + self._ack_timeout, 0.0
        try:
            while not await self._acks_arrived():
                wait = _STALE
                if self._loop.time() > deadline:
                    step = "They will be redelivered; check whether the brokers run"
                    self._failure = error(1503, "brokers did not confirm acknowledgements", next_step=step)
                    return
                self._send_acks(messages)
        finally:
            self._loop.call_later(wait, forget, messages)

    async def _acks_arrived(self) -> bool:
        """Probe the broker after the acks; returns whether it responded on an unbroken connection."""
        asking = self._loop.create_task(self._probe())
        lasted = True
        while not asking.done():
            lasted = lasted and self._is_connected()
            await asyncio.wait([asking], timeout=_CHECK_INTERVAL)
        return asking.result() and lasted and self._is_connected()

    async def _probe(self) -> bool:
        await asyncio.sleep(_ACK_GROUPING)
        try:
            await self._ask()
        except OMSRuntimeException:
            return False
        return True

    async def all(self) -> None:
        """Wait until all acks so far are confirmed. Raises OMSRuntimeException 1503 on a timeout."""
        if self._running:
            await asyncio.wait(list(self._running))
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def close(self) -> None:
        """Stop retrying."""
        for task in self._running:
            task.cancel()
