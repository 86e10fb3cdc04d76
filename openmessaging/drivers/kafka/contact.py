"""Whether a client is still in contact with its cluster.

A broker that is fenced, or just starting, can answer with an empty list of brokers. librdkafka then drops all that it
knew, and now and then never returns to the bootstrap servers: https://github.com/confluentinc/librdkafka/issues/5301.
Only a new client helps. In an outage every client is cut off, and a new one would lose its partitions or its sends for
nothing. So clients are checked only when the cluster has just answered, and replaced when they fail twice in a row.
"""

from __future__ import annotations

import logging

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient

logger = logging.getLogger("openmessaging.driver.kafka")
CHECK_EVERY = 5.0
"""Seconds between checks of the clients and of their topics."""
FAILED_CHECKS = 2


def is_cut_off(client: AdminClient | Consumer | Producer, topic: str | None, seconds: float = 0.001) -> bool:
    """Whether a client has no connection to any broker within `seconds`. It starts one if it knows a broker.

    Never call it in a callback of that client. confluent-kafka keeps one call state per client and thread, and
    `list_topics` erases that of the `poll` around it, whose next callback then aborts the process.
    """
    try:
        client.list_topics(topic, seconds)
    except KafkaException as failure:
        return bool(failure.args[0].code() == KafkaError._TRANSPORT)
    return False


def log_replaced(work: str) -> None:
    """Log that the client for some work is replaced."""
    logger.warning("the Kafka client that %s has lost its brokers: a new one takes over", work)
