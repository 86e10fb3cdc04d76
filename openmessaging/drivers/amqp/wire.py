"""An AMQP 1.0 connection: Proton's protocol engine on an asyncio transport.

The engine does no I/O; it turns bytes into events. No thread or Proton reactor is needed, and TLS is Python's.
"""

from __future__ import annotations

import asyncio
import secrets
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

import proton
from proton import Delivery, Event

from openmessaging.drivers.amqp.links import LinkEnded, Receiver, SendingLink, close_reason_of, fail
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

IDLE_S = 20.0
"""The idle timeout in seconds, after which the peer counts as dead."""
WINDOW_BYTES = 16 << 20
"""The session's incoming window: received but unread bytes per connection."""
CONNECT_TIMEOUT = 5.0
"""The connect timeout per host, in seconds."""


class Wire(asyncio.Protocol):
    """A connection with one session. `lost` resolves to the reason when it closes."""

    def __init__(self, host: str, user: str, password: str) -> None:
        self._loop = asyncio.get_running_loop()
        self.lost: asyncio.Future[LinkEnded] = self._loop.create_future()
        self._opened: asyncio.Future[None] = self._loop.create_future()
        self._ends: dict[str, SendingLink | Receiver] = {}
        self._socket: asyncio.Transport | None = None
        self._timer: asyncio.Task[None] | None = None
        self._flushing = False
        self._events = proton.Collector()
        self._engine = proton.Connection()
        self._engine.collect(self._events)
        self._engine.container = f"openmessaging-{secrets.token_hex(8)}"
        self._engine.hostname = host
        if user:
            self._engine.user, self._engine.password = user, password
        self._transport = proton.Transport()
        sasl = self._transport.sasl()
        sasl.allow_insecure_mechs = True  # the engine cannot see the TLS layer below it
        sasl.allowed_mechs("PLAIN" if user else "ANONYMOUS")
        self._transport.idle_timeout = IDLE_S
        self._transport.bind(self._engine)
        self._engine.open()
        self._session = self._engine.session()
        self._session.incoming_capacity = WINDOW_BYTES
        self._session.open()

    async def opened(self) -> None:
        """Wait until the peer has accepted the connection. Raises LinkEnded."""
        await self._opened

    @property
    def product(self) -> str:
        """The peer's product name, or empty."""
        return str((self._engine.remote_properties or {}).get("product", ""))

    # ---- bytes -----------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start heartbeats and the handshake."""
        self._socket = cast("asyncio.Transport", transport)  # those of uvloop are no instances of it
        self._timer = supervise("amqp-keep-alive", self._keep_alive, on_failure=self._on_failure)
        self._flush()

    def data_received(self, data: bytes) -> None:
        """Feed bytes to the engine and handle its events."""
        view = memoryview(data)
        while view:
            room = self._transport.capacity()
            if room <= 0:
                break
            self._transport.push(bytes(view[:room]))
            view = view[room:]
            self._process_events()
        self.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all links."""
        self._end(LinkEnded(str(exc or "the connection was lost")))

    def flush(self) -> None:
        """Write the engine's output at the end of this event-loop iteration."""
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        if self._socket is None or self.lost.done():
            return
        while (pending := self._transport.pending()) > 0:
            data = self._transport.peek(pending)
            self._socket.write(data or b"")
            self._transport.pop(len(data or b""))
        self._process_events()
        if pending < 0:
            self._socket.close()

    async def _keep_alive(self) -> None:
        """Send heartbeats. The engine says when the next one is due."""
        while not self.lost.done():
            due = self._transport.tick(self._loop.time())
            self._flush()
            pause = due - self._loop.time() if due else IDLE_S / 2
            await asyncio.sleep(max(pause, 0.1))

    def _on_failure(self, failure: BaseException) -> None:
        """Drop the connection, because the engine may have handled an event in part."""
        self._end(LinkEnded(f"the connection failed with {type(failure).__name__}"))

    # ---- events ----------------------------------------------------------------------------------------------------

    def _process_events(self) -> None:
        while (event := self._events.peek()) is not None:
            self._on_event(event)
            self._events.pop()

    def _on_event(self, event: Any) -> None:
        kind = event.type
        if kind in (Event.DELIVERY, Event.LINK_FLOW, Event.LINK_REMOTE_OPEN):
            end = self._ends.get(event.link.name)
            if end is not None:
                end.on_event(event)
        elif kind in (Event.LINK_REMOTE_CLOSE, Event.LINK_REMOTE_DETACH):
            end = self._ends.pop(event.link.name, None)
            if end is not None:
                end.ended(close_reason_of(event.link, "the link was ended"))
            event.link.close()
            event.link.free()
        elif kind is Event.SESSION_REMOTE_OPEN:  # some logins are refused only at this point
            if not self._opened.done():
                self._opened.set_result(None)
        elif kind is Event.CONNECTION_REMOTE_CLOSE:
            self._end(close_reason_of(event.connection, "the connection was ended"))
        elif kind is Event.SESSION_REMOTE_CLOSE:
            self._end(close_reason_of(event.session, "the session was ended"))
        elif kind is Event.TRANSPORT_ERROR:
            condition = event.transport.condition
            self._end(LinkEnded(str(condition), condition.name if condition else ""))

    def _end(self, close_reason: LinkEnded) -> None:
        if self.lost.done():
            return
        self.lost.set_result(close_reason)
        fail(self._opened, close_reason)
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._socket.close()
        ends, self._ends = self._ends, {}
        for end in ends.values():
            end.ended(close_reason)

    # ---- links -----------------------------------------------------------------------------------------------------

    async def sender(self, address: str | None) -> SendingLink:
        """Attach a sender to an address, or an anonymous one for None. Raises LinkEnded if the peer refuses."""
        link = self._session.sender(f"to-{secrets.token_hex(8)}")
        link.target.address = address
        sender = SendingLink(link, self.flush)
        await self._attach(link, sender)
        return sender

    async def receiver(
        self, address: str | None, take: Callable[[Delivery, bytes], None], gone: Callable[[], object] = lambda: None
    ) -> Receiver:
        """Attach a receiver to an address, or to a dynamic one for None. `take` is called with each message, `gone`
        when the link ends. Raises LinkEnded if the peer refuses."""
        link = self._session.receiver(f"from-{secrets.token_hex(8)}")
        if address is None:
            link.source.dynamic = True
        else:
            link.source.address = address
        receiver = Receiver(link, self.flush, take, gone)
        await self._attach(link, receiver)
        return receiver

    async def _attach(self, link: Any, end: SendingLink | Receiver) -> None:
        if self.lost.done():
            raise self.lost.result()
        self._ends[link.name] = end
        link.open()
        self.flush()
        try:
            await end.ready
        except asyncio.CancelledError:
            end.close()
            raise

    async def close(self) -> None:
        """Close the connection gracefully."""
        if self.lost.done():
            return
        self._engine.close()
        self._flush()
        with suppress(TimeoutError):
            async with asyncio.timeout(1.0):
                await shielded(self.lost)
        self._end(LinkEnded("closed"))


async def dial(host: str, port: int, user: str, password: str, tls: ssl.SSLContext | None) -> Wire:
    """Connect to a host. Raises OSError, or its subclass LinkEnded if the peer refuses."""
    wire = Wire(host, user, password)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            await loop.create_connection(lambda: wire, host, port, ssl=tls, server_hostname=host if tls else None)
            await wire.opened()
    except BaseException as cause:
        wire.connection_lost(cause if isinstance(cause, Exception) else None)
        raise
    return wire
