"""Per-user quotas: messages and bytes per second, connections and stored bytes.

Rates are token buckets with one second of capacity. A batch of any size is admitted while tokens remain. The bucket may
go negative, so a large batch passes and later ones wait longer.

The quota of stored bytes limits the work that waits, so that doing that work always lets senders in again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Literal

import msgspec

from openmessaging.endpoint.security.grants import Action
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.queue_content import Content, content_of
from openmessaging.model.spi import OutgoingBatch

if TYPE_CHECKING:
    from openmessaging.endpoint.security.guard import Guard

REFUSED_AFTER = 0.1
"""Seconds by which a quota error is delayed. Immediate retries would take server capacity from other users."""
_UNCOMPACTED_BYTES = 64 << 20
"""What the notes may take beyond a quota. Deleted ones count until they are compacted, which no consumer can hasten."""

type QuotaName = Literal["rate", "stored_bytes", "connections"]
QUOTA_NAMES: tuple[QuotaName, ...] = ("rate", "stored_bytes", "connections")


class Quota(msgspec.Struct, frozen=True, omit_defaults=True):
    """Limits of one user, over all its connections. None: no limit."""

    messages_per_s: float | None = None
    bytes_per_s: float | None = None
    """Bytes of encoded batches."""
    connections: int | None = None
    """Connections of the native protocol and of Kafka's, and streams over HTTP."""
    stored_bytes: int | None = None
    """Bytes of encoded batches, including delayed ones, in all queues that the user may send to, except for dead
    letters and the records of jobs. At the limit, new work is refused until messages are consumed."""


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
        """Bytes of work in the queues the user may send to: measured once a second, plus the bytes sent since."""
        self.records: dict[Content, int] = {}
        """Bytes in its other queues. They limit only direct sends to those, and only if the user is no worker."""
        self.measured = False
        """Whether `stored` has been measured in the store that is served now."""
        self.refused: dict[QuotaName, int] = dict.fromkeys(QUOTA_NAMES, 0)
        """The sends and connections that each quota has refused since the server started."""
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

    def check(self, queues: Iterable[str] = ()) -> None:
        """Check that a send to some queues is allowed now. Without any, it counts as one of new work.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_BUSY`) while a rate or the space is used up. The same send may
        succeed later.
        """
        self.check_space(queues)
        self.check_rate()

    def check_space(self, queues: Iterable[str]) -> None:
        """Do the part of `check` that concerns the stored bytes."""
        most = self.quota.stored_bytes
        if most is None:
            return

        contents = set(map(content_of, queues)) or {Content.WORK}
        if Content.WORK in contents and self.stored >= most:
            reason = f"the queues that {self._name} sends to hold {self.stored:,} bytes, the limit is {most:,}"
            step = (
                "Consume the waiting messages, or ask for a higher quota. "
                "A queue that keeps consumed messages needs a purge or a shorter retention"
            )
            raise self._refusal("stored_bytes", reason, step)

        for content in contents:
            size = self.records.get(content, 0)
            if size >= most + (_UNCOMPACTED_BYTES if content is Content.NOTES else 0):
                reason = (
                    f"the queues of {content} that {self._name} sends to hold {size:,} bytes, the limit is {most:,}"
                )
                step = "Only workers need to write these queues. Send to another queue, or ask for a higher quota"
                raise self._refusal("stored_bytes", reason, step)

    def check_rate(self) -> None:
        """Do the part of `check` that concerns the rates."""
        if wait := self.wait():
            rate = f"{self.quota.messages_per_s or '∞'} messages/s, {self.quota.bytes_per_s or '∞'} bytes/s"
            step = f"Send again in {wait:.3f} s, or ask for a higher quota"
            raise self._refusal("rate", f"{self._name} has used up its rate ({rate})", step)

    def _refusal(self, quota: QuotaName, reason: str, step: str) -> OMSRuntimeException:
        self.refused[quota] += 1
        code = Code.SERVICE_NOT_AVAILABLE if quota == "connections" else Code.STORAGE_SERVICE_BUSY
        return error(code, reason, next_step=step, kind=ErrorKind.QUOTA_EXCEEDED)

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
            reason = f"{self._name} has {self.connections} connections, its limit is {most}"
            raise self._refusal("connections", reason, "Close one, or share one between producers and consumers")
        self.connections += 1

    def leave(self) -> None:
        """Count a closed connection."""
        self.connections -= 1


async def admit_next_steps(guard: Guard, operation: str, batches: Sequence[OutgoingBatch]) -> None:
    """Do as `Guard.admit` for what is sent together with a settlement. Only a rate can refuse that.

    The quota of stored bytes would otherwise keep a worker from working off the backlog that has used it up.
    """
    for batch in batches:
        guard.need(operation, Action.SEND, batch.destination)

    usage = guard.identity.usage
    if usage is None or not usage.counts:
        return

    try:
        usage.check_rate()
    except OMSRuntimeException:
        await asyncio.sleep(REFUSED_AFTER)
        raise

    for batch in batches:
        usage.take(batch.batch.count, len(batch.batch.payload))


def _counts(quota: Quota) -> bool:
    return not (quota.messages_per_s is quota.bytes_per_s is quota.stored_bytes is None)
