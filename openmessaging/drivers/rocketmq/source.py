"""Consuming from proxies in pop mode, with a receipt handle per message.

Handles are renewed for as long as this process holds their messages, regardless of the consumers' leases. If it dies,
brokers redeliver after `SHORTEST_LEASE` or the invisible time, whichever is longer.

A FIFO group gets consecutive messages of a message queue, and no more until all are settled. One message per key is in
flight. A failed one is retried locally, because the broker would also redeliver those behind it.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.drivers.consuming import Gone, KeyOrder, Received
from openmessaging.drivers.partial import unexpected
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.codec import from_native
from openmessaging.drivers.rocketmq.connection import CALL_TIMEOUT
from openmessaging.drivers.rocketmq.dead_letters import DLQ, describe_letter
from openmessaging.drivers.rocketmq.failures import NO_MESSAGE, NO_TOPIC, OK, ConnectionLost, ProxyError, check
from openmessaging.drivers.rocketmq.topics import ROUTE_AGE
from openmessaging.filters import Condition
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.model.timing import due_ms
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import detach, supervise

if TYPE_CHECKING:
    from openmessaging.drivers.rocketmq.member import Member

logger = logging.getLogger("openmessaging")

POLL = 5.0
"""The long-poll timeout in seconds; the proxies' minimum."""
MAX_BATCH = 32
"""The broker's limit of messages per receive."""
SHORTEST_LEASE, LONGEST_LEASE = 10.0, 43_200.0
"""The proxies' limits of the invisible time, in seconds."""
SPARE_ATTEMPTS = 16
"""Deliveries beyond `max_delivery` in a FIFO group. Brokers count one for each message that was fetched, also if it
waited behind another and was given back unhandled."""
_IDLE = 3.0
"""Seconds after which unpulled messages are released. A poll outlives its pull, because brokers would still deliver to
a cancelled one."""
_ANSWER_WAIT = 0.5
"""Seconds that a pull without a wait gives a broker with a backlog. No poll answers "nothing" at once."""
_CLOSE_WAIT = 0.2
"""Seconds that `close` waits for messages in transit."""
_GONE = frozenset((40013, 40401))
"""Statuses for an expired handle: the message was redelivered or is already settled."""
_OFFSET = 7
"""The index of the message's offset among the fields of a receipt handle. The first field is the offset at which its
checkpoint starts, and the one after the message's offset is its position in the commit log."""


class Handle(msgspec.Struct, eq=False):
    """A receipt handle. It changes whenever the invisible time does."""

    message_id: str
    text: str
    offset: int
    until: float
    """Loop time at which the brokers redeliver the message."""
    client: Client
    """The client that received the message."""
    broker: str
    queue_id: int
    renewing: asyncio.Task[None] | None = None
    """Its renewal, during which `text` is about to become invalid."""
    is_lost: bool = False
    """Whether it has expired, because it could not be renewed in time."""

    def replace(self, text: str, until: float) -> None:
        """Take the handle from a change of the invisible time, and correct what a proxy in local mode gets wrong.

        The broker's new checkpoint starts at the message, but that proxy keeps the start of the received batch. Acks
        and further changes would succeed without matching the checkpoint, and each would leave a copy to redeliver.
        It also resets the position in the commit log, so that another message would become the dead letter.
        """
        old, new = self.text.split(" "), text.split(" ")
        if len(old) > _OFFSET and len(new) > _OFFSET and old[_OFFSET] == new[_OFFSET]:  # else an unknown format
            text = " ".join([new[_OFFSET], *new[1:_OFFSET], *old[_OFFSET:]])
        self.text, self.until = text, until


