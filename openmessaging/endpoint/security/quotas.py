"""Per-user quotas: messages and bytes per second, connections and stored bytes.

Rates are token buckets with one second of capacity. A batch of any size is admitted while tokens remain. The bucket may
go negative, so a large batch passes and later ones wait longer.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from openmessaging.model.errors import Code, ErrorKind, error


class Quota(msgspec.Struct, frozen=True, omit_defaults=True):
    """Limits of one user, over all its connections. None: no limit."""

    messages_per_s: float | None = None
    bytes_per_s: float | None = None
    """Bytes of encoded batches."""
    connections: int | None = None
    """Connections of the native protocol and of Kafka's, and streams over HTTP."""
    stored_bytes: int | None = None
    """Bytes of encoded batches, including delayed ones, in all queues that the user may send to. At the limit, sends
    are refused until messages are consumed."""


class Usage:
    """One user's current usage. Not thread-safe.

    Args:
        name: the user name.
        quota: the user's limits.
        clock: monotonic time in seconds.
    """

    def __init__(self, name: str, quota: Quota, clock: Callable[[], float]) -> None:
        self._name = name
        self._clock = clock
        self._at = clock()
        self.connections = 0
        self.stored = 0
        """Bytes in the queues the user may send to: measured once a second, plus the bytes sent since."""
        self.measured = False
        """Whether `stored` has been measured in the store that is served now."""
        self.refused = 0
        """Sends and connections that were refused."""
        self.quota = quota
        self._messages = quota.messages_per_s or 0.0
        self._bytes = quota.bytes_per_s or 0.0

        self.counts = _counts(quota)
        """Whether sends have to be counted."""

    def change(self, quota: Quota) -> None:
        """Apply a new quota and refill the buckets."""
        if quota != self.quota:
            self.quota = quota
            self.counts = _counts(quota)
            self._messages, self._bytes = quota.messages_per_s or 0.0, quota.bytes_per_s or 0.0

    def check(self) -> None:
        """Raises OMSRuntimeException (`Code.STORAGE_SERVICE_BUSY`) while a rate or the space is used up: the same send
        may succeed later."""
        most = self.quota.stored_bytes
        if self.is_full():
            self.refused += 1
            text = f"the queues that {self._name} sends to hold {self.stored:,} bytes, the limit is {most:,}"
            raise error(
                Code.STORAGE_SERVICE_BUSY,
                text,
                next_step="Consume or purge messages, or ask for a higher quota",
                kind=ErrorKind.QUOTA_EXCEEDED,
            )
        if wait := self.wait():
            self.refused += 1
            rate = f"{self.quota.messages_per_s or '∞'} messages/s, {self.quota.bytes_per_s or '∞'} bytes/s"
            step = f"Send again in {wait:.3f} s, or ask for a higher quota"
            reason = f"{self._name} has used up its rate ({rate})"
            raise error(Code.STORAGE_SERVICE_BUSY, reason, next_step=step, kind=ErrorKind.QUOTA_EXCEEDED)

    def is_full(self) -> bool:
        """Whether the space is used up. Unlike a rate, it does not come back by waiting."""
        return self.quota.stored_bytes is not None and self.stored >= self.quota.stored_bytes

    def wait(self) -> float:
        """Seconds until the rates allow the next send; 0 if they do now."""
        now = self._clock()
        quota, passed = self.quota, max(0.0, now - self._at)
        self._at = now
        wait = 0.0
        if quota.messages_per_s is not None:
            self._messages = min(quota.messages_per_s, self._messages + passed * quota.messages_per_s)
            if self._messages <= 0:
                wait = max(0.001, -self._messages / quota.messages_per_s)
        if quota.bytes_per_s is not None:
            self._bytes = min(quota.bytes_per_s, self._bytes + passed * quota.bytes_per_s)
            if self._bytes <= 0:
                wait = max(0.001, wait, -self._bytes / quota.bytes_per_s)
        return wait

    def take(self, messages: int, size_bytes: int) -> None:
        """Count a send. Call `check` first."""
        self._messages -= messages
        self._bytes -= size_bytes
        self.stored += size_bytes

    def enter(self, *, may_exceed: bool = False) -> None:
        """Count a new connection. Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) at the limit."""
        most = self.quota.connections
        if most is not None and self.connections >= most and not may_exceed:
            self.refused += 1
            text = f"{self._name} has {self.connections} connections, its limit is {most}"
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                text,
                next_step="Close one, or share one between producers and consumers",
                kind=ErrorKind.QUOTA_EXCEEDED,
            )
        self.connections += 1

    def leave(self) -> None:
        """Count a closed connection."""
        self.connections -= 1


def _counts(quota: Quota) -> bool:
    return not (quota.messages_per_s is quota.bytes_per_s is quota.stored_bytes is None)
