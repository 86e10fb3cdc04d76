"""A search of a queue for a batch's messages, to avoid resending those that a crashed sender had already stored."""

from __future__ import annotations

import msgspec

from openmessaging.drivers.mapping import unpacked
from openmessaging.model.batch import HOLE, encode_own, with_own
from openmessaging.model.driver.replay import Delivery, contents
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Capability, Driver, OutgoingBatch
from openmessaging.model.timing import Timing, pack_times, unpack_times

CLOCK_SKEW_MS = 5_000
"""The clock skew that the emulations tolerate."""
MAX_SEARCHED = 100_000
"""The most messages of one partition that are read."""
_AT_ONCE = 500


async def partitions_of(driver: Driver, queue: str) -> int:
    """Return a queue's number of partitions, creating it if auto-creation is on.

    Raises `Code.DESTINATION_NOT_FOUND`.
    """
    count = driver.partition_count(queue)
    return count if isinstance(count, int) else await count


def message_ids(delivery: Delivery) -> set[str]:
    """Return the ids of a delivery's messages."""
    header, shared, records = contents(delivery)
    places = (place for place in range(delivery.first, delivery.last) if records[place] is not HOLE)
    return {(with_own(header, shared, records[place], place).headers or {})["messageId"] for place in places}


async def missing_part(driver: Driver, batch: OutgoingBatch, since_ms: int) -> OutgoingBatch | None:
    """Return a batch without the messages that its queue has stored since a time; None if it has them all.

    If the queue cannot be read, all messages count as missing. Retryable errors are raised.
    """
    records = unpacked(batch)
    ids = [(record.headers or {})["messageId"] for record in records]
    missing = set(ids)
    count = await partitions_of(driver, batch.destination)
    if Capability.BROWSE in driver.capabilities or driver.traits.browses_kept_queues:
        try:
            for partition in range(count) if batch.partition is None else (batch.partition,):
                await _search(driver, batch, partition, min(since_ms, batch.batch.decoded()[0].born_ms), missing)
        except OMSRuntimeException as failure:
            if failure.retryable:
                raise
    places = [place for place, each in enumerate(ids) if each in missing]
    if len(places) in (0, len(ids)):
        return batch if places else None
    timing = batch.timing
    if timing is not None and timing.dues is not None:
        dues = unpack_times(timing.dues, len(ids))
        timing = Timing(pack_times([dues[place] for place in places]), timing.expires)
    rest = encode_own([records[place] for place in places], since_ms)
    return msgspec.structs.replace(batch, batch=rest, timing=timing)


async def _search(driver: Driver, batch: OutgoingBatch, partition: int, since_ms: int, missing: set[str]) -> None:
    """Remove from `missing` the ids that a partition has."""
    offset = await driver.find_time(batch.destination, partition, since_ms - CLOCK_SKEW_MS) if missing else 0
    searched = 0
    while missing and searched < MAX_SEARCHED:
        deliveries = await driver.read(batch.destination, partition, offset, _AT_ONCE, 0.2)
        if not deliveries:
            return
        for delivery in deliveries:
            missing -= message_ids(delivery)
            searched += delivery.last - delivery.first
            offset = delivery.base_offset + delivery.last
