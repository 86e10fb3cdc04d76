"""The native-protocol server: its sockets and graceful shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import Callable
from functools import partial

from openmessaging.endpoint.metrics import Metrics
from openmessaging.endpoint.native.connection import Connection
from openmessaging.endpoint.native.sessions import Sessions
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.native.state import ClientInfo, ConnectionState
from openmessaging.endpoint.ports import Port, open_port
from openmessaging.endpoint.process_limits import SocketBudget
from openmessaging.endpoint.security import Security
from openmessaging.endpoint.spi import Driver
from openmessaging.endpoint.throttle import ReadThrottle
from openmessaging.endpoint.timing import Timing
from openmessaging.system import machine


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
        sockets: the budget of client sockets, if other protocols share it.
        throttle: the limit on reads, if other protocols share it.
        timing: internal waits.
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
        *,
        sockets: SocketBudget | None = None,
        throttle: ReadThrottle | None = None,
        timing: Timing | None = None,
    ) -> None:
        self.security = security or Security()
        self.state = ConnectionState(
            driver,
            limits or Limits(),
            now_ms,
            metrics or Metrics(),
            self.security,
            own,
            sockets or SocketBudget(machine.limit("NOFILE")),
            throttle or ReadThrottle(),
            timing or Timing(),
        )
        """Shared by all connections, including tunnelled ones."""
        self.new_connection = partial(connection, self.state)
        self.sessions = Sessions(self.new_connection)
        self._bound: list[Port] = []
        self._paths: list[str] = []

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen on TCP; returns the port. Raises OSError."""
        state = self.state
        bound = await open_port(self.new_connection, (host, port), tls, state.limits.handshake, state.sockets)
        self._bound.append(bound)
        chosen: int = bound.sockets[0].getsockname()[1]
        return chosen

    async def listen_unix(self, path: str) -> None:
        """Listen on a Unix socket that only this user may open. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        before = os.umask(0o177)
        try:
            bound = await asyncio.get_running_loop().create_unix_server(self.new_connection, path)
        finally:
            os.umask(before)
        self._bound.append(bound)
        self._paths.append(path)

    async def take(self, connection: socket.socket) -> None:
        """Serve a client whose connection was accepted elsewhere. Raises OSError."""
        await asyncio.get_running_loop().connect_accepted_socket(self.new_connection, connection)

    @property
    def connections(self) -> int:
        """Number of connected clients."""
        return len(self.state.connections)

    @property
    def busy(self) -> bool:
        """Whether requests are pending or deliveries are in transit."""
        return any(each.busy for each in self.state.connections)

    def clients(self) -> list[ClientInfo]:
        """List the connected clients, oldest first."""
        return sorted((each.info() for each in self.state.connections), key=lambda info: info.since_ms)

    def drain(self) -> None:
        """Stop accepting clients and delivering, and send GOAWAY. In-flight messages can still be settled."""
        if self.state.draining:
            return
        self.state.draining = True
        for each in self._bound:
            each.close()
        for path in self._paths:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
        for connection in list(self.state.connections):
            connection.drain()

    async def dismiss(self, grace: float) -> None:
        """Send GOAWAY to the store's clients, and disconnect them once they are idle or after `grace` seconds."""
        clients = self._store_clients()
        for each in clients:
            each.drain()
        await self.state.until(lambda: not any(each.busy for each in clients), grace)
        for each in clients:
            each.disconnect()

    async def switch_to(self, store: Driver) -> None:
        """Serve another driver, and disconnect the clients of the previous one."""
        for each in self._store_clients():
            each.disconnect()
        self.state.switch_to(store)

    def _store_clients(self) -> list[Connection]:
        """The connections other than probes and administrators of a cluster."""
        return [each for each in self.state.connections if each.uses_store]

    async def release_in_flight(self) -> None:
        """Release the messages of clients that cannot resume their leases after a restart. Call after `close`."""
        await self.state.in_flight_tracker.end()

    async def close(self, grace: float = 5.0) -> None:
        """Drain, wait up to `grace` seconds for pending sends and deliveries, then disconnect."""
        self.drain()
        state = self.state
        await state.until(lambda: not self.busy, grace)
        await asyncio.sleep(0)  # responses are flushed at the end of the iteration
        for connection in list(self.state.connections):
            connection.close()
        await self.sessions.close()
        if not await state.until(lambda: not state.connections, grace):
            for connection in list(state.connections):
                connection.abort()  # the client is not reading
        await state.until(lambda: not state.ending, grace)
