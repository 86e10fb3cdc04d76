"""The pull consumer and its prefetch buffer.

One waiting receiver at a time fetches deliveries into the buffer; the others share the result. Deliveries are decoded
on demand (`message.py`). The buffer renews their leases, and releases them on close without counting the delivery.

Source: runtime interface 1.0.0, "pull consumer"; groups, nack, extend, prefetch and iteration are this project's.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Container, Iterable, Sequence
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Self, cast

from openmessaging.model.arguments.conversion import Limit, converting, shown
from openmessaging.model.destination import is_pattern
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, bad_receipt
from openmessaging.model.message import Message
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import FOREVER, Seconds, wait_seconds
from openmessaging.model.timing import seconds as length
from openmessaging.runtime.aio.consuming.consumer import Consumer, PatternBinder
from openmessaging.runtime.aio.consuming.message import (
    ReceivedMessage,
    begin,
    by_lease,
    flush_and_close,
    release,
    settle_first,
)
from openmessaging.runtime.aio.primitives import IDLE_WAIT, Event, Fetcher, Heartbeat, Lock, Subscription, finalize
from openmessaging.runtime.arguments import count_of
from openmessaging.runtime.calls import FetchSize
from openmessaging.runtime.failures import storable, text_of
from openmessaging.runtime.interceptor import NOTHING, POST_RECEIVE, PRE_RECEIVE, around, run_post, run_pre
from openmessaging.runtime.lease import DeliveryOrigin, Lease, MessageReceipt, Settler, leased, leased_one, offsets_of
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.positions import messages_of
from openmessaging.runtime.state import ServiceState

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

Settled = ReceivedMessage | MessageReceipt | str
"""Identifies a delivery: the message, its receipt, or the receipt's text."""
MAX_BYTES = 8 << 20
"""Maximum bytes per fetch."""


