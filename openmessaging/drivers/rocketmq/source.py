"""Consuming from proxies in pop mode, with a receipt handle per message.

Handles are renewed for as long as this process holds their messages, regardless of the consumers' leases. If it dies,
brokers redeliver after `SHORTEST_LEASE` or the invisible time, whichever is longer.

A FIFO group gets consecutive messages of a message queue, and no more until all are settled. One message per key is in
flight. A failed one is retried locally, because the broker would also redeliver those behind it.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.drivers.consuming import KeyOrder, Received
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.codec import from_native
from openmessaging.drivers.rocketmq.proxy import (
    BUSY,
    CALL_TIMEOUT,
    NO_MESSAGE,
    ConnectionLost,
    Proxy,
    ProxyError,
    check,
)
from openmessaging.filters import Condition
from openmessaging.model.timing import due_ms

POLL = 5.0
"""The long-poll timeout in seconds; the proxies' minimum."""
MAX_BATCH = 32
"""The broker's limit of messages per receive."""
SHORTEST_LEASE = 10.0
"""The proxies' minimum invisible time, in seconds."""
_PAUSE = 0.3
_IDLE = 3.0
"""Seconds after which unpulled messages are released. A poll outlives its pull, because brokers would still deliver to
a cancelled one."""
_CLOSE_WAIT = 0.2
"""How long `close` waits for messages in transit, in seconds."""
_GONE = frozenset((30000, 40013, 40401))
"""Statuses for an expired handle: the message was redelivered or is already settled."""


class Handle(msgspec.Struct, eq=False):
    """A receipt handle. It changes whenever the invisible time does."""

    message_id: str
    text: str
    offset: int
    until: float
    """Loop time at which the brokers redeliver the message."""
    client: Client
    """The client that received the message."""


