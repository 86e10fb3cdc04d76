"""Apache Kafka: `oms:kafka://host:9092/region`, over confluent-kafka (the extra `kafka`)."""

from openmessaging.drivers.connecting import keep_entry_point
from openmessaging.drivers.kafka.factory import KafkaFactory

__all__ = ["KafkaFactory", "driver"]

driver = KafkaFactory()
"""The entry point."""
keep_entry_point(__name__)
