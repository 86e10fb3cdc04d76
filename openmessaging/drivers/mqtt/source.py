"""Consuming from an MQTT subscription.

MQTT has no nack, so a failed message is retried locally while the broker sees it as in flight. MQTT requires acks in
arrival order, so a message awaiting a retry delays the acks of all later ones.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence

import msgspec
from paho.mqtt.client import MQTTMessage

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.mapping import is_expired
from openmessaging.drivers.mqtt.codec import from_publish
from openmessaging.drivers.mqtt.connection import Session
from openmessaging.model.errors import Code, error


class Unacked(msgspec.Struct, eq=False):
    """An unacknowledged message."""

    number: int
    """The packet identifier, or 0 for QoS 0, which needs no ack."""
    message_id: str | None
    done: bool = False


class MqttSource:
    """The messages of a topic for one consumer."""

    def __init__(self, leave: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_close = leave
        self._session: Session | None = None
        self._ready: deque[Received] = deque()
        self._wake = asyncio.Event()
        self._held: dict[int, Unacked] = {}
        self._order: deque[int] = deque()
        self._acked: dict[int, str | None] = {}
        """The id of the last message acked under each packet identifier, to detect a resend after a lost ack."""
        self._timers: set[asyncio.TimerHandle] = set()
        self._closed = False

    def attach(self, session: Session) -> None:
        """Receive under this session."""
        self._session = session
        session.on_resume = self.resume

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` while there is no connection.

        The keep-alive ends one to a silent broker.
        """
        if self._session is not None and not self._session.client.is_connected():
            reason = "there is no connection to the broker"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Check whether the broker is running")

    def resume(self, present: bool) -> None:
        """Handle a reconnect. If the session is `present`, the broker resends unacknowledged messages."""
        self._order.clear()
        if not present:
            self._held.clear()

    def arrive(self, message: MQTTMessage) -> None:
        """Handle an incoming message."""
        number = message.mid if message.qos else 0
        known = self._held.get(number)
        if number:
            self._order.append(number)
        if known is not None and message.dup:  # still in flight, or settled while disconnected
            self._send_acks()
            return
        now_ms = time.time_ns() // 1_000_000
        record = from_publish(message, now_ms)
        message_id = (record.headers or {}).get("messageId")
        unacked = Unacked(number, message_id)
        if number:
            self._held[number] = unacked
        was_done = message.dup and message_id is not None and self._acked.get(number) == message_id
        if was_done or is_expired(record, now_ms):
            unacked.done = True
            self._send_acks()
            return
        self._deliver(Received(record, unacked, 2 if message.dup else 1))

    def _deliver(self, received: Received) -> None:
        self._ready.append(received)
        self._wake.set()

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return buffered messages, dropping expired ones."""
        if not self._ready and not self._closed:
            self._wake.clear()
            try:
                async with asyncio.timeout(wait if wait < 1e8 else None):
                    await self._wake.wait()
            except TimeoutError:
                return []
        pulled = [self._ready.popleft() for _ in range(min(maximum, len(self._ready)))]
        now_ms = time.time_ns() // 1_000_000
        await self.acknowledge([message for message in pulled if is_expired(message.record, now_ms)])
        return [message for message in pulled if not message.receipt.done]

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Mark messages as done. Each is acked once all earlier ones are done."""
        for message in messages:
            message.receipt.done = True
        self._send_acks()

    def _send_acks(self) -> None:
        while self._order and (unacked := self._held.get(self._order[0])) is not None and unacked.done:
            number = self._order.popleft()
            del self._held[number]
            self._acked[number] = unacked.message_id
            if self._session is not None:
                self._session.acknowledge(number)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Redeliver messages locally after `delay` seconds."""
        for message in messages:
            again = Received(message.record, message.receipt, message.attempt + counted, message.partition)
            if delay > 0:
                self._later(again, delay)
            else:
                self._deliver(again)

    def _later(self, again: Received, delay: float) -> None:
        def due() -> None:
            self._timers.discard(timer)
            self._deliver(again)

        timer = self._loop.call_later(delay, due)
        self._timers.add(timer)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: MQTT has no ack timeout."""

    async def close(self) -> None:
        """Cancel retries and close the session."""
        self._closed = True
        self._wake.set()
        for timer in self._timers:
            timer.cancel()
        if self._session is not None:
            await self._session.close()
        self._on_close()
