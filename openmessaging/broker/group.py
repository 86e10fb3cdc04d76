"""Consumer groups: settings, a cursor per partition, and leases.

Every message below a cursor's `next` is in flight (`leases`), waiting (`waiting`), or settled, which is not stored.
Messages from `next` on were never delivered. A lease id and an offset together form a message's receipt.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any

from openmessaging.broker import ranges
from openmessaging.broker.entry import CommitOffset, Throttle
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving import reserved
from openmessaging.broker.receiving.key_order import KeyOrder
from openmessaging.broker.receiving.priority import PriorityScheduler
from openmessaging.filters import Condition, compile_condition
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import GroupConfig

if TYPE_CHECKING:
    from openmessaging.broker.queue import Queue

MAX_BACKOFF_MS = 366 * 86_400_000
"""The longest back-off: about a year."""
_SLACK = 64
"""Outdated heap entries that are tolerated before the heap is rebuilt."""
_NO_SPANS: dict[int, Span] = {}
_EMPTY: list[Any] = []
"""Shared by all cursors in which no message has waited yet, and never changed."""
_turns = count(1)
"""Numbers the deliveries. Only their order matters, so all cursors can share it."""


@dataclass(slots=True, eq=False)
class Span:
    """Messages `start` to `end` (exclusive), all delivered `attempt` times so far and not due before `visible_ms`."""

    start: int
    end: int
    attempt: int
    visible_ms: int

    @property
    def is_retry(self) -> bool:
        """Whether its messages have failed, or were put off without counting the delivery."""
        return bool(self.attempt or self.visible_ms)


class Waiting:
    """A cursor's retries and the messages that key order skipped, indexed by offset and by due time.

    Stored as spans, so that memory grows with the gaps and not with the backlog.
    """

    __slots__ = ("_heap", "_spans", "_starts")

    def __init__(self) -> None:
        self._spans = _NO_SPANS
        self._starts: list[int] = _EMPTY
        self._heap: list[tuple[int, int]] = _EMPTY  # (visible_ms, start), including stale ones

    def __len__(self) -> int:
        return len(self._starts)

    def __iter__(self) -> Iterator[Span]:
        """Spans in order of offset."""
        return map(self._spans.__getitem__, self._starts)

    def add(self, start: int, end: int, attempt: int, visible_ms: int) -> None:
        """Add messages that are not waiting yet, merging with equal neighbours."""
        at = bisect_left(self._starts, start)
        if at < len(self._starts):
            right = self._spans[self._starts[at]]
            if right.start == end and right.attempt == attempt and right.visible_ms == visible_ms:
                end = right.end
                self._drop(at)
        if at:
            left = self._spans[self._starts[at - 1]]
            if left.end == start and left.attempt == attempt and left.visible_ms == visible_ms:
                left.end = end
                return
        self._insert(at, Span(start, end, attempt, visible_ms))

    def remove(self, start: int, end: int) -> None:
        """Remove any waiting messages in `[start, end)`."""
        at = max(bisect_right(self._starts, start) - 1, 0)
        while at < len(self._starts):
            span = self._spans[self._starts[at]]
            if span.start >= end:
                break
            if span.end <= start:
                at += 1
                continue
            rest = Span(end, span.end, span.attempt, span.visible_ms) if span.end > end else None
            if span.start < start:
                span.end = start
                at += 1
            else:
                self._drop(at)
            if rest is not None:
                self._insert(at, rest)
                break

    def at(self, offset: int) -> Span | None:
        """The span that holds an offset."""
        at = bisect_right(self._starts, offset) - 1
        if at < 0:
            return None
        span = self._spans[self._starts[at]]
        return span if offset < span.end else None

    def first(self) -> int | None:
        """The lowest offset that waits."""
        return self._starts[0] if self._starts else None

    def has_due(self, now_ms: int) -> bool:
        """Whether any message is due."""
        return bool(self._starts and self.due(now_ms, 1))

    def due(self, now_ms: int, messages: int) -> list[Span]:
        """Enough due spans to cover `messages`, earliest first. Removes nothing."""
        found: dict[int, Span] = {}
        while messages > 0 and self._heap and self._heap[0][0] <= now_ms:
            visible_ms, start = heappop(self._heap)
            span = self._spans.get(start)
            if span is not None and span.visible_ms == visible_ms and start not in found:
                found[start] = span
                messages -= span.end - start
        for span in found.values():
            heappush(self._heap, (span.visible_ms, span.start))
        return list(found.values())

    def set_back(self, by_ms: int) -> None:
        """Move all due times earlier after the clock was set back."""
        for span in self:
            span.visible_ms = max(span.visible_ms - by_ms, 0)
        self._heap = [(span.visible_ms, span.start) for span in self]
        heapify(self._heap)

    def _insert(self, at: int, span: Span) -> None:
        if not self._starts:
            self._spans, self._starts, self._heap = {}, [], []
        self._starts.insert(at, span.start)
        self._spans[span.start] = span
        if len(self._heap) > 2 * len(self._starts) + _SLACK:
            self._heap = [(span.visible_ms, span.start) for span in self]
            heapify(self._heap)
        else:
            heappush(self._heap, (span.visible_ms, span.start))

    def _drop(self, at: int) -> None:
        del self._spans[self._starts[at]]
        del self._starts[at]


class Cursor:
    """A group's position in one partition. `keys` is soft state for key order, built on first use."""

    __slots__ = (
        "committed",
        "keys",
        "last_new_turn",
        "last_retry_turn",
        "leases",
        "next",
        "partition",
        "waiting",
        "watchers",
    )

    def __init__(self, partition: Partition, start: int) -> None:
        self.partition = partition
        self.next = start
        self.waiting = Waiting()
        self.leases: dict[int, HeldLease] = {}
        self.keys: KeyOrder | None = None
        self.last_new_turn = 0
        self.last_retry_turn = 0
        """The turns in which new messages and retries were last delivered; soft state."""
        self.committed: CommitOffset | None = None
        """The last commit of a Kafka client, unless the group was moved since."""
        self.watchers: tuple[list[ranges.Range], ...] = ()
        """Lists of the index of jobs, which get the offsets that are leased, returned or settled."""

    def floor(self) -> int:
        """The offset below which everything is settled."""
        waits = self.waiting.first()
        if not self.leases:
            return self.next if waits is None else min(waits, self.next)
        return min(
            self.next if waits is None else waits,
            min((lease.left[0] for lease in self.leases.values()), default=self.next),
        )

    def unsettled(self) -> list[tuple[int, int]]:
        """Ranges below `next` that are in flight or waiting, in order of offset."""
        if not (self.leases or self.waiting):
            return []
        found = [(span.start, span.end) for span in self.waiting]
        for lease in self.leases.values():
            found += ranges.pairs(lease.left)
        return sorted(found)

    def deliver(self, start: int, end: int) -> None:
        """Mark messages as in flight; new messages that this skips become waiting."""
        if self.watchers:
            self.report(start, end)

        span = self.waiting.at(start) if start < self.next else None
        if span is None or not span.is_retry:
            self.last_new_turn = next(_turns)
        elif span.visible_ms:  # Those of a crashed consumer go out of turn.
            self.last_retry_turn = next(_turns)

        if start < self.next:
            self.waiting.remove(start, end)
            return
        if start > self.next:
            self.waiting.add(self.next, start, 0, 0)
        self.next = end

    def skip(self, start: int, end: int) -> None:
        """Settle waiting or new messages without delivering them."""
        self.report(start, end)
        self.waiting.remove(start, end)
        if end > self.next:
            self.deliver(max(start, self.next), end)

    def report(self, start: int, end: int) -> None:
        """Tell the watchers that messages are leased, returned or settled."""
        for changed in self.watchers:
            changed.append((start, end))


