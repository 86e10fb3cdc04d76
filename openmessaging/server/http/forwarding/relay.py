"""A follower's WebSocket. It passes bytes both ways, so that pings, limits and close codes are the leader's."""

from __future__ import annotations

import asyncio
import contextlib
import math
from functools import partial
from typing import TYPE_CHECKING

from openmessaging.server.http.forwarding.follower import Forwarder
from openmessaging.server.http.forwarding.upstream import Streams, Upstream
from openmessaging.server.http.protocol.flow_control import FlowControl
from openmessaging.server.http.protocol.http1 import closing_problem
from openmessaging.server.http.protocol.request import Request
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

if TYPE_CHECKING:
    from openmessaging.server.http.listener import HttpListener

_PIECE_BYTES = 256 << 10
"""Bytes read from the leader at once, and bytes from the client at which reading pauses."""


class Relay(FlowControl):
    """One client's WebSocket to the leader. With `any_node`, this node serves it if there is no leader."""

    def __init__(
        self,
        listener: HttpListener,
        forwarder: Forwarder,
        transport: asyncio.Transport,
        request: Request,
        any_node: bool,
    ) -> None:
        super().__init__(listener)
        self._forwarder = forwarder
        self._transport = transport
        self._request = request
        self._any_node = any_node
        self._received = bytearray()
        self._more = asyncio.Event()
        self.deadline = math.inf

    def open(self, rest: bytes) -> None:
        """Start the handshake. `rest` is what followed the request."""
        self.data_received(rest)
        self._task = supervise("websocket-relay", self._run, on_failure=self._on_failure)

    def _on_failure(self, _: BaseException) -> None:
        """Drop the client, since a part of a frame may be lost."""
        self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Keep bytes for the leader."""
        self._received += data
        self._more.set()
        if len(self._received) > _PIECE_BYTES:
            self._pause()

    def _take(self) -> bytes:
        data = bytes(self._received)
        self._received.clear()
        self._more.clear()
        self._resume()
        return data

    def connection_lost(self, failure: Exception | None) -> None:  # noqa: ARG002 - the interface's
        """Disconnect from the leader, after the client's last bytes."""
        self._listener.discard(self)
        self._task.cancel()

    def _reads_again(self) -> None:
        self.deadline = math.inf

    async def _run(self) -> None:
        app, request = self._listener.app, self._request
        sockets = app.node.sockets
        with contextlib.ExitStack() as stack:
            try:
                await app.authenticate(request, public=True)
                if not sockets.enter():
                    raise sockets.refusal()
                stack.callback(sockets.leave)
                opened = await self._forwarder.reach(request, self._upgrade, any_node=self._any_node)
            except Exception as failure:
                self._transport.write(closing_problem(failure))
                self._transport.close()
                return
            if opened is None:
                self._listener.serve_websocket(self, self._transport, request, self._take())
                return
            upstream, head, (reader, writer) = opened
            stack.callback(self._transport.close)
            self._transport.write(head)
            sending = supervise("websocket-relay-send", partial(self._to_leader, writer), on_failure=self._on_failure)
            stack.callback(sending.cancel)
            try:
                async with upstream.while_leading():
                    await self._to_client(reader)
            except OSError:
                writer.transport.abort()
            finally:
                if not writer.is_closing():
                    writer.write(self._take())
                    writer.close()

    async def _upgrade(self, upstream: Upstream) -> tuple[Upstream, bytes, Streams]:
        return upstream, *await upstream.upgrade(self._request)

    async def _to_leader(self, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):  # the other direction notices it too
            while await self._more.wait() and not writer.is_closing():
                writer.write(self._take())
                await writer.drain()

    async def _to_client(self, reader: asyncio.StreamReader) -> None:
        while (data := await reader.read(_PIECE_BYTES)) and not self._transport.is_closing():
            self._transport.write(data)
            if self._writable is not None:
                await shielded(self._writable)

    def overdue(self) -> None:
        """Drop a client that does not read."""
        self._transport.abort()

    def drain(self) -> None:
        """Close, because this node stops. No close frame is sent, since the bytes may be in the middle of a frame."""
        self._transport.close()