class PullConsumer(Consumer):
    """A member of a consumer group that you poll for messages. Create it with `access_point.create_pull_consumer`."""

    _kind = "consumer"

    def __init__(
        self, access_point: AccessPoint, membership: Membership, queues: str | Iterable[str] | None, prefetch: int
    ) -> None:
        super().__init__(access_point, membership)
        self._prefetch = prefetch
        names = self._full_names(queues or ())
        self._bound.update(name for name in names if not is_pattern(name))
        self._binder = PatternBinder(access_point, self._unbind)
        self._binder.patterns.update((name, self._bind) for name in names if is_pattern(name))
        self._buffer: PrefetchBuffer = None  # type: ignore[assignment] # set once started

    @converting
    async def bind_queue(self, queues: str | Iterable[str]) -> None:
        """Subscribe to more queues. If the consumer is not started, this takes effect when it starts.

        A name with `*` stands for all queues that match, as in `PushConsumer.bind_queue`.

        Raises OMSDestinationException 1404 for a queue that is missing and may not be created, OMSRuntimeException
        1418 for an invalid name.
        """
        for queue in self._full_names(queues):
            if is_pattern(queue):
                await self._binder.add(queue, self._bind, started=self._buffer is not None)
            else:
                await self._bind(queue)

    async def _bind(self, queue: str) -> None:
        if self._buffer is not None and queue not in self._bound:
            self._buffer.bind(queue, await self._subscribe(queue))
        self._bound.add(queue)

    @converting
    async def unbind_queue(self, queues: str | Iterable[str]) -> None:
        """Unsubscribe from queues. Prefetched messages return to the group and do not count as delivered."""
        for queue in self._full_names(queues):
            await (self._binder.remove if is_pattern(queue) else self._unbind)(queue)

    async def _unbind(self, queue: str) -> None:
        if queue in self._bound:
            self._bound.discard(queue)
            if self._buffer is not None:
                await self._buffer.unbind(queue)

    async def receive(self, timeout: Seconds | None = None) -> ReceivedMessage | None:
        """Return the next message, or None after `timeout` seconds (None: no limit) or when the consumer stops.

        It stays hidden from the rest of the group for at least two thirds of `invisible_time` from now. Where joining a
        group takes time, as in Kafka, the timeout begins after that.

        Raises OMSRuntimeException 1503 unless started, 1418 when no queue is bound, 1501 for damaged storage.
        """
        buffer = self._buffer
        if buffer is None:
            self._require_started()
        message = None
        with buffer.mutex:
            if buffer.ready and not buffer.needs_check:
                message = buffer.ready.pop()
        if message is None:
            if timeout is not None and not (isinstance(timeout, (int, float)) and 0 <= timeout <= FOREVER):
                timeout = wait_seconds(timeout, "timeout")
            message = await buffer.take(timeout)
        if self._interceptors and message is not None:
            self._intercept([message])
        return message

    async def batch_receive(self, max_messages: Limit = 500, timeout: Seconds | None = None) -> list[ReceivedMessage]:
        """Return up to `max_messages` as soon as one is available; an empty list where `receive` returns None.

        Raises as `receive`, and OMSRuntimeException 1418 for a `max_messages` below 1.
        """
        if type(max_messages) is not int or not 0 < max_messages <= sys.maxsize:
            max_messages = count_of(max_messages, "max_messages", 1)
        buffer = self._buffer
        if buffer is None:
            self._require_started()
        messages = await buffer.take_many(max_messages, None if timeout is None else wait_seconds(timeout, "timeout"))
        if self._interceptors:
            self._intercept(messages)
        return messages

    @converting
    async def receive_from(
        self, queue: str, partition: int, offset: int, *, max_messages: Limit = 500, timeout: Seconds = 0.0
    ) -> list[Message]:
        """Read from an offset without moving the group. At the end of the partition, wait up to `timeout` seconds.

        Raises OMSRuntimeException 1503 unless started, 1418 for a partition that does not exist;
        OMSDestinationException 1404.
        """
        self._require_started()
        driver = await self._access_point.get_driver()
        name = self._access_point.full(queue)
        return messages_of(await driver.read(name, partition, offset, max_messages, wait_seconds(timeout, "timeout")))

    async def ack(self, what: Settled | Sequence[Settled]) -> None:
        """Acknowledge one or more messages or receipts. Takes effect at once; `flush` waits until it is durable.

        Acknowledging twice is allowed. Raises OMSRuntimeException 1418 if the lease has expired, or the message was
        nacked or rejected or belongs to another group.
        """
        if isinstance(what, ReceivedMessage):
            what.lease.ack_one(what.leased_offset)
        elif isinstance(what, (MessageReceipt, str)):
            receipt = as_receipt(what)
            self._settler(receipt).ack(receipt.lease_id, [receipt.offset])
        elif what is None:
            step = "A `receive` with a timeout returns None when no message came"
            raise bad_argument("None was given where a received message belongs", next_step=step, field="message")
        else:
            try:
                groups = by_lease(cast("Sequence[ReceivedMessage]", what))
            except (AttributeError, LookupError, TypeError):  # receipts among them, none at all, or not a list
                if isinstance(what, bytes) or not isinstance(what, Iterable):
                    as_receipt(what)
                groups = ()
            for lease, offsets in groups:
                lease.ack(offsets)
            for each in () if groups else what:
                await self.ack(each)

    async def nack(self, what: Settled, delay: Seconds | None = None, reason: str = "") -> None:
        """Report a failure: the message is redelivered after `delay` seconds (None: the group's back-off).

        After its last allowed delivery it moves to the dead-letter queue with `reason` instead.

        Raises as `ack`, and also if the message was acknowledged.
        """
        if isinstance(what, ReceivedMessage):
            await what.nack(delay, reason)
        else:
            receipt = as_receipt(what)
            after = None if delay is None else length(delay, "delay")
            self._settler(receipt).nack(receipt.lease_id, [receipt.offset], after, storable(reason))

    async def reject(self, what: Settled, reason: str = "") -> None:
        """Move a message to the dead-letter queue now, with `reason`. Raises as `nack`."""
        if isinstance(what, ReceivedMessage):
            await what.reject(reason)
        else:
            receipt = as_receipt(what)
            self._settler(receipt).reject(receipt.lease_id, [receipt.offset], storable(reason))

    async def extend(self, what: Settled, seconds: Seconds) -> None:
        """Extend a lease to `seconds` from now, also for other messages of the same fetch. Raises as `nack`."""
        if isinstance(what, ReceivedMessage):
            await what.extend(seconds)
        else:
            receipt = as_receipt(what)
            self._settler(receipt).extend(receipt.lease_id, length(seconds, "seconds"))

    async def flush(self) -> None:
        """Wait until every acknowledgement made so far is durable.

        Raises OMSRuntimeException 1503 unless started; 1418 listing acknowledgements that arrived too late. Over a
        network `ack` does not wait for the response, and an outage can outlast a lease.
        """
        self._require_started()
        await self._buffer.flush()

    async def messages(self, timeout: Seconds | None = None) -> AsyncIterator[ReceivedMessage]:
        """Iterate over messages until none has come for `timeout` seconds (None: until the consumer stops).

        When the loop is left, prefetched messages go back to the group. Raises as `receive`.
        """
        self._require_started()
        buffer = self._buffer
        try:
            while buffer is self._buffer and (message := await self.receive(timeout)) is not None:
                yield message
        finally:
            if self._state is ServiceState.STARTED and buffer is self._buffer and not buffer.is_empty():
                await finalize(buffer.release)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ReceivedMessage:
        message = await self.receive()
        if message is None:
            raise StopAsyncIteration
        return message

    def leave(self) -> None:
        """Reset as in `Service.leave`, and drop the buffer: after a fork its messages belong to the parent."""
        super().leave()
        self._buffer = None  # type: ignore[assignment] # as before the start

    def _intercept(self, messages: Sequence[ReceivedMessage]) -> None:
        """Run the interceptors. If one raises, nack its message, release the others and re-raise."""
        interceptors = self._interceptors
        at = 0
        try:
            with around(interceptors, "receive", messages, self.group) if messages else NOTHING:
                while at < len(messages):
                    context = run_pre(interceptors, PRE_RECEIVE, messages[at])
                    run_post(interceptors, POST_RECEIVE, messages[at], context)
                    at += 1
        except BaseException as failure:
            refused = messages[min(at, len(messages) - 1)]
            if refused.leased_offset in refused.lease.pending:  # a qos 1 message is already settled
                refused.lease.nack((refused.leased_offset,), None, text_of(failure))
            for other in messages:
                if other is not refused:
                    other.lease.release((other.leased_offset,))
            raise

    def _settler(self, receipt: MessageReceipt) -> Settler:
        self._require_started()
        subscription = self._buffer.subscription(receipt.queue)
        if subscription is None:
            step = "Bind the queue it came from first"
            raise bad_receipt(f"the receipt is from {receipt.queue}, which is not bound", next_step=step)
        return subscription

    async def _open(self) -> None:
        await self._binder.forget()
        buffer = PrefetchBuffer(self._prefetch, self._membership.config.invisible_time, paced=self._access_point.is_own)
        buffer.binder = self._binder
        try:
            for queue in sorted(self._bound):
                buffer.bind(queue, await self._subscribe(queue))
            self._buffer = buffer
            await self._binder.start()
        except BaseException:
            self._buffer = None  # type: ignore[assignment] # as before the start
            await buffer.close()
            raise
        self._access_point.attach(self)

    async def _close(self) -> None:
        await self._binder.stop()
        buffer = self._buffer
        self._buffer = None  # type: ignore[assignment] # as before the start
        self._access_point.detach(self)
        await buffer.close()


