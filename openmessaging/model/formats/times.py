"""Detects the times and durations of pandas and numpy whose value `datetime` and `timedelta` cannot hold.

Encoders read only the fields of the base class. There, `pandas.NaT` is the year 1, and nanoseconds are missing.
"""

from __future__ import annotations

from datetime import date, datetime, timedelta
from typing import Any


def is_exact_time(value: object) -> bool:
    """Whether a time or duration keeps its value when it is written. True for values of other types."""
    if type(value) in (datetime, timedelta):
        return True
    if isinstance(value, datetime):
        plain = datetime.combine(datetime.date(value), datetime.timetz(value))
        return value.year == plain.year and value == plain  # Beyond the year 9999, pandas cannot compare them.
    if isinstance(value, timedelta):
        return value == timedelta.__pos__(value)
    return True


def from_numpy_time(scalar: Any) -> date | timedelta:
    """Convert a `datetime64` or a `timedelta64`. Raises TypeError if that would change it."""
    rounded = scalar
    if scalar.dtype.name.endswith("[ns]"):
        rounded = scalar.astype(f"{scalar.dtype.kind}8[us]")

    value = rounded.item()  # This is None for NaT, and a bare number for what Python's types cannot hold.
    if not isinstance(value, date | timedelta) or rounded != scalar:
        raise inexact_time(scalar)
    return value


def inexact_time(value: object) -> TypeError:
    """Build the error for a value that fails `is_exact_time`."""
    is_missing = value != value
    if is_missing:
        return TypeError(f"{value!r} cannot be written; use None for a missing time")
    return TypeError(f"{value!r} cannot be written exactly; round it to microseconds, or use a string")
