"""One connection of a pool, with the task that runs statements on it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import asyncpg
import msgspec

from openmessaging.drivers.partial import closed, unexpected
from openmessaging.drivers.postgresql.database import Database
from openmessaging.drivers.postgresql.failures import FAILURES, translate_error
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.supervisor import supervise

Notified = Callable[[str], None]
Outcome = list[asyncpg.Record] | OMSRuntimeException


class Statement(msgspec.Struct):
    """One attempt to run a statement."""

    sql: str
    arguments: tuple[object, ...]
    listen: Notified | None
    outcome: asyncio.Future[Outcome]

    def finish(self, outcome: Outcome) -> None:
        """Hand the rows or the error to the caller, if that still waits."""
        if not self.outcome.done():
            self.outcome.set_result(outcome)


class Session:
    """A connection that runs one statement at a time. It connects for the first, and ends when the connection fails.

    Statements run in its own task, so a caller's cancellation does not reach them. That would cost the connection, and
    behind a pooler it could hit another client's statement.

    Args:
        database: where it connects.
        on_idle: called when the server has answered a statement.
        on_lost: called when the connection has failed, or could not be made.
    """

    def __init__(
        self, database: Database, on_idle: Callable[[Session], None], on_lost: Callable[[Session], None]
    ) -> None:
        self._database = database
        self._on_idle = on_idle
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        self._wakeup: asyncio.Future[None] = self._loop.create_future()
        self.connection: asyncpg.Connection | None = None
        self.address = database.dialer.primary
        self.statement: Statement | None = None
        """The statement that it is running."""
        self.since = self._loop.time()
        """When that began, or when the last one ended."""
        self.is_listener = False
        self.task = supervise("postgresql-session", self._serve, on_failure=self._on_failure)

    @property
    def is_closed(self) -> bool:
        """Whether it can run no more statements."""
        return self.task.done() or (self.connection is not None and self.connection.is_closed())

    def start(self, statement: Statement) -> None:
        """Begin to run a statement. The session must be idle."""
        self.statement = statement
        self.since = self._loop.time()
        if statement.listen is not None:
            self.is_listener = True
        if not self._wakeup.done():
            self._wakeup.set_result(None)

    def close(self, failure: OMSRuntimeException | None = None) -> None:
        """Close the connection. A running statement fails, by default because the access point was closed."""
        if self.statement is not None:
            self.statement.finish(self._after_loss(failure or closed()))
            self.statement = None

        self.task.cancel()
        if self.connection is not None:
            self.connection.terminate()

    async def _serve(self) -> None:
        try:
            while await self._run_next():
                self.statement = None
                self.since = self._loop.time()
                self._wakeup = self._loop.create_future()
                self._on_idle(self)
        except asyncio.CancelledError:
            self.close()
            raise

        self._on_lost(self)

    def _on_failure(self, failure: BaseException) -> None:
        """Give the connection up, because a restart could run its statement twice."""
        self.close(unexpected(failure))
        self._on_lost(self)

    async def _run_next(self) -> bool:
        """Wait for a statement and run it. Return whether the connection is still of use."""
        await self._wakeup
        statement = self.statement
        assert statement is not None

        try:
            statement.finish(await self._execute(statement))
            return True
        except OMSRuntimeException as failure:
            statement.finish(failure)
        except asyncpg.ReadOnlySQLTransactionError as cause:  # It has not run, and another host may be the primary.
            statement.finish(translate_error(cause))
        except FAILURES as cause:
            translated = translate_error(cause)
            if translated.code != Code.SERVICE_NOT_AVAILABLE:
                statement.finish(translated)
                return self.connection is not None and statement.listen is None
            statement.finish(self._after_loss(translated))
        except Exception as cause:
            statement.finish(unexpected(cause))
        return False

    async def _execute(self, statement: Statement) -> list[asyncpg.Record]:
        if self.connection is None:
            self.connection = await self._database.connect()
            self.address = self._database.dialer.primary

        if (listen := statement.listen) is not None:
            await self.connection.add_listener(self._database.schema, lambda *notice: listen(notice[-1]))

        rows: list[asyncpg.Record] = await self.connection.fetch(statement.sql, *statement.arguments)
        return rows

    def _after_loss(self, failure: OMSRuntimeException) -> OMSRuntimeException:
        """Return the error for a statement without an answer. It is indefinite if the statement may have been sent."""
        if self.connection is None:
            return failure

        step = "The call may have taken effect. Check that PostgreSQL is running"
        return error(Code.FLUSH_TO_DISK_TIMED_OUT, failure.reason, next_step=step)
