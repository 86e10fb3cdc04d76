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
DEFAULT_CATCH_UP = 1_000
BORN_HOST = "schedule"
"""The `bornHost` of an occurrence. The sequence number in its id counts the schedule's earlier occurrences."""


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
    catch_up: int = DEFAULT_CATCH_UP
    """Maximum number of missed occurrences to send late; the newest are chosen."""
    growth: float = 0.0
    """Factor by which the interval grows each time, up to `MAX_STEP_MS` (or `every_ms`, if longer); 0: constant."""


class ScheduleInfo(msgspec.Struct, frozen=True):
    """State of a schedule: what `describe_schedule` returns."""

    name: str
    queue: str
    """Full name."""
    cron: str | None
    zone: str
    every: float | None
    """Seconds from one occurrence to the next; None with cron."""
    end_ms: int | None
    count: int | None
    """Number of messages after which it ends; None: no limit."""
    catch_up: int
    next_ms: int | None
    """The next occurrence, ms since the epoch; None when it is paused or over."""
    sent: int
    """Messages sent so far."""
    paused: bool
    left_out_ms: int | None
    """The newest occurrence that was skipped because `catch_up` newer ones were late too; None: none was."""
    problem: str | None
    """The error of the last send, which will be retried; None if it succeeded."""
    growth: float | None = None
    """Factor by which the time between messages grows; None: it stays the same."""

    @property
    def over(self) -> bool:
        """Whether it has reached its count or its end."""
        return self.next_ms is None and not self.paused
