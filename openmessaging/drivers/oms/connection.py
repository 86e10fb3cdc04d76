"""The client side of one connection. It writes once per event-loop iteration and matches responses to requests."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import msgspec

from openmessaging.drivers.oms.blocking import ConnectionPool, Peer
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.limits import MAX_ANSWER_BYTES
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import supervise
from openmessaging.transport.connection import FramedConnection
from openmessaging.wire import (
    MAGIC,
    VERSION,
    Frame,
    Hello,
    Kind,
    ProtocolError,
    ReplyFrame,
    RequestFrame,
    Welcome,
    software,
)
from openmessaging.wire.bodies import decode_body
from openmessaging.wire.frames import HEAD, MAX_REQUEST

logger = logging.getLogger("openmessaging.driver")
OnResponse = Callable[[Any, BaseException | None], object]
"""A response callback, called once with the body or the error (ConnectionError if the link broke). Both are None for a
success without a body."""
_FIRST_FRAME_BYTES = 1 << 20
_RPC_KINDS = (Kind.RPC, Kind.RPC_REQUEST)
HELLO_TIMEOUT = 5.0
"""Seconds to wait for WELCOME."""
SILENCE = 0.25
"""Seconds for which a cluster's leader may be silent before it gets a PING, and again before others are probed."""


