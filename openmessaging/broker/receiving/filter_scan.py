"""Filtered receives: matching messages are leased, the others are settled.

Each receive scans a bounded number of messages. The entry records the result, so a replay evaluates no filter. A new
filter applies to all later deliveries, including retries.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from openmessaging.broker import bookkeeping, ranges
from openmessaging.broker.entry import Select, Skip
from openmessaging.broker.group import HeldLease
from openmessaging.broker.receiving import reserved
from openmessaging.filters import Condition
from openmessaging.model.driver.accounting import DropReason

if TYPE_CHECKING:
    from typing import Any

    from openmessaging.broker.engine import FetchPlan
    from openmessaging.broker.group import Cursor, Group
    from openmessaging.broker.queue import Partition
    from openmessaging.broker.state import Contents, State

MAX_SCANNED = 4_000
"""A receive starts no further batch after scanning this many messages; the next one continues there."""
MAX_SCANNED_BYTES = 2 << 20
"""The same in bytes of batches."""


class FilterScan:
    """A filter with the remaining scan budget of one receive."""

    def __init__(self, contents: Contents, condition: Condition) -> None:
        self._contents = contents
        self._condition = condition
        self._messages = MAX_SCANNED
        self._bytes = MAX_SCANNED_BYTES

    @property
    def open(self) -> bool:
        """Whether any budget is left."""
        return self._messages > 0 and self._bytes > 0

    def scan(self, partition: Partition, start: int, end: int, wanted: int) -> tuple[list[int], int]:
        """Return the bounds of up to `wanted` matches from `start` on, and the offset where the scan stopped."""
        bounds: list[int] = []
        at = start
        while at < end and wanted > 0 and self.open:
            offsets, stop, size = self._contents.matching(partition, at, end, self._condition)
            if len(offsets) > wanted:
                offsets = offsets[:wanted]
                stop = offsets[-1] + 1
            self._messages -= stop - at
            self._bytes -= size
            wanted -= len(offsets)
            _extend(bounds, offsets)
            at = stop
        return bounds, at

    def misses(self, partition: Partition, start: int, end: int) -> set[int]:
        """The offsets in `[start, end)` that do not match."""
        found = set(range(start, end))
        while start < end:
            offsets, start, _ = self._contents.matching(partition, start, end, self._condition)
            found.difference_update(offsets)
        return found


def serve_new(plan: FetchPlan, cursor: Cursor, scan: FilterScan) -> None:
    """Lease the matches among the new messages and settle the rest, for groups without key order."""
    partition = cursor.partition
    if not scan.open or cursor.next >= partition.visible:
        return

    others = reserved.for_others(partition.reserved, plan.group.name, cursor.next, partition.visible)
    if cursor.next < partition.expiring or any(others):
        # Matches may have expired, or be another group's: lease them run by run.
        lease_matching(plan, cursor, scan, cursor.next, partition.visible, 0)
    else:
        found, reached = scan.scan(partition, cursor.next, partition.visible, plan.messages)
        plan.select(cursor, reached, found)


def lease_matching(plan: FetchPlan, cursor: Cursor, scan: FilterScan, start: int, end: int, deliveries: int) -> None:
    """Lease the matches in an unleased range and settle the rest."""
    if not (plan.open and scan.open):
        return
    found, reached = scan.scan(cursor.partition, start, end, plan.messages)
    misses: list[tuple[int, int]] = []
    at = start
    for first, last in [*ranges.pairs(found), (reached, reached)]:
        if at < first:
            misses.append((at, first))
        plan.lease(cursor, first, last, deliveries)
        at = last
    plan.skip(cursor, misses)


def settle_missed(plan: FetchPlan) -> None:
    """Settle the non-matching messages that key order found."""
    for cursor in plan.group.cursors:
        if cursor.keys is not None and cursor.keys.missed:
            plan.skip(cursor, ranges.from_offsets(list(cursor.keys.missed)))


def _extend(bounds: list[int], offsets: Sequence[int]) -> None:
    for offset in offsets:
        if bounds and bounds[-1] == offset:
            bounds[-1] = offset + 1
        else:
            bounds += (offset, offset + 1)


def apply_select(state: State, operation: Select, now_ms: int) -> None:
    """Advance a group past the scanned messages and lease the matches."""
    group = state.groups[operation.group_id]
    cursor = group.by_partition[operation.partition_id]
    missed = operation.end - cursor.next - ranges.size(operation.found)
    bookkeeping.record(state, cursor.partition, group, missed, DropReason.FILTERED)
    cursor.deliver(cursor.next, operation.end)
    if operation.lease_id:
        state.next_lease_id = operation.lease_id + 1
        if group.priorities.decided is not None:
            group.priorities.record_served(*group.priorities.decided)
        found = list(operation.found)
        state.add_lease(
            HeldLease(
                operation.lease_id,
                group,
                cursor,
                found,
                1,
                operation.deadline_ms,
                operation.remote,
                operation.holder,
                leased_ms=now_ms,
            )
        )


def apply_skip(state: State, operation: Skip, _: int) -> None:
    """Settle unleased messages, and reserve new ones."""
    group = state.groups[operation.group_id]
    cursor = group.by_partition[operation.partition_id]
    if operation.reserved is not None:
        reserved.add(cursor.partition.reserved, *operation.reserved, group.name)

    before = cursor.unsettled()
    for start, end in operation.ranges:
        cursor.skip(start, end)
        if cursor.keys is not None:
            cursor.keys.skipped(start, end)

    reason = operation.reason or DropReason.FILTERED
    bookkeeping.record(state, cursor.partition, group, before - cursor.unsettled(), reason)
    state.woken.add(group.id)


def changed(state: State, group: Group, settings: dict[str, Any]) -> None:
    """Drop a group's key order if the filter it was built with has changed."""
    if "filter" in settings:
        for cursor in group.cursors:  # all of them: priority partitions share key state
            cursor.keys = None
        state.woken.add(group.id)
