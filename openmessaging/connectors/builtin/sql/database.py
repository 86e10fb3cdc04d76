"""Connections to a database, and what its errors mean for a task."""

from __future__ import annotations

import re
import sqlite3
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

import sqlalchemy as sa

from openmessaging.connectors.builtin.sql.types import MYSQL_TYPES
from openmessaging.connectors.interface import ConnectException, RetriableException

CONNECT_TIMEOUT = 10
"""Seconds."""
MYSQL = ("mysql", "mariadb")
_DRIVERS = {
    "postgres": "postgresql+psycopg2",
    "postgresql": "postgresql+psycopg2",
    "mysql": "mysql+pymysql",
    "mariadb": "mysql+pymysql",
}
_EXTRAS = {"psycopg2": "postgres", "pymysql": "mysql"}
_TIMEOUTS = {
    "psycopg2": {
        "connect_timeout": CONNECT_TIMEOUT,
        "keepalives_idle": 30,
        "keepalives_interval": 10,
        "keepalives_count": 3,
    },
    "pymysql": {"connect_timeout": CONNECT_TIMEOUT, "read_timeout": 300, "write_timeout": 300},
}

# SQLSTATE prefixes: connection, rollback, resources, shutdown, I/O, lock, object in use, read-only during a failover.
_POSTGRES_DOWN = ("08", "40", "53", "57", "58030", "55P03", "55006", "25006")
# Cardinality, data, constraints, check option, limits, raised by a trigger, wrong type.
_POSTGRES_ROW = ("21", "22", "23", "44", "54", "P0", "42804", "42846")
# libpq has no code for a refused login.
_POSTGRES_REFUSED = re.compile(
    "authentication failed|no password|does not exist|pg_hba|permission denied|must be superuser|not permitted"
    "|certificate|does not support SSL|invalid "
)
# Disk full, too many connections, shutdown, locks, read-only during a failover, killed, connection lost.
_MYSQL_DOWN = {0, 1021, 1114, 1040, 1203, 1053, 1205, 1213, 1290, 1317, 1927, 2002, 2003, 2006, 2013, 2055, 4031}
# Faults of a row that PyMySQL calls operational: size, bad value, no default, trigger, bad JSON, check constraint.
_MYSQL_ROW = {1153, 1292, 1300, 1364, 1644, 1690, 3140, 3819, 4025}
_SQLITE_DOWN = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}

# Values of such a type, a geometry for example, pass as the driver gives them.
warnings.filterwarnings("ignore", "Did not recognize type", sa.exc.SAWarning, __name__)