@dataclass(slots=True, eq=False)
class HeldLease:
    """An active lease: messages of one partition, delivered together and invisible until a deadline. `left` holds the
    offsets still in flight, as bounds (see `ranges`)."""

    id: int
    group: Group
    cursor: Cursor
    left: list[int]
    attempt: int
    deadline_ms: int
    remote: bool = False
    """Whether the consumer is in another process than the store."""
    holder: int = 0
    """As in `Lease`."""
    grace_until_ms: int = 0
    """After a downtime, the lease does not expire before this time, so that its holder can reconnect; soft state."""

    def take(self, wanted: list[tuple[int, int]] | None) -> list[tuple[int, int]]:
        """Remove ranges (None: all) from the lease; return those it actually held."""
        left = self.left
        if wanted is None:
            taken = ranges.pairs(left)
            left.clear()
            return taken
        taken = []
        for start, end in wanted:
            if left and left[0] == start and end < left[1]:  # in order, one by one
                left[0] = end
                taken.append((start, end))
            else:
                taken += ranges.subtract(left, start, end)
        return taken


def held_ranges(lease: HeldLease, offsets: Sequence[int]) -> list[tuple[int, int]]:
    """Offsets as ranges, checked against what the lease still holds. Raises 1418."""
    left = lease.left
    spans = ranges.from_offsets(offsets)
    for start, end in spans:
        if not ranges.holds(left, start, end):
            text = f"lease {lease.id} does not hold the offsets {start} to {end - 1} any more, or never did"
            raise error(Code.BAD_PARAMETER, text, next_step="Acknowledge each message once", field="receipt")
    return spans


