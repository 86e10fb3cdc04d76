"""Schedules and their occurrence times: intervals, and cron (by `cronsim`) in a time zone.

Computed times are recorded in the log, so a replay needs neither the package nor its rules.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import takewhile
from typing import NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from openmessaging.broker.deadlines import Deadlines
from openmessaging.model.driver.schedule import MAX_STEP_MS, ScheduleInfo, ScheduleSpec
from openmessaging.model.errors import bad_argument, unsupported

_FIRST_SPAN_MS = 3_600_000
_CORRECTION_MS = 3 * 3_600_000
"""A clock that was set back further had the wrong time, as Debian's cron assumes too."""
_DUE_AT_ONCE = 500
"""How many schedules one entry fires. The others stay due."""


class Schedule(msgspec.Struct, frozen=True, array_like=True):
    """A schedule and its progress."""

    spec: ScheduleSpec
    producer_id: int
    """Random; part of its message ids."""
    next_ms: int
    """The next occurrence; 0 when finished."""
    sent: int = 0
    left_out_ms: int = 0
    """The latest skipped occurrence; 0 if none."""
    paused: bool = False
    first_ms: int = 0
    """The first occurrence of an interval that grows: the others follow from it."""

    def info(self, problem: str | None) -> ScheduleInfo:
        """The public description."""
        spec = self.spec
        return ScheduleInfo(
            spec.name,
            spec.queue,
            spec.cron or None,
            spec.zone,
            spec.every_ms / 1000 if spec.every_ms else None,
            spec.end_ms or None,
            spec.count or None,
            spec.catch_up,
            None if self.paused else self.next_ms or None,
            self.sent,
            self.paused,
            self.left_out_ms or None,
            problem,
            spec.growth or None,
        )


class Timetable:
    """All schedules by name. `by_name` is hard state; the rest serves decisions only."""

    def __init__(self) -> None:
        self.by_name: dict[str, Schedule] = {}
        self.deferred: dict[str, tuple[int, str]] = {}
        """Retry time (ms) and error of each failing schedule."""
        self._due: Deadlines[int] = Deadlines()

    def put(self, schedule: Schedule) -> None:
        """Add or replace a schedule."""
        name = schedule.spec.name
        self.by_name[name] = schedule
        self.deferred.pop(name, None)
        self._plan(schedule)

    def drop(self, name: str) -> None:
        """Remove a schedule if it exists."""
        self.by_name.pop(name, None)
        self.deferred.pop(name, None)
        self._due.discard(name)

    def defer(self, name: str, until_ms: int, problem: str) -> None:
        """Postpone a schedule that cannot send now."""
        self.deferred[name] = until_ms, problem
        self._plan(self.by_name[name], until_ms)

    def info(self, name: str) -> ScheduleInfo:
        """Describe a schedule."""
        return self.by_name[name].info(self.deferred.get(name, (0, None))[1])

    def next_ms(self) -> int | None:
        """When the next one is due."""
        return self._due.earliest()

    def due(self, now_ms: int) -> list[Schedule]:
        """Return the first due schedules, earliest first. They stay due until replaced, dropped or deferred."""
        return [self.by_name[name] for name in self._due.due(now_ms, _DUE_AT_ONCE)]

    def _plan(self, schedule: Schedule, not_before_ms: int = 0) -> None:
        if schedule.paused or not schedule.next_ms:
            self._due.discard(schedule.spec.name)
        else:
            self._due.put(schedule.spec.name, max(schedule.next_ms, not_before_ms))


class Passed(NamedTuple):
    """The occurrences of a schedule up to now."""

    times: list[int]
    """Those to be sent, ms, oldest first."""
    left_out_ms: int
    """The latest occurrence skipped because of `catch_up`; 0 if none."""
    next_ms: int
    """The first after now; 0: there is none."""


