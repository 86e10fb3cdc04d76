"""The `mysql_cdc` source, and its checks of the tables."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Annotated, Any

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.builtin.mysql.binlog import CHECK_INTERVAL, follow
from openmessaging.connectors.builtin.mysql.catalog import check_table
from openmessaging.connectors.builtin.mysql.changes import Changes
from openmessaging.connectors.builtin.mysql.events import Unavailable
from openmessaging.connectors.builtin.mysql.history import open_histories
from openmessaging.connectors.builtin.mysql.key_history import KeyHistory
from openmessaging.connectors.builtin.mysql.resume import backlog_of, resume, snapshots_ahead
from openmessaging.connectors.builtin.mysql.server import Server
from openmessaging.connectors.builtin.mysql.snapshot import open_snapshot
from openmessaging.connectors.builtin.sql.cdc import STREAM, Tables, commit, start_over, take_snapshots
from openmessaging.connectors.builtin.sql.database import Database, reflect, split_name, wrong_settings
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import Backlog, ConnectException, Context, Secret
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_RIGHTS = "Check that the user has SELECT, LOCK TABLES, REPLICATION SLAVE and REPLICATION CLIENT"
_TABLES = """SELECT t.table_schema, t.table_name, t.table_type, t.engine, e.transactions
    FROM information_schema.tables t LEFT JOIN information_schema.engines e ON e.engine = t.engine"""
_NAMED = sa.text(f"{_TABLES} WHERE t.table_schema = :schema AND t.table_name = :name")
_ALIKE = sa.text(f"{_TABLES} WHERE lower(t.table_schema) = lower(:schema) AND lower(t.table_name) = lower(:name)")


def changes(
    context: Context,
    _check_interval: float = CHECK_INTERVAL,
    *,
    url: str,
    password: Secret | None = None,
    tables: Tables,
    server_id: Annotated[int, msgspec.Meta(ge=1, lt=2**32)] | None = None,
    snapshot: bool = True,
) -> Iterator[Batch]:
    """Reads the rows of MySQL or MariaDB tables, and then every change to them from the binary log.

    Args:
        url: The database's URL, such as `mysql://user@host/name`.
        password: The password, if it is not in the URL.
        tables: The tables to capture, each as `name` or `database.name`.
        server_id: The id with which the source connects as a replica. No other replica of the server may have it. By
            default, it is derived from the pipeline's name.
        snapshot: Whether to read the existing rows before the changes.
    """
    with _connect(url, password) as server:
        server.check()
        with server.database.engine.connect() as connection:
            found = {table.fullname: table for table in (_find_table(connection, name) for name in tables)}
        server.check_filters([str(table.schema) for table in found.values()])
        offset = yield from resume(server, context.offsets.get(STREAM))
        yield from commit(context, STREAM, offset.stored())
        keys = KeyHistory(context, server, found)
        yield keys.checkpoint()
        histories = yield from open_histories(context, server, found, offset)
        begin = partial(open_snapshot, server, found, offset, context.dry_run)
        since = yield from take_snapshots(context, list(found), begin, initial=snapshot)
        if context.dry_run:
            return
        offset = yield from resume(server, offset.stored())  # the snapshots may have taken hours
        ahead, uncopied = snapshots_ahead(server, offset, since), [name for name in found if not since[name]]
        reader = Changes(context, server, found, ahead, offset, server.end().place, uncopied, keys, histories)
        replica_id = server_id or zlib.crc32(context.pipeline.encode()) | 1 << 31
        yield from follow(context, server, replica_id, reader, _check_interval)


def _backlog(context: Context, *, url: str, password: str | None = None, **_: Any) -> Backlog:
    with _connect(url, password) as server:
        return backlog_of(server, context.offsets.get(STREAM))


changes.backlog = _backlog  # type: ignore[attr-defined]


@contextmanager
def _connect(url: str, password: str | None) -> Iterator[Server]:
    with wrong_settings():
        database = Database(url, password)
    if database.engine.driver != "pymysql":
        raise ConnectException(f"mysql_cdc cannot read {database.name}. Give a url that starts with mysql://")
    try:
        with database.errors(_RIGHTS):
            yield Server(database)
    except Unavailable as cause:
        raise ConnectException(
            f"The binary log of {database.name} cannot be read: {cause}. Unless that can be fixed, {start_over()}"
        ) from None
    finally:
        database.engine.dispose()


def _find_table(connection: sa.Connection, name: str) -> sa.Table:
    given, bare = split_name(name)
    schema = given or connection.dialect.default_schema_name
    names = {"schema": schema, "name": bare}
    # Records, offsets and copies are named as the log names the table, so no other spelling will do.
    found = next((row for row in connection.execute(_NAMED, names) if row[1] == bare and given in (None, row[0])), None)
    if found and found[2] == "VIEW":
        raise ConnectException(
            f"{name} is a view, and the binary log has only the changes of tables. List the tables that it reads, or "
            "read it with the sql source"
        )
    if not found and (alike := connection.execute(_ALIKE, names).first()):
        spelled = f"{alike[0]}.{alike[1]}" if given else alike[1]
        raise ConnectException(f"The server spells the table {name!r} as {spelled!r}. Use that spelling in `tables`")
    if not found or (table := reflect(connection, schema, bare)) is None:
        raise ConnectException(
            f"There is no table {name!r} that the user may read. Check its name and database, or remove it from "
            "`tables`"
        )
    engine, has_transactions = found[3] or "", found[4]
    if engine.upper() in ("FEDERATED", "MRG_MYISAM", "SPIDER", "CONNECT"):
        log.warning("%s is a %s table. Only the changes that are made through it are captured", name, engine)
    elif has_transactions != "YES" and not table.primary_key:
        log.warning(
            "%s is a %s table without a key. Rows that are written during its snapshot may be duplicated", name, engine
        )
    return check_table(connection, table)
