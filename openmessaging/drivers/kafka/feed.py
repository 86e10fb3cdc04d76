"""Fetching messages from a member's assigned partitions.

The fetching client joins no group, so it never blocks on a coordinator. The event loop polls it directly, because
messages created in another thread cost nearly twice the time. A thread waits only when no message is ready. The two
never use the client at the same time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from itertools import compress, groupby, repeat
from queue import SimpleQueue
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message, TopicPartition

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.kafka.clients import Consumer
from openmessaging.drivers.kafka.codec import to_records
from openmessaging.drivers.kafka.contact import FAILED_CHECKS, is_cut_off, log_replaced
from openmessaging.drivers.kafka.failures import IGNORED, is_retriable, translate_error
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.drivers.kafka.progress import Progress
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import SupervisedThread

Signal = Callable[[bool, OMSRuntimeException | None], None]
"""A callback from any thread, with whether partitions were revoked and an error, if any."""
_POLL_TIMEOUT, _SOON = 0.1, 0.005
"""The thread's poll timeout in seconds, with and without assigned partitions."""


_CHUNK = 100
"""Messages per `consume` call; few enough to be freed before the garbage collector runs."""


class Fetched(Received, gc=False):
    """A message from Kafka. Its receipt is its partition's tracker. It is in no reference cycle."""

    offset: int = 0


