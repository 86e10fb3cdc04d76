"""Reads a group's unsettled messages in small steps, to learn the lane of each."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from typing import Any

from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.limits.turns import UNLIMITED, UNREADABLE, Lane
from openmessaging.broker.stored import Contents
from openmessaging.model.jobs.call import KEY, TASK, is_key
from openmessaging.model.jobs.types import TaskLimit

_READ_COST = 3
"""A read counts as so many messages more."""
_BYTES_PER_MESSAGE = 1_000
"""So many decoded bytes count as one message more."""


class LaneScan:
    """Reads each unsettled message of a group once."""

    def __init__(self, group: Group, limits: Mapping[str, TaskLimit], contents: Contents) -> None:
        self._group = group
        self._limits = limits
        self._contents = contents
        self._offsets: dict[int, int] = {}
        """Where to go on, by partition number."""
        self._goals: dict[int, int] = {}
        """The ends that the present pass has yet to reach, by partition number."""
        self._is_second_pass = False

    def step(self, budget: int, found: Callable[[Cursor, int, Lane], None]) -> bool:
        """Pass the cursor, offset and lane of about `budget` more messages to `found`.

        Returns whether claims may go on. A pass covers what was visible when it began, and a second one what has come
        meanwhile. There is no third, so that a fast sender cannot hold up all claims.
        """
        if not self._goals:
            self._goals = self.unread_ends()

        while self._goals and budget > 0:
            number, goal = next(iter(self._goals.items()))
            budget -= self._read(self._group.cursors[number], budget, found)

            del self._goals[number]
            if self._offsets[number] < goal:
                self._goals[number] = goal  # The other partitions go first, so that their jobs mix in a lane.
        if self._goals:
            return False

        self._is_second_pass = not self._is_second_pass and bool(self.unread_ends())
        return not self._is_second_pass

    def unread_ends(self) -> dict[int, int]:
        """Return the end of each partition that has unread messages, by its number."""
        partitions = self._group.queue.partitions
        return {each.number: each.visible for each in partitions if self._offsets.get(each.number, 0) < each.visible}

    def has_read(self, cursor: Cursor, offset: int) -> bool:
        """Return whether the scan has passed a message."""
        return offset < self._offsets.get(cursor.partition.number, 0)

    def lane_at(self, cursor: Cursor, offset: int) -> Lane:
        """Read the lane of one message."""
        (properties,), _ = self._contents.properties(cursor.partition.id, offset, offset + 1)
        return self._lane_of(properties)

    def _read(self, cursor: Cursor, budget: int, found: Callable[[Cursor, int, Lane], None]) -> int:
        """Read the next unsettled messages of one batch, and return what that has cost."""
        partition = cursor.partition
        reached = self._offsets.get(partition.number, 0)
        start, end = max(reached, cursor.next), partition.visible
        if reached < cursor.next:
            start, end = next(cursor.pending.ranges(reached), (start, end))

        if start >= end:
            self._offsets[partition.number] = start
            return 1

        messages, decoded_bytes = self._contents.properties(partition.id, start, min(end, start + budget))
        for offset, properties in enumerate(messages, start):
            found(cursor, offset, self._lane_of(properties))

        self._offsets[partition.number] = start + len(messages)
        return len(messages) + _READ_COST + decoded_bytes // _BYTES_PER_MESSAGE

    def _lane_of(self, properties: Mapping[str, Any] | None) -> Lane:
        if properties is None:
            return UNREADABLE

        task = properties.get(TASK)
        if not isinstance(task, str) or task not in self._limits:
            return UNLIMITED

        task = sys.intern(task)  # All its lanes share one copy.
        if not self._limits[task].by_key:
            return task, ""

        key = properties.get(KEY)
        if is_key(key):
            return task, key
        return UNLIMITED
