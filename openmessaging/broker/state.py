"""The broker's state, and how each operation of the log changes it.

*Hard state* depends only on the log, and is what `snapshot.py` writes. *Soft state* only serves decisions and can be
rebuilt: what is durable, pending wake-ups, the heaps of deadlines, and the key order.

`State.apply` looks each operation up in the table `_APPLY`, at the end of this file. A handler takes the operation and
the entry's time in ms.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator
from typing import Any

import msgspec

from openmessaging.broker import backlog, bookkeeping, books
from openmessaging.broker import entry as ops
from openmessaging.broker.atomic.idempotent import Deduplication
from openmessaging.broker.atomic.prepared_partition import PreparedMessages, PreparedPartition
from openmessaging.broker.books import SETTLED
from openmessaging.broker.entry import Entry
from openmessaging.broker.group import Cursor, Group, HeldLease
from openmessaging.broker.kafka.sequences import Sequences
from openmessaging.broker.kafka.transactional_ids import TransactionalIds
from openmessaging.broker.limits import state as task_limits
from openmessaging.broker.queue import Partition, Queue, without_lifted_limits
from openmessaging.broker.receiving import filter_scan
from openmessaging.broker.receiving.deadlines import LeaseDeadlines, WakeTimes
from openmessaging.broker.receiving.key_order import KeyOrder
from openmessaging.broker.replay import copy_state
from openmessaging.broker.routes import state as route
from openmessaging.broker.stored import Contents as Contents
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.broker.timers.timetable import Timetable
from openmessaging.model.destination import DEAD_LETTER_SUFFIX, DEFAULT_NAMESPACE
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.spi import GroupConfig

_MANY_GROUPS = 8
"""The number of groups in a queue from which a send checks only those with waiting consumers."""


class State:
    """Queues, groups and leases. Read it freely; only `apply` and its helpers change it."""

    def __init__(self) -> None:
        self.awaited: Collection[int] | None = None
        """Ids of the groups whose consumers wait, kept current by the runner. None: any group's may."""
        self.clear()

    def clear(self) -> None:
        """Go back to the state before the first entry."""
        self.namespaces: dict[str, dict[str, Any]] = {DEFAULT_NAMESPACE: {}}
        """The settings of each namespace."""
        self.queues: dict[str, Queue] = {}
        """By full name."""
        self.partitions: dict[int, Partition] = {}
        self.groups: dict[int, Group] = {}
        self.groups_by_name: dict[str, dict[int, Group]] = {}
        """The groups of one name in all queues, by id."""
        self.leases: dict[int, HeldLease] = {}
        self.next_queue_id = self.next_partition_id = self.next_group_id = self.next_lease_id = 1
        self.copies: dict[str, copy_state.Copy] = {}
        """By name."""

        self.woken: set[int] = set()
        """Ids of groups that may have messages to receive; cleared by the runner."""
        self.grown: set[int] = set()
        """Ids of partitions with newly visible messages, a new start or new priorities; cleared by the runner."""
        self.gauges: dict[str, backlog.Gauge] = {}
        """The gauges of the namespaces and queues that have limits, by name."""
        self.losses: Counter[bookkeeping.Loss] = Counter()
        """The number of messages of each kind of dropped work; cleared when they are logged."""
        self.durable = -1
        """The last log index that is durable."""
        self.reclaimed = 0
        """The log index below which followers may delete segments. Not saved: the next `Reclaim` sets it again."""

        self.prepared = PreparedMessages()
        self.once = Deduplication()

        self.topics: dict[str, Queue] = {}
        """The queues that Kafka's clients use, by topic name."""
        self.has_had_topics = False
        """Whether the log may hold Kafka's batches, which outlive their topics."""
        self.sequences = Sequences()
        self.transactions = TransactionalIds()
        self.memberships: dict[str, dict[str, bytes]] = {}
        """The stored member metadata of each active Kafka group, by group id."""
        self.group_settings: dict[str, dict[str, str]] = {}
        """By Kafka group id; also the notes of `kafka/group_expiry.py`."""

        self.timetable = Timetable()
        self.routes = route.StoredRoutes()
        self.queues_by_id: dict[int, Queue] = {}

        self._pending: deque[tuple[int, Partition, int]] = deque()
        """The sends that are not durable yet, as (log index, partition, its stable end after the send)."""
        self._unstable: deque[tuple[int, Partition, int]] = deque()
        """The same for partitions with an open Kafka transaction, with the partition's real end."""
        self._unsynced_index: int | None = None
        """The log index of the entry that is being applied, if it has messages and is not durable yet."""
        self._acknowledged: list[tuple[Group, int]] | None = None
        """If the entry that is being applied has messages, the numbers of messages that it has acknowledged so far."""
        self._following: deque[tuple[int, HeldLease, KeyOrder, list[tuple[int, int]]]] = deque()
        """Settled ranges whose keys stay blocked until the log index that comes first in the tuple is durable."""

        self.deadlines = LeaseDeadlines(self.leases)
        self.captured_leases: dict[object, dict[int, HeldLease]] = {}
        """For each snapshot that is being encoded, copies of the leases that have changed since it was captured."""
        self._wakes = WakeTimes()
        self._rate_limit_wakes: dict[int, int] = {}
        """By group id, the time of the wake-up in `_wakes` that is scheduled for its rate limit."""

    def apply(self, entry: Entry, index: int) -> list[bool]:
        """Apply the log entry at an index, and return for each of its batches whether it is new.

        This never fails for an entry that was decided on this state.
        """
        if entry.placed:
            self._unsynced_index = index if index > self.durable else None
            self._acknowledged = []
        else:
            self._unsynced_index = self._acknowledged = None

        for operation in entry.operations:
            _APPLY[type(operation)](self, operation, entry.now_ms)

        is_new: list[bool] = []
        for placed in entry.placed:
            partition = self.partitions.get(placed.partition_id)
            # A batch that is not at the end is a copy made by reclaim.
            if partition is not None and placed.base_offset == partition.end:
                self.apply_send(partition, placed.count, index)
                is_new.append(True)
                if self._acknowledged and partition.queue.name.endswith(DEAD_LETTER_SUFFIX):
                    bookkeeping.record_dead_letters(self._acknowledged, partition.queue, placed.count)
            else:
                is_new.append(False)

        return is_new

    def apply_send(self, partition: Partition, count: int, index: int) -> None:
        """Add `count` messages to the end of a partition. A plain send calls this directly, instead of `apply`."""
        partition.end = stable = partition.end + count
        if partition.transactions.open:
            stable = partition.stable_end
            if index <= self.durable:
                partition.unstable_end = partition.end
            else:
                self._unstable.append((index, partition, partition.end))

        if index <= self.durable:
            partition.visible = stable
        else:
            self._pending.append((index, partition, stable))

    def set_durable(self, index: int) -> None:
        """Make the messages of entries up to an index deliverable. Before a replay, pass the log's last index."""
        self.durable = index
        while self._unstable and self._unstable[0][0] <= index:
            _, partition, end = self._unstable.popleft()
            partition.unstable_end = end
        pending = self._pending
        while pending and pending[0][0] <= index:
            _, partition, end = pending.popleft()
            partition.visible = end
            self.grown.add(partition.id)

            groups = partition.queue.groups
            candidates = groups.values() if len(groups) < _MANY_GROUPS else self._awaited_in(partition.queue)
            for group in candidates:
                cursor = group.by_partition.get(partition.id)
                if cursor is None or cursor.next < end:  # otherwise it was delivered directly
                    self.woken.add(group.id)
        while self._following and self._following[0][0] <= index:
            _, lease, keys, taken = self._following.popleft()
            if lease.cursor.keys is keys:  # otherwise it was rebuilt, for example after a seek
                self._unblock_keys(lease, keys, taken)

    def _awaited_in(self, queue: Queue) -> Iterable[Group]:
        """Return the groups of a queue whose consumers wait, or all its groups if that is cheaper."""
        if self.awaited is None or len(self.awaited) >= len(queue.groups):
            return queue.groups.values()
        return [each for each in map(self.groups.get, self.awaited) if each is not None and each.queue is queue]

    def _unblock_keys(self, lease: HeldLease, keys: KeyOrder, taken: list[tuple[int, int]]) -> None:
        """Unblock the next message of each settled key."""
        for start, end in taken:
            keys.settled(start, end)
        self.woken.add(lease.group.id)

    def _create_namespace(self, operation: ops.CreateNamespace, _: int) -> None:
        self.namespaces.setdefault(operation.name, {})

    def _delete_namespace(self, operation: ops.DeleteNamespace, _: int) -> None:
        self.namespaces.pop(operation.name, None)
        self.gauges.pop(operation.name, None)

    def _update_namespace(self, operation: ops.UpdateNamespace, _: int) -> None:
        if operation.name in self.namespaces:
            self.namespaces[operation.name] = without_lifted_limits(self.namespaces[operation.name] | operation.config)
            backlog.follow_namespace(self, operation.name)

    def _create_queue(self, operation: ops.CreateQueue, _: int) -> None:
        queue = Queue(operation.queue_id, operation.name, dict(operation.config))
        first = operation.first_partition_id
        self.add_queue(queue, [Partition(first + i, i, queue) for i in range(operation.partitions)])
        self.next_queue_id = max(self.next_queue_id, operation.queue_id + 1)
        self.next_partition_id = max(self.next_partition_id, first + operation.partitions)

    def partition_ids(self) -> Iterator[tuple[str, tuple[int, ...]]]:
        """Yield each queue's full name with the ids of its partitions."""
        for queue in self.queues.values():
            yield queue.name, tuple(partition.id for partition in queue.partitions)

    def add_queue(self, queue: Queue, partitions: list[Partition]) -> None:
        """Register a queue with its partitions."""
        queue.partitions = partitions
        queue.count = len(partitions)
        self.partitions.update((partition.id, partition) for partition in partitions)
        self.queues[queue.name] = queue
        self.queues_by_id[queue.id] = queue
        backlog.follow_queue(self, queue)

    def _create_lane(self, operation: ops.CreateLane, _: int) -> None:
        queue = self.queues_by_id.get(operation.queue_id)
        if queue is None:
            return

        partition = Partition(
            operation.partition_id, len(queue.partitions), queue, base=operation.base, priority=operation.priority
        )
        self.grown.update(each.id for each in queue.partitions)
        self.add_priority_partition(partition)
        for group in queue.groups.values():
            group.add_cursor(partition)
        self.next_partition_id = max(self.next_partition_id, partition.id + 1)

    def add_priority_partition(self, partition: Partition) -> None:
        """Register a priority partition."""
        partition.queue.add_priority_partition(partition)
        self.partitions[partition.id] = partition

    def add_delayed_partition(
        self, queue: Queue, number: int, delayed_id: int, start: int = 0, end: int = 0
    ) -> DelayedPartition:
        """Create and register a delayed partition."""
        hidden = Queue(queue.id, queue.name, {})  # no groups to wake or to hold back retention
        hidden.gauges = queue.gauges
        delayed = queue.delayed_partitions[number] = DelayedPartition(delayed_id, number, hidden, start, end)
        self.partitions[delayed_id] = delayed
        return delayed

    def is_waiting(self, partition_id: int, offset: int) -> bool:
        """Return whether a delayed message is pending."""
        found = self.partitions.get(partition_id)
        return isinstance(found, DelayedPartition) and found.is_pending(offset)

    def any_waiting(self, partition_id: int, start: int, end: int) -> bool:
        """Return whether any delayed message in `[start, end)` is pending."""
        found = self.partitions.get(partition_id)
        return isinstance(found, DelayedPartition) and found.pending_in(start, end) > 0

    def _update_queue(self, operation: ops.UpdateQueue, _: int) -> None:
        queue = self.queues_by_id.get(operation.queue_id)
        if queue is None:
            return

        queue.configure(without_lifted_limits(queue.config | operation.config))
        backlog.follow_queue(self, queue)
        if queue.compact:  # Any message may replace an older one, so no group may skip it.
            for partition in queue.partitions:
                partition.reserved.clear()
        for group in queue.groups.values():
            filter_scan.changed(self, group, operation.config)

    def _delete_queue(self, operation: ops.DeleteQueue, _: int) -> None:
        queue = self.queues_by_id.pop(operation.queue_id, None)
        if queue is None:
            return

        bookkeeping.record_deleted_queue(self, queue)
        backlog.forget_queue(self, queue)
        del self.queues[queue.name]
        self.once.forget_queue(queue.name)
        if queue.topic is not None:
            del self.topics[queue.topic.name]

        for partition in queue.all_partitions():
            del self.partitions[partition.id]
            self.grown.discard(partition.id)  # a follower has no runner to clear it

        for group in list(queue.groups.values()):
            self._remove_group(group)

    def put_topic(self, operation: ops.PutTopic, _: int = 0) -> None:
        """Register a queue as a Kafka topic."""
        queue = self.topics[operation.name] = self.queues_by_id[operation.queue_id]
        queue.topic = operation
        self.has_had_topics = True
        backlog.follow_queue(self, queue)

    def _record_sequence(self, operation: ops.RecordSequence, now_ms: int) -> None:
        self.sequences.record(operation, now_ms)
        if operation.transactional:
            self.partitions[operation.partition_id].transactions.open.setdefault(
                operation.producer_id, operation.offset
            )

    def _count_holes(self, operation: ops.CountHoles, _: int) -> None:
        if (partition := self.partitions.get(operation.partition_id)) is not None:
            partition.holes = operation.holes

    def _put_members(self, operation: ops.PutMembers, _: int) -> None:
        records = self.memberships.pop(operation.group_id, {}).copy()
        for key, record in operation.records.items():
            if record is None:
                records.pop(key, None)
            else:
                records[key] = record

        if records:
            self.memberships[operation.group_id] = records

    def _put_group_settings(self, operation: ops.PutGroupSettings, _: int) -> None:
        self.group_settings.pop(operation.group_id, None)
        if operation.settings:
            self.group_settings[operation.group_id] = operation.settings

    def _mark_group(self, operation: ops.MarkGroup, _: int) -> None:
        if (group := self.groups.get(operation.group_id)) is not None:
            group.kafka_type = operation.kafka_type

    def _add_partitions(self, operation: ops.AddPartitions, _: int) -> None:
        queue = self.queues_by_id[operation.queue_id]
        self.next_partition_id = operation.first_partition_id + operation.count
        for partition_id in range(operation.first_partition_id, self.next_partition_id):
            partition = self.partitions[partition_id] = Partition(partition_id, queue.count, queue)
            queue.partitions.append(partition)
            queue.count += 1
            for group in queue.groups.values():
                group.add_cursor(partition)

    def _commit_offset(self, operation: ops.CommitOffset, now_ms: int) -> None:
        self._seek(ops.Seek(operation.group_id, operation.partition_id, operation.position, SETTLED), now_ms)
        self.groups[operation.group_id].by_partition[operation.partition_id].committed = operation

    def _create_group(self, operation: ops.CreateGroup, _: int) -> None:
        queue = self.queues_by_id.get(operation.queue_id)
        if queue is None:
            return

        config = msgspec.convert(operation.config, GroupConfig)
        group = Group(operation.group_id, operation.name, queue, config, operation.starts)
        if not queue.groups:
            bookkeeping.record_first_group(self, group)

        self.add_group(group)
        self.next_group_id = max(self.next_group_id, operation.group_id + 1)
        backlog.follow_queue(self, queue)

    def add_group(self, group: Group) -> None:
        """Register a group."""
        group.queue.groups[group.name] = group
        self.groups[group.id] = self.groups_by_name.setdefault(group.name, {})[group.id] = group

    def _update_group(self, operation: ops.UpdateGroup, _: int) -> None:
        if (group := self.groups.get(operation.group_id)) is not None:
            group.config = merged(group.config, operation.config)
            filter_scan.changed(self, group, operation.config)

    def _throttle(self, operation: ops.Throttle, _: int) -> None:
        group = self.groups.get(operation.group_id)
        if group is None:
            return

        before = group.throttle
        group.throttle = operation if operation.paused or operation.rate_limit else None
        if before is None:
            return

        is_refund = operation.next_ms < before.next_ms
        may_be_less_strict = before.paused or before.rate_limit != operation.rate_limit or is_refund
        if may_be_less_strict:
            self.woken.add(group.id)

    def _delete_group(self, operation: ops.DeleteGroup, _: int) -> None:
        group = self.groups.get(operation.group_id)
        if group is None:
            return

        self._remove_group(group)
        bookkeeping.record_deleted_group(self, group)
        backlog.follow_queue(self, group.queue)

    def _remove_group(self, group: Group) -> None:
        del self.groups[group.id]
        del group.queue.groups[group.name]
        del self.groups_by_name[group.name][group.id]
        if not self.groups_by_name[group.name]:
            del self.groups_by_name[group.name]

        self.woken.add(group.id)  # so that waiting consumers see the deletion
        for cursor in group.cursors:
            for lease_id in cursor.leases:
                del self.leases[lease_id]

    def _lease(self, operation: ops.Lease, now_ms: int) -> None:
        lease_id = operation.lease_id
        self.next_lease_id = lease_id + 1

        group = self.groups[operation.group_id]
        cursor = group.by_partition[operation.partition_id]
        if group.priorities.decided is not None:
            group.priorities.record_served(*group.priorities.decided)

        start, end = operation.start, operation.end
        is_first = start >= cursor.next
        cursor.deliver(start, end)
        if cursor.keys is not None:
            cursor.keys.delivered(start, end)

        attempt = operation.attempt
        deadline_ms = operation.deadline_ms
        lease = HeldLease(
            lease_id, group, cursor, [start, end], attempt, deadline_ms, operation.remote, operation.holder
        )
        lease.leased_ms = now_ms
        lease.is_first = is_first
        self.add_lease(lease)

    def _deliver_direct(self, operation: ops.DeliverDirect, _: int) -> None:
        group = self.groups.get(operation.group_id)
        cursor = group.by_partition.get(operation.partition_id) if group is not None else None
        if group is None or cursor is None:
            return

        before = cursor.unsettled()
        cursor.deliver(operation.start, operation.end)
        group.books.acknowledged += before - cursor.unsettled()

    def add_lease(self, lease: HeldLease) -> None:
        """Register a lease."""
        self.leases[lease.id] = lease.cursor.leases[lease.id] = lease
        self.deadlines.push(lease.deadline_ms, lease.id)
        for at in range(0, len(lease.left), 2):
            lease.cursor.pending.add(lease.left[at], lease.left[at + 1])

        group = lease.group
        if not group.has_leased:
            group.has_leased = True
            backlog.follow_queue(self, group.queue)

    def _copy_for_snapshots(self, lease: HeldLease) -> None:
        """Copy a lease that is about to change, for the snapshots that are being encoded."""
        for originals in list(self.captured_leases.values()):  # they end without the lock
            if lease.id not in originals:
                originals[lease.id] = lease.copy()

    def _settle(self, operation: ops.Settle, _: int) -> None:
        lease = self.leases.get(operation.lease_id)
        if lease is None:
            return
        if self.captured_leases:
            self._copy_for_snapshots(lease)

        taken = lease.take(operation.ranges)
        cursor = lease.cursor
        group = lease.group
        count = 0
        for start, end in taken:
            cursor.pending.remove(start, end)
            count += end - start

        if operation.reason:
            bookkeeping.record(self, cursor.partition, group, count, operation.reason)
        else:
            group.books.acknowledged += count
            if self._acknowledged is not None:
                self._acknowledged.append((group, count))
            for gauge in group.queue.gauges:
                gauge.changed.add(cursor.partition)

        for changed in cursor.watchers:
            changed += taken
        if group.limits is not None:
            self._release_limit_slots(lease, taken)

        keys = cursor.keys
        if keys is not None:
            if self._unsynced_index is None:
                self._unblock_keys(lease, keys, taken)
            else:  # The consumer of the key's next message must see what this entry sends.
                self._following.append((self._unsynced_index, lease, keys, taken))

        if not lease.left:
            self._end_lease(lease)

    def _release_limit_slots(self, lease: HeldLease, taken: list[tuple[int, int]]) -> None:
        """Tell a group's limits, if it has any, that messages have left a lease."""
        limits = lease.group.limits
        if limits is None:
            return

        if limits.lanes is not None:
            limits.lanes.lease_ended(lease.cursor, taken)
        if not lease.left and lease.id in limits.refundable:
            del limits.refundable[lease.id]
        self.woken.add(lease.group.id)

    def _end_lease(self, lease: HeldLease) -> None:
        del self.leases[lease.id]
        del lease.cursor.leases[lease.id]

    def _retry(self, operation: ops.Retry, now_ms: int) -> None:
        lease = self.leases.get(operation.lease_id)
        if lease is not None:
            deliveries = lease.attempt if operation.counted else lease.attempt - 1
            self._requeue(lease, operation.ranges, deliveries, operation.visible_ms)
            self.wake_at(operation.visible_ms, lease.group.id, now_ms)

    def _requeue(
        self, lease: HeldLease, wanted: list[tuple[int, int]] | None, deliveries: int, visible_ms: int
    ) -> None:
        """Move ranges of a lease, or with None all of it, back to the messages that wait for delivery."""
        self._copy_for_snapshots(lease)
        cursor = lease.cursor
        taken = lease.take(wanted)

        for start, end in taken:
            cursor.report(start, end)
            cursor.waiting.add(start, end, deliveries, visible_ms)
            if cursor.keys is not None and cursor.keys.returned(start, end, visible_ms):
                self.woken.add(lease.group.id)  # the key may continue at another priority

        self._release_limit_slots(lease, taken)
        if not lease.left:
            self._end_lease(lease)

    def wake_at(self, due_ms: int, group_id: int, now_ms: int) -> None:
        """Schedule a group's wake-up."""
        if due_ms <= now_ms:
            self.woken.add(group_id)
        else:
            self._wakes.add(due_ms, group_id)

    def set_back(self, by_ms: int) -> None:
        """Move lease deadlines, retries and rate limits earlier after the clock was set back, preserving durations."""
        for lease in self.leases.values():
            self._copy_for_snapshots(lease)
            lease.deadline_ms = max(lease.deadline_ms - by_ms, 0)
            lease.grace_until_ms = max(lease.grace_until_ms - by_ms, 0)

        self.deadlines = LeaseDeadlines(self.leases)
        self._wakes.set_back(by_ms)
        self._rate_limit_wakes.clear()
        self.transactions.set_back(by_ms)

        for group in self.groups.values():
            if group.throttle is not None:
                next_ms = max(group.throttle.next_ms - by_ms, 0.0)
                group.throttle = msgspec.structs.replace(group.throttle, next_ms=next_ms)
            if group.limits is not None:
                group.limits.set_back(by_ms)
                self.woken.add(group.id)

            for cursor in group.cursors:
                if cursor.waiting.size:
                    cursor.waiting.set_back(by_ms)
                    cursor.keys = None  # it holds due times too, so rebuild it

    def _extend(self, operation: ops.Extend, _: int) -> None:
        if operation.set_back_ms:
            self.set_back(operation.set_back_ms)
        elif (lease := self.leases.get(operation.lease_id)) is not None:
            self._copy_for_snapshots(lease)
            lease.deadline_ms = operation.deadline_ms
            lease.grace_until_ms = 0
            self.deadlines.push(lease.deadline_ms, lease.id)

    def _release_all(self, operation: ops.ReleaseAll, _: int) -> None:
        for lease in list(self.leases.values()):
            if not (lease.remote and operation.keep_remote):
                self._requeue(lease, None, lease.attempt, 0)
                self.woken.add(lease.group.id)

    def _seek(self, operation: ops.Seek, _: int) -> None:
        group = self.groups.get(operation.group_id)
        if group is None:
            return
        old = group.by_partition[operation.partition_id]
        for lease_id in old.leases:
            del self.leases[lease_id]
        if group.limits is not None:
            group.limits.lanes = None
            for lease_id in old.leases:
                group.limits.refundable.pop(lease_id, None)

        bookkeeping.record_seek(self, group, old, operation.offset, operation.reason)
        new = Cursor(old.partition, operation.offset)
        group.by_partition[operation.partition_id] = group.cursors[old.partition.number] = new
        group.forget_keys(new.partition.base)
        self.woken.add(group.id)
        if group.is_route and group.id in self.routes.by_group:  # replayed messages are not duplicates
            self.routes.by_group[group.id].seen.clear()

    def create_prepared_partition(self, partition_id: int, start: int = 0, end: int = 0) -> PreparedPartition:
        """Create and register the hidden partition for prepared messages."""
        prepared_partition = self.partitions[partition_id] = self.prepared.open(partition_id, start, end)
        self.next_partition_id = max(self.next_partition_id, partition_id + 1)
        return prepared_partition

    def _trim(self, operation: ops.Trim, _: int) -> None:
        partition = self.partitions.get(operation.partition_id)
        if partition is None or operation.start <= partition.start:
            return

        start = operation.start
        bookkeeping.record_trim(self, partition, start, operation.reason)
        partition.trim(start)
        self.grown.add(partition.id)

        for group in partition.queue.groups.values():
            cursor = group.by_partition[partition.id]
            if start <= cursor.floor():
                continue  # all of it is settled
            group.forget_keys(partition.base)
            self._trim_cursor(cursor, start)
            if group.limits is not None and not group.may_have_more():
                group.limits.lanes = None  # After a purge, closed lanes would hold on to their deleted jobs.

    def _trim_cursor(self, cursor: Cursor, start: int) -> None:
        """Remove the offsets below `start` from a cursor and from its leases."""
        in_flight = cursor.pending.size - cursor.waiting.size
        cursor.next = max(cursor.next, start)
        cursor.waiting.trim(start)
        cursor.pending.trim(start)

        # The oldest leases come first, and are most likely to hold the trimmed messages.
        remaining = cursor.pending.size - cursor.waiting.size
        ended = []
        for lease in cursor.leases.values():
            if in_flight == remaining:
                break
            if lease.left[0] < start:
                self._copy_for_snapshots(lease)
                taken = lease.take([(0, start)])
                in_flight -= sum(last - first for first, last in taken)
                self._release_limit_slots(lease, taken)
            if not lease.left:
                ended.append(lease)

        for lease in ended:
            self._end_lease(lease)

    def _create_delayed_partition(self, operation: ops.CreateDelayedPartition, _: int) -> None:
        self.next_partition_id = max(self.next_partition_id, operation.partition_id + 1)
        queue = self.queues_by_id.get(operation.queue_id)
        if queue is not None:
            self.add_delayed_partition(queue, operation.number, operation.partition_id)

    def _leave(self, operation: ops.Leave, _: int) -> None:
        delayed = self.partitions.get(operation.partition_id)
        if not isinstance(delayed, DelayedPartition):
            return

        before = delayed.pending
        for offset in operation.offsets:
            delayed.leave(offset)

        if operation.reason:
            bookkeeping.record(self, delayed, None, before - delayed.pending, operation.reason)
        for gauge in delayed.queue.gauges:
            gauge.changed.add(delayed)

    def _expiring(self, operation: ops.Expiring, _: int) -> None:
        partition = self.partitions.get(operation.partition_id)
        if partition is not None:
            partition.expiring = max(partition.expiring, operation.end)

    def _expire(self, operation: ops.Expire, _: int) -> None:
        group = self.groups[operation.group_id]
        cursor = group.by_partition[operation.partition_id]
        cursor.deliver(operation.start, operation.end)
        bookkeeping.record(self, cursor.partition, group, operation.end - operation.start, DropReason.EXPIRED)
        if cursor.keys is not None:
            cursor.keys.delivered(operation.start, operation.end)
            cursor.keys.settled(operation.start, operation.end)
            self.woken.add(group.id)  # the key's next message may be deliverable now

    def _advance_schedule(self, operation: ops.AdvanceSchedule, _: int) -> None:
        found = self.timetable.by_name.get(operation.name)
        if found is not None:
            next_ms, sent, left_out_ms = operation.next_ms, operation.sent, operation.left_out_ms
            self.timetable.put(msgspec.structs.replace(found, next_ms=next_ms, sent=sent, left_out_ms=left_out_ms))

    def _skip_leases(self, operation: ops.SkipLeases, _: int) -> None:
        self.next_lease_id = operation.next_id
        if operation.books is not None:
            books.load(self, operation.books)
            for queue in self.queues.values():
                backlog.follow_queue(self, queue)

        for group in self.groups.values():
            if group.limits is not None:
                group.limits.lanes = None  # They cannot follow the leases of another leader.

    def _reclaim(self, operation: ops.Reclaim, _: int) -> None:
        self.reclaimed = max(self.reclaimed, operation.before_index)

    def _compact(self, operation: ops.Compact, _: int) -> None:
        if (partition := self.partitions.get(operation.partition_id)) is not None:
            partition.transactions.forget_before(partition.compacted)  # a pass late: readers may hold the old index
            partition.generation, partition.compacted = operation.number, operation.end
            partition.holes, partition.first_index = operation.holes, operation.first_index
            for gauge in partition.queue.gauges:
                gauge.changed.add(partition)


