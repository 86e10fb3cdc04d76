"""Metrics that the state does not keep: the deliveries to each group. What became of them is in its books."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from openmessaging.broker import ranges
from openmessaging.broker.entry import DeleteGroup, DeleteQueue, Entry, Lease, Retry, Select, Settle
from openmessaging.broker.group import Group
from openmessaging.broker.state import State


@dataclass(slots=True, eq=False)
class Count:
    """One group's deliveries since counting began."""

    received: int = 0
    """Deliveries, including redeliveries."""
    redelivered: int = 0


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

            elif type(operation) is Retry:
                # A lease that is returned by its own entry only makes a job due now.
                if last_lease is not None and last_lease.lease_id == operation.lease_id:
                    count = self.by_group[last_lease.group_id]
                    count.received -= 1
                    count.redelivered -= last_lease.attempt > 1

            elif type(operation) is Select:
                self.by_group[operation.group_id].received += ranges.size(operation.found)

            elif type(operation) is DeleteGroup:
                group = state.groups.get(operation.group_id)
                if group is not None:
                    self._end([group])

            elif type(operation) is DeleteQueue:
                self._end([group for group in state.groups.values() if group.queue.id == operation.queue_id])

    def _end(self, groups: list[Group]) -> None:
        for group in groups:
            self._ending(group, self.by_group.pop(group.id, Count()))
