"""The replication stream as records.

An offset is `{"lsn": ..., "changes": n}`: streaming resumes at `lsn`, and skips `n` changes of the transaction that
commits there. So a transaction of any size is neither held in memory nor repeated.
"""

from __future__ import annotations

import selectors
import time
from collections.abc import Iterator, Mapping
from typing import Any

import psycopg2

from openmessaging.connectors.builtin.postgres.pgoutput import Begin, Change, Commit, Relation, decode
from openmessaging.connectors.builtin.postgres.setup import check_published, format_lsn
from openmessaging.connectors.builtin.postgres.tables import Table, quote, read_current, row_format
from openmessaging.connectors.builtin.sql.cdc import STREAM, change_records, commit
from openmessaging.connectors.builtin.sql.rows import BATCH, Batch, RowFormat
from openmessaging.connectors.interface import Context

CONFIRM_INTERVAL = 5.0
"""Seconds between confirmations, after which the server may delete its log."""


class Changes:
    """Turns messages into records, leaving out what a snapshot or an earlier run had."""

    def __init__(self, cursor: Any, tables: Mapping[str, Table], since: Mapping[str, int], lsn: int, skip: int) -> None:
        self.cursor, self.tables, self._since = cursor, tables, since
        self.position = (lsn, skip)
        """The offset after everything that was returned."""
        self.transaction: Begin | None = None
        self._count = 0
        self._relations: dict[int, tuple[Table, RowFormat, list[str]]] = {}

    @property
    def offset(self) -> dict[str, Any]:
        """The position as it is stored."""
        return {"lsn": format_lsn(self.position[0]), "changes": self.position[1]}

    def advance(self, lsn: int) -> None:
        """Note that the server has sent all transactions that committed before `lsn`."""
        if self.transaction is None:
            self.position = max(self.position, (lsn, 0))

    def read(self, payload: bytes) -> Batch:
        """The records of one message."""
        records: Batch = []
        for message in decode(payload):
            match message:
                case Change():
                    records += self._change(message)
                case Begin():
                    self.transaction, self._count = message, 0
                    self.position = max(self.position, (message.lsn, 0))
                case Commit():
                    self.transaction = None
                    self.advance(message.lsn)
                case Relation():
                    self._define(message)
        return records

    def _define(self, relation: Relation) -> None:
        for table in self.tables.values():
            if table.oid == relation.oid or (table.schema, table.name) == (relation.schema, relation.name):
                identity = [column.name for column in relation.columns if column.in_identity]
                # The key may have been another one when the change was made.
                if not relation.full_identity and set(identity) != set(table.key):
                    table = table._replace(key=identity)
                elif not set(table.key) <= set(identity):
                    table = table._replace(key=[])
                self._relations[relation.oid] = table, row_format(self.cursor, table, relation.columns), identity

    def _change(self, change: Change) -> Batch:
        assert self.transaction is not None
        lsn, timestamp, xid = self.transaction
        self._count += 1
        if (lsn, self._count) <= self.position or change.oid not in self._relations:
            return []
        table, form, identity = self._relations[change.oid]
        if lsn < self._since[table.label]:
            return []
        old = new = None
        if change.old is not None:
            values = dict(zip(form.columns, change.old, strict=True))
            old = {name: values[name] for name in identity}
        if change.new is not None:
            new = dict(zip(form.columns, change.new, strict=True))
        if new and ... in new.values():
            new = {name: (old or {}).get(name) or ... if value is ... else value for name, value in new.items()}
            if unchanged := [name for name, value in new.items() if value is ...]:
                # A newer value does no harm, and neither does none: the change that caused it is still to come.
                new |= read_current(self.cursor, table, unchanged, {name: new[name] for name in table.key}, xid)
                new = {name: value for name, value in new.items() if value is not ...}
        self.position = (lsn, self._count)
        return change_records(form, old, new, self.offset, timestamp)


def follow(
    context: Context, replication: Any, slot: str, publication: str, changes: Changes, confirm_interval: float
) -> Iterator[Batch]:
    """Yield a slot's changes without end, and confirm those that are committed."""
    # psycopg2 adds the positions of keepalives to whatever it confirms. So it gets no timer of its own, and confirms
    # only when everything that it has read is committed.
    options = {"proto_version": "1", "publication_names": quote(publication)}
    replication.start_replication(slot, start_lsn=changes.position[0], options=options, status_interval=86400)
    confirmed_at = time.monotonic()
    with selectors.DefaultSelector() as selector:
        selector.register(replication, selectors.EVENT_READ)
        while True:
            batch: Batch = []
            try:
                for _ in range(BATCH):
                    if (message := replication.read_message()) is None:
                        changes.advance(replication.wal_end)
                        break
                    batch += changes.read(message.payload)
            except psycopg2.Error:
                # A server that shuts down gets its last keepalive confirmed, so the offset has to include it.
                yield batch
                changes.advance(replication.wal_end)
                yield from commit(context, STREAM, changes.offset)
                raise
            yield batch
            if time.monotonic() - confirmed_at >= confirm_interval:
                yield from commit(context, STREAM, changes.offset)
                replication.send_feedback(flush_lsn=changes.position[0], force=True)
                check_published(changes.cursor, publication, changes.tables)
                confirmed_at = time.monotonic()
            if message is None:
                selector.select(0.2)
