"""Committed transactions as records, without what a snapshot or an earlier run had."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from contextlib import closing
from operator import length_hint
from typing import Any

import sqlalchemy as sa

from openmessaging.connectors.builtin.mysql.cascades import Cascades
from openmessaging.connectors.builtin.mysql.catalog import Catalog
from openmessaging.connectors.builtin.mysql.clauses import Clauses
from openmessaging.connectors.builtin.mysql.events import (
    BEGINNINGS,
    FIRST_POSITION,
    FORMAT_DESCRIPTION,
    HEARTBEAT,
    INCIDENT,
    PREVIOUS_GTIDS,
    QUERIES,
    SKIPPED,
    Event,
    Unavailable,
    query_of,
)
from openmessaging.connectors.builtin.mysql.gtids import MySqlGtids
from openmessaging.connectors.builtin.mysql.history import History
from openmessaging.connectors.builtin.mysql.images import RowDecoder, Unreadable
from openmessaging.connectors.builtin.mysql.key_history import KeyHistory
from openmessaging.connectors.builtin.mysql.offsets import Offset, Place, Position, Prepared, place_of
from openmessaging.connectors.builtin.mysql.server import Server
from openmessaging.connectors.builtin.mysql.statements import Effect, Kind, effects_of
from openmessaging.connectors.builtin.mysql.transactions import Step, Transaction
from openmessaging.connectors.builtin.sql.cdc import STREAM, Unlogged, change_records, copy_again
from openmessaging.connectors.builtin.sql.rows import Batch, RowFormat
from openmessaging.connectors.builtin.sql.values import Row
from openmessaging.connectors.captured import NO_SNAPSHOT
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

Piece = tuple[Batch, int]
"""Records, and roughly their bytes. An empty one lets the task go on while much is read in vain."""
_NOTHING: Piece = [], 0
_SMALL = 16 << 10
"""The bytes up to which a prepared XA transaction is held until its commit, instead of being read again."""
_SYSTEM = ("mysql", "sys", "performance_schema")
_WARNINGS = {Kind.CREATED: "was created", Kind.REPLACED: "was replaced by another table"}


class Changes:
    """Reads the log from an offset, and moves that along.

    Args:
        snapshots: the positions of the snapshots that are ahead of the offset.
        end: the end of the log now. After a failover, transactions before it may have been read on the old server.
        uncopied: the tables that have had no snapshot.
        keys: the foreign keys that lead to the tables.
        histories: the columns of each table.
    """

    def __init__(
        self,
        context: Context,
        server: Server,
        tables: Mapping[str, sa.Table],
        snapshots: Mapping[str, Position],
        offset: Offset,
        end: Place,
        uncopied: Collection[str],
        keys: KeyHistory,
        histories: Mapping[str, History],
    ) -> None:
        self._context, self._server, self._tables, self._snapshots = context, server, tables, snapshots
        self.offset, self._end = offset, end
        self._catalog = Catalog(server.database)
        self._names = {self._server.fold(str(each.schema), each.name): name for name, each in tables.items()}
        self._gtids = None if offset.gtids is None else server.gtids(offset.gtids)
        self._snapshot_gtids = {
            name: server.gtids(position.gtids or "")
            for name, position in snapshots.items()
            if position.failovers != offset.failovers
        }
        self._uncopied = uncopied
        self._histories = histories
        self._notes = {name: self._notes_of(name) for name in tables}
        self._decoders: dict[str, tuple[bytes, RowDecoder]] = {}
        """For each table, the last description in the log and its decoder."""
        self._unlogged = Unlogged(context)
        self._keys = keys
        self._cascades = Cascades(server, keys, self._catalog, self._unlogged, self._is_needed, self._warn)
        self._created = 0
        self._transaction: Transaction | None = None
        self._prepared: dict[str, Transaction] = {}
        self._has_seen_statements = False

    def checkpoint(self) -> dict[str, Any]:
        """The offset as JSON, between two calls of `read`."""
        self.offset.gtids = None if self._gtids is None else str(self._gtids)
        return self.offset.stored()

    def read(self, event: Event) -> Iterator[Piece]:
        """Take an event, and yield the records of the transaction that it ends."""
        if offsets := self._keys.advance(self.offset.place):
            yield offsets, 0

        transaction = self._transaction
        if event.type in BEGINNINGS:
            self._transaction = Transaction(event, self._captured, self._cascades.find)
        elif event.type == FORMAT_DESCRIPTION:
            self._transaction, self._created = None, event.timestamp  # a crash may have cut a transaction short
            if event.start == FIRST_POSITION:
                self._advance(event)
        elif transaction is not None:
            transaction.add(event)
            if transaction.last:
                self._transaction = None
                yield from self._finish(transaction, event)
        elif not event.is_harmless:
            # Outside a transaction, as MariaDB logs an incident.
            transaction = Transaction(event, self._captured)
            transaction.add(event)
            if transaction.tables or not transaction.last:
                raise Unavailable(f"an event of type {event.type} at {event.start} of {event.file} has no transaction")
            yield from self._finish(transaction, event)
        elif event.type != SKIPPED and (event.type != HEARTBEAT or not self.offset.file):
            if event.type == PREVIOUS_GTIDS and isinstance(self._gtids, MySqlGtids):
                self._gtids.add_encoded(event.body)  # those that were being committed when the pipeline began
            self._advance(event)

    def _captured(self, database: str, table: str) -> str | None:
        return self._names.get(self._server.fold(database, table))

    def _advance(self, event: Event) -> None:
        offset = self.offset
        if event.file != offset.file:
            if not offset.file and place_of(event.file, event.end) < self._end:
                return
            offset.file, offset.position, offset.anchor, offset.event = event.file, 0, [], 0
        offset.position, offset.created = max(offset.position, event.end), self._created
        if offset.position >= offset.event:
            offset.event = offset.row = 0

    def _finish(self, transaction: Transaction, last: Event) -> Iterator[Piece]:
        offset, first = self.offset, transaction.first
        if transaction.xa == "PREPARE":
            offset.prepared[transaction.xid] = Prepared(
                sorted({*transaction.tables, *transaction.cascades}), first.file, first.start, first.fingerprint
            )
            if transaction.size <= _SMALL:
                self._prepared[transaction.xid] = transaction
        elif transaction.xa:
            if transaction.xa == "COMMIT":
                yield from self._commit_prepared(transaction)
            offset.prepared.pop(transaction.xid, None)
            self._prepared.pop(transaction.xid, None)
        elif transaction.size or transaction.cascades:
            yield from self._records(transaction, transaction)
        if offset.rows:
            offset.rows.pop(self._id(transaction), None)
        if transaction.gtid is None:
            self._gtids = self._gtids if first.type not in BEGINNINGS else None
        elif self._gtids is not None:
            self._gtids.add(transaction.gtid)
        self._advance(last)
        if offset.file and first.type in BEGINNINGS:
            offset.anchor = transaction.anchor

    def _id(self, transaction: Transaction) -> str:
        if (gtid := transaction.gtid) is None:
            return f"{transaction.first.file}:{transaction.first.start}"
        return f"{gtid.source}{'-' if self._server.is_mariadb else ':'}{gtid.number}"

    def _is_needed(self, table: str, commit: Transaction) -> bool:
        """Whether a table's snapshot lacks a transaction."""
        if (position := self._snapshots.get(table)) is None:
            return True
        if table in self._snapshot_gtids:
            return commit.gtid is None or commit.gtid not in self._snapshot_gtids[table]
        return place_of(commit.first.file, commit.first.start) >= position.place

    def _commit_prepared(self, commit: Transaction) -> Iterator[Piece]:
        prepared, transaction = self.offset.prepared.get(commit.xid), self._prepared.get(commit.xid)
        candidates = self._tables.keys() & (prepared.tables if prepared else self._tables)
        needed = sorted(name for name in candidates if self._is_needed(name, commit))
        if prepared is None:
            if needed:
                what = f"The XA transaction {commit.xid} was prepared before the pipeline began, and is committed now"
                self._warn(f"{what}. If it has changed these tables, {copy_again(*needed)}", *needed)
            return
        if transaction is None and needed:
            try:
                with closing(self._reread(prepared.file, prepared.position, prepared.fingerprint)) as events:
                    transaction = Transaction(next(events), self._captured, self._cascades.find)
                    for event in events:
                        transaction.add(event)
                        if transaction.last:
                            break
                        yield _NOTHING
            except Unavailable:
                what = f"the commit of the XA transaction {commit.xid}, whose rows are no longer in the log"
                raise self._lost(commit.first, what, needed) from None
        if transaction is not None:
            yield from self._records(transaction, commit)

    def _reread(self, file: str, position: int, fingerprint: int) -> Generator[Event]:
        """The events from the first of a transaction. Those on the way to it, if any, take a while."""
        with closing(self._server.read(file, position)) as events:
            first = next((each for each in events if each.type not in (FORMAT_DESCRIPTION, SKIPPED)), None)
            if first is None or first.fingerprint != fingerprint:
                raise Unavailable(f"{file} has changed at position {position}")
            yield first
            yield from events
        raise Unavailable(f"{file} ends in the middle of a transaction")

    def _records(self, transaction: Transaction, commit: Transaction) -> Iterator[Piece]:
        """Yield the records of a transaction. `commit` is the same one, but for XA."""
        if transaction.cascades:
            yield self._cascades.mark(transaction.cascades, commit), 0

        progress = _Progress(self._id(commit), commit.anchor, self.offset, self.checkpoint)
        first, removed = transaction.first, set(self.offset.removed)
        if transaction.is_held:
            yield from self._steps(transaction.committed(), commit, progress, removed)
        elif transaction.has_statements or any(self._is_needed(name, commit) for name in transaction.tables):
            with closing(self._reread(first.file, first.start, first.fingerprint)) as events:
                next(events)
                yield from self._steps(transaction.committed(events), commit, progress, removed)
        self.offset.removed = sorted(removed - transaction.tables)

    def _steps(
        self, steps: Iterator[Step | None], commit: Transaction, progress: _Progress, removed: set[str]
    ) -> Iterator[Piece]:
        for step in steps:
            if step is None or (step.table and not self._is_needed(step.table, commit)):
                yield _NOTHING
            elif step.table:
                yield self._rows(step, progress)
            elif step.event.type in QUERIES:
                if step.event.end > self.offset.event:
                    yield self._cascades.follow(step.event, commit), 0
                    yield self._statement(step.event, commit, progress, removed), 0
            elif needed := [name for name in self._tables if self._is_needed(name, commit)]:
                if step.event.type == INCIDENT:
                    raise self._lost(step.event, "an incident: changes are missing", needed)
                raise self._lost(step.event, f"an event of the unknown type {step.event.type}", needed)

    def _rows(self, step: Step, progress: _Progress) -> Piece:
        event, table = step.event, step.table
        try:
            decoder, records = self._decoder(step)
            changes = decoder.changes(event.type, event.body)
        except Unreadable as cause:
            raise self._lost(event, str(cause), [table]) from None
        earlier = (self.offset.event, self.offset.row) if self.offset.event else None
        for number, (old, new) in enumerate(changes):
            if old is None and new is None:
                continue
            if (offset := progress.count(table)) and not (earlier and (event.end, number) <= earlier):
                position, notes = progress.position(table), self._notes[table]
                records += change_records(decoder.format, old, new, offset, event.timestamp * 1000, position, notes)
        # Compression hides the size of rows. Those of one event are much alike, and a wide one has an event to itself.
        return records, max(len(event.body), len(changes) * sum(map(_size, changes[0]))) if records and changes else 0

    def _decoder(self, step: Step) -> tuple[RowDecoder, Batch]:
        """Return the decoder of some rows, and the offsets to store if they have unexpected columns."""
        name = step.table
        known = self._decoders.get(name)
        if known and known[0] == step.table_map:
            return known[1], []

        history = self._histories[name]
        is_covered = history.covers(step.event, self.offset)
        decoder = self._catalog.decoder(step.table_map, types=history.unlogged_types() if is_covered else {})
        self._decoders[name] = step.table_map, decoder
        if not is_covered or history.has_columns(decoder.format.columns):
            return decoder, []

        history.reread(self.offset)
        return decoder, [*self._note_unlogged(name, "was altered outside the binary log"), history.checkpoint()]

    def _statement(self, event: Event, commit: Transaction, progress: _Progress, removed: set[str]) -> Batch:
        effects = effects_of(query_of(event))
        affected = {name: effect for effect in effects for name in self._affected(effect)}
        if not affected and any(each.kind is Kind.WRITTEN and each.database not in _SYSTEM for each in effects):
            self._note_statements(event)

        records: Batch = []
        for name, effect in affected.items():
            kind = effect.kind
            if name in removed and kind in (Kind.CREATED, Kind.CREATED_IF_MISSING):
                kind = Kind.RECREATED
            if kind is not Kind.REMOVED:
                removed.discard(name)

            if not self._is_needed(name, commit):
                if self._histories[name].covers(event, self.offset):  # it came just before the snapshot
                    records += self._reread_columns(name)
            elif effect.clauses:
                records += self._alter(name, effect.clauses, event, commit)
            elif kind in (Kind.TRUNCATED, Kind.RECREATED):
                records += self._truncate(name, event, progress, is_new=kind is Kind.RECREATED)
            elif kind is Kind.WRITTEN:
                what = f"a change to {name} as a statement (a session's binlog_format was not ROW)"
                raise self._lost(event, what, [name])
            elif kind is Kind.REMOVED:
                removed.add(name)
                records += self._unlogged.note(name, "it was dropped or renamed")
                self._warn(f"{name} was dropped or renamed. Its copy keeps its rows, unless it is created again", name)
            elif kind in _WARNINGS:
                records += self._note_unlogged(name, _WARNINGS[kind]) + self._reread_columns(name)
        return records

    def _truncate(self, name: str, event: Event, progress: _Progress, *, is_new: bool) -> Batch:
        offset = progress.count(name)
        if not offset:
            return []

        records = self._unlogged.clear(name)
        if is_new:
            log.warning("%s was created again, so its copy is emptied", name)
            self._histories[name].start_over(self.offset)
            records += self._store_history(name)

        table = self._tables[name]
        form = RowFormat({}, [], str(table.schema), str(table.name))
        return records + change_records(form, None, None, offset, event.timestamp * 1000, progress.position(name), {})

    def _alter(self, name: str, clauses: Clauses, event: Event, commit: Transaction) -> Batch:
        verdict = self._histories[name].alter(clauses, event, self._id(commit), self.offset)
        if verdict.needs_key and not self._tables[name].primary_key:
            what = f"an ALTER TABLE that gives values to the rows of {name}, which has no key to find them by"
            raise self._lost(event, what, [name])

        records = self._note_unlogged(name, verdict.loss) if verdict.loss else []
        # The log's position goes first, so that a restart reads no earlier statement or row with the new columns.
        return [*records, Checkpoint(STREAM, self.checkpoint()), *self._store_history(name)]

    def _reread_columns(self, name: str) -> Batch:
        self._histories[name].reread(self.offset)
        return self._store_history(name)

    def _store_history(self, name: str) -> Batch:
        self._notes[name] = self._notes_of(name)
        return [self._histories[name].checkpoint()]

    def _notes_of(self, name: str) -> dict[str, str]:
        notes = self._histories[name].notes()
        if name in self._uncopied:
            notes[NO_SNAPSHOT] = "true"
        return notes

    def _note_unlogged(self, name: str, what: str) -> Batch:
        step = f"If its rows or values have changed, {copy_again(name)}"
        self._warn(f"{name} {what}, and the binary log has no rows for that. {step}", name)
        return self._unlogged.note(name, f"it {what}")

    def _affected(self, effect: Effect) -> list[str]:
        if effect.table is None:
            database = self._server.fold(effect.database, "")[0]
            return [name for (each, _), name in self._names.items() if each == database]
        return [name] if (name := self._captured(effect.database, effect.table)) else []

    def _note_statements(self, event: Event) -> None:
        if not self._has_seen_statements:
            self._has_seen_statements = True
            log.warning(
                "A session logs statements instead of rows (%s, position %d). What it writes to captured tables "
                "through views, triggers or functions is missed. Set its binlog_format to ROW",
                event.file,
                event.start,
            )

    def _warn(self, message: str, *tables: str) -> None:
        log.warning("%s", message)
        for table in tables:
            self._context.skip(f"changes to {table} without rows in the log")

    def _lost(self, event: Event, what: str, tables: Collection[str]) -> ConnectException:
        return ConnectException(
            f"{event.file} has {what}, at position {event.start}. To continue, {copy_again(*tables)}"
        )


class _Progress:
    """Counts the changes of one transaction, of which an earlier run may have read some."""

    def __init__(self, name: str, anchor: list[int], offset: Offset, stored: Callable[[], dict[str, Any]]) -> None:
        self._name, self._anchor, self._offset, self._stored = name, anchor, offset, stored
        self._seen: Counter[str] = Counter()
        self._read = dict(offset.rows.get(name, ()))
        self._base: dict[str, Any] | None = None

    def position(self, table: str) -> str:
        """The name of the change that was counted last."""
        return f"{self._name}/{self._seen[table]}"

    def count(self, table: str) -> dict[str, Any] | None:
        """Count a change, and return the offset after it; None if it has been read."""
        number = self._seen[table] = self._seen[table] + 1
        if number <= self._read.get(table, 0):
            return None
        if self._base is None:
            if self._offset.file:
                self._offset.anchor = self._anchor
            self._base = self._stored()
        self._read[table] = number
        return {**self._base, "rows": {**self._offset.rows, self._name: self._read.copy()}}


def _size(row: Row | None) -> int:
    return sum(map(length_hint, row.values())) if row else 0
