"""Creates, fills and reads the topics of an application with confluent-kafka."""

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.waiting import until

PARTITIONS = 3
PATIENCE = 180.0
"""Seconds; an application may have to wait for a session or a transaction to time out."""


def _settings(bootstrap: str) -> dict[str, object]:
    return {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500, "log_level": 2}


def create(bootstrap: str, *topics: str) -> None:
    admin = AdminClient(_settings(bootstrap))
    for created in admin.create_topics([NewTopic(topic, PARTITIONS) for topic in topics]).values():
        created.result(PATIENCE)


def idempotent_producer(bootstrap: str) -> Producer:
    return Producer({**_settings(bootstrap), "enable.idempotence": True})


class Reader:
    """Reads what is committed to a topic, from its start."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        strict = {"isolation.level": "read_committed", "auto.offset.reset": "error", "check.crcs": True}
        alone = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
        self._consumer = Consumer({**_settings(bootstrap), **strict, **alone})
        self._partitions = [TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)]
        self._consumer.assign(self._partitions)
        self._records: dict[tuple[int, int], bytes] = {}
        self._ends: dict[int, int] = {}

    def close(self) -> None:
        self._consumer.close()

    def poll(self) -> list[bytes]:
        """The values that have arrived since the last call."""
        values = []
        for message in self._consumer.consume(10_000, 0.1):
            if error := message.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                self._ends[message.partition()] = message.offset()
            else:
                place = message.partition(), message.offset()
                assert place not in self._records, f"{place} was delivered twice"
                self._records[place] = message.value()
                values.append(message.value())
        return values

    def to_the_end(self) -> dict[tuple[int, int], bytes]:
        """All values, by partition and offset."""
        ends = {each.partition: self._consumer.get_watermark_offsets(each, PATIENCE)[1] for each in self._partitions}

        def behind() -> dict[int, int]:
            self.poll()
            return {partition: end for partition, end in ends.items() if self._ends.get(partition, -1) < end}

        until(behind, lambda partitions: not partitions, seconds=PATIENCE)
        return self._records