def check(spec: ScheduleSpec, now_ms: int) -> int:
    """The first occurrence of a schedule from now on.

    Raises `Code.BAD_PARAMETER` for a cron text or a zone that cannot be read, and when it never occurs;
    OMSUnsupportException when the package for cron is not installed.
    """
    if spec.growth:
        found = _before_end(spec, next(_growing(spec, spec.start_ms or now_ms + spec.every_ms, now_ms)))
    elif spec.every_ms:
        first = spec.start_ms or now_ms + spec.every_ms
        if first < now_ms:
            first += -((first - now_ms) // spec.every_ms) * spec.every_ms
        found = _before_end(spec, first)
    else:
        found = _next(spec, max(now_ms, spec.start_ms - 1))
    if not found:
        text = f"the schedule {spec.name} never occurs"
        raise bad_argument(text, next_step="Check its rule and its end time", field="cron" if spec.cron else "end")
    return found


def resumed(spec: ScheduleSpec, next_ms: int, now_ms: int, first_ms: int = 0) -> int:
    """The first occurrence after now, for a schedule paused before `next_ms`; 0 if none."""
    if next_ms > now_ms:
        return next_ms
    return passed(spec, next_ms, now_ms, first_ms).next_ms


def rewound(schedule: Schedule, now_ms: int, by_ms: int) -> int:
    """A schedule's next occurrence after the clock was set back by `by_ms` (0 if that is not known).

    A plain interval is a length of time, and goes on. Cron, and an interval from a given start, name times of the
    clock: after a small step they wait, so that no time comes twice, and after a large one they follow the clock.
    Raises as `check`.
    """
    spec, next_ms = schedule.spec, schedule.next_ms
    if not next_ms:  # a wrong clock may have ended it
        if not spec.end_ms or spec.growth or 0 < spec.count <= schedule.sent:
            return 0
        found = rewound(msgspec.structs.replace(schedule, next_ms=spec.end_ms + 1), now_ms, 0)
        return _before_end(spec, found)
    if next_ms <= now_ms or (next_ms == spec.start_ms and not schedule.sent):
        return next_ms
    if spec.cron:
        return _rewound_cron(spec, next_ms, max(now_ms, spec.start_ms - 1))
    if spec.growth or not spec.start_ms:
        return max(min(next_ms - by_ms, now_ms + _step_before(schedule)), now_ms)
    if next_ms - spec.every_ms - now_ms <= min(spec.every_ms, _CORRECTION_MS):
        return next_ms
    return now_ms + (spec.start_ms - now_ms - 1) % spec.every_ms + 1


def _rewound_cron(spec: ScheduleSpec, next_ms: int, now_ms: int) -> int:
    """A rule with a wildcard for hour or minute is as good as an interval: it leaves out one time at most."""
    first = _next(spec, now_ms)
    if not 0 < first < next_ms:
        return next_ms
    regular = any(field.startswith("*") for field in spec.cron.split()[:-3])
    patience = min(first, now_ms + _CORRECTION_MS) if regular else now_ms + _CORRECTION_MS
    return first if 0 < _next(spec, patience) < next_ms else next_ms


def _step_before(schedule: Schedule) -> int:
    """The length in ms of the interval that ends with the next occurrence."""
    spec = schedule.spec
    longest = max(spec.every_ms, MAX_STEP_MS)
    at, step = schedule.first_ms, float(spec.every_ms)
    while spec.growth and at < schedule.next_ms and step < longest:
        step = min(step * spec.growth, longest)
        at += round(step)
    return round(step)


def passed(spec: ScheduleSpec, next_ms: int, now_ms: int, first_ms: int = 0) -> Passed:
    """The occurrences from `next_ms`, which is due, until now. `first_ms` is the first occurrence of a growing
    interval. Raises as `check`."""
    until = min(now_ms, spec.end_ms) if spec.end_ms else now_ms
    if spec.growth:
        late: deque[int] = deque(maxlen=spec.catch_up + 1)
        for time in _growing(spec, first_ms, next_ms):
            if time > until:
                break
            late.append(time)
        too_many = late.popleft() if len(late) > spec.catch_up else 0
        return Passed(list(late), too_many, _before_end(spec, time))
    if spec.every_ms:
        every = spec.every_ms
        count = (until - next_ms) // every + 1
        kept = min(count, spec.catch_up)
        first = next_ms + (count - kept) * every
        following = next_ms + count * every
        return Passed(
            list(range(first, following, every)), first - every if kept < count else 0, _before_end(spec, following)
        )
    span = _FIRST_SPAN_MS
    while True:  # widen the window as needed, to avoid iterating over a year of minutes
        begin = max(next_ms - 1, until - span)
        found = deque(takewhile(lambda time: time <= until, _cron(spec, begin)), spec.catch_up + 1)
        if begin < next_ms or len(found) > spec.catch_up:
            break
        span *= 4
    left_out = found.popleft() if len(found) > spec.catch_up else 0
    return Passed(list(found), left_out, _next(spec, until))


def _growing(spec: ScheduleSpec, first_ms: int, from_ms: int) -> Iterator[int]:
    """The occurrences of an interval that grows, from a time on."""
    longest = max(spec.every_ms, MAX_STEP_MS)
    at, step = first_ms, float(spec.every_ms)
    while True:
        if at >= from_ms:
            yield at
        if step < longest:
            step = min(step * spec.growth, longest)
            at += round(step)
        else:
            at += longest * max((from_ms - at) // longest, 1)


def _before_end(spec: ScheduleSpec, time: int) -> int:
    return time if not spec.end_ms or time <= spec.end_ms else 0


def _next(spec: ScheduleSpec, after_ms: int) -> int:
    return _before_end(spec, next(_cron(spec, after_ms), 0))


def _cron(spec: ScheduleSpec, after_ms: int) -> Iterator[int]:
    """The occurrences after a time, ms."""
    try:
        from cronsim import CronSim, CronSimError
    except ImportError:
        raise unsupported("cron", next_step='pip install "openmessaging[cron]", or give an interval') from None
    zone = UTC if spec.zone == "UTC" else _zone(spec.zone)
    try:
        times = CronSim(spec.cron, datetime.fromtimestamp(after_ms // 1000, zone))
    except CronSimError as failure:
        step = "Write minute, hour, day of month, month, day of week, such as 30 8 * * MON-FRI"
        raise bad_argument(f"cron: {spec.cron!r}: {failure}", next_step=step, field="cron") from None
    last = after_ms
    for time in times:
        at = int(time.timestamp()) * 1000
        if at > last:  # when clocks are set back, local times come twice
            last = at
            yield at


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        step = "Give a name such as Europe/Berlin; on Windows the package tzdata knows them"
        raise bad_argument(f"zone: {name!r} is not a time zone", next_step=step, field="zone") from None
