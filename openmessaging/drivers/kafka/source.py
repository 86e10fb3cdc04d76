"""Consuming from a Kafka group. An access point's consumers of one group and queue share a `Member`, each through its
own `KafkaSource`.

Kafka assigns whole partitions to a member. Leases, retries and per-key order are therefore local state, kept here and
in the offset trackers (`offsets.py`). Before a partition is reassigned, its buffered messages are dropped, those in
flight finish, and its settled offsets are committed (`membership.py`).
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Any, cast

import msgspec

from openmessaging.drivers.consuming import KeyOrder, Received
from openmessaging.drivers.kafka.failures import is_passing, translate_error
from openmessaging.drivers.kafka.feed import Feed, Fetched
from openmessaging.drivers.kafka.membership import GROUP_SETTINGS, Broadcast, Membership
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.drivers.kafka.overflow import Overflow
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.retries import MAX_BYTES, Retries
from openmessaging.drivers.kafka.task_queues import how_to_grow
from openmessaging.drivers.kafka.topics import Topic, Topics
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging.driver.kafka")
COMMIT_WITHIN = 30.0
"""How long a commit is retried while the broker is unreachable, in seconds."""
_PARKED = 2_000
"""Fetching pauses when this many messages are queued behind their keys."""
_ASK_AGAIN = 0.05
"""Seconds between requests to consumers to release a revoked partition's messages. Repeated, because some may still be
on their way to a consumer."""
_RESERVE_AGAIN = 0.1
"""Seconds for which jobs are put back whose delivery could not be committed."""
_SHORTEST_STORED_DELAY = 1.0
"""A shorter delay of a retry is not committed, since it is over before another member could begin."""
_LOG_STANDBY_AFTER = 15.0
"""A worker logs a warning after this many seconds without a partition. A hand-over of partitions takes less time."""


class Group(msgspec.Struct, frozen=True):
    """What a member needs for its group, beside the client's settings."""

    overflow: Overflow
    is_worker: bool
    """Whether the topic is a queue of tasks."""
    has_records: bool
    """Whether its messages are jobs whose records say who runs them. A worker looks at the record of a job that was
    delivered before. So every delivery must count."""


