"""Start-up checks of a database, and migration of the driver's schema."""

from __future__ import annotations

import asyncio
from functools import partial

import asyncpg
import msgspec

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.connection import Dial
from openmessaging.drivers.postgresql.failures import FAILURES, translate_error
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Durability

OLDEST = 13
_FACTS = """
    SELECT pg_backend_pid() AS pid, current_database() AS name, current_user AS role,
        current_setting('server_version_num')::int / 10000 AS version,
        current_setting('server_encoding') AS encoding, current_setting('transaction_isolation') AS isolation,
        current_setting('transaction_read_only')::bool AS is_read_only,
        current_setting('fsync')::bool AND current_setting('synchronous_commit') <> 'off' AS syncs,
        EXISTS (SELECT FROM pg_tables WHERE schemaname = $1 AND tablename = 'installation') AS is_installed
"""
_ISOLATION = "read committed"
_BEFORE_MIGRATION = f"""
    SET TRANSACTION ISOLATION LEVEL {_ISOLATION}; SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0;
"""


class Database(msgspec.Struct, frozen=True):
    """A database with an up-to-date schema."""

    dial: Dial
    name: str
    schema: str
    installation: str
    """The id that its schema got when it was created."""
    is_pooled: bool
    """Whether a pooler stands before it, so that sessions keep neither prepared statements nor LISTEN."""
    durability: Durability


async def open_database(dial: Dial, schema: str, timeout: float) -> Database:
    """Check a database, and create or upgrade the schema. Raises OMSRuntimeException 1401, 1403, 1418, 10000."""
    migrations.check_schema(schema)
    try:
        async with asyncio.timeout(timeout):
            connection = await dial(statement_cache_size=0)
            try:
                return await _prepare(connection, dial, schema)
            finally:
                connection.terminate()
    except FAILURES as cause:
        failure = translate_error(cause)
        if failure.code >= Code.SERVER_ERROR:
            failure = _unusable(failure.reason, next_step=failure.next_step)
        raise failure from cause


async def _prepare(connection: asyncpg.Connection, dial: Dial, schema: str) -> Database:
    facts = await connection.fetchrow(_FACTS, schema)
    if facts["version"] < OLDEST:
        raise _unusable(f"the server is PostgreSQL {facts['version']}", next_step=f"Use {OLDEST} or newer")
    if facts["is_read_only"]:
        raise _unusable("the database is read-only", next_step="Connect to the primary")
    if facts["encoding"] not in ("UTF8", "SQL_ASCII"):
        raise _unusable(f"the database's encoding is {facts['encoding']}", next_step="Use one in UTF8")
    is_pooled = facts["pid"] != connection.get_server_pid()  # a pooler makes up the id that it announces
    if not is_pooled:
        dial = partial(dial, server_settings={"default_transaction_isolation": _ISOLATION})
    elif facts["isolation"] == _ISOLATION:
        dial = partial(dial, statement_cache_size=0)
    else:
        step = f"Use a role of its own, with ALTER ROLE … SET default_transaction_isolation = '{_ISOLATION}'"
        raise _unusable(f"transactions are {facts['isolation']} by default, behind a pooler", next_step=step)
    select = f'SELECT * FROM "{schema}".installation'  # noqa: S608 - a checked name
    try:
        found = await connection.fetchrow(select) if facts["is_installed"] else None
        if found is None or found["version"] < migrations.VERSION:
            await connection.execute(_BEFORE_MIGRATION + migrations.script(schema))
            found = await connection.fetchrow(select)
    except (asyncpg.InsufficientPrivilegeError, asyncpg.InvalidSchemaNameError) as cause:
        step = f"Have the owner run what `{migrations.COMMAND} --schema {schema} --grant {facts['role']}` prints"
        raise error(
            Code.FORBIDDEN, f"the schema {schema} cannot be set up or used: {cause.message}", next_step=step
        ) from cause
    if found["min_client_version"] > migrations.VERSION:
        raise _unusable(f"a newer release has changed the schema {schema}", next_step="Upgrade this library")
    durability = Durability.FSYNC if facts["syncs"] else Durability.MEMORY
    return Database(dial, facts["name"], schema, str(found["id"]), is_pooled, durability)


def _unusable(reason: str, *, next_step: str) -> OMSRuntimeException:
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=next_step)
