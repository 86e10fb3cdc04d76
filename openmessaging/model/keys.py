"""Message keys: their bytes, and the partition that they go to.

A key is text. Where a system's keys are bytes, as Kafka's, each byte that is no part of UTF-8 stands as one character
of Unicode's private use area, U+F700 plus the byte. This is Python's `surrogateescape`, with characters that JSON and
every store can hold. Line ends stand so too, because some protocols would take them for the end of a header.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Self

import google_crc32c

_ESCAPED = re.compile("[\uf70a\uf70d\uf780-\uf7ff]")
_ESCAPE = {0xDC00 + byte: 0xF700 + byte for byte in range(0x80, 0x100)} | {0x0A: 0xF70A, 0x0D: 0xF70D}
_UNESCAPE = {escape: plain for plain, escape in _ESCAPE.items()}


def key_of_bytes(data: bytes) -> str:
    """The key that stands for any bytes; `bytes_of_key` gives them back."""
    text = data.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    # UTF-8 that spells an escape is itself escaped, or two keys would become one.
    text = _ESCAPED.sub(lambda found: "".join(chr(0xF700 + byte) for byte in found[0].encode()), text)
    return text.translate(_ESCAPE)


def bytes_of_key(key: str) -> bytes:
    """The bytes of a key, for a system whose keys are bytes."""
    return key.encode() if key.isascii() else key.translate(_UNESCAPE).encode("utf-8", "surrogateescape")


def bytes_of_keys(keys: Sequence[str]) -> list[bytes]:
    """The bytes of each key, as from `bytes_of_key`."""
    convert = str.encode if all(map(str.isascii, keys)) else bytes_of_key
    return list(map(convert, keys))


class Partitions(int):
    """A queue's number of partitions, with the partitioner that places its keys.

    `Driver.partition_count` returns this instead of a plain number where the system's own clients hash keys otherwise.
    The partitioner takes a key and the number of partitions, and may be called in any thread.
    """

    partitioner: Callable[[str, int], int]

    def __new__(cls, count: int, partitioner: Callable[[str, int], int]) -> Self:
        """Join a number and a partitioner."""
        partitions = super().__new__(cls, count)
        partitions.partitioner = partitioner
        return partitions


def partition_of_key(key: str, count: int) -> int:
    """The partition for a key, the same for every sender: CRC-32C of its UTF-8, modulo `count`.

    If `count` is a driver's `Partitions`, its partitioner decides.
    """
    if count == 1:
        return 0
    if type(count) is Partitions:
        return count.partitioner(key, count)
    return int(google_crc32c.value(key.encode())) % count
