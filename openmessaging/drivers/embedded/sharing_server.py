"""Serves a store to other processes, by default from a background thread with its own event loop.

The server code is imported when the first client connects, so an unshared store costs only a sleeping thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import time
from functools import partial
from typing import TYPE_CHECKING

from openmessaging.broker.maintenance.maintenance import FAILOVER_SNAPSHOT_ENTRIES
from openmessaging.broker.receiving import downtime
from openmessaging.broker.store import Store
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.drivers.embedded.endpoint import Endpoint, client_name
from openmessaging.drivers.embedded.handshake import authenticate_as_owner
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.system.attempts import Attempts
from openmessaging.system.fork import keep_private
from openmessaging.system.greenlets import run_forever
from openmessaging.system.loops import loop_for_thread
from openmessaging.system.supervisor import SupervisedThread, supervise

if TYPE_CHECKING:
    from openmessaging.endpoint.native.server import Server

logger = logging.getLogger("openmessaging.store")
GRACE = 0.5
"""Seconds for pending requests to finish on close. Clients retry the rest with the next owner."""
HANDSHAKE_TIMEOUT = 5.0
"""Seconds for a client to complete the handshake."""


class SharingServer:
    """Serves a store on an endpoint until closed. With a `loop`, which runs in another thread, it needs none."""

    def __init__(self, store: Store, endpoint: Endpoint, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._store = store
        self._endpoint = endpoint
        self._opened_ms = store.runner.clock.now_ms()
        self._server: Server | None = None
        self._admitting: set[asyncio.Task[None]] = set()
        self._has_own_loop = loop is None
        self._loop = loop or loop_for_thread()

        self._loop.call_soon_threadsafe(self._start)
        if self._has_own_loop:
            SupervisedThread("sharing", self._run).start()

    @property
    def clients(self) -> int:
        """The number of connections."""
        return 0 if self._server is None else self._server.connections

    def close(self) -> None:
        """Close the endpoint, finish pending writes and disconnect. Clients then look for the next owner."""
        if not self._has_own_loop and not self._loop.is_running():  # The process is ending.
            self._endpoint.close()
            return

        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
        if self._has_own_loop:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _start(self) -> None:
        self._accepting = supervise("sharing-accept", self._accept)

    def _run(self) -> None:
        run_forever(self._loop)
        self._loop.close()

    async def _accept(self) -> None:
        attempts = Attempts(first=0.1, longest=0.2)
        while True:
            try:
                connection, _ = await self._loop.sock_accept(self._endpoint.listener)
            except OSError as cause:
                logger.warning("cannot accept connections for now: %s", cause)
                await attempts.pause()
                continue
            attempts.reset()
            keep_private(connection)
            self._start_admission(connection)

    def _start_admission(self, connection: socket.socket) -> None:
        task = supervise("sharing-admission", partial(self._admit, connection), on_failure=lambda _: connection.close())
        self._admitting.add(task)
        task.add_done_callback(self._admitting.discard)

    async def _admit(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        try:
            if self._endpoint.address.secret:
                async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                    await authenticate_as_owner(connection, self._endpoint.address.secret)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._serving().take(connection)
        except OSError as cause:  # includes TimeoutError
            logger.info("a connection was refused: %s", cause)
            connection.close()

    def _serving(self) -> Server:
        if self._server is None:
            from openmessaging.drivers.embedded.sharing_connection import SharingConnection
            from openmessaging.endpoint.native.server import Server
            from openmessaging.endpoint.native.settings import Limits

            # If the store has only just opened, its clients may come from the previous owner with work still running.
            downtime.wait_for_holders(self._store.runner, self._opened_ms)
            self._store.maintenance.snapshot_entries = FAILOVER_SNAPSHOT_ENTRIES
            # A command that only reads has switched this off for itself, and not for the programs that join it.
            self._store.runner.set_auto_create(self._endpoint.address.options.get("auto_create", True))
            driver = EmbeddedDriver(BlockingEmbeddedDriver(self._store, lambda: None))  # the factory closes the store
            limits = Limits(busy_poll=0)  # polling would take the GIL from the program that owns the store
            connection = partial(SharingConnection, self._store.runner)
            self._server = Server(
                driver, lambda: time.time_ns() // 1_000_000, limits, own=client_name(), connection=connection
            )
        return self._server

    async def _end(self) -> None:
        self._accepting.cancel()
        for task in self._admitting:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._accepting
        self._endpoint.close()
        if self._server is not None:
            await self._server.close(GRACE)
