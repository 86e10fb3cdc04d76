"""Decimals, dates and times as the bytes and integers that OMCI and Kafka Connect store. Nothing is rounded."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
NANOSECONDS = {"days": 86_400 * 10**9, "seconds": 10**9, "milliseconds": 10**6, "microseconds": 1000, "nanoseconds": 1}
_MICROSECOND = timedelta(microseconds=1)
_MAX_DIGITS = 4000


def decimal_to_bytes(value: Decimal | int, scale: int) -> bytes:
    """The unscaled value in two's complement, big-endian. Raises ValueError if the scale cannot hold it."""
    value = Decimal(value)
    if not value.is_finite() or abs(value.adjusted()) > _MAX_DIGITS:
        raise ValueError(f"the decimal is not a finite number of at most {_MAX_DIGITS:,} digits")
    unscaled, denominator = (Fraction(value) * Fraction(10) ** scale).as_integer_ratio()
    if denominator != 1:
        raise ValueError(f"the decimal has more places than its scale of {scale}")
    return unscaled.to_bytes(max(unscaled, ~unscaled).bit_length() // 8 + 1, signed=True)


def decimal_from_bytes(value: bytes, scale: int) -> Decimal:
    """The inverse of `decimal_to_bytes`."""
    return Decimal(f"{int.from_bytes(value, signed=True)}e{-scale}")


def to_count(value: date | time, unit: str) -> int:
    """The units since the epoch, or since midnight for a time; no time zone means UTC. Raises ValueError for a rest."""
    if isinstance(value, time):
        if value.tzinfo is not None:
            raise ValueError("a time of day with a time zone cannot be stored as a number. Cast it to string")
        value = datetime.combine(EPOCH, value)
    elif not isinstance(value, datetime):
        value = datetime.combine(value, time())
    elapsed = value.replace(tzinfo=value.tzinfo or UTC) - EPOCH
    count, rest = divmod(elapsed // _MICROSECOND * 1000, NANOSECONDS[unit])
    if rest:
        raise ValueError(f"the time is more precise than {unit}")
    return count


def timestamp_from_count(count: int, unit: str) -> datetime:
    """The moment, in UTC, that many units after the epoch. Raises ValueError if a `datetime` cannot hold it."""
    microseconds, rest = divmod(count * NANOSECONDS[unit], 1000)
    if rest:
        raise ValueError("the time is more precise than microseconds")
    try:
        return EPOCH + microseconds * _MICROSECOND
    except OverflowError:
        raise ValueError(f"in {unit}, the number is outside the years 1 to 9999") from None


def time_from_count(count: int, unit: str) -> time:
    """The time that many units after midnight. Raises ValueError if that is on another day."""
    if not 0 <= count * NANOSECONDS[unit] < NANOSECONDS["days"]:
        raise ValueError(f"{count} {unit} is not a time of day")
    return timestamp_from_count(count, unit).time()
