"""Sending with idempotent producers.

Kafka's client does its own batching, so it gets each batch at once. It returns one delivery report per message. Under
load the event loop polls for reports every millisecond, because a waiting thread would take the GIL for each one. With
few batches in flight a thread waits instead, which saves half a millisecond. Only one of them polls at a time.

Without `linger.ms` the client starts sending while a batch is still being added. That suits a few messages, but splits
a large batch into many small requests, each synced by the broker. So there are two producers, with and without linger.
To keep the order, the sender switches between them only when nothing is in flight.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from functools import partial
from itertools import repeat
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

from confluent_kafka import KafkaError, KafkaException

from openmessaging.drivers.kafka.clients import Producer
from openmessaging.drivers.kafka.contact import FAILED_CHECKS, is_cut_off, log_replaced
from openmessaging.drivers.kafka.failures import IF_NO_IDEMPOTENCE, translate_error
from openmessaging.drivers.kafka.partitioners import CRC32C
from openmessaging.drivers.kafka.topics import Topic
from openmessaging.model.errors import Code
from openmessaging.model.kafka.mapping import Native, natives
from openmessaging.model.spi import Done, Durability, OutgoingBatch, Placement
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import SupervisedThread
from openmessaging.system.threads import in_thread

if TYPE_CHECKING:
    from confluent_kafka import Message

logger = logging.getLogger("openmessaging.driver.kafka")

_STALLED_CHECKS = 3
"""The number of checks without a delivery report after which waiting sends are logged."""
_LARGE_BATCH = 500
"""Batches of at least this many messages use the lingering producer."""
_LINGERS_MS = (0, 5)
"""The `linger.ms` of the two producers."""
_BUSY, _IDLE = 0.001, 1.0
"""Seconds between polls for reports, with and without batches in flight."""
_FEW = 8
"""Up to this many batches in flight, the thread waits for reports."""
_LAST_REPORTS = 5.0
"""How long to wait for a failed producer's remaining reports, in seconds."""
_WAIT = 0.1
"""The thread's poll timeout in seconds. The loop cannot poll until it ends."""
_REFRESH_TIMEOUT = 3.0
"""How long a producer is given to learn of added partitions, in seconds."""

Target = int | list[int]
"""The partition of a batch, or one for each of its messages."""


class PendingBatch:
    """A batch in flight, which collects its messages' delivery reports."""

    __slots__ = (
        "_finished",
        "_left",
        "count",
        "destination",
        "done",
        "durability",
        "failure",
        "first_offset",
        "partition",
        "placement",
    )

    def __init__(
        self, count: int, partition: int, durability: Durability, finished: Callable[[PendingBatch], None]
    ) -> None:
        self.count = count
        self.partition = partition
        self.durability = durability
        self.failure: KafkaError | None = None
        self.placement: Placement | None = None
        self.done: Done | None = None
        self.destination = ""
        self.first_offset = -1
        self._left = count
        self._finished = finished

    def on_delivery(self, failure: KafkaError | None, message: Message) -> None:
        """Handle a delivery report; they arrive in order."""
        left = self._left = self._left - 1
        if failure is not None:
            self.failure = failure if self.failure is None else self.failure
        elif self.first_offset < 0:
            self.first_offset = message.offset() or 0
        if left:
            return
        if self.failure is None:
            last = message.offset() or 0
            # Other producers may have written in between, and the individual offsets are not kept.
            base = self.first_offset if last - self.first_offset == self.count - 1 else -1
            self.placement = Placement(self.partition, base, message.timestamp()[1], self.durability)
        self._finished(self)

    def refuse(self, failure: KafkaError, count: int) -> None:
        """Fail `count` messages that the client refused, which get no report."""
        self.failure = failure
        self._left -= count
        if not self._left:
            self._finished(self)

    def first_offsets(self) -> dict[int, int]:
        """The offset of the first stored message in each partition."""
        return {self.partition: self.first_offset}


class _SpreadBatch(PendingBatch):
    """A batch in flight to several partitions. Its placement has the first of them, and no offset."""

    __slots__ = ("_first_offsets",)

    def __init__(
        self, count: int, partition: int, durability: Durability, finished: Callable[[PendingBatch], None]
    ) -> None:
        super().__init__(count, partition, durability, finished)
        self._first_offsets: dict[int, int] = {}

    def on_delivery(self, failure: KafkaError | None, message: Message) -> None:
        """Handle a delivery report; those of one partition arrive in order."""
        self._left -= 1
        if failure is None:
            self._first_offsets.setdefault(message.partition() or 0, message.offset() or 0)
        elif self.failure is None:
            self.failure = failure
        if self._left:
            return

        if self.failure is None:
            self.placement = Placement(self.partition, -1, message.timestamp()[1], self.durability)
        self._finished(self)

    def first_offsets(self) -> dict[int, int]:
        """The offset of the first stored message in each partition."""
        return self._first_offsets


