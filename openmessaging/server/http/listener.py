"""The HTTP listener: HTTP/1.1, HTTP/2 and WebSocket on one port, with or without TLS."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Mapping
from typing import Any, Protocol

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.config import Config
from openmessaging.server.http.app import Application, ServedNode, create
from openmessaging.server.http.http1 import Http1
from openmessaging.server.http.request import Request
from openmessaging.serving.security.identity import peer_of

_SWEEP = 1.0
"""Seconds between deadline checks."""


class Client(Protocol):
    """A connection of any of these protocols."""

    deadline: float

    def overdue(self) -> None:
        """Handle an expired deadline."""
        ...

    def drain(self) -> None:
        """Close once the pending requests are answered."""
        ...

    def abort(self) -> None:
        """Close immediately."""
        ...


class HttpListener:
    """Accepts connections for an application."""

    def __init__(self, app: Application) -> None:
        self.app = app
        self._sockets = app.node.server.broker.sockets
        self.body_bytes = 0
        """Total bytes of buffered request bodies."""
        self.draining = False
        self.port = 0
        """The bound TCP port."""
        self._clients: set[Client] = set()
        self._servers: list[asyncio.Server] = []
        self._loop = asyncio.get_running_loop()
        self._gone = asyncio.Event()
        self._sweeping = self._loop.call_later(_SWEEP, self._sweep)

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self._clients)

    @property
    def sockets(self) -> list[Any]:
        """The listening sockets."""
        return [each for server in self._servers for each in server.sockets]

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen on TCP; returns the port. Raises OSError."""
        server = await self._loop.create_server(lambda: Http1(self), host, port, ssl=tls, backlog=1024)
        self._servers.append(server)
        port = self.port = int(server.sockets[0].getsockname()[1])
        return port

    def renew(self) -> Application:
        """Switch to a new application for the node's current driver. Returns the old one, for the caller to close."""
        old, self.app = self.app, create(self.app.node)
        old.stop_waiting()
        self.app.sampler.start()
        return old

    # ---- called by connections ---------------------------------------------------------------------------------------

    def about(self, transport: asyncio.Transport) -> tuple[str, str, Mapping[str, Any] | None]:
        """Return a client's address, scheme and certificate."""
        secure = transport.get_extra_info("sslcontext") is not None
        peer: Mapping[str, Any] | None = transport.get_extra_info("peercert") if secure else None
        return (peer_of(transport.get_extra_info), "https" if secure else "http", peer or None)

    def admit(self, client: Client) -> bool:
        """Register a connection; return False if the server is full or stopping."""
        if self.draining or len(self._clients) >= self.app.limits.max_connections or not self._sockets.enter():
            return False
        self._clients.add(client)
        return True

    def discard(self, client: Client) -> None:
        """Unregister a connection."""
        if client in self._clients:
            self._clients.discard(client)
            self._sockets.leave()
        if not self._clients:
            self._gone.set()

    def upgrade_to_http2(self, client: Client, transport: asyncio.Transport, data: bytes) -> None:
        """Switch a connection to HTTP/2. `data` is what has been received so far."""
        from openmessaging.server.http.http2 import Http2  # as with WebSockets

        upgraded = Http2(self, transport)
        self._replace(client, upgraded)
        transport.set_protocol(upgraded)
        upgraded.data_received(data)

    def upgrade_to_websocket(self, client: Client, transport: asyncio.Transport, request: Request, rest: bytes) -> None:
        """Switch a connection to WebSocket. `rest` is what followed the request."""
        from openmessaging.server.http.websocket import WebSocket  # few need it at once: a server is there sooner

        upgraded = WebSocket(self, transport, request)
        self._replace(client, upgraded)
        transport.set_protocol(upgraded)
        upgraded.open(rest)

    def _replace(self, client: Client, upgraded: Client) -> None:
        self._clients.discard(client)
        self._clients.add(upgraded)

    def _sweep(self) -> None:
        self._sweeping = self._loop.call_later(_SWEEP, self._sweep)
        now = self._loop.time()
        for client in [each for each in self._clients if each.deadline < now]:
            client.overdue()
        self.app.clients.sweep()

    async def close(self, grace: float = 5.0) -> None:
        """Stop accepting, wait up to `grace` seconds for pending requests, then disconnect."""
        self.draining = True
        self._sweeping.cancel()
        for server in self._servers:
            server.close()
        self.app.stop_waiting()
        for client in list(self._clients):
            client.drain()
        self._gone.clear()
        if self._clients:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(grace):
                    await self._gone.wait()
        for client in list(self._clients):
            client.abort()
        with contextlib.suppress(OMSRuntimeException):
            await self.app.close()


def check(config: Config) -> None:
    """Validate the configuration. Raises OMSRuntimeException 1418."""
    from openmessaging.server.http.callbacks.manager import rules_of

    rules_of(config.callbacks)


async def start(node: ServedNode, host: str, port: int, tls: ssl.SSLContext | None = None) -> HttpListener:
    """Start serving HTTP for a node. Raises OSError if binding fails."""
    listener = HttpListener(create(node))
    listener.app.sampler.start()
    try:
        if node.cluster is None:  # otherwise when it leads
            await listener.app.start()
        await listener.listen(host, port, tls)
    except BaseException:
        await listener.close(0)
        raise
    return listener
