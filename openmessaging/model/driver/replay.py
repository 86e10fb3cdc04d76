"""Types that a driver returns when messages are fetched, redriven, copied or read as a table."""

from __future__ import annotations

from typing import Any

import msgspec

from openmessaging.model.batch import BatchHeader, decode
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.message import Record


class Delivery(msgspec.Struct, eq=False):
    """Encoded messages of one batch, delivered under one lease; `fetch` returns a list of these.

    `data` is the encoded batch. The delivered messages are those at positions `first` to `last` (exclusive).
    """

    destination: str
    partition: int
    base_offset: int
    """Offset of the message at position 0 of the batch, not at `first`. Negative offsets are synthetic: they only
    distinguish the messages of a lease, and the real location, if known, is in each message's headers."""
    store_ms: int
    data: bytes
    first: int
    last: int
    lease_id: int = 0
    attempt: int = 1
    deadline_ms: int = 0


class VerifiedDelivery(Delivery, eq=False):
    """A delivery whose bytes this process verified on reading, so they need no second check."""


class DecodedDelivery(Delivery, kw_only=True, eq=False):
    """A delivery of already decoded messages, from a system that delivers them individually. `data` is empty."""

    header: BatchHeader
    records: list[Record]
    """Owned by the driver: copy a record before changing it."""


def contents(delivery: Delivery) -> tuple[BatchHeader, dict[str, Any], list[Record]]:
    """Return the header, shared headers and records of a delivery's batch, with HOLE for removed messages.

    Raises `Code.STORAGE_SERVICE_ERROR` for corrupt data.
    """
    if isinstance(delivery, DecodedDelivery):
        return delivery.header, {}, delivery.records
    return decode(delivery.data)


class Page(msgspec.Struct):
    """Messages that were read by offset, and what a reader must know to go on."""

    deliveries: list[Delivery]
    history: str
    """Opaque text that names the store, the queue and the last message passed. It goes with the next read."""
    first: int
    """The partition's first offset. Earlier messages are deleted."""
    partitions: int
    """The number of the queue's partitions and priority partitions."""


def stale_offset(queue: str, partition: int, cause: str) -> OMSRuntimeException:
    """The error for a position whose offsets may now be those of other messages."""
    text = f"{queue}, partition {partition}: the position is no longer valid, because {cause}"
    return bad_argument(text, next_step="Read again from the beginning, or from a time", field="history")


def is_stale(failure: OMSRuntimeException) -> bool:
    """Whether an error is a `stale_offset`."""
    return failure.field == "history"


class Refused(msgspec.Struct, frozen=True):
    """A dead letter that was not redriven, with the reason."""

    offset: int
    reason: str


class CopyInfo(msgspec.Struct, frozen=True):
    """The progress of a copy from one queue to another."""

    name: str
    """The name of the copy."""
    source: str
    """The full name of the queue that is read."""
    target: str
    """The full name of the queue that gets the copies."""
    positions: list[int]
    """For each partition of the source, the offset up to which messages have been copied."""
    ends: list[int]
    """For each partition of the source, the offset at which the copy ends."""

    @property
    def left(self) -> int:
        """The number of offsets that remain to be copied. It is 0 when the copy is complete."""
        return sum(max(end - at, 0) for at, end in zip(self.positions, self.ends, strict=True))


class TableView(msgspec.Struct, frozen=True):
    """A snapshot of a queue. Compaction keeps its messages until it is closed or unused for a minute."""

    id: int
    offsets: list[tuple[int, int]]
    """(first, next) offset per partition."""
