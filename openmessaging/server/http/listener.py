"""The HTTP listener: HTTP/1.1, HTTP/2 and WebSocket on one port, with or without TLS."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol

from openmessaging.endpoint.admission import Evict, Seat, Seating
from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.ports import Port, open_port
from openmessaging.endpoint.security.identity import peer_of
from openmessaging.endpoint.spi import Driver
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.config import join_address
from openmessaging.server.disk_watch import ProbeResponder
from openmessaging.server.http.app import Application, create
from openmessaging.server.http.configure import forwards
from openmessaging.server.http.protocol.http1 import Http1
from openmessaging.server.http.protocol.request import Request
from openmessaging.system.supervisor import detach, supervise

if TYPE_CHECKING:
    from openmessaging.server.http.forwarding.follower import Forwarder

logger = logging.getLogger("openmessaging.server.http")
_DISMISS_POLL = 0.005
"""Seconds between looks at the pending requests before a transfer of the leadership."""


class Client(Protocol):
    """A connection of any of these protocols."""

    seat: Seat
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


class HttpListener(Listener):
    """Accepts connections for an application, which it replaces in each term of a cluster."""

    protocol = "http"

    def __init__(
        self, app: Application, host: str = "127.0.0.1", port: int = 0, tls: ssl.SSLContext | None = None
    ) -> None:
        self.app = app
        self.timing = app.node.timing
        self._host, self._tls = host, tls
        self._seating = Seating(app.node.sockets, app.limits.max_connections, "HTTP", "http.max_connections")
        self._drained = False
        self._past: set[asyncio.Task[None]] = set()
        """The applications of past terms that are being closed."""
        self.body_bytes = 0
        """Total bytes of buffered request bodies."""
        self.closing = False
        self.port = port
        """The TCP port; once it listens, the bound one."""
        self._clients: dict[Client, str] = {}
        """The connections, each with its client's address."""
        self._servers: list[Port] = []
        self._loop = asyncio.get_running_loop()
        self._gone = asyncio.Event()
        cluster = app.node.cluster
        self.secret = (cluster and cluster.file.secret(cluster.security)) or b""
        """What the nodes of a cluster sign forwarded requests with."""
        self.forwarder: Forwarder | None = None
        """Passes requests on to the leader; None on a single server, and on a node that redirects."""
        if cluster is not None and forwards(cluster.config):
            from openmessaging.server.http.forwarding import follower  # an HTTP client, which few need

            self.forwarder = follower.Forwarder(cluster, self.secret)
        self._sweeping = supervise("http-sweep", self._keep_sweeping)

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self._clients)

    @property
    def busy(self) -> bool:
        """Whether requests to the store are being handled."""
        return self.app.pending > 0

    @property
    def url(self) -> str:
        """The base URL, without a trailing slash."""
        return f"{'https' if self._tls else 'http'}://{join_address((self._host, self.port))}"

    def users_and_hosts(self) -> list[tuple[str, str]]:
        """Return for each connection the user of its last request, and its client's address."""
        return [(client.seat.user, address) for client, address in self._clients.items()]

    async def start(self) -> None:
        """Resume the callbacks and listen. Raises OSError."""
        node = self.app.node
        self.app.sampler.start()
        if node.driver.runner is not None:  # otherwise when it leads
            await self.app.start()
        await self.listen(self._host, self.port, self._tls)
        listening = [each for server in self._servers for each in server.sockets]
        node.disk_watch.responder = ProbeResponder(listening, self._tls)

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen on TCP; returns the port. Raises OSError."""
        server = await open_port(lambda: Http1(self), (host, port), tls, self.app.limits.head, self._seating.sockets)
        self._servers.append(server)
        port = self.port = int(server.sockets[0].getsockname()[1])
        return port

    def drain(self) -> None:
        """End long polls and streams. It goes on accepting, since probes and settlements come on new connections."""
        self._drained = True
        if self.forwarder is not None:
            self.forwarder.drain()
        self.app.stop_waiting()

    async def dismiss(self, grace: float) -> None:
        """End long polls and streams, and wait up to `grace` seconds for the other requests."""
        self.app.end_polls()
        deadline = self._loop.time() + grace
        while self.busy and self._loop.time() < deadline:  # noqa: ASYNC110 - an event would cost each request
            await asyncio.sleep(_DISMISS_POLL)

    async def switch_to(self, store: Driver) -> None:
        """Replace the application with one for the node's new driver, and run the callbacks if it has a store."""
        old, self.app = self.app, create(self.app.node)
        old.stop_waiting()
        task = detach("http-term-cleanup", old.close())
        self._past.add(task)
        task.add_done_callback(self._past.discard)
        self.app.sampler.start()
        if self._drained:
            self.app.stop_waiting()
        if store.runner is not None:
            try:
                await self.app.start()
            except OMSRuntimeException as failure:
                logger.warning("callbacks do not run in this term: %s", failure)

    # ---- called by connections ---------------------------------------------------------------------------------------

    def about(self, transport: asyncio.Transport) -> tuple[str, str, Mapping[str, Any] | None]:
        """Return a client's address, scheme and certificate."""
        secure = transport.get_extra_info("sslcontext") is not None
        peer: Mapping[str, Any] | None = transport.get_extra_info("peercert") if secure else None
        return (peer_of(transport.get_extra_info), "https" if secure else "http", peer or None)

    def is_waiting(self, task: asyncio.Task[Any]) -> bool:
        """Whether a task is in a long poll, or waits for the leader, where it may be in one."""
        return self.app.is_waiting(task) or (self.forwarder is not None and task in self.forwarder.waiting)

    def admit(self, client: Client, address: str, evict: Evict) -> None:
        """Register a connection, and give it a seat."""
        client.seat = self._seating.enter(evict)
        self._clients[client] = address

    def discard(self, client: Client) -> None:
        """Unregister a connection."""
        if client in self._clients:
            del self._clients[client]
            client.seat.leave()
        if not self._clients:
            self._gone.set()

    def upgrade_to_http2(self, client: Client, transport: asyncio.Transport, data: bytes) -> None:
        """Switch a connection to HTTP/2. `data` is what has been received so far."""
        from openmessaging.server.http.protocol.http2 import Http2  # as with WebSockets

        upgraded = Http2(self, transport)
        self._replace(client, upgraded)
        transport.set_protocol(upgraded)
        upgraded.data_received(data)

    def upgrade_to_websocket(self, client: Client, transport: asyncio.Transport, request: Request, rest: bytes) -> None:
        """Switch a connection to a WebSocket of this node, or of its leader. `rest` is what followed the request."""
        route = None
        if self.forwarder is not None:
            with contextlib.suppress(OMSRuntimeException):  # the handshake reports it
                route = self.app.table.socket(request)
        if self.forwarder is None or route is None or not self.app.is_for_leader(request, route):
            self.serve_websocket(client, transport, request, rest)
            return
        from openmessaging.server.http.forwarding.relay import Relay

        relay = Relay(self, self.forwarder, transport, request, route.any_node)
        self._replace(client, relay)
        transport.set_protocol(relay)
        relay.open(rest)

    def serve_websocket(self, client: Client, transport: asyncio.Transport, request: Request, rest: bytes) -> None:
        """Switch a connection to a WebSocket of this node."""
        from openmessaging.server.http.protocol.websocket import (
            WebSocket,  # few need it at once: a server is there sooner
        )

        upgraded = WebSocket(self, transport, request)
        self._replace(client, upgraded)
        transport.set_protocol(upgraded)
        upgraded.open(rest)

    def _replace(self, client: Client, upgraded: Client) -> None:
        upgraded.seat = client.seat
        self._clients[upgraded] = self._clients.pop(client, "")

    async def _keep_sweeping(self) -> None:
        while True:
            await asyncio.sleep(self.timing.sweep)
            self._sweep()

    def _sweep(self) -> None:
        now = self._loop.time()
        for client in [each for each in self._clients if each.deadline < now]:
            client.overdue()
        self.app.clients.sweep()

    async def close(self, grace: float = 5.0) -> None:
        """Stop accepting, wait up to `grace` seconds for pending requests, then disconnect."""
        self.closing = True
        self._sweeping.cancel()
        for server in self._servers:
            server.close()
        self.drain()
        for client in list(self._clients):
            client.drain()
        self._gone.clear()
        if self._clients:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(grace):
                    await self._gone.wait()
        for client in list(self._clients):
            client.abort()
        await asyncio.gather(*self._past, return_exceptions=True)
        if self.forwarder is not None:
            await self.forwarder.close()
        with contextlib.suppress(OMSRuntimeException):
            await self.app.close()
