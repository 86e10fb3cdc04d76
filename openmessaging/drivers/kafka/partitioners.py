"""The partitioners of Kafka's clients, and the choice of one for a topic. Does no I/O.

Releases up to 0.2 partitioned keys by CRC-32C. Their topics keep that, or a key's later messages could overtake its
earlier ones. Kafka does not store a topic's partitioner, so it is detected from the records (`records.placement_of`).
"""

from __future__ import annotations

import random
import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from struct import unpack_from
from typing import Any

from openmessaging.model.errors import bad_argument
from openmessaging.model.keys import bytes_of_key, partition_of_key

MURMUR2, CRC32C = "murmur2", "crc32c"
_RECENT_MS = 3_600_000
"""CRC-32C is kept if a record partitioned by it is at most this much older than this library's newest record."""
_MASK, _MIX, _SEED = 0xFFFFFFFF, 0x5BD1E995, 0x9747B28C


@lru_cache(16_384)
def murmur2(key: str) -> int:
    """The hash of Java's producer: MurmurHash2 of the key's bytes, without the sign bit."""
    data = bytes_of_key(key)
    words, rest = divmod(len(data), 4)
    state = _SEED ^ len(data)
    for word in unpack_from(f"<{words}I", data):
        mixed = word * _MIX & _MASK
        state = (state * _MIX ^ (mixed ^ mixed >> 24) * _MIX) & _MASK
    if rest:
        state = (state ^ int.from_bytes(data[-rest:], "little")) * _MIX & _MASK
    state = (state ^ state >> 13) * _MIX & _MASK
    return (state ^ state >> 15) & 0x7FFFFFFF


@lru_cache(16_384)
def fnv1a(key: str) -> int:
    """The hash of Go's Sarama: FNV-1a of the key's bytes as a signed number, made positive."""
    state = 0x811C9DC5
    for byte in bytes_of_key(key):
        state = (state ^ byte) * 0x01000193 & _MASK
    return min(state, (1 << 32) - state)


_HASHING: dict[str, Callable[[str, int], int]] = {
    MURMUR2: lambda key, count: murmur2(key) % count,
    "consistent": lambda key, count: zlib.crc32(bytes_of_key(key)) % count,
    "fnv1a": lambda key, count: fnv1a(key) % count,
}
PARTITIONERS: dict[str, Callable[[str, int], int]] = {
    **_HASHING,
    **{f"{name}_random": place for name, place in _HASHING.items()},  # these differ only for messages without a key
    "random": lambda _, count: random.randrange(count),  # noqa: S311 - no secret
    CRC32C: lambda key, count: partition_of_key(key, int(count)),
}
"""The partitioners by their names in librdkafka, plus `crc32c`, which librdkafka lacks."""


class Stated:
    """The configured partitioners: a default for all topics, and overrides by topic.

    Raises `Code.BAD_PARAMETER` for an unknown name.
    """

    def __init__(self, default: Any, by_topic: Any) -> None:
        if not isinstance(by_topic, Mapping):
            step = 'Give topics and partitioners: {"orders": "crc32c"}'
            raise bad_argument(f"partitioners: {by_topic!r} is not a mapping", next_step=step, field="partitioners")
        for name in (default or MURMUR2, *by_topic.values()):
            if not isinstance(name, str) or name not in PARTITIONERS:
                step = f"Choose from: {', '.join(sorted(PARTITIONERS))}"
                raise bad_argument(f"partitioner: {name!r} is unknown", next_step=step, field="partitioner")
        self._default: str | None = default or None
        self._by_topic: Mapping[str, str] = by_topic

    def of(self, topic: str) -> str | None:
        """The configured partitioner of a topic, or None if it must be detected from the records."""
        return self._by_topic.get(topic, self._default)


def in_use(placements: Sequence[tuple[int, bool]]) -> str:
    """Choose a partitioner from the newest keyed records that this library wrote: (time in ms, whether by CRC-32C).

    CRC-32C wins while both are in use, because a producer of 0.1.0 or 0.2.0 cannot switch.
    """
    newest = max((stored_ms for stored_ms, _ in placements), default=0)
    return CRC32C if any(old and stored_ms >= newest - _RECENT_MS for stored_ms, old in placements) else MURMUR2
