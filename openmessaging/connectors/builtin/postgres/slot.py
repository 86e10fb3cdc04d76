"""Replication slots: their state, their creation, and whether one still has the changes that a pipeline needs."""

from __future__ import annotations

from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any

import msgspec
import psycopg2
from psycopg2 import errors

from openmessaging.connectors.builtin.postgres.connection import quote, select
from openmessaging.connectors.builtin.postgres.wal import format_lsn, parse_lsn
from openmessaging.connectors.builtin.sql.cdc import start_over
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_INVALIDATED = {
    "wal_removed": "it fell behind by more than max_slot_wal_keep_size",
    "idle_timeout": "it was not read for idle_replication_slot_timeout",
    "rows_removed": "the primary removed rows that it needs, which hot_standby_feedback prevents",
    "wal_level_insufficient": "the primary's wal_level was not logical",
}
_BLOCKER = """SELECT transactionid::text, a.pid, coalesce(usename, owner), coalesce(datname, x.database),
        application_name, extract(epoch FROM now() - coalesce(xact_start, prepared))::int, gid
    FROM pg_locks l LEFT JOIN pg_prepared_xacts x ON transaction = transactionid
    LEFT JOIN pg_stat_activity a ON a.pid = ANY(pg_blocking_pids(l.pid))
    WHERE l.pid = %s AND NOT granted AND locktype = 'transactionid'"""


class Slot(msgspec.Struct):
    """A row of `pg_replication_slots`. The fields with defaults came after PostgreSQL 13."""

    slot_name: str
    plugin: str | None
    database: str | None
    active_pid: int | None
    restart_lsn: str | None
    confirmed_flush_lsn: str | None
    wal_status: str | None
    conflicting: bool | None = None
    invalidation_reason: str | None = None
    failover: bool | None = None
    synced: bool = False

    @property
    def confirmed(self) -> int:
        """The position before which it has no changes."""
        return parse_lsn(self.confirmed_flush_lsn or "0/0")

    @property
    def loss(self) -> str | None:
        """The reason why the server has invalidated the slot, if it has."""
        if reason := self.invalidation_reason:
            return _INVALIDATED.get(reason, reason)
        if self.conflicting:
            return _INVALIDATED["rows_removed"]
        return _INVALIDATED["wal_removed"] if self.wal_status == "lost" else None


def check_server(cursor: Any) -> None:
    """Raise ConnectException unless the server's log has row changes."""
    [(level, standbys, is_standby)] = select(
        cursor, "SELECT current_setting('wal_level'), current_setting('synchronous_standby_names'), pg_is_in_recovery()"
    )
    if level != "logical":
        raise ConnectException(f"wal_level is {level}. Run ALTER SYSTEM SET wal_level = logical and restart PostgreSQL")
    if is_standby and cursor.connection.server_version < 16_00_00:
        raise RetriableException(
            "The server is a standby, and logical decoding on a standby needs PostgreSQL 16 or later. Use the primary"
        )
    if "*" in standbys:
        log.warning(
            "synchronous_standby_names has a *, so the server may treat this pipeline as a standby, and make every "
            "commit wait for it. List the standbys by name"
        )


def read_slot(cursor: Any, name: str) -> Slot | None:
    """The slot with this name, if there is one."""
    found = select(cursor, "SELECT to_json(s) FROM pg_replication_slots s WHERE slot_name = %s", name)
    return msgspec.convert(found[0][0], Slot) if found else None


