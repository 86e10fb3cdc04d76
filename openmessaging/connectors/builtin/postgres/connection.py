"""Connections of the `postgres_cdc` source, and the takeover of those that an earlier run left open."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import psycopg2
from psycopg2 import errors, extras

from openmessaging.connectors.builtin.sql.database import Database
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_PATIENCE = 10.0
"""Seconds to wait for what takes the server a moment."""
_SESSION = {
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "bytea_output": "hex",
    "extra_float_digits": "3",
    "row_security": "off",  # an error instead of a snapshot that lacks rows
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_session_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "lock_timeout": "60s",
    "jit": "off",  # compiling a query of the catalog takes longer than running it
    "tcp_keepalives_idle": "30",
    "tcp_keepalives_interval": "10",
    # After half of this, the server asks for a reply, in which psycopg2 may confirm more than it was told to.
    # A reader that hangs is ended by its successor instead.
    "wal_sender_timeout": "10min",
}
_CONFIGURE = """SELECT set_config(name, value, false) FROM unnest(%s, %s) AS wanted (name, value)
    WHERE current_setting(name, true) IS NOT NULL"""


def quote(name: str) -> str:
    """A name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def select(cursor: Any, statement: str, *values: Any) -> list[Any]:
    """The rows of a query."""
    cursor.execute(statement, values or None)
    return list(cursor)


@contextmanager
def connect(database: Database, reader: str = "", *, replication: bool = False) -> Iterator[Any]:
    """A cursor on a new connection that commits each statement. Its application name ends with `reader`."""
    arguments = {**database.arguments, "client_encoding": "UTF8", "fallback_application_name": "oms connect"}
    factory = extras.LogicalReplicationConnection if replication else None
    with closing(psycopg2.connect(**arguments, connection_factory=factory)) as connection:
        if connection.server_version < 13_00_00:
            raise ConnectException("postgres_cdc needs PostgreSQL 13 or later. Upgrade, or use the sql source")
        if not replication:
            connection.autocommit = True
        name = f"{(connection.get_parameter_status('application_name') or '')[:40]} {reader}".strip()
        settings = {**_SESSION, "application_name": name}
        cursor = connection.cursor()
        cursor.execute(_CONFIGURE, (list(settings), list(settings.values())))
        yield cursor


def take_over(cursor: Any, reader: str) -> Iterator[Batch]:
    """End the other connections of a reader, and wait until they are gone.

    A task runs on one worker at a time, so they belong to one that hangs or was cut off. They would keep the slot, or
    a snapshot and its locks.
    """
    statement = """SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE application_name LIKE %s AND pid <> pg_backend_pid()"""
    deadline = time.monotonic() + _PATIENCE
    try:
        # A process that cannot send its last message to a client that hangs needs a second signal.
        while (found := select(cursor, statement, f"%{reader}")) and time.monotonic() < deadline:
            log.debug("Ending the server processes of an earlier run: %s", [process for process, _ in found])
            time.sleep(0.05)
            yield []
    except errors.InsufficientPrivilege:
        log.warning("An earlier run is still connected as another user. See %s in pg_stat_activity", reader)


def wait_until_visible(cursor: Any, xid: int) -> None:
    """Wait until queries see a transaction that the stream already has. It holds a lock on its id until then."""
    deadline = time.monotonic() + _PATIENCE
    while select(cursor, "SELECT 1 FROM pg_locks WHERE transactionid = %s", str(xid)):
        if time.monotonic() > deadline:
            raise RetriableException(f"Transaction {xid} is not visible yet. It may wait for a synchronous standby")
        time.sleep(0.01)
