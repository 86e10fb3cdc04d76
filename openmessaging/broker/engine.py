"""The engine: decides every change to messages, queues and groups, without doing any I/O.

A *decision* (`decide_…`, `tick`) validates, raises the standard's errors, and returns an `Entry` or an operation; it
changes only soft state. The runner appends the entry to the log and calls `apply`, under one lock; a restart applies
the same entries again. Times are passed in as `now_ms` and recorded in the entries, as are random numbers.

A message's path: `decide_send` places its batch, `apply` moves the partition's end, `set_durable` makes it visible,
`decide_receive` leases it, `decide_ack` settles it. Read `broker/runner.py` next.

Source for resources: specification 1.0.0, "resource manager"; code table of the HTTP binding.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from math import inf
from typing import Any, Protocol

import msgspec

from openmessaging.broker import entry as ops
from openmessaging.broker import ranges, snapshot
from openmessaging.broker.atomic import transactions
from openmessaging.broker.atomic.transactions import Decision, Settled
from openmessaging.broker.draft import Draft, Limits, no_namespace, queue_named
from openmessaging.broker.entry import AnyOperation, Entry, Expire, Extend, Lease, Placed, Retry, Select, Settle, Skip
from openmessaging.broker.group import Cursor, Group, HeldLease, held_ranges
from openmessaging.broker.kafka.transactions import time_out
from openmessaging.broker.limits import claims
from openmessaging.broker.queue import Queue
from openmessaging.broker.queue import check_config as check_queue_config
from openmessaging.broker.receiving import dead_letter, filter_scan, key_order, reserved, throttle
from openmessaging.broker.receiving.filter_scan import FilterScan
from openmessaging.broker.receiving.key_order import InFlight, KeyOrder
from openmessaging.broker.state import Contents, State, merged
from openmessaging.broker.timers import delays, expiry, schedules
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.filters import compile_condition
from openmessaging.model.driver.replay import Refused
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.model.limits import MAX_BATCH_BYTES
from openmessaging.model.spi import GroupConfig, OutgoingBatch
from openmessaging.model.timing import MAX_SECONDS, check_nack_delay
from openmessaging.storage.timer_index import TimerIndex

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
        """Return the hard state, encoded at once. Under a lock, use `snapshot.Capture`. Raises 1501."""
        return snapshot.Capture(self).encode()

    def restore(self, state: bytes) -> None:
        """Continue from a snapshot. Raises OMSRuntimeException 1101 for a newer format, 1501 for damaged bytes."""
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
            entry: the entry.
            index: its index in the log.
            position: the position of its body.
            spans: start and size of each batch in the body.
            add: called for each new batch.
            body: the stored bytes, if timers are to be read from them. A new entry has them in `Entry.dues`.

        Returns the copies of older batches with their positions. They may be indexed only once they are durable.
        """
        new = self.apply(entry, index)
        if not spans:
            return ()
        copies: list[tuple[Placed, int]] = []
        for at, placed in enumerate(entry.placed):
            start, size = spans[at]
            if not new[at]:
                copies.append((placed, position + start))
                continue
            add(placed.partition_id, placed.base_offset, placed.count, position + start, size, placed.store_ms)
            if body is not None and isinstance(self.partitions[placed.partition_id], DelayedPartition):
                delays.index_stored(self.timers, placed, body[start : start + size])
        return copies

    def decide_send(self, now_ms: int, batches: Sequence[OutgoingBatch]) -> Entry:
        """Place batches atomically, creating queues on first use.

        Raises 1404 (creating is off), 1405 (no such namespace), 1416 (maximum of queues), 1418 (no such partition).
        """
        if len(batches) == 1:
            outgoing = batches[0]
            queue = self.queues.get(outgoing.destination)
            plain = outgoing.priority is None and outgoing.timing is None and outgoing.batch.size <= MAX_BATCH_BYTES
            if queue is not None and plain and not queue.compact:
                number = outgoing.partition
                if number is None:
                    number = queue.next_partition()
                if 0 <= number < queue.count:
                    partition = queue.partitions[number]
                    batch = outgoing.batch
                    return Entry(now_ms, (), (Placed(partition.id, partition.end, batch.count, now_ms),), (batch,))
        draft = Draft(self, self.limits, now_ms)
        for outgoing in batches:
            draft.send(outgoing)
        return draft.entry()

    def decide_commit(self, now_ms: int, batches: Sequence[OutgoingBatch], settled: Sequence[Settled]) -> Decision:
        """Place batches and settle messages, all or nothing: see `transactions.commit`."""
        return transactions.commit(Draft(self, self.limits, now_ms), self, batches, settled, self.held)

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
        """Lease up to `max_messages`. Due retries and new messages take turns. Partitions are served round robin,
        priorities as in `openmessaging.broker.receiving.priority`. A pause allows none, a rate limit perhaps fewer.
        `numbers` limits the partitions of a queue without priorities.

        The entry has no operations if nothing is available. Raises 1404 if the group was deleted.
        """
        group = self.groups.get(group.id) or self._current(group)
        if group.throttle is None:
            plan = self.receive(now_ms, group, max_messages, bound, remote, numbers, holder)
            entry = self._with_expired(plan) if plan.expired_count else Entry(now_ms, plan.operations)
        else:
            entry, delivered = Entry(now_ms), 0
            if allowed := throttle.allowance(group.throttle, now_ms, max_messages):
                plan = self.receive(now_ms, group, allowed, bound, remote, numbers, holder)
                entry, delivered = self._with_expired(plan), allowed - plan.messages
            entry.operations = [*entry.operations, *throttle.after(group.throttle, now_ms, delivered)]

        if group.limits is not None:
            entry.operations = [*entry.operations, *claims.count_starts(group, entry)]
        return entry

    def decide_peek(self, now_ms: int, group: Group, max_messages: int, bound: Bound) -> Entry:
        """As `decide_receive`, regardless of a pause or a rate limit. Apply the entry only if it has no leases."""
        turn = group.turn
        entry = self._with_expired(self.receive(now_ms, group, max_messages, bound))
        group.turn = turn  # a peek does not advance the round robin
        return entry

    def _with_expired(self, plan: FetchPlan) -> Entry:
        """The entry of a plan, with the copies of its expired messages."""
        draft = Draft(self, self.limits, plan.now_ms)
        draft.operations += expiry.add_copies(self, draft, plan.operations, plan.group)
        return draft.entry()

    def hold_back(self, now_ms: int, group: Group) -> bool:
        """Whether a pause or a rate limit forbids a delivery now. If so, the group is woken when that ends.

        It is also woken when the rate of a task next lets a waiting job start.
        """
        lanes = group.limits.lanes if group.limits else None
        if lanes is not None and lanes.next_opening_ms() > now_ms:
            self.wake_at(lanes.next_opening_ms(), group.id, now_ms)

        until_ms = None if group.throttle is None else throttle.closed_until(group.throttle, now_ms)
        if until_ms is None:
            return False
        if until_ms != inf and self._turns.get(group.id) != until_ms and group.may_have_more():
            self._turns[group.id] = int(until_ms)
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
        """Plan a receive, without copying expired messages. Raises 1404 if the group was deleted."""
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
                lambda number: self._ready(plan, group, group.cursors[number]),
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
        """Look a group up again, since the state may have been restored meanwhile. Raises 1404."""
        found = self.groups.get(group.id)
        if found is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"the consumer group {group.name} was deleted", next_step="Subscribe again"
            )
        return found

    def _serve(self, plan: FetchPlan, group: Group, cursors: Sequence[Cursor]) -> None:
        """Lease from the cursors until the plan is full: released messages, then retries and new ones in turn."""
        if group.config.order == "key":
            for cursor in cursors:
                self._keys(group, cursor).revoke()

        retrying = [
            cursor for cursor in cursors if cursor.waiting.size and (cursor.keys or cursor.waiting).has_due(plan.now_ms)
        ]
        if not retrying:
            self._serve_new(plan, cursors)
            return

        wanted = plan.messages
        self._serve_due(plan, retrying, wanted, 0, 0)  # Released messages are due at time 0.

        # Each kind has its own round robin. In a shared one, a partition might always get the same kind of turn.
        retrying.sort(key=lambda cursor: cursor.last_retry_turn)
        cursors = sorted(cursors, key=lambda cursor: cursor.last_new_turn)
        retries_went_last = max(cursor.last_retry_turn for cursor in cursors) > cursors[-1].last_new_turn
        if retries_went_last:
            self._serve_new(plan, cursors)
            self._serve_due(plan, retrying, wanted, 1, plan.now_ms)
        else:
            self._serve_due(plan, retrying, wanted, 1, plan.now_ms)
            self._serve_new(plan, cursors)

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
        """As `_serve`, from partitions by number, at most N messages; returns how many."""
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

    def _ready(self, plan: FetchPlan, group: Group, cursor: Cursor) -> int:
        """Count a cursor's deliverable messages, up to the number wanted."""
        wanted = plan.messages
        if group.config.order == "key":
            return self._keys(group, cursor).ready(plan.now_ms, wanted)
        due = sum(span.end - span.start for span in cursor.waiting.due(plan.now_ms, wanted))
        return min(due + max(cursor.partition.visible - cursor.next, 0), wanted)

    def _rebuild_keys(self, group: Group) -> bool:
        """Go on with building a group's key order, and return whether it is complete."""
        for cursor in group.cursors:  # first: a new priority partition also replaces the key order of its family
            if cursor.keys is None:
                self._keys(group, cursor)

        budget = key_order.REBUILT_AT_ONCE
        for cursor in group.cursors:
            keys = self._keys(group, cursor)
            if not keys.is_complete:
                budget = keys.rebuild(budget)
            if not keys.is_complete:
                return False
        return True

    def _keys(self, group: Group, cursor: Cursor) -> KeyOrder:
        """A cursor's key order, created together for a partition and its priority partitions if missing."""
        if cursor.keys is None:
            family = group.family(cursor.partition.base)
            shared = InFlight() if len(family) > 1 else None
            condition = group.condition()
            misses = FilterScan(self.contents, condition).misses if condition is not None else None
            made = [KeyOrder(each, self.contents.keys, shared, misses) for each in family]
            for each, keys in zip(family, made, strict=True):
                each.keys = keys
        assert cursor.keys is not None
        return cursor.keys

    def decide_ack(self, group_id: int, lease_id: int, offsets: Sequence[int] | None) -> Settle:
        """Settle offsets of a lease, None: all that is left. Apply it in an entry.

        Raises 1418 for a lease that is unknown, expired, or another group's, and for offsets it does not hold any more.
        """
        lease = self.held(group_id, lease_id)
        return Settle(lease_id, None if offsets is None else held_ranges(lease, offsets))

    def decide_nack(
        self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str
    ) -> Entry:
        """Nack messages: retry them after `delay` seconds (None: the group's back-off), or dead-letter them after the
        last attempt. Raises 1418 as `decide_ack`, and for a delay out of range."""
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)
        check_nack_delay(delay)
        draft = Draft(self, self.limits, now_ms)
        self._fail(draft, lease, spans, delay, reason)
        return draft.entry()

    def decide_reject(
        self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None, reason: str
    ) -> Entry:
        """Dead-letter messages regardless of remaining attempts; unreadable ones are retried as after a nack. Raises
        1418 as `decide_ack`."""
        lease = self.held(group_id, lease_id)
        draft = Draft(self, self.limits, now_ms)
        self._fail(draft, lease, None if offsets is None else held_ranges(lease, offsets), None, reason, last=True)
        return draft.entry()

    def decide_release(self, now_ms: int, group_id: int, lease_id: int, offsets: Sequence[int] | None) -> Entry:
        """Release unhandled messages: visible at once, the attempt not counted. Raises as `decide_ack`."""
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)
        return Entry(now_ms, (Retry(lease_id, spans, 0, counted=False), *claims.refund_released(lease, spans)))

    def decide_extend(self, now_ms: int, group_id: int, lease_id: int, invisible_time: float) -> Entry:
        """Set a lease's deadline, in seconds from now. Raises 1418 as `decide_ack`, and for a time out of range."""
        self.held(group_id, lease_id)
        if not 0 < invisible_time <= MAX_SECONDS:
            text = f"invisible_time: {invisible_time!r} is not over 0 and at most a year, in seconds"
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
        """Redrive dead letters: send them to `target` (None: where each came from) under their old ids, and settle
        them here, in one entry. Those that are refused stay in the lease, see `dead_letter.move`.

        Raises 1418 as `decide_ack`, 1404, 1405, 1416.
        """
        lease = self.held(group_id, lease_id)
        spans = None if offsets is None else held_ranges(lease, offsets)
        draft = Draft(self, self.limits, now_ms)
        moved = ranges.pairs(lease.left) if spans is None else spans
        refused = dead_letter.move(draft, self.contents, lease, moved, target, max_redrives, allowed)
        if refused:
            settled = [bound for pair in moved for bound in pair]
            for each in refused:
                ranges.subtract(settled, each.offset, each.offset + 1)
            spans = ranges.pairs(settled)
        if spans != []:
            draft.operations.append(Settle(lease_id, spans))
        return draft.entry(), refused

    def tick(self, now_ms: int) -> Entry | None:
        """End expired leases, roll back overdue transactions, and wake groups with due retries. None if there is
        nothing to log."""
        for group_id in self._wakes.pop_due(now_ms):
            self._turns.pop(group_id, None)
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
        for lease in expired.values():  # until the entry is applied they are held
            self.deadlines.push(lease.deadline_ms, lease.id)

        draft.operations.extend(self.prepared.overdue(now_ms))
        return draft.entry() if draft.operations else time_out(self, now_ms)

    def prune(self, now_ms: int) -> None:
        """Discard past wake-ups and the deadlines of finished work, on a follower. On a leader, decisions do."""
        while self._wakes.pop_due(now_ms):
            pass
        self.woken.clear()
        self.next_due()

    def fire(self, now_ms: int) -> Entry | None:
        """Send due delayed and scheduled messages; None if there are none."""
        draft = Draft(self, self.limits, now_ms)
        delays.fire(self, draft)
        schedules.fire(self, draft)
        return draft.entry() if draft.operations else None

    def next_due(self) -> int | None:
        """When `fire` has something to do, in ms; may be in the past."""
        timer, scheduled = self.timers.next_ms(), self.timetable.next_ms()
        if timer is None or scheduled is None:
            return scheduled if timer is None else timer
        return min(timer, scheduled)

    def next_deadline(self) -> int | None:
        """When `tick` has something to do, in ms; may be in the past."""
        expiry = self.deadlines.next_ms()
        wake = self._wakes.next_ms
        if self.prepared.waiting or self.transactions.open:
            rollback = self.prepared.next_end()
            abort = self.transactions.timeouts.earliest()
            return min([time for time in (expiry, wake, rollback, abort) if time is not None], default=None)
        if expiry is None or wake is None:
            return wake if expiry is None else expiry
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
        """Schedule a retry, or dead-letter after the last attempt (forced by `last`); return the dead-letter count.
        Messages that do not fit the entry stay leased: see `ended_ranges`."""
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
        wait_ms = lease.group.backoff_ms(lease.attempt, self.random()) if delay is None else int(delay * 1000)
        visible_ms = draft.now_ms + wait_ms
        if delay == 0:  # as for a crashed consumer: the messages keep their place ahead of the new ones
            visible_ms = 0
        draft.operations.append(Retry(lease.id, spans, visible_ms))
        return count

    def held(self, group_id: int, lease_id: int) -> HeldLease:
        """A lease of a group. Raises 1418 when it is unknown, expired, or another group's."""
        lease = self.leases.get(lease_id)
        if lease is None or lease.group.id != group_id:
            raise self._not_held(lease_id, lease)
        return lease

    def _not_held(self, lease_id: int, lease: HeldLease | None) -> OMSRuntimeException:
        if lease is not None:
            text = f"the receipt (lease {lease_id}) belongs to group {lease.group.name}"
            step = "Acknowledge with the consumer that received the message"
            return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt", kind=ErrorKind.BAD_ARGUMENT)
        if lease_id < self.next_lease_id:
            text = f"the receipt (lease {lease_id}) has expired, or its messages are settled or given back already"
            step = "Handle the message when it comes again, or ask for a longer invisible time"
            return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt")
        text, step = f"the receipt (lease {lease_id}) was never issued", "Use the receipt of a received message"
        return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt", kind=ErrorKind.BAD_ARGUMENT)

    # ---- namespaces, queues and groups ------------------------------------------------------------------------------

    def decide_create_namespace(self, now_ms: int, name: str) -> Entry:
        """Create a namespace. Raises 1407 if it exists, 1417 at the maximum."""
        if name in self.namespaces:
            text = f"the namespace {name} is there already"
            raise error(Code.NAMESPACE_ALREADY_EXISTS, text, next_step="Use it, or choose another name")
        if len(self.namespaces) >= self.limits.max_namespaces:
            text = f"there are {self.limits.max_namespaces:,} namespaces"
            raise error(Code.MAXIMUM_OF_NAMESPACES_REACHED, text, next_step="Delete one that is not needed")
        return Entry(now_ms, (ops.CreateNamespace(name),))

    def decide_delete_namespace(self, now_ms: int, name: str) -> Entry:
        """Delete a namespace. Raises 1405 if it is missing, 1400 if it has queues."""
        self.check_namespace(name)
        count = sum(queue.namespace == name for queue in self.queues.values())
        if count:
            raise error(Code.BAD_REQUEST, f"the namespace {name} has {count} queue(s)", next_step="Delete them first")
        return Entry(now_ms, (ops.DeleteNamespace(name),))

    def check_namespace(self, name: str) -> None:
        """Raises 1405 when a namespace is missing."""
        if name not in self.namespaces:
            raise no_namespace(name)

    def decide_create_queue(self, now_ms: int, name: str, partitions: int, config: dict[str, Any]) -> Entry:
        """Create a queue. Raises 1406 if it exists, 1405 without its namespace, 1416 at the maximum, 1418 for a bad
        partition count."""
        draft = Draft(self, self.limits, now_ms)
        draft.create_queue(name, partitions, config)
        return draft.entry()

    def decide_require_queue(self, now_ms: int, name: str) -> Entry | None:
        """Create a queue on first use; None if it exists. Raises 1404, 1405, 1416."""
        draft = Draft(self, self.limits, now_ms)
        draft.require_queue(name)
        return draft.entry() if draft.operations else None

    def decide_update_queue(self, now_ms: int, name: str, config: dict[str, Any]) -> Entry:
        """Change the given settings. Raises 1404 when missing, 1418 for bad settings."""
        queue = self.queue(name)
        check_queue_config({**queue.config, **config})
        if queue.compact and not config.get("compact", True):
            text = f"{name} is compacted, which cannot be undone"
            raise bad_argument(text, next_step="Copy it to another queue", field="compact")
        if config.get("compact") and queue.priority_partitions:
            text = f"{name} has messages of several priorities and cannot be compacted"
            raise bad_argument(text, next_step="Create another queue with compact", field="compact")
        return Entry(now_ms, (ops.UpdateQueue(queue.id, config),))

    def decide_delete_queue(self, now_ms: int, name: str) -> Entry:
        """Delete a queue and its groups. Dead-letter queues are kept, since their messages were not handled. Raises
        1404, and 1400 for the source or target of a route."""
        self.routes.check_unused(name)
        # The offsets of a copy that is under way would mean nothing in the next queue of this name.
        ended = [each.name for each in self.copies.values() if name in (each.source, each.target) and each.info.left]
        return Entry(now_ms, (*map(ops.EndCopy, ended), ops.DeleteQueue(self.queue(name).id)))

    def decide_purge(self, now_ms: int, name: str) -> Entry:
        """Drop all messages that are durable, the delayed ones too. Raises 1404 when missing."""
        queue = self.queue(name)
        trims = [ops.Trim(each.id, each.visible) for each in (*queue.partitions, *queue.delayed_partitions.values())]
        return Entry(now_ms, trims)

    def decide_create_group(
        self, now_ms: int, queue: str, name: str, config: GroupConfig, starts: Sequence[int] | None = None
    ) -> Entry:
        """Create a group at `config.start`, or at `starts` per partition (required for a start time). An existing group
        keeps its settings. Creates the queue on first use.

        Raises 1404, 1405, 1416, and 1418 for bad settings.
        """
        found = self.queues.get(queue)
        if found is not None and name in found.groups:
            return Entry(now_ms)
        check_config(config)
        draft = Draft(self, self.limits, now_ms)
        if found is None:
            draft.require_queue(queue)
            queue_id, offsets = self.next_queue_id, [0] * draft.partitions(queue)
        else:
            queue_id, offsets = found.id, place(found, config.start if starts is None else starts)
        builtins = msgspec.to_builtins(config)
        draft.operations.append(ops.CreateGroup(queue_id, self.next_group_id, name, builtins, offsets))
        return draft.entry()

    def decide_update_group(self, now_ms: int, queue: str, name: str, config: dict[str, Any]) -> Entry:
        """Change the given settings. Raises 1404 when missing, 1418 for bad settings and for another order."""
        group = self.group(queue, name)
        try:
            new = merged(group.config, config)
        except msgspec.ValidationError as cause:
            raise bad_argument(f"settings of group {name}: {cause}") from cause
        check_config(new)
        if new.order != group.config.order:
            text = f"group {name} has the order {group.config.order!r}, it cannot change"
            raise bad_argument(text, next_step="Delete the group and create it again", field="order")
        return Entry(now_ms, (ops.UpdateGroup(group.id, config),))

    def decide_pause_group(self, now_ms: int, queue: str, name: str, paused: bool) -> Entry | None:
        """Pause or resume a group; None if nothing changes. Raises 1404 if missing, 1418 for a route's group."""
        group = self.group(queue, name)
        self.routes.check_free(group.id, next_step="Pause the route: oms route pause")
        return throttle.decide_pause(now_ms, group, paused)

    def decide_limit_group(self, now_ms: int, queue: str, name: str, rate_limit: float | None) -> Entry | None:
        """Set or remove a group's rate limit; None if nothing changes. Raises 1404 if missing, 1418 for a rate out of
        range and for a route's group."""
        group = self.group(queue, name)
        self.routes.check_free(group.id, next_step="Limit the groups of its targets")
        return throttle.decide_limit(now_ms, group, rate_limit)

    def decide_delete_group(self, now_ms: int, queue: str, name: str) -> Entry:
        """Delete a group but not its dead-letter queue. Raises 1404 if missing, 1418 for a route's group."""
        group = self.group(queue, name)
        self.routes.check_free(group.id)
        return Entry(now_ms, (ops.DeleteGroup(group.id),))

    def decide_seek(self, now_ms: int, group: Group, to: str | Sequence[int | None]) -> Entry:
        """Move a group to `earliest`, `latest`, `offset:<n>`, or an offset per partition (None: unchanged), clamped to
        each partition. Leases on the moved partitions end: acks of old receipts get 1418.

        Raises 1418 for anything else.
        """
        if isinstance(to, str):
            wanted: Sequence[int | None] = place(group.queue, to)
        else:
            offsets = place(group.queue, [0 if offset is None else offset for offset in to])
            given = [*to, *[None] * (len(offsets) - len(to))]  # partitions created since the lookup stay
            wanted = [None if each is None else offset for each, offset in zip(given, offsets, strict=True)]
        cursors = zip(group.cursors, wanted, strict=True)
        moves = [(cursor.partition.id, offset) for cursor, offset in cursors if offset is not None]
        return Entry(now_ms, [ops.Seek(group.id, partition_id, offset) for partition_id, offset in moves])

    def decide_release_all(self, now_ms: int) -> Entry | None:
        """After a restart, release all leases except those of other processes.

        Messages become visible at once, with the attempt counted. Those on their last attempt are dead-lettered first,
        which may take several entries: call again until this returns None.
        """
        over = [lease for lease in self.leases.values() if not lease.remote]
        if not over:
            return None
        draft = Draft(self, self.limits, now_ms)
        for lease in over:
            if lease.attempt >= lease.group.config.backoff.max_delivery:
                if draft.room <= 0:
                    return draft.entry()
                spans = ranges.pairs(lease.left)
                dead_letters = dead_letter.add_dead_letters(
                    draft, self.contents, lease, spans, "the process that held the lease ended"
                )
                if dead_letters.done:
                    draft.operations.append(
                        ops.Settle(lease.id, None if dead_letters.done == spans else dead_letters.done)
                    )
                if not dead_letters.whole:
                    return draft.entry()
        draft.operations.append(ops.ReleaseAll(len(over) < len(self.leases)))
        return draft.entry()

    def queue(self, name: str) -> Queue:
        """A queue by its full name. Raises 1404."""
        return queue_named(self, name)

    def group(self, queue: str, name: str) -> Group:
        """A group of a queue. Raises 1404 when either is missing."""
        group = self.queue(queue).groups.get(name)
        if group is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"{queue} has no consumer group {name}", next_step="See `oms group list`"
            )
        return group


