"""The replication stream as records."""

from __future__ import annotations

import selectors
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import psycopg2
from psycopg2 import errors

from openmessaging.connectors.builtin.postgres import wal
from openmessaging.connectors.builtin.postgres.catalog import Table
from openmessaging.connectors.builtin.postgres.connection import quote, wait_until_visible
from openmessaging.connectors.builtin.postgres.pgoutput import Begin, Change, Commit, Relation, decode
from openmessaging.connectors.builtin.postgres.publication import identifies
from openmessaging.connectors.builtin.postgres.tables import added_values, read_current, row_format
from openmessaging.connectors.builtin.postgres.wal import Position, format_lsn, went_back
from openmessaging.connectors.builtin.postgres.watch import Watch, replaced
from openmessaging.connectors.builtin.sql.cdc import STREAM, change_records, commit, copy_again, start_over
from openmessaging.connectors.builtin.sql.rows import BATCH, BATCH_BYTES, Batch, RowFormat
from openmessaging.connectors.captured import ADDED, FETCHED, NO_SNAPSHOT, write_added
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.manifest import CaughtUp
from openmessaging.records.compact import pack

CONFIRM_INTERVAL = 5.0
"""Seconds between confirmations, after which the server may delete its log, and between looks at the tables."""
_ADDED_BYTES = 4 << 10
"""The most that the values of added columns take in each change."""


@dataclass(slots=True)
class _Captured:
    """A captured table as the stream last defined it."""

    table: Table
    since: int
    form: RowFormat
    identity: list[str]
    """The columns that an old row has."""
    is_suspect: bool
    """Whether it had another name or oid then, and that has not been looked into."""
    shared: list[str] | None = None
    """The columns that an old row has in all of its partitions, once that is checked."""
    notes: dict[str, str] | None = None
    """Extra message properties for the table's changes; None before the first change."""


