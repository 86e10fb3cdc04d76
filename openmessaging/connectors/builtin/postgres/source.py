"""The `postgres_cdc` source."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Generator, Iterator, Mapping
from contextlib import nullcontext
from functools import partial
from typing import Annotated, Any

import msgspec

from openmessaging.connectors.builtin.postgres import slot as slots
from openmessaging.connectors.builtin.postgres import wal
from openmessaging.connectors.builtin.postgres.catalog import Table, find_table, read_tables
from openmessaging.connectors.builtin.postgres.connection import connect, quote, select, take_over
from openmessaging.connectors.builtin.postgres.publication import Plan, plan, publishing, read_publication
from openmessaging.connectors.builtin.postgres.rows import table_reader
from openmessaging.connectors.builtin.postgres.stream import CONFIRM_INTERVAL, Changes, follow
from openmessaging.connectors.builtin.postgres.tables import check_readable, row_format
from openmessaging.connectors.builtin.postgres.wal import Position
from openmessaging.connectors.builtin.postgres.watch import Watch
from openmessaging.connectors.builtin.sql.cdc import (
    STREAM,
    Snapshot,
    Tables,
    commit,
    is_captured,
    is_recopy,
    take_snapshots,
)
from openmessaging.connectors.builtin.sql.database import Database, wrong_settings
from openmessaging.connectors.builtin.sql.reader import TableReader
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import (
    Backlog,
    Checkpoint,
    ConnectException,
    Context,
    RetriableException,
    Secret,
)
from openmessaging.connectors.recopy import RECOPY, SNAPSHOT
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

SERVER = "server"
"""The partition whose offset says which log the stream's offset is in, and how the pipeline's connections are named."""


def changes(
    context: Context,
    _confirm_interval: float = CONFIRM_INTERVAL,
    *,
    url: str,
    password: Secret | None = None,
    tables: Tables,
    slot: Annotated[str, msgspec.Meta(pattern="^[a-z0-9_]{1,63}$")] | None = None,
    publication: str | None = None,
    snapshot: bool = True,
) -> Iterator[Batch]:
    """Reads the rows of PostgreSQL tables, and then every change to them, by logical replication.

    Args:
        url: The database's URL, such as `postgresql://user@host/name`.
        password: The password, if it is not in the URL.
        tables: The tables to capture, each as `name` or `schema.name`.
        slot: The replication slot, which is created if it is missing. By default, it is `oms_` followed by the
            pipeline's name.
        publication: The publication, which is created or extended as needed. By default, it has the slot's name.
        snapshot: Whether to read the existing rows before the changes.
    """
    database = _database(url, password)
    is_own = publication is None
    slot = slot or slot_name(context.pipeline)
    publication = publication or slot
    token, reader = _identify_reader(context)
    context.behind_ms = None

    with database.errors(), connect(database, reader) as cursor:
        slots.check_server(cursor)
        if not context.dry_run:
            yield from take_over(cursor, reader)
        grant = f"The user needs ALTER ROLE {quote(cursor.connection.info.user)} REPLICATION"
        with database.errors(grant), connect(database, replication=True) as replication:
            server = wal.identify(replication)

        position = existing = None
        if not context.dry_run:
            position = _resume(context, server, publication)
            existing = slots.find_slot(cursor, slot, position.lsn if position else None)
        watch = Watch(context, cursor, publication)
        found, planned = _plan(context, cursor, watch, tables, publication, is_own=is_own, snapshot=snapshot)
        snapshots = partial(_snapshots, context, database, cursor, reader, found, publication, initial=snapshot)
        if context.dry_run:
            yield from snapshots()
            return

        if existing and not position and (existing.loss or is_recopy(context)):
            slots.drop_slot(cursor, slot)  # nothing is needed from it, and it may be what went wrong
            existing = None
        if existing:
            if not position:
                _adopt(slot, planned, snapshot=snapshot)
            with publishing(cursor, planned):
                confirmed = existing.confirmed
        else:
            slots.check_room(cursor, 2 if snapshot or is_recopy(context) else 1)
            with publishing(cursor, planned), connect(database, reader, replication=True) as replication:
                confirmed, _ = yield from slots.create_slot(cursor, replication, slot)
            log.info("Created the replication slot %s, which keeps WAL until it is read or dropped", slot)

        position = position or Position.at(confirmed)
        # In this order, since a position that was moved back to a fork also holds on the old timeline.
        yield [Checkpoint(STREAM, position.offset), *watch.begin(found)]
        yield from commit(context, SERVER, {**server.identity, "publication": publication, "token": token})
        yield from commit(context, STREAM, position.offset)
        if not server.is_standby:
            _enable_failover(database, cursor, reader, slot)

        since = yield from snapshots()

        with connect(database, reader, replication=True) as replication:
            if wal.identify(replication).identity != server.identity:
                raise RetriableException("The server has changed since the start of this run")
            stream = Changes(cursor, watch, found, since, position, confirmed)
            try:
                yield from follow(context, replication, slot, publication, stream, _confirm_interval)
            finally:
                context.behind_ms = None


def _identify_reader(context: Context) -> tuple[str, str]:
    """The pipeline's random token, and the name that marks its connections. The name is empty in a dry run."""
    # Another pipeline of this name has another token, and one with a copy of these offsets another name.
    stored = context.offsets.get(SERVER) or {}
    token = stored.get("token") or secrets.token_hex(8)
    if context.dry_run:
        return token, ""
    return token, hashlib.sha256(f"{context.pipeline} {token}".encode()).hexdigest()[:16]


