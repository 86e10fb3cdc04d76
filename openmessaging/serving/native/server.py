"""The native-protocol server: its listeners and graceful shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import Callable
from functools import partial

from openmessaging.serving.metrics import Metrics
from openmessaging.serving.native.connection import Connection
from openmessaging.serving.native.sessions import Sessions
from openmessaging.serving.native.settings import Limits
from openmessaging.serving.native.state import ClientInfo, ConnectionState
from openmessaging.serving.security import Security
from openmessaging.serving.spi import Driver


class Server:
    """Serves a driver in the running event loop.

    Args:
        driver: the driver to serve. The server does not close it.
        now_ms: the wall clock, ms.
        limits: per-client limits.
        metrics: the registry that counts requests.
        security: users and permissions. Without it, local clients may do everything.
        own: the client name used by clients inside this process.
        connection: creates the server side of a connection.
    """

    def __init__(
        self,
        driver: Driver,
        now_ms: Callable[[], int],
        limits: Limits | None = None,
        metrics: Metrics | None = None,
        security: Security | None = None,
        own: str = "",
        connection: Callable[[ConnectionState], Connection] = Connection,
    ) -> None:
        self.security = security or Security()
        self.broker = ConnectionState(driver, limits or Limits(), now_ms, metrics or Metrics(), self.security, own)
        """Shared by all connections, including tunnelled ones."""
        self.new_connection = partial(connection, self.broker)
        self.sessions = Sessions(self.new_connection)
        self._listeners: list[asyncio.Server] = []
        self._paths: list[str] = []

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen on TCP; returns the port. Raises OSError."""
        loop = asyncio.get_running_loop()
        listener = await loop.create_server(
            self.new_connection,
            host,
            port,
            ssl=tls,
            backlog=1024,
            ssl_handshake_timeout=self.broker.limits.handshake if tls is not None else None,
        )
        self._listeners.append(listener)
        chosen: int = listener.sockets[0].getsockname()[1]
        return chosen

    async def listen_unix(self, path: str) -> None:
        """Listen on a Unix socket that only this user may open. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        before = os.umask(0o177)
        try:
            listener = await asyncio.get_running_loop().create_unix_server(self.new_connection, path)
        finally:
            os.umask(before)
        self._listeners.append(listener)
        self._paths.append(path)

    async def take(self, connection: socket.socket) -> None:
        """Serve a client whose connection was accepted elsewhere. Raises OSError."""
        await asyncio.get_running_loop().connect_accepted_socket(self.new_connection, connection)

    @property
    def connections(self) -> int:
        """Number of connected clients."""
        return len(self.broker.connections)

    def clients(self) -> list[ClientInfo]:
        """List the connected clients, oldest first."""
        return sorted((each.info() for each in self.broker.connections), key=lambda info: info.since_ms)

    def drain(self) -> None:
        """Stop accepting clients and delivering, and send GOAWAY. In-flight messages can still be settled."""
        if self.broker.draining:
            return
        self.broker.draining = True
        for listener in self._listeners:
            listener.close()
        for path in self._paths:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
        for connection in list(self.broker.connections):
            connection.drain()

    async def release_in_flight(self) -> None:
        """Release in-flight messages, so that they are redelivered right after a restart. Call after `close`."""
        await self.broker.in_flight_tracker.end()

    async def close(self, grace: float = 5.0) -> None:
        """Drain, wait up to `grace` seconds for pending sends and deliveries, then disconnect."""
        self.drain()
        broker = self.broker
        await broker.until(lambda: not any(each.busy for each in broker.connections), grace)
        await asyncio.sleep(0)  # responses are flushed at the end of the iteration
        for connection in list(self.broker.connections):
            connection.close()
        await self.sessions.close()
        if not await broker.until(lambda: not broker.connections, grace):
            for connection in list(broker.connections):
                connection.abort()  # the client is not reading
        await broker.until(lambda: not broker.ending, grace)
