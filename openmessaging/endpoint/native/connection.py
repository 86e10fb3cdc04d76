"""The server side of one native-protocol connection.

A connection authenticates its client, passes each frame to `requests.py`, and writes the responses. It also applies
backpressure: it reads no faster than the store can write, and leases nothing to a client that is not reading.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic

import msgspec

from openmessaging.endpoint.admission import Seat
from openmessaging.endpoint.native.in_flight import holder_id
from openmessaging.endpoint.native.read_gate import ReadGate
from openmessaging.endpoint.native.requests import Requests
from openmessaging.endpoint.native.state import ClientInfo, ConnectionState, as_address
from openmessaging.endpoint.security import Action, Credentials, Identity
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.supervisor import detach, supervise
from openmessaging.transport.connection import FramedConnection
from openmessaging.wire import MAGIC, VERSION, Call, Frame, Goaway, Hello, Kind, ProtocolError, Refusal, Welcome
from openmessaging.wire.bodies import LARGE_BYTES, decode_body
from openmessaging.wire.frames import HEAD
from openmessaging.wire.operations import operation

logger = logging.getLogger("openmessaging.server")
_GOAWAY_WAIT = 0.5
"""Seconds after which a client is assumed to have received GOAWAY."""
_FIRST_FRAME_BYTES = 64 << 10
_FRAMES_PER_ITERATION = 100
"""Frames handled per client and event-loop iteration. A small frame can cause a lot of work."""
_AWAITED = frozenset((Kind.DELIVERED, Kind.STORED))
"""Responses that a client may be blocked on; they are flushed immediately."""


class Connection(FramedConnection):
    """The server side of one client connection."""

    shares_directory = False
    """Whether the client opens the store's directory itself when this process ends."""

    def __init__(self, state: ConnectionState) -> None:
        super().__init__(_FIRST_FRAME_BYTES, logger)
        self._state = state
        self._limits = state.limits
        self._requests: Requests | None = None
        self.client = ""
        self.identity: Identity | None = None
        """The authenticated user. It is None until HELLO has been answered."""
        self._authenticating: asyncio.Task[None] | None = None
        self._backlog: deque[Frame] = deque()
        """Frames that were received but are held back by flow control."""
        self._early: list[Frame] = []
        """Frames received while HELLO is being authenticated."""

        self._seat: Seat | None = None
        self._admin_call: asyncio.Task[None] | None = None
        self._goaway_pending = False
        """Whether GOAWAY was sent and may not have arrived yet."""

        self._storing = 0
        """Bytes of unconfirmed sends."""
        self._gate = ReadGate(state.throttle, self._limits.unread_bytes)
        self._stuck_since = 0.0

    def info(self) -> ClientInfo:
        """Describe the client. Call this only after `connection_made`."""
        return ClientInfo(
            self.client,
            as_address(self._transport.get_extra_info("peername")),
            "" if self.identity is None else self.identity.name,
            self.since_ms,
            [] if self._requests is None else self._requests.consumed,
            self._storing,
            self._gate.client_reads,
        )

    @property
    def _peer(self) -> str:
        return self.client or "a client"

    # ---- transport callbacks -----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client unless the server is stopping. A full server refuses it once it has said who it is."""
        super().connection_made(transport)
        self._transport.set_write_buffer_limits(self._limits.unread_bytes)
        state = self._state
        if state.draining:
            reason = "the server is stopping"
            self._hang_up(error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Try again later, or another host"))
            return

        self._seat = state.seating.enter(self._evict, has_socket=self.fileno() >= 0)
        self.since_ms = self._state.now_ms()
        self._state.connections.add(self)
        self._timer = self._loop.call_later(self._limits.handshake, self._handshake_timeout)

    def _evict(self, refusal: OMSRuntimeException) -> None:
        self._hang_up(refusal)
        self.abort()  # Closing TLS would wait for the client, and keep the socket.

    def pause_writing(self) -> None:
        """Apply backpressure: the client is not reading."""
        self._gate.set_client_reads(False)
        if self._requests is not None:
            self._requests.mailboxes.reads = False
        self._stuck_since = self._loop.time()
        self._update_flow_control()

    def resume_writing(self) -> None:
        """Lift the backpressure."""
        self._gate.set_client_reads(True)
        if self._requests is not None:
            self._requests.mailboxes.reads = True
        self._update_flow_control()

    def connection_lost(self, failure: Exception | None) -> None:
        """Release the client's resources."""
        super().connection_lost(failure)
        self._backlog.clear()  # unconfirmed, so the client resends them
        self._goaway_pending = False
        self._state.connections.discard(self)
        if self._seat is not None:
            self._seat.leave()

        if self._authenticating is not None:
            self._authenticating.cancel()
        if self.identity is not None:
            self._state.security.leave(self.identity, self._hang_up)

        if self._requests is not None:
            requests = self._requests
            self._requests = None
            requests.keep_for_resume()
            self._tracker.leave()
            task = detach("client-cleanup", requests.close())
            self._state.ending.add(task)
            task.add_done_callback(self._state.ended)

        self._state.changed.set()
        logger.debug("%s disconnected: %s", self._peer, failure or "closed")

    # ---- frames ----------------------------------------------------------------------------------------------------

    def _take(self, frames: list[Frame]) -> None:
        """Handle the frames that were just read, in order. Frames that have to wait go to the backlog."""
        if len(frames) == 1 and self._reading and not self._backlog:
            self._dispatch(frames[0])
            self._state.busy_poll.expect()
            return

        # Handle a limited number now, so that one client cannot hold up the event loop.
        first = frames if len(frames) <= _FRAMES_PER_ITERATION else frames[:_FRAMES_PER_ITERATION]
        for frame in first:
            if self._backlog or not self._reading:
                self._backlog.append(frame)
            else:
                self._dispatch(frame)

        if first is not frames:
            if not self._backlog and self._reading:
                self._transport.pause_reading()
                self._loop.call_soon(self._handle_backlog)
            self._backlog.extend(frames[_FRAMES_PER_ITERATION:])

    def _dispatch(self, frame: Frame) -> None:
        """Pass one frame to its handler. Until the client is admitted, only HELLO is handled."""
        kind = frame.kind
        requests = self._requests
        if requests is None:
            if self._authenticating is not None:
                self._early.append(frame)
            elif self._transport.is_closing():
                return
            elif self.identity is None:
                self._open(frame)
            else:
                self._take_admin_frame(self.identity, frame)
        elif kind == Kind.SEND:
            arrived = monotonic()
            if requests.send(frame.request, decode_body(kind, frame.body), len(frame.body), arrived):
                self._state.metrics.sends.observe(monotonic() - arrived)
        elif kind == Kind.CALL:
            requests.call(frame.request, decode_body(kind, frame.body))
        elif kind == Kind.FETCH:
            requests.fetch(frame.request, decode_body(kind, frame.body))
        elif kind == Kind.RECEIVED:
            requests.got(frame.request)
        elif kind == Kind.STARTED:
            requests.begun(decode_body(kind, frame.body))
        elif kind == Kind.SETTLE:
            requests.settle(frame.request, decode_body(kind, frame.body))
        elif kind == Kind.CANCEL:
            requests.cancel(frame.request)
        elif kind == Kind.PING:
            self.send_frame(Kind.PONG, frame.request)
        elif kind == Kind.PONG:
            self._goaway_received()
        else:
            raise ProtocolError(f"a frame of kind {kind} from a client")

    def _open(self, frame: Frame) -> None:
        """Check that the first frame is a HELLO with a supported protocol version, and admit the client."""
        if frame.kind != Kind.HELLO:
            raise ProtocolError("the first frame is not HELLO")

        hello: Hello = decode_body(frame.kind, frame.body)
        if hello.magic != MAGIC:
            raise ProtocolError("this is the native protocol of openmessaging")
        if VERSION not in hello.versions:
            reason = f"protocol versions {hello.versions}"
            self._hang_up(error(Code.UNSUPPORTED_VERSION, reason, next_step=f"This server speaks {VERSION}"))
            return

        self.client = hello.client
        self._admit(frame.request, hello)

    def _admit(self, request: int, hello: Hello) -> None:
        """Authenticate a client and answer its HELLO."""
        credentials = Credentials.of(self._transport.get_extra_info, hello.account, hello.key)
        try:
            identity = self._state.security.recognise(credentials)
            if identity is not None:
                self._accept(request, identity, hello)
                return
        except OMSRuntimeException as failure:
            self._hang_up(failure)
            return

        async def authenticate() -> None:
            self._accept(request, await self._state.security.authenticate(credentials), hello)

        self._admit_later(authenticate)

    def _admit_later(self, admit: Callable[[], Awaitable[None]]) -> None:
        """Hold back the client's frames until `admit` has answered HELLO."""
        self._transport.pause_reading()
        admission = partial(self._resume_after, admit)
        self._authenticating = supervise("client-admission", admission, on_failure=lambda _: self.abort())

    async def _resume_after(self, admit: Callable[[], Awaitable[None]]) -> None:
        """Wait until the client is admitted, and then handle the frames that arrived in the meantime."""
        try:
            await admit()
        except OMSRuntimeException as failure:
            self._hang_up(failure)
            return
        finally:
            self._authenticating = None

        early = self._early
        self._early = []
        try:
            self._take(early)
        except ProtocolError as cause:
            self._hang_up(error(Code.BAD_REQUEST, str(cause)))

        if self._reading and not self._backlog and not self._transport.is_closing():
            self._transport.resume_reading()

    def _accept(self, request: int, identity: Identity, hello: Hello) -> None:
        if hello.admin and self._state.list_holders is not None:
            self._welcome_admin(request, identity)
        else:
            self._welcome(request, identity, hello.channel)

    def _welcome(self, request: int, identity: Identity, channel: str) -> None:
        """Set up the request handlers for an authenticated client, and send WELCOME. Raises if there is no room."""
        seat = self._seat
        assert seat is not None
        has_room = seat.make_regular() or (identity.is_named_admin and seat.keep())
        if not has_room:
            raise seat.seating.refusal()

        security = self._state.security
        security.enter(identity, self._hang_up)
        self.identity = identity
        self._reader.max_bytes = self._limits.max_frame_bytes

        state = self._state
        driver = security.guard(state.driver, identity)

        # A client that reconnects continues the send order and the in-flight messages of its previous connection.
        order = state.order_of(identity.name, channel)
        order.switch_to(self.abort)
        self._tracker = state.in_flight_tracker.of(identity.name, channel)
        self._tracker.enter()

        written = None if self._ends_with_server() else state.driver.written
        self._requests = Requests(
            driver,
            self._answer,
            self.send_urgent,
            self._begin_storing,
            self._gate,
            state.metrics.errors,
            written,
            state.changed.set,
            order,
            state.returned,
            self._limits.max_frame_bytes - HEAD.size,
            self._tracker,
            state.handlers,
            partial(holder_id, identity.name, shares_directory=self.shares_directory),
        )

        welcome = self._greeting()
        has_quota = identity.usage is not None and identity.usage.quota.connections is not None
        welcome.pooling = not has_quota and not seat.is_spare
        self.send_frame(Kind.WELCOME, request, welcome.encoded())
        self._beat_every(self._limits.heartbeat)

    def _ends_with_server(self) -> bool:
        """Return whether the client runs in this process. The leases of such a client need not survive a crash."""
        return self.client == self._state.own

    def _greeting(self) -> Welcome:
        """Build the body of the WELCOME frame."""
        return self._state.welcome()

    # ---- administration ----------------------------------------------------------------------------------------------

    def _welcome_admin(self, request: int, identity: Identity) -> None:
        """Admit a connection that does not use the store. It needs no more than a spare seat."""
        self._state.security.enter(identity, self._hang_up, administers=True)
        self.identity = identity
        if self._seat is not None and self._seat.is_spare and identity.mask("") & Action.ADMIN:
            self._seat.keep()

        self.send_frame(Kind.WELCOME, request, self._greeting().encoded())
        self._beat_every(self._limits.heartbeat)

    def _take_admin_frame(self, identity: Identity, frame: Frame) -> None:
        if frame.kind == Kind.PING:
            self.send_frame(Kind.PONG, frame.request)
        elif frame.kind == Kind.PONG:
            self._goaway_received()
        elif frame.kind == Kind.CALL and self._admin_call is None:
            call = decode_body(frame.kind, frame.body)
            self._admin_call = detach("administration", self._answer_admin(frame.request, identity, call))
        else:
            raise ProtocolError("an admin connection takes one CALL at a time, and no other requests")

    async def _answer_admin(self, request: int, identity: Identity, call: Call) -> None:
        try:
            self.send_frame(Kind.RESULT, request, msgspec.msgpack.encode([await self._administer(identity, call)]))
        except Exception as failure:
            if not isinstance(failure, OMSRuntimeException):
                logger.exception("a request failed")
            self.send_frame(Kind.ERROR, request, Refusal.of(failure).encoded())
        finally:
            self._admin_call = None

    async def _administer(self, identity: Identity, call: Call) -> object:
        """Run an operation of a connection for administration, and return its result."""
        operation(call.operation, ("connection_holders",)).read_arguments(call.arguments)
        self._state.security.require(identity, Action.ADMIN, operation="see connections")

        assert self._state.list_holders is not None
        return self._state.list_holders()

    # ---- flow control ------------------------------------------------------------------------------------------------

    def _answer(self, kind: int, request: int, *pieces: bytes) -> None:
        """Send a response. It is buffered, unless it is large or the client may be blocked on it."""
        if kind in _AWAITED and len(pieces) == 1:
            self.send_urgent(kind, request, *pieces)
        else:
            self.send_frame(kind, request, *pieces)
        if len(pieces) > 1 or len(pieces[0]) > LARGE_BYTES:
            self.flush()  # now, so that the transport's buffer size reflects it

    def _begin_storing(self, size: int, arrived: float) -> Callable[[], None]:
        """Count a send against the window, and return the function to call when the send is answered."""
        self._storing += size
        if self._reading and self._storing > self._limits.window_bytes:
            self._update_flow_control()
        return partial(self._stored, size, arrived)

    def _stored(self, size: int, arrived: float) -> None:
        """Take an answered send out of the window, and resume reading if there is room again."""
        self._state.metrics.sends.observe(monotonic() - arrived)
        self._storing -= size
        if not self._storing:
            self._state.changed.set()
        if not self._reading:
            self._update_flow_control()

    def _update_flow_control(self) -> None:
        """Pause reading while the send window is full or the client is not reading; otherwise resume."""
        # Reading resumes only when half of the window is free, so that it does not pause again at once.
        limit = self._limits.window_bytes if self._reading else self._limits.window_bytes // 2
        should_read = self._storing <= limit and self._gate.client_reads
        if should_read == self._reading or self._transport.is_closing():
            return

        self._reading = should_read
        if not should_read:
            self._transport.pause_reading()
        elif self._backlog:
            self._loop.call_soon(self._handle_backlog)
        else:
            self._transport.resume_reading()

    def _handle_backlog(self) -> None:
        """Handle the backlog within the flow-control and per-iteration limits, then resume reading."""
        taken = 0
        try:
            while self._backlog and self._reading and taken < _FRAMES_PER_ITERATION:
                taken += 1
                self._dispatch(self._backlog.popleft())
        except ProtocolError as cause:
            self._backlog.clear()
            self._broken(cause)

        if self._backlog and self._reading:
            self._loop.call_soon(self._handle_backlog)
        elif self._reading and not self._transport.is_closing():
            self._transport.resume_reading()

    def _handshake_timeout(self) -> None:
        """Disconnect a client that has not been admitted in time."""
        what = "no HELLO" if self._authenticating is None else "the server could not admit the client"
        self._hang_up(error(Code.REQUEST_TIMEOUT, f"{what} within {self._limits.handshake} s"))

    def _broken(self, cause: ProtocolError) -> None:
        """Disconnect a client that has violated the protocol."""
        self._hang_up(error(Code.BAD_REQUEST, str(cause), next_step="Speak the protocol of spec/protocol.md"))

    def _beat(self) -> None:
        """Send a heartbeat, and drop a client that is silent or has stopped reading."""
        if not self._gate.client_reads and self._loop.time() - self._stuck_since > self._limits.stuck:
            logger.warning("disconnecting %s, which has stopped reading its responses", self.client)
            self._transport.abort()
            return
        super()._beat()

    def _hang_up(self, failure: OMSRuntimeException) -> None:
        """Send the client an error, and close the connection."""
        if not self._transport.is_closing():
            self.send_frame(Kind.ERROR, 0, Refusal.of(failure).encoded())
            self.close()

    def drain(self) -> None:
        """Send GOAWAY and stop delivering. The client can still settle its in-flight messages."""
        if self._requests is not None:
            self._requests.drain()
        self.send_frame(Kind.GOAWAY, 0, Goaway("the server is stopping").encoded())

        self._goaway_pending = True
        self.send_frame(Kind.PING, 0)  # the PONG follows every request sent before GOAWAY arrived
        self._loop.call_later(_GOAWAY_WAIT, self._goaway_received)

    def _goaway_received(self) -> None:
        """Record that the client has seen GOAWAY, or has had enough time to see it."""
        if self._goaway_pending:
            self._goaway_pending = False
            self._state.changed.set()

    @property
    def busy(self) -> bool:
        """Whether requests are pending or deliveries are in transit."""
        return self._goaway_pending or self._storing > 0 or (self._requests is not None and self._requests.busy)

    @property
    def uses_store(self) -> bool:
        """Whether the client was admitted to the store."""
        return self._requests is not None

    def disconnect(self) -> None:
        """Send the buffered responses and close without an error, so that the client retries its other requests."""
        self._reading = False
        self.close()

    def abort(self) -> None:
        """Close immediately and discard buffered frames."""
        self._backlog.clear()
        self._transport.abort()