def _enable_failover(database: Database, cursor: Any, reader: str, slot: str) -> None:
    """Have the slot copied to standbys, if the server can do that and does not yet."""
    current = slots.read_slot(cursor, slot)
    if current and current.failover is False:
        with connect(database, reader, replication=True) as replication:
            slots.enable_failover(replication, slot)


def _backlog(
    context: Context, *, url: str, password: Secret | None = None, slot: str | None = None, **_: Any
) -> Backlog:
    """The WAL after the committed offset, and the WAL that the slot keeps."""
    database = _database(url, password)
    with database.errors(), connect(database) as cursor:
        found = slots.read_slot(cursor, slot or slot_name(context.pipeline))
        end = wal.now(cursor)[0]
    if found is None or found.loss or not found.restart_lsn:
        return Backlog(retained_bytes=0)
    behind = end - Position.of(offset).lsn if (offset := context.offsets.get(STREAM)) else -1
    return Backlog(behind if behind >= 0 else None, max(end - wal.parse_lsn(found.restart_lsn), 0))


changes.backlog = _backlog  # type: ignore[attr-defined]


def slot_name(pipeline: str) -> str:
    """The default name of a pipeline's slot and publication."""
    name = re.sub("[^a-z0-9_]", "_", pipeline.lower())[:50]
    # The pipelines a-b and a_b must not share a slot.
    return f"oms_{name}" if name == pipeline else f"oms_{name}_{hashlib.sha256(pipeline.encode()).hexdigest()[:8]}"


def _database(url: str, password: str | None) -> Database:
    with wrong_settings():
        database = Database(url, password)
    if database.engine.driver != "psycopg2":
        raise ConnectException(f"postgres_cdc cannot read {database.name}. Give a url that starts with postgresql://")
    return database


def _resume(context: Context, server: wal.Log, publication: str) -> Position | None:
    """The position at which earlier runs have ended. Raises ConnectException if they read another log."""
    if not (offset := context.offsets.get(STREAM)):
        return None
    known, position = context.offsets.get(SERVER) or {}, Position.of(offset)
    states = [state or {} for partition, state in context.offsets.items() if partition.startswith(SNAPSHOT)]
    position = server.resume(known, position, [state.get("since", 0) for state in states])
    if known.get("publication", publication) != publication:
        return Position.at(position.lsn, position.changes)  # it sends other transactions
    return position


