"""Start-up checks of a database, and migration of the driver's schema."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import asyncpg
import msgspec

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.dialer import Dialer
from openmessaging.drivers.postgresql.failures import FAILURES, is_temporary, translate_error
from openmessaging.drivers.retries import Retries
from openmessaging.model.access_point import UpgradeTime
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Durability

logger = logging.getLogger("openmessaging.postgresql")

OLDEST = 13
LOCK_TIMEOUT = "1s"
"""How long one attempt of the driver's own statements waits for a lock.

The SQL function `check_new_side_queue` depends on this value. It assumes that a client with another one is 0.4.0.
"""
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
_INSTALLATION = 'SELECT id::text, version, min_client_version FROM "{schema}".installation'
_ISOLATION = "read committed"
_BEFORE_MIGRATION = f"""
    SET TRANSACTION ISOLATION LEVEL {_ISOLATION}; SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0;
"""


class Database(msgspec.Struct, frozen=True):
    """A database that this release can use."""

    dialer: Dialer
    name: str
    schema: str
    installation: str
    """The id that its schema got when it was created, or an empty string if there is no schema yet."""
    version: int
    """The version of its schema when it was opened, or 0 if there was none."""
    is_pooled: bool
    """Whether a pooler stands before it, so that sessions keep neither prepared statements nor LISTEN."""
    durability: Durability

    async def connect(self) -> asyncpg.Connection:
        """Open a connection for the driver's own statements. Raises as `Dialer.dial`."""
        if self.is_pooled:
            return await self.dialer.dial(statement_cache_size=0)

        settings = {"default_transaction_isolation": _ISOLATION, "lock_timeout": LOCK_TIMEOUT}
        return await self.dialer.dial(server_settings=settings)


class _Installation(NamedTuple):
    id: str = ""
    version: int = 0


async def open_database(
    dialer: Dialer, schema: str, timeout: float, upgrade_at: UpgradeTime = UpgradeTime.CONNECTING
) -> Database:
    """Check a database, and create or upgrade the schema unless that is left to the first write.

    It waits up to `timeout` seconds for a server that is down.

    Raises `Code.UNAUTHORIZED`, `Code.FORBIDDEN`, `Code.BAD_PARAMETER` or `Code.CANNOT_BUILD_AN_ACCESS_POINT`.
    """
    migrations.check_schema(schema)
    began = asyncio.get_running_loop().time()
    retries = Retries("postgresql", timeout)
    outage = retries.begin(timeout - retries.margin, longest=1.0)

    while True:
        try:
            async with asyncio.timeout_at(began + timeout):
                return await _open(dialer, schema, upgrade_at)
        except FAILURES as cause:
            failure = translate_error(cause)
            if failure.code < Code.SERVER_ERROR:
                raise failure from cause

            is_unknown_host = isinstance(cause, socket.gaierror) and cause.errno != socket.EAI_AGAIN
            unusable = _unusable(failure.reason, next_step=failure.next_step)
            if is_unknown_host or not is_temporary(failure):
                raise unusable from cause
            await outage.wait(unusable)


async def _open(dialer: Dialer, schema: str, upgrade_at: UpgradeTime) -> Database:
    connection = await dialer.dial(statement_cache_size=0)
    try:
        facts = await connection.fetchrow(_FACTS, schema)
        is_pooled = facts["pid"] != connection.get_server_pid()  # A pooler makes up the id that it announces.
        _check_server(facts, is_pooled)

        installation = await _read_installation(connection, schema, facts)
        if upgrade_at == UpgradeTime.CONNECTING:
            installation = await _migrate(connection, schema, facts, installation)
        elif facts["is_renamed"]:
            raise _unusable(f"the schema {schema} was renamed", next_step="Adapt it to its name with `oms upgrade`")
    finally:
        connection.terminate()

    durability = Durability.FSYNC if facts["syncs"] else Durability.MEMORY
    return Database(dialer, facts["name"], schema, installation.id, installation.version, is_pooled, durability)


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


async def _read_installation(connection: asyncpg.Connection, schema: str, facts: asyncpg.Record) -> _Installation:
    """Read the schema's id and version. Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if it rules this release out."""
    if not facts["is_installed"]:
        return _Installation()

    with _naming_missing_rights(schema, facts["role"], "set up or used"):
        row = await connection.fetchrow(_INSTALLATION.format(schema=schema))
    if row is None:
        return _Installation()

    if row["min_client_version"] > migrations.VERSION:
        raise _unusable(f"a newer release has changed the schema {schema}", next_step="Upgrade this library")
    return _Installation(row["id"], row["version"])


async def _migrate(
    connection: asyncpg.Connection, schema: str, facts: asyncpg.Record, found: _Installation
) -> _Installation:
    """Create, repair or upgrade the schema if it needs that."""
    if found.version >= migrations.VERSION and not facts["is_renamed"]:
        return found

    if found.version == 0:
        action = "set up"
    elif found.version < migrations.VERSION:
        action = f"upgraded from version {found.version} to {migrations.VERSION}"
    else:
        action = "adapted to its new name"

    with _naming_missing_rights(schema, facts["role"], action):
        await connection.execute(_BEFORE_MIGRATION + migrations.script(schema))
        row = await connection.fetchrow(_INSTALLATION.format(schema=schema))

    logger.info("the schema %s was %s", schema, action)
    return _Installation(row["id"], row["version"])


@contextmanager
def _naming_missing_rights(schema: str, role: str, action: str) -> Iterator[None]:
    try:
        yield
    except (asyncpg.InsufficientPrivilegeError, asyncpg.InvalidSchemaNameError) as cause:
        reason = f"the schema {schema} cannot be {action} by the role {role}: {cause.message}"
        raise error(Code.FORBIDDEN, reason, next_step=migrations.ask_the_owner(schema, role)) from cause


def _unusable(reason: str, *, next_step: str) -> OMSRuntimeException:
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=next_step)
