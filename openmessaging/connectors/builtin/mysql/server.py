"""A MySQL or MariaDB server as the source of a binary log: its settings, its files, and connections that read them."""

from __future__ import annotations

import struct
from collections.abc import Collection, Generator, Iterator, Sequence
from typing import Any

import pymysql
import sqlalchemy as sa

from openmessaging.connectors.builtin.mysql.events import FIRST_POSITION, Event, Unavailable, parse, skip_to
from openmessaging.connectors.builtin.mysql.gtids import Gtids, MariaDbGtids, MySqlGtids
from openmessaging.connectors.builtin.mysql.offsets import Position
from openmessaging.connectors.builtin.sql.database import Database, error_code
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

HEARTBEAT_INTERVAL = 0.2
"""Seconds after which a server that has nothing to send says so."""
LAST_POSITION = 2**32 - 1
"""The greatest position in a file that a server can be asked for."""
_SILENCE = 60
"""Seconds without an event or a heartbeat after which a connection counts as lost."""
_REQUIRED = {"log_bin": "ON", "binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL"}
_IDENTITY = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('server_id', 'server_uuid')"
_DUMP, _DUMP_GTID = 0x12, 0x1E
_NON_BLOCKING, _WITH_ANNOTATIONS, _BY_GTID = 1, 2, 4
_ACCESS_DENIED, _CANNOT_SEND, _SAME_ID = 1227, 1236, 4052


