"""Decimals, dates, times, addresses and compressed strings, as MySQL and MariaDB store them.

Source: "Data Type Storage Requirements" and "Date and Time Data Type Representation" in MySQL's manuals, and
"ROWS_EVENT_V1" in MariaDB's. A date that no calendar has is given as text, as the driver gives it.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address

_GROUP_BYTES = 0, 1, 1, 2, 2, 3, 3, 4, 4, 4
"""The size of a group of up to nine decimal digits."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ZEROS = re.compile("0+")
OLD_TIME_BYTES = 3, 4, 4, 5, 5, 5, 6
OLD_DATETIME_BYTES = 8, 6, 6, 7, 7, 7, 8
"""The sizes in the format of MariaDB 5.3, by the digits of the fraction."""


def decimal_reader(precision: int, scale: int) -> tuple[int, Callable[[bytes], Decimal]]:
    """The size of a DECIMAL in bytes, and the function that reads one."""
    whole = precision - scale
    digits = [count for count in (whole % 9, *[9] * (whole // 9 + scale // 9), scale % 9) if count]
    size = left = sum(_GROUP_BYTES[count] for count in digits)
    groups = []
    for count in digits:
        left -= _GROUP_BYTES[count]
        groups.append((8 * left, 256 ** _GROUP_BYTES[count] - 1, 10**count))
    sign, exponent = 1 << 8 * size >> 1, f"E-{scale}"

    def read(data: bytes) -> Decimal:
        # The first bit is set unless it is negative, and then all others are inverted.
        bits = int.from_bytes(data)
        minus, bits = ("", bits ^ sign) if bits & sign else ("-", bits ^ sign - 1)
        number = 0
        for shift, mask, factor in groups:
            number = number * factor + (bits >> shift & mask)
        return Decimal(f"{minus}{number}{exponent}")

    return size, read


def read_date(data: bytes) -> date | str:
    """A DATE."""
    bits = int.from_bytes(data, "little")
    parts = bits >> 9, bits >> 5 & 15, bits & 31
    try:
        return date(*parts)
    except ValueError:
        return "{:04}-{:02}-{:02}".format(*parts)


def read_datetime(data: bytes) -> datetime | str:
    """A DATETIME."""
    return _datetime(*datetime_parts(int.from_bytes(data[:5]) - (1 << 39)), _microseconds(data[5:]))


def datetime_parts(bits: int) -> tuple[int, int, int, int, int, int]:
    """The year, month, day, hour, minute and second in the bits of a DATETIME."""
    year, month = divmod(bits >> 22, 13)
    return year, month, bits >> 17 & 31, bits >> 12 & 31, bits >> 6 & 63, bits & 63


def read_timestamp(data: bytes) -> datetime | str:
    """A TIMESTAMP."""
    return _timestamp(int.from_bytes(data[:4]), _microseconds(data[4:]))


def read_time(data: bytes) -> timedelta:
    """A TIME."""
    fraction = len(data) - 3
    signed = int.from_bytes(data) - (1 << 8 * len(data) - 1)
    bits, rest = divmod(abs(signed), 256**fraction)
    length = timedelta(0, (bits >> 12) * 3600 + (bits >> 6 & 63) * 60 + (bits & 63), rest * 100 ** (3 - fraction))
    return -length if signed < 0 else length


def read_old_datetime(digits: int, data: bytes) -> datetime | str:
    """A DATETIME in the format before MySQL 5.6 and MariaDB 10.1."""
    number, fraction = divmod(int.from_bytes(data, "big" if digits else "little"), 10**digits)
    parts = []
    for base in (60, 60, 24, 32, 13) if digits else (100,) * 5:
        number, part = divmod(number, base)
        parts.append(part)
    return _datetime(number, *reversed(parts), fraction * 10 ** (6 - digits))


def read_old_timestamp(digits: int, data: bytes) -> datetime | str:
    """A TIMESTAMP in that format."""
    seconds = int.from_bytes(data[:4], "big" if digits else "little")
    return _timestamp(seconds, int.from_bytes(data[4:]) * 10 ** (6 - digits))


def read_old_time(digits: int, data: bytes) -> timedelta:
    """A TIME in that format."""
    if digits:
        return timedelta(hours=-839, microseconds=int.from_bytes(data) * 10 ** (6 - digits))
    signed = int.from_bytes(data, "little", signed=True)
    length = timedelta(hours=abs(signed) // 10000, minutes=abs(signed) // 100 % 100, seconds=abs(signed) % 100)
    return -length if signed < 0 else length


def _microseconds(data: bytes) -> int:
    factor: int = 100 ** (3 - len(data))
    return int.from_bytes(data) * factor


def _datetime(*parts: int) -> datetime | str:
    try:
        return datetime(*parts)  # type: ignore[arg-type]
    except ValueError:
        return "{:04}-{:02}-{:02} {:02}:{:02}:{:02}".format(*parts)


def _timestamp(seconds: int, microseconds: int) -> datetime | str:
    return _EPOCH + timedelta(0, seconds, microseconds) if seconds or microseconds else "0000-00-00 00:00:00"


def read_address(data: bytes) -> str:
    """An INET4 or INET6 as MariaDB writes it, which unlike Python also shortens a single group of zeros."""
    if len(data) == 4:
        return str(IPv4Address(data))
    words = struct.unpack(">8H", data)
    gaps = [gap.span() for gap in _ZEROS.finditer("".join("1" if word else "0" for word in words))]
    texts = [f"{word:x}" for word in words]
    if not gaps:
        return ":".join(texts)
    start, end = max(gaps, key=lambda gap: gap[1] - gap[0])
    if start == 0 and (end == 6 or (end == 5 and words[5] == 0xFFFF)):
        texts[6:] = [read_address(data[12:])]
    return f"{':'.join(texts[:start])}::{':'.join(texts[end:])}"


def inflate(data: bytes) -> bytes:
    """Decompress a COMPRESSED column's value, or the rows of a MariaDB event. Raises ValueError."""
    if not data or not data[0]:
        return data[1:]
    # The first byte has the method, whether zlib's own header is left out, and the size of the length.
    if data[0] >> 4 != 8:
        raise ValueError(f"the compression method {data[0] >> 4} is unknown")
    try:
        return zlib.decompress(data[1 + (data[0] & 7) :], -15 if data[0] & 8 else 15)
    except zlib.error as cause:
        raise ValueError(cause) from None
