"""The pool of connections to one database. Each statement is a transaction of its own."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from functools import lru_cache
from typing import Any

import asyncpg

from openmessaging.drivers.partial import closed
from openmessaging.drivers.postgresql.database import LOCK_TIMEOUT, Database
from openmessaging.drivers.postgresql.failures import is_refusal, is_temporary, unreachable
from openmessaging.drivers.postgresql.liveness import Address, is_silent
from openmessaging.drivers.postgresql.session import Notified, Outcome, Session, Statement
from openmessaging.drivers.retries import Retries
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.system.supervisor import detach, supervise

IDLE_TIMEOUT = 50.0
"""Seconds after which the last unused connection is closed, before a load balancer can drop it in silence."""
SPARE_TIMEOUT = 5.0
"""Seconds after which the other unused connections are closed, since a server has few."""
_NEVER_LENT = 2
"""The connections that a pool keeps for itself. With only one, it could not vacuum."""
_REPEAT_WITHIN = 1800.0
"""Seconds for which a statement without an answer is repeated. The server deduplicates a send for an hour."""
_SLOW = 1.25
"""Seconds without an answer after which the pool checks that the server is alive. A wait for a lock ends sooner."""
_TICK = 0.5
"""Seconds between the checks of all time limits. They share a timer, so that a statement needs none."""


class Pool:
    """Runs statements on at most `size` connections, and repeats them through an outage.

    Statements that wait for an application's locks cannot starve the others. Different SQL texts take turns, none gets
    all of several connections, and a statement gives its connection up after `LOCK_TIMEOUT` and is repeated.
    """

    def __init__(self, database: Database, timeout: float) -> None:
        self.schema = database.schema
        self.version = database.version
        """The version of the schema, as far as this client knows."""
        self.timeout = timeout
        self.size = database.dialer.max_connections
        """The most connections that it may hold now, which is less than `max_connections` while one is lent."""
        self.database = database
        self.loop = asyncio.get_running_loop()
        self._retries = Retries("postgresql", timeout, repeat_within=_REPEAT_WITHIN)
        self._sessions: list[Session] = []
        self._waiting: dict[str, deque[Statement]] = {}
        """The statements without a connection by their SQL, in the order of their turns."""
        self._answered_at: dict[Address, float] = {}
        self._timer: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None
        self._closed = False
        self._counting = threading.Lock()
        """Held while the pool grows or `size` changes, since other threads borrow connections."""

    def sql_of_call(self, function: str, arguments: int) -> str:
        """Return the statement that calls a function of the schema with a number of arguments."""
        return _in_schema(_call_of(function, arguments, self.database.is_pooled), self.schema)

    async def call(self, function: str, *arguments: object, repeat: bool = True) -> list[asyncpg.Record]:
        """Call a function of the schema, and return its rows. Otherwise as `query`."""
        sql = _call_of(function, len(arguments), self.database.is_pooled)
        return await self.query(sql, *arguments, repeat=repeat)

    async def value(self, function: str, *arguments: object, repeat: bool = True) -> Any:
        """Call a function that returns one value."""
        return (await self.call(function, *arguments, repeat=repeat))[0][0]

    async def query(
        self, sql: str, *arguments: object, repeat: bool = True, listen: Notified | None = None
    ) -> list[asyncpg.Record]:
        """Run a statement, in which `{schema}` stands for the schema. `repeat`: whether it may take effect twice.

        `listen` gets the schema's notifications from now on. Such a statement runs on the connection that listens, if
        that is free, and so finds out when it is lost.

        Raises `Code.SERVICE_NOT_AVAILABLE` if it has not run, `Code.REQUEST_TIMEOUT` or `Code.FLUSH_TO_DISK_TIMED_OUT`
        if it may have.
        """
        sql = _in_schema(sql, self.schema)
        outcome = await self._submit(sql, arguments, listen)
        if isinstance(outcome, list):
            return outcome

        outage = self._retries.begin(longest=1.0)
        while not isinstance(outcome, list):
            if is_refusal(outcome):  # An attempt whose answer was lost has got the same.
                raise outcome

            may_retry = is_temporary(outcome)
            if outcome.indefinite:
                may_retry = repeat and outcome.code != Code.REQUEST_TIMEOUT
            if not may_retry or self._closed:
                raise outage.error(outcome)

            await outage.wait(outcome)
            outcome = await self._submit(sql, arguments, listen)
        return outcome

    async def close(self) -> None:
        """Close all connections. Running and waiting statements fail."""
        self._closed = True
        for statements in self._waiting.values():
            for statement in statements:
                statement.finish(closed())
        self._waiting.clear()

        tasks = [session.task for session in self._sessions]
        self._drop(self._sessions)

        for task in filter(None, (self._timer, self._checking)):
            task.cancel()
            tasks.append(task)
        await asyncio.gather(*tasks, return_exceptions=True)

    # Sharing the connections

    def lend(self) -> bool:
        """Let the caller open one of the pool's connections, or return False if none is spare. Thread-safe."""
        with self._counting:
            is_spare = self.size > max(len(self._sessions), _NEVER_LENT)
            if self._closed or not is_spare:
                return False

            self.size -= 1
            return True

    def take_back(self) -> None:
        """Take note that a lent connection is closed. Thread-safe."""
        with self._counting:
            self.size += 1

    def _submit(self, sql: str, arguments: tuple[object, ...], listen: Notified | None) -> asyncio.Future[Outcome]:
        statement = Statement(sql, arguments, listen, self.loop.create_future())
        if self._closed:
            statement.finish(closed())
        elif sql in self._waiting or not self._try_start(statement):
            self._waiting.setdefault(sql, deque()).append(statement)
        return statement.outcome

    def _try_start(self, statement: Statement) -> bool:
        session = self._session_for(statement)
        if session is None:
            return False

        if statement.listen is not None and any(each.is_listener for each in self._sessions):
            statement.listen = None
        session.start(statement)

        if self._timer is None or self._timer.done():
            self._timer = supervise("postgresql-timeouts", self._enforce_time_limits)
        return True

    def _session_for(self, statement: Statement) -> Session | None:
        """Return an idle or new session, or None if the statement has to wait."""
        chosen = None
        running_alike = 0
        for session in self._sessions.copy():
            if session.statement is not None:
                running_alike += session.statement.sql == statement.sql
            elif session.is_closed:
                self._drop([session])
            elif chosen is None or (session.is_listener and statement.listen is not None):
                chosen = session

        if running_alike >= max(self.size - 1, 1):
            return None

        if chosen is None:
            with self._counting:
                if len(self._sessions) < self.size:
                    chosen = Session(self.database, self._on_idle, self._on_lost)
                    self._sessions.append(chosen)
        return chosen

    def _start_waiting(self) -> None:
        while self._waiting and any(map(self._take_turn, list(self._waiting))):
            pass

    def _take_turn(self, sql: str) -> bool:
        """Start the first statement with this SQL, or discard it if its caller has left. Return False if it waits."""
        statements = self._waiting[sql]
        if not statements[0].outcome.cancelled() and not self._try_start(statements[0]):
            return False

        statements.popleft()
        del self._waiting[sql]
        if statements:
            self._waiting[sql] = statements
        return True

    def _on_idle(self, session: Session) -> None:
        self._answered_at[session.address] = session.since
        self._start_waiting()

    def _on_lost(self, session: Session) -> None:
        self._drop([session])
        if session.connection is not None:
            self._drop(self._idle())  # They lead to the same server.
        self._start_waiting()

    def _idle(self) -> list[Session]:
        return [session for session in self._sessions if session.statement is None]

    def _drop(self, sessions: list[Session], failure: OMSRuntimeException | None = None) -> None:
        self._sessions = [session for session in self._sessions if session not in sessions]
        for session in sessions:
            session.close(failure)

    # Time limits

    async def _enforce_time_limits(self) -> None:
        while self._sessions:
            await asyncio.sleep(_TICK)
            for session in self._sessions[::-1]:
                self._check_time(session)
            self._start_waiting()

    def _check_time(self, session: Session) -> None:
        elapsed = self.loop.time() - session.since

        if session.statement is None:
            is_spare = len(self._idle()) > 1 and not session.is_listener
            if elapsed > IDLE_TIMEOUT or (is_spare and elapsed > SPARE_TIMEOUT):
                self._drop([session])
        elif elapsed > self.timeout:
            self._drop([session, *self._idle()], unreachable(f"no answer within {self.timeout:g} s"))
        elif elapsed > _SLOW and (self._checking is None or self._checking.done()):
            self._checking = detach("postgresql-server-check", self._check_server(session.address))

    async def _check_server(self, address: Address) -> None:
        """Check whether a slow server still responds. If not, close its connections once new ones can be opened.

        They are kept until then, because a server that was only frozen still runs the statements that it was sent.
        """
        began = self.loop.time()
        if not await is_silent(address) or self._answered_at.get(address, began) > began:
            await asyncio.sleep(_TICK)
            return

        has_returned = False
        while not has_returned and not await self.database.dialer.find_other_primary(address):
            has_returned = not await is_silent(address)

        recovered_at = self.loop.time()
        if has_returned:
            await asyncio.sleep(_SLOW)

        stale = [each for each in self._sessions if each.address == address and each.since <= recovered_at]
        self._drop(stale, unreachable("the server stopped answering"))
        self._start_waiting()


@lru_cache(maxsize=1024)
def _in_schema(sql: str, schema: str) -> str:
    return sql.replace("{schema}", f'"{schema}"')


@lru_cache(maxsize=1024)
def _call_of(function: str, arguments: int, is_pooled: bool) -> str:
    places = ", ".join(f"${number}" for number in range(1, arguments + 1))
    sql = f"SELECT * FROM {{schema}}.{function}({places})"  # noqa: S608 - our own names
    if is_pooled:  # A pooler keeps no settings. This condition is evaluated once, before the function.
        sql += f" WHERE (SELECT set_config('lock_timeout', '{LOCK_TIMEOUT}', true)) IS NOT NULL"
    return sql
