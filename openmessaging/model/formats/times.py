"""Detects the subclasses of `datetime` and `timedelta` whose value the base class cannot hold.

Encoders read only the fields of the base class. There, `pandas.NaT` is the year 1, and nanoseconds are missing.
"""

from __future__ import annotations

from datetime import datetime, timedelta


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


def inexact_time(value: object) -> TypeError:
    """Build the error for a value that fails `is_exact_time`."""
    is_missing = value != value
    if is_missing:
        return TypeError(f"{value!r} cannot be written; use None for a missing time")
    return TypeError(f"{value!r} cannot be written exactly; round it to microseconds, or use a string")
