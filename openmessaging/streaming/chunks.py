"""A range of a partition, read in chunks of records without making messages of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Delivery, QueueInfo
from openmessaging.runtime.advice import advising
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.positions import end_of
from openmessaging.runtime.requirements import require
from openmessaging.runtime.threads.access_point import AccessPoint

_MESSAGES, _BYTES = 20_000, 8 << 20
"""The size that a chunk aims at."""
_KEEP = 'Begin at a later position, or keep consumed messages with retention="keep"'
FIRST_MESSAGES = 100
"""The size of the first read, before the size of the bodies is known."""
Range = tuple[int, int]
"""The first offset, and the one after the last."""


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


Read = Callable[[int, int, int], Iterable[Chunk]]
"""Reads a partition from one offset up to another."""


def driver_of(mq: Any, needs: Capability | None = Capability.BROWSE) -> BlockingDriver:
    """Return a connection's driver.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) unless `mq` is a blocking connection.
    """
    if not isinstance(mq, AccessPoint):
        step = "Open one with openmessaging.blocking.connect(url); under asyncio, do the work in asyncio.to_thread"
        raise bad_argument(f"mq: must be a blocking connection, not {type(mq).__name__}", next_step=step, field="mq")
    driver = mq.get_driver()
    if needs is not None:
        with advising(driver):
            require(driver.capabilities, needs)
    return driver


def read(
    driver: BlockingDriver, queue: str, partition: int, start: int, end: int, *, may_shrink: bool = False
) -> Iterator[Chunk]:
    """Yield the records from `start` to `end` (exclusive).

    Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if retention deletes some before they are read, unless
    `may_shrink`.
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


def thinned_out(mq: AccessPoint, info: QueueInfo) -> int | None:
    """How many consumed messages a store has deleted from between waiting ones; None where that does not happen."""
    if not mq.is_own or info.config.get("compact"):
        return None
    return sum(end - first for first, end in info.offsets) - info.messages


def read_whole(mq: AccessPoint, queue: str, partition: int, start: int, end: int, known: int | None) -> Iterator[Chunk]:
    """As `read`, but also raises for a gap if the queue is `thinned_out` otherwise than was `known`."""
    driver, missing = driver_of(mq), end - start
    for chunk in read(driver, queue, partition, start, end):
        missing -= len(chunk.records)
        yield chunk
    if missing > 0 and known is not None and thinned_out(mq, driver.describe_queue(queue)) != known:
        text = f"{queue}, partition {partition}: {missing:,} of the offsets {start} to {end - 1} are deleted already"
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=_KEEP)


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


def read_before(driver: BlockingDriver, queue: str, partition: int, offset: int) -> Chunk | None:
    """Return a chunk of the last record before an offset, or None if there is none."""
    delivery = driver.read_before(queue, partition, offset)
    chunk = _chunk(partition, [] if delivery is None else [delivery])
    earlier = [at for at, each in enumerate(chunk.offsets) if each < offset]
    return chunk.only(earlier[-1:]) if earlier else None


def next_count(count: int, chunk: Chunk, most_bytes: int = _BYTES) -> int:
    """The number of records to ask for after a chunk that was read with `count`."""
    size = sum([len(record.data) for record in chunk.records]) // len(chunk.records)
    return max(min(4 * count, _MESSAGES, most_bytes // (size + 1)), 1)


def _check_is_kept(driver: BlockingDriver, queue: str, partition: int, start: int) -> None:
    first = driver.describe_queue(queue).offsets[partition][0]
    if first > start:
        text = f"{queue}, partition {partition}: offsets {start} to {first - 1} are deleted already"
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=_KEEP)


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