class RocketmqSource:
    """A `Source` that long-polls each broker.

    `brokers`: a client and one message queue per broker; a poll covers all of that broker's message queues. `settled`
    is called with the partition and offset of each ack. `leave` deletes a broadcast consumer's group on close.
    """

    def __init__(
        self,
        proxy: Proxy,
        brokers: Sequence[tuple[Client, Any]],
        lease: float,
        condition: Condition | None,
        settled: Callable[[int, int], object] | None = None,
        leave: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._proxy = proxy
        client = brokers[0][0]
        self._clients = {client: None for client, _ in brokers}
        self._brokers = brokers
        self._lease = max(lease, SHORTEST_LEASE)
        self._condition = condition
        self._settled = settled
        self._on_close = leave
        subscription = client.settings.subscription
        self._group = subscription.group
        self._topic, self._filter = subscription.subscriptions[0].topic, subscription.subscriptions[0].expression
        self._about = f"group {self._group.name} of {self._topic.name}"
        self._loop = asyncio.get_running_loop()
        self._key_order: KeyOrder | None = KeyOrder() if any(each.fifo for each in self._clients) else None
        self._polls: dict[int, asyncio.Task[None]] = {}
        self._ready: deque[Received] = deque()
        self._held: dict[Received, None] = {}
        self._woken = asyncio.Event()
        self._failure: Exception | None = None
        self._wanted = False
        self._idle_timer: asyncio.TimerHandle | None = None
        self._renewing = self._loop.create_task(self._renew())
        self._closed = False

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available."""
        deadline = self._loop.time() + wait
        self._wanted = True
        try:
            while not self._closed and not self._ready:
                if self._failure is not None:
                    failure, self._failure = self._failure, None
                    raise failure
                for number in range(len(self._brokers)):
                    if number not in self._polls:
                        self._polls[number] = self._loop.create_task(self._poll(number, maximum))
                self._woken.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(deadline):
                        await self._woken.wait()
                if self._loop.time() >= deadline:
                    break
            return [self._ready.popleft() for _ in range(min(maximum, len(self._ready)))]
        finally:
            self._wanted = False
            self._restart_idle_timer()

    def _restart_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(_IDLE, self._release_idle)

    def _release_idle(self) -> None:
        """Release buffered messages that were not pulled."""
        if self._key_order is None and self._ready and not self._wanted:
            unwanted, self._ready = list(self._ready), deque()
            self._proxy.spawn(self.nack(unwanted, 0.0, False))

    async def _poll(self, number: int, maximum: int) -> None:
        """Poll one broker, retrying errors that a restart may cause."""
        begun = self._loop.time()
        client, queue = self._brokers[number]
        attempt = secrets.token_hex(16)  # lets a FIFO group recover a lost response
        try:
            while True:
                try:
                    await client.ensure_registered()
                    most = MAX_BATCH if self._key_order is not None else min(maximum, MAX_BATCH)
                    await self._receive(client, queue, most, attempt)
                    return
                except (ConnectionLost, ProxyError) as failure:
                    retriable = isinstance(failure, ConnectionLost) or failure.retriable or failure.code == BUSY
                    client.disconnect()  # the proxy may have dropped the registration
                    if self._closed or not retriable or self._loop.time() - begun > self._proxy.patience:
                        self._failure = (
                            failure.translate_error(self._about) if isinstance(failure, ProxyError) else None
                        )
                        return
                    await asyncio.sleep(_PAUSE)
        finally:
            del self._polls[number]
            self._woken.set()
            if not self._closed:
                self._restart_idle_timer()

    async def _receive(self, client: Client, queue: Any, maximum: int, attempt: str) -> None:
        import grpc

        request = self._proxy.calls.ReceiveMessageRequest(
            group=self._group,
            message_queue=queue,
            filter_expression=self._filter,
            batch_size=maximum,
            auto_renew=False,
            attempt_id=attempt,
        )
        request.invisible_duration.FromMilliseconds(int(self._lease * 1000))
        request.long_polling_timeout.FromMilliseconds(int(POLL * 1000))
        until = self._loop.time() + self._lease
        call = client.proxy.stream("ReceiveMessage", client.name, request, timeout=POLL + CALL_TIMEOUT)
        try:
            async for answer in call:
                if answer.WhichOneof("content") == "message":
                    self._arrived(client, answer.message, until)
                elif answer.WhichOneof("content") == "status" and answer.status.code != NO_MESSAGE:
                    check(answer.status)
        except grpc.RpcError as failure:
            raise ConnectionLost(str(failure)) from failure
        finally:
            call.cancel()

    def _arrived(self, client: Client, message: Any, until: float) -> None:
        system = message.system_properties
        record = from_native(message)
        handle = Handle(system.message_id, system.receipt_handle, system.queue_offset, until, client)
        received = Received(record, handle, max(system.delivery_attempt, 1), system.queue_id)
        self._held[received] = None
        headers = record.headers or {}
        if self._condition is not None and not self._matches(received):
            self._proxy.spawn(self._ack([received]))
            return
        early = due_ms(headers["bornTimestamp"], headers) / 1000 - time.time() if headers.get("delayTime") else 0.0
        if early > 0:  # by up to a tick of the brokers' timer
            self._loop.call_later(early, self._deliver_in_order, received)
        else:
            self._deliver_in_order(received)

    def _matches(self, received: Received) -> bool:
        assert self._condition is not None
        known = {**(received.record.headers or {}), "messageKey": received.record.message_key}
        return self._condition.matches(received.record.properties, known.get)

    def _deliver_in_order(self, received: Received) -> None:
        if self._key_order is None or self._key_order.arrive(received):
            self._deliver(received)

    def _deliver(self, received: Received) -> None:
        self._ready.append(received)
        self._woken.set()

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Ack messages. One with an expired handle is redelivered."""
        try:
            await self._ack(messages)
        finally:
            for each in messages:
                following = self._key_order.done(each) if self._key_order is not None else None
                if following is not None:
                    self._deliver(following)

    async def _ack(self, messages: Sequence[Received]) -> None:
        entry = self._proxy.calls.AckMessageEntry
        entries: dict[Client, list[Any]] = {}
        for each in messages:
            made = entry(message_id=each.receipt.message_id, receipt_handle=each.receipt.text)
            entries.setdefault(each.receipt.client, []).append(made)
        requests = {
            client: self._proxy.calls.AckMessageRequest(group=self._group, topic=self._topic, entries=of_client)
            for client, of_client in entries.items()
        }
        try:
            await asyncio.gather(*(self._settle(each, "AckMessage", request) for each, request in requests.items()))
        finally:
            self._untrack(messages)
        for each in messages:
            if self._settled is not None and each.attempt == 1:  # redeliveries come from the retry topic
                self._settled(each.partition, each.receipt.offset)

    def _untrack(self, messages: Sequence[Received]) -> None:
        for each in messages:
            self._held.pop(each, None)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages for any consumer of the group; in a FIFO group, retry them locally."""
        if self._key_order is None or self._closed:
            self._untrack(messages)
            await asyncio.gather(*(self._set_invisible(each, delay, not counted) for each in messages))
            return
        for each in messages:
            each.attempt += counted
            self._loop.call_later(delay, self._deliver, each)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: handles are renewed in the background."""

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._lease / 5)
            soon = self._loop.time() + self._lease / 2
            aging = [each for each in self._held if each.receipt.until < soon]
            await asyncio.gather(
                *(self._set_invisible(each, self._lease, False) for each in aging), return_exceptions=True
            )

    async def _set_invisible(self, message: Received, seconds: float, uncounted: bool) -> None:
        """Set a message's invisible time to `seconds` from now."""
        handle = message.receipt
        request = self._proxy.calls.ChangeInvisibleDurationRequest(
            group=self._group,
            topic=self._topic,
            receipt_handle=handle.text,
            message_id=handle.message_id,
            suspend=uncounted,
        )
        request.invisible_duration.FromMilliseconds(max(int(seconds * 1000), 1))
        until = self._loop.time() + seconds
        answer = await self._settle(handle.client, "ChangeInvisibleDuration", request)
        if answer is not None:
            handle.text, handle.until = answer.receipt_handle or handle.text, until

    async def _settle(self, client: Client, name: str, request: Any) -> Any:
        async def act() -> Any:
            try:
                return await client.proxy.call(name, client.name, request)
            except ProxyError as refused:
                if refused.code in _GONE:
                    return None
                raise

        return await client.proxy.retry(self._about, act)

    async def close(self) -> None:
        """Release held messages and end a waiting pull."""
        self._closed = True
        self._woken.set()
        self._renewing.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._on_close is not None:  # a broadcast group has no other consumers
            for poll in self._polls.values():
                poll.cancel()
            await self._unregister()
            await self._on_close()
            return
        if self._polls:
            await asyncio.wait(self._polls.values(), timeout=_CLOSE_WAIT)
        await self._release_all()
        self._proxy.spawn(self._finish_polls())

    async def _finish_polls(self) -> None:
        """Wait for the last polls and unregister. A broker would still deliver to a cancelled poll."""
        if self._polls:
            await asyncio.wait(self._polls.values())
        await self._release_all()
        await self._unregister()

    async def _unregister(self) -> None:
        await asyncio.gather(*(client.close() for client in self._clients))

    async def _release_all(self) -> None:
        held, self._held = self._held, {}
        await asyncio.gather(*(self._set_invisible(each, 0.0, True) for each in held), return_exceptions=True)
