"""`Guard`: makes sure that an application's connection leads to the queues, and that their schema is up to date."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import msgspec

from openmessaging.drivers.postgresql import migrations
from openmessaging.drivers.postgresql.coroutines import (
    Address,
    InBackground,
    Locate,
    SqlCoroutine,
    Statement,
    other_database,
)
from openmessaging.drivers.postgresql.database import open_database
from openmessaging.drivers.postgresql.dialer import Dialer
from openmessaging.drivers.postgresql.failures import FAILURES, translate_error
from openmessaging.model.errors import Code, error

_SHORT_WAIT = 2.0
"""Seconds to wait for the own connection before the application's is used to set the schema up."""
_LONG_WAIT = 10.0
"""Seconds to wait for the own connection if nothing else helps."""

# A restored copy has the same rows and the same system identifier, but has not started in the same microsecond.
_IDENTITY = "SELECT current_database() || ' ' || (extract(epoch FROM pg_postmaster_start_time()) * 1e6)::bigint"
_IS_INSTALLED = "SELECT true FROM pg_tables WHERE schemaname = $1 AND tablename = 'installation'"
_VERSIONS = 'SELECT json_build_array(version, min_client_version)::text FROM "{schema}".installation'

# The handler keeps a failure from aborting the transaction.
_SET_UP = """DO $set_up$ BEGIN
    EXECUTE $script${script}$script$;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'the queues cannot be set up: %', SQLERRM;
END $set_up$"""


class Guard:
    """Checks each address once. `is_own` tells whether the URL names an address. Any thread may use a guard."""

    def __init__(
        self, new_dialer: Callable[[], Dialer], is_own: Callable[[Address], bool], schema: str, timeout: float
    ) -> None:
        self.schema = migrations.check_schema(schema)
        self._new_dialer = new_dialer
        self._is_own = is_own
        self._timeout = timeout
        self._checked: set[Address] = set()
        self._may_be_uncommitted = False
        """Whether a rollback may still undo the schema that a connection sees."""
        self._visits: dict[asyncio.AbstractEventLoop, asyncio.Task[str]] = {}

    def check(self) -> SqlCoroutine[None]:
        """Check the connection, and set the schema up if necessary. No refusal aborts the transaction.

        Raises `Code.BAD_PARAMETER` for another database, `Code.STORAGE_SERVICE_BUSY` if a full pool is in the way, and
        as connecting does.
        """
        address = yield Locate()
        if address in self._checked:
            return

        identity = None
        if self._is_own(address):
            if (yield from self._is_current()):
                if not self._may_be_uncommitted:
                    self._checked.add(address)
                return

            identity = yield InBackground(partial(self._await_visit, _SHORT_WAIT))
            if identity is None and (yield from self._set_up_in_transaction()):
                return

        if identity is None:
            identity = yield InBackground(partial(self._await_visit, min(_LONG_WAIT, self._timeout)))
        if identity is None:
            reason = "the queues cannot be checked, because a connection to the queues' URL gets no answer"
            step = "If a pool is full, give the URL your connection's host, port and database, and start a worker first"
            raise error(Code.STORAGE_SERVICE_BUSY, reason, next_step=step, field="connection")

        if identity != (yield Statement(_IDENTITY, is_occasional=True)):
            raise other_database()

        # Opening a table also refreshes the catalogue of a transaction that is older than the schema.
        yield Statement(_VERSIONS.format(schema=self.schema), is_occasional=True)
        self._checked.add(address)

    def forget(self) -> None:
        """Check all addresses again, because the schema may have been dropped."""
        self._checked.clear()

    def _is_current(self) -> SqlCoroutine[bool]:
        if not (yield Statement(_IS_INSTALLED, self.schema, is_occasional=True)):
            return False

        versions = yield Statement(_VERSIONS.format(schema=self.schema), is_occasional=True)
        if versions is None:
            return False

        version, oldest_client = msgspec.json.decode(versions, type=tuple[int, int])
        return oldest_client <= migrations.VERSION <= version

    def _set_up_in_transaction(self) -> SqlCoroutine[bool]:
        """Do without the own connection, since a pool's connections may all be held by callers who wait for it."""
        self._may_be_uncommitted = True
        yield Statement(_SET_UP.format(script=migrations.script(self.schema)), is_occasional=True, has_value=False)
        return (yield from self._is_current())

    async def _await_visit(self, seconds: float) -> str | None:
        """Return the result of a visit that concurrent callers share, or None if it takes too long."""
        loop = asyncio.get_running_loop()  # A forked process has a new one.
        visit = self._visits.get(loop)
        if visit is None or visit.done():
            visit = self._visits[loop] = loop.create_task(self._visit())
            visit.add_done_callback(lambda task: task.cancelled() or task.exception())  # Nobody may wait by then.

        await asyncio.wait([visit], timeout=seconds)
        return visit.result() if visit.done() else None

    async def _visit(self) -> str:
        """Connect by the URL, set the schema up and disconnect. Returns the database's identity.

        This is better than a migration in the caller's transaction, for whose end all other clients would wait.
        """
        dialer = self._new_dialer()
        await open_database(dialer, self.schema, self._timeout)
        self._may_be_uncommitted = False

        try:
            connection = await dialer.dial(statement_cache_size=0)
            try:
                async with asyncio.timeout(self._timeout):
                    return str(await connection.fetchval(_IDENTITY))
            finally:
                connection.terminate()
        except FAILURES as cause:
            raise translate_error(cause) from cause
