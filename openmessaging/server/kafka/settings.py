"""Kafka's settings of a topic: which exist, and which of a queue's settings they are.

Those about segments, replicas and flushing mean nothing here. They are checked, stored and given back, because
programs set them for Kafka and some compare them later.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from openmessaging.broker.queue import TOPIC_RETENTION_MS, Queue
from openmessaging.model.batch import HEADER
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.model.limits import MAX_BATCH_BYTES

TOPIC, BROKER, GROUP = 2, 4, 32
"""Types of resources."""
OWN, STATIC, DEFAULT, OF_GROUP = 1, 4, 5, 8
"""Sources of a value."""
BOOLEAN, STRING, INT, LONG, DOUBLE, LIST = 1, 2, 3, 5, 6, 7
"""Types of values."""
MAX_MESSAGE_BYTES = MAX_BATCH_BYTES - HEADER.size
"""The limit of a batch, whatever `max.message.bytes` says."""
NO_LIMIT = str((1 << 63) - 1)


class Setting(NamedTuple):
    """The type and default of a setting, and a regular expression for its values."""

    kind: int
    default: str
    values: str = r"[0-9]{1,19}"


_SIGNED = r"-?[0-9]{1,19}"
_OFF = Setting(BOOLEAN, "false", "(?i)true|false")
_REPLICAS = Setting(LIST, "", r"\*|[0-9:, ]*")
SETTINGS = {
    "cleanup.policy": Setting(LIST, "delete", r"((delete|compact)( *, *(delete|compact))*)?"),
    "compression.gzip.level": Setting(INT, "-1", _SIGNED),
    "compression.lz4.level": Setting(INT, "9"),
    "compression.type": Setting(STRING, "producer", "producer|uncompressed|gzip|snappy|lz4|zstd"),
    "compression.zstd.level": Setting(INT, "3", _SIGNED),
    "delete.retention.ms": Setting(LONG, "86400000"),
    "file.delete.delay.ms": Setting(LONG, "60000"),
    "flush.messages": Setting(LONG, NO_LIMIT),
    "flush.ms": Setting(LONG, NO_LIMIT),
    "follower.replication.throttled.replicas": _REPLICAS,
    "index.interval.bytes": Setting(INT, "4096"),
    "leader.replication.throttled.replicas": _REPLICAS,
    "local.retention.bytes": Setting(LONG, "-2", _SIGNED),
    "local.retention.ms": Setting(LONG, "-2", _SIGNED),
    "max.compaction.lag.ms": Setting(LONG, NO_LIMIT),
    "max.message.bytes": Setting(INT, "1048588"),
    "message.timestamp.after.max.ms": Setting(LONG, NO_LIMIT),
    "message.timestamp.before.max.ms": Setting(LONG, NO_LIMIT),
    "message.timestamp.type": Setting(STRING, "CreateTime", "CreateTime|LogAppendTime"),
    "min.cleanable.dirty.ratio": Setting(DOUBLE, "0.5", r"[01]|0?\.[0-9]+|1\.0*|[0-9](\.[0-9]+)?[eE]-[0-9]+"),
    "min.compaction.lag.ms": Setting(LONG, "0"),
    "min.insync.replicas": Setting(INT, "1"),
    "preallocate": _OFF,
    "remote.log.copy.disable": _OFF,
    "remote.log.delete.on.disable": _OFF,
    "remote.storage.enable": Setting(BOOLEAN, "false", "(?i)false"),
    "retention.bytes": Setting(LONG, "-1", _SIGNED),
    "retention.ms": Setting(LONG, "-1", r"-1|[0-9]{1,19}"),
    "segment.bytes": Setting(INT, "1073741824"),
    "segment.index.bytes": Setting(INT, "10485760"),
    "segment.jitter.ms": Setting(LONG, "0"),
    "segment.ms": Setting(LONG, "604800000"),
    "unclean.leader.election.enable": _OFF,
}


def value(settings: Mapping[str, str], name: str) -> str:
    """A setting as it was given, or its default."""
    return settings.get(name, SETTINGS[name].default)


def max_message_bytes(settings: Mapping[str, str]) -> int:
    """The size of the largest batch that a topic takes."""
    return min(int(value(settings, "max.message.bytes")), MAX_MESSAGE_BYTES)


def items(text: str) -> list[str]:
    """The items of a list."""
    return [item.strip() for item in text.split(",") if item.strip()]


def checked(given: Mapping[str, str | None], known: Mapping[str, Setting] = SETTINGS) -> dict[str, str]:
    """Validate all settings of a topic, or those of another table. Raises KafkaError."""
    settings = {}
    for name, text in given.items():
        if name not in known:
            raise KafkaError(Error.INVALID_CONFIG, f"there is no setting {name!r}. DescribeConfigs lists all")
        kind, default, values = known[name]
        bits = {INT: 31, LONG: 63}.get(kind)
        if text is None or not re.fullmatch(values, text := text.strip()) or (bits and int(text).bit_length() > bits):
            form = f"a whole number without a unit, of at most {bits} bits" if bits else f"a value such as {default!r}"
            form += ", above 0" if bits and not re.fullmatch(values, "0") else ""
            raise KafkaError(Error.INVALID_CONFIG, f"{name} cannot be {text!r}. Give {form}")
        settings[name] = text
    if int(value(settings, "min.compaction.lag.ms")) > int(value(settings, "max.compaction.lag.ms")):
        raise KafkaError(Error.INVALID_CONFIG, "min.compaction.lag.ms must not exceed max.compaction.lag.ms")
    return settings


def _config(settings: Mapping[str, str]) -> dict[str, Any]:
    """Translate topic configs to queue settings."""
    policies = items(value(settings, "cleanup.policy"))
    age_ms, size = int(value(settings, "retention.ms")), int(value(settings, "retention.bytes"))
    deletes = set(policies) == {"delete"}  # the limits of a compacted topic stay its own: see `Queue.retention`
    return {
        "compact": "compact" in policies,
        "retention_age": age_ms / 1000 if age_ms >= 0 and deletes else None,
        "retention_bytes": min(size, 1 << 62) if size >= 0 and deletes else None,
        "tombstone_age": int(value(settings, "delete.retention.ms")) / 1000,
    }


def config_changes(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, Any]:
    """Translate a change of topic configs to a change of queue settings."""
    old = _config(before)
    changes = {name: new for name, new in _config(after).items() if new != old[name]}
    return changes | ({"retention": "keep"} if after.get("retention.ms") != before.get("retention.ms") else {})


def own_settings(queue: Queue) -> dict[str, str]:
    """A topic's config overrides. Where the queue's settings differ from what clients have set, they win."""
    settings = dict(queue.topic.settings) if queue.topic else {}
    actual = _config({}) | queue.config
    if actual["compact"] and not _config(settings)["compact"]:
        settings["cleanup.policy"] = "compact"
    meant = _config(settings)
    for name, field, unit in (
        ("retention.ms", "retention_age", 1000),
        ("retention.bytes", "retention_bytes", 1),
        ("delete.retention.ms", "tombstone_age", 1000),
    ):
        if actual[field] != meant[field]:
            settings[name] = "-1" if actual[field] is None else str(min(round(actual[field] * unit), int(NO_LIMIT)))
    return settings


def described(own: Mapping[str, str], queue: Queue | None = None) -> list[tuple[str, str, int, int]]:
    """Name, value, source and type of every setting of a topic."""
    values = {**own, "max.message.bytes": str(max_message_bytes(own))}
    if queue is not None and queue.config.get("retention") != "keep":
        values.setdefault("retention.ms", str(TOPIC_RETENTION_MS))
    return [(name, value(values, name), OWN if name in own else DEFAULT, each.kind) for name, each in SETTINGS.items()]
