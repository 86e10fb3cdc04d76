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


async def _async_sqlalchemy(connection: Any, statement: Statement) -> Any:
    return await connection.run_sync(_sqlalchemy, statement)


async def _locate_async_sqlalchemy(connection: Any) -> Any:
    return await connection.run_sync(_locate_sqlalchemy)


def _session(session: Any, statement: Statement) -> Any:
    return _sqlalchemy(session.connection(), statement)


def _locate_session(session: Any) -> Address:
    return _locate_sqlalchemy(session.connection())


async def _async_session(session: Any, statement: Statement) -> Any:
    return await _async_sqlalchemy(await session.connection(), statement)


async def _locate_async_session(session: Any) -> Any:
    return await _locate_async_sqlalchemy(await session.connection())


_EXECUTORS = {
    ("psycopg", "Connection"): Executor(_psycopg, _locate_psycopg),
    ("psycopg", "AsyncConnection"): Executor(_async_psycopg, _locate_psycopg),
    ("psycopg2.extensions", "connection"): Executor(_psycopg2, _locate_psycopg),
    ("asyncpg", "Connection"): Executor(_asyncpg, _locate_asyncpg),  # also what a pool lends
    ("django.utils.connection", "ConnectionProxy"): Executor(_django, _locate_django),
    ("django.db.backends.base.base", "BaseDatabaseWrapper"): Executor(_django, _locate_django),
    ("sqlalchemy", "Connection"): Executor(_sqlalchemy, _locate_sqlalchemy),
    ("sqlalchemy.orm", "Session"): Executor(_session, _locate_session),
    ("sqlalchemy.orm", "scoped_session"): Executor(_session, _locate_session),
    ("sqlalchemy.ext.asyncio", "AsyncConnection"): Executor(_async_sqlalchemy, _locate_async_sqlalchemy),
    ("sqlalchemy.ext.asyncio", "AsyncSession"): Executor(_async_session, _locate_async_session),
    ("sqlalchemy.ext.asyncio", "async_scoped_session"): Executor(_async_session, _locate_async_session),
}
