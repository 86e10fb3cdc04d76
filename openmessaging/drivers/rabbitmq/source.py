"""Consuming from RabbitMQ.

RabbitMQ pushes messages up to a consumer's prefetch count, its window. Cancelling a consumer is safe only while that
window is full: a message in transit to it is requeued out of order, and counts as delivered. So a consumer begins with
a window that the backlog fills, and gets a wider one only if the next pull follows at once. When pulls pause, it is
cancelled as soon as it is full. An ack would make RabbitMQ push more, so it waits for the next pull or for that
cancellation.

Messages that were pushed but not pulled stay here for the next pull, unless another consumer has nothing to do.

RabbitMQ closes a channel that holds one message for longer than its `consumer_timeout`. So a channel with an old
message is retired: it only settles what it holds, and later messages arrive on a new one.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from aiormq.exceptions import AMQPChannelError

from openmessaging.drivers.consuming import PAUSE_AFTER, RELEASE_AFTER, PushedSource, Received
from openmessaging.drivers.rabbitmq.alarms import Blocked
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import ATTEMPTS, attempt_of, from_native, is_counted, returns_of
from openmessaging.drivers.rabbitmq.connection import Link, while_open
from openmessaging.drivers.rabbitmq.deliveries import Consumer, Deliveries, Receipt, by_channel, is_held
from openmessaging.drivers.rabbitmq.delivery_limits import ENDLESS, may_drop_requeued, renew_after
from openmessaging.drivers.rabbitmq.failures import (
    LOST,
    consumer_limit_in,
    is_rejection,
    too_many_partitions,
    translate_error,
)
from openmessaging.drivers.rabbitmq.groups import Joined
from openmessaging.drivers.rabbitmq.probes import Counts, Facts, counts_on
from openmessaging.drivers.rabbitmq.retries import Copier, Copy
from openmessaging.drivers.rabbitmq.topology import Layout
from openmessaging.drivers.rabbitmq.wire import Message
from openmessaging.model.driver.rpc import IDEMPOTENT, REPLY_TO
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import detach

SETTLE_WAIT = 0.005
"""How long a settlement waits for the next pull, in seconds."""
_MAX_RETIRED = 16
"""The most retired channels of a source. Some hosted services allow a connection only a few hundred channels."""
_MAX_PREFETCH = 65_535
_STEADY_WINDOW = 100
_HOLD_AT_MOST = 300.0
"""Seconds without a pull after which pushed messages are released in any case."""
_QUIET_WITHIN = 1.0
"""The longest wait for messages in transit before cancelling a consumer whose window is not full, in seconds."""
_REMEMBERED = 10_000
_GONE: tuple[type[Exception], ...] = (*LOST, AMQPChannelError)


class RabbitmqSource(PushedSource):
    """Consumers on the native queues of a group, one per partition."""

    retire_after = 60.0
    """The seconds for which a channel must have held a message to be retired."""
    publishes_to_settle = True
    """See `Source`."""

    def __init__(
        self,
        link: Link,
        copier: Copier,
        layout: Layout,
        joined: Joined,
        facts: Facts,
        max_delivery: int,
        on_close: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        super().__init__(on_close)
        self._link = link
        self._copier = copier
        self._layout = layout
        self.queues = joined.queues
        self._facts = facts
        self._max_delivery = max_delivery
        self._steady = on_close is not None or facts.minds_consumers
        """Whether consumers stay subscribed between pulls, instead of being cancelled when idle."""
        self._counts_exactly = facts.configurable
        """Whether a clean shutdown adds no attempts, so that exhausted attempts prove crashes."""
        self._renew_after = renew_after(facts, max_delivery)
        self._avoids_requeues = may_drop_requeued(facts, max_delivery)
        self.serves = False
        """Whether an RPC service reads this source; a message with `reply_to` is then a request."""
        self.settled = 0
        """The number of messages settled so far."""
        self._channel: Channel | None = None
        """The channel that has the consumers."""
        self._channels: dict[Channel, Deliveries] = {}
        """That channel and the retired ones."""
        self._consumers: dict[str, Consumer] = {}
        """By native queue."""
        self._blocked: dict[Received, bool] = {}
        """The postponed messages that are republished when an alarm ends, and whether their attempt counts."""
        self._awaits_alarm_end = False
        self._requeued: dict[int, tuple[int, int]] = {}
        """For messages that were requeued in place: their true attempts, and RabbitMQ's count at the time."""
        self._stranded: list[Received] = []
        """Messages that cancelled consumers held when their channel closed."""
        self._rescued: set[int] = set()
        """The fingerprints of stranded messages that were republished, so that their originals are dropped on
        redelivery."""
        self._refused: set[bool] = {True} if facts.refuses_when_full else set()
        """The kinds of copy that are not made: with a delay (True), without (False).

        The account may lack the right. And a delayed copy that finds its queue full would stay in the delay queue for
        minutes, where it holds up the retries of other queues.
        """
        self._tasks: set[asyncio.Task[None]] = set()
        self._probing: asyncio.Task[None] | None = None
        self.preparing = joined.prepare and self._start(joined.prepare())
        """The task that must end before the queues are read."""
        if self.preparing is not None:
            self.preparing.add_done_callback(lambda _: self._wake.set())

    @property
    def is_open(self) -> bool:
        """Whether it has not been closed."""
        return not self._closed

    @property
    def unsettled(self) -> int:
        """The number of messages that RabbitMQ has delivered and that are not settled."""
        return sum(len(each.unsettled) for each in self._channels.values())

    @property
    def retrying(self) -> int:
        """The number of unsettled messages that wait for a retry."""
        return sum(len(each.postponed) for each in self._channels.values())

    def _all_unsettled(self) -> list[Received]:
        return [message for each in self._channels.values() for message in each.unsettled.values()]

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task whose result the caller takes, unless it gives up first."""
        task = self._loop.create_task(work)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return self._track(task)

    def _settle_later(self, settle: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Settle messages in the background. If that fails, they come again."""

        async def attempt() -> None:
            try:
                with suppress(OMSRuntimeException, *_GONE):
                    await settle()
            except Exception:
                async with self._flow_lock:
                    await self._drop_channels()  # RabbitMQ holds the messages for as long as they are open.
                self._wake.set()
                raise

        return self._track(detach("rabbitmq-settlement", attempt()))

    async def _unless_blocked(self, work: Coroutine[Any, Any, None]) -> None:
        """Await work that publishes. If an alarm begins, return and leave it to go on by itself."""
        task = self._start(work)
        if await self._copier.alarm.wait_unless_raised(task):
            task.result()

    def _track(self, task: asyncio.Task[None]) -> asyncio.Task[None]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # ---- consumers -------------------------------------------------------------------------------------------------

    async def listen(self) -> None:
        """Start consuming before the first pull. Raises like `pull`."""
        await self._request(1)

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE`, or hang, while a queue cannot deliver.

        Probes share one check, which is never cancelled: that would close its channel.
        """
        if self._probing is None or self._probing.done():
            self._probing = self._loop.create_task(self._check())
            self._probing.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.wait([probing := self._probing])
        if not probing.cancelled():
            probing.result()

    async def _check(self) -> None:
        async def check(channel: Channel) -> None:
            for queue in self.queues:
                ours = self._consumers.get(queue)
                was_consuming = ours is not None and ours.tag
                consumers = (await counts_on(channel, queue)).consumers  # hangs if a classic queue's node is down
                # RabbitMQ reports zeros for a quorum queue whose leader does not answer.
                if not consumers and was_consuming and self._consumers.get(queue) is ours:
                    step = "Start a majority of its nodes (rabbitmq-queues quorum_status)"
                    raise error(Code.SERVICE_NOT_AVAILABLE, f"queue {queue} has no leader", next_step=step)

        what = f"queue {self.queues[0]}"
        if self._channel is None or self._channel.is_closed:
            await self._link.call(what, check)
            return
        try:
            await self._ask(check)
        except OMSRuntimeException:
            raise
        except _GONE as failure:
            raise translate_error(failure, what) from failure

    async def _grant(self, maximum: int, within: float, no_wait: bool) -> bool:
        """Let RabbitMQ push up to `maximum` messages beyond the unacked ones."""
        if self.preparing is not None and not self._closed:
            if not self.preparing.done():
                return True
            self.preparing.result()
        async with self._flow_lock:
            if self._closed:
                return False
            try:
                if self._should_retire():
                    await self._retire()
                if self._channel is None or self._channel.is_closed:
                    await self._open(within)
                begun = False
                for partition, queue in enumerate(self.queues):
                    before = self._consumers.get(queue)
                    if (before is None or before.is_full) and (window := await self._window(queue, maximum)):
                        await self._replace_consumer(before, partition, min(window, _MAX_PREFETCH))
                        begun = True
                if no_wait and not self._ready:
                    await (self._until_quiet(or_any=True) if begun else self._round_trip())
            except OMSRuntimeException:
                raise
            except LOST as failure:
                self._link.consumer_limit = consumer_limit_in(failure) or self._link.consumer_limit
                await self._drop_channel()
                return False
            except AMQPChannelError as failure:
                raise translate_error(failure, f"queue {self.queues[0]}") from failure
        return True

    def _should_retire(self) -> bool:
        if self._steady or self._channel is None or self._channel.is_closed or len(self._channels) > _MAX_RETIRED:
            return False
        deliveries = self._channels.get(self._channel)
        return deliveries is not None and deliveries.age(self._loop.time()) > self.retire_after

    async def _retire(self) -> None:
        """Cancel the channel's consumers, and keep it open for their messages. Needs the flow lock."""
        await self._until_quiet()
        for queue, consumer in list(self._consumers.items()):
            self._consumers.pop(queue, None)
            await self._ask(Channel.basic_cancel, consumer.tag)

        self._channel = None
        self._close_retired()

    def _close_retired(self) -> None:
        """Close the retired channels whose messages are all settled."""
        for channel, deliveries in list(self._channels.items()):
            if channel is not self._channel and deliveries.is_empty:
                del self._channels[channel]
                self._link.end(channel)

    async def _replace_consumer(self, old: Consumer | None, partition: int, prefetch: int) -> None:
        """Start a partition's consumer, and cancel its old one. Raises if the channel cannot serve all partitions."""
        queue = self.queues[partition]
        limit = self._link.consumer_limit
        if limit is not None and len(self.queues) > limit:
            raise too_many_partitions(self._layout.name, len(self.queues), limit)

        if old is None:
            await self._consume(partition, queue, prefetch)
        elif len(self._consumers) == limit:
            await self._ask(Channel.basic_cancel, old.tag)
            await self._consume(partition, queue, prefetch)
        else:
            # In this order, the queue is never without a consumer.
            await self._consume(partition, queue, prefetch)
            await self._ask(Channel.basic_cancel, old.tag)

    async def _window(self, queue: str, maximum: int) -> int:
        """The prefetch count for a new consumer of a queue; 0 for no consumer."""
        share = -(-maximum // len(self.queues))
        if self._steady:
            return max(2 * (self.unsettled + share), _STEADY_WINDOW)
        if queue in self._consumers and self._channel in self._channels:
            deliveries = self._channels[self._channel]
            return len(deliveries.unsettled) - len(deliveries.postponed) + share
        return max(min(share, (await self._counts(queue)).ready), 1)

    async def _ask(self, method: Callable[..., Awaitable[Any]], *arguments: Any, **more: Any) -> Any:
        if self._channel is None:
            raise ConnectionError("the connection was lost")
        return await while_open(self._channel, method(self._channel, *arguments, **more))

    async def _counts(self, queue: str) -> Counts:
        found: Counts = await self._ask(counts_on, queue)
        return found

    async def _round_trip(self) -> None:
        """Make one round trip; pending deliveries arrive before the reply."""
        await self._ask(Channel.basic_qos, prefetch_count=1)

    async def _open(self, within: float) -> None:
        for closed in [each for each in self._channels.values() if each.channel.is_closed]:
            self._forget_deliveries(closed, may_be_stranded=True)

        channel = self._channel = await self._link.channel(within=within)
        self._channels[channel] = Deliveries(channel)
        channel.closing.add_done_callback(partial(self._on_channel_closed, channel))
        channel.on_consumer_cancel_callbacks.add(self._on_cancelled)

        node = _node_of(channel)
        stranded = [each for each in self._stranded if _node_of(each.receipt.deliveries.channel) != node]
        self._stranded = []
        if stranded:
            await self._unless_blocked(self._rescue(stranded))

    async def _rescue(self, stranded: Sequence[Received]) -> None:
        """Republish the stranded messages after reconnecting to another node. When a node dies, a quorum queue requeues
        the unacked messages of its active consumers, but those of cancelled consumers only once the node is back.

        Their delivery counts, as RabbitMQ would count it: work on them may have begun.
        """
        copies = [Copy(each.receipt.message, each.receipt.consumer.queue, each.attempt) for each in stranded]
        with suppress(OMSRuntimeException):
            failures = await self._copier.copy(self._layout, copies, 0.0, for_consumer=True)
            for copy, failure in zip(copies, failures, strict=True):
                if failure is None and copy.message.properties.message_id:
                    self._rescued.add(_fingerprint(copy.message))

    def _on_channel_closed(self, channel: Channel, closing: asyncio.Future[Any]) -> None:
        cause = None if closing.cancelled() else closing.exception()
        if channel in self._channels:  # A node that has closed only the channel is alive, and has requeued everything.
            self._forget_deliveries(self._channels[channel], may_be_stranded=not isinstance(cause, AMQPChannelError))
        self._wake.set()

    def _forget_deliveries(self, deliveries: Deliveries, may_be_stranded: bool) -> None:
        """Drop the deliveries of a closed channel, and report them as lost."""
        del self._channels[deliveries.channel]
        for tag, timer in deliveries.postponed.items():
            timer.cancel()
            if tag in deliveries.unsettled:
                self._remember(deliveries.unsettled[tag], counted=True)

        if may_be_stranded and self._facts.kind == "quorum":
            live = set(self._consumers.values())
            self._stranded += [each for each in deliveries.unsettled.values() if each.receipt.consumer not in live]
        if deliveries.channel is self._channel:
            self._consumers = {}

        deliveries.postponed.clear()
        deliveries.unsettled.clear()
        self._ready = deque(filter(is_held, self._ready))
        self._report_lost(lambda message: message.receipt.deliveries is deliveries)

    def _on_cancelled(self, frame: Any) -> None:
        """Let the next pull consume again. It fails if the queue was deleted, rather than moved or timed out."""
        for consumer in [each for each in self._consumers.values() if each.tag == frame.consumer_tag]:
            del self._consumers[consumer.queue]
            consumer.was_ended = True
            self._forget_consumer(consumer)
        self._wake.set()

    def _forget_consumer(self, consumer: Consumer) -> None:
        """Drop the deliveries of a consumer that RabbitMQ has cancelled."""
        messages = [each for each in self._all_unsettled() if each.receipt.consumer is consumer]
        for deliveries, held in by_channel(messages).items():
            receipts = self._take(held)
            for receipt in receipts:
                if (timer := deliveries.postponed.pop(receipt.tag, None)) is not None:
                    timer.cancel()

            # The channel still counts them as unacknowledged, and would be closed for that at its timeout.
            if deliveries.channel.is_writable:
                deliveries.write_requeues(receipts)

        self._ready = deque(filter(is_held, self._ready))
        self._report_lost(lambda message: message.receipt.consumer is consumer)

    async def _consume(self, partition: int, queue: str, prefetch: int) -> None:
        channel = self._channel
        await self._ask(Channel.basic_qos, prefetch_count=prefetch)
        consumer = self._consumers[queue] = Consumer(queue, prefetch)

        def take(message: Message) -> None:
            if channel is self._channel and channel in self._channels:
                self._on_message(Receipt(self._channels[channel], message.delivery_tag, message, consumer), partition)

        consumer.tag = await self._ask(Channel.consume, queue, take)

    async def _cancel(self, *, all_of_them: bool = False) -> None:
        """Cancel the consumers that are full, or all, unless a new pull has started. Their messages stay unacked."""
        async with self._flow_lock:
            with suppress(*_GONE):
                if all_of_them:
                    await self._until_quiet()
                elif not self._pulling.is_set() and not all(each.is_full for each in self._consumers.values()):
                    await self._round_trip()  # a stalled event loop has not seen the latest deliveries yet
                for queue, consumer in list(self._consumers.items()):
                    if (all_of_them or consumer.is_full) and (self._closed or not self._pulling.is_set()):
                        self._consumers.pop(queue, None)
                        await self._ask(Channel.basic_cancel, consumer.tag)

    async def _until_quiet(self, or_any: bool = False) -> None:
        """Wait until each consumer is full or its queue empty, and nothing more arrives; with `or_any`, at most until
        there is a message to pull. Needs the flow lock."""
        attempts = Attempts(_QUIET_WITHIN, first=2 * SETTLE_WAIT, longest=2 * SETTLE_WAIT)
        seen = None
        while hungry := [queue for queue, consumer in self._consumers.items() if not consumer.is_full]:
            empty = not any([(await self._counts(queue)).ready for queue in hungry])
            if (or_any and self._ready) or (empty and seen == self.unsettled) or not attempts.left:
                return
            seen = self.unsettled if empty else None
            await attempts.pause()

    async def _on_idle(self) -> None:
        """Cancel the consumers once they are full, and release pushed messages that others could have."""
        overdue = self._loop.time() + _HOLD_AT_MOST
        pause = PAUSE_AFTER
        while not self._steady and (self._consumers or self._ready):
            await asyncio.sleep(pause)
            self._wake.clear()
            await shielded(self._settle_later(partial(self._rest, self._loop.time() > overdue)))
            pause = min(pause * 2, RELEASE_AFTER) if self._ready else PAUSE_AFTER
            if self._consumers and not self._ready:
                await self._wake.wait()

    async def _rest(self, overdue: bool) -> None:
        await self._cancel()
        # During an alarm they could only be requeued, which RabbitMQ counts towards its delivery limit.
        if self._ready and not self._copier.alarm.is_on and (overdue or await self._others_wait()):
            await self._cancel(all_of_them=True)
            if not self._pulling.is_set() and not self._closed:
                surplus = list(self._ready)
                self._ready.clear()
                await self._unless_blocked(self._release_unseen(surplus))

    async def _others_wait(self) -> bool:
        """Whether a queue of pushed messages is empty, and has a consumer that is not ours."""
        async with self._flow_lock:
            ours = set(self._consumers.values())
            if self._facts.kind == "quorum":  # it counts cancelled consumers while they hold messages
                ours.update(message.receipt.consumer for message in self._all_unsettled())
            with suppress(*_GONE):
                for queue in {message.receipt.consumer.queue for message in self._ready}:
                    counts = await self._counts(queue)
                    if not counts.ready and counts.consumers > sum(each.queue == queue for each in ours):
                        return True
        return False

    # ---- arriving --------------------------------------------------------------------------------------------------

    def _on_message(self, receipt: Receipt, partition: int) -> None:
        message = receipt.message
        properties = message.properties
        record = from_native(message.body, properties, self._layout.route(message.exchange, message.routing_key))
        received = Received(record, receipt, _counted(message), partition)
        receipt.deliveries.unsettled[receipt.tag] = received
        receipt.consumer.held += 1
        if message.redelivered:
            if _fingerprint(message) in self._rescued and ATTEMPTS not in (properties.headers or ()):  # the original
                self._rescued.remove(_fingerprint(message))
                self._settle_later(partial(self._settle, [received]))
                return
            if (known := self._requeued.pop(_fingerprint(message), None)) is not None:
                received.attempt = known[0] + max(received.attempt - known[1], 1)
            if not self._counts_exactly:
                received.attempt = min(received.attempt, self._max_delivery)
            if returns_of(properties) >= self._renew_after:
                self._settle_later(partial(self._renew, received))
                return
        self._deliver(received)

    def _deliver(self, message: Received) -> None:
        if self.serves and (reply_to := message.receipt.message.properties.reply_to):
            # RabbitMQ's own services handle a request again after a crash.
            own = message.record.properties or {}
            message.record.properties = own if REPLY_TO in own else {**own, REPLY_TO: reply_to, IDEMPOTENT: True}
        self._ready.append(message)
        self._wake.set()

    def _deliver_again(self, message: Received, counted: bool) -> None:
        """Retry a message that RabbitMQ has not got back."""
        message.attempt += counted
        self._ready.appendleft(message)
        self._wake.set()

    async def _renew(self, received: Received) -> None:
        """Republish a message to reset RabbitMQ's delivery count; deliver it if that fails."""
        with suppress(OMSRuntimeException):
            await self._copy([received], 0.0, counted=False)
        if is_held(received):
            self._deliver(received)

    def _discard(self, message: Received) -> None:
        self._settle_later(partial(self._settle, [message], rejected=True))  # as RabbitMQ does when it expires one

    # ---- settling --------------------------------------------------------------------------------------------------

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Ack messages. Raises `Code.SERVICE_NOT_AVAILABLE` if their connection was lost; they are then redelivered."""
        await self._await_pull_or_cancel()
        await self._settle(messages)

    async def reject(self, messages: Sequence[Received]) -> None:
        """Reject messages, so that RabbitMQ routes them to their queue's dead-letter exchange. Raises as
        `acknowledge`."""
        await self._await_pull_or_cancel()
        await self._settle(messages, rejected=True)

    async def _await_pull_or_cancel(self) -> None:
        """Wait briefly for the next pull, or else cancel the consumers that are full."""
        if self._steady:
            return
        if self._consumers and not self._pulling.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_WAIT):
                    await self._pulling.wait()
        if self._consumers and not self._pulling.is_set():
            await self._cancel()

    def _take(self, messages: Sequence[Received]) -> list[Receipt]:
        """Remove the messages that can still be settled from the unacked ones, and return their receipts. The caller
        must hold the flow lock until RabbitMQ has been told: a settlement triggers deliveries, so it must not overlap a
        cancellation."""
        receipts: list[Receipt] = [message.receipt for message in messages if is_held(message)]
        for receipt in receipts:
            del receipt.deliveries.unsettled[receipt.tag]
            receipt.consumer.held -= 1
        self.settled += len(receipts)
        return receipts

    async def _settle(self, messages: Sequence[Received], rejected: bool = False) -> None:
        messages = [each for each in messages if not each.receipt.consumer.was_ended]
        done = 0
        for deliveries, held in by_channel(messages).items():
            with suppress(*_GONE):
                done += await while_open(deliveries.channel, self._settle_on(deliveries, held, rejected))

        self._close_retired()
        if done < len(messages):
            cause = "their connection was lost, or RabbitMQ has closed their channel, as after its consumer_timeout"
            reason = f"{len(messages) - done} messages were not settled: {cause}"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="They are delivered again")

    async def _settle_on(self, deliveries: Deliveries, messages: Sequence[Received], rejected: bool) -> int:
        """Ack or reject messages of one channel, and return how many it still held."""
        deliveries.confirming += 1
        try:
            async with self._flow_lock:
                receipts = self._take(messages)
                if rejected:
                    deliveries.write_rejects(receipts)
                else:
                    deliveries.write_acks(receipts)

            # The reply shows that RabbitMQ has read them, not that it has stored them.
            await deliveries.channel.flow(True)
        finally:
            deliveries.confirming -= 1
        return len(receipts)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages. A counted, immediate retry is requeued where that is safe; any other is republished to the
        end of the queue with its attempt count. If the account may not do that, it waits here and is requeued. During
        an alarm it waits here too."""
        if any(map(is_held, messages)):
            await self._await_pull_or_cancel()
            await self._unless_blocked(self._give_back(messages, delay, counted))

    async def _give_back(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        is_immediate_retry = counted and delay <= 0
        need_copy = [each for each in messages if not is_immediate_retry or not _counts(each.receipt.message)]
        try:
            await self._copy(messages if self._avoids_requeues else need_copy, delay, counted)
        except Blocked:
            if counted or delay > 0:
                self._keep_through_alarm(messages, delay, counted)
                return
        except OMSRuntimeException as failure:
            is_full = self._facts.refuses_when_full and is_rejection(failure)  # It still takes a requeued message.
            has_failed = not is_full and any(map(is_held, need_copy))
            await self._requeue(messages, counted)
            if has_failed:
                raise

        if delay <= 0:
            await self._requeue(messages, counted)
            return

        for each in filter(is_held, messages):
            nack = partial(self.nack, [each], 0.0, counted)
            self._postpone(each, delay, partial(self._settle_later, nack))

    def _postpone(self, message: Received, delay: float, then: Callable[[], object]) -> None:
        receipt: Receipt = message.receipt

        def due() -> None:
            del receipt.deliveries.postponed[receipt.tag]
            self._blocked.pop(message, None)
            then()

        receipt.deliveries.postponed[receipt.tag] = self._loop.call_later(delay, due)

    def _keep_through_alarm(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Let retries wait here until they are due, or can be republished. A requeue would use up a delivery limit."""
        if not self._awaits_alarm_end:
            self._awaits_alarm_end = True
            self._copier.alarm.at_end(self._republish_blocked)

        for each in filter(is_held, messages):
            self._blocked[each] = counted
            self._postpone(each, delay, partial(self._deliver_again, each, counted))

    def _republish_blocked(self) -> None:
        """Hand the retries that have waited for an alarm to RabbitMQ, with the rest of their delays."""
        blocked, self._blocked = self._blocked, {}
        self._awaits_alarm_end = False
        if self._closed:
            return

        groups: dict[tuple[float, bool], list[Received]] = {}
        now = self._loop.time()
        for message in filter(is_held, blocked):
            timer = message.receipt.deliveries.postponed.pop(message.receipt.tag)
            timer.cancel()
            delay = max(math.ceil(timer.when() - now), 0)  # Whole seconds keep the groups few.
            groups.setdefault((delay, blocked[message]), []).append(message)

        async def republish() -> None:
            for (delay, counted), messages in sorted(groups.items()):
                with suppress(OMSRuntimeException):  # They were requeued instead.
                    await self._give_back(messages, delay, counted)

        self._settle_later(republish)

    async def _release_unseen(self, messages: Sequence[Received]) -> None:
        """Release prefetched messages that were never pulled, without counting an attempt."""
        if self._max_delivery < ENDLESS:
            with suppress(OMSRuntimeException):
                await self._copy(messages, 0.0, counted=False)
        if not self._closed:  # a closing channel requeues them, and on RabbitMQ 3.10 only that keeps their place
            await self._requeue(messages, counted=False)

    async def _copy(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Republish messages and ack the originals. Those that the account may not republish stay unsettled.

        Raises OMSRuntimeException if a copy was not stored for another reason; its original stays unsettled too.
        """
        messages = [each for each in messages if is_held(each) and self._copier.is_faithful(each.receipt.message)]
        if not messages or (delay > 0) in self._refused:
            return
        copies = [
            Copy(each.receipt.message, each.receipt.consumer.queue, _attempts(each, counted)) for each in messages
        ]
        try:
            failures = await self._copier.copy(self._layout, copies, delay, for_consumer=True)
            with suppress(OMSRuntimeException):  # connection lost: they are delivered twice
                await self._settle([each for each, failed in zip(messages, failures, strict=True) if not failed])
            for failure in filter(None, failures):
                raise failure
        except OMSSecurityException:
            self._refused.add(delay > 0)

    async def _requeue(self, messages: Sequence[Received], counted: bool) -> None:
        if not any(map(is_held, messages)):
            return

        async with self._flow_lock:
            for deliveries, held in by_channel(messages).items():
                for message in held:
                    self._remember(message, counted)
                with suppress(*_GONE):  # a lost connection requeues them too
                    deliveries.write_requeues(self._take(held))
        self._close_retired()

    def _remember(self, received: Received, counted: bool) -> None:
        """Note the attempts of a message that is requeued: a quorum queue counts any return, a classic queue none."""
        message = received.receipt.message
        self._requeued[_fingerprint(message)] = _attempts(received, counted), _counted(message)
        if len(self._requeued) > _REMEMBERED:
            del self._requeued[next(iter(self._requeued))]

    async def _detach(self) -> None:
        if self.preparing is not None:
            self.preparing.cancel()
        for deliveries in self._channels.values():
            for timer in deliveries.postponed.values():
                timer.cancel()
        await shielded(self._start(self._part(list(self._tasks))))  # it goes on if the caller gives up

    async def _part(self, tasks: Sequence[asyncio.Task[None]]) -> None:
        alarm = self._copier.alarm
        running = asyncio.gather(*tasks, return_exceptions=True)
        try:
            # Nothing is republished during an alarm: the closing channels requeue every message.
            is_blocked = alarm.is_on or not await alarm.wait_unless_raised(running)
            if not is_blocked and self._on_close is None and self._channels:
                leaving = self._start(self._leave())
                tasks = [leaving]
                if await alarm.wait_unless_raised(leaving):
                    leaving.result()
        finally:
            await self._drop_channels()
            for task in filter(None, (*tasks, self._probing)):
                task.cancel()

    async def _leave(self) -> None:
        """Release the prefetched messages that were never pulled. The others were settled before, or wait for a
        retry."""
        await self._cancel(all_of_them=True)
        unsettled = self._all_unsettled()
        await self._release_unseen(
            [each for each in unsettled if each.receipt.tag not in each.receipt.deliveries.postponed]
        )

    async def _drop_channel(self) -> None:
        """Close the channel that has the consumers."""
        channel = self._channel
        if channel is None:
            return

        if channel in self._channels:
            self._forget_deliveries(self._channels[channel], may_be_stranded=True)
        self._channel = None
        self._consumers = {}
        await asyncio.wait([self._link.end(channel)])

    async def _drop_channels(self) -> None:
        """Close the retired channels too."""
        retired = [each for each in self._channels.values() if each.channel is not self._channel]
        for deliveries in retired:
            self._forget_deliveries(deliveries, may_be_stranded=False)

        closing = [self._link.end(each.channel) for each in retired]
        await self._drop_channel()
        if closing:
            await asyncio.wait(closing)


def _node_of(channel: Channel) -> tuple[str | None, int | None]:
    return channel.connection.url.host, channel.connection.url.port


def _attempts(message: Received, counted: bool) -> int:
    return message.attempt if counted else message.attempt - 1


def _counted(message: Message) -> int:
    return attempt_of(message.properties, message.redelivered)


def _counts(message: Message) -> bool:
    return is_counted(message.properties, message.redelivered)


def _fingerprint(message: Message) -> int:
    return hash((message.properties.message_id, message.body))
