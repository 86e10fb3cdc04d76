"""Consuming from a Pulsar subscription.

Pulsar has one redelivery delay per consumer, so a failed message waits out its back-off here and is then nacked, for
any consumer of the group. If this process ends, the brokers redeliver it at once.

A nack is coarse, though. It always counts as an attempt, redelivers the message's whole entry, and redelivers only the
last chunk of a chunked message. In these cases this consumer retries the message locally, and nacks it only if it is
not pulled here.

A reconnect loses the acks that the client had not sent, and the brokers redeliver all unacked messages. So duplicates
of held messages are dropped.

With per-key order, the brokers route a key to one consumer. One message per key is in flight; the others wait for it,
even during its back-off, after which this consumer retries it. When a connection ends, the brokers assign the keys
anew. So this consumer then finishes only the messages in flight, and handles others only if it receives them again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any

import pulsar

from openmessaging.drivers.consuming import RELEASE_AFTER, DeadLetter, ForeignSubscription, Gone, KeyOrder, Received
from openmessaging.drivers.pulsar.codec import from_message, undecrypted
from openmessaging.drivers.pulsar.connection import REPLY_TIMEOUT, Connection
from openmessaging.drivers.pulsar.failures import translate_error
from openmessaging.drivers.pulsar.groups import FAILOVER, KEY_SHARED, SHARED
from openmessaging.drivers.pulsar.offsets import position_in
from openmessaging.drivers.pulsar.partition import CHECK_INTERVAL, PartitionConsumer, Receipt
from openmessaging.drivers.pulsar.settings import BATCH_INDEX_ACKS, Settings
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.drivers.repeating import repeat
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.model.timing import due_ms
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging")

_PREFETCH = 200
"""The receiver queue size of a partition. Prefetched messages are not available to other consumers."""
_MAX_DRAIN = 500
"""Messages taken from the client at once."""
_MAX_QUEUED = 2_000
"""Receiving pauses when this many messages are queued behind their keys."""
_MAX_UNACKED = 50_000
"""The brokers' default `maxUnackedMessagesPerConsumer`."""
_LOOK_EVERY = 3.0
"""Seconds between checks for added partitions."""
_TYPES = {
    SHARED: pulsar.ConsumerType.Shared,
    KEY_SHARED: pulsar.ConsumerType.KeyShared,
    FAILOVER: pulsar.ConsumerType.Failover,
}
_PARTITION = attrgetter("partition")


class PulsarSubscription(ForeignSubscription):
    """A subscription whose `flush` also waits for the client's background acks."""

    _leases_by_partition = True

    def __init__(
        self, source: PulsarSource, spec: SubscriptionSpec, dead_letter: DeadLetter, dead_letter_queue: str
    ) -> None:
        self._dead_letter_queue = dead_letter_queue
        self._acknowledging = source
        super().__init__(source, spec, dead_letter, redelivers=False)

    @property
    def dead_letter_queue(self) -> str:
        """Full name of the group's dead-letter queue."""
        return self._dead_letter_queue

    async def flush(self) -> None:
        """Return when every settlement made so far is known to the brokers.

        Raises `Code.SERVICE_NOT_AVAILABLE` when they do not answer.
        """
        await super().flush()
        await self._acknowledging.confirmed()


