"""Start-up checks of a database, and migration of the driver's schema."""

from __future__ import annotations

import asyncio
import shlex
import socket

import asyncpg
import msgspec

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.dialer import Dialer
from openmessaging.drivers.postgresql.failures import FAILURES, is_temporary, translate_error
from openmessaging.drivers.postgresql.retries import Retries
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Durability

OLDEST = 13
LOCK_TIMEOUT = "1s"
"""How long one attempt of the driver's own statements waits for a lock."""
_FACTS = """
    SELECT pg_backend_pid() AS pid, current_database() AS name, current_user AS role,
        current_setting('server_version_num')::int / 10000 AS version,
        current_setting('server_encoding') AS encoding, current_setting('transaction_isolation') AS isolation,
        current_setting('transaction_read_only')::bool AS is_read_only,
        current_setting('fsync')::bool AND current_setting('synchronous_commit') <> 'off' AS syncs,
        EXISTS (SELECT FROM pg_tables WHERE schemaname = $1 AND tablename = 'installation') AS is_installed,
        EXISTS (
            SELECT FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace
            WHERE nspname = $1 AND proname = 'send' AND format('search_path=%I, pg_temp', nspname) <> ALL (proconfig)
        ) AS is_renamed
"""
_ISOLATION = "read committed"
_BEFORE_MIGRATION = f"""
    SET TRANSACTION ISOLATION LEVEL {_ISOLATION}; SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0;
"""


class Database(msgspec.Struct, frozen=True):
    """A database with an up-to-date schema."""

    dialer: Dialer
    name: str
    schema: str
    installation: str
    """The id that its schema got when it was created."""
    is_pooled: bool
    """Whether a pooler stands before it, so that sessions keep neither prepared statements nor LISTEN."""
    durability: Durability

    async def connect(self) -> asyncpg.Connection:
        """Open a connection for the driver's own statements. Raises as `Dialer.dial`."""
        if self.is_pooled:
            return await self.dialer.dial(statement_cache_size=0)

        settings = {"default_transaction_isolation": _ISOLATION, "lock_timeout": LOCK_TIMEOUT}
        return await self.dialer.dial(server_settings=settings)


async def open_database(dialer: Dialer, schema: str, timeout: float) -> Database:
    """Check a database, and create or upgrade the schema. It waits up to `timeout` seconds for a server that is down.

    Raises `Code.UNAUTHORIZED`, `Code.FORBIDDEN`, `Code.BAD_PARAMETER` or `Code.CANNOT_BUILD_AN_ACCESS_POINT`.
    """
    migrations.check_schema(schema)
    began = asyncio.get_running_loop().time()
    pause = Retries(timeout).begin(began)

    while True:
        try:
            async with asyncio.timeout_at(began + timeout):
                return await _open(dialer, schema)
        except FAILURES as cause:
            failure = translate_error(cause)
            if failure.code < Code.SERVER_ERROR:
                raise failure from cause

            is_unknown_host = isinstance(cause, socket.gaierror) and cause.errno != socket.EAI_AGAIN
            if is_unknown_host or not is_temporary(failure) or not await pause(failure):
                raise _unusable(failure.reason, next_step=failure.next_step) from cause


async def _open(dialer: Dialer, schema: str) -> Database:
    connection = await dialer.dial(statement_cache_size=0)
    try:
        facts = await connection.fetchrow(_FACTS, schema)
        is_pooled = facts["pid"] != connection.get_server_pid()  # A pooler makes up the id that it announces.
        _check_server(facts, is_pooled)
        installation = await _migrate(connection, schema, facts)
    finally:
        connection.terminate()

    if installation["min_client_version"] > migrations.VERSION:
        raise _unusable(f"a newer release has changed the schema {schema}", next_step="Upgrade this library")

    durability = Durability.FSYNC if facts["syncs"] else Durability.MEMORY
    return Database(dialer, facts["name"], schema, str(installation["id"]), is_pooled, durability)


def _check_server(facts: asyncpg.Record, is_pooled: bool) -> None:
    if facts["version"] < OLDEST:
        raise _unusable(f"the server is PostgreSQL {facts['version']}", next_step=f"Use {OLDEST} or newer")
    if facts["is_read_only"]:
        raise _unusable("the database is read-only", next_step="Connect to the primary")
    if facts["encoding"] not in ("UTF8", "SQL_ASCII"):
        raise _unusable(
            f"the database's encoding is {facts['encoding']}", next_step="Use a database with the encoding UTF8"
        )
    if is_pooled and facts["isolation"] != _ISOLATION:
        step = (
            f"Use a separate role for the queues, with ALTER ROLE … SET default_transaction_isolation = '{_ISOLATION}'"
        )
        raise _unusable(f"transactions are {facts['isolation']} by default, behind a pooler", next_step=step)


async def _migrate(connection: asyncpg.Connection, schema: str, facts: asyncpg.Record) -> asyncpg.Record:
    """Create, repair or upgrade the schema if it needs that, and return the row of `installation`."""
    select = f'SELECT * FROM "{schema}".installation'  # noqa: S608 - a checked name
    action = "set up or used"
    try:
        if facts["is_installed"] and (found := await connection.fetchrow(select)):
            if found["version"] < migrations.VERSION:
                action = f"upgraded from version {found['version']} to {migrations.VERSION}"
            elif facts["is_renamed"]:
                action = "adapted to its new name"
            else:
                return found

        await connection.execute(_BEFORE_MIGRATION + migrations.script(schema))
        return await connection.fetchrow(select)
    except (asyncpg.InsufficientPrivilegeError, asyncpg.InvalidSchemaNameError) as cause:
        reason = f"the schema {schema} cannot be {action} by the role {facts['role']}: {cause.message}"
        command = f"{migrations.COMMAND} --schema {schema} --grant {shlex.quote(facts['role'])}"
        raise error(Code.FORBIDDEN, reason, next_step=f"Have the owner run what `{command}` prints") from cause


def _unusable(reason: str, *, next_step: str) -> OMSRuntimeException:
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=next_step)
