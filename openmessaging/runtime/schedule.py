"""Validates the arguments of `create_schedule` and converts them for the driver."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec

from openmessaging.model.arguments.keywords import Properties, ScheduleSettings
from openmessaging.model.driver.schedule import MAX_BODY_BYTES, MIN_EVERY_MS, ScheduleSpec
from openmessaging.model.errors import bad_argument
from openmessaging.model.headers import NAMES
from openmessaging.model.message import Message
from openmessaging.model.timing import Seconds
from openmessaging.runtime.packer import TIMES, checked_record, new_message
from openmessaging.runtime.timing import MAX_DELAY_MS, check_due, delay_ms_of, ms_of

_REFUSED = TIMES | {"delay_time", "delayTime", "expire_time", "expireTime", "partition", "qos"}
"""Fields that a scheduled message cannot have."""


_MAX_COUNT = 1 << 40


class Rule(msgspec.Struct, frozen=True):
    """The timing arguments of `ResourceManager.create_schedule`."""

    cron: str | None
    every: Seconds | None
    zone: str
    start: datetime | float | None
    end: datetime | float | None
    count: int | None
    catch_up: int
    growth: float | None = None


def scheduled_message(
    queue: str, body: object, message_key: str | None, properties: Properties | None, headers: Mapping[str, Any]
) -> Message:
    """Create the message. Raises as `create_message`, and `Code.BAD_PARAMETER` for a field it cannot have."""
    for name in headers:
        if NAMES.get(name, name) in _REFUSED or name in _REFUSED:
            raise bad_argument(f"{name} has no meaning in a schedule", next_step="Leave it out", field=name)
    return new_message(queue, body, message_key, properties, dict(headers), ScheduleSettings.__annotations__)


def spec_of(name: str, queue: str, message: Message, rule: Rule) -> ScheduleSpec:
    """Build the driver's `ScheduleSpec`; `queue` is the full name.

    Raises `Code.BAD_PARAMETER` for an invalid time or number, OMSMessageFormatException for the message.
    """
    if (rule.cron is None) == (rule.every is None):
        step = "Give cron, or every in seconds"
        raise bad_argument("exactly one of cron and every is required", next_step=step, field="cron")
    for field, number in (("count", rule.count), ("catch_up", rule.catch_up)):
        if number is not None and not 1 <= number < _MAX_COUNT:
            raise bad_argument(f"{field}: {number!r} is not from 1 to {_MAX_COUNT:,}", field=field)

    start_ms = _time(rule.start, "start")
    check_due(start_ms, "start")
    return ScheduleSpec(
        name,
        queue,
        checked_record(message, MAX_BODY_BYTES),
        " ".join((rule.cron or "").split()),
        rule.zone,
        _every_ms(rule.every),
        start_ms,
        _time(rule.end, "end"),
        rule.count or 0,
        rule.catch_up,
        float(rule.growth or 0),
    )


def _every_ms(every: Seconds | None) -> int:
    if every is None:
        return 0

    every_ms = delay_ms_of(every, "every")
    if not every_ms:  # A store would take it for no interval at all.
        step = f"Give at least {MIN_EVERY_MS / 1000} seconds"
        raise bad_argument(f"every: {every!r} is too short", next_step=step, field="every")
    return every_ms


def _time(moment: datetime | float | None, field: str) -> int:
    if moment is None:
        return 0
    at = ms_of(moment, field)
    if not 0 < at < 100 * MAX_DELAY_MS:
        raise bad_argument(f"{field}: {moment!r} is out of range", field=field)
    return at
