"""The books of groups and queues: where their messages went.

Only departures are stored, as hard state. What still waits follows from the cursors, and what was accepted is the sum
of both, so a send costs the books nothing. A store of an earlier release therefore starts with what it holds.

A queue's counts are those of its groups added up, together with what no present group accounts for: delayed messages,
the books of deleted groups, and everything that is stored while the queue has no group.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from openmessaging.model.driver.accounting import DropReason, MessageCounts

if TYPE_CHECKING:
    from openmessaging.broker.group import Group
    from openmessaging.broker.queue import Partition, Queue
    from openmessaging.broker.state import State

SETTLED = "settled"
"""Stands in an operation's `reason` if its messages are not dropped, but count as settled."""


class Books(msgspec.Struct, array_like=True, gc=False):
    """The number of messages that have left a group or a queue, by the way in which they left."""

    acknowledged: int = 0
    committed: int = 0
    """Messages that were settled without a lease, by a reader that stores its offset in the group."""
    dead: int = 0
    dropped: dict[str, int] = {}
    """The number of dropped messages for each `DropReason`."""

    @property
    def settled(self) -> int:
        """The messages that were acknowledged or committed."""
        return self.acknowledged + self.committed

    def drop(self, reason: str, count: int) -> None:
        """Count dropped messages."""
        self.dropped[reason] = self.dropped.get(reason, 0) + count

    def add(self, other: Books) -> None:
        """Add the counts of other books to these."""
        self.acknowledged += other.acknowledged
        self.committed += other.committed
        self.dead += other.dead
        for reason, count in other.dropped.items():
            self.drop(reason, count)

    def sorted(self) -> Books:
        """Return a copy whose reasons are in order, so that equal books have equal bytes."""
        return Books(self.acknowledged, self.committed, self.dead, dict(sorted(self.dropped.items())))


class AllBooks(msgspec.Struct, array_like=True, gc=False):
    """The books of a whole store. Those that are empty are left out."""

    groups: dict[int, Books] = {}
    """The books of each group, by its id."""
    queues: dict[int, Books] = {}
    """The books of each queue, by its id."""
    unclaimed: dict[int, int] = {}
    """`Partition.unclaimed` by the id of the partition, unless it is the partition's start."""


def dump(state: State) -> AllBooks:
    """Copy the books of a state. Equal states give equal bytes."""
    empty = Books()
    groups = sorted(state.groups.items())
    queues = sorted(state.queues_by_id.items())
    partitions = [partition for _, queue in queues for partition in queue.partitions]
    return AllBooks(
        {group_id: group.books.sorted() for group_id, group in groups if group.books != empty},
        {queue_id: queue.books.sorted() for queue_id, queue in queues if queue.books != empty},
        {each.id: each.unclaimed for each in partitions if each.unclaimed != each.start},
    )


def load(state: State, stored: AllBooks) -> None:
    """Replace the books of a state with copies of the stored ones."""
    empty = Books()
    for group in state.groups.values():
        group.books = stored.groups.get(group.id, empty).sorted()

    for queue in state.queues.values():
        queue.books = stored.queues.get(queue.id, empty).sorted()
        for partition in queue.partitions:
            partition.unclaimed = stored.unclaimed.get(partition.id, partition.start)


def group_counts(group: Group) -> MessageCounts:
    """Return the counts of a group. They include messages that are stored but not synced yet."""
    in_flight = group.in_flight()
    unsettled = sum(cursor.unsettled() for cursor in group.cursors)
    return _counts(group.books, unsettled - in_flight, in_flight)


def queue_counts(queue: Queue) -> MessageCounts:
    """Return the counts of a queue. The cost grows with its groups and partitions, and not with its messages."""
    books = queue.books.sorted()
    unsettled = sum(partition.pending for partition in queue.delayed_partitions.values())
    in_flight = 0

    for group in queue.groups.values():
        books.add(group.books)
        unsettled += sum(cursor.unsettled() for cursor in group.cursors)
        in_flight += group.in_flight()

    if not queue.groups:
        for partition in queue.partitions:
            holes = holes_from(partition, partition.unclaimed)
            unsettled += partition.end - partition.unclaimed - holes
            if holes:
                books.drop(DropReason.COMPACTED.value, holes)

    return _counts(books, unsettled - in_flight, in_flight)


def holes_from(partition: Partition, offset: int) -> int:
    """Count the offsets without a message from an offset on. That is only known for the start of the partition."""
    return partition.holes if offset <= partition.start else 0


def _counts(books: Books, waiting: int, in_flight: int) -> MessageCounts:
    accepted = waiting + in_flight + books.settled + books.dead + sum(books.dropped.values())
    return MessageCounts(accepted, waiting, in_flight, books.settled, books.dead, dict(sorted(books.dropped.items())))