class FetchPlan:
    """Collects the `operations` of one receive: leases, and settlements of the messages that it passes over."""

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
        self.messages = messages  # how many are still wanted
        self.now_ms = now_ms
        self.open = messages > 0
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
        """Lease from `[start, end)` until the plan is full, splitting where the size limit requires."""
        partition_id = cursor.partition.id
        deadline_ms = self.now_ms + self._lifetime_ms
        while self.open and start < end:
            holes: list[tuple[int, int]] = []
            if start < cursor.partition.compacted or start < cursor.partition.transactions.end:
                stop, holes = self._contents.live(partition_id, start, end, self.messages)
            else:
                stop = min(end, start + self.messages)
            if cursor.partition.reserved:
                others = next(reserved.for_others(cursor.partition.reserved, self.group.name, start, end), None)
                if others is not None and others[0] == start:
                    self.skip(cursor, [others])
                    start = others[1]
                    continue
                stop = stop if others is None else min(stop, others[0])
            stop = self._bound(partition_id, start, stop)
            if stop <= start:
                self.open = False
                return
            may_expire = start < cursor.partition.expiring and start >= cursor.partition.clean_end
            if may_expire and holes and start < cursor.partition.compacted:  # holes and messages, each by themselves
                may_expire = holes[0][0] > start
                stop = min(stop, holes[0][0 if may_expire else 1])
            if may_expire:
                stop, expired = expiry.first_run(self._contents, partition_id, start, stop, self.now_ms)
                if expired:
                    self.operations.append(Expire(self.group.id, partition_id, start, stop))
                    self.expired_count += stop - start
                    start = stop
                    self.open = self.expired_count < expiry.PER_RECEIVE
                    continue
            operation = Lease(
                self._lease_id,
                self.group.id,
                partition_id,
                start,
                stop,
                deliveries + 1,
                deadline_ms,
                self.remote,
                self.holder,
            )
            self.operations.append(operation)
            if holes:  # offsets without a message are settled at once
                holes = [(first, min(last, stop)) for first, last in holes if first < stop]
                self.operations.append(Settle(self._lease_id, holes))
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
        """Lease the filter matches in `found` (bounds) together, and settle the other new messages below `reached`.
        Everything from the first match beyond the size limit is left for the next receive."""
        kept: list[int] = []
        for start, end in ranges.pairs(found):
            stop = self._room(cursor.partition.id, start, end)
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

    def _room(self, partition_id: int, start: int, end: int) -> int:
        while start < end:
            stop = self._bound(partition_id, start, end)
            if stop <= start:
                break
            start = stop
        return start