class Server:
    """The server that a URL leads to now. If it later leads to another, the task starts again."""

    def __init__(self, database: Database) -> None:
        self.database = database
        with database.engine.connect() as connection:
            self._variables = {row[0]: row[1] for row in connection.exec_driver_sql("SHOW GLOBAL VARIABLES")}
            self.is_mariadb: bool = getattr(connection.dialect, "is_mariadb", False)
        self.id, self.uuid = int(self._variables["server_id"]), self._variables.get("server_uuid", "")
        self.has_gtids = self.is_mariadb or self._variables.get("gtid_mode") == "ON"
        self.is_galera = self._variables.get("wsrep_on") == "ON"
        self.folds_case = self._variables["lower_case_table_names"] != "0"
        self.logs_cascades = self._variables.get("innodb_native_foreign_keys") == "OFF"
        self.leaves_out_positions = self._variables.get("binlog_legacy_event_pos") == "OFF"

    def fold(self, database: str, table: str) -> tuple[str, str]:
        """Return a table's name in the spelling by which the server compares it."""
        return (database.lower(), table.lower()) if self.folds_case else (database, table)

    def gtids(self, text: str) -> Gtids:
        """Read GTIDs in this server's notation."""
        return MariaDbGtids(text) if self.is_mariadb else MySqlGtids(text)

    def value(self, expression: str, **parameters: Any) -> Any:
        """The value of an SQL expression."""
        with self.database.engine.connect() as connection:
            return connection.scalar(sa.text(f"SELECT {expression}"), parameters)

    def check(self) -> None:
        """Raise ConnectException unless the log has every change, in a form that can be read."""
        if wrong := [f"{name}={value}" for name, value in _REQUIRED.items() if self._variables.get(name) != value]:
            raise ConnectException(
                f"mysql_cdc needs {', '.join(wrong)}. Set this in the server's configuration and restart it "
                "(MySQL 8.0.14, MariaDB 10.5 or later)"
            )
        if self._variables.get("binlog_storage_engine"):
            raise ConnectException("mysql_cdc cannot read a log that is kept in InnoDB. Unset binlog_storage_engine")
        self.check_replica()

    def check_replica(self) -> None:
        """Raise ConnectException if the server gets changes from others, and does not log them."""
        setting = "log_replica_updates" if "log_replica_updates" in self._variables else "log_slave_updates"
        if self._variables.get(setting) == "OFF" and (self.is_galera or self._is_replica()):
            raise ConnectException(
                f"{self.database.name} is a replica whose binary log leaves out what it replicates. Set {setting}=ON "
                "and restart it, or read from the primary. If it is the primary now, run RESET REPLICA ALL on it"
            )

    def check_filters(self, databases: Collection[str]) -> None:
        """Raise ConnectException if the log leaves out one of some databases, and warn if it leaves out others."""
        with self.database.engine.connect() as connection:
            _, _, only, ignored, *_ = self._status(connection)
        if not only and not ignored:
            return
        setting = f"binlog_do_db={only}" if only else f"binlog_ignore_db={ignored}"
        for database in databases:
            if (database in (only or ignored).split(",")) != bool(only):
                raise ConnectException(f"The binary log leaves out {database}, since {setting}. Change that setting")
        log.warning(
            "With %s, the binary log lacks TRUNCATE, ALTER, RENAME and DROP of captured tables by a session whose "
            "default database is left out. Remove that setting, or USE the table's database before such statements",
            setting,
        )

    def files(self) -> dict[str, int]:
        """The log's files in order, with their sizes."""
        with self.database.engine.connect() as connection:
            self.check_identity(connection)
            return {row[0]: row[1] for row in connection.exec_driver_sql("SHOW BINARY LOGS")}

    def end(self) -> Position:
        """The end of the log. Only MySQL tells its GTIDs with it."""
        with self.database.engine.connect() as connection:
            self.check_identity(connection)
            status = self._status(connection)
        gtids = str(MySqlGtids(status[4])) if self.has_gtids and not self.is_mariadb else None
        return Position(server=self.id, uuid=self.uuid, file=status[0], position=status[1], gtids=gtids)

    def check_identity(self, connection: sa.Connection) -> None:
        """Raise RetriableException if a connection is to another server."""
        found = {row[0]: row[1] for row in connection.exec_driver_sql(_IDENTITY)}
        if (int(found["server_id"]), found.get("server_uuid", "")) != (self.id, self.uuid):
            raise RetriableException(f"{self.database.name} now leads to another server")

    def read(self, file: str, position: int, replica_id: int = 0) -> Generator[Event]:
        """Yield a file's description, and then the events from a position in it. Raises Unavailable.

        With the id of a replica it waits for more; without, it ends with the log.
        """
        # The request has 32 bits for the position, so a greater one is reached by reading up to it.
        start = position if position <= LAST_POSITION else FIRST_POSITION
        flags = (0 if replica_id else _NON_BLOCKING) | (_WITH_ANNOTATIONS if self.is_mariadb else 0)
        events = self._dump(_DUMP, struct.pack("<IHI", start, flags, replica_id) + file.encode())
        return events if start == position else skip_to(events, file, position)

    def read_after(self, gtids: str, replica_id: int = 0) -> Generator[Event]:
        """Yield the events of the transactions that are not among some GTIDs. Raises Unavailable."""
        flags = 0 if replica_id else _NON_BLOCKING
        if self.is_mariadb:
            request = struct.pack("<IHI", FIRST_POSITION, flags | _WITH_ANNOTATIONS, replica_id)
            state = f"@slave_connect_state = '{MariaDbGtids(gtids)}'"
            return self._dump(_DUMP, request, state, "@slave_gtid_strict_mode = 1")
        encoded = MySqlGtids(gtids).encode()
        request = struct.pack("<HIIQI", flags | _BY_GTID, replica_id, 0, FIRST_POSITION, len(encoded))
        return self._dump(_DUMP_GTID, request + encoded)

    def _dump(self, command: int, request: bytes, *variables: str) -> Generator[Event]:
        # Naming any checksum says that we understand them; capability 4, that we understand MariaDB's GTIDs.
        for role in ("master", "source"):
            variables += (f"@{role}_binlog_checksum = 'NONE'",)
            variables += (f"@{role}_heartbeat_period = {int(HEARTBEAT_INTERVAL * 1e9)}",)
        with self.database.engine.connect() as connection:
            self.check_identity(connection)
            connection.exec_driver_sql(f"SET @mariadb_slave_capability = 4, {', '.join(variables)}")
            connection.rollback()
            driver: Any = connection.connection.driver_connection
            try:
                driver._read_timeout = min(driver._read_timeout or _SILENCE, _SILENCE)
                driver._execute_command(command, request)
                yield from parse(_packets(driver))
            except pymysql.Error as cause:
                raise self._explain(cause) from None
            finally:
                connection.invalidate()  # it takes no more statements

    def _explain(self, cause: pymysql.Error) -> Exception:
        code, reason = cause.args[0], str(cause.args[-1]).rstrip(".")
        if code == _SAME_ID or "same server_uuid" in reason:
            return ConnectException(
                f"Another replica or pipeline has connected to {self.database.name} with the same server_id. "
                "Give this pipeline its own server_id"
            )
        if isinstance(cause, pymysql.InternalError) and isinstance(code, str):  # a packet out of order
            return RetriableException(f"{self.database.name} closed the connection")
        return Unavailable(reason) if code == _CANNOT_SEND else cause

    def _status(self, connection: sa.Connection) -> Sequence[Any]:
        is_renamed = not self.is_mariadb and (connection.dialect.server_version_info or ()) >= (8, 2)
        return connection.exec_driver_sql("SHOW BINARY LOG STATUS" if is_renamed else "SHOW MASTER STATUS").one()

    def _is_replica(self) -> bool:
        with self.database.engine.connect() as connection:
            if not self.is_mariadb:
                word = "REPLICA" if (connection.dialect.server_version_info or ()) >= (8, 0, 22) else "SLAVE"
                return bool(connection.exec_driver_sql(f"SHOW {word} STATUS").all())
            try:
                return bool(connection.exec_driver_sql("SHOW ALL SLAVES STATUS").all())
            except sa.exc.OperationalError as cause:
                if error_code(cause.orig) != _ACCESS_DENIED:
                    raise
            # Without the right SLAVE MONITOR, it can be seen only while it replicates.
            return bool(connection.exec_driver_sql("SHOW GLOBAL STATUS LIKE 'Slaves_running'").one()[1] != "0")


def _packets(driver: Any) -> Iterator[bytes]:
    """PyMySQL has no public way to send a command of replication, or to read its answer."""
    while not (packet := driver._read_packet()).is_eof_packet():
        yield packet.get_all_data()
