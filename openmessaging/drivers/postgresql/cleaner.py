"""Retention and vacuum, which every client does in the background. None has to be elected for that."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.system.supervisor import detach, supervise

logger = logging.getLogger("openmessaging.postgresql")
BUSY_INTERVAL, IDLE_INTERVAL = 1.0, 60.0
"""Seconds between rounds while this client writes, and while it does not."""
DEAD_ROWS = 10_000
"""A table is vacuumed when it has this many dead rows, and a fifth as many as live ones."""
REPORT_AFTER = 30.0
"""Seconds for which one transaction may keep such rows before it is reported."""
END_IT = "End it. Set idle_in_transaction_session_timeout, and run long reports in another database"

_BLOATED = """
    SELECT oid::regclass::text, pg_has_role(relowner, 'USAGE') FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT objid FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass
        AND refobjid = '{schema}'::regnamespace AND classid = 'pg_class'::regclass))
    AND relkind = 'r' AND pg_stat_get_dead_tuples(oid) > greatest($1, pg_stat_get_live_tuples(oid) / 5)
"""
OLDEST_TRANSACTION = """
    SELECT holder, xid::text, age(xid) FROM (
        SELECT format('the transaction of process %s (user %s, application %L)', pid, usename, application_name), xid
        FROM pg_stat_activity, LATERAL (VALUES (backend_xid), (backend_xmin)) held (xid)
        WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
        AND (xid = backend_xid OR coalesce(datname = current_database(), true))
        AND (xid = backend_xid OR NOT EXISTS (SELECT FROM pg_stat_activity a WHERE a.backend_xid = xid))
        UNION ALL SELECT format('a query on the standby with the slot %s', slot_name), xmin FROM pg_replication_slots
        UNION ALL SELECT format('the prepared transaction %L', gid), transaction FROM pg_prepared_xacts
    ) held (holder, xid) WHERE xid IS NOT NULL ORDER BY 3 DESC, 1 LIMIT 1
"""


class Cleaner:
    """Deletes what queues no longer need. It also vacuums, since autovacuum looks only once a minute."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._queues: set[str] = set()
        self._written = asyncio.Event()
        self._oldest: tuple[str | None, float] = None, 0.0
        """The oldest transaction at the last vacuum, and when to report it."""
        self._vacuuming: asyncio.Task[None] | None = None
        self._task = supervise("postgresql-cleaner", self._run)

    def note(self, queue: str) -> None:
        """Have the next round look at a queue."""
        self._queues.add(queue)
        self._written.set()

    async def _run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(IDLE_INTERVAL):
                    await self._written.wait()
            if self._pool.version < migrations.VERSION:  # Cleaning would upgrade the schema.
                self._written.clear()
                continue

            await asyncio.sleep(BUSY_INTERVAL)
            try:
                await self._clean()
            except OMSRuntimeException as failure:
                if failure.code != Code.SERVICE_NOT_AVAILABLE:  # consumers and senders report an outage
                    logger.warning("old messages were not deleted: %s", failure)
            if self._vacuuming is None or self._vacuuming.done():
                self._vacuuming = detach("postgresql-vacuum", self._vacuum())

    async def _clean(self) -> None:
        self._written.clear()
        noted, self._queues = list(self._queues), set()
        left = [name for (name,) in await self._pool.call("to_clean", noted)]
        while left:
            left = [name for name in left if await self._pool.value("clean", name)]

        while await self._pool.value("clean_jobs"):
            pass

    async def _vacuum(self) -> None:
        began = self._loop.time()
        with suppress(OMSRuntimeException):  # autovacuum does it later
            if (tables := await self._pool.query(_BLOATED, DEAD_ROWS)) and not await self._is_held_back():
                await self._vacuum_tables([name for name, is_owner in tables if is_owner])
        await asyncio.sleep(4 * (self._loop.time() - began))

    async def _vacuum_tables(self, tables: list[str]) -> None:
        if self._pool.size == 1:  # Sends and lease renewals would have to wait for it.
            return

        for table in tables:
            await self._pool.query(f"VACUUM (SKIP_LOCKED, TRUNCATE false) {table}", repeat=False)

    async def _is_held_back(self) -> bool:
        """Whether the oldest transaction is still that of the last vacuum, so that another would be in vain."""
        holder, xid, _ = next(iter(await self._pool.query(OLDEST_TRANSACTION)), (None, None, 0))
        if xid is None or xid != self._oldest[0]:
            self._oldest = xid, self._loop.time() + REPORT_AFTER
            return False
        if self._loop.time() >= self._oldest[1]:
            logger.warning("%s keeps vacuum from freeing the queues' dead rows, which slows them. %s", holder, END_IT)
            self._oldest = xid, self._loop.time() + 600
        return True

    async def close(self) -> None:
        """Stop, after a short last round: a script may not live until the first."""
        for task in filter(None, (self._task, self._vacuuming)):
            task.cancel()
        if self._queues and self._pool.version >= migrations.VERSION:
            with suppress(OMSRuntimeException, TimeoutError):
                async with asyncio.timeout(BUSY_INTERVAL):
                    await self._clean()
