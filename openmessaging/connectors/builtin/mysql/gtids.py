"""Global transaction ids (GTIDs), which name a transaction alike on a server and on its replicas."""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from operator import itemgetter
from typing import NamedTuple
from uuid import UUID

_TAGGED = 1 << 56
"""Marks the encoding with tags (MySQL 8.3), which has its format in the first and last of eight bytes."""


class Gtid(NamedTuple):
    """The id of one transaction."""

    source: str
    """`uuid` or `uuid:tag` in MySQL, `domain-server` in MariaDB."""
    number: int


class MySqlGtids:
    """A set of MySQL's transactions, written as `uuid:1-5:7,uuid:tag:1`."""

    def __init__(self, text: str = "") -> None:
        self._ranges: dict[str, list[tuple[int, int]]] = {}
        """For each source, the first number of each range and the one after its last, in order."""
        for part in "".join(text.lower().split()).split(","):
            uuid, *items = part.split(":")
            source = uuid
            for item in items:
                if item[0].isdigit():
                    first, _, last = item.partition("-")
                    self._add(source, int(first), int(last or first) + 1)
                else:
                    source = f"{uuid}:{item}"

    def __str__(self) -> str:
        return ",".join(
            source + "".join(f":{first}-{after - 1}" if after - first > 1 else f":{first}" for first, after in ranges)
            for source, ranges in sorted(self._ranges.items())
        )

    def __contains__(self, gtid: Gtid) -> bool:
        return self._has(gtid.source, gtid.number, gtid.number + 1)

    def includes(self, text: str) -> bool:
        """Whether every transaction of another set is in this one."""
        return all(self._has(source, *each) for source, ranges in MySqlGtids(text)._ranges.items() for each in ranges)

    def add(self, gtid: Gtid) -> None:
        """Add one transaction."""
        self._add(gtid.source, gtid.number, gtid.number + 1)

    def add_encoded(self, data: bytes) -> None:
        """Add a set in the form that `encode` gives, and that each file of the log starts with."""
        count, at = int.from_bytes(data[:8], "little"), 8
        if is_tagged := count >= _TAGGED:
            count = (count - _TAGGED) >> 8
        for _ in range(count):
            source, at = str(UUID(bytes=data[at : at + 16])), at + 16
            if is_tagged:
                tag = data[at + 1 : at + 1 + data[at] // 2].decode()
                source, at = f"{source}:{tag}" if tag else source, at + 1 + len(tag)
            end = at + 8 + 16 * int.from_bytes(data[at : at + 8], "little")
            for first, after in struct.iter_unpack("<QQ", data[at + 8 : end]):
                self._add(source, first, after)
            at = end

    def encode(self) -> bytes:
        """The set as COM_BINLOG_DUMP_GTID takes it."""
        count, is_tagged = len(self._ranges), any(":" in source for source in self._ranges)
        parts = [struct.pack("<Q", _TAGGED | count << 8 | 1 if is_tagged else count)]
        for source, ranges in sorted(self._ranges.items()):
            uuid, _, tag = source.partition(":")
            parts += [UUID(uuid).bytes, bytes([len(tag) * 2]) + tag.encode() if is_tagged else b""]
            parts += [struct.pack("<Q", len(ranges)), *(struct.pack("<QQ", *each) for each in ranges)]
        return b"".join(parts)

    def _has(self, source: str, first: int, after: int) -> bool:
        return any(low <= first and after <= high for low, high in self._ranges.get(source, ()))

    def _add(self, source: str, first: int, after: int) -> None:
        ranges = self._ranges.setdefault(source, [])
        start, stop = bisect_left(ranges, first, key=itemgetter(1)), bisect_right(ranges, after, key=itemgetter(0))
        if start < stop:
            first, after = min(first, ranges[start][0]), max(after, ranges[stop - 1][1])
        ranges[start:stop] = [(first, after)]


class MariaDbGtids:
    """The last transaction of each of MariaDB's replication domains, written as `0-1-5,1-2-7`."""

    def __init__(self, text: str = "") -> None:
        self.domains: dict[str, Gtid] = {}
        for part in filter(None, "".join(text.split()).split(",")):
            source, _, number = part.rpartition("-")
            self.add(Gtid(source, int(number)))

    def __str__(self) -> str:
        return ",".join(f"{source}-{number}" for source, number in sorted(self.domains.values()))

    def __contains__(self, gtid: Gtid) -> bool:
        last = self.domains.get(gtid.source.partition("-")[0])
        return last is not None and gtid.number <= last.number

    def includes(self, text: str) -> bool:
        """Whether no domain of another position is ahead of this one."""
        return all(gtid in self for gtid in MariaDbGtids(text).domains.values())

    def add(self, gtid: Gtid) -> None:
        """Move a domain on to a transaction."""
        self.domains[gtid.source.partition("-")[0]] = gtid


Gtids = MySqlGtids | MariaDbGtids
