"""`OutdatedPool`: reads a schema that is missing or older than this release, and upgrades it only for a change."""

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
}
"""The functions that only look, each with the version of the schema that has introduced it."""
_PLAIN_WRITES = ("create_queue", "delete_queue", "lock_queue", "send", "trim_before")
"""The writes that work on every version. Listing schedules sends a mark, and listing services needs a mailbox."""


class OutdatedPool(Pool):
    """The pool of a command that may only look. What the schema does not have yet reads as empty."""

    def __init__(self, database: Database, timeout: float) -> None:
        super().__init__(database, timeout)
        self._opening = asyncio.Lock()

    async def call(self, function: str, *arguments: object, repeat: bool = True) -> list[asyncpg.Record]:
        """See `Pool.call`."""
        if function in _LOOKUPS:
            if not await self._has_version(_LOOKUPS[function]):
                return []
        elif function not in _PLAIN_WRITES or not await self._has_version(1):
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
        """Another client may upgrade the schema at any time, so a version that is too old is read again."""
        await self._open_unless_at(version, UpgradeTime.FIRST_WRITE)
        return self.version >= version

    async def _upgrade(self) -> None:
        await self._open_unless_at(migrations.VERSION, UpgradeTime.CONNECTING)

    async def _open_unless_at(self, version: int, upgrade_at: UpgradeTime) -> None:
        async with self._opening:
            if self.version < version:
                database = await open_database(self._database.dialer, self.schema, self.timeout, upgrade_at)
                self.version = database.version
