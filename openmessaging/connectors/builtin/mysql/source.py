"""The `mysql_cdc` source: its checks of the server, and its snapshot."""

from __future__ import annotations

import logging
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Annotated, Any

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.builtin.mysql.binlog import Changes, Offset, follow
from openmessaging.connectors.builtin.sql.cdc import START_OVER, STREAM, Snapshot, Tables, commit, take_snapshots
from openmessaging.connectors.builtin.sql.database import Database, reflect, split_name, wrong_settings
from openmessaging.connectors.builtin.sql.reader import table_reader
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import ConnectException, Context, Secret

log = logging.getLogger(__name__)

_REQUIRED = {"log_bin": "ON", "binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL"}
_IF_PRESENT = {"binlog_transaction_compression": "OFF", "log_bin_compress": "OFF", "binlog_row_value_options": ""}
_RIGHTS = "Check the url, and that the user has SELECT, LOCK TABLES, REPLICATION SLAVE and REPLICATION CLIENT"


def changes(
    context: Context,
    *,
    url: str,
    password: Secret | None = None,
    tables: Tables,
    server_id: Annotated[int, msgspec.Meta(ge=1, lt=2**32)] | None = None,
    snapshot: bool = True,
) -> Iterator[Batch]:
    """The rows of MySQL or MariaDB tables and then every change to them, from the binary log.

    Args:
        url: the database, as in `mysql://user@host/name`.
        password: the password, if it is not in the URL.
        tables: the tables, each as `name` or `database.name`.
        server_id: an id that no other replica of the server has. The default is derived from the pipeline's name.
        snapshot: whether to read the existing rows first.
    """
    with wrong_settings():
        database = Database(url, password)
    if database.engine.driver != "pymysql":
        raise ConnectException(f"mysql_cdc cannot read {database.name}. Give a url that starts with mysql://")
    try:
        with database.errors(_RIGHTS):
            with database.engine.connect() as connection:
                _check_server(connection)
                found = {table.fullname: table for table in (_find_table(connection, name) for name in tables)}
                offset = _start(connection, context.offsets.get(STREAM))
            yield from commit(context, STREAM, offset._asdict())
            begin = partial(_snapshot, database, found, context.dry_run)
            since = yield from take_snapshots(context, list(found), begin, initial=snapshot)
            if not context.dry_run:
                server_id = server_id or zlib.crc32(context.pipeline.encode()) | 1 << 31
                yield from follow(database, server_id, Changes(database, found, since, offset))
    finally:
        database.engine.dispose()


def _check_server(connection: sa.Connection) -> None:
    actual = _IF_PRESENT | {row[0]: row[1] for row in connection.exec_driver_sql("SHOW GLOBAL VARIABLES")}
    if wrong := [f"{name}={value}" for name, value in (_REQUIRED | _IF_PRESENT).items() if actual.get(name) != value]:
        raise ConnectException(
            f"mysql_cdc needs {', '.join(wrong)}. Set this in the server's configuration and restart it "
            "(MySQL 8.0.14, MariaDB 10.5 or later)"
        )


def _find_table(connection: sa.Connection, name: str) -> sa.Table:
    schema, bare = split_name(name)
    schema = schema or connection.dialect.default_schema_name
    if not schema or bare not in sa.inspect(connection).get_table_names(schema):
        raise ConnectException(f"There is no table {name!r} that the user may read. Check its case and database")
    status = _status(connection)
    if schema in status[3].split(",") or schema not in (status[2] or schema).split(","):
        raise ConnectException(f"The binary log leaves out {schema}. Change binlog_do_db or binlog_ignore_db")
    table = reflect(connection, schema, bare)
    assert table is not None
    if any({key.ondelete, key.onupdate} & {"CASCADE", "SET NULL"} for key in table.foreign_key_constraints):
        log.warning("Changes that foreign keys cascade to %s may be missing from the binary log", name)
    return table


def _status(connection: sa.Connection) -> Sequence[Any]:
    try:
        return connection.exec_driver_sql("SHOW BINARY LOG STATUS").one()
    except sa.exc.ProgrammingError:  # MariaDB, and MySQL before 8.2
        return connection.exec_driver_sql("SHOW MASTER STATUS").one()


def _end_of_log(connection: sa.Connection) -> Offset:
    return Offset(connection.exec_driver_sql("SELECT @@server_id").scalar_one(), *_status(connection)[:2])


def _start(connection: sa.Connection, committed: Mapping[str, Any] | None) -> Offset:
    end = _end_of_log(connection)
    if not committed:
        return end
    offset = Offset(**committed)
    sizes = {row[0]: row[1] for row in connection.exec_driver_sql("SHOW BINARY LOGS")}
    if offset.server != end.server or sizes.get(offset.file, 0) < offset.position:
        raise ConnectException(
            f"The binary log {offset.file} of server {offset.server} is gone (expired, or lost in a failover), and "
            f"with it the changes since the last run. To go on, {START_OVER}"
        )
    return offset


@contextmanager
def _snapshot(
    database: Database, tables: Mapping[str, sa.Table], dry_run: bool, names: list[str]
) -> Iterator[Snapshot]:
    with database.engine.connect().execution_options(isolation_level="REPEATABLE READ") as connection:
        # Writers wait for a moment, so that no change falls between the snapshot and its position.
        with database.engine.connect() as locker:
            locker.detach()  # closing it releases the locks
            if not dry_run:
                quote = locker.dialect.identifier_preparer.format_table
                locker.exec_driver_sql("SET lock_wait_timeout = 5")
                locker.exec_driver_sql("LOCK TABLES " + ", ".join(f"{quote(tables[name])} READ" for name in names))
            connection.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT")
            position = _end_of_log(connection).number
        yield Snapshot(position, {name: table_reader(connection, tables[name]) for name in names})
