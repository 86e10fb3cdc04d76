"""Hash slots, by which a cluster assigns keys to its masters (the Redis cluster specification)."""

from __future__ import annotations

from binascii import crc_hqx
from functools import lru_cache
from itertools import count

SLOTS = 16_384


def hashed_part(key: str) -> str:
    """The part of a key that decides its slot: the hash tag between its first braces, else all of it."""
    tag, closed, _ = key.partition("{")[2].partition("}")
    return tag if tag and closed else key


def slot_of(key: str) -> int:
    """The slot of a key."""
    return crc_hqx(hashed_part(key).encode(), 0) % SLOTS


@lru_cache(1_000)
def tag_of(key: str) -> str:
    """A hash tag, with its braces, that puts other keys into the slot of this one."""
    part = hashed_part(key)
    if "}" in part:  # it would end the tag early
        slot = slot_of(key)
        part = next(text for text in map(str, count()) if slot_of(text) == slot)
    return f"{{{part}}}"
