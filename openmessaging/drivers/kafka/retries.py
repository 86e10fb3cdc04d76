"""The messages that wait in a member for their retry.

Beyond a limit on memory, only the offsets of large messages are kept. Those are read again when they are due.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from itertools import count

from openmessaging.drivers.kafka.feed import Fetched
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.driver.kafka")

MAX_BYTES = 64 << 20
"""The bytes of bodies that a member keeps for its waiting retries."""
_SMALL = 1_000
"""A body below this size is always kept, since it takes little more room than the note of its offset."""
_READ_AT_ONCE = 100
_READ_AGAIN_AFTER = 1.0
"""Seconds until a read that has failed is repeated."""

Read = Callable[[int, int, int], Awaitable[dict[int, Record]]]
"""Takes a partition, an offset and a number, and returns up to so many records from there on, by offset."""


class _Unloaded(Fetched, gc=False):
    """A waiting message whose record has only its key."""


class Retries:
    """A member's waiting retries.

    Args:
        read: Reads records again.
        loaded: Is called when further messages can be taken.
        deleted: Is called with a message that Kafka has deleted while it waited.
        max_bytes: The bytes of bodies to keep.
    """

    def __init__(
        self, read: Read, loaded: Callable[[], object], deleted: Callable[[Fetched], object], max_bytes: int
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._read = read
        self._loaded = loaded
        self._deleted = deleted
        self._max_bytes = max_bytes
        self._bytes = 0
        self._heap: list[tuple[float, int, Fetched]] = []
        self._numbers = count()
        self._counts: Counter[OffsetTracker] = Counter()
        """The number of messages here, by partition."""
        self._to_load: dict[OffsetTracker, dict[int, Fetched]] = {}
        """The messages that are due and have yet to be read again, by partition and offset."""
        self._loading: asyncio.Task[None] | None = None

    def add(self, message: Fetched, delay: float) -> None:
        """Keep a message for `delay` seconds."""
        size = len(message.record.data)
        if delay > 0 and size >= _SMALL and self._bytes + size > self._max_bytes:
            key_only = Record(b"", message.record.message_key)
            message = _Unloaded(key_only, message.receipt, message.attempt, message.partition, offset=message.offset)

        self._counts[message.receipt] += 1
        self._push(message, self._loop.time() + delay)

    def _push(self, message: Fetched, due: float) -> None:
        self._bytes += len(message.record.data)
        heapq.heappush(self._heap, (due, next(self._numbers), message))

    def next_due(self) -> float | None:
        """The event loop's time of the next retry."""
        return self._heap[0][0] if self._heap else None

    def take_due(self, maximum: int) -> list[Fetched]:
        """Remove and return up to `maximum` messages that are due, and begin to read the others again."""
        found: list[Fetched] = []
        now = self._loop.time()
        while self._heap and self._heap[0][0] <= now and len(found) < maximum:
            _, _, message = heapq.heappop(self._heap)
            if isinstance(message, _Unloaded):
                self._to_load.setdefault(message.receipt, {})[message.offset] = message
            else:
                self._bytes -= len(message.record.data)
                self._counts[message.receipt] -= 1
                found.append(message)

        # Reading waits until the consumers have taken what was read before, or it would fill the memory again.
        if self._to_load and self._loading is None and len(found) < maximum:
            self._loading = supervise("kafka-retry-reader", self._load_next)
        return found

    async def _load_next(self) -> None:
        if self._to_load:
            tracker = next(iter(self._to_load))
            self._to_load[tracker] = self._to_load.pop(tracker)  # The partitions take turns.
            await self._load(tracker)

        self._loading = None
        self._loaded()

    async def _load(self, tracker: OffsetTracker) -> None:
        """Read the first of a partition's due messages again, and those that are close behind it."""
        first = min(self._to_load[tracker])
        offsets = [at for at in range(first, first + _READ_AT_ONCE) if at in self._to_load[tracker]]
        try:
            records = await self._read(tracker.partition, first, offsets[-1] + 1 - first)
        except OMSRuntimeException as failure:
            logger.warning("retries wait until partition %d can be read again: %s", tracker.partition, failure)
            records = {}

        if not records:
            await asyncio.sleep(_READ_AGAIN_AFTER)
            return
        if (waiting := self._to_load.get(tracker)) is None:  # The partition was revoked meanwhile.
            return

        last = max(records)
        for message in [waiting.pop(at) for at in offsets if at <= last]:
            if (record := records.get(message.offset)) is None:
                self._counts[tracker] -= 1
                self._deleted(message)
            else:
                self._push(Fetched(record, tracker, message.attempt, message.partition, offset=message.offset), 0.0)
        if not waiting:
            del self._to_load[tracker]

    def drop(self, trackers: Collection[OffsetTracker]) -> None:
        """Leave the messages of these partitions to their next owners."""
        counts = {tracker: self._counts.pop(tracker, 0) for tracker in trackers}
        if not any(counts.values()):
            return

        for tracker, number in counts.items():
            tracker.put_aside(number)
            self._to_load.pop(tracker, None)
        self._heap = [each for each in self._heap if each[2].receipt not in counts]
        heapq.heapify(self._heap)
        self._bytes = sum(len(message.record.data) for _, _, message in self._heap)

    def close(self) -> None:
        """Stop reading."""
        if self._loading is not None:
            self._loading.cancel()