class Group:
    """A consumer group of one queue. `cursors` are ordered by partition number."""

    __slots__ = (
        "by_partition",
        "config",
        "cursors",
        "expired",
        "has_leased",
        "id",
        "is_route",
        "kafka_type",
        "name",
        "priorities",
        "queue",
        "throttle",
        "turn",
    )

    def __init__(self, group_id: int, name: str, queue: Queue, config: GroupConfig, starts: list[int]) -> None:
        self.id = group_id
        self.name = name
        self.queue = queue
        self.config = config
        self.cursors = [Cursor(partition, start) for partition, start in zip(queue.partitions, starts, strict=True)]
        self.by_partition = {cursor.partition.id: cursor for cursor in self.cursors}
        self.expired = 0
        """Messages that expired before they were delivered."""
        self.is_route = False
        """Whether the group belongs to a route."""
        self.has_leased = False
        """Whether messages were leased since the state was loaded; soft state."""
        self.kafka_type = ""
        """The type of the Kafka group that used it last, if any."""
        self.throttle: Throttle | None = None
        """Its pause and rate limit; None without either. They are no part of `config`, which consumers replace."""
        self.turn = 0  # the partition that is served first; soft state
        self.priorities = PriorityScheduler()
        """Fairness between priorities; soft state."""

    def add_cursor(self, partition: Partition) -> None:
        """Add a cursor at the start of a new partition."""
        cursor = Cursor(partition, 0)
        self.cursors.append(cursor)
        self.by_partition[partition.id] = cursor

    def family(self, base: int) -> list[Cursor]:
        """The cursors of a partition and its priority partitions."""
        priority_partitions = [
            partition.number for (of, _), partition in self.queue.priority_partitions.items() if of == base
        ]
        return [self.cursors[number] for number in (base, *priority_partitions)]

    def forget_keys(self, base: int) -> None:
        """Drop the key order of a partition and its priority partitions; it is rebuilt on next use."""
        for cursor in self.family(base):
            cursor.keys = None

    def condition(self) -> Condition | None:
        """The queue's and the group's filters combined; None without either."""
        own, common = self.config.filter, self.queue.config.get("filter")
        if common:
            return compile_condition(common, own) if own else compile_condition(common)
        return compile_condition(own) if own else None

    @property
    def dead_letter_queue(self) -> str:
        """Full name of the group's dead-letter queue."""
        return queue_of(self.queue.name, self.name)

    def backoff_ms(self, attempt: int, drawn: float) -> int:
        """The retry delay after delivery number `attempt`; `drawn` is a random number from 0 to 1."""
        return min(int(self.config.backoff.delay(attempt, drawn) * 1000), MAX_BACKOFF_MS)

    def in_flight(self) -> int:
        """The number of leased messages."""
        return sum(ranges.size(lease.left) for cursor in self.cursors for lease in cursor.leases.values())

    def is_at_rest(self) -> bool:
        """Whether the group has no message in flight and none waiting for a retry."""
        return not [cursor for cursor in self.cursors if cursor.leases or cursor.waiting._starts]

    def may_have_more(self) -> bool:
        """Whether there are new or waiting messages."""
        return any(cursor.next < cursor.partition.visible or len(cursor.waiting) for cursor in self.cursors)

    def retrying(self) -> int:
        """Messages that were delivered before and wait for their next attempt."""
        return sum(span.end - span.start for cursor in self.cursors for span in cursor.waiting if span.is_retry)

    def lag(self) -> int:
        """Messages not settled yet, those in flight included; not durable ones do not count."""
        return sum(map(self.lag_in, self.cursors))

    def lag_in(self, cursor: Cursor) -> int:
        """The lag in one partition."""
        touched = sum(end - start for start, end in cursor.unsettled()) if cursor.leases or cursor.waiting else 0
        return max(0, cursor.partition.visible - cursor.next) + touched - self._for_others(cursor)

    def _for_others(self, cursor: Cursor) -> int:
        """Count a cursor's unsettled messages that are reserved for other groups."""
        partition = cursor.partition
        if not partition.reserved:
            return 0
        return sum(
            last - first
            for start, end in [*cursor.unsettled(), (cursor.next, partition.visible)]
            for first, last in reserved.for_others(partition.reserved, self.name, start, end)
        )
