"""Conversion between the settings of queues and the configs of topics. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Any

import msgspec

from openmessaging.model.errors import bad_argument, unsupported
from openmessaging.model.spi import Durability

REPLICAS, IN_SYNC, POLICY, LARGEST = "replication.factor", "min.insync.replicas", "cleanup.policy", "max.message.bytes"
BROKERS_CHOICE = -1
"""The replication factor that leaves the choice to the brokers."""
_SAFE_REPLICAS = 3
_SEGMENT_BYTES = (1 << 20, 1 << 30)
"""The smallest segment that Kafka allows, and its default."""


class Brokers(msgspec.Struct, frozen=True):
    """The size of a cluster, and the config of one broker: empty if the account may not read it."""

    count: int
    config: dict[str, str]
    absent: int = 0
    """The number of further brokers that hold replicas, but were down."""
    shows_configs: bool = True
    """Whether the brokers may be asked for configs."""

    @property
    def has_acls(self) -> bool:
        """Whether the brokers have an authorizer. True if their config cannot be read."""
        return self.config.get("authorizer.class.name") != ""

    def number(self, name: str, default: int) -> int:
        """A numeric config."""
        return int(self.config.get(name) or default)


def native_config(config: Mapping[str, Any], present: Mapping[str, str]) -> dict[str, str]:
    """Convert queue settings to topic configs, with `REPLICAS` among them. `present`: the topic's, if it exists.

    Raises OMSUnsupportException for a setting that Kafka lacks, `Code.BAD_PARAMETER`.
    """
    given: dict[str, str] = {}
    for name, value in config.items():
        if value is None:
            continue
        match name:
            case "retention" if value == "keep":
                given.setdefault("retention.ms", "-1")
            case "retention_age":
                given["retention.ms"] = str(int(value * 1000))
            case "retention_bytes":
                given["retention.bytes"] = str(value)
            case "compact" if not value:
                given[POLICY] = "delete"
            case "compact" if config.get("retention_age") or config.get("retention_bytes"):
                given[POLICY] = "compact,delete"
            case "compact":
                given[POLICY] = present[POLICY] if is_compacted(present) else "compact"
            case "tombstone_age":
                given["delete.retention.ms"] = str(int(value * 1000))
            case "kafka":
                continue
            case "max_backlog" | "max_backlog_bytes":
                raise unsupported(name, next_step="Leave it out: a topic of Kafka cannot refuse messages")
            case "deduplication_window" | "expired_queue" | "filter":
                raise unsupported(f"{name}={value!r}", next_step='Allow emulations: connect(…, emulate="all")')
            case _:
                raise unsupported(f"{name}={value!r}", next_step="Kafka retains by age, size or compaction")
    return given | _own(config.get("kafka") or {})


def _own(configs: Any) -> dict[str, str]:
    if not isinstance(configs, Mapping):
        step = 'Give topic configs: kafka={"replication.factor": 3}'
        raise bad_argument(f"kafka: {configs!r} is not a mapping", next_step=step, field="kafka")
    texts = {
        str(name).replace("_", "."): str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in configs.items()
        if value is not None
    }
    for name in (REPLICAS, IN_SYNC):
        if name in texts:
            count_of(texts[name], name)
    return texts


def count_of(given: Any, name: str) -> int:
    """Parse a replica count. Raises `Code.BAD_PARAMETER`."""
    if not str(given).isdecimal() or not 0 < int(given) < 1 << 15:
        raise bad_argument(
            f"{name}: {given!r} is not a valid number of replicas",
            next_step="Give a whole number, 1 or more",
            field=name,
        )
    return int(given)


def new_topic(config: Mapping[str, Any], brokers: Brokers, replicas: int | None) -> tuple[int, dict[str, str]]:
    """The replication factor and configs of a new topic. Raises as `native_config`.

    By default Kafka keeps one replica, and acknowledges a send that only the leader has. If the brokers have those
    defaults, a topic gets up to three replicas, and with three, `min.insync.replicas` 2.
    """
    given = native_config(config, {})
    usual = brokers.number("default.replication.factor", 1)
    count = int(given.pop(REPLICAS, 0)) or replicas or (usual if usual > 1 else min(brokers.count, _SAFE_REPLICAS))
    if count >= _SAFE_REPLICAS and brokers.number(IN_SYNC, 1) == 1:
        given.setdefault(IN_SYNC, "2")
    if int(given.get(IN_SYNC, 1)) > count:
        step = f"Give at most {count}, or raise {REPLICAS}"
        raise bad_argument(f"{IN_SYNC} is {given[IN_SYNC]}, but there are {count} replicas", next_step=step)
    smallest, default = _SEGMENT_BYTES
    if 0 < (size := int(config.get("retention_bytes") or 0)) < 4 * default:  # Kafka deletes whole segments
        given.setdefault("segment.bytes", str(max(size // 4, smallest, 2 * brokers.number("message.max.bytes", 0))))
    return count, given


def topic_variants(
    config: Mapping[str, Any], brokers: Brokers, replicas: int | None
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield `new_topic`, and then variants with ever less of the driver's tuning, for clusters that refuse some of it.

    Each variant has all that `config` and `replicas` ask for. Raises as `native_config`.
    """
    count, tuned = new_topic(config, brokers, replicas)
    asked = native_config(config, {})
    tuning = [name for name in tuned if name not in asked]

    counts = [count]
    if not asked.pop(REPLICAS, replicas):
        counts += [max(count, _SAFE_REPLICAS), BROKERS_CHOICE]

    for factor in dict.fromkeys(counts):
        # The brokers may choose fewer replicas than the tuning wants to have in sync.
        optional = [] if factor == BROKERS_CHOICE else tuning
        for size in range(len(optional), -1, -1):
            for kept in combinations(optional, size):
                yield factor, asked | {name: tuned[name] for name in kept}