def find_slot(cursor: Any, name: str, committed: int | None) -> Slot | None:
    """A slot that is free to be read, or None. Raises ConnectException unless it has all changes after `committed`."""
    [(database, is_standby)] = select(cursor, "SELECT current_database(), pg_is_in_recovery()")
    if (slot := read_slot(cursor, name)) is None:
        if committed is None:
            return None
        reason = f"The replication slot {name} is gone (dropped, or lost in a failover, restore or upgrade)"
        if is_standby:
            reason += ". The server is a standby, so check `url` first"
        raise ConnectException(
            f"{reason}. Without it the changes since the last run are lost. To continue, {start_over()}"
        )
    if (slot.plugin, slot.database) != ("pgoutput", database):
        raise ConnectException(f"The replication slot {name} belongs to another database or plugin. Set another `slot`")
    if slot.synced and is_standby:
        raise RetriableException(
            f"The server is a standby, and its copy of the slot {name} can be used only after a promotion"
        )
    if slot.active_pid:
        statement = "SELECT usename, application_name, host(client_addr) FROM pg_stat_activity WHERE pid = %s"
        who = ", ".join(filter(None, (each for row in select(cursor, statement, slot.active_pid) for each in row)))
        raise RetriableException(
            f"The replication slot {name} is in use by the server process {slot.active_pid} ({who}). If that is "
            f"another reader, set another `slot`. If it hangs, run SELECT pg_terminate_backend({slot.active_pid})"
        )
    if committed is not None and slot.loss:
        raise ConnectException(
            f"The server has invalidated the replication slot {name}, because {slot.loss}. The changes since the last "
            f"run are lost. To continue, {start_over()}"
        )
    if committed is not None and slot.confirmed > committed:
        raise ConnectException(
            f"The replication slot {name} is at {slot.confirmed_flush_lsn}, past the pipeline's offset "
            f"{format_lsn(committed)}, so changes may be missing. Either the pipeline's store was restored from a "
            f"backup, or another reader shares the slot and needs a `slot` of its own. To continue, {start_over()}"
        )
    return slot


def check_room(cursor: Any, needed: int) -> None:
    """Raise ConnectException unless the server has room for some more slots."""
    statement = """SELECT current_setting('max_replication_slots')::int, count(*)
        FROM pg_replication_slots WHERE NOT temporary"""
    [(most, used)] = select(cursor, statement)
    if used + needed > most:
        raise ConnectException(
            f"{used} of the server's {most} replication slots are taken, and the pipeline needs {needed} to start. "
            "Drop unused ones (see pg_replication_slots), or raise max_replication_slots and restart PostgreSQL"
        )


def create_slot(
    cursor: Any, replication: Any, name: str, *, temporary: bool = False
) -> Generator[Batch, None, tuple[int, str]]:
    """Create a slot, and return its position and, if it is temporary, the name of a snapshot at that position.

    That waits for all transactions that have written something. `cursor` is used to say which.
    """
    kind = "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT" if temporary else "LOGICAL pgoutput NOEXPORT_SNAPSHOT"
    process, xid, blocker = replication.connection.info.backend_pid, None, "a transaction. See pg_stat_activity"
    with ThreadPoolExecutor(1) as thread:
        created = thread.submit(select, replication, f"CREATE_REPLICATION_SLOT {quote(name)} {kind}")
        try:
            while not wait([created], 0.5).done:
                for found, *holder in select(cursor, _BLOCKER, process)[:1]:
                    blocker = _describe(found, *holder)
                    if found != xid:
                        log.warning("A new replication slot waits for the end of %s", blocker)
                    xid = found
                yield []
        except BaseException:
            with suppress(psycopg2.Error):
                while not created.done():
                    replication.connection.cancel()
                    wait([created], 0.5)
                created.result()
                drop_slot(replication, name)
            raise
    try:
        [(_, position, snapshot, _)] = created.result()
    except errors.LockNotAvailable:
        raise RetriableException(f"A new replication slot waits for the end of {blocker}") from None
    return parse_lsn(position), snapshot


def _describe(
    xid: str, process: int | None, user: str, database: str, application: str, age: int | None, prepared: str | None
) -> str:
    facts = {"user": user, "database": database, "application": application, "open for": age and f"{age} s"}
    details = ", ".join(f"{name} {value}" for name, value in facts.items() if value)
    if prepared is not None:
        return f"the prepared transaction {prepared!r} ({details}). Run COMMIT PREPARED or ROLLBACK PREPARED"
    return f"transaction {xid} of the server process {process} ({details}). Let it commit, or end that process"


def enable_failover(replication: Any, name: str) -> None:
    """Let standbys keep a copy of a slot. It needs a primary with PostgreSQL 17 or later."""
    replication.execute(f"ALTER_REPLICATION_SLOT {quote(name)} (FAILOVER true)")


def drop_slot(cursor: Any, name: str) -> None:
    """Drop a slot that nobody reads."""
    cursor.execute("SELECT pg_drop_replication_slot(%s)", [name])
