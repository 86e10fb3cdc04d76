"""Metrics that the state does not keep: messages delivered, acknowledged and dead-lettered per group."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from openmessaging.broker import ranges
from openmessaging.broker.entry import (
    CommitOffset,
    CreateQueue,
    DeleteGroup,
    DeleteQueue,
    Entry,
    Lease,
    Retry,
    Select,
    Settle,
)
from openmessaging.broker.group import Group
from openmessaging.broker.state import State


@dataclass(slots=True, eq=False)
class Count:
    """One group's message counts since counting began."""

    received: int = 0
    """Deliveries, including redeliveries."""
    redelivered: int = 0
    acknowledged: int = 0
    dead: int = 0
    """Dead-lettered messages."""


class GroupCounters:
    """Counts by group id. Called under the runner's lock for each entry other than a plain send.

    Args:
        ending: called with each group that is about to be deleted, and what was counted of it.
    """

    def __init__(self, ending: Callable[[Group, Count], object] = lambda *_: None) -> None:
        self._ending = ending
        self.by_group: defaultdict[int, Count] = defaultdict(Count)

    def applying(self, state: State, entry: Entry) -> None:
        """Count an entry before it is applied."""
        last_lease: Lease | None = None
        placed: dict[str, int] | None = None
        for operation in entry.operations:
            if type(operation) is Lease:
                last_lease = operation
                count = self.by_group[operation.group_id]
                count.received += operation.end - operation.start
                if operation.attempt > 1:
                    count.redelivered += operation.end - operation.start

            elif type(operation) is Settle:
                # A lease that is settled by its own entry covers offsets without a message.
                if last_lease is not None and last_lease.lease_id == operation.lease_id:
                    holes = sum(end - start for start, end in operation.ranges or ())
                    self.by_group[last_lease.group_id].received -= holes
                if placed is None and entry.placed:
                    placed = _placed_by_queue(state, entry)
                self._settled(state, placed, operation)

            elif type(operation) is Retry:
                # A lease that is returned by its own entry only makes a job due now.
                if last_lease is not None and last_lease.lease_id == operation.lease_id:
                    count = self.by_group[last_lease.group_id]
                    count.received -= 1
                    count.redelivered -= last_lease.attempt > 1

            elif type(operation) is Select:
                self.by_group[operation.group_id].received += ranges.size(operation.found)

            elif type(operation) is CommitOffset:
                group = state.groups.get(operation.group_id)
                if group is not None:  # where a new group began to read is unknown
                    passed = operation.position - group.by_partition[operation.partition_id].floor()
                    self.by_group[group.id].acknowledged += max(passed, 0)

            elif type(operation) is DeleteGroup:
                group = state.groups.get(operation.group_id)
                if group is not None:
                    self._end([group])

            elif type(operation) is DeleteQueue:
                self._end([group for group in state.groups.values() if group.queue.id == operation.queue_id])

    def _end(self, groups: list[Group]) -> None:
        for group in groups:
            self._ending(group, self.by_group.pop(group.id, Count()))

    def _settled(self, state: State, placed: dict[str, int] | None, operation: Settle) -> None:
        lease = state.leases.get(operation.lease_id)
        if lease is None:
            return
        spans = operation.ranges
        messages = ranges.size(lease.left) if spans is None else sum(end - start for start, end in spans)
        count = self.by_group[lease.group.id]

        # One entry may end some jobs as done, and make others dead letters.
        dead = 0
        if placed and (name := lease.group.dead_letter_queue) in placed:
            dead = min(messages, placed[name])
            placed[name] -= dead
        count.dead += dead
        count.acknowledged += messages - dead


def _placed_by_queue(state: State, entry: Entry) -> dict[str, int]:
    """How many messages an entry puts into each existing queue, and into the first partition of each new one."""
    new = {each.first_partition_id: each.name for each in entry.operations if isinstance(each, CreateQueue)}
    counts: dict[str, int] = {}
    for placed in entry.placed:
        partition = state.partitions.get(placed.partition_id)
        name = partition.queue.name if partition else new.get(placed.partition_id, "")
        counts[name] = counts.get(name, 0) + placed.count
    return counts
