"""The engine's interface for reading stored messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from openmessaging.broker.queue import Partition
from openmessaging.filters import Condition
from openmessaging.model.batch import BatchHeader
from openmessaging.model.message import Record

UNREADABLE_MS = 600_000
"""Retry delay for unreadable messages."""


class Contents(Protocol):
    """Reads stored messages. Requested offsets must be durable and not trimmed."""

    def keys(self, partition_id: int, start: int, end: int) -> list[str | None]:
        """Message keys of the offsets `[start, end)`."""
        ...

    def properties(self, partition_id: int, start: int, end: int) -> tuple[Sequence[dict[str, Any] | None], int]:
        """Read the properties of the messages from `start` on, up to `end` or the end of a batch.

        They are None for a damaged message. Also returns how many bytes had to be decoded.
        """
        ...

    def matching(
        self, partition: Partition, start: int, end: int, condition: Condition
    ) -> tuple[Sequence[int], int, int]:
        """Filter the batch that holds `start`, up to `end`. Returns the matching offsets, the offset where the scan
        stopped, and the batch's size in bytes."""
        ...

    def message(self, partition_id: int, offset: int) -> tuple[BatchHeader, dict[str, Any], Record, int]:
        """Header and shared headers of its batch, the message, and its place in the batch (0 is the first)."""
        ...

    def raw(self, partition_id: int, offset: int) -> tuple[int, int, bytes]:
        """Start offset, end offset and bytes (empty if damaged) of the batch that holds an offset or, in a compacted
        partition, follows it."""
        ...

    def live(self, partition_id: int, start: int, end: int, wanted: int) -> tuple[int, list[tuple[int, int]]]:
        """Scan `[start, end)` for up to `wanted` messages. Returns the offset where it stopped, which is early among
        many aborted batches, and the ranges before it that have no message."""
        ...

    def expiries(self, partition_id: int, start: int, end: int) -> list[int]:
        """When the messages `[start, end)` expire, ms since the epoch; 0: never."""
        ...

    def store_ms(self, partition_id: int, offset: int) -> int:
        """When the message was stored."""
        ...

    def size(self, partition_id: int, start: int, end: int) -> int:
        """The bytes of the batches that end after `start`, but not after `end`. They need not be durable."""
        ...

    def stored(self, partition_id: int, offset: int) -> bytes:
        """The batch that holds an offset, as it is stored."""
        ...
