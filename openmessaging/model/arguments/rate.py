"""Parses and formats the rate limits of consumer groups and tasks, such as `50/s`."""

from __future__ import annotations

import math
import re
from contextlib import suppress

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument

BURST_MS = 100
"""A group that was idle or late may catch up on this much time, and no more."""
MAX_RATE = 1_000_000.0
"""Messages per second."""
MIN_RATE = 1 / (366 * 86_400)
"""One message a year."""
_UNITS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_WORDS = {"sec": "s", "second": "s", "min": "m", "minute": "m", "hour": "h", "day": "d"}


def per_second(rate_limit: float | str | None) -> float | None:
    """Messages per second, of a number per second or a text such as `50/s`, `100/m`, `10/h` or `500/d`. None, no limit,
    stays None.

    Raises `Code.BAD_PARAMETER`.
    """
    if rate_limit is None:
        return None
    rate = math.nan
    with suppress(ArithmeticError, KeyError, TypeError, ValueError):
        if isinstance(rate_limit, str):
            number, slash, unit = rate_limit.lower().partition("/")
            unit = unit.strip() if slash else "s"
            rate = float(number) / _UNITS[_WORDS.get(unit, unit)]
        elif not isinstance(rate_limit, bool | bytes):
            rate = float(rate_limit)
    if MIN_RATE <= rate <= MAX_RATE:
        return rate
    if math.isnan(rate):
        what, step = "is not a rate", "Give messages per second, or a string such as '50/s', '100/m', '10/h' or '500/d'"
    else:
        what = f"is not between one a year and {MAX_RATE:,.0f} a second"
        step = "To stop a group, pause it. For no limit, give None (`none` on the command line)"
    raise bad_argument(f"rate_limit: {shown(rate_limit)} {what}", next_step=step, field="rate_limit")


def starts_per_period(rate: object) -> tuple[int, int]:
    """Return the count and the seconds of a text such as `100/h` or `5/10s`. Raises `Code.BAD_PARAMETER`."""
    parts = re.fullmatch(r"\s*(\d{1,9})\s*/\s*(\d{0,9})\s*([a-z]+)\s*", str(rate).lower())
    if parts is not None:
        count, length, unit = parts.groups()
        period = int(length or 1) * _UNITS.get(_WORDS.get(unit.removesuffix("s"), unit), 0)
        if int(count) and 0 < period <= 1 / MIN_RATE:
            return int(count), period

    step = "Give a whole number and a period from a second to a year, such as '100/h', '500/d' or '5/10s'"
    raise bad_argument(f"rate: {shown(rate)} is not a number of starts in a period", next_step=step, field="rate")


def rate_text(rate: float) -> str:
    """Messages per second as a text for `per_second`, in the shortest unit that gives a whole number: `100/m`."""
    for unit, seconds in _UNITS.items():
        if math.isclose(rate * seconds, round(rate * seconds)):
            return f"{round(rate * seconds)}/{unit}"
    return f"{rate:g}/s"
