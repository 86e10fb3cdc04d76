"""The wall clock for message timestamps. The test kit replaces `time_ns` here."""

from __future__ import annotations

from time import time_ns

__all__ = ["time_ns"]


def now_ms() -> int:
    """The time in ms since 1970, by `time_ns`."""
    return time_ns() // 1_000_000
