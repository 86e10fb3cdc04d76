"""The sequence numbers of Kafka's idempotent producers, which make a retry harmless and a gap an error."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from openmessaging.broker.entry import RecordSequence
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.model.kafka.errors import Error, KafkaError

WRAP = 1 << 31
"""The value at which sequence numbers wrap to 0."""
IN_FLIGHT = 5
"""The most batches that a producer may have unanswered in a partition, and thus send again."""
EXPIRY_MS = 86_400_000
MAX_PRODUCERS = 50_000
"""Pairs of a producer and a partition that are remembered. Replay depends on both limits, so they cannot change."""


class Producer(msgspec.Struct, array_like=True, gc=False):
    """A producer's state in one partition."""

    partition_id: int
    id: int
    epoch: int
    last_ms: int
    """When it last sent, by the broker's clock: the times of records may be anything."""
    batches: list[tuple[int, int, int]]
    """(first sequence number, last one, first offset) of its newest batches."""


class Sequences:
    """All producers of a store."""

    def __init__(self) -> None:
        self.producers: PagedDict[tuple[int, int], Producer] = PagedDict()
        """By partition id and producer id, the longest idle first."""

    def load(self, producers: Iterable[Producer]) -> None:
        """Add the producers of a snapshot."""
        self.producers.update(((each.partition_id, each.id), each) for each in producers)

    def check(self, batch: RecordSequence) -> int | None:
        """Return the offset of a batch that is stored already, or None if it is the next. Raises KafkaError."""
        producer = self.producers.get((batch.partition_id, batch.producer_id))
        if producer is None:  # it may have expired, so any number is the next
            return None
        if batch.epoch < producer.epoch:
            raise KafkaError(Error.INVALID_PRODUCER_EPOCH, f"the producer's current epoch is {producer.epoch}")
        expected = 0
        if batch.epoch == producer.epoch:
            for first, last, offset in producer.batches:
                if first == batch.first and last == batch.last:
                    return offset
            expected = (producer.batches[-1][1] + 1) % WRAP
        if batch.first != expected:
            reason = "a producer's previous batch is missing: it was refused, or the store was restored without it"
            raise KafkaError(Error.OUT_OF_ORDER_SEQUENCE_NUMBER, reason)
        return None

    def record(self, batch: RecordSequence, now_ms: int) -> None:
        """Remember a stored batch, and forget idle producers."""
        producers, key = self.producers, (batch.partition_id, batch.producer_id)
        before = producers.pop(key, None)
        kept = before.batches[1 - IN_FLIGHT :] if before is not None and before.epoch == batch.epoch else []
        producers[key] = Producer(*key, batch.epoch, now_ms, [*kept, (batch.first, batch.last, batch.offset)])
        producers.evict(MAX_PRODUCERS, lambda each: each.last_ms < now_ms - EXPIRY_MS)
