"""The key partitioners of Pulsar's clients and of releases up to 0.2, and their detection from stored messages."""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection
from functools import lru_cache, partial

import google_crc32c

from openmessaging.drivers.pulsar.codec import native_key
from openmessaging.model.errors import bad_argument

DEFAULT, RELEASED = "java", "crc32c"
_INT, _WORD, _LONG = (1 << 31) - 1, (1 << 32) - 1, (1 << 64) - 1
_CONVINCING = 8
"""The number of keys that must all match a non-default hash before it is chosen."""


def _java(key: str) -> int:
    """`String.hashCode`: the default of the Java client."""
    data, value = key.encode("utf-16-le"), 0
    for unit in struct.unpack(f"<{len(data) // 2}H", data):
        value = 31 * value + unit & _WORD
    return value & _INT


def _murmur3(key: str) -> int:
    """MurmurHash3 with 32 bits and the seed 0: `Murmur3_32Hash` of all clients."""
    data, value = key.encode(), 0
    for at in range(0, len(data), 4):
        block = int.from_bytes(data[at : at + 4], "little") * 0xCC9E2D51 & _WORD
        value ^= (block << 15 | block >> 17) * 0x1B873593 & _WORD
        if at + 4 <= len(data):
            value = (value << 13 | value >> 19) * 5 + 0xE6546B64 & _WORD
    value ^= len(data)
    for shift, factor in ((16, 0x85EBCA6B), (13, 0xC2B2AE35)):
        value = (value ^ value >> shift) * factor & _WORD
    return (value ^ value >> 16) & _INT


def _boost(key: str) -> int:
    """`boost::hash` as pulsar-client 3.13 has it on 64 bits: the default of the C++ client, and Python's only hash."""
    data, step = key.encode(), 0x9E3779B97F4A7C15

    def mixed(number: int) -> int:
        product = (number & _LONG) * (step * step & _LONG)
        return (product ^ product >> 64) & _LONG

    weight = mixed(step)
    value = weight ^ len(data)
    for at in range(0, len(data) + 1, 8):
        weight += step
        value ^= mixed(int.from_bytes(data[at : at + 8], "little") + weight)
    return mixed(value + weight) & _INT


def _crc32c(key: str) -> int:
    return int(google_crc32c.value(key.encode()))


_HASHES: dict[str, Callable[[str], int]] = {DEFAULT: _java, "murmur3": _murmur3, "boost": _boost, RELEASED: _crc32c}


@lru_cache(10_000)
def _place(name: str, key: str, count: int) -> int:
    return _HASHES[name](native_key(key)[0]) % count


def partitioner(name: object) -> Callable[[str, int], int]:
    """The function from a key and a number of partitions to the partition. Raises `Code.BAD_PARAMETER`."""
    if not isinstance(name, str) or name not in _HASHES:
        raise bad_argument(
            f"partitioner: {name!r}", next_step=f"Choose from: {', '.join(_HASHES)}", field="partitioner"
        )
    return partial(_place, name)


def recognised(ours: Collection[tuple[str, int]], theirs: Collection[tuple[str, int]], count: int) -> str | None:
    """Detect the partitioner from stored messages; None if they are inconclusive. `ours` and `theirs` are the distinct
    (key, partition) pairs sent by this library and by other clients."""

    def fitting(placed: Collection[tuple[str, int]]) -> list[str]:
        return [name for name in _HASHES if all(_place(name, key, count) == number for key, number in placed)]

    own = fitting(ours)
    if ours and RELEASED in own:
        return None if DEFAULT in own else RELEASED
    for placed in (ours, theirs):
        names = [name for name in fitting(placed) if name != RELEASED]
        if placed and names and (names[0] == DEFAULT or len(placed) >= _CONVINCING):
            return names[0]
    return None