class Feed:
    """Fetches from assigned partitions. One thread calls `begin` and `end`; the event loop calls `take` and
    `listen`.

    With `counts_fetched`, each message that was taken counts as delivered, even if the same member gets its partition
    back after an outage.
    """

    def __init__(self, settings: dict[str, Any], topic: str, signal: Signal, *, counts_fetched: bool = False) -> None:
        self.counts_fetched = counts_fetched
        self._settings = {**settings, "group.id": "oms-feed", "enable.partition.eof": True}
        self._consumer = Consumer(self._settings)
        self._is_check_due = False
        self._failed_checks = 0
        self._topic = topic
        self._signal = signal
        self.trackers: dict[int, OffsetTracker] = {}
        """The assigned partitions."""
        self._taken_away: dict[int, OffsetTracker] = {}
        """The partitions that ended without a hand-over."""
        self._changes: deque[tuple[OffsetTracker, int]] = deque()
        """Pending assignments with their start offsets, and pending revocations."""
        self._read: dict[int, OffsetTracker] = {}
        """The partitions that the client is currently reading."""
        self.used: set[OffsetTracker] = set()
        """The partitions that messages were taken from. The member removes those that were revoked."""
        self._polled: list[Message] = []
        """Messages polled by the thread."""
        self._listens = False
        """Whether the thread, not the event loop, is using the client."""
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._has_poll_failed = False
        self._closing = False
        self._gone: Future[None] = promise()
        SupervisedThread("kafka-feed", self._run).start()

    def begin(self, partition: int, offset: int, before: Progress | None = None) -> None:
        """Assign a partition from an offset or `OFFSET_BEGINNING`. `before`: the group's state beyond the offset, if
        that is a committed one."""
        self.end([partition])
        tracker = self.trackers[partition] = OffsetTracker(
            partition, offset, before, counts_fetched=self.counts_fetched
        )
        lost = self._taken_away.pop(partition, None)
        if lost is not None and before is not None and not self.counts_fetched:
            tracker.follow(lost)
        self._changes.append((tracker, offset))

    def end(self, partitions: Sequence[int]) -> None:
        """Unassign partitions and mark their trackers as lost."""
        for partition in partitions:
            tracker = self.trackers.pop(partition, None)
            if tracker is not None:
                tracker.lost = True
                if not tracker.leaving:
                    self._taken_away[partition] = tracker
                self._changes.append((tracker, 0))

    def take(self, maximum: int) -> list[Received]:
        """Return the already fetched messages, in order within each partition."""
        if self._listens:
            return []
        if self._changes:
            self._change()

        found, had_events = self._take_polled(maximum)
        while had_events and not found:  # Messages can wait behind the ends of other partitions.
            found, had_events = self._take_polled(maximum)
        return found

    def _take_polled(self, maximum: int) -> tuple[list[Received], bool]:
        """Read up to `maximum` items from the Kafka client, each a message, the end of a partition or an error.

        Returns the messages to deliver, and whether any item was not a message.
        """
        messages, self._polled = self._polled, []
        if len(messages) < maximum:
            messages += self._consumer.consume(min(maximum - len(messages), _CHUNK), 0.0)
        events: list[Message] = []
        if any(map(Message.error, messages)):
            events = [each for each in messages if each.error() is not None]
            messages = [each for each in messages if each.error() is None]
        found: list[Received] = []
        for partition, run in groupby(messages, Message.partition):
            tracker = self._read.get(partition or 0)
            if tracker is not None and not tracker.lost:
                self.used.add(tracker)
                found += _received(tracker, list(run))
        for event in events:  # after the messages, or a commit could pass over them
            self._handle(event)
        return found, bool(events)

    def _change(self) -> None:
        """Apply pending assignment changes to the client."""
        left: list[TopicPartition] = []
        begun: dict[int, TopicPartition] = {}
        while self._changes:
            tracker, offset = self._changes.popleft()
            if self._read.pop(tracker.partition, None) is not None and tracker.partition not in begun:
                left.append(TopicPartition(self._topic, tracker.partition))
            begun.pop(tracker.partition, None)
            if not tracker.lost:
                self._read[tracker.partition] = tracker
                begun[tracker.partition] = TopicPartition(self._topic, tracker.partition, offset)
        if left:
            self._consumer.incremental_unassign(left)
        if begun:
            self._consumer.incremental_assign(list(begun.values()))

    def _handle(self, event: Message) -> None:
        """Handle the end of a partition, or an error."""
        failure, tracker = event.error(), self._read.get(event.partition() or 0)
        assert failure is not None
        if failure.code() == KafkaError._PARTITION_EOF:
            if tracker is not None:
                tracker.at_end(event.offset() or 0)
        elif failure.code() not in IGNORED and not is_retriable(failure):
            self._signal(False, translate_error(failure, self._topic))

    def listen(self) -> None:
        """Have the thread wait for the next message and signal it."""
        if not self._listens and not self._polled:
            self._listens = True
            self._wakeups.put(None)

    def check(self) -> None:
        """Have the thread replace the client if that stays cut off."""
        self._is_check_due = True

    def _check(self) -> None:
        self._is_check_due = False
        self._failed_checks = self._failed_checks + 1 if self._read and is_cut_off(self._consumer, self._topic) else 0
        if self._failed_checks >= FAILED_CHECKS:
            log_replaced(f"fetches from {self._topic}")
            self._failed_checks = 0
            self._replace_client()

    def _replace_client(self) -> None:
        self._consumer.close()
        self._consumer = Consumer(self._settings)
        places = [TopicPartition(self._topic, at, tracker.next_offset) for at, tracker in self._read.items()]
        self._consumer.incremental_assign(places)

    def _run(self) -> None:
        while not self._closing:
            if self._listens:
                self._poll()
                self._listens = False
                self._signal(False, None)
            else:
                self._wakeups.get()

        with suppress(KafkaException):  # It is in no group, so it has nothing to hand over.
            self._consumer.close()
        self._gone.set_result(None)

    def _poll(self) -> None:
        """Wait for a message or a change. After a failure, the restarted thread still has the client to itself."""
        if self._has_poll_failed:  # The client may be unusable, or past a message that was dropped.
            self._replace_client()
            self._has_poll_failed = False

        try:
            while not self._polled and not self._changes and not self._closing:
                if self._is_check_due:
                    self._check()
                message = self._consumer.poll(_POLL_TIMEOUT if self._read else _SOON)
                if message is not None:
                    self._polled.append(message)
        except Exception as cause:
            self._has_poll_failed = True
            if isinstance(cause, KafkaException):
                self._signal(False, translate_error(cause, self._topic))
            raise

    def close(self) -> Future[None]:
        """Close the client; the future resolves when it is closed."""
        self._closing = True
        self._wakeups.put(None)
        return self._gone


def _received(tracker: OffsetTracker, messages: Sequence[Message]) -> list[Received]:
    """Convert a partition's unsettled messages."""
    offsets: list[Any] = list(map(Message.offset, messages))
    attempts = tracker.take(offsets)
    if tracker.first is None:
        tracker.first = offsets[0], messages[0].timestamp()[1]
    partition, until = repeat(tracker.partition), repeat(0.0)
    fetched = map(Fetched, to_records(messages), repeat(tracker), attempts, partition, until, offsets)
    return list(compress(fetched, attempts))


def promise() -> Future[Any]:
    """A future that cannot be cancelled, so that a thread can always resolve it."""
    answer: Future[Any] = Future()
    answer.set_running_or_notify_cancel()
    return answer
