"""Counts the messages that leave a group or a queue in its books (`books.py`), while an entry is applied.

Acknowledgements are the exception: `State` counts them itself, because there is one for nearly every message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from openmessaging.broker import backlog
from openmessaging.broker.books import SETTLED, holes_from
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.driver.accounting import LOST_WORK, DropReason

if TYPE_CHECKING:
    from openmessaging.broker.group import Cursor, Group
    from openmessaging.broker.queue import Partition, Queue
    from openmessaging.broker.state import State

QUEUE_DELETED = "queue_deleted"
"""The reason of a loss that is only logged, because the books of its queue are gone too."""


class Loss(NamedTuple):
    """A kind of lost work. `group` is empty if the messages had none."""

    queue: str
    group: str
    reason: str


def record(state: State, partition: Partition, group: Group | None, count: int, reason: str) -> None:
    """Count messages that have left a consumer group. If `group` is None, they are counted for their queue.

    `reason` is a `DropReason`, or `SETTLED`.
    """
    if not count:
        return

    queue = state.queues_by_id[partition.queue.id]  # A delayed partition has a hidden queue of its own.
    for gauge in queue.gauges:
        gauge.changed.add(partition)

    books = queue.books if group is None else group.books
    if reason == SETTLED:
        books.committed += count
        return

    books.drop(str(reason), count)
    if reason in LOST_WORK:
        state.losses[Loss(queue.name, group.name if group else "", str(reason))] += count


def record_dead_letters(acknowledged: list[tuple[Group, int]], target: Queue, letters: int) -> None:
    """Count messages as dead instead of acknowledged, if their entry stores them in their dead-letter queue.

    `acknowledged` has the entry's numbers of acknowledged messages, and is reduced by those that are dead.
    """
    for at, (group, count) in enumerate(acknowledged):
        if not count or not letters or group.dead_letter_queue != target.name:
            continue

        dead = min(count, letters)
        group.books.acknowledged -= dead
        group.books.dead += dead
        acknowledged[at] = group, count - dead
        letters -= dead


def record_seek(state: State, group: Group, cursor: Cursor, offset: int, reason: str) -> None:
    """Count the unacknowledged messages that a consumer group skips when it seeks to an offset."""
    if not reason:
        reason = DropReason.UNSUBSCRIBED if group.config.broadcast else DropReason.SKIPPED

    passed = cursor.pending.count(0, offset) + max(offset - cursor.next, 0)
    record(state, cursor.partition, group, passed, reason)

    if offset < cursor.next:  # Settled messages may be waiting again.
        for gauge in group.queue.gauges:
            gauge.doubt([cursor.partition])


def record_trim(state: State, partition: Partition, start: int, reason: str) -> None:
    """Count the unsettled messages below `start`, which are about to be deleted."""
    if partition is state.prepared.prepared_partition:
        return

    reason = reason or DropReason.UNRECORDED
    if isinstance(partition, DelayedPartition):
        record(state, partition, None, partition.pending_in(0, start), reason)
        return

    def record_for(group: Group | None, unread: int, pending: int, reason: str) -> None:
        holes = holes_from(partition, unread) if start >= partition.compacted else 0
        record(state, partition, group, holes, DropReason.COMPACTED)
        record(state, partition, group, pending + max(start - unread, 0) - holes, reason)

    queue = partition.queue
    for group in queue.groups.values():
        cursor = group.by_partition[partition.id]
        if start > cursor.floor():
            record_for(group, cursor.next, cursor.pending.count(0, start), reason)

    if not queue.groups:
        is_routine = queue.is_kept_for_readers and reason in (DropReason.RETENTION, DropReason.UNRECORDED)
        record_for(None, partition.unclaimed, 0, DropReason.TRIMMED if is_routine else reason)


def record_first_group(state: State, group: Group) -> None:
    """Hand the waiting messages of a queue to its first group, and count those that lie before the group's start."""
    is_expected = group.config.broadcast or group.queue.is_kept_for_readers
    reason = DropReason.UNSUBSCRIBED if is_expected else DropReason.SKIPPED

    for cursor in group.cursors:
        partition = cursor.partition
        record(state, partition, None, max(cursor.next - partition.unclaimed, 0), reason)
        partition.unclaimed = partition.start


def record_deleted_group(state: State, group: Group) -> None:
    """Add the counts of a deleted consumer group to those of its queue."""
    queue = group.queue
    reason = DropReason.UNSUBSCRIBED if group.config.broadcast else DropReason.GROUP_DELETED

    for cursor in group.cursors:
        if queue.groups:
            record(state, cursor.partition, group, cursor.unsettled(), reason)
        else:  # A queue without a group keeps its messages for the next one.
            cursor.partition.unclaimed = cursor.floor()

    queue.books.add(group.books)


def record_deleted_queue(state: State, queue: Queue) -> None:
    """Count the unprocessed messages of a queue that is being deleted, so that their loss is logged."""
    if queue.is_kept_for_readers and not queue.groups:
        return

    unsettled = sum(extent.messages for extent in backlog.extents_of(queue))
    if unsettled:
        state.losses[Loss(queue.name, "", QUEUE_DELETED)] += unsettled
