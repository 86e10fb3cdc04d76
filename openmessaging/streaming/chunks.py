"""A range of a partition, read in chunks of records without making messages of them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import error
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Delivery
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.positions import end_of
from openmessaging.runtime.requirements import require
from openmessaging.runtime.threads.access_point import AccessPoint

_MESSAGES, _BYTES = 20_000, 8 << 20
"""The size that a chunk aims at."""
FIRST_MESSAGES = 100
"""The size of the first read, before the size of the bodies is known."""


class Chunk(msgspec.Struct):
    """Records of one partition, with the offset and the store time (ms) of each."""

    partition: int
    records: list[Record] = []
    offsets: list[int] = []
    times: list[int | None] = []

    def only(self, places: Sequence[int]) -> Chunk:
        """The chunk of the records at these indexes."""
        records, offsets, times = self.records, self.offsets, self.times
        return Chunk(
            self.partition, [records[at] for at in places], [offsets[at] for at in places], [times[at] for at in places]
        )


def driver_of(mq: Any, needs: Capability | None = Capability.BROWSE) -> BlockingDriver:
    """Return a connection's driver. Raises OMSRuntimeException 1418 unless `mq` is a blocking connection."""
    if not isinstance(mq, AccessPoint):
        step = "Open one with openmessaging.blocking.connect(url); under asyncio, do the work in asyncio.to_thread"
        raise error(1418, f"mq: a blocking connection is wanted, not {type(mq).__name__}", next_step=step, field="mq")
    driver = mq.get_driver()
    if needs is not None:
        require(driver.capabilities, needs)
    return driver


def read(
    driver: BlockingDriver, queue: str, partition: int, start: int, end: int, *, may_shrink: bool = False
) -> Iterator[Chunk]:
    """Yield the records from `start` to `end` (exclusive).

    Raises OMSRuntimeException 1501 if retention deletes some before they are read, unless `may_shrink`.
    """
    count = FIRST_MESSAGES
    while start < end:
        found = read_next(driver, queue, partition, start, min(count, end - start), may_shrink=may_shrink)
        if found is None:
            if not may_shrink:
                _check_is_kept(driver, queue, partition, start)
            return
        chunk, start = found
        if start > end:
            chunk = chunk.only([at for at, offset in enumerate(chunk.offsets) if offset < end])
        if chunk.records:
            count = next_count(count, chunk)
            yield chunk


def read_next(
    driver: BlockingDriver, queue: str, partition: int, start: int, count: int, *, may_shrink: bool = False
) -> tuple[Chunk, int] | None:
    """Up to `count` records from `start` and the offset after them, or None at the end. Raises as `read`."""
    deliveries = driver.read(queue, partition, start, count)
    if not deliveries:
        return None
    found = deliveries[0].base_offset + deliveries[0].first
    # Offsets are also missing behind each Kafka transaction. Describing a queue is too slow to do for each of them.
    if found > start and not may_shrink and driver.read_before(queue, partition, found) is None:
        _check_is_kept(driver, queue, partition, start)
    return _chunk(partition, deliveries), end_of(deliveries)


def next_count(count: int, chunk: Chunk, most_bytes: int = _BYTES) -> int:
    """The number of records to ask for after a chunk that was read with `count`."""
    size = sum([len(record.data) for record in chunk.records]) // len(chunk.records)
    return max(min(4 * count, _MESSAGES, most_bytes // (size + 1)), 1)


def _check_is_kept(driver: BlockingDriver, queue: str, partition: int, start: int) -> None:
    first = driver.describe_queue(queue).offsets[partition][0]
    if first > start:
        text = f"{queue}, partition {partition}: offsets {start} to {first - 1} are deleted already"
        raise error(1501, text, next_step='Begin at a later position, or keep consumed messages with retention="keep"')


def _chunk(partition: int, deliveries: Sequence[Delivery]) -> Chunk:
    chunk, origin = Chunk(partition), None
    for delivery in deliveries:
        origin = DeliveryOrigin(delivery, origin)
        members = origin.members
        chunk.records += members
        chunk.offsets += range(delivery.base_offset + delivery.first, delivery.base_offset + delivery.last)
        if delivery.store_ms:
            chunk.times += [delivery.store_ms] * len(members)
        else:
            chunk.times += [(record.headers or {}).get("storeTimestamp") for record in members]
    return chunk
