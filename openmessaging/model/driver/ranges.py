"""The valid values of a group's settings and of a retry policy, which are the same on every system.

Only settings that are asked for are checked. Stored ones are not, so that every existing group still loads.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.model.driver.settings import Backoff, GroupConfig
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.timing import MAX_SECONDS

_MAX_FACTOR = 1e6


class OutOfRange(NamedTuple):
    """A setting whose value is not valid."""

    field: str
    value: object
    expected: str
    """The valid values, in words."""
    is_fatal: bool
    """Whether no system can deliver messages with it. The others only make a pause or a lease unusual."""
    next_step: str = ""

    @property
    def reason(self) -> str:
        """What is wrong, for an error or a warning."""
        return f"{self.field}: {self.value!r} is not {self.expected}"

    def error(self) -> OMSRuntimeException:
        """Build the error that refuses the value (`ErrorKind.BAD_ARGUMENT`)."""
        return bad_argument(self.reason, next_step=self.next_step, field=self.field)


def capped(backoff: Backoff) -> Backoff:
    """Return a retry policy without values that are too large. That gives `maximum=math.inf` a meaning: a year."""
    return replace(
        backoff,
        initial=min(backoff.initial, MAX_SECONDS),
        factor=min(backoff.factor, _MAX_FACTOR),
        maximum=min(backoff.maximum, MAX_SECONDS),
    )


def group_out_of_range(config: GroupConfig) -> list[OutOfRange]:
    """List the settings of a group that are not valid."""
    found = []
    if config.order not in ("none", "key"):
        found.append(OutOfRange("order", config.order, "none or key", is_fatal=True))

    lease = config.invisible_time
    if not 0 < lease <= MAX_SECONDS:
        expected = "a positive number of seconds, up to a year"
        found.append(OutOfRange("invisible_time", lease, expected, is_fatal=not 0 < lease < math.inf))

    return found + backoff_out_of_range(config.backoff, "backoff")


def backoff_out_of_range(backoff: Backoff, name: str) -> list[OutOfRange]:
    """List the fields of a retry policy that are not valid. `name` is what the user calls the policy."""
    pauses = (
        ("initial", backoff.initial, 0, MAX_SECONDS, "between 0 seconds and a year"),
        ("factor", backoff.factor, 1, _MAX_FACTOR, "from 1 to 1,000,000"),
        ("maximum", backoff.maximum, 0, MAX_SECONDS, "between 0 seconds and a year"),
        ("jitter", backoff.jitter, 0, 1, "from 0 to 1"),
    )
    found = [
        OutOfRange(f"{name}.{field}", value, expected, is_fatal=not math.isfinite(value))
        for field, value, least, most, expected in pauses
        if not least <= value <= most
    ]

    if not backoff.max_delivery >= 1:
        step = "It counts the first delivery too, so write max_delivery=1 for no retries"
        found.append(OutOfRange(f"{name}.max_delivery", backoff.max_delivery, "at least 1", True, step))
    return found
