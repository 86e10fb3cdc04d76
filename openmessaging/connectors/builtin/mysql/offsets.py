"""Places in the binary log, as a pipeline stores them."""

from __future__ import annotations

from typing import Any

import msgspec

Place = tuple[int, int]
"""A file's number and a position in it, which grow with one server's log."""


def place_of(file: str, position: int) -> Place:
    """The place of a position in a file. Without a file, it comes before every other."""
    return int(file.rpartition(".")[2] or 0), position


class Position(msgspec.Struct, omit_defaults=True, kw_only=True):
    """A place between two transactions, and what tells its log from another that has a file of the same name."""

    server: int
    uuid: str = ""
    """The server's; MariaDB has none."""
    file: str
    """Empty after a failover, until the new server's log has been read to where it ended then."""
    position: int
    created: int = 0
    """The file's creation time, in seconds since the epoch."""
    gtids: str | None = None
    """The transactions before it; None if they are not known, or have no GTIDs."""
    failovers: int = 0
    """The number of logs that the pipeline has read before this one."""

    @property
    def place(self) -> Place:
        """The place in its log."""
        return place_of(self.file, self.position)

    def stored(self) -> dict[str, Any]:
        """A copy as JSON."""
        return msgspec.to_builtins(self)  # type: ignore[no-any-return]


class Prepared(msgspec.Struct):
    """The location of the rows of an XA transaction that waits for its commit."""

    tables: list[str]
    file: str
    position: int
    fingerprint: int


class Offset(Position, omit_defaults=True, kw_only=True):
    """The position from which a pipeline goes on, and what it must remember of the log before."""

    anchor: list[int] = []
    """The position and a checksum of the last transaction that was read in the file."""
    rows: dict[str, dict[str, int]] = {}
    """For a transaction that was read in part, the number of changes of each table. Unlike positions, these are the
    same in a replica's log, and do not depend on which other tables are captured."""
    prepared: dict[str, Prepared] = {}
    removed: list[str] = []
    """Captured tables that were dropped or renamed, and whose copies still have their rows."""
    left: list[list[int]] = []
    """The place at which each earlier log was left."""
    event: int = 0
    """In place of `rows`, release 0.2.0 stored the position after the event of the last row that was read."""
    row: int = 0
    """That row's number in its event."""

    def snapshot_position(self, since: Any) -> Position:
        """The position of a snapshot as it was stored, which for release 0.2.0 is one number."""
        if isinstance(since, int):
            file = f"{self.file.rpartition('.')[0]}.{since >> 32:06}"
            return Position(server=self.server, file=file, position=since & 0xFFFFFFFF)
        return msgspec.convert(since, Position)

    def has_passed(self, other: Position) -> bool:
        """Whether the pipeline has read a log up to a position in it."""
        if other.failovers < self.failovers:
            return list(other.place) <= self.left[other.failovers]
        return other.failovers == self.failovers and other.place <= self.place
