"""WebSocket connections (RFC 6455)."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from collections import deque
from typing import TYPE_CHECKING

from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, TextMessage
from wsproto.utilities import LocalProtocolError, RemoteProtocolError

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.server.http.forwarding import envelope
from openmessaging.server.http.forwarding.leader import unwrapped
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.flow_control import FlowControl
from openmessaging.server.http.protocol.http1 import closing_problem, head_of
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

if TYPE_CHECKING:
    from openmessaging.server.http.listener import HttpListener
    from openmessaging.server.http.protocol.router import SocketRoute

_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_UNREAD_BYTES = 4 << 20
"""Buffered message bytes at which reading pauses."""
_SILENT = 3
"""Multiple of `http.idle` after which a client that ignores pings is dropped."""
GOING_AWAY, TOO_BIG, FAILED = 1001, 1009, 1011
"""Close codes."""


class WebSocket(FlowControl):
    """One WebSocket. Handlers use `receive`, `send`, `ready` and `close`; it closes when the handler returns."""

    def __init__(self, listener: HttpListener, transport: asyncio.Transport, request: Request) -> None:
        super().__init__(listener)
        self._transport = transport
        self.request = request
        self.subprotocol: str | None = None
        """The negotiated subprotocol."""
        self._frames = Connection(ConnectionType.SERVER)
        self._max_message_bytes = 0
        self._pieces: list[str | bytes] = []
        self._size = 0
        self._messages: deque[str | bytes] = deque()
        self._unread = 0
        self._more: asyncio.Future[None] | None = None
        self._accepted = False
        self._closed = False
        self._before: list[bytes] = []
        self._last_received = 0.0
        """Loop time of the last received data."""
        self._pinged = False
        """Whether a ping was sent since then."""
        self.deadline = self._loop.time() + self._limits.head

    def open(self, rest: bytes) -> None:
        """Start the handshake. `rest` is what followed the request."""
        if rest:
            self._before.append(rest)
        self._task = supervise("websocket", self._run, on_failure=lambda _: self.close(FAILED, "the server failed"))

    # ---- for handlers ----------------------------------------------------------------------------------------------

    async def receive(self) -> str | bytes | None:
        """Return the next text or binary message; None once closed."""
        while not self._messages:
            if self._closed:
                return None
            self._more = self._loop.create_future()
            await self._more
        message = self._messages.popleft()
        self._unread -= len(message)
        if self._paused and self._unread <= _UNREAD_BYTES // 2:
            self._resume()
        return message

    def send_nowait(self, message: str | bytes) -> None:
        """Send a message without backpressure (see `ready`). Does nothing once closed."""
        self._emit(TextMessage(message) if isinstance(message, str) else BytesMessage(message))

    async def send(self, message: str | bytes) -> None:
        """Send a message, and wait until the client reads."""
        self.send_nowait(message)
        await self.ready()

    async def ready(self) -> None:
        """Wait until the connection is writable or closed."""
        while self._writable is not None:
            await shielded(self._writable)

    @property
    def closed(self) -> bool:
        """Whether the WebSocket is closed."""
        return self._closed

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Close the WebSocket. Idempotent."""
        if not self._closed:
            self._emit(CloseConnection(code, reason.encode()[:120].decode(errors="ignore") or None))
            self._finish()

    # ---- transport callbacks -----------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Process incoming frames."""
        if not self._accepted:
            self._before.append(data)
            if sum(map(len, self._before)) > _UNREAD_BYTES:
                self._transport.abort()
            return
        self._last_received, self._pinged = self._loop.time(), False
        try:
            self._frames.receive_data(data)
            for event in self._frames.events():
                self._take(event)
                if self._closed:
                    return
        except RemoteProtocolError as cause:
            self._emit(cause.event_hint or CloseConnection(1002, None))
            self._finish()

    def eof_received(self) -> bool:
        """Close the connection."""
        return False

    def _reads_again(self) -> None:
        self._ping_later()

    def _ping_later(self) -> None:
        self.deadline = self._loop.time() + min(self._listener.timing.ping, self._limits.idle)

    def connection_lost(self, failure: Exception | None) -> None:  # noqa: ARG002 - the interface's
        """Cancel the handler and release the user's connection slot."""
        self._listener.discard(self)
        self._closed = True
        if self.request.identity is not None:
            self._listener.app.node.security.leave(self.request.identity, self._cut_off)
        if self._writable is not None:
            self._writable.set_result(None)
            self._writable = None
        self._wake()
        self._task.cancel()

    # ---- internals ---------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        try:
            route = await self._accept()
        except Exception as failure:
            self._transport.write(closing_problem(failure))
            self._closed = True
            self._transport.close()
            return

        try:
            before, self._before = self._before, []
            for data in before:
                self.data_received(data)
            await route.handler(self.request, self)
        except OMSRuntimeException as failure:
            self.close(FAILED, str(failure))
        except asyncio.CancelledError:
            self.close()
            raise
        else:
            self.close()

    async def _accept(self) -> SocketRoute:
        """Perform the handshake. Raises OMSRuntimeException if it is refused."""
        request, app = self.request, self._listener.app
        if request.path == envelope.PATH:
            request.app = app
            request = self.request = unwrapped(request)
        headers = request.headers
        route = app.socket_route(request)
        if route is None:
            reason = f"there is no WebSocket endpoint at {request.path:.200}"
            raise HttpError(400, Code.BAD_REQUEST, reason, kind=ErrorKind.NOT_FOUND)
        if headers.get("sec-websocket-version") != "13" or "sec-websocket-key" not in headers:
            reason = "the request is not a WebSocket handshake of version 13"
            raise HttpError(
                426, Code.BAD_REQUEST, reason, headers=[("sec-websocket-version", "13"), ("upgrade", "websocket")]
            )
        await app.authenticate(request, route.public)
        self._enter()
        offered = [each.strip() for each in headers.get("sec-websocket-protocol", "").split(",")]
        self.subprotocol = next((each for each in route.subprotocols if each in offered), None)
        if route.subprotocols and offered != [""] and self.subprotocol is None:
            raise error(
                Code.BAD_REQUEST, f"the request must offer one of these subprotocols: {', '.join(route.subprotocols)}"
            )
        self._max_message_bytes = route.max_message_bytes
        digest = hashlib.sha1(headers["sec-websocket-key"].encode() + _GUID, usedforsecurity=False).digest()
        answer = [
            ("upgrade", "websocket"),
            ("connection", "Upgrade"),
            ("sec-websocket-accept", base64.b64encode(digest).decode()),
        ]
        if self.subprotocol is not None:
            answer.append(("sec-websocket-protocol", self.subprotocol))
        self._transport.write(head_of(Response(101, answer), None, False))
        self._accepted = True
        self._last_received = self._loop.time()
        self._ping_later()
        return route

    def _enter(self) -> None:
        """Count against the user's connection quota, unless the tunnelled protocol authenticates.

        Raises `Code.SERVICE_NOT_AVAILABLE`.
        """
        request = self.request
        if request.identity is not None:
            self._listener.app.node.security.enter(request.identity, self._cut_off)

    def _cut_off(self, failure: OMSRuntimeException) -> None:
        self.close(FAILED, str(failure))

    def _take(self, event: Event) -> None:
        if isinstance(event, TextMessage | BytesMessage):
            self._size += len(event.data)
            if self._size > self._max_message_bytes:
                self.close(TOO_BIG, f"a message has more than {self._max_message_bytes:,} bytes")
                return
            self._pieces.append(event.data if isinstance(event, TextMessage) else bytes(event.data))
            if event.message_finished:
                whole = self._pieces[0] if len(self._pieces) == 1 else _joined(self._pieces)
                self._pieces, self._size = [], 0
                self._messages.append(whole)
                self._unread += len(whole)
                if self._unread > _UNREAD_BYTES:
                    self._pause()
                self._wake()
        elif isinstance(event, Ping):
            self._emit(event.response())
        elif isinstance(event, CloseConnection):
            self._emit(event.response())
            self._finish()

    def _emit(self, event: Event) -> None:
        if not self._closed and not self._transport.is_closing():
            try:
                self._transport.write(self._frames.send(event))
            except LocalProtocolError:
                self._finish()

    def _finish(self) -> None:
        self._closed = True
        self._wake()
        self._transport.close()

    def _wake(self) -> None:
        if self._more is not None and not self._more.done():
            self._more.set_result(None)

    # ---- called by the listener --------------------------------------------------------------------------------------

    def overdue(self) -> None:
        """Send a ping, or drop a client that is silent or not reading."""
        gone = self._pinged and self._loop.time() - self._last_received > _SILENT * self._limits.idle
        if self._writable is not None or not self._accepted or gone:
            self._transport.abort()
            return
        self._pinged = True
        self._emit(Ping())
        self._ping_later()

    def drain(self) -> None:
        """Close for server shutdown."""
        if self._accepted:
            self.close(GOING_AWAY, "the server is stopping")
        else:
            self._transport.close()


def _joined(pieces: list[str | bytes]) -> str | bytes:
    if isinstance(pieces[0], str):
        return "".join(piece for piece in pieces if isinstance(piece, str))
    return b"".join(piece for piece in pieces if isinstance(piece, bytes))