def ended_ranges(entry: Entry, lease_id: int) -> list[tuple[int, int]] | None:
    """The ranges of a lease that an entry settles or retries; None means all. Dead letters that did not fit remain
    leased for the next entry."""
    found: list[tuple[int, int]] = []
    for operation in entry.operations:
        if isinstance(operation, Settle | Retry) and operation.lease_id == lease_id:
            if operation.ranges is None:
                return None
            found += operation.ranges
    return found


def place(queue: Queue, to: str | Sequence[int]) -> list[int]:
    """An offset per partition for a position (see `decide_seek`), between start and end of each. Raises 1418."""
    partitions = queue.partitions
    if to == "earliest":
        return [partition.start for partition in partitions]
    if to == "latest":
        return [partition.stable_end for partition in partitions]
    if isinstance(to, str):
        kind, _, number = to.partition(":")
        if kind != "offset" or not number.isascii() or not number.isdigit():
            text = f"{to!r} is no position here"
            raise bad_argument(text, next_step="Give earliest, latest, offset:<n> or ts:<ms>", field="start")
        to = [int(number)] * len(partitions)
    if not (1 if queue.topic else queue.count) <= len(to) <= len(partitions):  # a topic can get more
        raise bad_argument(f"{len(to)} offsets for {len(partitions)} partitions", field="start")
    given = [*to, *(each.start for each in partitions[len(to) :])]  # partitions created since the lookup
    return [min(max(offset, each.start), each.stable_end) for offset, each in zip(given, partitions, strict=True)]


def check_config(config: GroupConfig) -> None:
    """Raises 1418 naming the first setting of a group that is out of range."""
    rule = config.backoff
    for field, value, good, want in (
        ("order", config.order, config.order in ("none", "key"), "none or key"),
        (
            "invisible_time",
            config.invisible_time,
            0 < config.invisible_time <= MAX_SECONDS,
            "over 0 and at most a year",
        ),
        ("backoff.initial", rule.initial, 0 <= rule.initial <= MAX_SECONDS, "from 0 to a year"),
        ("backoff.factor", rule.factor, 1 <= rule.factor <= 1e6, "from 1 to 1,000,000"),
        ("backoff.maximum", rule.maximum, 0 <= rule.maximum <= MAX_SECONDS, "from 0 to a year"),
        ("backoff.jitter", rule.jitter, 0 <= rule.jitter <= 1, "from 0 to 1"),
        ("backoff.max_delivery", rule.max_delivery, rule.max_delivery >= 1, "at least 1"),
    ):
        if not good:
            raise bad_argument(f"{field}: {value!r} is not {want}", field=field)
    if config.filter:
        compile_condition(config.filter)
