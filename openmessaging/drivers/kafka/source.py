"""Consuming from a Kafka group. An access point's consumers of one group and queue share a `Member`, each through its
own `KafkaSource`.

Kafka assigns whole partitions to a member. Leases, retries and per-key order are therefore local state, kept here and
in the offset trackers (`offsets.py`). Before a partition is reassigned, its settled offsets are committed
(`membership.py`) and its leases end.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from itertools import count, groupby
from operator import attrgetter
from typing import Any, Protocol

from openmessaging.drivers.consuming import KeyOrder, Received
from openmessaging.drivers.kafka.failures import REJOINING, is_retriable, translate_error
from openmessaging.drivers.kafka.feed import Feed
from openmessaging.drivers.kafka.membership import Broadcast, Membership
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.drivers.kafka.topics import Topic
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, error

COMMIT_WITHIN = 30.0
"""How long a commit is retried while the broker is unreachable, in seconds."""
_PARKED = 2_000
"""Fetching pauses when this many messages are queued behind their keys."""


class Consumer(Protocol):
    """The callbacks from a member to its consumers."""

    def wake(self, failure: OMSRuntimeException | None = None) -> None:
        """Signal new messages or an error."""
        ...

    def on_lost(self) -> None:
        """Signal that partitions were revoked."""
        ...


class Member:
    """A group member shared by local consumers. Without a `group.id`, it reads all partitions.

    `starts`: the offsets for partitions without a commit. `in_order`: allow one message in flight per key. `ended` is
    called when the last consumer leaves.
    """

    def __init__(
        self,
        settings: dict[str, Any],
        topic: Topic,
        in_order: bool,
        starts: dict[int, int],
        ended: Callable[[Member], object],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._in_order = in_order
        self._ended = ended
        self._consumers: list[Consumer] = []
        self._ready: deque[Received] = deque()
        """Due retries and messages whose key became free; delivered before new ones."""
        self._later: list[tuple[float, int, Received]] = []
        self._numbers = count()
        self._key_order: defaultdict[OffsetTracker, KeyOrder] = defaultdict(KeyOrder)
        """The per-key queues of each assigned partition."""
        self._feed = feed = Feed(settings, topic.native, self._signal)
        self._group: Membership | Broadcast
        if settings["group.id"] is None:
            self._group = Broadcast(topic.partitions, starts, feed, self._signal)
        else:
            self._group = Membership(settings, topic.native, starts, feed, self._signal)

    @property
    def failure(self) -> OMSRuntimeException | None:
        """The error that ended the membership, if any."""
        return self._group.failure

    def enter(self, consumer: Consumer) -> None:
        """Add a consumer."""
        self._consumers.append(consumer)

    async def leave(self, consumer: Consumer) -> None:
        """Remove a consumer. After the last one, commit and leave the group."""
        self._consumers.remove(consumer)
        if not self._consumers:
            self._ended(self)
            for closed in (self._group.close(), self._feed.close()):  # both begin, even if this call is cancelled
                await asyncio.wrap_future(closed)

    def _signal(self, lost: bool, failure: OMSRuntimeException | None) -> None:
        """Forward a signal from a thread to the event loop."""
        try:
            self._loop.call_soon_threadsafe(self._on_signal, lost, failure)
        except RuntimeError:
            return  # the loop is closed

    def _on_signal(self, lost: bool, failure: OMSRuntimeException | None) -> None:
        for consumer in self._consumers:
            if lost:
                consumer.on_lost()
            consumer.wake(failure)

    def _wake(self) -> None:
        for consumer in self._consumers:
            consumer.wake()

    def due(self) -> float | None:
        """Loop time of the next retry."""
        return self._later[0][0] if self._later else None

    def collect(self, maximum: int) -> list[Received]:
        """Return up to `maximum` available messages."""
        found: list[Received] = []
        now = self._loop.time()
        while self._later and self._later[0][0] <= now:
            self._ready.append(heapq.heappop(self._later)[2])
        while self._ready and len(found) < maximum:
            message = self._ready.popleft()
            if not message.receipt.lost:
                found.append(message)
        while len(found) < maximum and self._parked() < _PARKED:
            fresh = self._feed.take(maximum - len(found))
            if not fresh:
                break
            if self._in_order:
                fresh = [each for each in fresh if self._key_order[each.receipt].arrive(each)]
            found += fresh
        return found

    def listen(self) -> None:
        """Wake the consumers when there is more."""
        self._feed.listen()

    def _parked(self) -> int:
        """How many messages wait behind their keys."""
        for tracker in [tracker for tracker in self._key_order if tracker.lost]:
            del self._key_order[tracker]
        return sum(turns.waiting for turns in self._key_order.values())

    def settle(self, messages: Iterable[Received]) -> list[OffsetTracker]:
        """Mark messages as settled and return their partitions' trackers."""
        offsets: dict[OffsetTracker, list[int]] = {}
        for tracker, run in groupby(messages, attrgetter("receipt")):
            offsets.setdefault(tracker, []).extend([(each.record.headers or {})["offset"] for each in run])
        for tracker, settled in offsets.items():
            tracker.settle(settled)
        for each in messages if self._in_order else ():
            turns = self._key_order.get(each.receipt)
            following = turns.done(each) if turns is not None else None
            if following is not None:
                self._ready.append(following)
                self._wake()
        return list(offsets)

    async def commit(self, trackers: Sequence[OffsetTracker]) -> OMSRuntimeException | None:
        """Commit settled offsets and return the error, if any."""
        until = self._loop.time() + COMMIT_WITHIN
        while trackers := [tracker for tracker in trackers if not tracker.lost]:
            failure = await asyncio.wrap_future(self._group.commit())
            if failure is None:
                return None
            # Commits are refused during a rebalance. Afterwards they succeed, or the partition is lost.
            if not (is_retriable(failure) or failure.code() in REJOINING) or self._loop.time() > until:
                return self.failure or translate_error(failure)
            await asyncio.sleep(0.1)
        return None

    def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Schedule a local retry. The attempt count is stored in the commit metadata."""
        due = self._loop.time() + delay
        kept = [each for each in messages if not each.receipt.lost]
        for each in kept:
            again = Received(each.record, each.receipt, each.attempt + counted, each.partition)
            heapq.heappush(self._later, (due, next(self._numbers), again))
            if counted:
                each.receipt.note((each.record.headers or {})["offset"], each.attempt)
        self._wake()

    async def seek(self, positions: dict[int, int]) -> None:
        """Seek the assigned partitions."""
        await asyncio.wrap_future(self._group.seek(positions))


class KafkaSource:
    """One consumer's `Source` on a shared `Member`."""

    def __init__(self, member: Member) -> None:
        self._loop = asyncio.get_running_loop()
        self._member = member
        self._waiting: asyncio.Future[None] | None = None
        self._closed = False
        self._failure: OMSRuntimeException | None = None
        self.on_lost: Callable[[], None] = lambda: None
        """Called when partitions are revoked."""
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
            found = self._member.collect(maximum)
            now = self._loop.time()
            if found or until <= now or self._closed:
                return found
            failure, self._failure = self._failure or self._member.failure, None
            if failure is not None:
                raise failure
            self._member.listen()
            due = self._member.due()
            left = until - now if due is None else min(until - now, max(due - now, 0.001))
            await asyncio.wait([self._waiting], timeout=min(left, 3600.0))

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Settle messages and wait for the commit. Raises 1418 if a partition was reassigned."""
        trackers = self._member.settle(messages)
        failure = await self._member.commit(trackers)
        lost = sorted({tracker.partition for tracker in trackers if tracker.lost})
        if failure is not None:
            raise failure
        if lost:
            step = "Another consumer gets these messages again"
            raise error(
                1418,
                f"partitions {lost} went to another consumer",
                next_step=step,
                field="receipt",
                kind=ErrorKind.REBALANCED,
            )

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Retry messages on a consumer of this access point."""
        self._member.nack(messages, delay, counted)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: no other member reads these partitions."""

    async def close(self) -> None:
        """Leave the member and end a waiting `pull`."""
        self._closed = True
        self.wake()
        await self._member.leave(self)
