"""Runs statements on the connections of each database library.

No such library is imported here: a connection can only be of one that the application has imported.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any, NamedTuple

from openmessaging.drivers.postgresql.coroutines import Address, Statement, other_database
from openmessaging.model.errors import OMSRuntimeException, bad_argument


class Executor(NamedTuple):
    """The functions for one class of connections. Those for asyncio may return an awaitable."""

    execute: Callable[[Any, Statement], Any]
    """Runs a statement, and returns its value."""
    locate: Callable[[Any], Any]
    """Returns the connection's `Address`."""
    in_transaction: Callable[[Any], Any]
    """Returns whether the next statement is part of a transaction."""


def executor_of(connection: object, *, awaits: bool) -> Executor:
    """Return the executor for a connection, which with `awaits` must be one for asyncio.

    Raises `Code.BAD_PARAMETER` for what is no connection, and for one of the other kind.
    """
    name = type(connection).__name__
    for (module, kind), executor in _EXECUTORS.items():
        library = sys.modules.get(module)
        if not isinstance(connection, getattr(library, kind, ())):
            continue

        if iscoroutinefunction(executor.execute) == awaits:
            return executor
        if awaits:
            step = "Call `app.send_sync`, `task.enqueue` or `oms.blocking` in the thread that has the transaction"
            raise _refusal(f"this {name} is for sync code, but the send is awaited", step)
        step = "Await `app.send`, `task.aenqueue` or the `send` of `oms.connect`"
        raise _refusal(f"this {name} is for asyncio, but the send blocks", step)

    step = (
        "Give the connection or session that has your transaction, not an engine, a pool or a cursor: "
        "one of psycopg, psycopg2, asyncpg or SQLAlchemy, or django.db.connection"
    )
    raise _refusal(f"expected a database connection, but got {name}", step)


def _refusal(reason: str, step: str) -> OMSRuntimeException:
    return bad_argument(f"connection: {reason}", next_step=step, field="connection")


def _require_postgresql(vendor: str) -> None:
    if vendor != "postgresql":
        raise other_database(vendor)


def _with_percent(statement: Statement) -> tuple[str, list[str] | None]:
    if statement.parameter is None:
        return statement.sql, None
    return statement.sql.replace("%", "%%").replace("$1", "%s"), [statement.parameter]


def _value_of(row: Any) -> Any:
    return row[0] if row else None


def _fetch_value(cursor: Any, statement: Statement, **options: Any) -> Any:
    cursor.execute(*_with_percent(statement), **options)
    return _value_of(cursor.fetchone()) if statement.has_value else None


# ---- psycopg ---------------------------------------------------------------------------------------------------------
# The connection's own cursor class may have other placeholders and rows. Nothing is prepared, because of poolers.


def _psycopg(connection: Any, statement: Statement) -> Any:
    psycopg = sys.modules["psycopg"]
    with psycopg.Cursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
        return _fetch_value(cursor, statement, prepare=False)


async def _async_psycopg(connection: Any, statement: Statement) -> Any:
    psycopg = sys.modules["psycopg"]
    async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
        await cursor.execute(*_with_percent(statement), prepare=False)
        return _value_of(await cursor.fetchone()) if statement.has_value else None


def _psycopg2(connection: Any, statement: Statement) -> Any:
    if connection.async_:
        raise _refusal("psycopg2 would not wait for the send in its async mode", "Use psycopg 3 or asyncpg")

    with connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor) as cursor:
        return _fetch_value(cursor, statement)


def _locate_psycopg(connection: Any) -> Address:
    info = connection.info
    return Address(info.host, info.port, info.dbname)


def _psycopg_in_transaction(connection: Any) -> bool:
    is_idle = connection.info.transaction_status == 0  # This is libpq's PQTRANS_IDLE, in psycopg 2 and 3.
    return not (connection.autocommit and is_idle)


# ---- asyncpg ---------------------------------------------------------------------------------------------------------


async def _asyncpg(connection: Any, statement: Statement) -> Any:
    if statement.parameter is None:
        return await connection.fetchval(statement.sql)
    return await connection.fetchval(statement.sql, statement.parameter)


def _locate_asyncpg(connection: Any) -> Address:
    address = connection._addr  # asyncpg has no public way to these.
    if isinstance(address, str):
        address = address.rsplit("/.s.PGSQL.", 1)
    return Address(address[0], int(address[1]), connection._params.database)


def _asyncpg_in_transaction(connection: Any) -> Any:
    return connection.is_in_transaction()


# ---- Django ----------------------------------------------------------------------------------------------------------