def overruled(config: Mapping[str, Any], present: Mapping[str, str]) -> list[str]:
    """Describe each config for which a topic shows another value than its settings ask for."""
    asked = native_config(config, present)
    differing = [name for name in asked if name in present and _items(present[name]) != _items(asked[name])]
    return [f"{name} is {present[name]} instead of {asked[name]}" for name in differing]


def _items(value: str) -> set[str]:
    return {item.strip().lower() for item in value.split(",")}


def changes(config: Mapping[str, Any], present: Mapping[str, str], replicas: int) -> dict[str, str]:
    """The configs that differ from a topic's. Raises as `native_config`, also for another replication factor."""
    given = native_config(config, present)
    if int(wanted := given.pop(REPLICAS, replicas)) != replicas:
        step = "Reassign its partitions with Kafka's own tools, or leave the setting out"
        raise bad_argument(f"{REPLICAS} is {replicas}, and cannot be changed to {wanted}", next_step=step)
    if is_compacted(present) and "delete" not in given.get(POLICY, present[POLICY]) and "retention" in config:
        given.pop("retention.ms", None)  # it keeps its messages already
    return {name: value for name, value in given.items() if present.get(name) != value}


def is_compacted(native: Mapping[str, str]) -> bool:
    """Whether a topic keeps only the newest record of each key."""
    return "compact" in native.get(POLICY, "")


def config_of(native: Mapping[str, str], replicas: int) -> dict[str, Any]:
    """Convert topic configs to queue settings; without configs, only what is known."""
    if not native:
        return {"retention": "keep", "kafka": {REPLICAS: replicas}}
    age, size = int(native.get("retention.ms") or -1), int(native.get("retention.bytes") or -1)
    deletes = "delete" in native.get(POLICY, "")
    return {
        "retention": "keep",
        "retention_age": age / 1000 if age >= 0 and deletes else None,
        "retention_bytes": size if size >= 0 and deletes else None,
        "compact": is_compacted(native),
        "tombstone_age": int(native.get("delete.retention.ms") or 86_400_000) / 1000,
        "kafka": {REPLICAS: replicas, IN_SYNC: int(native.get(IN_SYNC) or 1)},
    }


def durability_of(native: Mapping[str, str], replicas: int) -> Durability:
    """The durability of a message acknowledged by all in-sync replicas."""
    if native.get("flush.messages") != "1":
        return Durability.MEMORY
    in_sync = int(native.get(IN_SYNC) or 1)
    return Durability.QUORUM if replicas > 1 and in_sync > replicas // 2 else Durability.FSYNC
