"""Event time: which messages are late, and how far the watermark is. Times are in ms. Does no I/O.

A message is late by the earlier messages of its own partition. So neither the size of reads nor their order among
partitions changes a result, and a replay gives what the live run gave.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec

from openmessaging.model.window_checkpoint import PartitionClock
from openmessaging.streaming.windows.shapes import Shape

_LEAP_WINDOWS = 10
"""The most windows, beyond the grace period, by which a single message moves its partition's time."""
_NEVER = -(1 << 62)


class Activity(msgspec.Struct):
    """A partition's clock, and what this process has seen of its traffic."""

    clock: PartitionClock
    heard_at: int | None = None
    """The monotonic time of its last accepted message, or else of the first look at it."""
    at_end: bool = False
    """Whether the current step found nothing more to read."""
    is_held_back: bool = False
    """Whether messages wait for the end of a Kafka transaction."""

    @property
    def time(self) -> int:
        """Its event time, which is lower than any other before its first message."""
        return _time(self.clock)


class EventTime:
    """The rules of a job's time. `idle`: how long a silent partition holds the watermark back; None: for ever."""

    def __init__(self, shape: Shape, grace: int, idle: int | None) -> None:
        self._shape, self._grace, self._idle = shape, grace, idle
        self._leap = _LEAP_WINDOWS * shape.length + grace
        self._leads: deque[tuple[int, int]] = deque()
        """When the foremost partition reached which time. The first entry is the newest that is `idle` old."""

    def admit(
        self, clock: PartitionClock, times: Sequence[int], stored: Sequence[int], watermark: int | None
    ) -> list[int]:
        """Move a clock by messages with these event times and store times, and return the indexes of the late ones."""
        late: list[int] = []
        leap, grace, late_before = self._leap, self._grace, self._shape.late_before
        floor = _NEVER if watermark is None else late_before(watermark)
        front, jump, setter = _NEVER if clock.time is None else clock.time, clock.jump, -1
        for at, time in enumerate(times):
            if time < floor or (time < front - grace and time < late_before(front - grace)):
                late.append(at)
                continue
            if time > stored[at]:  # its sender's clock is ahead
                time = stored[at]
            if jump is not None:
                if time - front > leap:
                    front, setter = max(front, min(jump, time)), at
                jump = None
            if time > front:
                if time - front > leap:
                    jump, clock.jump_delay = time, stored[at] - time
                else:
                    front, setter = time, at
        clock.time, clock.jump = None if front == _NEVER else front, jump
        if setter >= 0:
            clock.delay = stored[setter] - front
        return late

    def is_idle(self, partition: Activity, now: int) -> bool:
        """Whether a partition is idle, and so no longer holds back the watermark."""
        if self._idle is None or partition.heard_at is None or partition.is_held_back:
            return False
        return partition.at_end and now - partition.heard_at >= self._idle

    def advance(self, partitions: Sequence[Activity], now: int, wall_ms: int) -> int | None:
        """The watermark that the partitions allow, or None. Both times are from before they were read."""
        idle = [each for each in partitions if self.is_idle(each, now)]
        for each in sorted(idle, key=lambda each: each.clock.jump or 0):
            self._believe_jump(each, partitions, wall_ms)
        self._note_lead(partitions, now)
        projected = min(self._projected(now), wall_ms)
        times = [_time(each.clock) for each in partitions if not self.is_idle(each, now)]
        times += [max(_time(each.clock), projected) for each in idle]
        if (reached := min(times)) == _NEVER:
            return None
        for each in idle:
            each.clock.time = max(_time(each.clock), reached)
        self._note_lead(partitions, now)
        return reached - self._grace

    def silence_needed(self, partitions: Sequence[Activity], watermark: int, now: int) -> int | None:
        """For how long nothing must arrive until the watermark may be reached; None if silence does not move it."""
        if self._idle is None:
            return None
        since = [now if each.heard_at is None else each.heard_at for each in partitions]
        if (wait := max(since) + self._idle - now) > 0:
            return wait
        return max(watermark + self._grace - self._projected(now), 1) if self._leads else None

    def leads(self) -> list[tuple[int, int]]:
        """The oldest and newest (clock time, event time) of the partition that is furthest ahead."""
        return sorted({self._leads[0], self._leads[-1]}) if self._leads else []

    def recall(self, leads: list[tuple[int, int]]) -> None:
        """Take the `leads` of an earlier process, so that time has gone on with the clock since then."""
        if leads:
            at, time = leads[-1]
            self._leads = deque([*leads, *((max(at, each[0]), each[1]) for each in self._leads if each[1] > time)])

    def _believe_jump(self, partition: Activity, partitions: Sequence[Activity], wall_ms: int) -> None:
        """Accept a jump that no message has confirmed, if as much time has passed between the store times."""
        clock, leader = partition.clock, max((each.clock for each in partitions), key=_time)
        if clock.jump is None or clock.jump + clock.jump_delay > wall_ms + self._leap:
            return
        if leader.time is None or min(clock.jump - leader.time, leader.delay - clock.jump_delay) <= self._leap:
            clock.time, clock.delay, clock.jump = max(_time(clock), clock.jump), clock.jump_delay, None
            self._note_lead(partitions, partition.heard_at or 0)

    def _note_lead(self, partitions: Sequence[Activity], at: int) -> None:
        lead = max(_time(each.clock) for each in partitions)
        if self._idle is not None and lead > (self._leads[-1][1] if self._leads else _NEVER):
            self._leads.append((max(at, self._leads[-1][0]) if self._leads else at, lead))

    def _projected(self, now: int) -> int:
        """The time of idle partitions: that of the foremost one `idle` ago, and the clock's time since then.

        They do not follow it at once, because after a pause their own messages may be a moment behind its messages.
        """
        leads, ripe = self._leads, now - (self._idle or 0)
        while len(leads) > 1 and leads[1][0] <= ripe:
            leads.popleft()
        return leads[0][1] + now - leads[0][0] if leads and leads[0][0] <= ripe else _NEVER


def _time(clock: PartitionClock) -> int:
    return _NEVER if clock.time is None else clock.time