def pending_batch(
    count: int, target: Target, durability: Durability, finished: Callable[[PendingBatch], None]
) -> PendingBatch:
    """Return the collector of a batch's delivery reports."""
    if isinstance(target, int):
        return PendingBatch(count, target, durability, finished)
    return _SpreadBatch(count, target[0], durability, finished)


class Sender:
    """Sends batches from one event loop. `outdated` is called with the full name of a queue to look up again.

    A producer fails fatally when it can no longer guarantee idempotence, for example after a broker lost its latest
    records. It then raises in `poll` or refuses messages, and is replaced.
    """

    def __init__(self, settings: dict[str, Any], outdated: Callable[[str], None]) -> None:
        self._settings = settings
        self._outdated = outdated
        self._loop = asyncio.get_running_loop()
        self._producers = [Producer({"linger.ms": linger_ms, **settings}) for linger_ms in _LINGERS_MS]
        self._working = 0
        """The index of the active producer."""
        self._finished: list[PendingBatch] = []
        self._flying = 0
        self._topic = ""
        """The topic of the batch that began the sends in flight."""
        self._failed_checks = 0
        self._checks_without_report = 0
        self._refusal: KafkaError | None = None
        """The refused login that keeps the producer from connecting, if any."""
        self._look = self._loop.call_later(_IDLE, self._listen)
        self._empty: asyncio.Future[None] | None = None
        self._asked: SimpleQueue[Producer | None] = SimpleQueue()
        """The producers for the thread to poll; None stops it."""
        self._thread_listens = False
        SupervisedThread("kafka-reports", self._wait).start()

    def send(self, topic: Topic, target: Target, outgoing: OutgoingBatch, done: Done) -> None:
        """Hand a batch to Kafka's client; `done` is called in the loop, later."""
        if self._refusal is not None:
            self._loop.call_soon(done, None, translate_error(self._refusal))
            return

        pending = pending_batch(outgoing.batch.count, target, topic.durability, self._finished.append)
        pending.done, pending.destination = done, outgoing.destination
        first = not self._flying
        if first:
            self._working, self._topic = int(pending.count >= _LARGE_BATCH), topic.native
        self._flying += 1
        refused = produce(self._producers[self._working], topic, target, outgoing, pending)
        if refused is not None and refused[0].code() == KafkaError._FATAL:
            self._succeed(self._producers[self._working])
            if refused[1] == pending.count:
                refused = produce(self._producers[self._working], topic, target, outgoing, pending)
        if refused is not None:
            pending.refuse(*refused)
        if first:
            self._listen_later()

    async def refresh(self, topic: Topic) -> None:
        """Refresh the producers' metadata for a topic, because they refuse a partition that they do not know."""
        await asyncio.gather(*[in_thread(refresh_metadata, producer, topic) for producer in self._producers])

    def note_login(self, refusal: KafkaError | None) -> None:
        """Fail new sends while the login is refused, unless a connection from before is still open."""
        is_locked_out = refusal is not None and is_cut_off(self._producers[self._working], self._topic or None)
        self._refusal = refusal if is_locked_out else None

    def check(self) -> None:
        """Log sends that stall, and replace their producer if it stays cut off. Those sends then fail."""
        if self._flying:
            self._checks_without_report += 1
        if self._checks_without_report == _STALLED_CHECKS:
            logger.warning("Kafka answers, but does not confirm sends to %s. %s", self._topic, IF_NO_IDEMPOTENCE)

        producer = self._producers[self._working]
        self._failed_checks = self._failed_checks + 1 if self._flying and is_cut_off(producer, self._topic) else 0
        if self._failed_checks >= FAILED_CHECKS:
            log_replaced("sends")
            self._failed_checks = 0
            self._succeed(producer)

    def _listen(self) -> None:
        """Process delivery reports and schedule the next poll."""
        self._thread_listens = False
        try:
            self._collect_reports()
        finally:  # The event loop logs a failure. Without a next poll, the sends in flight would never end.
            self._listen_later()

    def _collect_reports(self) -> None:
        for producer in self._producers[:]:
            try:
                producer.poll(0)
            except KafkaException:
                self._succeed(producer)
        pending_batches = self._finished[:]
        del self._finished[: len(pending_batches)]
        self._arrive(pending_batches)

    def _listen_later(self) -> None:
        if self._thread_listens or not self._producers:
            return
        self._look.cancel()
        if 0 < self._flying <= _FEW and not self._working:
            self._thread_listens = True
            self._asked.put(self._producers[self._working])
        else:
            self._look = self._loop.call_later(_BUSY if self._flying else _IDLE, self._listen)

    def _wait(self) -> None:
        """Poll for reports, in the thread."""
        while not self._loop.is_closed() and (producer := self._asked.get()) is not None:
            try:
                producer.poll(_WAIT)
            except KafkaException:
                self._call_in_loop(partial(self._succeed, producer))
            finally:
                self._call_in_loop(self._listen)

    def _call_in_loop(self, callback: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop was closed before the sender was
            self._loop.call_soon_threadsafe(callback)

    def _arrive(self, pending_batches: list[PendingBatch]) -> None:
        self._flying -= len(pending_batches)
        for pending in pending_batches:
            self._checks_without_report = 0
            assert pending.done is not None
            if pending.failure is None:
                pending.done(pending.placement, None)
            else:
                failure = translate_error(pending.failure, pending.destination)
                if failure.code in (
                    Code.DESTINATION_NOT_FOUND,
                    Code.MESSAGE_BODY_TOO_LARGE,
                ):  # its limit may be raised before the next try
                    self._outdated(pending.destination)
                pending.done(None, failure)
        if self._empty is not None and not self._flying and not self._empty.done():
            self._empty.set_result(None)

    def _succeed(self, ended: Producer) -> None:
        """Replace a failed producer, and collect its remaining reports in a thread."""
        if ended not in self._producers:
            return
        at = self._producers.index(ended)
        self._producers[at] = Producer({"linger.ms": _LINGERS_MS[at], **self._settings})
        SupervisedThread("kafka-last-reports", partial(_drain, ended)).start()

    async def close(self) -> None:
        """Wait until all sends have succeeded or failed, and disconnect."""
        try:
            if self._flying:
                self._empty = self._loop.create_future()
                await self._empty
        finally:
            self._look.cancel()
            self._asked.put(None)
        producers, self._producers = self._producers, []
        await in_thread(producers.clear)  # destroying a client waits for its threads


def refresh_metadata(producer: Producer, topic: Topic) -> None:
    """Refresh a producer's metadata until it has all partitions of a topic, or a short timeout has passed."""
    attempts = Attempts(_REFRESH_TIMEOUT, longest=0.1)
    with contextlib.suppress(KafkaException):
        while True:
            found = producer.list_topics(topic.native, _REFRESH_TIMEOUT).topics[topic.native]
            if len(found.partitions) >= topic.partitions or not attempts.pause_thread():
                return


def _drain(ended: Producer) -> None:
    """Collect a failed producer's reports, and purge the messages still pending after a timeout."""
    for purged in (False, True):
        if purged:
            ended.purge()
        with contextlib.suppress(KafkaException):
            ended.flush(_LAST_REPORTS)


def produce(
    producer: Producer, topic: Topic, target: Target, outgoing: OutgoingBatch, pending: PendingBatch
) -> tuple[KafkaError, int] | None:
    """Pass a batch to a producer. If it refuses a message, return the error and the number of unsent messages."""
    name, on_delivery, put = topic.native, pending.on_delivery, producer.produce
    records: Iterable[Native] = natives(*outgoing.batch.decoded(), topic.compact, topic.partitioner == CRC32C)
    if topic.compact:  # a record without a key would make the broker refuse the client's whole batch
        records = list(records)
        if any(key is None for _, key, _, _ in records):
            which = "the message" if pending.count == 1 else f"one of {pending.count} messages that were sent together"
            return KafkaError(KafkaError.INVALID_RECORD, f"{which} has no key; nothing was stored"), pending.count
    partitions = repeat(target) if isinstance(target, int) else target
    given = 0
    try:
        for (value, key, timestamp_ms, headers), partition in zip(records, partitions, strict=False):
            put(
                name, value, key, partition, on_delivery, None, timestamp_ms, headers
            )  # keyword arguments take 50% longer
            given += 1
    except BufferError:
        return KafkaError(KafkaError._QUEUE_FULL, "the client's queue is full"), pending.count - given
    except KafkaException as cause:
        return cause.args[0], pending.count - given
    return None