def _plan(
    context: Context, cursor: Any, watch: Watch, names: list[str], publication: str, *, is_own: bool, snapshot: bool
) -> tuple[dict[str, Table], Plan]:
    """The tables by their full names, and how to publish them. What can be refused is, before anything is changed."""
    tables = {}
    for name in names:
        if (table := find_table(cursor, name)) is None:
            raise watch.missing(name)
        tables[table.label] = table
    published = read_publication(cursor, publication)
    captured = {name: table for name, table in tables.items() if is_captured(context, name)}
    watch.check_captured(captured, published)
    planned = plan(published, tables.values(), captured, is_own=is_own)
    for name, table in tables.items():
        if name not in captured and (snapshot or context.offsets.get(SNAPSHOT + name)):
            check_readable(cursor, table, planned.result.columns(table))
    return tables, planned


def _adopt(slot: str, planned: Plan, *, snapshot: bool) -> None:
    """Check a slot that exists although the pipeline has no offsets."""
    if not planned.result.oid:
        raise ConnectException(
            f"The slot {slot} exists, but the publication {planned.result.pubname} does not, and a slot cannot use a "
            f"newer one. Set `publication` or another `slot`, or run SELECT pg_drop_replication_slot('{slot}')"
        )
    if snapshot:
        log.warning(
            "The replication slot %s exists, but the pipeline has no offsets, so it takes a new snapshot. "
            "Rows that were deleted since its last run stay in a target that you have not emptied. If the slot "
            "is that of a pipeline of this name in another store, that one will fail and need another `slot`",
            slot,
        )


def _snapshots(
    context: Context,
    database: Database,
    other: Any,
    reader: str,
    tables: Mapping[str, Table],
    publication: str,
    *,
    initial: bool,
) -> Generator[Batch, None, dict[str, Any]]:
    """Take the snapshots that are due; without a `reader`, a preview. `other` is a connection for queries meanwhile."""
    offsets = [context.offsets.get(SNAPSHOT + name) or {} for name in tables]
    with connect(database, reader) as cursor:
        cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        position = 0
        if reader and any(not offset.get("done") and (initial or RECOPY in offset) for offset in offsets):
            # Only a new slot gives a snapshot together with its position in the log.
            with connect(database, reader, replication=True) as replication:
                slot = f"oms_snapshot_{replication.connection.info.backend_pid}"
                position, exported = yield from slots.create_slot(other, replication, slot, temporary=True)
                cursor.execute("SET TRANSACTION SNAPSHOT %s", [exported])

        def begin(names: list[str]) -> nullcontext[Snapshot]:
            assert position or not reader
            return nullcontext(Snapshot(position, _readers(cursor, [tables[name] for name in names], publication)))

        return (yield from take_snapshots(context, list(tables), begin, initial=initial))


def _readers(cursor: Any, tables: list[Table], publication: str) -> dict[str, TableReader]:
    """The readers of some tables in the cursor's open transaction."""
    found = read_tables(cursor, (table.oid for table in tables))
    published, readers = read_publication(cursor, publication), {}
    for oid, name in ((table.oid, table.label) for table in tables):
        if (table := found.get(oid)) is None or table.label != name or not _hold(cursor, table):
            raise RetriableException(f"{name} was altered while its snapshot began")
        form = row_format(cursor, table, published.columns(table), published.key(table))
        readers[name] = table_reader(cursor, table.sql, table.oid, form, published.row_filter(cursor, table))
    return readers


def _hold(cursor: Any, table: Table) -> bool:
    """Hold off ALTER TABLE, after whose rewrite a table would look empty. Returns whether that was in time."""
    cursor.execute(f"SELECT FROM {table.sql} LIMIT 0")
    statement = """SELECT to_regclass(%s) = %s::oid AND NOT EXISTS (
        SELECT FROM pg_class WHERE oid = ANY(%s::oid[]) AND relfilenode IS DISTINCT FROM pg_relation_filenode(oid))"""
    return bool(select(cursor, statement, table.quoted, table.oid, [part.oid for part in table.parts])[0][0])
