"""Names and settings of topics with which a program would behave otherwise on Kafka.

Programs for 0.3.0 may use them, so they are only logged, unless `kafka.strict` is set.
"""

from __future__ import annotations

from collections.abc import Mapping

from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.settings import MAX_MESSAGE_BYTES

_LEAST = {
    "compression.gzip.level": -1,
    "compression.lz4.level": 1,
    "compression.zstd.level": -131_072,
    "flush.messages": 1,
    "local.retention.bytes": -2,
    "local.retention.ms": -2,
    "max.compaction.lag.ms": 1,
    "min.insync.replicas": 1,
    "segment.bytes": 1 << 20,
    "segment.index.bytes": 4,
    "segment.ms": 1,
}
_MOST = {"compression.gzip.level": 9, "compression.lz4.level": 17, "compression.zstd.level": 22}


def check_settings(client: Client, topic: str, given: Mapping[str, str]) -> None:
    """Object to valid settings that are outside Kafka's range, or beyond this server's."""
    for name, text in given.items():
        if name in _LEAST and int(text) < _LEAST[name]:
            reason = f"Kafka refuses {name}={text}. Give at least {_LEAST[name]}"
        elif name in _MOST and int(text) > _MOST[name]:
            reason = f"Kafka refuses {name}={text}. Give at most {_MOST[name]}"
        elif name == "max.message.bytes" and int(text) > MAX_MESSAGE_BYTES:
            reason = f"{name}={text} is more than this server stores. Give at most {MAX_MESSAGE_BYTES}"
        else:
            continue
        _object(client, Error.INVALID_CONFIG, f"topic {topic}: {reason}")


def check_name(client: Client, topic: str) -> None:
    """Object to a new topic whose name differs from another's only in `.` and `_`."""
    plain = topic.replace(".", "_")
    for other in list(client.topics.engine.topics) if "_" in plain else ():
        if other.replace(".", "_") == plain:
            reason = (
                f"Kafka refuses the topic {topic} when {other} exists, since '.' and '_' collide. Choose another name"
            )
            _object(client, Error.INVALID_TOPIC_EXCEPTION, reason)


def _object(client: Client, code: Error, reason: str) -> None:
    if client.node.config.kafka.strict:
        raise KafkaError(code, reason)
    client.warn(f"accepted, since kafka.strict is off: {reason}")
