"""The engine decides every change to messages, queues and groups, without doing any I/O.

A *decision* is a method named `decide_…`, or `tick`. It validates a request, raises the standard's errors, and returns
an `Entry` or an operation. It changes only soft state, which can be rebuilt from the log. The runner then appends the
entry to the log and calls `apply`, all under one lock. A restart applies the same entries again. Times and random
numbers are recorded in the entries, so a replay arrives at the same state.

A message takes this path:

1. `decide_send` gives its batch a place in a partition, and `apply` moves the partition's end.
2. `set_durable` makes it visible.
3. `decide_receive` leases it to a consumer.
4. `decide_ack` settles it.

Read `broker/runner.py` next.

Source for resources: specification 1.0.0, "resource manager"; code table of the HTTP binding.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from math import inf
from typing import Any, Protocol

import msgspec

from openmessaging.broker import backlog, ranges, snapshot
from openmessaging.broker import entry as ops
from openmessaging.broker.atomic import transactions
from openmessaging.broker.atomic.prepared import give_up_overdue
from openmessaging.broker.atomic.transactions import Decision, Settled
from openmessaging.broker.books import SETTLED
from openmessaging.broker.draft import Draft, Limits, no_namespace, queue_named
from openmessaging.broker.entry import AnyOperation, Entry, Expire, Extend, Lease, Placed, Retry, Select, Settle, Skip
from openmessaging.broker.group import Cursor, Group, HeldLease, held_ranges
from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.broker.kafka.transactions import time_out
from openmessaging.broker.limits import claims
from openmessaging.broker.queue import Partition, Queue, check_namespace_config, without_lifted_limits
from openmessaging.broker.queue import check_config as check_queue_config
from openmessaging.broker.receiving import dead_letter, filter_scan, key_order, reserved, throttle
from openmessaging.broker.receiving.filter_scan import FilterScan
from openmessaging.broker.receiving.key_order import InFlight, KeyOrder
from openmessaging.broker.state import Contents, State, merged
from openmessaging.broker.timers import delays, expiry, schedules
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.filters import compile_condition
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.driver.ranges import group_out_of_range
from openmessaging.model.driver.replay import Refused
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.model.jobs.records import NOTES
from openmessaging.model.spi import GroupConfig, OutgoingBatch
from openmessaging.model.timing import MAX_SECONDS, check_nack_delay
from openmessaging.storage.timer_index import TimerIndex

_BACKLOG = 1_000
"""If more messages than this wait for their first attempt, they count as a backlog, and not as released messages."""
_MAX_DEAD_LETTERS = 1_000
"""A tick stops expiring leases after this many dead letters, or when its entry is full."""


Bound = Callable[[int, int, int], int]
"""A size limit: maps (partition id, start, end) to the offset where a lease must end, `start` if nothing fits."""


AddBatch = Callable[[int, int, int, int, int, int], None]
"""Indexes a batch, with the arguments of `PartitionIndexes.add`."""


class Random(Protocol):
    """A source of random numbers."""

    def random(self) -> float:
        """A number from 0 to 1, 1 excluded."""
        ...


class Engine(State):
    """The broker's decision logic. Not thread-safe: its owner holds a lock around every call."""

    def __init__(
        self, contents: Contents, random: Random, limits: Limits | None = None, timers: TimerIndex | None = None
    ) -> None:
        super().__init__()
        self.contents = contents
        self.limits = limits or Limits()
        self.timers = timers or TimerIndex(None, "")
        self.timers.delayed_partitions = self
        self.random = random.random

    def snapshot(self) -> bytes:
        """Return the hard state, encoded in one step. Under a lock, use `snapshot.Capture` instead.

        Raises `Code.STORAGE_SERVICE_ERROR` if the state cannot be encoded.
        """
        return snapshot.Capture(self).encode()

    def restore(self, state: bytes) -> None:
        """Replace the state with a snapshot.

        Raises `Code.UNSUPPORTED_VERSION` for a newer format, and `Code.STORAGE_SERVICE_ERROR` for damaged bytes.
        """
        snapshot.load(self, state)

    def apply_entry(
        self,
        entry: Entry,
        index: int,
        position: int,
        spans: Sequence[tuple[int, int]],
        add: AddBatch,
        body: bytes | None = None,
    ) -> Sequence[tuple[Placed, int]]:
        """Apply an entry to the state and index its batches, whether it is new, replayed or replicated.

        Args:
            entry: The entry.
            index: The entry's index in the log.
            position: The position of the entry's body in the log.
            spans: The start and size of each batch in the body.
            add: Called to index each new batch.
            body: The stored bytes, if timers must be read from them. A new entry has its timers in `Entry.dues`.

        Returns:
            The copies of older batches, with their positions. They may be indexed only once they are durable.
        """
        is_new = self.apply(entry, index)
        if not spans:
            return ()

        copies: list[tuple[Placed, int]] = []
        for number, placed in enumerate(entry.placed):
            start, size = spans[number]
            if not is_new[number]:
                copies.append((placed, position + start))
                continue
            add(placed.partition_id, placed.base_offset, placed.count, position + start, size, placed.store_ms)
            if self.gauges:
                partition = self.partitions[placed.partition_id]
                for gauge in partition.queue.gauges:
                    gauge.add(partition, placed.count, size)
            if body is not None and isinstance(self.partitions[placed.partition_id], DelayedPartition):
                delays.index_stored(self.timers, placed, body[start : start + size])

        return copies

    def check_room(self, queue: str, messages: int, exempt: Sequence[backlog.Gauge] = ()) -> None:
        """Refuse new work for a full queue: see `backlog.check_room`. Do not call it for what accepted work causes."""
        if self.gauges:
            backlog.check_room(self, self.contents, queue, messages, exempt)

    def decide_send(self, now_ms: int, batches: Sequence[OutgoingBatch], *, is_new: bool = True) -> Entry:
        """Give batches their places in one entry, and create their queues on first use.

        Without `is_new`, they follow from accepted work, and a full queue takes them too.

        Raises:
            OMSDestinationException: The namespace does not exist, or the queue does not and `auto_create` is off.
            OMSRuntimeException: There are too many queues (`Code.MAXIMUM_OF_QUEUES_REACHED`), the partition does not
                exist (`Code.BAD_PARAMETER`), or a queue is full (`ErrorKind.QUEUE_FULL`).
        """
        draft = Draft(self, self.limits, now_ms)
        for outgoing in batches:
            if is_new:
                self.check_room(outgoing.destination, outgoing.batch.count)
            draft.send(outgoing)
        return draft.entry()

    def decide_commit(self, now_ms: int, batches: Sequence[OutgoingBatch], settled: Sequence[Settled]) -> Decision:
        """Place batches and settle messages, all or nothing: see `transactions.commit`."""
        return transactions.commit(Draft(self, self.limits, now_ms), self, batches, settled)

    def decide_open_producer(self, now_ms: int, name: str) -> Entry:
        """Open a named producer: see `transactions.open_producer`."""
        return transactions.open_producer(self, now_ms, name, self.random())

    def decide_create_schedule(self, now_ms: int, spec: ScheduleSpec, replace: bool) -> Entry | None:
        """Create a schedule: see `schedules.decide_create`."""
        return schedules.decide_create(self, now_ms, spec, replace, self.random())

    def decide_receive(
        self,
        now_ms: int,
        group: Group,
        max_messages: int,
        bound: Bound,
        remote: bool = False,
        numbers: Collection[int] | None = None,
        holder: int = 0,
    ) -> Entry:
        """Lease up to `max_messages` to a consumer. The entry has no operations if no message is available.

        Due retries alternate with new messages. Partitions are served round robin, and priorities as described in
        `openmessaging.broker.receiving.priority`. A paused group gets nothing, and a group with a rate limit may get
        fewer messages. `numbers` limits the receive to those partitions, in a queue without priorities.

        Raises `Code.DESTINATION_NOT_FOUND` if the group was deleted.
        """
        group = self.groups.get(group.id) or self._current(group)
        if group.throttle is None:
            plan = self.receive(now_ms, group, max_messages, bound, remote, numbers, holder)
            entry = self._with_expired(plan) if plan.expired_count else Entry(now_ms, plan.operations)
        else:
            entry = Entry(now_ms)
            delivered = 0
            allowed = throttle.allowance(group.throttle, now_ms, max_messages)
            if allowed:
                plan = self.receive(now_ms, group, allowed, bound, remote, numbers, holder)
                entry = self._with_expired(plan)
                delivered = allowed - plan.messages
            entry.operations = [*entry.operations, *throttle.after(group.throttle, now_ms, delivered)]

        if group.limits is not None:
            entry.operations = [*entry.operations, *claims.count_starts(group, entry)]
        return entry

    def decide_peek(self, now_ms: int, group: Group, max_messages: int, bound: Bound) -> Entry:
        """Decide like `decide_receive`, but ignore a pause or a rate limit.

        The caller applies the entry only if it has no leases.
        """
        turn = group.turn
        entry = self._with_expired(self.receive(now_ms, group, max_messages, bound))
        group.turn = turn  # a peek does not advance the round robin
        return entry

    def _with_expired(self, plan: FetchPlan) -> Entry:
        """Return the entry for a plan, including the copies of its expired messages."""
        draft = Draft(self, self.limits, plan.now_ms)
        draft.operations += expiry.add_copies(self, draft, plan.operations, plan.group)
        return draft.entry()

    def hold_back(self, now_ms: int, group: Group) -> bool:
        """Return whether a pause or a rate limit forbids a delivery now.

        This also schedules the group's wake-ups: for when its rate limit allows the next delivery, and for when the
        rate limit of a task lets a waiting job start.
        """
        lanes = group.limits.lanes if group.limits else None
        if lanes is not None and lanes.next_opening_ms() > now_ms:
            self.wake_at(lanes.next_opening_ms(), group.id, now_ms)

        until_ms = None if group.throttle is None else throttle.closed_until(group.throttle, now_ms)
        if until_ms is None:
            return False

        if until_ms != inf and self._rate_limit_wakes.get(group.id) != until_ms and group.may_have_more():
            self._rate_limit_wakes[group.id] = int(until_ms)
            self.wake_at(int(until_ms), group.id, now_ms)
        return True

    def receive(
        self,
        now_ms: int,
        group: Group,
        max_messages: int,
        bound: Bound,
        remote: bool = False,
        numbers: Collection[int] | None = None,
        holder: int = 0,
    ) -> FetchPlan:
        """Plan a receive, without copying expired messages.

        Raises `Code.DESTINATION_NOT_FOUND` if the group was deleted.
        """
        group = self.groups.get(group.id) or self._current(group)
        plan = FetchPlan(self.next_lease_id, group, now_ms, max_messages, bound, self.contents, remote, holder)
        condition = group.condition()
        if condition is not None:
            plan.scan = FilterScan(self.contents, condition)

        if group.limits is not None:
            if numbers is not None:
                text = f"the group {group.name} has tasks with limits, so it cannot be read by partition"
                raise bad_argument(text, next_step="Use another group", field="group")
            claims.serve(plan, self.contents)
        elif group.config.order == "key" and not self._rebuild_keys(group):
            # An entry without leases makes the consumer call again at once, as after a filter that found nothing.
            plan.operations.append(Skip(group.id, group.cursors[0].partition.id, []))
        elif group.queue.priority_partitions:
            group.priorities.receive(
                group.queue.levels,
                max_messages,
                lambda number: self._count_deliverable(plan, group, group.cursors[number]),
                lambda numbers, messages: self._serve_some(plan, group, numbers, messages),
            )
        else:
            cursors = group.cursors
            turn = group.turn = (group.turn + 1) % len(cursors)
            if turn:
                cursors = cursors[turn:] + cursors[:turn]
            if numbers is not None:
                cursors = [cursor for cursor in cursors if cursor.partition.number in numbers]
            self._serve(plan, group, cursors)

        if plan.scan is not None:
            filter_scan.settle_missed(plan)
        return plan

    def _current(self, group: Group) -> Group:
        """Look a group up again, since the state may have been restored or the group deleted meanwhile."""
        found = self.groups.get(group.id)
        if found is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"the consumer group {group.name} was deleted", next_step="Subscribe again"
            )
        return found

    def _serve(self, plan: FetchPlan, group: Group, cursors: Sequence[Cursor]) -> None:
        """Lease from the cursors until the plan is full.

        Released messages come first. Then due retries and new messages alternate from one receive to the next.
        """
        if group.config.order == "key":
            for cursor in cursors:
                self._key_order(group, cursor).revoke()

        retrying = [
            cursor for cursor in cursors if cursor.waiting.size and (cursor.keys or cursor.waiting).has_due(plan.now_ms)
        ]
        if not retrying:
            self._serve_new(plan, cursors)
            return

        wanted = plan.messages
        self._serve_retries_behind_backlog(plan, retrying)
        if plan.messages < wanted:
            return

        self._serve_due(plan, retrying, wanted, 0, 0)  # Released messages are due at time 0.

        # Retries and new messages have separate round robins, or a partition might always be asked for the same kind.
        retrying.sort(key=lambda cursor: cursor.last_retry_turn)
        cursors = sorted(cursors, key=lambda cursor: cursor.last_new_turn)
        retries_went_last = max(cursor.last_retry_turn for cursor in cursors) > cursors[-1].last_new_turn
        if retries_went_last:
            self._serve_new(plan, cursors)
            self._serve_due(plan, retrying, wanted, 1, plan.now_ms)
        else:
            self._serve_due(plan, retrying, wanted, 1, plan.now_ms)
            self._serve_new(plan, cursors)

    def _serve_retries_behind_backlog(self, plan: FetchPlan, cursors: Sequence[Cursor]) -> None:
        """Give due retries every other turn where many messages wait ahead of them.

        Withdrawing a job passes over all new messages before it, which then wait as released ones do.
        """
        for cursor in cursors:
            waiting = cursor.waiting
            has_backlog = cursor.keys is None and waiting.size - waiting.retries > _BACKLOG
            if has_backlog and waiting.retries and cursor.last_retry_turn < cursor.last_new_turn:
                spans = waiting.due_retries(plan.now_ms, plan.messages)
                if spans:
                    self._serve_runs(plan, cursor, [(span.start, span.end, span.attempt) for span in spans])
                    return

    def _serve_due(self, plan: FetchPlan, cursors: Sequence[Cursor], wanted: int, first_ms: int, last_ms: int) -> None:
        """Of each cursor's first `wanted` waiting messages, lease those due from `first_ms` to `last_ms`."""
        for cursor in cursors:
            if not plan.open:
                return

            if cursor.keys is not None:
                runs = cursor.keys.pick_due(last_ms, plan.messages)
            else:
                spans = cursor.waiting.due(last_ms, wanted)
                runs = [(span.start, span.end, span.attempt) for span in spans if span.visible_ms >= first_ms]
            self._serve_runs(plan, cursor, runs)

    def _serve_new(self, plan: FetchPlan, cursors: Sequence[Cursor]) -> None:
        """Lease messages that were never delivered."""
        for cursor in cursors:
            if not plan.open:
                return

            if cursor.keys is not None:
                self._serve_runs(plan, cursor, cursor.keys.pick_new(plan.messages))
            elif plan.scan is not None:
                filter_scan.serve_new(plan, cursor, plan.scan)
            elif cursor.next < cursor.partition.visible:
                plan.lease(cursor, cursor.next, cursor.partition.visible, 0)

    def _serve_runs(self, plan: FetchPlan, cursor: Cursor, runs: list[tuple[int, int, int]]) -> None:
        """Lease runs of (start, end, deliveries so far). Those that have waited must still match the filter."""
        for start, end, deliveries in runs:
            if plan.scan is not None and start < cursor.next:
                filter_scan.lease_matching(plan, cursor, plan.scan, start, end, deliveries)
            else:
                plan.lease(cursor, start, end, deliveries)

    def _serve_some(self, plan: FetchPlan, group: Group, numbers: Sequence[int], messages: int) -> int:
        """Lease at most `messages` from the partitions with these numbers, and return how many were leased."""
        wanted = plan.messages
        if not plan.open:
            return 0

        plan.messages = limit = min(messages, wanted)
        self._serve(plan, group, [group.cursors[number] for number in numbers])

        served = limit - plan.messages
        plan.messages = wanted - served
        if served == limit:  # the plan closed only because of the temporary limit
            plan.open = plan.messages > 0
        return served

    def _count_deliverable(self, plan: FetchPlan, group: Group, cursor: Cursor) -> int:
        """Count a cursor's deliverable messages, up to the number wanted."""
        wanted = plan.messages
        if group.config.order == "key":
            return self._key_order(group, cursor).ready(plan.now_ms, wanted)

        due = sum(span.end - span.start for span in cursor.waiting.due(plan.now_ms, wanted))
        return min(due + max(cursor.partition.visible - cursor.next, 0), wanted)

    def _rebuild_keys(self, group: Group) -> bool:
        """Go on with building a group's key order, and return whether it is complete."""
        for cursor in group.cursors:  # first: a new priority partition also replaces the key order of its family
            if cursor.keys is None:
                self._key_order(group, cursor)

        budget = key_order.REBUILT_AT_ONCE
        for cursor in group.cursors:
            keys = self._key_order(group, cursor)
            if not keys.is_complete:
                budget = keys.rebuild(budget)
            if not keys.is_complete:
                return False
        return True

    def _key_order(self, group: Group, cursor: Cursor) -> KeyOrder:
        """Return a cursor's key order. If it is missing, create it for the partition and its priority partitions."""
        if cursor.keys is None:
            family = group.family(cursor.partition.base)
            shared = InFlight() if len(family) > 1 else None
            condition = group.condition()
            misses = FilterScan(self.contents, condition).misses if condition is not None else None
            orders = [KeyOrder(each, self.contents.keys, shared, misses) for each in family]
            for each, keys in zip(family, orders, strict=True):
                each.keys = keys

        assert cursor.keys is not None
        return cursor.keys

    def decide_ack(self, group_id: int, lease_id: int, offsets: Sequence[int] | None) -> Settle:
        """Return the operation that settles some offsets of a lease, or with None all that it still holds.

        Raises `Code.BAD_PARAMETER` if the lease is unknown, has expired, belongs to another group, or does not hold the
        offsets.
        """
        lease = self.held(group_id, lease_id)
        return Settle(lease_id, None if offsets is None else held_ranges(lease, offsets))

    def decide_nack(
        self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str
    ) -> Entry:
        """Retry messages after `delay` seconds, or dead-letter them if this was their last attempt.

        With a `delay` of None, the group's back-off applies. Raises as `decide_ack`, and `Code.BAD_PARAMETER` for a
        delay that is out of range.
        """
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)
        check_nack_delay(delay)

        draft = Draft(self, self.limits, now_ms)
        self._fail(draft, lease, spans, delay, reason)
        return draft.entry()

    def decide_reject(
        self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None, reason: str
    ) -> Entry:
        """Dead-letter messages, even if they have attempts left.

        Unreadable messages are retried instead, as after a nack. Raises as `decide_ack`.
        """
        lease = self.held(group_id, lease_id)
        draft = Draft(self, self.limits, now_ms)
        self._fail(draft, lease, None if offsets is None else held_ranges(lease, offsets), None, reason, last=True)
        return draft.entry()

    def decide_release(self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None) -> Entry:
        """Make unhandled messages visible at once, without counting the attempt. Raises as `decide_ack`."""
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)
        refunds: list[AnyOperation] = [*self._refund_rate(lease, spans), *claims.refund_released(lease, spans)]
        return Entry(now_ms, (Retry(lease_id, spans, 0, counted=False), *refunds))

    def _refund_rate(self, lease: HeldLease, released: list[tuple[int, int]] | None) -> list[ops.Throttle]:
        """Return the operation, if any, that gives back the turns of jobs which are released before they start."""
        group = lease.group
        if group.throttle is None or lease.has_started_job:
            return []

        runs_tasks = f"{group.queue.name}.{group.name}{NOTES}" in self.queues
        if not runs_tasks:
            return []

        count = ranges.size(lease.left) if released is None else sum(end - start for start, end in released)
        return throttle.refund(group, [lease] * count)

    def decide_extend(self, now_ms: int, group_id: int, lease_id: int, invisible_time: float) -> Entry:
        """Set a lease's deadline to `invisible_time` seconds from now.

        Raises as `decide_ack`, and `Code.BAD_PARAMETER` for a time that is out of range.
        """
        self.held(group_id, lease_id)
        if not 0 < invisible_time <= MAX_SECONDS:
            text = f"invisible_time: {invisible_time!r} is not a positive number of seconds, up to a year"
            raise bad_argument(text, field="invisible_time")
        return Entry(now_ms, (Extend(lease_id, now_ms + int(invisible_time * 1000)),))

    def decide_move(
        self,
        now_ms: int,
        group_id: int,
        lease_id: int,
        offsets: Sequence[int] | None,
        target: str | None,
        max_redrives: int,
        allowed: Callable[[str], bool] | None = None,
    ) -> tuple[Entry, list[Refused]]:
        """Redrive dead letters: send them again under their old ids, and settle them here, in one entry.

        They go to `target`, or with None to the queues that they came from. Dead letters that `dead_letter.move`
        refuses stay in the lease. Raises as `decide_ack` and `decide_require_queue`.
        """
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)

        draft = Draft(self, self.limits, now_ms)
        moved = ranges.pairs(lease.left) if spans is None else spans
        refused, returned = dead_letter.move(draft, self.contents, lease, moved, target, max_redrives, allowed)
        for (queue_name, group_name), records in returned.items():
            JobQueues(self, queue_name, group_name).record_retries(draft, records)

        if refused:
            settled = [bound for pair in moved for bound in pair]
            for each in refused:
                ranges.subtract(settled, each.offset, each.offset + 1)
            spans = ranges.pairs(settled)

        if spans != []:
            draft.operations.append(Settle(lease_id, spans))
        return draft.entry(), refused

    def tick(self, now_ms: int) -> Entry | None:
        """End expired leases, end overdue transactions, and wake the groups whose retries are due.

        Returns None if there is nothing to log.
        """
        for group_id in self._wakes.pop_due(now_ms):
            self._rate_limit_wakes.pop(group_id, None)
            self.woken.add(group_id)

        expired: dict[int, HeldLease] = {}
        draft = Draft(self, self.limits, now_ms)
        dead_letters = 0
        for lease in self.deadlines.pop_expired(now_ms):
            if lease.id not in expired:
                expired[lease.id] = lease
                dead_letters += self._fail(draft, lease, None, None, "the lease expired")
            if dead_letters >= _MAX_DEAD_LETTERS or draft.room <= 0:
                break

        # The leases stay in force until the entry is applied, so their deadlines are put back.
        for lease in expired.values():
            self.deadlines.push(lease.deadline_ms, lease.id)

        if draft.operations:
            return draft.entry()
        return give_up_overdue(self, now_ms) or time_out(self, now_ms)

    def prune(self, now_ms: int) -> None:
        """Discard past wake-ups and the deadlines of finished work on a follower. On a leader, decisions do that."""
        while self._wakes.pop_due(now_ms):
            pass
        self.woken.clear()
        self.losses.clear()
        self.next_due()

    def fire(self, now_ms: int) -> Entry | None:
        """Return an entry that sends the delayed and scheduled messages that are due, or None if there are none."""
        draft = Draft(self, self.limits, now_ms)
        delays.fire(self, draft)
        schedules.fire(self, draft)
        return draft.entry() if draft.operations else None

    def next_due(self) -> int | None:
        """Return the time in ms at which `fire` has something to do. It may be in the past."""
        timer = self.timers.next_ms()
        scheduled = self.timetable.next_ms()
        if timer is None:
            return scheduled
        if scheduled is None:
            return timer
        return min(timer, scheduled)

    def next_deadline(self) -> int | None:
        """Return the time in ms at which `tick` has something to do. It may be in the past."""
        expiry = self.deadlines.next_ms()
        wake = self._wakes.next_ms
        if self.prepared.waiting or self.transactions.open:
            give_up = self.prepared.next_end()
            abort = self.transactions.timeouts.earliest()
            return min([time for time in (expiry, wake, give_up, abort) if time is not None], default=None)

        if expiry is None:
            return wake
        if wake is None:
            return expiry
        return min(expiry, wake)

    def _fail(
        self,
        draft: Draft,
        lease: HeldLease,
        spans: list[tuple[int, int]] | None,
        delay: float | None,
        reason: str,
        *,
        last: bool = False,
    ) -> int:
        """Add a retry of failed messages to a draft, or their dead letters. Return the number of dead letters.

        Messages are dead-lettered after their last attempt, or at once with `last`. Those that do not fit the entry
        stay leased: see `ended_ranges`.
        """
        count = 0
        if last or lease.attempt >= lease.group.config.backoff.max_delivery:
            wanted = ranges.pairs(lease.left) if spans is None else spans
            dead_letters = dead_letter.add_dead_letters(draft, self.contents, lease, wanted, reason)
            count = sum(end - start for start, end in dead_letters.done)
            if dead_letters.whole and not dead_letters.damaged:
                draft.operations.append(Settle(lease.id, spans))
                return count

            if dead_letters.done:
                draft.operations.append(Settle(lease.id, dead_letters.done))
            if not dead_letters.damaged:
                return count
            if dead_letters.damaged != wanted:
                spans = dead_letters.damaged  # retry these, so that nothing is lost or blocked

        if delay is None:
            visible_ms = draft.now_ms + lease.group.backoff_ms(lease.attempt, self.random())
        elif delay == 0:  # As after a consumer's crash, the messages keep their place ahead of the new ones.
            visible_ms = 0
        else:
            visible_ms = draft.now_ms + int(delay * 1000)
        draft.operations.append(Retry(lease.id, spans, visible_ms))
        return count

    def held(self, group_id: int, lease_id: int) -> HeldLease:
        """Return a group's lease.

        Raises `Code.BAD_PARAMETER` if the lease is unknown, has expired, or belongs to another group.
        """
        lease = self.leases.get(lease_id)
        if lease is None or lease.group.id != group_id:
            raise self._receipt_error(lease_id, lease)
        return lease

    def _receipt_error(self, lease_id: int, lease: HeldLease | None) -> OMSRuntimeException:
        """Return the error for a receipt whose lease the group does not hold."""
        if lease is not None:
            text = f"the receipt (lease {lease_id}) belongs to group {lease.group.name}"
            step = "Acknowledge with the consumer that received the message"
            return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt", kind=ErrorKind.BAD_ARGUMENT)

        if lease_id < self.next_lease_id:
            text = f"the receipt (lease {lease_id}) has expired, or its messages were already acknowledged or returned"
            step = "Handle the message when it comes again, or ask for a longer invisible time"
            return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt")

        text = f"the receipt (lease {lease_id}) was never issued"
        step = "Use the receipt of a received message"
        return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt", kind=ErrorKind.BAD_ARGUMENT)

    # ---- namespaces, queues and groups ------------------------------------------------------------------------------

    def decide_create_namespace(self, now_ms: int, name: str) -> Entry:
        """Create a namespace. Raises if it exists, or if there are too many namespaces."""
        if name in self.namespaces:
            text = f"the namespace {name} already exists"
            raise error(Code.NAMESPACE_ALREADY_EXISTS, text, next_step="Use it, or choose another name")
        if len(self.namespaces) >= self.limits.max_namespaces:
            text = f"the limit of {self.limits.max_namespaces:,} namespaces is reached"
            raise error(Code.MAXIMUM_OF_NAMESPACES_REACHED, text, next_step="Delete one that is not needed")

        return Entry(now_ms, (ops.CreateNamespace(name),))

    def decide_delete_namespace(self, now_ms: int, name: str) -> Entry:
        """Delete a namespace. Raises if it does not exist, or still has queues."""
        self.check_namespace(name)
        count = sum(queue.namespace == name for queue in self.queues.values())
        if count:
            raise error(Code.BAD_REQUEST, f"the namespace {name} has {count} queue(s)", next_step="Delete them first")
        return Entry(now_ms, (ops.DeleteNamespace(name),))

    def decide_update_namespace(self, now_ms: int, name: str, config: dict[str, Any]) -> Entry | None:
        """Change the given settings of a namespace. Return None if nothing changes.

        Raises as `check_namespace`, and `Code.BAD_PARAMETER` for invalid settings.
        """
        self.check_namespace(name)
        check_namespace_config(config)

        present = self.namespaces[name]
        if all(present.get(setting) == value for setting, value in config.items()):
            return None
        return Entry(now_ms, (ops.UpdateNamespace(name, config),))

    def check_namespace(self, name: str) -> None:
        """Raise `Code.NAMESPACE_NOT_FOUND` if a namespace does not exist."""
        if name not in self.namespaces:
            raise no_namespace(name)

    def decide_create_queue(self, now_ms: int, name: str, partitions: int, config: dict[str, Any]) -> Entry:
        """Create a queue.

        Raises:
            OMSDestinationException: The queue exists, or its namespace does not.
            OMSRuntimeException: There are too many queues (`Code.MAXIMUM_OF_QUEUES_REACHED`), or the number of
                partitions is invalid (`Code.BAD_PARAMETER`).
        """
        draft = Draft(self, self.limits, now_ms)
        draft.create_queue(name, partitions, config)
        return draft.entry()

    def decide_require_queue(self, now_ms: int, name: str) -> Entry | None:
        """Create a queue on first use. Return None if it exists.

        Raises:
            OMSDestinationException: `auto_create` is off, or the namespace does not exist.
            OMSRuntimeException: There are too many queues (`Code.MAXIMUM_OF_QUEUES_REACHED`).
        """
        draft = Draft(self, self.limits, now_ms)
        draft.require_queue(name)
        return draft.entry() if draft.operations else None

    def decide_update_queue(self, now_ms: int, name: str, config: dict[str, Any]) -> Entry:
        """Change the given settings of a queue. Raises as `queue`, and `Code.BAD_PARAMETER` for invalid settings."""
        queue = self.queue(name)
        check_queue_config({**queue.config, **config})
        if queue.compact and not config.get("compact", True):
            text = f"{name} is compacted, which cannot be undone"
            raise bad_argument(text, next_step="Copy it to another queue", field="compact")
        if config.get("compact") and queue.priority_partitions:
            text = f"{name} has messages of several priorities and cannot be compacted"
            raise bad_argument(text, next_step="Create another queue with compact=True", field="compact")
        return Entry(now_ms, (ops.UpdateQueue(queue.id, without_lifted_limits(config, queue.config)),))

    def decide_delete_queue(self, now_ms: int, name: str) -> Entry:
        """Delete a queue and its groups. Dead-letter queues are kept, since their messages were not handled.

        Raises as `queue`, and `Code.BAD_REQUEST` if the queue is the source or target of a route.
        """
        self.routes.check_unused(name)

        # The offsets of a copy that is under way would mean nothing in the next queue of this name.
        ended = [each.name for each in self.copies.values() if name in (each.source, each.target) and each.info.left]
        return Entry(now_ms, (*map(ops.EndCopy, ended), ops.DeleteQueue(self.queue(name).id)))

    def decide_purge(self, now_ms: int, name: str) -> Entry:
        """Drop all durable messages of a queue, including the delayed ones. Raises as `queue`."""
        queue = self.queue(name)
        trims = [ops.Trim(each.id, each.visible, DropReason.PURGED) for each in queue.all_partitions()]
        return Entry(now_ms, trims)

    def decide_create_group(
        self, now_ms: int, queue: str, name: str, config: GroupConfig, starts: Sequence[int] | None = None
    ) -> Entry:
        """Create a consumer group, and its queue on first use. An existing group keeps its settings.

        The group starts at `config.start`, or at the offsets in `starts`, one per partition. A start time requires
        `starts`. Raises as `decide_require_queue`, and `Code.BAD_PARAMETER` for invalid settings.
        """
        found = self.queues.get(queue)
        if found is not None and name in found.groups:
            return Entry(now_ms)

        check_config(config)
        draft = Draft(self, self.limits, now_ms)
        if found is None:
            draft.require_queue(queue)
            queue_id = self.next_queue_id
            offsets = [0] * draft.partitions(queue)
        else:
            queue_id = found.id
            offsets = place(found, config.start if starts is None else starts)

        settings = msgspec.to_builtins(config)
        draft.operations.append(ops.CreateGroup(queue_id, self.next_group_id, name, settings, offsets))
        return draft.entry()

    def decide_update_group(self, now_ms: int, queue: str, name: str, config: dict[str, Any]) -> Entry:
        """Change the given settings of a group.

        Raises as `group`, and `Code.BAD_PARAMETER` for invalid settings or a change of `order`.
        """
        group = self.group(queue, name)
        try:
            new = merged(group.config, config)
        except msgspec.ValidationError as cause:
            raise bad_argument(f"settings of group {name}: {cause}") from cause

        check_config(new)
        if new.order != group.config.order:
            text = f"group {name} has the order {group.config.order!r}, which cannot be changed"
            raise bad_argument(text, next_step="Delete the group and create it again", field="order")
        return Entry(now_ms, (ops.UpdateGroup(group.id, config),))

    def decide_pause_group(self, now_ms: int, queue: str, name: str, paused: bool) -> Entry | None:
        """Pause or resume a group. Return None if nothing changes.

        Raises as `group`, and `Code.BAD_PARAMETER` for the group of a route.
        """
        group = self.group(queue, name)
        self.routes.check_free(group.id, next_step="Pause the route: oms route pause")
        return throttle.decide_pause(now_ms, group, paused)

    def decide_limit_group(self, now_ms: int, queue: str, name: str, rate_limit: float | None) -> Entry | None:
        """Set or remove a group's rate limit. Return None if nothing changes.

        Raises as `group`, and `Code.BAD_PARAMETER` for the group of a route or a rate that is out of range.
        """
        group = self.group(queue, name)
        self.routes.check_free(group.id, next_step="Limit the groups of its targets")
        return throttle.decide_limit(now_ms, group, rate_limit)

    def decide_delete_group(self, now_ms: int, queue: str, name: str) -> Entry:
        """Delete a group, but not its dead-letter queue.

        Raises as `group`, and `Code.BAD_PARAMETER` for the group of a route.
        """
        group = self.group(queue, name)
        self.routes.check_free(group.id)
        return Entry(now_ms, (ops.DeleteGroup(group.id),))

    def decide_seek(
        self, now_ms: int, group: Group, to: str | Sequence[int | None], *, is_progress: bool = False
    ) -> Entry:
        """Move a group to another position. Its leases on the moved partitions end, so old receipts are refused.

        `to` is `earliest`, `latest`, `offset:<n>`, or one offset per partition, where None leaves that partition
        unchanged. Offsets are clamped to each partition's start and end. The messages that it passes count as skipped,
        or with `is_progress` as settled.

        Raises `Code.BAD_PARAMETER` for any other position.
        """
        reason = SETTLED if is_progress else ""
        if isinstance(to, str):
            wanted: Sequence[int | None] = place(group.queue, to)
        else:
            offsets = place(group.queue, [0 if offset is None else offset for offset in to])
            given = [*to, *[None] * (len(offsets) - len(to))]  # partitions created since the lookup stay
            wanted = [None if each is None else offset for each, offset in zip(given, offsets, strict=True)]

        cursors = zip(group.cursors, wanted, strict=True)
        moves = [(cursor.partition.id, offset) for cursor, offset in cursors if offset is not None]
        return Entry(now_ms, [ops.Seek(group.id, partition_id, offset, reason) for partition_id, offset in moves])

    def decide_release_all(self, now_ms: int) -> Entry | None:
        """After a restart, release all leases except those of other processes.

        Messages become visible at once, with the attempt counted. Those on their last attempt are dead-lettered first,
        which may take several entries: call again until this returns None.
        """
        local_leases = [lease for lease in self.leases.values() if not lease.remote]
        if not local_leases:
            return None

        draft = Draft(self, self.limits, now_ms)
        for lease in local_leases:
            if lease.attempt < lease.group.config.backoff.max_delivery:
                continue
            if draft.room <= 0:
                return draft.entry()

            spans = ranges.pairs(lease.left)
            reason = "the process that held the lease ended"
            dead_letters = dead_letter.add_dead_letters(draft, self.contents, lease, spans, reason)
            if dead_letters.done:
                settled = None if dead_letters.done == spans else dead_letters.done
                draft.operations.append(ops.Settle(lease.id, settled))
            if not dead_letters.whole:
                return draft.entry()

        has_remote_leases = len(local_leases) < len(self.leases)
        draft.operations.append(ops.ReleaseAll(keep_remote=has_remote_leases))
        return draft.entry()

    def queue(self, name: str) -> Queue:
        """Return a queue by its full name. Raises `Code.DESTINATION_NOT_FOUND` if it does not exist."""
        return queue_named(self, name)

    def group(self, queue: str, name: str) -> Group:
        """Return a group of a queue. Raises `Code.DESTINATION_NOT_FOUND` if either does not exist."""
        group = self.queue(queue).groups.get(name)
        if group is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"{queue} has no consumer group {name}", next_step="See `oms group list`"
            )
        return group


