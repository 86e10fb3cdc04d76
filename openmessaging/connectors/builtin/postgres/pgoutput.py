"""Messages of PostgreSQL's `pgoutput` plugin, protocol version 1, with values as text."""

from __future__ import annotations

from io import BytesIO
from types import EllipsisType
from typing import NamedTuple

Values = list[str | EllipsisType | None]
"""A row. `...` stands for a large (TOAST) value that an update left unchanged."""
_EPOCH_MS = 946_684_800_000


class Begin(NamedTuple):
    """The start of a transaction. `lsn` is where its commit record starts."""

    lsn: int
    timestamp: int
    xid: int


class Commit(NamedTuple):
    """The end of a transaction. `lsn` is where its commit record ends."""

    lsn: int


class Column(NamedTuple):
    """A column of a relation."""

    in_identity: bool
    name: str
    oid: int
    modifier: int


class Relation(NamedTuple):
    """A table's definition, sent before its first change and after it was altered."""

    oid: int
    schema: str
    name: str
    full_identity: bool
    columns: list[Column]

    @property
    def identity(self) -> list[str]:
        """The columns of its replica identity."""
        return [column.name for column in self.columns if column.in_identity]


class Change(NamedTuple):
    """An insert (no old row), delete (no new row), truncate (neither) or update."""

    oid: int
    old: Values | None
    new: Values | None


class _Reader(BytesIO):
    def number(self, size: int) -> int:
        return int.from_bytes(self.read(size))

    def name(self) -> str:
        return self.read(self.getvalue().index(0, self.tell()) - self.tell() + 1)[:-1].decode()

    def values(self) -> Values:
        return [
            self.read(self.number(4)).decode() if (kind := self.read(1)) == b"t" else None if kind == b"n" else ...
            for _ in range(self.number(2))
        ]


def decode(payload: bytes) -> list[Begin | Commit | Relation | Change]:
    """Parse a message. A truncate may name several tables; types and origins are of no use here."""
    reader = _Reader(payload)
    number, name = reader.number, reader.name
    match kind := reader.read(1):
        case b"B":
            return [Begin(number(8), number(8) // 1000 + _EPOCH_MS, number(4))]
        case b"C":
            reader.read(9)  # flags, and the start of the commit record
            return [Commit(number(8))]
        case b"R":
            head = number(4), name(), name(), reader.read(1) == b"f"
            return [Relation(*head, [Column(bool(number(1)), name(), number(4), number(4)) for _ in range(number(2))])]
        case b"T":
            count, _options = number(4), number(1)
            return [Change(number(4), None, None) for _ in range(count)]
        case b"I" | b"U" | b"D":
            oid, rows = number(4), {}
            while tag := reader.read(1):
                rows["new" if tag == b"N" else "old"] = reader.values()
            new = rows.get("new")
            # An update has no old row if the key stayed the same.
            return [Change(oid, rows.get("old", new if kind == b"U" else None), new)]
    return []
