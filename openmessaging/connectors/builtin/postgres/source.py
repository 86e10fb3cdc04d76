"""The `postgres_cdc` source."""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Annotated

import msgspec

from openmessaging.connectors.builtin.postgres import setup
from openmessaging.connectors.builtin.postgres.rows import table_reader
from openmessaging.connectors.builtin.postgres.stream import CONFIRM_INTERVAL, Changes, follow
from openmessaging.connectors.builtin.postgres.tables import (
    Table,
    connect,
    current_columns,
    find_table,
    quote,
    row_format,
)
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
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import ConnectException, Context, Secret

log = logging.getLogger(__name__)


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
    """The rows of PostgreSQL tables and then every change to them, by logical replication.

    Args:
        url: the database, as in `postgresql://user@host/name`.
        password: the password, if it is not in the URL.
        tables: the tables, each as `name` or `schema.name`.
        slot: the replication slot, created if it is missing. The default is `oms_` and the pipeline's name.
        publication: the publication, created or extended as needed. The default is the slot's name.
        snapshot: whether to read the existing rows first.
    """
    with wrong_settings():
        database = Database(url, password)
    if database.engine.driver != "psycopg2":
        raise ConnectException(f"postgres_cdc cannot read {database.name}. Give a url that starts with postgresql://")
    slot = slot or slot_name(context.pipeline)
    publication = publication or slot
    with database.errors(), connect(database) as cursor:
        setup.check_server(cursor)
        grant = f"The user needs ALTER ROLE {quote(cursor.connection.info.user)} REPLICATION"
        with database.errors(grant), connect(database, replication=True):
            pass
        found = {table.label: table for table in (find_table(cursor, name) for name in tables)}
        for table in found.values():
            setup.check_table(cursor, table)
        begin = partial(_snapshot, database, found, publication, context.dry_run)
        if context.dry_run:
            yield from take_snapshots(context, list(found), begin, initial=snapshot)
            return
        offset = context.offsets.get(STREAM) or {}
        committed = setup.parse_lsn(offset["lsn"]) if offset else None
        start = setup.find_slot(cursor, slot, committed)
        setup.check_published(cursor, publication, [name for name in found if is_captured(context, name)])
        setup.publish(cursor, publication, found.values(), slot)
        if start is None:
            with connect(database, replication=True) as replication:
                start, _ = setup.create_slot(replication, slot)
            log.info("Created the replication slot %s, which keeps WAL until it is read or dropped", slot)
        elif snapshot and not offset and not is_recopy(context):
            log.warning(
                "The replication slot %s exists, but the pipeline has no offsets, so it takes a new snapshot. "
                "Rows that were deleted since its last run stay in a target that you have not emptied",
                slot,
            )
        if not offset:
            yield from commit(context, STREAM, {"lsn": setup.format_lsn(start), "changes": 0})
        since = yield from take_snapshots(context, list(found), begin, initial=snapshot)
        with connect(database, replication=True) as replication:
            reader = Changes(cursor, found, since, committed or start, offset.get("changes", 0))
            yield from follow(context, replication, slot, publication, reader, _confirm_interval)


def slot_name(pipeline: str) -> str:
    """The default name of a pipeline's slot and publication."""
    name = re.sub("[^a-z0-9_]", "_", pipeline.lower())[:50]
    # The pipelines a-b and a_b must not share a slot.
    return f"oms_{name}" if name == pipeline else f"oms_{name}_{hashlib.sha256(pipeline.encode()).hexdigest()[:8]}"


@contextmanager
def _snapshot(
    database: Database, tables: Mapping[str, Table], publication: str, dry_run: bool, names: list[str]
) -> Iterator[Snapshot]:
    with connect(database) as cursor:
        cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        position = 0
        if not dry_run:
            # Only a new slot gives a snapshot together with its position in the log.
            with connect(database, replication=True) as replication:
                slot = f"oms_snapshot_{replication.connection.info.backend_pid}"
                position, exported = setup.create_slot(replication, slot, temporary=True)
                cursor.execute("SET TRANSACTION SNAPSHOT %s", [exported])
        # A table that ALTER TABLE rewrites would look empty to this transaction. Reading it holds that off.
        for name in names:
            cursor.execute(f"SELECT FROM {tables[name].sql} LIMIT 0")
        published = setup.published(cursor, publication)
        readers = {}
        for name in names:
            table, limits = tables[name], published.get(name, {})
            columns = [
                each for each in current_columns(cursor, table) if each.name in limits.get("attnames", [each.name])
            ]
            form = row_format(cursor, table, columns)
            readers[name] = table_reader(cursor, table.sql, table.oid, form, limits.get("rowfilter") or "true")
        yield Snapshot(position, readers)
