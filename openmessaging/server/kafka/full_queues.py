"""How a producer of Kafka's protocol learns that a queue is full. That protocol has no error for it.

A plain producer gets `POLICY_VIOLATION`, which is final: a retry could come after later batches. An idempotent one gets
`NOT_ENOUGH_REPLICAS`, after which every client sends the same batch again. A final error would leave a gap in its
sequence numbers, and aiokafka would then never store another record in that partition.
"""

from __future__ import annotations

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.kafka.batch import Header
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka.refusals import kafka_error


class RefusedBatches:
    """The batches that full queues have refused on one connection, and that an idempotent producer will send again."""

    def __init__(self) -> None:
        self._by_partition: dict[int, Header] = {}

    def check_turn(self, partition_id: int, batch: Header) -> None:
        """Raise KafkaError for a batch that would overtake a refused one.

        The store cannot tell if that was the producer's first, since it takes any number from an unknown producer.
        """
        refused = self._by_partition.get(partition_id)
        if refused is None:
            return

        is_same_producer = (batch.producer_id, batch.epoch) == (refused.producer_id, refused.epoch)
        if is_same_producer and batch.sequence > refused.sequence:
            raise KafkaError(Error.OUT_OF_ORDER_SEQUENCE_NUMBER, "a producer's previous batch waits for room")
        if not is_same_producer or batch.sequence == refused.sequence:
            del self._by_partition[partition_id]

    def note(self, partition_id: int, batch: Header, failure: OMSRuntimeException) -> None:
        """Raise the KafkaError that asks for a retry, if a full queue has refused an idempotent producer's batch."""
        if failure.kind == ErrorKind.QUEUE_FULL and batch.producer_id >= 0:
            self._by_partition[partition_id] = batch
            raise kafka_error(failure, Error.NOT_ENOUGH_REPLICAS) from failure