def as_receipt(what: Settled) -> MessageReceipt:
    """The receipt of a message, of a receipt, or of its text. Raises OMSRuntimeException 1418 for anything else."""
    if isinstance(what, ReceivedMessage):
        return what.receipt
    if isinstance(what, str | MessageReceipt):
        return MessageReceipt.parse(what) if isinstance(what, str) else what
    step = "Give a received message, its receipt, or the receipt's text"
    raise bad_argument(f"what: {shown(what)} is not a received message", next_step=step, field="message")


class PrefetchBuffer:
    """Messages that were fetched but not yet returned to the caller. Safe for concurrent receivers."""

    def __init__(self, prefetch: int, invisible_time: float, *, paced: bool = False) -> None:
        self.ready: list[ReceivedMessage] = []
        """Decoded messages in reverse order."""
        self._prefetch = prefetch
        self._paced = paced
        """Whether fetches follow the application's pace. The clients of other systems fetch ahead by themselves."""
        self._sizes: dict[Subscription, FetchSize] = {}
        self._invisible_time = invisible_time
        self._fetched: deque[tuple[Lease, Delivery]] = deque()
        self._subscriptions: dict[str, Subscription] = {}
        self.mutex = threading.Lock()
        self._fetching = Lock()
        self._fetch = Fetcher(self._on_fetched)
        self._keeper = Heartbeat(invisible_time / 3, self._renew, self._renew_from_thread)
        self._closed = False
        self.has_qos_1 = False
        """Whether a qos 1 message has arrived; from then on every message is checked."""
        self.needs_check = False
        """Whether ready messages must go through `take`, to be acknowledged or marked in flight first."""
        self._before: DeliveryOrigin | None = None
        self.binder: PatternBinder | None = None
        """The consumer's patterns, whose queues may be deleted at any time."""
        self._queue_added = Event()

    async def take(self, timeout: float | None) -> ReceivedMessage | None:
        """The next message; None after `timeout` seconds without one, or when closed."""
        deadline = None if timeout is None else monotonic() + timeout
        while await self._fill(1, deadline, timeout):
            with self.mutex:
                message = self.ready.pop() if self.ready else None  # another receiver may have been quicker
            if message is not None and message.lease.per_message:
                await begin([message])
            if message is not None and (not self.has_qos_1 or await settle_first([message])):
                return message
        return None

    async def take_many(self, max_messages: int, timeout: float | None) -> list[ReceivedMessage]:
        """Up to `max_messages`, as soon as there is one; none after `timeout` seconds, or when closed."""
        deadline = None if timeout is None else monotonic() + timeout
        while True:
            found: list[ReceivedMessage] = []
            per_message = False
            with self.mutex:
                while len(found) < max_messages and (self.ready or (self._fetched and self._decode())):
                    ready = self.ready
                    part = ready[len(found) - max_messages :]
                    del ready[len(found) - max_messages :]
                    part.reverse()
                    per_message |= part[0].lease.per_message
                    found = found + part if found else part
            if per_message:
                await begin(found)
            if found and self.has_qos_1:
                found = await settle_first(found)
            if found or not await self._fill(max_messages, deadline, timeout):
                return found
            with self.mutex:
                if len(self.ready) == 1 and not self._fetched and not self.needs_check:
                    return [self.ready.pop()]

    def bind(self, queue: str, subscription: Subscription) -> None:
        """Add a subscription, and restart a running fetch to include it."""
        subscription.on_revoke(partial(self._release, subscription))
        if self._paced:
            self._sizes[subscription] = FetchSize(self._prefetch)
        self._subscriptions[queue] = subscription
        self._queue_added.set()
        self._fetch.interrupt()

    async def unbind(self, queue: str) -> None:
        """Release a queue's prefetched messages, then flush and close its subscription."""
        subscription = self._subscriptions.pop(queue)
        self._sizes.pop(subscription, None)
        self._release(subscription)
        self._fetch.interrupt()
        await flush_and_close(subscription)

    def is_empty(self) -> bool:
        """Whether nothing is prefetched. Takes no lock."""
        return not self.ready and not self._fetched

    def release(self) -> None:
        """Return all prefetched messages to the group; their deliveries do not count."""
        for subscription in list(self._subscriptions.values()):
            self._release(subscription)

    def _release(self, subscription: Subscription, partitions: Container[int] | None = None) -> None:
        """Release the prefetched messages of a subscription, or of some of its partitions."""

        def goes(lease: Lease, delivery: Delivery) -> bool:
            return lease.settler is subscription and (partitions is None or delivery.partition in partitions)

        with self.mutex:
            messages = [message for message in self.ready if goes(message.lease, message.arrival.delivery)]
            self.ready = [message for message in self.ready if not goes(message.lease, message.arrival.delivery)]
            fetched = [pair for pair in self._fetched if goes(*pair)]
            self._fetched = deque(pair for pair in self._fetched if not goes(*pair))
        release(messages)
        for lease, delivery in fetched:
            lease.release(offsets_of(delivery))

    async def close(self) -> None:
        """Unbind all queues; waiting receivers get None."""
        self._closed = True
        self._keeper.stop()
        self._queue_added.set()
        self._fetch.interrupt()
        for queue in list(self._subscriptions):
            await self.unbind(queue)

    async def flush(self) -> None:
        """Wait until every settlement made so far is durable."""
        for subscription in list(self._subscriptions.values()):
            try:
                await subscription.flush()
            except OMSRuntimeException as failure:  # `unbind` may have flushed and closed it meanwhile
                if failure.code != Code.BAD_PARAMETER or subscription in list(self._subscriptions.values()):
                    raise

    def subscription(self, queue: str) -> Subscription | None:
        """The subscription of a queue (full name), None when it is not bound."""
        return self._subscriptions.get(queue)

    async def _fill(self, at_least: int, deadline: float | None, timeout: float | None) -> bool:
        """Fetch until a message is ready. Returns False when closed, or at the deadline, which is at least `timeout`
        seconds after all subscriptions have joined their groups."""
        left = None if deadline is None else max(deadline - monotonic(), 0.0)
        if not await self._fetching.acquire_within(left):
            return bool(self.ready)
        try:
            while not self._closed:
                with self.mutex:
                    if self.ready or self._decode():
                        return True
                left = FOREVER if deadline is None else max(deadline - monotonic(), 0.0)
                self._queue_added.clear()
                sources = self._sources(at_least)
                if not sources and not self.binder:
                    step = "Call bind_queue, or name one when you create the consumer"
                    raise bad_argument("the consumer is bound to no queue", next_step=step)
                try:
                    if sources:
                        await self._fetch.run(sources, left)
                    else:
                        await self._queue_added.wait_within(min(left, IDLE_WAIT))
                except OMSRuntimeException as failure:
                    if not self._closed and not await self._is_queue_deleted(failure, sources):
                        raise
                if self.ready and not self._closed:
                    return True
                if deadline is not None and monotonic() >= deadline:
                    joined = max((each.ready_since for each, _ in sources), default=0.0)
                    if timeout and (deadline := joined + timeout) > monotonic():
                        continue
                    with self.mutex:
                        return bool(self.ready) or self._decode()
            return False
        finally:
            self._fetching.release()

    async def _is_queue_deleted(
        self, failure: OMSRuntimeException, sources: Sequence[tuple[Subscription, object]]
    ) -> bool:
        """Whether the failure came from a deleted queue that was bound only by a pattern."""
        if failure.code != Code.DESTINATION_NOT_FOUND or not self.binder:
            return False
        await self.binder.refresh()
        return [each for each, _ in sources] != list(self._subscriptions.values())

    def _sources(self, at_least: int) -> list[tuple[Subscription, Callable[[float], Any]]]:
        return [
            (subscription, partial(self._fetch_from, subscription, at_least))
            for subscription in list(self._subscriptions.values())
        ]

    async def _fetch_from(self, subscription: Subscription, at_least: int, wait: float) -> list[Delivery]:
        size = self._sizes.get(subscription)
        count = max(self._prefetch, at_least) if size is None else size.next(monotonic(), at_least)
        try:
            return await subscription.fetch(count, MAX_BYTES, wait)
        except Exception:
            if subscription in list(self._subscriptions.values()):
                raise
            return []  # `unbind` has closed it: a thread's fetch cannot be cancelled first

    def _on_fetched(self, subscription: Subscription, deliveries: list[Delivery]) -> None:
        try:
            reports_each = False
            if (size := self._sizes.get(subscription)) is not None:
                is_first = size.fetched(sum([each.last - each.first for each in deliveries]), monotonic())
                # A server asks that of the first fetch, which here is split into several.
                reports_each = is_first and subscription.reported is not None
            if len(deliveries) == 1 and not reports_each:
                with self.mutex:
                    alone = not self.ready and not self._fetched and subscription in self._subscriptions.values()
                    if alone and (message := leased_one(subscription, deliveries[0], ReceivedMessage)) is not None:
                        self.needs_check = self.has_qos_1
                        self.ready = [message]
                        return
            arrived = leased(subscription, deliveries)
            for lease, _ in arrived if reports_each else ():
                lease.per_message = True
        except BaseException:  # Ctrl-C, for example: release them for immediate redelivery
            for lease_id in {delivery.lease_id for delivery in deliveries}:
                subscription.release(lease_id, None)
            raise
        with self.mutex:
            if subscription in self._subscriptions.values():
                self._fetched.extend(arrived)
                return
        for lease, delivery in arrived:
            lease.release(offsets_of(delivery))

    def _decode(self) -> bool:
        """Decode the next delivery into `ready`; return whether there was one. Called under the mutex."""
        if not self._fetched:
            return False
        lease, delivery = self._fetched[0]
        if not lease.per_message:
            lease.begin(delivery.base_offset + delivery.last)
        messages = lease.decode(delivery, ReceivedMessage, self._before)
        messages.reverse()
        self._before = messages[-1].arrival
        self.has_qos_1 |= self._before.at_most_once
        self.needs_check = self.has_qos_1 or lease.per_message
        self.ready = messages
        self._fetched.popleft()  # last, so that Ctrl-C above loses nothing
        return True

    def _renew(self) -> None:
        """Renew the leases of buffered messages. Drop those whose lease expired: another consumer may have them."""
        lost = {lease for lease in self._leases() if not lease.renew(self._invisible_time)}
        if lost:
            with self.mutex:
                self.ready = [message for message in self.ready if message.lease not in lost]
                self._fetched = deque(pair for pair in self._fetched if pair[0] not in lost)

    def _renew_from_thread(self) -> None:
        """Renew leases from a thread while the event loop is blocked."""
        for lease in self._leases():
            lease.renew_anywhere(self._invisible_time)

    def _leases(self) -> set[Lease]:
        with self.mutex:
            return {message.lease for message in self.ready}.union([lease for lease, _ in self._fetched])
