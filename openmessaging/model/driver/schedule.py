"""Schedules: recurring messages that the messaging system sends itself."""

from __future__ import annotations

import msgspec

from openmessaging.model.message import Record

MAX_BODY_BYTES = 64 << 10
"""Largest body of a scheduled message: it is kept in memory."""
MAX_CATCH_UP = 10_000
MIN_EVERY_MS = 100
MAX_STEP_MS = 86_400_000
"""Upper limit of a growing interval: one day."""
MIN_GROWTH, MAX_GROWTH = 1.1, 1_000.0
NAME_PROPERTY = "schedule.name"
TIME_PROPERTY = "schedule.time"
"""The property with the time at which a scheduled message was due, in ms."""
BORN_HOST = "schedule"
"""The `bornHost` of an occurrence."""


class ScheduleSpec(msgspec.Struct, frozen=True, array_like=True):
    """The definition of a schedule: message, queue and timing. Either `cron` or `every_ms` is set."""

    name: str
    queue: str
    """Full name."""
    record: Record
    """The message, without delay, expiry and partition."""
    cron: str = ""
    """Five fields as Debian's cron reads them, or six, of which the first are seconds."""
    zone: str = "UTC"
    """The IANA time zone in which `cron` is evaluated."""
    every_ms: int = 0
    start_ms: int = 0
    """The first occurrence of an interval (0: one interval from now); with cron, none is before it."""
    end_ms: int = 0
    """No occurrence is after it; 0: it has no end."""
    count: int = 0
    """Number of messages after which it ends; 0: no limit."""
    catch_up: int = 1_000
    """Maximum number of missed occurrences to send late; the newest are chosen."""
    growth: float = 0.0
    """Factor by which the interval grows each time, up to `MAX_STEP_MS` (or `every_ms`, if longer); 0: constant."""


class ScheduleInfo(msgspec.Struct, frozen=True):
    """The state of a schedule, as `describe_schedule` returns it."""

    name: str
    """The name of the schedule."""
    queue: str
    """The full name of the queue that it sends to."""
    cron: str | None
    """The cron expression, or None if the schedule has an interval."""
    zone: str
    """The time zone of the cron expression."""
    every: float | None
    """The interval in seconds, or None if the schedule has a cron expression."""
    end_ms: int | None
    """When the schedule ends, in milliseconds since the epoch, or None if it has no end time."""
    count: int | None
    """The number of messages after which the schedule ends, or None for no limit."""
    catch_up: int
    """The maximum number of missed messages that are sent late."""
    next_ms: int | None
    """When the next message is due, in milliseconds since the epoch. None if the schedule is paused or has ended."""
    sent: int
    """The number of messages sent so far."""
    paused: bool
    """Whether the schedule is paused."""
    left_out_ms: int | None
    """The time of the newest message that was skipped because more than `catch_up` were late, or None if none was."""
    problem: str | None
    """The error of the last send, which will be retried, or None if it succeeded."""
    growth: float | None = None
    """The factor by which the interval grows after each message, or None if it is constant."""

    @property
    def over(self) -> bool:
        """Whether the schedule has ended, by reaching its `count` or its end time."""
        return self.next_ms is None and not self.paused