class FetchPlan:
    """Collects the `operations` of one receive: its leases, and the settlements of the messages that it skips."""

    __slots__ = (
        "_bound",
        "_contents",
        "_lease_id",
        "_lifetime_ms",
        "expired_count",
        "group",
        "holder",
        "messages",
        "now_ms",
        "open",
        "operations",
        "remote",
        "scan",
    )

    def __init__(
        self,
        lease_id: int,
        group: Group,
        now_ms: int,
        messages: int,
        bound: Bound,
        contents: Contents,
        remote: bool = False,
        holder: int = 0,
    ) -> None:
        self.operations: list[AnyOperation] = []
        self.messages = messages
        """How many more messages may be leased."""
        self.now_ms = now_ms
        self.open = messages > 0
        """False once the plan has reached its limit of messages, bytes or expired messages."""
        self._lease_id = lease_id
        self.group = group
        self.remote = remote
        """Whether the consumer is in another process than the store."""
        self.holder = holder
        """As in `Lease`."""
        self.scan: FilterScan | None = None
        """The scan for the group's filter, if any."""
        self._lifetime_ms = int(group.config.invisible_time * 1000)
        self._bound = bound
        self._contents = contents
        self.expired_count = 0  # bounded, since each is decoded under the lock

    def lease(self, cursor: Cursor, start: int, end: int, deliveries: int) -> None:
        """Lease the offsets `[start, end)` until the plan is full. They were delivered `deliveries` times before."""
        partition = cursor.partition
        deadline_ms = self.now_ms + self._lifetime_ms
        while self.open and start < end:
            # Find where the next lease stops. Compaction and Kafka's transactions leave holes: offsets with no message.
            holes: list[tuple[int, int]] = []
            if start < partition.compacted or start < partition.transactions.end:
                stop, holes = self._contents.live(partition.id, start, end, self.messages)
            else:
                stop = min(end, start + self.messages)

            # Skip the messages that were redriven to another group, or stop before them.
            if partition.reserved:
                others = next(reserved.for_others(partition.reserved, self.group.name, start, end), None)
                if others is not None:
                    if others[0] == start:
                        self.skip(cursor, [others])
                        start = others[1]
                        continue
                    stop = min(stop, others[0])

            stop = self._bound(partition.id, start, stop)
            if stop <= start:  # The size limit is reached.
                self.open = False
                return

            # Settle expired messages instead of leasing them. Holes cannot expire, so they are taken separately.
            may_expire = partition.clean_end <= start < partition.expiring
            if may_expire and holes and start < partition.compacted:
                hole_start, hole_end = holes[0]
                may_expire = start < hole_start
                stop = min(stop, hole_start if may_expire else hole_end)
            if may_expire:
                stop, has_expired = expiry.first_run(self._contents, partition.id, start, stop, self.now_ms)
                if has_expired:
                    self.operations.append(Expire(self.group.id, partition.id, start, stop))
                    self.expired_count += stop - start
                    start = stop
                    self.open = self.expired_count < expiry.PER_RECEIVE
                    continue

            operation = Lease(
                self._lease_id,
                self.group.id,
                partition.id,
                start,
                stop,
                deliveries + 1,
                deadline_ms,
                self.remote,
                self.holder,
            )
            self.operations.append(operation)
            if holes:  # They are settled at once, and do not count as messages.
                holes = [(first, min(last, stop)) for first, last in holes if first < stop]
                self.operations.append(Settle(self._lease_id, holes, _cause_of_hole(partition, start)))
                self.messages += sum(last - first for first, last in holes)

            self._lease_id += 1
            self.messages -= stop - start
            self.open = self.messages > 0
            start = stop

    def join_last_leases(self) -> None:
        """Make one lease of the last two operations, if they lease adjacent messages for the same attempt."""
        match self.operations[-2:]:
            case [Lease() as first, Lease() as last]:
                is_adjacent = first.partition_id == last.partition_id and first.end == last.start
                if is_adjacent and first.attempt == last.attempt:
                    self.operations[-2:] = [msgspec.structs.replace(first, end=last.end)]
                    self._lease_id -= 1

    def select(self, cursor: Cursor, reached: int, found: list[int]) -> None:
        """Put the messages that match a filter into one lease, and settle the other new messages below `reached`.

        `found` has the matches as bounds (see `ranges`). If a match exceeds the size limit, it and everything after it
        is left for the next receive.
        """
        kept: list[int] = []
        for start, end in ranges.pairs(found):
            stop = self._end_that_fits(cursor.partition.id, start, end)
            if stop > start:
                kept += (start, stop)
            if stop < end:
                reached = stop
                self.open = False
                break

        if reached == cursor.next:
            return

        lease_id = self._lease_id if kept else 0
        deadline_ms = self.now_ms + self._lifetime_ms
        partition_id = cursor.partition.id
        select = Select(lease_id, self.group.id, partition_id, reached, kept, deadline_ms, self.remote, self.holder)
        self.operations.append(select)
        if kept:
            self._lease_id += 1
            self.messages -= ranges.size(kept)
            self.open = self.open and self.messages > 0

    def skip(self, cursor: Cursor, spans: list[tuple[int, int]]) -> None:
        """Settle unleased messages without delivering them."""
        if spans:
            self.operations.append(Skip(self.group.id, cursor.partition.id, spans))

    def _end_that_fits(self, partition_id: int, start: int, end: int) -> int:
        """Return the offset up to which `[start, end)` fits the size limit."""
        while start < end:
            stop = self._bound(partition_id, start, end)
            if stop <= start:
                break
            start = stop
        return start