class Member:
    """A group member shared by local consumers. Without a `group`, it reads all partitions.

    `starts`: the offsets for partitions without a commit. `ended` is called when the last consumer leaves.
    """

    def __init__(
        self,
        settings: dict[str, Any],
        topic: Topic,
        config: GroupConfig,
        starts: dict[int, int],
        group: Group | None,
        reader: Reader,
        ended: Callable[[Member], object],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.topic = topic
        self._in_order = config.order == "key"
        self._is_worker = group is not None and group.is_worker
        self._has_records = group is not None and group.has_records
        self._reader = reader
        self._ended = ended
        self._starts = starts
        self._consumers: list[KafkaSource] = []
        self._ready: deque[Received] = deque()
        """Messages whose key became free; delivered before retries and new ones."""
        self._retries = Retries(self._read_again, self._wake, self._settle_deleted, MAX_BYTES)
        self._log_standby_at: float | None = None
        """When a worker logs that it has no partition. It is None while it has one, and infinite once it has logged."""
        self._key_order: defaultdict[OffsetTracker, KeyOrder] = defaultdict(KeyOrder)
        """The per-key queues of each assigned partition."""
        self._asking: asyncio.TimerHandle | None = None
        reading = {name: value for name, value in settings.items() if name not in GROUP_SETTINGS}
        self._feed = feed = Feed(reading, topic.native, self._signal, counts_fetched=self._has_records)
        self.group: Membership | Broadcast
        try:
            if group is None:
                self.group = Broadcast(topic.partitions, starts, feed, self._signal)
            else:
                self.group = Membership(
                    settings, topic.native, starts, feed, self._signal, config.invisible_time, group.overflow
                )
        except BaseException:
            feed.close()
            raise
        self._ready_since: float | None = None
        self._ready_by = time.monotonic() + self.group.joins_within

    @property
    def failure(self) -> OMSRuntimeException | None:
        """The error that ended the membership, if any."""
        return self.group.failure

    @property
    def has_consumers(self) -> bool:
        """Whether any local consumer still uses the member."""
        return bool(self._consumers)

    def ready_since(self) -> float:
        """The time at which the member had joined and begun reading all its partitions; until then, the current time.
        Thread-safe."""
        if self._ready_since is None:
            self._note_readiness()
        return self._ready_since or time.monotonic()

    def _note_readiness(self) -> None:
        now = time.monotonic()
        if now > self._ready_by:
            self._ready_since = self._ready_by
        elif self.group.joined and all(each.is_read for each in list(self._feed.trackers.values())):
            self._ready_since = now

    def enter(self, consumer: KafkaSource) -> None:
        """Add a consumer."""
        self._consumers.append(consumer)

    async def leave(self, consumer: KafkaSource) -> None:
        """Remove a consumer. After the last one, commit and leave the group."""
        self._consumers.remove(consumer)
        if not self._consumers:
            self._ended(self)
            self._retries.close()
            for closed in (self.group.close(), self._feed.close()):  # both begin, even if this call is cancelled
                await asyncio.wrap_future(closed)

    def _signal(self, revoked: bool, failure: OMSRuntimeException | None) -> None:
        """Forward a signal from a thread to the event loop."""
        try:
            self._loop.call_soon_threadsafe(self._on_signal, revoked, failure)
        except RuntimeError:
            return  # the loop is closed

    def _on_signal(self, revoked: bool, failure: OMSRuntimeException | None) -> None:
        if revoked:
            self._give_up()
        for consumer in self._consumers:
            consumer.wake(failure)

    def _give_up(self) -> None:
        """Drop the buffered messages of partitions that are revoked or being revoked."""
        if self._asking is not None:
            self._asking.cancel()
        gone = {tracker for tracker in self._feed.used if tracker.leaving or tracker.lost}
        if not gone:
            return
        self._feed.used -= {tracker for tracker in gone if tracker.lost}

        # The timer is set first, so that an exception below does not end the hand-over.
        if self._consumers and not gone.isdisjoint(self._feed.used):
            self._asking = self._loop.call_later(_ASK_AGAIN, self._give_up)

        for tracker in gone & self._key_order.keys():
            tracker.put_aside(self._key_order.pop(tracker).waiting)
        for message in self._ready:
            if message.receipt in gone:
                message.receipt.put_aside(1)
        self._ready = deque(each for each in self._ready if each.receipt not in gone)
        self._retries.drop(gone)
        for consumer in self._consumers:
            consumer.give_up(frozenset(tracker.partition for tracker in gone))

    def _wake(self) -> None:
        for consumer in self._consumers:
            consumer.wake()

    def due(self) -> float | None:
        """Loop time of the next retry."""
        return self._retries.next_due()

    def collect(self, maximum: int) -> list[Received]:
        """Return up to `maximum` available messages."""
        found: list[Received] = []
        self._ready += self._retries.take_due(maximum - len(self._ready))
        while self._ready and len(found) < maximum:
            message = self._ready.popleft()
            if message.receipt.leaving or message.receipt.lost:
                message.receipt.put_aside(1)
            else:
                found.append(message)
        while len(found) < maximum and self._parked() < _PARKED:
            fresh = self._feed.take(maximum - len(found))
            if not fresh:
                break
            if self._in_order:
                fresh = [each for each in fresh if self._key_order[each.receipt].arrive(each)]
            found += self._without_waiting(fresh)
        if self._ready_since is None:
            self._note_readiness()
        return found

    def _without_waiting(self, fresh: list[Received]) -> list[Received]:
        """Keep back the retries that the previous owner of their partition has postponed, and return the rest."""
        if not any(tracker.dues for tracker in self._feed.used):
            return fresh

        now = time.time()
        available: list[Received] = []
        for message in cast("list[Fetched]", fresh):
            delay = message.receipt.dues.get(message.offset, now) - now
            if delay > 0:
                self._retries.add(message, delay)
            else:
                available.append(message)
        return available

    async def reserve(self, messages: list[Received]) -> list[Received]:
        """Commit that jobs are delivered, so that the next owner checks their records whatever becomes of this process.

        Returns those that may be handed out, and puts the others back. Raises the error of a commit that was refused.
        """
        if not self._has_records or not isinstance(self.group, Membership):
            return messages

        first_deliveries = by_partition(each for each in messages if each.attempt == 1)
        versions = {tracker: tracker.reserve(offsets) for tracker, offsets in first_deliveries.items()}
        failure = await asyncio.wrap_future(self.group.commit()) if versions else None
        if failure is not None and not is_passing(failure):
            self.nack(messages, _RESERVE_AGAIN, counted=False)
            raise self.failure or translate_error(failure)

        withheld = {tracker for tracker, version in versions.items() if tracker.stored < version}
        withheld.update(each.receipt for each in messages if each.receipt.leaving or each.receipt.lost)
        self.nack([each for each in messages if each.receipt in withheld], _RESERVE_AGAIN, counted=False)
        return [each for each in messages if each.receipt not in withheld]

    async def _read_again(self, partition: int, offset: int, maximum: int) -> dict[int, Record]:
        return await self._reader.records(self.topic, partition, offset, maximum)

    def _settle_deleted(self, message: Fetched) -> None:
        text = "Kafka has deleted the message at offset %d of %s [%d] while it waited for a retry"
        logger.warning(text, message.offset, self.topic.native, message.partition)
        message.receipt.settle([message.offset])
        self.let_keys_go([message])

    def listen(self) -> None:
        """Have the consumers woken when the next message arrives."""
        self._feed.listen()

    def _parked(self) -> int:
        """How many messages wait behind their keys."""
        return sum(turns.waiting for turns in self._key_order.values())

    def let_keys_go(self, messages: Iterable[Received]) -> None:
        """Make the next message of each settled message's key available."""
        for each in messages if self._in_order else ():
            turns = self._key_order.get(each.receipt)
            following = turns.done(each) if turns is not None else None
            if following is not None:
                self._ready.append(following)
                self._wake()

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Settle messages and wait for the commit. Raises `Code.BAD_PARAMETER` if a partition was reassigned before."""
        versions = {tracker: tracker.settle(offsets) for tracker, offsets in by_partition(messages).items()}
        self.let_keys_go(messages)
        if isinstance(self.group, Broadcast):
            return
        attempts = Attempts(COMMIT_WITHIN, longest=0.2, clock=self._loop.time)
        while any(each.stored < version and not each.lost for each, version in versions.items()):
            failure = await asyncio.wrap_future(self.group.commit())
            if failure is None:
                break
            if not is_passing(failure) or not await attempts.pause():
                raise self.failure or translate_error(failure)
        if lost := sorted(each.partition for each, version in versions.items() if each.stored < version):
            raise reassigned(lost)

    def nack(self, messages: Sequence[Received], delay: float, counted: bool, was_begun: bool = False) -> None:
        """Schedule a local retry. With `was_begun`, the attempt counts at least for the partition's next owner."""
        if not messages:
            return

        due = math.ceil(time.time() + delay) if delay >= _SHORTEST_STORED_DELAY else None
        for each, offset in zip(messages, offsets_of(messages), strict=True):
            tracker = each.receipt
            if counted or not was_begun:
                tracker.take_back(offset, each.attempt - 1 + counted, due)
            if tracker.leaving or tracker.lost:
                tracker.put_aside(1)
            else:
                again = Fetched(each.record, tracker, each.attempt + counted, each.partition, offset=offset)
                self._retries.add(again, delay)
        self._wake()

    def check(self) -> None:
        """Replace the clients that stay cut off, and notice if a worker has no partition."""
        self._feed.check()
        if isinstance(self.group, Membership):
            self.group = self.group.checked()
        if self._is_worker:
            self._check_standby()

    def _check_standby(self) -> None:
        if self._feed.trackers or not self.group.joined or self.group.is_rejoining:
            self._log_standby_at = None
        elif self._log_standby_at is None:
            self._log_standby_at = self._loop.time() + _LOG_STANDBY_AFTER
        elif self._loop.time() >= self._log_standby_at:
            self._log_standby_at = math.inf
            name, partitions = self.topic.native, self.topic.partitions
            text = "this worker gets no jobs of %s, because other workers have all its partitions (%d). %s"
            logger.warning(text, name, partitions, how_to_grow(name, partitions))

    async def probe(self, topics: Topics) -> None:
        """Raise, or do not return, unless the group's coordinator and the assigned partitions' leaders answer."""
        if isinstance(self.group, Membership):
            failure = await asyncio.wrap_future(self.group.probe())
            if failure is not None:
                raise translate_error(failure, "the group's coordinator")
        await topics.probe(self.topic, list(self._feed.trackers))

    async def seek(self, positions: dict[int, int]) -> None:
        """Seek the assigned partitions."""
        await asyncio.wrap_future(self.group.seek(positions))

    async def begin_again(self, topic: Topic, reader: Reader) -> None:
        """Continue on a topic that was deleted and recreated, rewinding its partitions where needed.

        The client notices that only if its offset is beyond the new end. Otherwise it skips the records before it.
        """
        self.topic = topic
        self._starts.clear()
        trackers = dict(self._feed.trackers)
        behind = set(trackers)
        for at, tracker in trackers.items():
            with suppress(OMSRuntimeException):  # if unsure, rewind: duplicates are better than loss
                if at >= topic.partitions or (tracker.first and await reader.has(topic, at, *tracker.first)):
                    behind.remove(at)
        if behind:
            text = "the topic %s was deleted and created again: partitions %s are read from their beginning"
            logger.warning(text, topic.native, sorted(behind))
            self.group.seek(dict.fromkeys(behind, 0))


class KafkaSource:
    """One consumer's `Source` on a shared `Member`. `give_up` is called with the partitions that are revoked."""

    def __init__(self, member: Member, topics: Topics, give_up: Callable[[frozenset[int]], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._member = member
        self._topics = topics
        self._waiting: asyncio.Future[None] | None = None
        self._closed = False
        self._failure: OMSRuntimeException | None = None
        self.give_up = give_up
        self.is_closing = False
        member.enter(self)

    def wake(self, failure: OMSRuntimeException | None = None) -> None:
        """Wake a waiting pull for new messages or an error."""
        self._failure = failure or self._failure
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available."""
        until = self._loop.time() + wait
        while True:
            self._waiting = self._loop.create_future()
            found = [] if self._closed else self._member.collect(maximum)
            if found:
                found = await self._member.reserve(found)
            if self._closed:  # The member's other consumers get them.
                self._member.nack(found, 0.0, counted=False)
                return []

            now = self._loop.time()
            if found or until <= now:
                return found
            failure, self._failure = self._failure or self._member.failure, None
            if failure is not None:
                raise failure
            self._member.listen()
            due = self._member.due()
            left = until - now if due is None else min(until - now, max(due - now, 0.001))
            await asyncio.wait([self._waiting], timeout=min(left, 3600.0))

    async def probe(self) -> None:
        """Ask the brokers on which receiving depends."""
        await self._member.probe(self._topics)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Settle messages and wait for the commit. Raises `Code.BAD_PARAMETER` if a partition was reassigned."""
        await self._member.acknowledge(messages)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Retry messages on a consumer of this access point."""
        self._member.nack(messages, delay, counted, was_begun=self.is_closing)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: no other member reads these partitions."""

    async def close(self) -> None:
        """Leave the member and end a waiting `pull`."""
        self._closed = True
        self.wake()
        await self._member.leave(self)


def offsets_of(messages: Iterable[Received]) -> list[int]:
    """The offsets of messages in their partitions."""
    return [each.offset for each in cast("Iterable[Fetched]", messages)]


def by_partition(messages: Iterable[Received]) -> dict[OffsetTracker, list[int]]:
    """Group the offsets of messages by their partitions' trackers."""
    offsets: dict[OffsetTracker, list[int]] = {}
    for tracker, run in groupby(messages, attrgetter("receipt")):
        offsets.setdefault(tracker, []).extend(offsets_of(run))
    return offsets


def reassigned(partitions: Sequence[int]) -> OMSRuntimeException:
    """Build the error for settling messages of partitions that the member no longer has."""
    reason, step = f"partitions {partitions} went to another consumer", "Another consumer gets these messages again"
    return error(Code.BAD_PARAMETER, reason, next_step=step, field="receipt", kind=ErrorKind.REBALANCED)
