"""One of a pool's connections, lent to another event loop, whose statements then need no trip to the pool's thread.

That loop is the application's, and nobody closes the driver when it ends. So a guest starts no task there, and any
failure only ends the loan. Its caller then repeats the statement in the pool, which knows how to wait for a server.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from time import monotonic
from typing import Any

import asyncpg

from openmessaging.drivers.postgresql.connection import SPARE_TIMEOUT, Pool
from openmessaging.drivers.postgresql.failures import FAILURES
from openmessaging.drivers.postgresql.liveness import transport_info
from openmessaging.model.errors import OMSRuntimeException

CALLS_BEFORE_LOAN = 32
"""A loop gets a connection after this many calls in a row, which cost about as much as opening one."""
_CALLS_AFTER_FAILURE = 10_000
"""The calls for which a loop does without a connection that it could not open. The server may have none to spare."""
_TIMEOUT = 1.0
"""Seconds after which a statement, or the opening of the connection, is left to the pool. It is looked at as often."""


class NoAnswer(Exception):
    """A guest's statement has failed, and may have taken effect."""


class Guests:
    """Lends a connection to one busy event loop at a time. `changed` is told the queues that a guest has written to."""

    def __init__(self, pool: Pool, changed: Callable[[str], None]) -> None:
        self._pool = pool
        self._changed = changed
        self._guest: Guest | None = None
        self._admitting = threading.Lock()
        self._candidate: asyncio.AbstractEventLoop | None = None
        self._calls = 0
        self._called_at = 0.0

    async def idle_guest(self) -> Guest | None:
        """Return the connection of the running loop, or None if it has none or that is busy."""
        loop = asyncio.get_running_loop()
        guest = self._guest
        if guest is not None and not guest.has_left:
            is_idle_here = guest.loop is loop and not guest.is_busy
            return guest if is_idle_here and guest.is_connected else None

        if not self._has_earned_loan(loop):
            return None

        with self._admitting:
            if self._guest is not guest or not self._pool.lend():
                return None
            guest = self._guest = Guest(self._pool, self._changed)

        await guest.connect()
        if guest.has_left:
            self._calls = -_CALLS_AFTER_FAILURE
            return None
        return guest

    def _has_earned_loan(self, loop: asyncio.AbstractEventLoop) -> bool:
        now = monotonic()
        if loop is not self._candidate or now - self._called_at > SPARE_TIMEOUT:
            self._candidate = loop
            self._calls = 0

        self._called_at = now
        self._calls += 1
        if self._calls < CALLS_BEFORE_LOAN:
            return False

        self._calls = 0
        return True

    def close(self) -> None:
        """End the loan, if there is one. Call this in the pool's loop."""
        if self._guest is not None:
            self._guest.leave()
            self._guest.report_changes()


class Guest:
    """A connection in the event loop that has made this object. The pool must have lent it."""

    def __init__(self, pool: Pool, changed: Callable[[str], None]) -> None:
        self.loop = asyncio.get_running_loop()
        self.is_busy = True
        self.has_left = False
        self.written: set[str] = set()
        """The queues that the pool's loop has yet to hear of."""
        self._pool = pool
        self._changed = changed
        self._timeout = min(_TIMEOUT, pool.timeout / 4)
        self._process = os.getpid()
        self._used_at = monotonic()
        self._leaving = threading.Lock()
        self._connection: asyncpg.Connection | None = None
        self._socket: socket.socket | None = None
        """A duplicate of the connection's, with which any thread can end it, even while its loop does not run."""
        self._end_of_loop = self._wait_for_end_of_loop()

    async def connect(self) -> None:
        """Open the connection, or else leave."""
        try:
            with suppress(OMSRuntimeException, *FAILURES):
                async with asyncio.timeout(self._timeout):
                    self._connection = await self._pool.database.connect()

                self._socket = transport_info(self._connection, "socket").dup()
                await anext(self._end_of_loop)
                self.is_busy = False
                self._pool.loop.call_soon_threadsafe(self._watch)
        finally:
            if self.is_busy or self.has_left:  # The driver may have been closed meanwhile.
                self._disconnect()

    async def value(self, function: str, *arguments: object) -> Any:
        """Call a function that returns one value, as `Pool.value` does. Raises NoAnswer."""
        assert self._connection is not None
        self._used_at = monotonic()
        self.is_busy = True
        try:
            rows = await self._connection.fetch(self._pool.sql_of_call(function, len(arguments)), *arguments)
        except BaseException as failure:
            # This also keeps asyncpg from sending a cancellation, which behind a pooler could hit another client.
            self._disconnect()
            if isinstance(failure, Exception):
                raise NoAnswer from failure
            raise

        self.is_busy = False
        return rows[0][0]

    @property
    def is_connected(self) -> bool:
        """Whether a statement can be sent, as far as the loop has noticed."""
        return self._connection is not None and not self._connection.is_closed()

    def leave(self) -> None:
        """End the connection, and give it back to the pool. Any thread may call this, also more than once."""
        with self._leaving:
            if self._socket is not None:
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)
                self._socket.close()

            if not self.has_left:
                self.has_left = True
                self._pool.take_back()

    def report_changes(self) -> None:
        """Pass on which queues were written to. Call this in the pool's loop."""
        while self.written:
            self._changed(self.written.pop())

    def _disconnect(self) -> None:
        if self._connection is not None:
            with suppress(RuntimeError):  # Its loop is closed.
                self._connection.terminate()
        self.leave()

    async def _wait_for_end_of_loop(self) -> AsyncGenerator[None]:
        """Stay suspended until `asyncio.run` closes the loop's generators, which is its only notice of the end."""
        try:
            yield
        finally:
            if os.getpid() == self._process:
                self._disconnect()

    def _watch(self) -> None:
        """Enforce the time limits, in the pool's loop, since the guest's own may stop without notice."""
        self.report_changes()

        time_limit = self._timeout if self.is_busy else SPARE_TIMEOUT
        is_overdue = monotonic() - self._used_at > time_limit
        if self.loop.is_closed():
            self._disconnect()
        elif is_overdue or not self.is_connected:
            self.leave()

        if not self.has_left or (self.is_connected and not self.loop.is_closed()):
            self._pool.loop.call_later(self._timeout, self._watch)