class Database:
    """A database by its URL. Nothing connects until `engine` is used.

    Raises ValueError for a wrong URL, ConnectException for a missing driver.
    """

    def __init__(self, url: str, password: str | None = None) -> None:
        try:
            parsed = sa.make_url(url)
        except (sa.exc.ArgumentError, ValueError):
            # The URL may hold a password, so neither it nor the cause is shown.
            raise ValueError("url must look like postgresql://user@host/database or sqlite:///file.db") from None
        if "@" in (parsed.host or ""):
            raise ValueError("url has an @ in its password. Write it as %40, or use the setting `password`")
        self.name = sa.URL.create(
            parsed.drivername, host=parsed.host, port=parsed.port, database=parsed.database
        ).render_as_string()
        """The URL without credentials, for messages."""
        parsed = parsed.set(drivername=_DRIVERS.get(parsed.drivername), password=password)
        driver = parsed.drivername.partition("+")[2]
        defaults = {name: str(value) for name, value in _TIMEOUTS.get(driver, {}).items()}
        try:
            self.engine = sa.create_engine(parsed.set(query={**defaults, **parsed.query}), pool_pre_ping=True)
        except ImportError as cause:
            package = f'"openmessaging[{_EXTRAS[driver]}]"' if driver in _EXTRAS else cause.name
            raise ConnectException(f"{self.name} needs a driver. Install it: pip install {package}") from cause
        except sa.exc.NoSuchModuleError:
            raise ValueError(f"url: no dialect {parsed.drivername!r}. Check the spelling, or install it") from None
        except sa.exc.ArgumentError as cause:
            raise ValueError(f"url: {cause}") from None
        if self.engine.dialect.is_async:
            raise ValueError(f"url: {driver} is an asyncio driver. Leave out +{driver}")
        self.dialect = "mysql" if self.engine.name in MYSQL else self.engine.name
        if driver == "pymysql":
            sa.event.listen(self.engine, "do_connect", _connect_pymysql)
        if self.dialect == "mysql":
            sa.event.listen(self.engine, "connect", _configure_mysql)
            known: Any = self.engine.dialect
            known.ischema_names = {**known.ischema_names, **MYSQL_TYPES}

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments of the driver's own `connect`."""
        return dict(self.engine.dialect.create_connect_args(self.engine.url)[1])

    def is_missing_file(self) -> bool:
        """Whether it is an SQLite file that connecting would create."""
        url = self.engine.url
        return self.dialect == "sqlite" and "uri" not in url.query and not Path(url.database or "").is_file()

    @contextmanager
    def errors(self, next_step: str = "Check the settings and the user's rights", rows: bool = False) -> Iterator[None]:
        """Turn the driver's errors into RetriableException, ConnectException or, while writing `rows`, ValueError."""
        try:
            yield
        except (sa.exc.StatementError, OverflowError, self.engine.dialect.loaded_dbapi.Error) as caught:
            # SQLAlchemy's own message would show the statement with the values of the whole batch.
            cause = getattr(caught, "orig", caught)
            reason = " ".join(re.split("\nLINE |\n\t", str(cause))[0].split()).rstrip(".")
            if "no message from the libpq" in reason:
                reason = "the server closed the connection"
            fault = "down" if getattr(caught, "connection_invalidated", False) else self._fault(cause)
            if fault == "down":
                self.engine.dispose()
                raise RetriableException(f"{self.name} is down or busy: {reason}") from None
            if fault == "row" and rows:
                raise ValueError(f"{self.name} refused the row: {reason}") from None
            raise ConnectException(f"{self.name}: {reason}. {next_step}") from None

    def _fault(self, cause: Exception) -> Literal["down", "row", "settings"]:
        driver = self.engine.dialect.loaded_dbapi
        if isinstance(cause, driver.DataError | driver.IntegrityError) or not isinstance(cause, driver.Error):
            return "row"
        if self.dialect == "postgresql":
            if code := getattr(cause, "pgcode", None) or getattr(cause, "sqlstate", None):
                if code.startswith(_POSTGRES_DOWN):
                    return "down"
                return "row" if code.startswith(_POSTGRES_ROW) else "settings"
            if _POSTGRES_REFUSED.search(str(cause)):
                return "settings"
            return "row" if isinstance(cause, driver.ProgrammingError) else "down"
        if self.dialect == "mysql":
            code = cause.args[0]
            return "down" if code in _MYSQL_DOWN else "row" if code in _MYSQL_ROW or type(code) is str else "settings"
        if self.dialect == "sqlite":
            code = getattr(cause, "sqlite_errorcode", None)
            return "row" if code is None else "down" if code & 0xFF in _SQLITE_DOWN else "settings"
        return "down" if isinstance(cause, driver.OperationalError | driver.InterfaceError) else "settings"


def _connect_pymysql(dialect: Any, _record: object, _positional: object, arguments: dict[str, Any]) -> Any:
    # PyMySQL's connect_timeout ends with the TCP handshake, and would not cover a server that then says nothing.
    connection = dialect.connect(**{**arguments, "read_timeout": arguments["connect_timeout"]})
    connection._read_timeout = arguments["read_timeout"]
    return connection


def _configure_mysql(connection: Any, _: object) -> None:
    # Outside strict mode, MySQL cuts values to fit. It also takes a key of 0 for "generate one".
    modes = "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES', 'NO_AUTO_VALUE_ON_ZERO')"
    with connection.cursor() as cursor:
        cursor.execute(f"SET time_zone = '+00:00', net_write_timeout = 3600, sql_mode = {modes}")


@contextmanager
def wrong_settings() -> Iterator[None]:
    """Turn a ValueError into ConnectException, so that a source's settings do not count as a bad record."""
    try:
        yield
    except ValueError as cause:
        raise ConnectException(str(cause)) from None


def split_name(name: str) -> tuple[str | None, str]:
    """Split `table` or `schema.table` into schema and table."""
    schema, dot, table = name.partition(".")
    return (schema, table) if dot else (None, name)


def reflect(connection: sa.Connection, schema: str | None, name: str) -> sa.Table | None:
    """Read the definition of a table or view; None if there is none."""
    metadata = sa.MetaData()
    if connection.dialect.name in MYSQL:
        # SQLAlchemy leaves a backtick in a column's name doubled.
        sa.event.listen(metadata, "column_reflect", lambda _, __, it: it.update(name=it["name"].replace("``", "`")))
    try:
        table = sa.Table(name, metadata, schema=schema, autoload_with=connection, resolve_fks=False)
    except sa.exc.NoSuchTableError:
        return None
    if getattr(connection.dialect, "is_mariadb", False):
        # MariaDB's JSON is text with a check.
        quoted = connection.dialect.identifier_preparer.format_table(table)
        definition = connection.exec_driver_sql(f"SHOW CREATE TABLE {quoted}").one()[1]
        for column in table.columns:
            if f"CHECK (json_valid(`{column.name}`))" in definition:
                column.type = sa.JSON()
    return table