def _django(connection: Any, statement: Statement) -> Any:
    _require_postgresql(connection.vendor)
    connection.validate_no_broken_transaction()

    with connection.cursor() as cursor, connection.wrap_database_errors:
        return _fetch_value(cursor.cursor if statement.is_occasional else cursor, statement)


def _locate_django(connection: Any) -> Address:
    _require_postgresql(connection.vendor)
    with connection.cursor():  # This connects, or tells a test that it may not.
        return _locate_psycopg(connection.connection)._replace(alias=connection.alias)


def _django_in_transaction(connection: Any) -> bool:
    connection.ensure_connection()
    return _psycopg_in_transaction(connection.connection)


# ---- SQLAlchemy ------------------------------------------------------------------------------------------------------


def _sqlalchemy(connection: Any, statement: Statement) -> Any:
    _require_postgresql(connection.dialect.name)

    if statement.parameter is None:
        result = connection.exec_driver_sql(statement.sql, execution_options={"no_parameters": True})
    else:
        text = sys.modules["sqlalchemy"].text(statement.sql.replace("$1", ":send"))
        result = connection.execute(text, {"send": statement.parameter})
    return result.scalar() if statement.has_value else None


def _locate_sqlalchemy(connection: Any) -> Address:
    _require_postgresql(connection.dialect.name)

    below = connection.connection.driver_connection
    if connection.dialect.driver == "asyncpg":
        return _locate_asyncpg(below)
    if connection.dialect.driver in ("psycopg", "psycopg2"):
        return _locate_psycopg(below)

    url = connection.engine.url
    if url.host is None:  # A function makes its connections, so only the engine tells them from others.
        return Address(f"engine {id(connection.engine.pool)}", 0, "")
    return Address(url.host, url.port or 5432, url.database)


def _sqlalchemy_in_transaction(connection: Any) -> bool:
    dbapi_connection = connection.connection.dbapi_connection
    return getattr(dbapi_connection, "autocommit", False) is not True  # DB-API does not require this attribute.


async def _async_sqlalchemy(connection: Any, statement: Statement) -> Any:
    return await connection.run_sync(_sqlalchemy, statement)


async def _locate_async_sqlalchemy(connection: Any) -> Any:
    return await connection.run_sync(_locate_sqlalchemy)


async def _async_sqlalchemy_in_transaction(connection: Any) -> Any:
    return await connection.run_sync(_sqlalchemy_in_transaction)


def _session(session: Any, statement: Statement) -> Any:
    return _sqlalchemy(session.connection(), statement)


def _locate_session(session: Any) -> Address:
    return _locate_sqlalchemy(session.connection())


def _session_in_transaction(session: Any) -> bool:
    return _sqlalchemy_in_transaction(session.connection())


async def _async_session(session: Any, statement: Statement) -> Any:
    return await _async_sqlalchemy(await session.connection(), statement)


async def _locate_async_session(session: Any) -> Any:
    return await _locate_async_sqlalchemy(await session.connection())


async def _async_session_in_transaction(session: Any) -> Any:
    return await _async_sqlalchemy_in_transaction(await session.connection())


_DJANGO = Executor(_django, _locate_django, _django_in_transaction)
_SESSION = Executor(_session, _locate_session, _session_in_transaction)
_ASYNC_SQLALCHEMY = Executor(_async_sqlalchemy, _locate_async_sqlalchemy, _async_sqlalchemy_in_transaction)
_ASYNC_SESSION = Executor(_async_session, _locate_async_session, _async_session_in_transaction)

_EXECUTORS = {
    ("psycopg", "Connection"): Executor(_psycopg, _locate_psycopg, _psycopg_in_transaction),
    ("psycopg", "AsyncConnection"): Executor(_async_psycopg, _locate_psycopg, _psycopg_in_transaction),
    ("psycopg2.extensions", "connection"): Executor(_psycopg2, _locate_psycopg, _psycopg_in_transaction),
    ("asyncpg", "Connection"): Executor(_asyncpg, _locate_asyncpg, _asyncpg_in_transaction),  # also what a pool lends
    ("django.utils.connection", "ConnectionProxy"): _DJANGO,
    ("django.db.backends.base.base", "BaseDatabaseWrapper"): _DJANGO,
    ("sqlalchemy", "Connection"): Executor(_sqlalchemy, _locate_sqlalchemy, _sqlalchemy_in_transaction),
    ("sqlalchemy.orm", "Session"): _SESSION,
    ("sqlalchemy.orm", "scoped_session"): _SESSION,
    ("sqlalchemy.ext.asyncio", "AsyncConnection"): _ASYNC_SQLALCHEMY,
    ("sqlalchemy.ext.asyncio", "AsyncSession"): _ASYNC_SESSION,
    ("sqlalchemy.ext.asyncio", "async_scoped_session"): _ASYNC_SESSION,
}
