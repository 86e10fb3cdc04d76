"""Consumer groups, with their settings, a cursor for each partition, and their leases.

A message below a cursor's `next` is in one of three states: in flight (`leases`), waiting for another delivery
(`waiting`), or settled. Settled messages need no record. Messages from `next` on were never delivered.

A message's receipt consists of a lease id and an offset.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING

from openmessaging.broker import ranges
from openmessaging.broker.books import Books
from openmessaging.broker.entry import CommitOffset, Throttle
from openmessaging.broker.offset_set import OffsetSet
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving.key_order import KeyOrder
from openmessaging.broker.receiving.priority import PriorityScheduler
from openmessaging.broker.receiving.waiting import Waiting
from openmessaging.filters import Condition, compile_condition
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import GroupConfig

if TYPE_CHECKING:
    from openmessaging.broker.limits.state import GroupLimits
    from openmessaging.broker.queue import Queue

MAX_BACKOFF_MS = 366 * 86_400_000
"""The longest back-off: about a year."""
_delivery_numbers = count(1)
"""Numbers the deliveries. Only their order matters, so all cursors can share it."""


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
        "pending",
        "waiting",
        "watchers",
    )

    def __init__(self, partition: Partition, start: int) -> None:
        self.partition = partition
        self.next = start
        self.waiting = Waiting()
        self.leases: dict[int, HeldLease] = {}
        self.pending = OffsetSet()
        """The offsets of `waiting` and `leases` together, so that totals need no walk over either."""
        self.keys: KeyOrder | None = None
        self.last_new_turn = 0
        self.last_retry_turn = 0
        """The numbers of the last deliveries of new messages and of retries, for the round robin; soft state."""
        self.committed: CommitOffset | None = None
        """The last commit of a Kafka client, unless the group was moved since."""
        self.watchers: tuple[list[ranges.Range], ...] = ()
        """Lists that belong to the job index. Each gets the offsets that are leased, returned or settled."""

    def floor(self) -> int:
        """Return the offset below which every message is settled."""
        return self.pending.first() if self.pending.size else self.next

    def unsettled(self) -> int:
        """Count the offsets that are not settled, including those that are not durable yet."""
        return self.partition.end - self.next + self.pending.size

    def deliver(self, start: int, end: int) -> None:
        """Mark `[start, end)` as delivered. These messages count as settled, unless the caller adds a lease.

        New messages before `start` are passed over, and wait for a later delivery.
        """
        if self.watchers:
            self.report(start, end)

        span = self.waiting.at(start) if start < self.next else None
        if span is None or not span.is_retry:
            self.last_new_turn = next(_delivery_numbers)
        elif span.visible_ms:  # The messages of a crashed consumer do not count for the round robin.
            self.last_retry_turn = next(_delivery_numbers)

        if start < self.next:
            self.waiting.remove(start, end)
            self.pending.remove(start, end)
            return

        if start > self.next:
            self.waiting.add(self.next, start, 0, 0)
            self.pending.add(self.next, start)
        self.next = end

    def skip(self, start: int, end: int) -> None:
        """Settle waiting or new messages without delivering them."""
        self.report(start, end)
        for span in self.waiting.within(start, end):
            self.pending.remove(max(span.start, start), min(span.end, end))
        self.waiting.remove(start, end)
        if end > self.next:
            self.deliver(max(start, self.next), end)

    def report(self, start: int, end: int) -> None:
        """Tell the watchers that messages are leased, returned or settled."""
        for changed in self.watchers:
            changed.append((start, end))


@dataclass(slots=True, eq=False)
class HeldLease:
    """An active lease: messages of one partition that were delivered together, and are invisible until a deadline."""

    id: int
    group: Group
    cursor: Cursor
    left: list[int]
    """The offsets that are still in flight, as bounds (see `ranges`)."""
    attempt: int
    deadline_ms: int
    remote: bool = False
    """Whether the consumer is in another process than the store."""
    holder: int = 0
    """As in `Lease`."""
    grace_until_ms: int = 0
    """After a downtime, the lease does not expire before this time, so that its holder can reconnect; soft state."""
    leased_ms: int = 0
    """When it was granted, or 0 if that is not known; soft state."""
    is_first: bool = False
    """Whether its messages are known never to have been delivered before; soft state."""
    has_started_job: bool = False
    """Whether a worker has reported the start of one of its jobs; soft state."""

    def copy(self) -> HeldLease:
        """Return a lease with the same hard state, which later changes of this one do not affect."""
        left = self.left.copy()
        return HeldLease(
            self.id, self.group, self.cursor, left, self.attempt, self.deadline_ms, self.remote, self.holder
        )

    def take(self, wanted: list[tuple[int, int]] | None) -> list[tuple[int, int]]:
        """Remove ranges from the lease, or with None all of it. Return the ranges that it actually held."""
        left = self.left
        if wanted is None:
            taken = ranges.pairs(left)
            left.clear()
            return taken

        taken = []
        for start, end in wanted:
            if left and left[0] == start and end < left[1]:  # The common case: messages are settled in order.
                left[0] = end
                taken.append((start, end))
            else:
                taken += ranges.subtract(left, start, end)

        return taken


def held_ranges(lease: HeldLease, offsets: Sequence[int]) -> list[tuple[int, int]]:
    """Convert offsets to ranges. Raises `Code.BAD_PARAMETER` unless the lease still holds them all."""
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
        "books",
        "by_partition",
        "config",
        "cursors",
        "has_leased",
        "id",
        "is_route",
        "kafka_type",
        "limits",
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

        self.books = Books()
        self.is_route = False
        """Whether the group belongs to a route."""
        self.has_leased = False
        """Whether messages were leased since the state was loaded; soft state."""
        self.kafka_type = ""
        """The type of the Kafka group that used it last, if any."""

        self.throttle: Throttle | None = None
        """The group's pause and rate limit, if any. They are kept out of `config`, which consumers replace."""
        self.limits: GroupLimits | None = None
        """The limits of the group's tasks, if any."""
        self.turn = 0  # the partition that is served first; soft state
        self.priorities = PriorityScheduler()
        """Fairness between priorities; soft state."""

    def add_cursor(self, partition: Partition) -> None:
        """Add a cursor at the start of a new partition."""
        cursor = Cursor(partition, 0)
        self.cursors.append(cursor)
        self.by_partition[partition.id] = cursor

    def family(self, base: int) -> list[Cursor]:
        """Return the cursors of the partition numbered `base` and of its priority partitions."""
        partitions = self.queue.priority_partitions
        numbers = [partition.number for (its_base, _), partition in partitions.items() if its_base == base]
        return [self.cursors[number] for number in (base, *numbers)]

    def forget_keys(self, base: int) -> None:
        """Drop the key order of a partition and its priority partitions; it is rebuilt on next use."""
        for cursor in self.family(base):
            cursor.keys = None

    def condition(self) -> Condition | None:
        """Return the queue's filter and the group's filter combined, or None if there is neither."""
        group_filter = self.config.filter
        queue_filter = self.queue.config.get("filter")
        if queue_filter and group_filter:
            return compile_condition(queue_filter, group_filter)
        if queue_filter:
            return compile_condition(queue_filter)
        if group_filter:
            return compile_condition(group_filter)
        return None

    @property
    def dead_letter_queue(self) -> str:
        """Full name of the group's dead-letter queue."""
        return queue_of(self.queue.name, self.name)

    @property
    def expired(self) -> int:
        """The number of messages that expired before they were delivered."""
        return self.books.dropped.get(DropReason.EXPIRED, 0)

    def is_bookmark(self) -> bool:
        """Return whether it has never had a delivery, as a group that only holds the position of a reader."""
        return not self.books.acknowledged and not self.books.dead and self.is_at_rest()

    def backoff_ms(self, attempt: int, drawn: float) -> int:
        """Return the retry delay after delivery number `attempt`. `drawn` is a random number from 0 to 1."""
        return min(int(self.config.backoff.delay(attempt, drawn) * 1000), MAX_BACKOFF_MS)

    def in_flight(self) -> int:
        """Count the leased messages."""
        return sum(cursor.pending.size - cursor.waiting.size for cursor in self.cursors)

    def is_at_rest(self) -> bool:
        """Return whether the group has no message in flight and none waiting for a retry."""
        return not [cursor for cursor in self.cursors if cursor.pending.size]

    def may_have_more(self) -> bool:
        """Return whether there are new or waiting messages."""
        return any(cursor.next < cursor.partition.visible or cursor.waiting.size for cursor in self.cursors)

    def retrying(self) -> int:
        """Count the messages that were delivered before and wait for their next attempt."""
        return sum(cursor.waiting.retries for cursor in self.cursors)

    def lag(self) -> int:
        """Count the durable messages that are not settled yet, including those in flight."""
        return sum(map(self.lag_in, self.cursors))

    def lag_in(self, cursor: Cursor) -> int:
        """Return the lag in one partition."""
        never_delivered = max(0, cursor.partition.visible - cursor.next)
        return never_delivered + cursor.pending.size - self._count_reserved_for_others(cursor)

    def _count_reserved_for_others(self, cursor: Cursor) -> int:
        """Count a cursor's unsettled messages that are reserved for other groups."""
        partition = cursor.partition
        found = 0
        for name, offsets in partition.reserved.items():
            if name != self.name:
                found += cursor.pending.size - cursor.pending.count_not_in(offsets, cursor.next)
                found += offsets.count(cursor.next, partition.visible)
        return found