class RocketmqSource:
    """A `Source` that long-polls each broker; a poll covers all of that broker's message queues."""

    def __init__(self, member: Member, spec: SubscriptionSpec, condition: Condition | None) -> None:
        self._member = member
        self._proxy = member.proxy
        self._spec = spec
        self._lease = min(max(spec.config.invisible_time, SHORTEST_LEASE), LONGEST_LEASE)
        self._condition = condition
        self.group, self.fifo = member.group, member.fifo
        subscription = member.settings.subscription
        self._group = subscription.group
        self._topic, self._filter = subscription.subscriptions[0].topic, subscription.subscriptions[0].expression
        self._reads_dead_letters = self._topic.name.startswith(DLQ)
        self._about = f"group {self._group.name} of {self._topic.name}"
        self._loop = asyncio.get_running_loop()
        self._key_order: KeyOrder | None = KeyOrder() if self.fifo else None
        self._polls: dict[str, asyncio.Task[None]] = {}
        self._backlog: set[str] = set()
        """The brokers whose last poll brought as many messages as it asked for."""
        self._ready: deque[Received] = deque()
        self._held: dict[Received, None] = {}
        self._woken = asyncio.Event()
        self._failure: Exception | None = None
        self._wanted = False
        self._idle_timer: asyncio.TimerHandle | None = None
        self._chores = [
            supervise("rocketmq-lease-renewal", self._renew),
            supervise("rocketmq-route-watcher", self._follow),
        ]
        self._closed = False
        self._report_lost: Callable[[Gone], None] = lambda _: None

    def report_losses_to(self, callback: Callable[[Gone], None]) -> None:
        """Have `callback` told of the messages whose handles have expired."""
        self._report_lost = callback

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available."""
        deadline = self._loop.time() + wait
        self._wanted = True
        try:
            while not self._closed and not self._ready:
                if self._failure is not None:
                    failure, self._failure = self._failure, None
                    raise failure
                for broker in self._member.brokers:
                    if broker not in self._polls:
                        poll = partial(self._poll, broker, maximum)
                        self._polls[broker] = supervise("rocketmq-poll", poll, on_failure=self._on_poll_failure)
                        if wait <= 0 and broker in self._backlog:
                            deadline = self._loop.time() + _ANSWER_WAIT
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

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` unless the route has a master whose proxy answers."""
        reason = "none of its masters is running"
        for proxy in dict.fromkeys(client.proxy for client in self._member.brokers.values()):
            try:
                return await proxy.ping(CALL_TIMEOUT)
            except ConnectionLost as cause:
                reason = str(cause)
        step = "Check whether proxy and brokers run"
        raise error(Code.SERVICE_NOT_AVAILABLE, f"{self._about}: {reason}", next_step=step)

    def _restart_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(_IDLE, self._release_idle)

    def _release_idle(self) -> None:
        """Release buffered messages that were not pulled."""
        if self._key_order is None and self._ready and not self._wanted:
            unwanted, self._ready = list(self._ready), deque()
            self._proxy.spawn(partial(self.nack, unwanted, 0.0, False))

    async def _follow(self) -> None:
        """Poll the brokers that the topic gains, and no longer those that it loses."""
        while True:
            await asyncio.sleep(ROUTE_AGE)
            try:
                await self._member.follow()
            except OMSRuntimeException as failure:  # the polls report what matters
                logger.debug("%s keeps its brokers: %s", self._about, failure)
            self._woken.set()

    def _on_poll_failure(self, failure: BaseException) -> None:
        """Have the waiting pull raise. The next one polls again."""
        self._failure = unexpected(failure)

    async def _poll(self, broker: str, maximum: int) -> None:
        """Poll one broker, retrying errors that a restart may cause. One that is down does not stop the others."""
        begun, retries = self._loop.time(), Attempts(first=0.3)
        attempt = secrets.token_hex(16)  # lets a FIFO group recover a lost response
        try:
            while not self._closed and (client := self._member.brokers.get(broker)) is not None:
                try:
                    await client.ensure_registered()
                    if not self._closed:
                        await self._receive(
                            client, broker, MAX_BATCH if self.fifo else min(maximum, MAX_BATCH), attempt
                        )
                    return
                except ConnectionLost:
                    client.disconnect()
                except ProxyError as failure:
                    if not failure.unreachable:
                        client.disconnect()  # the proxy may have dropped the registration
                    patient = self._loop.time() - begun < self._proxy.retries.patience
                    patient = patient or (failure.unreachable and len(self._member.topic.shares) > 1)
                    if failure.code == NO_TOPIC and await self._has_left(broker):
                        return
                    if not (patient and failure.retriable):
                        self._failure = failure.translate_error(self._about)
                        return
                except OMSRuntimeException as failure:  # of the function that gives the account's key
                    self._failure = failure
                    return
                await retries.pause()
        finally:
            del self._polls[broker]
            self._woken.set()
            if not self._closed:
                self._restart_idle_timer()

    async def _has_left(self, broker: str) -> bool:
        with suppress(OMSRuntimeException):
            await self._member.follow(at_once=True)
        return broker not in self._member.brokers

    async def _receive(self, client: Client, broker: str, maximum: int, attempt: str) -> None:
        import grpc

        types = self._proxy.types
        request = self._proxy.calls.ReceiveMessageRequest(
            group=self._group,
            message_queue=types.MessageQueue(topic=self._topic, broker=types.Broker(name=broker)),
            filter_expression=self._filter,
            batch_size=maximum,
            auto_renew=False,
            attempt_id=attempt,
        )
        request.invisible_duration.FromMilliseconds(int(self._lease * 1000))
        request.long_polling_timeout.FromMilliseconds(int(POLL * 1000))
        until = self._loop.time() + self._lease
        used = client.proxy.current
        call = client.proxy.stream("ReceiveMessage", client.name, request, timeout=POLL + CALL_TIMEOUT)
        messages = []
        self._backlog.discard(broker)
        try:
            async for answer in call:
                if answer.WhichOneof("content") == "message":
                    if self._reads_dead_letters:
                        letter = answer.message.system_properties
                        origin = letter.dead_letter_queue.topic or await self._member.origin(broker, letter.message_id)
                        letter.dead_letter_queue.topic = origin
                    messages.append(answer.message)
                elif answer.WhichOneof("content") == "status" and answer.status.code != NO_MESSAGE:
                    check(answer.status)
        except grpc.RpcError as failure:
            raise client.proxy.lost(used, failure) from failure
        finally:
            call.cancel()
            if len(messages) >= maximum:
                self._backlog.add(broker)
            for message in messages:  # together, or a batch listener would get them one by one
                self._arrived(client, broker, message, until)

    def _arrived(self, client: Client, broker: str, message: Any, until: float) -> None:
        system = message.system_properties
        record = from_native(message)
        topic = self._member.topic
        if self._reads_dead_letters:
            describe_letter(record, topic.native, system.dead_letter_queue.topic)
        handle = Handle(
            system.message_id, system.receipt_handle, system.queue_offset, until, client, broker, system.queue_id
        )
        attempt = system.delivery_attempt or 1
        if attempt > 1 and self.fifo:
            last = self._spec.config.backoff.max_delivery
            attempt = min(attempt, last) if attempt <= last + SPARE_ATTEMPTS else attempt
        received = Received(record, handle, attempt, topic.numbers.get((broker, system.queue_id), 0))
        self._held[received] = None
        headers = record.headers or {}
        if self._condition is not None and not self._matches(received):
            self._proxy.spawn(partial(self._ack, [received]))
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
        self._untrack(messages)
        handles: dict[Client, list[Handle]] = {}
        for each in messages:
            handles.setdefault(each.receipt.client, []).append(each.receipt)
            if each.receipt.renewing is not None:
                await asyncio.wait([each.receipt.renewing])
        await asyncio.gather(*(self._ack_at(client, of_client) for client, of_client in handles.items()))
        for each in messages:
            if each.attempt == 1:  # redeliveries come from the retry topic
                self._member.settled(each.receipt.broker, each.receipt.queue_id, each.receipt.offset)

    async def _ack_at(self, client: Client, handles: list[Handle]) -> None:
        """Ack messages at their proxy, which answers for each. Those that fail for the moment are tried again."""
        calls = self._proxy.calls
        entries = [calls.AckMessageEntry(message_id=each.message_id, receipt_handle=each.text) for each in handles]

        async def act() -> None:
            request = calls.AckMessageRequest(group=self._group, topic=self._topic, entries=entries)
            try:
                await client.proxy.call("AckMessage", client.name, request)
            except ProxyError as refused:
                failed = [each for each in refused.entries if each.status.code != OK and each.status.code not in _GONE]
                if failed:
                    left = {each.receipt_handle for each in failed}
                    entries[:] = [each for each in entries if each.receipt_handle in left] or entries
                    check(failed[0].status)
                if not refused.entries and refused.code not in _GONE:
                    raise

        await client.proxy.retry(self._about, act)

    async def forward(self, message_ids: Collection[str]) -> None:
        """Copy held messages to the group's own dead-letter queue."""
        for each in [each for each in self._held if (each.record.headers or {}).get("messageId") in message_ids]:
            handle = each.receipt
            request = self._proxy.calls.ForwardMessageToDeadLetterQueueRequest(
                group=self._group,
                topic=self._topic,
                receipt_handle=handle.text,
                message_id=handle.message_id,
                delivery_attempt=each.attempt,
                max_delivery_attempts=each.attempt,
            )
            send = partial(handle.client.call, "ForwardMessageToDeadLetterQueue", request)
            await handle.client.proxy.retry(self._about, send)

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
            self._report_expired()
            soon = self._loop.time() + self._lease / 2
            for each in self._held:
                if each.receipt.until < soon and each.receipt.renewing is None:
                    each.receipt.renewing = detach("rocketmq-lease-change", self._renew_one(each.receipt))

    def _report_expired(self) -> None:
        """Report the held messages that the brokers have made visible again, each of them once."""
        now = self._loop.time()
        expired = {each for each in self._held if each.receipt.until <= now and not each.receipt.is_lost}
        for each in expired:
            each.receipt.is_lost = True
        if expired:
            self._report_lost(expired.__contains__)

    async def _renew_one(self, handle: Handle) -> None:
        try:
            await self._change(handle, self._lease, False)
        except OMSRuntimeException as failure:
            logger.debug("a message of %s may be redelivered: %s", self._about, failure)
        finally:
            handle.renewing = None

    async def _set_invisible(self, message: Received, seconds: float, uncounted: bool) -> None:
        """Give a message back for delivery in `seconds` from now."""
        if message.receipt.renewing is not None:
            await asyncio.wait([message.receipt.renewing])
        await self._change(message.receipt, min(seconds, LONGEST_LEASE), uncounted)

    async def _change(self, handle: Handle, seconds: float, uncounted: bool) -> None:
        request = self._proxy.calls.ChangeInvisibleDurationRequest(
            group=self._group,
            topic=self._topic,
            receipt_handle=handle.text,
            message_id=handle.message_id,
            suspend=uncounted,
        )
        request.invisible_duration.FromMilliseconds(max(int(seconds * 1000), 1))
        until = self._loop.time() + seconds

        async def act() -> None:
            try:
                answer = await handle.client.call("ChangeInvisibleDuration", request)
            except ProxyError as refused:
                if refused.code not in _GONE:
                    raise
            else:
                handle.replace(answer.receipt_handle or handle.text, until)

        await handle.client.proxy.retry(self._about, act)

    async def close(self) -> None:
        """Release held messages and end a waiting pull."""
        self._closed = True
        self._woken.set()
        for chore in self._chores:
            chore.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._spec.broadcast:  # its group has no other consumers
            for poll in self._polls.values():
                poll.cancel()
            await self._member.leave()
            return
        try:
            if self._polls:
                await asyncio.wait(self._polls.values(), timeout=_CLOSE_WAIT)
            await self._release_all()
        finally:
            self._proxy.spawn(self._finish_polls)

    async def _finish_polls(self) -> None:
        """Release what the last polls bring, and unregister. A broker would still deliver to a cancelled poll."""
        try:
            while self._polls or self._held:
                if not self._held:
                    await asyncio.wait(self._polls.values(), return_when=asyncio.FIRST_COMPLETED)
                await self._release_all()
            await self._member.leave()
        finally:
            for poll in self._polls.values():
                poll.cancel()
            self._member.disconnect()

    async def _release_all(self) -> None:
        held, self._held = self._held, {}
        await asyncio.gather(*(self._set_invisible(each, 0.0, True) for each in held), return_exceptions=True)
