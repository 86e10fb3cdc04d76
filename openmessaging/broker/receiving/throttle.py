"""Pausing a group, and limiting its rate.

A limited group gets one message per interval, `1 / rate_limit` (the generic cell rate algorithm). Its whole state is
the time at which the next message may be delivered. The entry of each receive records that time, so a restart or a new
leader continues where the last receive left off. Every delivery counts, whatever becomes of the message,
except that of a job whose task is not called.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.broker.entry import Entry, Throttle
from openmessaging.model.arguments.rate import BURST_MS, per_second

if TYPE_CHECKING:
    from openmessaging.broker.group import Group, HeldLease


def decide_pause(now_ms: int, group: Group, paused: bool) -> Entry | None:
    """Pause or resume a group; None if nothing changes."""
    found = group.throttle or Throttle(group.id)
    return None if found.paused == paused else Entry(now_ms, (replace(found, paused=paused),))


def decide_limit(now_ms: int, group: Group, rate_limit: float | None) -> Entry | None:
    """Set or remove a group's rate limit; None if nothing changes. Raises `Code.BAD_PARAMETER`."""
    rate_limit = per_second(rate_limit)
    found = group.throttle or Throttle(group.id)
    if found.rate_limit == rate_limit:
        return None
    next_ms = 0.0
    if found.rate_limit and rate_limit and found.next_ms:  # the new interval runs from the last delivery
        next_ms = found.next_ms - 1000 / found.rate_limit + 1000 / rate_limit
    return Entry(now_ms, (replace(found, rate_limit=rate_limit, next_ms=next_ms),))


def allowance(throttle: Throttle, now_ms: int, wanted: int) -> int:
    """How many of the messages that a receive wants it may have."""
    if throttle.paused:
        return 0
    if throttle.rate_limit is None:
        return wanted
    if now_ms < throttle.next_ms:
        return 0
    interval_ms = 1000 / throttle.rate_limit
    return min(int((now_ms - _first_ms(throttle, now_ms, interval_ms)) / interval_ms) + 1, wanted)


def after(throttle: Throttle, now_ms: int, delivered: int) -> list[Throttle]:
    """The operation, if any, that records a receive of `delivered` messages."""
    if throttle.rate_limit is None:
        return []
    interval_ms = 1000 / throttle.rate_limit
    if delivered:
        return [replace(throttle, next_ms=_first_ms(throttle, now_ms, interval_ms) + delivered * interval_ms)]
    return [replace(throttle, next_ms=now_ms + interval_ms)] if _is_ahead(throttle, now_ms) else []


def refund(group: Group, unused: Iterable[HeldLease]) -> list[Throttle]:
    """The operation, if any, that gives back one turn for each item of `unused`.

    A turn is lost once a later one was taken, since using it then would put two deliveries too close together.
    """
    throttle = group.throttle
    if throttle is None or throttle.rate_limit is None:
        return []

    interval_ms = 1000 / throttle.rate_limit
    next_ms = throttle.next_ms
    for lease in unused:
        last_turn_ms = next_ms - interval_ms
        if 0 < last_turn_ms <= lease.leased_ms + BURST_MS:
            next_ms = last_turn_ms
    return [replace(throttle, next_ms=next_ms)] if next_ms < throttle.next_ms else []


def closed_until(throttle: Throttle, now_ms: int) -> float | None:
    """The time in ms before which a receive is of no use, `inf` during a pause; None if it is of use now."""
    if throttle.paused:
        return math.inf
    return math.ceil(throttle.next_ms) if now_ms < throttle.next_ms and not _is_ahead(throttle, now_ms) else None


def _first_ms(throttle: Throttle, now_ms: int, interval_ms: float) -> float:
    """The time of the oldest turn that a receive may still use.

    A receive is always a little late, and keeping to the grid keeps the rate exact. After a longer gap only whole
    intervals are credited, so that a slow group's next message does not come early.
    """
    if now_ms - throttle.next_ms <= BURST_MS:
        return throttle.next_ms
    return now_ms - BURST_MS // interval_ms * interval_ms


def _is_ahead(throttle: Throttle, now_ms: int) -> bool:
    """Whether the next turn is more than an interval away: the clock was set back, perhaps while the store was shut."""
    return throttle.rate_limit is not None and throttle.next_ms > now_ms + 1000 / throttle.rate_limit + 1
