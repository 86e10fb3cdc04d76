"""Plans the receives of a group with limits, and decides which starts they count."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from openmessaging.broker import ranges
from openmessaging.broker.entry import CountStarts, Entry, RefundStarts, Skip, Start
from openmessaging.broker.group import Cursor, Group, HeldLease
from openmessaging.broker.limits.lanes import Lanes
from openmessaging.broker.limits.state import GroupLimits
from openmessaging.broker.limits.turns import UNLIMITED, job_at
from openmessaging.broker.receiving import filter_scan
from openmessaging.broker.stored import Contents
from openmessaging.model.headers import DEFAULT_PRIORITY

if TYPE_CHECKING:
    from openmessaging.broker.engine import FetchPlan

_MAX_PASSED = 250
"""A receive ends after so many messages that were deleted, have expired or miss the filter."""
_CLOCK_JITTER_MS = 1_000
"""A clock that is further behind the last start was set back."""


def lanes_of(group: Group, contents: Contents) -> Lanes:
    """Return the lanes of a group with limits, which may have yet to catch up."""
    limits = group.limits
    assert limits is not None
    if limits.lanes is None:
        limits.lanes = Lanes(group, limits, contents)
    return limits.lanes


def serve(plan: FetchPlan, contents: Contents) -> None:
    """Lease the jobs whose turn it is."""
    group = plan.group
    lanes = lanes_of(group, contents)
    has_caught_up = lanes.catch_up(plan.now_ms)
    if has_caught_up:
        _Claim(plan, lanes).serve()

    has_more = not has_caught_up or (plan.open and not plan.operations and not lanes.is_at_rest())
    if has_more:  # An entry without leases makes the consumer call again at once.
        plan.operations.append(Skip(group.id, group.cursors[0].partition.id, []))


class _Claim:
    """Fills one plan from the open lanes."""

    def __init__(self, plan: FetchPlan, lanes: Lanes) -> None:
        self._plan = plan
        self._lanes = lanes
        self._queue = plan.group.queue
        self._passed = 0

    def serve(self) -> None:
        plan = self._plan
        if not self._queue.levels:
            self._serve_priority(DEFAULT_PRIORITY, plan.messages)
            return

        plan.group.priorities.receive(self._queue.levels, plan.messages, self._ready, self._serve_partitions)
        for priority, _ in self._queue.levels:  # Lanes may have closed before their priority had its share.
            self._serve_priority(priority, plan.messages)

    def _ready(self, number: int) -> int:
        priority = self._queue.partitions[number].priority
        return self._plan.messages if self._lanes.has_open_lane(priority) else 0

    def _serve_partitions(self, numbers: Sequence[int], wanted: int) -> int:
        return self._serve_priority(self._queue.partitions[numbers[0]].priority, wanted)

    def _serve_priority(self, priority: int, wanted: int) -> int:
        served = 0
        while served < wanted and self._has_room() and self._lanes.has_open_lane(priority):
            if self._lanes.offer(priority, self._lease):
                served += 1
            else:
                self._passed += 1
        return served

    def _has_room(self) -> bool:
        scan = self._plan.scan
        return self._plan.open and self._passed < _MAX_PASSED and (scan is None or scan.open)

    def _lease(self, cursor: Cursor, offset: int) -> bool:
        plan = self._plan
        wanted = plan.messages
        span = cursor.waiting.at(offset)
        deliveries = span.attempt if span else 0

        if plan.scan is None:
            plan.lease(cursor, offset, offset + 1, deliveries)
        else:
            filter_scan.lease_matching(plan, cursor, plan.scan, offset, offset + 1, deliveries)
        if plan.messages == wanted:
            return False

        if offset != cursor.next:  # One lease cannot have both waiting and new messages.
            plan.join_last_leases()
        return True


def count_starts(group: Group, entry: Entry) -> list[CountStarts]:
    """Return the operation, if any, that must end the entry of a receive."""
    limits = group.limits
    if limits is None or not limits.starts:
        return []

    now_ms = entry.now_ms + limits.shift_ms
    was_set_back = now_ms < limits.counted_ms - _CLOCK_JITTER_MS  # That happened while the store was closed.
    if was_set_back:
        now_ms = limits.counted_ms

    starts = _starts_of(group, limits, entry, now_ms)
    if starts or was_set_back or any(each.has_idle_key(now_ms) for each in limits.starts.values()):
        return [CountStarts(group.id, now_ms - entry.now_ms, starts)]
    return []


def _starts_of(group: Group, limits: GroupLimits, entry: Entry, now_ms: int) -> list[Start]:
    if limits.lanes is None:
        return []

    starts = []
    for lease in entry.leases():
        number = group.by_partition[lease.partition_id].partition.number
        for offset in range(lease.start, lease.end):
            task, key = limits.lanes.leased.get(job_at(offset, number), UNLIMITED)  # An offset may have no message.
            if task in limits.starts:
                starts.append(Start(lease.lease_id, offset, task, key, now_ms))
    return starts


def mark_started(lease: HeldLease, offset: int) -> None:
    """Note that a job's task may have been called, so that a release no longer refunds its start."""
    limits = lease.group.limits
    if limits is not None and limits.lanes is not None:
        limits.lanes.unstarted.discard(job_at(offset, lease.cursor.partition.number))


def refund_released(lease: HeldLease, released: list[ranges.Range] | None) -> list[RefundStarts]:
    """As `refund_starts`, for the jobs that a worker gives back before they start. None stands for the whole lease."""
    limits = lease.group.limits
    if limits is None or limits.lanes is None:
        return []

    if released is None:
        released = ranges.pairs(lease.left)

    number = lease.cursor.partition.number
    offsets = [offset for start, end in released for offset in range(start, end)]
    unstarted = [(lease.id, offset) for offset in offsets if job_at(offset, number) in limits.lanes.unstarted]
    return refund_starts(lease.group, unstarted)


def refund_starts(group: Group, receipts: Iterable[tuple[int, int]]) -> list[RefundStarts]:
    """Return the operation, if any, that must end an entry which ends unused claims, given by lease id and offset."""
    if group.limits is None:
        return []

    unused = set(receipts)
    starts: list[Start] = []
    for lease_id in sorted({lease_id for lease_id, _ in unused}):
        of_lease = group.limits.refundable.get(lease_id) or ()
        starts += [start for start in of_lease if (lease_id, start.offset) in unused]
    return [RefundStarts(group.id, starts)] if starts else []