class Changes:
    """Turns messages into records, leaving out what a snapshot or an earlier run had.

    What the slot still has of an earlier run's last transaction and the time after it is read again. If that has
    changed, the server was restored, however far its log has grown since.

    Args:
        cursor: a connection for queries.
        watch: the watch over the tables.
        tables: the tables by name.
        since: for each, the position from which its changes are needed.
        position: the end of what earlier runs have read.
        confirmed: the slot's position.
    """

    def __init__(
        self,
        cursor: Any,
        watch: Watch,
        tables: Mapping[str, Table],
        since: Mapping[str, int],
        position: Position,
        confirmed: int,
    ) -> None:
        self.cursor, self.watch, self._since = cursor, watch, since
        self._by_name, self._by_oid = tables, {table.oid: table for table in tables.values()}
        if (first := min(since.values())) > position.lsn:
            position = Position.at(first)
        self._read, self._last = position[:2], position.last
        self._is_last_due = bool(self._last.xid) and self._last.lsn >= confirmed
        self.reached = max(confirmed, self._last.lsn)
        """The position before which the server has sent all transactions."""
        self.transaction: Begin | None = None
        self.timestamp: int | None = None
        """The commit time of the last transaction."""
        self.size = 0
        """The bytes that were read, with the values that had to be fetched."""
        self._count = 0
        self._offset = position.offset
        self._relations: dict[int, _Captured] = {}
        self._defined: Relation | None = None
        """A definition that no change has followed yet."""
        self._narrow: dict[int, dict[int, Relation]] = {}
        """By table, the partitions that log only a key of the old row."""

    @property
    def offset(self) -> dict[str, Any]:
        """The offset after everything that was returned."""
        return Position(*self._read, self._last).offset

    def advance(self, lsn: int) -> None:
        """Note that the server has sent all transactions that committed before `lsn`."""
        if self.transaction is None:
            if self._is_last_due and lsn > self._last.lsn:
                raise self._lacks_last()
            self._read, self.reached = max(self._read, (lsn, 0)), max(self.reached, lsn)

    def read(self, payload: bytes) -> Batch:
        """The records of one message."""
        self.size += len(payload)
        records: Batch = []
        for message in decode(payload):
            match message:
                case Change():
                    records += self._change(message)
                case Begin():
                    if self._is_last_due and message != self._last:
                        raise self._lacks_last()
                    self._is_last_due = False
                    self.advance(message.lsn)
                    self.transaction, self.timestamp, self._count = message, message.timestamp, 0
                case Commit():
                    self.transaction = None
                    self.advance(message.lsn)
                case Relation():
                    self._define(message)
        return records

    def _lacks_last(self) -> ConnectException:
        return went_back(f"lacks transaction {self._last.xid}, which the pipeline read at {format_lsn(self._last.lsn)}")

    def _define(self, relation: Relation) -> None:
        self._defined, name = relation, f"{relation.schema}.{relation.name}"
        if (table := self._by_oid.get(relation.oid) or self._by_name.get(name)) is None:
            self._relations.pop(relation.oid, None)
            return
        key, identity = table.key, relation.identity
        # The key may have been another one when the change was made.
        if not relation.full_identity and set(identity) != set(key):
            key = identity
        elif not set(key) <= set(identity):
            key = []
        form = row_format(self.cursor, table, relation.columns, key)
        is_suspect = (relation.oid, name) != (table.oid, table.label)
        self._relations[relation.oid] = _Captured(table, self._since[table.label], form, identity, is_suspect)

    def _change(self, change: Change) -> Batch:
        """The records of one change. There are none if its table is not captured, or if it was read before.

        This runs once for each row, so only the rare steps are functions of their own.
        """
        assert self.transaction is not None
        lsn, timestamp, xid = self.transaction
        self._count += 1
        if self._count == 1:
            self._begin_changes(self.transaction)

        defined = self._defined
        self._defined = None
        captured = self._relations.get(change.oid)
        if captured is None:
            return []

        # The definition of a partition follows that of its table, before its first change.
        is_truncate = change.old is None and change.new is None
        partition = None
        if defined and defined.oid != change.oid and not is_truncate:
            partition = defined
            self._define_partition(change.oid, partition)

        was_read = (lsn, self._count) <= self._read
        if was_read or lsn < captured.since:
            return []

        if captured.is_suspect:
            self._check_same_table(captured, change.oid, xid)
        if captured.notes is None:
            captured.notes = self._notes(captured, xid)

        checkpoints: Batch = []
        if is_truncate:
            checkpoints = self.watch.truncated(captured.table.label, xid)
        elif partition:
            checkpoints = self.watch.changed_partition(captured.table.label, partition.oid, partition.name, xid)

        form = captured.form
        notes = captured.notes
        old = new = None
        if change.old is not None:
            values = dict(zip(form.columns, change.old, strict=True))
            identity = self._partitions_identity(captured) if self._narrow.get(change.oid) else captured.identity
            old = {name: values[name] for name in identity}
        if change.new is not None:
            new = dict(zip(form.columns, change.new, strict=True))
            if ... in change.new:
                new, fetched = self._fill_unchanged(captured, old or {}, new, xid)
                if fetched:
                    notes = {**notes, FETCHED: pack(fetched)}

        self._read = (lsn, self._count)
        offset = {**self._offset, "changes": self._count}
        records = change_records(form, old, new, offset, timestamp, f"{lsn}/{self._count}", notes)
        return checkpoints + records if checkpoints else records

    def _define_partition(self, table_oid: int, partition: Relation) -> None:
        """Record whether a partition logs only a key of the old row."""
        narrow = self._narrow.setdefault(table_oid, {})
        narrow.pop(partition.oid, None)
        if partition.identity and not partition.full_identity:
            narrow[partition.oid] = partition

    def _check_same_table(self, captured: _Captured, oid: int, xid: int) -> None:
        """Raise ConnectException if a table that had another name or oid in the stream is renamed or replaced."""
        wait_until_visible(self.cursor, xid)
        self.watch.look()
        if oid != captured.table.oid:
            raise replaced(captured.table.label)
        captured.is_suspect = False  # it has been renamed back

    def _fill_unchanged(
        self, captured: _Captured, old: dict[str, Any], new: dict[str, Any], xid: int
    ) -> tuple[dict[str, Any], list[str]]:
        """Fill in the large values that an update did not change. The stream leaves them out, and `new` has `...`.

        They come from the old row if it has them, and otherwise from the table. Returns the row, and the columns that
        were looked up in the table.
        """
        row = dict(new)
        fetched = []
        for name, value in new.items():
            if value is not ...:
                continue
            if old.get(name):
                row[name] = old[name]
            else:
                fetched.append(name)
        if not fetched:
            return row, []

        # A newer value does no harm, and neither does none: the change that caused it is still to come.
        key = {name: row[name] for name in captured.form.key}
        current = read_current(self.cursor, captured.table, fetched, key, xid)
        self.size += sum(len(value or "") for value in current.values())
        return {name: value for name, value in (row | current).items() if value is not ...}, fetched

    def _notes(self, captured: _Captured, xid: int) -> dict[str, str]:
        table, notes = captured.table, {} if captured.since else {NO_SNAPSHOT: "true"}
        if not captured.form.columns.keys() <= {each.name for each in table.columns}:
            wait_until_visible(self.cursor, xid)
        if (added := added_values(self.cursor, table, captured.form, self.watch.first_width(table.label))) is not None:
            notes[ADDED] = text if len(text := write_added(added)) <= _ADDED_BYTES else write_added({})
        return notes

    def _begin_changes(self, transaction: Begin) -> None:
        if transaction.lsn < self._read[0] and transaction != self._last:
            raise went_back(
                f"has transaction {transaction.xid} at {format_lsn(transaction.lsn)}, where the pipeline read none"
            )
        self._last = transaction
        self._offset = Position(transaction.lsn, 0, transaction).offset

    def _partitions_identity(self, captured: _Captured) -> list[str]:
        """The columns that an old row has whichever partition it is from. The stream does not say which."""
        if captured.shared is None:
            key, name = list(captured.form.key), captured.table.label
            for partition in self._narrow[captured.table.oid].values():
                if not identifies(False, partition.identity, key):
                    raise ConnectException(
                        f"The replica identity of the partition {partition.name} is not that of {name}, so an update "
                        f"or delete does not say which row it is for. Run ALTER TABLE {quote(partition.schema)}."
                        f"{quote(partition.name)} REPLICA IDENTITY FULL, then {copy_again(name)}"
                    )
            captured.shared = key
        return captured.shared


