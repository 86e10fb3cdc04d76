"""`OutdatedPool`: lets read-only commands use a missing or older schema without creating or upgrading it."""

from __future__ import annotations

import asyncio
from typing import Any

import asyncpg

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.database import Database, open_database
from openmessaging.drivers.postgresql.session import Notified
from openmessaging.model.access_point import UpgradeTime

_LOOKUPS = {
    "describe_groups": 1,
    "describe_queue": 1,
    "read": 1,
    "await_job": 2,
    "count_jobs": 2,
    "get_job": 2,
    "job_owners": 2,
    "job_timeline": 2,
    "limit_usage": 2,
    "list_jobs": 2,
    "list_workers": 2,
    "read_checkpoint": 2,
    "list_worker_reports": 3,
    "read_keys": 3,
    "ready_age": 3,
}
"""The read-only SQL functions, each with the schema version that introduced it."""
_PLAIN_WRITES = ("create_queue", "delete_queue", "lock_queue", "send", "trim_before")
"""The writing functions that every schema version has. They cause no upgrade, because some listing commands call them:
`oms schedule list` sends a marker message, and `oms rpc list` creates a queue for the replies.
"""


class OutdatedPool(Pool):
    """A pool for a schema that is missing or older than this release.

    A lookup that the schema does not support yet returns no rows. The first write that needs a newer schema upgrades
    it.
    """

    def __init__(self, database: Database, timeout: float) -> None:
        super().__init__(database, timeout)
        self._opening = asyncio.Lock()

    async def call(self, function: str, *arguments: object, repeat: bool = True) -> list[asyncpg.Record]:
        """See `Pool.call`."""
        if function in _LOOKUPS:
            if not await self._has_version(_LOOKUPS[function]):
                return []
        else:
            works_without_upgrade = function in _PLAIN_WRITES and await self._has_version(1)
            if not works_without_upgrade:
                await self._upgrade()

        return await super().call(function, *arguments, repeat=repeat)

    async def value(self, function: str, *arguments: object, repeat: bool = True) -> Any:
        """See `Pool.value`. A lookup that the schema does not have yet returns None."""
        rows = await self.call(function, *arguments, repeat=repeat)
        return rows[0][0] if rows else None

    async def query(
        self, sql: str, *arguments: object, repeat: bool = True, listen: Notified | None = None
    ) -> list[asyncpg.Record]:
        """See `Pool.query`."""
        if not sql.lstrip().startswith("SELECT"):
            await self._upgrade()
        elif "{schema}" in sql and not await self._has_version(1):
            return []

        return await super().query(sql, *arguments, repeat=repeat, listen=listen)

    async def _has_version(self, version: int) -> bool:
        """Return whether the schema has at least this version. This never changes the schema.

        If the version that this pool last saw is too old, it is read again, because another client may have upgraded
        the schema since.
        """
        await self._reopen_if_older_than(version, UpgradeTime.FIRST_WRITE)
        return self.version >= version

    async def _upgrade(self) -> None:
        """Create the schema or upgrade it to this release's version, if that has not happened yet."""
        await self._reopen_if_older_than(migrations.VERSION, UpgradeTime.CONNECTING)

    async def _reopen_if_older_than(self, version: int, upgrade_at: UpgradeTime) -> None:
        async with self._opening:
            if self.version < version:
                database = await open_database(self.database.dialer, self.schema, self.timeout, upgrade_at)
                self.version = database.version
