"""Converts `delay`, `deliver_at` and `ttl` to header fields, and those to a batch's `Timing`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from openmessaging.model.arguments.conversion import as_float
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument
from openmessaging.model.headers import LONG_MAX, LONG_MIN
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Backoff, Capability, Timing, missing_capability
from openmessaging.model.timing import NEVER, AbsoluteTiming, Seconds, due_ms, expires_ms, pack_times, seconds
from openmessaging.runtime import clock
from openmessaging.system.clock import timestamp_of

DELIVER_AT = "deliverAt"
"""Temporary header of an unsent message: its due time in ms since the epoch. Becomes `delayTime` on sending."""
LIFETIME = "lifetime"
"""Temporary header of an unsent message whose `expireTime` comes from a `ttl`. It must expire even if the `ttl` runs
out before the send, although the standard reads an expiry before the due time as never."""
MAX_DELAY_MS = 100 * 366 * 86_400_000
"""A century."""
MAX_DELAYED_BATCH = 512
"""Maximum delayed messages per batch; small, so that delivering one does not read thousands."""
_YEAR_10000_MS = 253_402_300_800_000


def ms_of(moment: datetime | float, field: str) -> int:
    """A time (a naive one is local; a number is seconds since the epoch) as ms. Raises `Code.BAD_PARAMETER`."""
    try:
        at_ms: int = round((timestamp_of(moment) if isinstance(moment, datetime) else as_float(moment)) * 1000)
        if LONG_MIN < at_ms < LONG_MAX:
            return at_ms
    except TypeError, ValueError, OverflowError:
        pass
    step = "Give a datetime, or seconds since the epoch"
    raise bad_argument(f"{field}: {moment!r} is not a time", next_step=step, field=field)


def due_ms_at(moment: datetime | float, field: str) -> int:
    """Convert a due time as `ms_of` does. Raises `Code.BAD_PARAMETER` also if it is after the year 9999."""
    at_ms = ms_of(moment, field)
    check_due(at_ms, field)
    return at_ms


def check_due(at_ms: int, field: str) -> None:
    """Raise `Code.BAD_PARAMETER` for a due time after the year 9999, which no `datetime` can show."""
    if at_ms >= _YEAR_10000_MS:
        step = "Give an earlier time. If it is a number, check its unit"
        text = f"{field}: {at_ms // 1000} seconds since the epoch is after the year 9999"
        raise bad_argument(text, next_step=step, field=field)


def delay_ms_of(delay: Seconds, field: str) -> int:
    """Seconds from 0 to a century as ms. Raises `Code.BAD_PARAMETER`."""
    length = seconds(delay, field)
    if 0 <= length <= MAX_DELAY_MS / 1000:
        return round(length * 1000)
    raise bad_argument(f"{field}: {delay!r} is not from 0 to a century, in seconds", field=field)


def due_from_now(delay: Seconds | None, deliver_at: datetime | float | None) -> int:
    """The due time for `delay` or `deliver_at`, in ms since the epoch. Raises `Code.BAD_PARAMETER`."""
    if delay is None and deliver_at is not None:
        return due_ms_at(deliver_at, "deliver_at")
    if delay is not None and deliver_at is None:
        return clock.time_ns() // 1_000_000 + delay_ms_of(delay, "delay")
    raise bad_argument("exactly one of delay and deliver_at is required", next_step="Give one of them", field="delay")


def set_times(message: Message, wanted: dict[str, Any]) -> None:
    """Remove `delay`, `deliver_at` and `ttl` from `wanted` and set the corresponding headers.

    Raises `Code.BAD_PARAMETER` for an invalid time, or for both `delay` and `deliver_at`.
    """
    delay, at, ttl = wanted.pop("delay", None), wanted.pop("deliver_at", None), wanted.pop("ttl", None)
    if delay is not None and at is not None:
        raise bad_argument("delay and deliver_at are both given", next_step="Give one of them", field="delay")
    headers = message.record.headers or {}
    due = now_ms = clock.time_ns() // 1_000_000
    if delay is not None:
        headers["delayTime"] = delay_ms_of(delay, "delay")
        due += headers["delayTime"]
    if at is not None:
        due = headers[DELIVER_AT] = due_ms_at(at, "deliver_at")
    if ttl is not None and ttl is not False:  # False is meant as "never", not as 0
        headers["expireTime"] = max(due, now_ms) + delay_ms_of(ttl, "ttl")
        headers[LIFETIME] = True
    message.record.headers = headers or None


def is_delayed(headers: Mapping[str, Any] | None) -> bool:
    """Whether a message with such headers is to be delivered later."""
    return headers is not None and bool(headers.get("delayTime") or DELIVER_AT in headers)


def is_timed(headers: Mapping[str, Any] | None) -> bool:
    """Whether a batch with such a message has a `Timing`."""
    return headers is not None and (is_delayed(headers) or "expireTime" in headers)


def timing_of(records: Sequence[Record], born_ms: int, capabilities: Collection[Capability]) -> Timing | None:
    """Compute the `Timing` of a batch whose records are all delayed or all immediate.

    `deliverAt` becomes `delayTime`, and a `ttl` that has already run out expires at the due time.

    Raises OMSUnsupportException for what the system cannot do, `Code.BAD_PARAMETER` for a delay over a century.
    """
    owned = [headers for record in records if (headers := record.headers)]
    kind = Timing
    for headers in owned:
        if DELIVER_AT in headers:
            kind = AbsoluteTiming
            headers["delayTime"] = max(0, headers.pop(DELIVER_AT) - born_ms)
        if headers.pop(LIFETIME, False):
            headers["expireTime"] = max(headers["expireTime"], due_ms(born_ms, headers))
    dues = [due_ms(born_ms, headers) for headers in owned if "delayTime" in headers]
    expires = any(expires_ms(born_ms, headers) != NEVER for headers in owned if "expireTime" in headers)
    if expires and Capability.EXPIRY not in capabilities:
        raise missing_capability(Capability.EXPIRY, "expireTime")
    if len(dues) != len(records) or max(dues) == born_ms:
        return Timing(None, expires) if expires else None
    _check_delay(max(dues) - born_ms, capabilities)
    return kind(pack_times(dues), expires)


def timing_of_delays(delays: Sequence[int], born_ms: int, capabilities: Collection[Capability]) -> Timing:
    """As `timing_of`, for records of which none expires and whose delays (ms) are known."""
    _check_delay(max(delays), capabilities)
    return Timing(pack_times([born_ms + delay for delay in delays]))


def _check_delay(longest_ms: int, capabilities: Collection[Capability]) -> None:
    if Capability.DELAY not in capabilities:
        raise missing_capability(Capability.DELAY, "delayTime")
    if longest_ms > MAX_DELAY_MS:
        raise bad_argument(f"a delay of {longest_ms} ms is more than a century", field="delayTime")


def check_limit(field: str, length: float, limit: float | None, advice: str) -> None:
    """Raise OMSUnsupportException if a time in seconds exceeds a limit of the system. `advice` ends the next step."""
    if limit is not None and length > limit:
        reason = f"{field}: {length:.10g} s is more than this system's limit of {limit:.10g} s"
        step = f"Give at most {limit:.10g} s {advice}"
        raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field=field)


def check_max_delay(delay: float, max_delay: float | None) -> None:
    """Raise OMSUnsupportException if the system cannot delay a message for so many seconds."""
    check_limit("delay", delay, max_delay, "and send it again when it arrives, or use a system without this limit")


def check_backoff(backoff: Backoff, max_lease: float | None) -> None:
    """Raise OMSUnsupportException if a retry policy asks for a longer pause than a message can stay invisible.

    The default `maximum` is nobody's choice, so it gives way to the limit.
    """
    if max_lease is None or backoff.max_delivery <= 1:
        return

    has_default_maximum = backoff.maximum == Backoff().maximum
    attempt = 1 if has_default_maximum else backoff.max_delivery - 1
    pause_without_jitter = backoff.delay(attempt, 0.5)
    check_limit("retry", pause_without_jitter, max_lease, "as `maximum` of the Backoff, and allow more deliveries")


def delay_of(headers: Mapping[str, Any]) -> float:
    """Return the seconds for which an unsent message with these headers is to be delayed."""
    if DELIVER_AT in headers:
        return float(headers[DELIVER_AT] - clock.time_ns() // 1_000_000) / 1000
    return float(headers.get("delayTime") or 0) / 1000


def parts_of_delays(delays: Sequence[int]) -> Iterator[Sequence[int]]:
    """As `in_parts`, for all messages of a list whose delays are known; a range where it is all of them."""
    if len(delays) <= MAX_DELAYED_BATCH:
        yield range(len(delays))
        return
    ordered = sorted(range(len(delays)), key=delays.__getitem__)
    for begin in range(0, len(ordered), MAX_DELAYED_BATCH):
        yield ordered[begin : begin + MAX_DELAYED_BATCH]


def in_parts(members: Sequence[int], records: Sequence[Record]) -> Iterator[list[int]]:
    """Sort the indices of delayed messages by due time and split them into batches."""
    now_ms = clock.time_ns() // 1_000_000

    def due(place: int) -> int:
        headers = records[place].headers or {}
        at: int = headers[DELIVER_AT] if DELIVER_AT in headers else now_ms + headers["delayTime"]
        return at

    ordered = sorted(members, key=due)
    for begin in range(0, len(ordered), MAX_DELAYED_BATCH):
        yield ordered[begin : begin + MAX_DELAYED_BATCH]