class _Age:
    """The lag of the stream, by the server's clock."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self._complete_at = 0
        self.measure()

    def measure(self) -> None:
        """Ask for the end of the log. A server that sends nothing may be decoding, or waiting for a standby."""
        self._end, now = wal.now(self._changes.cursor)
        self._clock = now - time.monotonic() * 1000

    def milliseconds(self, *, is_idle: bool) -> int | None:
        now, changes = int(self._clock + time.monotonic() * 1000), self._changes
        if is_idle and changes.transaction is None and changes.reached >= self._end:
            self._complete_at = now
        latest = max(self._complete_at, changes.timestamp or 0)
        return max(now - latest, 0) if latest else None


def follow(
    context: Context, replication: Any, slot: str, publication: str, changes: Changes, confirm_interval: float
) -> Iterator[Batch]:
    """Yield a slot's changes without end, and confirm those that are committed."""
    changes.watch.look()
    age = _Age(changes)
    backlog_end, is_catching_up = wal.now(changes.cursor)[0], True
    # psycopg2 adds the positions of keepalives to whatever it confirms. So it gets no timer of its own, and confirms
    # only when everything that it has read is committed.
    options = {"proto_version": "1", "publication_names": quote(publication)}
    replication.start_replication(slot, start_lsn=changes.reached, options=options, status_interval=86400)
    confirmed_at = time.monotonic()
    with selectors.DefaultSelector() as selector:
        selector.register(replication, selectors.EVENT_READ)
        while True:
            batch: Batch = []
            try:
                is_idle = _fill(batch, replication, changes)
            except psycopg2.Error as cause:
                # A server that shuts down gets its last keepalive confirmed, so the offset has to include it.
                yield batch
                changes.advance(replication.wal_end)
                yield from commit(context, STREAM, changes.offset)
                if isinstance(cause, errors.UndefinedTable | errors.UndefinedObject):
                    changes.watch.look()
                if isinstance(cause, errors.UndefinedObject):
                    raise ConnectException(
                        f"The slot {slot} has changes from a time when the publication {publication} did not exist, "
                        f"and PostgreSQL cannot read past them. To continue, {start_over()}"
                    ) from None
                raise
            context.behind_ms = age.milliseconds(is_idle=is_idle)
            yield batch + changes.watch.compare(changes.reached)
            if is_catching_up and changes.reached >= backlog_end:
                yield [CaughtUp(STREAM, changes.offset)]
                is_catching_up = False
            if time.monotonic() - confirmed_at >= confirm_interval:
                yield from commit(context, STREAM, changes.offset)
                replication.send_feedback(flush_lsn=changes.reached, force=True)
                changes.watch.look()
                age.measure()
                confirmed_at = time.monotonic()
            if is_idle:
                selector.select(0.2)


def _fill(batch: Batch, replication: Any, changes: Changes) -> bool:
    """Add the records of the messages that have arrived, up to a batch's limits. Returns whether those were all."""
    most = changes.size + BATCH_BYTES
    for _ in range(BATCH):
        if (message := replication.read_message()) is None:
            changes.advance(replication.wal_end)
            return True
        batch += changes.read(message.payload)
        if changes.size >= most:
            break
    return False
