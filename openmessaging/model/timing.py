"""Durations, and the due and expiry times of messages.

Source: specification 1.0.0, "message extension header": `delayTime` counts from `bornTimestamp`; `expireTime` is a
time, and one that is unset, 0, or earlier than the message's delivery time means never.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Mapping, Sequence
from datetime import timedelta
from math import isnan
from typing import Any, TypeAlias

import msgspec

from openmessaging.model.arguments.conversion import convert
from openmessaging.model.errors import bad_argument

Seconds: TypeAlias = float | timedelta
"""A duration argument."""
FOREVER = 1e9
"""Seconds that stand for no timeout."""
MAX_SECONDS = 366 * 86_400.0
"""The longest lease, back-off, delay of a nack, or time in a `TransactionCheck`."""
NEVER = 0
"""The expiry of a message that has none."""


def seconds(given: Seconds, field: str) -> float:
    """Convert a duration to seconds. Raises `Code.BAD_PARAMETER`, naming the field, for anything else."""
    if (type(given) is float and not isnan(given)) or (type(given) is int and 0 <= given <= sys.maxsize):
        return given
    length: float = convert(given, Seconds, field)
    return length


def wait_seconds(given: Seconds, field: str) -> float:
    """`seconds` for a timeout. Infinity becomes `FOREVER`, which locks and timers take."""
    length = seconds(given, field)
    return length if length < FOREVER else FOREVER


def check_nack_delay(delay: float | None) -> None:
    """Raise `Code.BAD_PARAMETER` for a delay that is negative or over a year."""
    if delay is not None and not 0 <= delay <= MAX_SECONDS:
        raise bad_argument(f"delay: {delay!r} is not from 0 to a year, in seconds", field="delay")


class Timing(msgspec.Struct, gc=False):
    """The delay and expiry of a batch's messages."""

    dues: bytes | None = None
    """Each message's due time (born time plus `delayTime`) in ms since the epoch, as big-endian i64; None: no delay."""
    expires: bool = False
    """Whether a message expires."""


class AbsoluteTiming(Timing, gc=False):
    """The timing of a batch with a `deliver_at`, which a driver must not correct for the sender's clock."""


class DelayedInfo(msgspec.Struct, frozen=True):
    """A delayed message that is not due yet, as `list_delayed` returns it."""

    message_id: str
    """The id of the message, with which you can cancel or reschedule it."""
    queue: str
    """The full name of the queue that it will be delivered from."""
    partition: int
    """The partition of the message."""
    due_ms: int
    """When the message is due, in milliseconds since the epoch."""
    message_key: str | None
    """The key of the message, if it has one."""
    size_bytes: int
    """The size of its body."""


def due_ms(born_ms: int, headers: Mapping[str, Any]) -> int:
    """When a message is to be delivered, ms since the epoch; its born time when it is not delayed."""
    return born_ms + int(headers.get("delayTime") or 0)


def expires_ms(born_ms: int, headers: Mapping[str, Any]) -> int:
    """When a message expires, ms since the epoch; `NEVER` when it does not."""
    expires = headers.get("expireTime")
    return int(expires) if expires and expires > 0 and expires >= due_ms(born_ms, headers) else NEVER


def pack_times(times: Sequence[int]) -> bytes:
    """Times in ms since the epoch as `Timing.dues` has them."""
    packed = array("q", times)
    if sys.byteorder == "little":
        packed.byteswap()
    return packed.tobytes()


def unpack_times(data: bytes, count: int) -> Sequence[int]:
    """The inverse of `pack_times`. Raises `Code.BAD_PARAMETER` unless there are `count` times."""
    if len(data) != 8 * count:
        raise bad_argument(f"{len(data)} bytes of times for {count} messages", field="dues")
    times = array("q", data)
    if sys.byteorder == "little":
        times.byteswap()
    return times