class PulsarSource:
    """A `Source` on the subscription `native`, joined with the type `kind`. `leave` is awaited after closing."""

    def __init__(
        self,
        connection: Connection,
        settings: Settings,
        spec: SubscriptionSpec,
        native: str,
        kind: str,
        leave: Callable[[], Awaitable[object]] | None,
    ) -> None:
        self._connection = connection
        self._ack_timeout = settings.ack_timeout
        self._spec = spec
        self._acks_within_entries = settings.acks_within_entries
        self._checks_decryption = settings.checks_decryption
        own = {"receiver_queue_size": _PREFETCH, "batch_index_ack_enabled": True}
        self._subscribe = partial(
            connection.client.subscribe,
            subscription_name=native,
            consumer_type=_TYPES[kind],
            negative_ack_redelivery_delay_ms=1,
            initial_position=pulsar.InitialPosition.Earliest,
            **{**own, **settings.consumer, **settings.decryption},
        )
        self._kind = kind
        self._key_order = KeyOrder() if spec.config.order == "key" else None
        self._on_close = leave
        self._loop = asyncio.get_running_loop()
        self._partitions: dict[int, PartitionConsumer] = {}
        self._turns: deque[PartitionConsumer] = deque()
        """The partitions without a pending receive, in the order in which they are drained."""
        self._ready: deque[Received] = deque()
        self._sleeping: set[asyncio.TimerHandle] = set()
        self._offered: list[Received] = []
        """Local retries in `_ready`, which are nacked unless they are pulled soon."""
        self._pulled_at = 0.0
        self._watching: asyncio.Task[None] | None = None
        self._woken = asyncio.Event()
        self._failure: OMSRuntimeException | None = None
        self._unreadable: OMSRuntimeException | None = None
        """The error for a message that cannot be decrypted. Its partition is not read any further."""
        self._stopped: set[PartitionConsumer] = set()
        self._checking: asyncio.Task[None] | None = None
        self._warned = False
        self._closed = False
        self._report_lost: Callable[[Gone], None] = lambda _: None

    def report_losses_to(self, callback: Callable[[Gone], None]) -> None:
        """Have `callback` told of the messages whose partition has no connection when they are extended."""
        self._report_lost = callback

    async def open(self, topics: Topics, topic: Topic) -> None:
        """Join all partitions, also those that are added later. Raises OMSRuntimeException."""
        try:
            await self._join(topic)
        except BaseException:
            await shielded(self.close())
            raise
        self._watching = supervise("pulsar-partition-watcher", partial(self._watch, topics))

    async def _join(self, topic: Topic) -> None:
        numbers = [number for number in range(len(topic.names)) if number not in self._partitions]
        joining = asyncio.gather(*[self._add(topic, number) for number in numbers], return_exceptions=True)
        for failure in await shielded(joining):  # a consumer that nobody closes would keep messages for ever
            if failure is not None:
                raise failure

    async def _add(self, topic: Topic, number: int) -> None:
        handle = await self._connection.call(self._subscribe, topic.names[number])
        if self._closed:
            await self._connection.release(handle)
            return
        self._partitions[number] = PartitionConsumer(handle, number, topic.layouts[number], self._ack_timeout)
        self._turns.append(self._partitions[number])
        self._woken.set()

    async def _watch(self, topics: Topics) -> None:
        failing = False
        while True:
            await asyncio.sleep(_LOOK_EVERY)
            try:
                await self._join(await topics.look_up(self._spec.destination))
                failing = False
            except OMSRuntimeException as failure:
                if failure.code == Code.DESTINATION_NOT_FOUND:
                    reason = f"the queue {self._spec.destination} was deleted"
                    self._fail(
                        error(Code.DESTINATION_NOT_FOUND, reason, next_step="Create it, and start the consumer again")
                    )
                elif not failing:
                    logger.warning("partitions added to %s are not read for now: %s", self._spec.destination, failure)
                failing = True

    def _fail(self, failure: OMSRuntimeException) -> None:
        self._failure = failure
        self._woken.set()

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available."""
        deadline = self._loop.time() + wait
        while not self._closed:
            if self._failure is not None:
                failure, self._failure = self._failure, None
                raise failure
            self._woken.clear()
            if self._key_order is not None:
                for partition in self._partitions.values():
                    self._is_connected(partition)
            for _ in range(len(self._turns)):
                if len(self._ready) >= maximum or (self._key_order and self._key_order.waiting >= _MAX_QUEUED):
                    break
                self._drain(self._turns.popleft())
            if taken := self._take(maximum):
                self._pulled_at = self._loop.time()
                return taken
            if self._woken.is_set():  # the drained messages all wait for their key or due time; more may follow
                await asyncio.sleep(0)
                continue
            if self._unreadable is not None:
                raise self._unreadable.with_traceback(None)
            try:
                async with asyncio.timeout_at(deadline if wait < 1e8 else None):
                    await self._woken.wait()
            except TimeoutError:
                if not self._ready:
                    return []
        return []

    def _drain(self, partition: PartitionConsumer) -> None:
        """Buffer the messages in a partition's receiver queue. If that has none, wait for the next."""
        if partition.away or partition in self._stopped:
            self._turns.append(partition)
            return
        now_ms = time.time_ns() // 1_000_000
        receive, arrived = partition.receive, self._arrived
        try:
            for _ in range(_MAX_DRAIN):
                if not arrived(partition, receive(0), now_ms):
                    break
        except pulsar.Timeout:
            if not self._ready:
                partition.wait().add_done_callback(partial(self._taken, partition))
                return
        except pulsar.PulsarException as failure:
            self._fail(translate_error(failure))
        self._turns.append(partition)
        self._woken.set()

    def _taken(self, partition: PartitionConsumer, waiting: asyncio.Future[tuple[Any, Any]]) -> None:
        result, message = waiting.result()
        partition.waiting = None
        self._turns.append(partition)
        self._woken.set()
        if result.value:
            self._fail(translate_error(result))
        elif not self._closed and (self._key_order is None or self._is_connected(partition)):
            self._arrived(partition, message, time.time_ns() // 1_000_000)

    def _arrived(self, partition: PartitionConsumer, message: Any, now_ms: int) -> bool:
        """Buffer a message. Returns whether its partition may be read further."""
        if message.encryption_context() is not None and self._checks_decryption and (failure := undecrypted(message)):
            self._unreadable = failure
            self._stopped.add(partition)
            return False
        message_id = message.message_id()
        position = position_in(message_id)
        record = from_message(message, partition.layout.offset(*position))
        # If a key's earlier messages are handled again, so must its later ones be, or an old one would be its last.
        if (held := partition.held.get(position)) and not (held.stale and record.message_key in partition.replayed):
            partition.again(held, message_id)
            return True
        receipt = partition.held[position] = Receipt(position, message_id)
        attempt = message.redelivery_count() + 1
        if attempt > 1:  # the brokers also count unprocessed prefetches, so always allow a last attempt
            attempt = min(attempt, self._spec.config.backoff.max_delivery)
        received = Received(record, receipt, attempt, partition.number)
        headers = record.headers or {}
        # Brokers deliver up to one tick early.
        if "delayTime" in headers and (early := due_ms(headers.get("bornTimestamp", 0), headers) - now_ms) > 0:
            self._later(early / 1000, self._deliver_in_order, received)
        elif self._key_order is None:
            self._ready.append(received)
        else:
            if position < partition.reached and record.message_key is not None:
                partition.replayed.add(record.message_key)
            self._deliver_in_order(received)
        return True

    def _deliver_in_order(self, received: Received) -> None:
        if self._key_order is None or self._key_order.arrive(received):
            self._deliver(received)

    def _is_connected(self, partition: PartitionConsumer) -> bool:
        """Check a partition's connection, and keep checking it while messages are held. If it has ended, give up the
        messages that wait for their keys."""
        assert self._key_order is not None
        if not self._closed and (self._checking is None or self._checking.done()):
            check = partial(repeat, CHECK_INTERVAL, self._check_connections)
            self._checking = supervise("pulsar-connection-check", check)

        if partition.is_connected():
            return True
        if partition.lose():
            for each in self._key_order.drop(lambda each: each.receipt.stale):
                self._forget(each)
        return False

    def _check_connections(self) -> bool:
        """Check the partitions that hold messages or were disconnected, and return whether there are any."""
        watched = [partition for partition in self._partitions.values() if partition.held or partition.away]
        for partition in watched:
            if self._is_connected(partition) and partition.away:
                partition.away -= 1
                self._woken.set()
        return bool(watched)

    def _take(self, maximum: int) -> list[Received]:
        """Take deliverable messages. Drop those that another consumer may have by now, and unblock their keys."""
        taken: list[Received] = []
        if self._key_order is None:
            if len(self._ready) > maximum:
                return [self._ready.popleft() for _ in range(maximum)]
            taken += self._ready
            self._ready.clear()
            return taken
        while self._ready and len(taken) < maximum:
            received = self._ready.popleft()
            if not received.receipt.stale:
                taken.append(received)
                continue
            self._forget(received)
            if (following := self._key_order.done(received)) is not None:
                self._deliver(following)
            self._woken.set()
        return taken

    def _forget(self, received: Received) -> None:
        self._partitions[received.partition].forget([received.receipt])

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Pass acks to the client; `confirmed` waits until they reach the brokers."""
        for number, run in groupby(messages, _PARTITION):
            self._partitions[number].acknowledge([each.receipt for each in run])
        if self._key_order is not None:
            for each in messages:
                following = self._key_order.done(each)
                if following is not None:
                    self._deliver(following)
            self._woken.set()

    async def confirmed(self) -> None:
        """Wait until the brokers have all acks so far. Raises `Code.SERVICE_NOT_AVAILABLE` on a timeout."""
        await asyncio.gather(*[partition.confirmed() for partition in self._partitions.values()])

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Deliver messages again after `delay`."""
        for each in messages:
            message_id = each.receipt.message_id
            ordered = self._key_order is not None and each.record.message_key is not None
            each.attempt += counted
            if ordered or self._kind == FAILOVER or _is_chunked(message_id):
                self._later(delay, self._deliver, each)
            elif not counted or message_id.batch_index() >= 0:
                self._later(delay, self._offer, each)
            else:
                self._later(delay, self._give_back, each)
        if not self._warned and any(len(each.held) >= _MAX_UNACKED for each in self._partitions.values()):
            self._warned = True
            text = "%s messages of %s wait for their retry; at maxUnackedMessagesPerConsumer the broker sends no others"
            logger.warning(text, len(self._sleeping), self._spec.destination)

    def _later(self, delay: float, act: Callable[..., None], *arguments: Received) -> None:
        if delay <= 0:
            act(*arguments)
            return
        handle: asyncio.TimerHandle

        def due() -> None:
            self._sleeping.discard(handle)
            act(*arguments)

        handle = self._loop.call_later(delay, due)
        self._sleeping.add(handle)

    def _deliver(self, received: Received) -> None:
        if not self._closed:
            self._ready.append(received)
            self._woken.set()

    def _offer(self, received: Received) -> None:
        if not self._offered:
            self._later(RELEASE_AFTER, self._withdraw)
        self._offered.append(received)
        self._deliver(received)

    def _withdraw(self) -> None:
        """Nack the pending local retries if this consumer has stopped pulling."""
        offered = set(self._offered).intersection(self._ready)
        self._offered = []
        if self._pulled_at <= self._loop.time() - RELEASE_AFTER:
            self._ready = deque(each for each in self._ready if each not in offered)
            for each in offered:
                self._give_back(each)
        elif offered:
            self._offered += offered
            self._later(self._pulled_at + RELEASE_AFTER - self._loop.time(), self._withdraw)

    def _give_back(self, received: Received) -> None:
        if not self._closed:
            self._partitions[received.partition].give_back(received.receipt)

    async def probe(self) -> None:
        """Raises `Code.SERVICE_NOT_AVAILABLE` while a partition has no connection to its broker."""
        for partition in self._partitions.values():
            if not partition.is_connected():
                reason = f"no broker serves partition {partition.number} of {self._spec.destination}"
                step = "Check that the brokers run and can be reached"
                raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:  # noqa: ARG002 - no time limit
        """Report the messages that the brokers have taken back. The others stay with a consumer that is connected."""
        partitions = {self._partitions[number] for number in map(_PARTITION, messages)}
        away = {partition.number for partition in partitions if not partition.is_connected()}
        if lost := {each for each in messages if each.partition in away}:
            self._report_lost(lost.__contains__)

    async def close(self) -> None:
        """Close the consumers; the brokers redeliver their unacked messages."""
        if self._closed:
            return
        self._closed = True
        self._woken.set()
        for task in filter(None, (self._watching, self._checking)):
            task.cancel()
        for handle in self._sleeping:
            handle.cancel()
        partitions = self._partitions.values()
        if not (self._acks_within_entries or self._spec.broadcast) and any(p.is_within_entry() for p in partitions):
            text = "%s stops within a batch of %s, so it gets that batch's acknowledged messages again, unless %s"
            logger.warning(text, self._spec.group, self._spec.destination, BATCH_INDEX_ACKS)
        for partition in partitions:
            partition.stop()
        await asyncio.gather(*[self._connection.release(partition.handle) for partition in partitions])
        # The client must be done with its callbacks before it is shut down, which holds the GIL.
        if waiting := [partition.waiting for partition in partitions if partition.waiting is not None]:
            await asyncio.wait(waiting, timeout=REPLY_TIMEOUT)
        if self._on_close is not None:
            await self._on_close()


def _is_chunked(message_id: Any) -> bool:
    """Whether an id belongs to a chunked message. The client shows that only by printing the ids of two chunks."""
    return ";" in str(message_id)
