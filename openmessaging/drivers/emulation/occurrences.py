"""Sends each occurrence of a schedule once, however often its commit is taken over.

A client that takes a commit over looks for its messages in their queue. That misses those that were consumed and
deleted meanwhile, and those that the first sender is still retrying after an outage. So each schedule sends as a named
producer, whose sequence numbers count its occurrences.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from openmessaging.drivers.emulation.commits import UNKNOWN
from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.emulation.replica import digest
from openmessaging.drivers.mapping import unpacked
from openmessaging.model.spi import Capability, OutgoingBatch, Placement, Unique


class OccurrenceSender(Layer):
    """The layer through which a scheduler sends on a system that has UNIQUE, and stores a batch atomically."""

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store the batches of occurrences that were not stored before."""
        return [await self._send_once(batch) for batch in batches]

    async def _send_once(self, outgoing: OutgoingBatch) -> Placement:
        header = outgoing.batch.decoded()[0]
        if not header.producer_id:  # `missing_part` has found a part of the batch, so the rest was consumed.
            return UNKNOWN

        goes_to_side_queue = outgoing.priority is not None and Capability.PRIORITY in self.emulated
        if goes_to_side_queue:  # Sequence numbers would keep it in the main queue.
            return (await self.inner.send([outgoing]))[0]

        # A schedule that is replaced gets a new producer id, and counts from 0 again.
        schedule = (unpacked(outgoing)[0].properties or {})["schedule.name"]
        producer = await self.native.open_producer(f"oms-schedule-{digest(schedule, header.producer_id)}")

        stored = producer.sequences.get(outgoing.destination, -1) + 1 - header.first_sequence
        if stored >= outgoing.batch.count:
            return UNKNOWN

        # A batch overlaps the stored ones only if a failover has set the state back. With numbers it would be refused.
        if stored <= 0:
            outgoing = replace(outgoing, unique=Unique(producer.name, producer.epoch, header.first_sequence))
        return (await self.native.commit([outgoing], ()))[0]