def _cause_of_hole(partition: Partition, offset: int) -> DropReason:
    return DropReason.COMPACTED if offset < partition.compacted else DropReason.ABORTED


def ended_ranges(entry: Entry, lease_id: int) -> list[tuple[int, int]] | None:
    """Return the ranges of a lease that an entry settles or retries. None means the whole lease.

    Dead letters that did not fit the entry remain leased, for the next entry.
    """
    found: list[tuple[int, int]] = []
    for operation in entry.operations:
        if isinstance(operation, Settle | Retry) and operation.lease_id == lease_id:
            if operation.ranges is None:
                return None
            found += operation.ranges
    return found


def place(queue: Queue, to: str | Sequence[int]) -> list[int]:
    """Resolve a position (see `decide_seek`) to one offset per partition, clamped to the partition's bounds.

    Raises `Code.BAD_PARAMETER` if the position is invalid.
    """
    partitions = queue.partitions
    if to == "earliest":
        return [partition.start for partition in partitions]
    if to == "latest":
        return [partition.stable_end for partition in partitions]
    if isinstance(to, str):
        kind, _, number = to.partition(":")
        if kind != "offset" or not number.isascii() or not number.isdigit():
            text = f"invalid position {to!r}"
            raise bad_argument(text, next_step="Give earliest, latest, offset:<n> or ts:<ms>", field="start")
        to = [int(number)] * len(partitions)
    fewest = 1 if queue.topic else queue.count  # A Kafka topic may have gained partitions.
    if not fewest <= len(to) <= len(partitions):
        raise bad_argument(f"{len(to)} offsets were given for {len(partitions)} partitions", field="start")

    given = [*to, *(each.start for each in partitions[len(to) :])]  # partitions created since the lookup
    return [min(max(offset, each.start), each.stable_end) for offset, each in zip(given, partitions, strict=True)]


def check_config(config: GroupConfig) -> None:
    """Raise `Code.BAD_PARAMETER` for the first setting of a group that is out of range."""
    if wrong := group_out_of_range(config):
        raise wrong[0].error()

    if config.filter:
        compile_condition(config.filter)
