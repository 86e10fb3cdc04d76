"""The hard state of a group's limits: how the log's operations change it, and its form in a snapshot."""

from __future__ import annotations

from itertools import chain, groupby
from operator import attrgetter
from typing import TYPE_CHECKING

import msgspec

from openmessaging.broker.entry import CountStarts, PutLimits, RefundStarts, Start
from openmessaging.broker.limits.starts import Buckets, RecentStarts
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.broker.snapshot_pieces import later
from openmessaging.model.jobs.types import TaskLimit

if TYPE_CHECKING:
    from openmessaging.broker.limits.lanes import Lanes
    from openmessaging.broker.state import State

_FORGOTTEN_AT_ONCE = 250
"""How many more keys an entry may forget than it can add."""


class GroupLimits:
    """Holds the limits of a group's tasks, and the starts that count against their rates."""

    def __init__(self) -> None:
        self.by_task: dict[str, TaskLimit] = {}
        self.starts: dict[str, RecentStarts] = {}
        """For each task that has a rate."""
        self.refundable: PagedDict[int, tuple[Start, ...]] = PagedDict()
        """The starts of each active lease, by its id."""
        self.shift_ms = 0
        """How far the clock was set back in all. The times of starts are later by so much."""
        self.counted_ms = 0
        """When starts were last counted, with the shift."""
        self.lanes: Lanes | None = None
        """Soft state, which the next claim builds if it is missing."""

    def put(self, task: str, limit: TaskLimit | None) -> None:
        """Set or remove a task's limit. Its starts go on counting if it keeps a rate and the same lanes."""
        self.lanes = None
        self.by_task.pop(task, None)
        starts = self.starts.pop(task, None)
        if limit is None:
            return

        self.by_task[task] = limit
        if not limit.starts:
            return

        if starts is None or starts.limit.by_key != limit.by_key:
            starts = RecentStarts(limit)
        starts.limit = limit
        self.starts[task] = starts

    def next_start_ms(self, task: str, key: str, now_ms: int) -> int:
        """Return when a lane gets its next start, or 0 if it has one left or no rate."""
        if task not in self.starts:
            return 0

        shifted_ms = self.starts[task].next_start_ms(key, now_ms + self.shift_ms)
        return shifted_ms - self.shift_ms if shifted_ms else 0

    def set_back(self, by_ms: int) -> None:
        """Have the starts expire earlier after the clock was set back."""
        self.shift_ms += by_ms
        self.lanes = None  # They hold due times too.

    def remember_leases(self, starts: list[Start]) -> None:
        """Keep starts until their leases end. Those of one lease must be adjacent."""
        for lease_id, of_lease in groupby(starts, attrgetter("lease_id")):
            self.refundable[lease_id] = tuple(of_lease)


def apply_put(state: State, operation: PutLimits, _: int) -> None:
    """Set and remove limits. A group that is left without any is an ordinary group again."""
    group = state.groups[operation.group_id]
    limits = group.limits or GroupLimits()
    for task, limit in operation.limits.items():
        limits.put(task, limit)

    group.limits = limits if limits.by_task else None
    state.woken.add(group.id)


def apply_count(state: State, operation: CountStarts, now_ms: int) -> None:
    """Count new starts, and forget some of the keys that have none any more."""
    limits = state.groups[operation.group_id].limits
    assert limits is not None
    if operation.shift_ms != limits.shift_ms:
        limits.set_back(operation.shift_ms - limits.shift_ms)
    limits.counted_ms = now_ms + limits.shift_ms

    limits.remember_leases(operation.starts)
    for start in operation.starts:
        limits.starts[start.task].add(start.key, start.time_ms)

    budget = len(operation.starts) + _FORGOTTEN_AT_ONCE
    for starts in limits.starts.values():
        budget -= starts.forget_idle_keys(limits.counted_ms, budget)


def apply_refund(state: State, operation: RefundStarts, _: int) -> None:
    """Take starts back. Their leases end in the same entry, which reopens their lanes."""
    limits = state.groups[operation.group_id].limits
    assert limits is not None
    for start in operation.starts:
        if start.task in limits.starts:
            limits.starts[start.task].refund(start.key, start.time_ms)


class StoredLimits(msgspec.Struct, array_like=True, gc=False):
    """A group's `GroupLimits` in a snapshot."""

    group_id: int
    by_task: dict[str, TaskLimit]
    starts: dict[str, list[tuple[str, Buckets]]]
    refundable: list[Start]
    shift_ms: int
    counted_ms: int


def dump(group_id: int, limits: GroupLimits) -> StoredLimits:
    """Capture a group's limits. The starts are encoded later, without the lock."""
    starts = {task: later(tuple[str, Buckets], each.by_key.capture()) for task, each in limits.starts.items()}
    refundable = chain.from_iterable(of_lease for _, of_lease in limits.refundable.capture())
    return StoredLimits(group_id, limits.by_task, starts, later(Start, refundable), limits.shift_ms, limits.counted_ms)


def load(stored: StoredLimits) -> GroupLimits:
    """Restore a group's limits from a snapshot."""
    limits = GroupLimits()
    for task, limit in stored.by_task.items():
        limits.put(task, limit)
    for task, keys in stored.starts.items():
        limits.starts[task].by_key.update(keys)

    limits.remember_leases(stored.refundable)
    limits.shift_ms = stored.shift_ms
    limits.counted_ms = stored.counted_ms
    return limits
