"""Positions in the write-ahead log, and whether a server's log is the one that they were taken from."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, Self

from openmessaging.connectors.builtin.postgres.connection import select
from openmessaging.connectors.builtin.postgres.pgoutput import Begin
from openmessaging.connectors.builtin.sql.cdc import start_over
from openmessaging.connectors.interface import ConnectException, RetriableException

_NOW = """SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END,
    (extract(epoch FROM clock_timestamp()) * 1000)::bigint"""


def parse_lsn(text: str) -> int:
    """A log sequence number such as `0/16B3748` as an integer."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def format_lsn(lsn: int) -> str:
    """The inverse of `parse_lsn`."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


class Position(NamedTuple):
    """A place in the stream. A transaction of any size is neither held in memory nor repeated, since it has several."""

    lsn: int
    changes: int
    """The number of changes that were read of the transaction that commits at `lsn`."""
    last: Begin
    """The last transaction that had changes. With the id 0, only a place since which there was none."""

    @classmethod
    def at(cls, lsn: int, changes: int = 0) -> Self:
        """A position before which nothing is known."""
        return cls(lsn, changes, Begin(lsn, 0, 0))

    @classmethod
    def of(cls, offset: Mapping[str, Any]) -> Self:
        """The position of a stored offset."""
        lsn, changes = parse_lsn(offset["lsn"]), offset.get("changes", 0)
        if (last := offset.get("last")) and parse_lsn(last[0]) <= lsn:
            return cls(lsn, changes, Begin(parse_lsn(last[0]), *last[1:]))
        return cls.at(lsn, changes)

    @property
    def offset(self) -> dict[str, Any]:
        """The position as it is stored."""
        lsn, (last, timestamp, xid) = format_lsn(self.lsn), self.last
        place = lsn if last == self.lsn else format_lsn(last)
        return {"lsn": lsn, "changes": self.changes, "last": [place, timestamp, xid]}


class Log(NamedTuple):
    """A server's log."""

    system: str
    """The identifier that `initdb` drew, which standbys and physical backups share."""
    timeline: int
    forks: Mapping[int, int]
    """The end position of each earlier timeline, left in a promotion or a recovery to a point in time."""
    end: int
    is_standby: bool

    @property
    def identity(self) -> dict[str, Any]:
        """The identity that is stored. A standby's timeline says nothing, since it changes in mid-stream."""
        return {"system": self.system, "timeline": None if self.is_standby else self.timeline}

    def resume(self, known: Mapping[str, Any], position: Position, snapshots: Iterable[int]) -> Position:
        """The position to resume at, after reading the log with the identity `known` and taking `snapshots` of it.

        Raises ConnectException if it lacks some of that. The stream notices a restore whose log has grown again.
        """
        if known.get("system", self.system) != self.system:
            raise ConnectException(
                f"This is not the database cluster that the pipeline has read: its system identifier is {self.system}, "
                f"not {known['system']}. Check `url`. After an upgrade or a restore from a dump, {start_over()}"
            )
        timeline = known.get("timeline") or self.timeline
        needed = max([position.last.lsn + bool(position.last.xid), *snapshots])
        if timeline != self.timeline:
            if (fork := self.forks.get(timeline)) is None:
                self._refuse(
                    f"is on timeline {self.timeline}, which does not follow the pipeline's timeline {timeline}"
                )
            elif fork < needed:
                self._refuse(
                    f"left timeline {timeline} at {format_lsn(fork)}, but the pipeline has read it up to "
                    f"{format_lsn(max(needed, position.lsn))}"
                )
            elif fork < position.lsn:  # the part that is lost had no changes
                position = Position(fork, 0, position.last)
        if self.end < (read := max(needed, position.lsn)):
            self._refuse(f"ends at {format_lsn(self.end)}, but the pipeline has read it up to {format_lsn(read)}")
        return position

    def _refuse(self, reason: str) -> None:
        if self.is_standby:
            raise RetriableException(f"The server is a standby whose log {reason}. Let it catch up, or check `url`")
        raise went_back(reason)


def went_back(reason: str) -> ConnectException:
    """The error for a log that is not the one that was read. `reason` says what the log does."""
    return ConnectException(
        f"The server's log {reason}. It was restored from a backup, or failed over to a standby that was behind, so "
        f"the copy may have changes that the source has lost. To continue, {start_over()}"
    )


def identify(replication: Any) -> Log:
    """The log behind a replication connection."""
    [(is_standby,)] = select(replication, "SELECT pg_is_in_recovery()")
    [(system, timeline, end, _)] = select(replication, "IDENTIFY_SYSTEM")
    forks = {}
    if int(timeline) > 1:
        [(_, history)] = select(replication, f"TIMELINE_HISTORY {timeline}")
        text = history if isinstance(history, str) else bytes(history).decode(errors="replace")
        lines = (line.split() for line in text.splitlines())
        forks = {int(words[0]): parse_lsn(words[1]) for words in lines if words and words[0].isdigit()}
    return Log(system, int(timeline), forks, parse_lsn(end), is_standby)


def now(cursor: Any) -> tuple[int, int]:
    """The end of the log as far as it can be decoded, and the server's time in milliseconds."""
    [(end, time)] = select(cursor, _NOW)
    return parse_lsn(end), time