class Connection(FramedConnection):
    """A connection to a server. Call `open` once it is established.

    Args:
        lost: called once with the reason when it closes, after pending requests have failed.
        on_rpc: called with incoming RPC messages and direct requests.
        leave: called when the server announces its shutdown.
        secondary: whether this is an additional connection that does not replace the client's current one.
    """

    def __init__(
        self,
        lost: Callable[[Connection, BaseException], object],
        on_rpc: Callable[[ReplyFrame | RequestFrame], object],
        leave: Callable[[Connection], object],
        *,
        secondary: bool = False,
    ) -> None:
        super().__init__(_FIRST_FRAME_BYTES, logger)
        self._lost = lost
        self._on_rpc = on_rpc
        self._leave = leave
        self._secondary = secondary
        self._pending: dict[int, OnResponse] = {}
        self._last = 0
        self._refused: OMSRuntimeException | None = None
        self.welcome: Welcome = None  # type: ignore[assignment] # set by open()
        self.max_send_bytes = 0
        """The largest body of a request that the server accepts."""
        self._opened_at = 0.0
        self.close_reason: BaseException | None = None
        """The reason the connection closed."""
        self._quiet_checks = 0
        """The number of checks by `while_silent` since the last frame."""
        self._next_check: asyncio.TimerHandle | None = None
        self._on_silence: asyncio.Task[None] | None = None
        self.peername: Any = None
        self.pool: ConnectionPool | None = None
        """Blocking connections to the same server, for other threads; None in a tunnel."""
        self._closed_by_client = False

    @property
    def _peer(self) -> str:
        return "the server"

    # ---- requests ----------------------------------------------------------------------------------------------------

    def ask(self, kind: int, on_response: OnResponse, *pieces: bytes) -> int:
        """Send a request, with its body in `pieces`, and return its id. `on_response` gets the response."""
        number = self._last = self._last % MAX_REQUEST + 1
        if self.close_reason is not None:  # lost before the channel started to use it
            self._loop.call_soon(on_response, None, self.close_reason)
            return number
        self._pending[number] = on_response
        self.send_frame(kind, number, *pieces)
        if kind == Kind.SETTLE:
            self.put_first()  # RECEIVED first, or a disconnect would treat the settled messages as never received
        return number

    def ask_now(self, kind: int, on_response: OnResponse, body: bytes) -> None:
        """Send a request without waiting for the end of the event-loop iteration; `on_response` gets the response."""
        if self.close_reason is not None:
            self.ask(kind, on_response, body)
            return
        number = self._last = self._last % MAX_REQUEST + 1
        self.send_urgent(kind, number, body)
        self._pending[number] = on_response

    def server_ms(self) -> int:
        """Estimate the server's clock (ms since the epoch) from WELCOME and the time elapsed since."""
        return self.welcome.now_ms + int((self._loop.time() - self._opened_at) * 1000)

    async def open(self, hello: Hello, peer: Peer | None = None) -> None:
        """Send HELLO and wait for WELCOME.

        Raises the server's error, or `Code.REQUEST_TIMEOUT` on timeout.

        With `peer`, which says how to reach the same server again, the connection gets a `pool`.
        """
        welcomed: asyncio.Future[Welcome] = self._loop.create_future()

        first = msgspec.structs.replace(hello, channel="") if self._secondary else hello
        self.ask(Kind.HELLO, partial(settle, welcomed), first.encoded())
        try:
            async with asyncio.timeout(HELLO_TIMEOUT):
                self.welcome = await welcomed
        except OMSRuntimeException:
            raise  # the server's own error, which may also be a TimeoutError
        except TimeoutError:
            raise error(
                Code.REQUEST_TIMEOUT, "the server did not answer HELLO", next_step="Check that it is an oms server"
            ) from None
        finally:
            if not self.welcome:
                self._transport.abort()
        self._opened_at = self._loop.time()
        self._reader.max_bytes = max(self.welcome.max_frame_bytes, MAX_ANSWER_BYTES)
        self.max_send_bytes = self.welcome.max_frame_bytes - HEAD.size
        self._reader.skips = True
        self._beat_every(self.welcome.heartbeat_ms / 1000)
        if peer is not None:
            self.pool = ConnectionPool(peer, hello, self.welcome)

    def _beat(self) -> None:
        super()._beat()
        if self.pool is not None:
            self.pool.heartbeat()

    def while_silent(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `work` whenever requests are pending and the server does not answer a PING; cancel it when it does."""
        if self._transport.is_closing():
            return
        self._next_check = self._loop.call_later(SILENCE, self.while_silent, work)
        if self._quiet_checks == 0:
            self._end_silence()
        elif self._quiet_checks == 1:
            threads_wait = self.pool is not None and self.pool.is_busy
            if not self._pending and not threads_wait:
                return
            self.send_frame(Kind.PING, 0)
        elif self._on_silence is None:
            self._on_silence = supervise("oms-successor-search", work)
        self._quiet_checks += 1

    def _end_silence(self) -> None:
        if self._on_silence is not None:
            self._on_silence.cancel()
            self._on_silence = None

    def close(self) -> None:
        """Flush all frames and close."""
        self._end_silence()  # now, since a silent server delays the end of the connection
        self._closed_by_client = True
        self._close_pool()
        super().close()

    def _close_pool(self) -> None:
        """End the blocking connections. Their sends may finish, unless the server is lost."""
        if self.pool is not None:
            self.pool.close()
            self.pool.interrupt(calls_only=self._closed_by_client)

    # ---- asyncio.Protocol --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Note the server's address, which a TLS transport cannot be asked for once it is closed."""
        super().connection_made(transport)
        self.peername = transport.get_extra_info("peername")

    def connection_lost(self, failure: Exception | None) -> None:
        """Fail all pending requests."""
        super().connection_lost(failure)
        if self._next_check is not None:
            self._next_check.cancel()
        self._end_silence()
        reason: BaseException | None = failure if isinstance(failure, OMSRuntimeException) else self._refused
        if reason is None or (self._opened_at and isinstance(reason, OMSSecurityException)):
            # Revoked credentials do not cancel earlier requests: they are retried on the next connection.
            reason = ConnectionResetError(f"the server closed the connection: {reason or failure or 'no reason given'}")
        self.close_reason = reason
        asked, self._pending = self._pending, {}
        for on_response in asked.values():
            on_response(None, reason)
        self._lost(self, reason)
        self._close_pool()

    def abort(self) -> None:
        """Close without flushing."""
        self._transport.abort()

    # ---- incoming frames ---------------------------------------------------------------------------------------------

    def _take(self, frames: list[Frame]) -> None:
        self._quiet_checks = 0
        for frame in frames:
            kind = frame.kind
            on_response = self._pending.pop(frame.request, None)
            if on_response is None:
                self._handle_unsolicited(frame)
            elif frame.skipped:
                text = f"the answer has {frame.skipped:,} bytes, the limit is {self._reader.max_bytes:,}"
                on_response(None, error(Code.MESSAGE_BODY_TOO_LARGE, text, next_step="Request less data at a time"))
            elif kind == Kind.ERROR:
                on_response(None, decode_body(kind, frame.body).error())
            else:
                if kind == Kind.DELIVERED:
                    self.send_deferred(Kind.RECEIVED, frame.request)  # without it the server redelivers the messages
                on_response(decode_body(kind, frame.body), None)

    def _handle_unsolicited(self, frame: Frame) -> None:
        """Handle an unsolicited frame. Responses to abandoned requests are ignored."""
        kind = frame.kind
        if kind in _RPC_KINDS:
            self._on_rpc(decode_body(kind, frame.body))
        elif kind == Kind.DONE:
            for number in decode_body(kind, frame.body).requests:
                on_response = self._pending.pop(number, None)
                if on_response is not None:
                    on_response(None, None)
        elif kind == Kind.PING:
            self.send_frame(Kind.PONG, frame.request)
        elif kind == Kind.GOAWAY:
            self._leave(self)
            if self.pool is not None:
                self.pool.close()  # Nobody reads an idle socket, so the server would wait for it.
        elif kind == Kind.ERROR and frame.request == 0:
            self._refused = decode_body(kind, frame.body).error()

    def _broken(self, cause: ProtocolError) -> None:
        logger.warning("the server does not speak the protocol: %s", cause)
        self._transport.abort()


def plain_connection() -> Connection:
    """Create a link for single requests, which no channel replaces when it breaks."""
    return Connection(lambda *_: None, lambda _: None, lambda _: None, secondary=True)


def too_long(size: int, limit: int) -> OMSRuntimeException:
    """Build the error for a send that exceeds the frame limit."""
    text = f"the list has {size:,} bytes, but the limit is {limit:,} for one send over a connection"
    return error(Code.MESSAGE_BODY_TOO_LARGE, text, next_step="Send several lists")


def hello(client: str, account: str = "", key: str = "", region: str = "") -> Hello:
    """Build the HELLO that a client uses on all its connections."""
    return Hello(MAGIC, [VERSION], software(), client, account, key, region, secrets.token_hex(16))