def merged(config: GroupConfig, changes: dict[str, Any]) -> GroupConfig:
    """Return a group's settings with some of them replaced. Raises msgspec.ValidationError for a wrong type."""
    return msgspec.convert({**msgspec.to_builtins(config), **changes}, GroupConfig)


_APPLY: dict[type[ops.Operation], Any] = {
    ops.CreateNamespace: State._create_namespace,
    ops.DeleteNamespace: State._delete_namespace,
    ops.UpdateNamespace: State._update_namespace,
    ops.CreateQueue: State._create_queue,
    ops.UpdateQueue: State._update_queue,
    ops.DeleteQueue: State._delete_queue,
    ops.CreateGroup: State._create_group,
    ops.UpdateGroup: State._update_group,
    ops.Throttle: State._throttle,
    ops.DeleteGroup: State._delete_group,
    ops.Lease: State._lease,
    ops.Settle: State._settle,
    ops.Retry: State._retry,
    ops.Extend: State._extend,
    ops.ReleaseAll: State._release_all,
    ops.Seek: State._seek,
    ops.Trim: State._trim,
    ops.CreateLane: State._create_lane,
    ops.CreateDelayedPartition: State._create_delayed_partition,
    ops.Leave: State._leave,
    ops.OpenProducer: lambda state, operation, _: state.once.open(operation),
    ops.RecordDeduplication: lambda state, operation, now_ms: state.once.remember(operation, now_ms),
    ops.Expiring: State._expiring,
    ops.Expire: State._expire,
    ops.PutSchedule: lambda state, operation, _: state.timetable.put(operation.schedule),
    ops.AdvanceSchedule: State._advance_schedule,
    ops.DropSchedule: lambda state, operation, _: state.timetable.drop(operation.name),
    ops.CreatePreparedPartition: lambda state, operation, _: state.create_prepared_partition(operation.partition_id),
    ops.Prepare: lambda state, operation, now_ms: state.prepared.prepare(operation, now_ms),
    ops.Checked: lambda state, operation, _: state.prepared.checked(operation.transaction_id, operation.next_ms),
    ops.Decide: lambda state, operation, _: state.prepared.decide(operation.transaction_id, operation.committed),
    ops.Generation: lambda *_: None,
    ops.Compact: State._compact,
    ops.CreateCopy: copy_state.apply_create,
    ops.AdvanceCopy: copy_state.apply_advance,
    ops.EndCopy: copy_state.apply_end,
    ops.Select: filter_scan.apply_select,
    ops.Skip: filter_scan.apply_skip,
    ops.DeliverDirect: State._deliver_direct,
    ops.CreateRoute: route.apply_create,
    ops.DeleteRoute: route.apply_delete,
    ops.PauseRoute: route.apply_pause,
    ops.Routed: route.apply_routed,
    ops.SkipLeases: State._skip_leases,
    ops.SetBack: lambda state, operation, _: state.set_back(operation.by_ms),
    ops.Reclaim: State._reclaim,
    ops.PutTopic: State.put_topic,
    ops.AddPartitions: State._add_partitions,
    ops.RecordSequence: State._record_sequence,
    ops.CommitOffset: State._commit_offset,
    ops.InitTransactions: lambda state, operation, now_ms: state.transactions.init(operation, now_ms),
    ops.AddToTransaction: lambda state, operation, now_ms: state.transactions.add(operation, now_ms, state.partitions),
    ops.EndTransaction: lambda state, operation, _: state.transactions.end(operation, state.partitions),
    ops.CountHoles: State._count_holes,
    ops.PutMembers: State._put_members,
    ops.PutGroupSettings: State._put_group_settings,
    ops.MarkGroup: State._mark_group,
    ops.PutLimits: task_limits.apply_put,
    ops.CountStarts: task_limits.apply_count,
    ops.RefundStarts: task_limits.apply_refund,
}
