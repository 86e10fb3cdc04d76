"""HTTP/2 connections."""

from __future__ import annotations

import asyncio
import contextlib
import math
import struct
from typing import TYPE_CHECKING, Any

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings

from openmessaging.model.errors import Code, error
from openmessaging.server.http.problem import logger, problem
from openmessaging.server.http.protocol.flow_control import FlowControl
from openmessaging.server.http.protocol.http1 import MAX_FIELDS, date_now
from openmessaging.server.http.protocol.request import Body, Request, Response
from openmessaging.system.supervisor import report_failure

if TYPE_CHECKING:
    from openmessaging.server.http.listener import HttpListener

_WINDOW_BYTES = 1 << 20
"""Flow-control window: body bytes buffered per stream before a handler starts reading."""
_RESETS = 1000
"""Stream resets allowed per connection, in excess of answered streams."""
_ANY = (1 << 31) - 1
"""The highest possible stream id."""


class _Stream:
    __slots__ = ("expects", "request", "task", "unread")

    def __init__(self, request: Request) -> None:
        self.request = request
        self.expects = request.headers.get("expect", "").lower() == "100-continue"
        """Whether the client is waiting for `100 Continue`."""
        self.task: asyncio.Task[None] | None = None
        self.unread = 0
        """Received bytes not yet credited to the window."""


class Http2(FlowControl):
    """One HTTP/2 connection."""

    def __init__(self, listener: HttpListener, transport: asyncio.Transport) -> None:
        super().__init__(listener)
        self._transport = transport
        self._client, self._scheme, self._peer = listener.about(transport)
        self._http = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding="latin-1", logger=None)
        )
        self._http.local_settings = h2.settings.Settings(
            client=False,
            initial_values={
                h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS: self._limits.max_streams,
                h2.settings.SettingCodes.MAX_HEADER_LIST_SIZE: self._limits.max_head_bytes,
                h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES,
                h2.settings.SettingCodes.ENABLE_PUSH: 0,
            },
        )
        self._http.initiate_connection()
        self._http.increment_flow_control_window(_WINDOW_BYTES * 4)
        self._streams: dict[int, _Stream] = {}
        self._window = asyncio.Event()
        self._resets = 0
        self._starved = 0
        """Responses blocked by the client's window."""
        self._draining = False
        self._last = _ANY
        """The last stream id to be served."""
        self._goaway_delivered = False
        """Whether GOAWAY has had time to arrive."""
        self.deadline = self._loop.time() + self._limits.head

    # ---- transport callbacks -----------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Process incoming frames."""
        try:
            events = self._http.receive_data(data)
        except h2.exceptions.ProtocolError as cause:
            logger.debug("%s breaks HTTP/2: %r", self._client, cause)
            self._flush()
            self._transport.close()
            return
        for event in events:
            self._take(event)
        self._flush()
        self._update_deadline()

    def eof_received(self) -> bool:
        """Close the connection."""
        return False

    def _reads_again(self) -> None:
        self._update_deadline()

    def connection_lost(self, failure: Exception | None) -> None:  # noqa: ARG002 - the interface's
        """Cancel all streams."""
        self._listener.discard(self)
        if self._writable is not None:
            self._writable.cancel()
        for number in list(self._streams):
            self._drop(number)

    # ---- events ----------------------------------------------------------------------------------------------------

    def _take(self, event: Any) -> None:
        if isinstance(event, h2.events.RequestReceived):
            self._begin(event)
        elif isinstance(event, h2.events.DataReceived):
            self._data(event)
        elif isinstance(event, h2.events.StreamEnded):
            stream = self._streams.get(event.stream_id)
            if stream is not None:
                stream.request.body.end()
        elif isinstance(event, h2.events.StreamReset):
            self._drop(event.stream_id)
            self._resets += 1
            if self._resets > _RESETS:
                self._end(h2.errors.ErrorCodes.ENHANCE_YOUR_CALM)
        elif isinstance(event, h2.events.WindowUpdated | h2.events.RemoteSettingsChanged):
            self._window.set()
        elif isinstance(event, h2.events.ConnectionTerminated):
            self._transport.close()

    def _begin(self, event: Any) -> None:
        number = event.stream_id
        method = target = ""
        headers: dict[str, str] = {}
        if number > self._last:
            self._reset(number, h2.errors.ErrorCodes.REFUSED_STREAM)
            return
        for name, value in event.headers:
            if name == ":method":
                method = value
            elif name == ":path":
                target = value
            elif name in (":authority", "host"):
                headers["host"] = value  # h2 checks that they are equal
            elif not name.startswith(":"):
                before = headers.get(name)
                between = "; " if name == "cookie" else ", "
                headers[name] = value if before is None else f"{before}{between}{value}"
        body = Body(self._limits.max_body_bytes, lambda: self._read(number))
        if len(event.headers) > MAX_FIELDS:
            self._reset(number, h2.errors.ErrorCodes.PROTOCOL_ERROR)
            return
        request = Request(method, target or "/", headers, body, self._client, self._scheme, self._peer)
        request.seat = self.seat
        stream = self._streams[number] = _Stream(request)
        stream.task = self._loop.create_task(self._work(number, stream))

    def _data(self, event: Any) -> None:
        stream = self._streams.get(event.stream_id)
        size = event.flow_controlled_length
        if stream is None:
            self._credit(event.stream_id, size)
            return
        stream.expects = False
        body = stream.request.body
        self._listener.body_bytes += len(event.data)
        body.feed(event.data)
        if self._listener.body_bytes > self._limits.max_bodies_bytes:
            body.fail(error(Code.STORAGE_SERVICE_BUSY, "too many bodies at once", next_step="Try again later"))
        stream.unread += size
        if body.started:
            self._read(event.stream_id)

    def _read(self, number: int) -> None:
        """Open the window for a handler that is reading the body."""
        stream = self._streams.get(number)
        if stream is None:
            return
        if stream.expects:
            stream.expects = False
            self._http.send_headers(number, [(":status", "100")])
            self._flush()
        if stream.unread:
            size, stream.unread = stream.unread, 0
            self._credit(number, size)
            self._flush()

    def _credit(self, number: int, size: int) -> None:
        # The stream or the connection may be closed.
        with contextlib.suppress(h2.exceptions.ProtocolError, KeyError, ValueError):
            if size:
                self._http.acknowledge_received_data(size, number)

    def _drop(self, number: int) -> None:
        """Remove a stream and cancel its handler."""
        stream = self._streams.pop(number, None)
        if stream is not None:
            self._listener.body_bytes -= stream.request.body.size
            if stream.unread:
                self._credit(number, stream.unread)
            if stream.task is not None:
                stream.task.cancel()
            self._window.set()

    # ---- responses ---------------------------------------------------------------------------------------------------

    async def _work(self, number: int, stream: _Stream) -> None:
        request = stream.request
        try:
            response = await self._listener.app.respond(request)
        except Exception as failure:  # The client would otherwise wait for ever.
            response = problem(failure)

        if self._transport.is_closing() or number not in self._streams:
            if response.undelivered is not None:
                response.undelivered()
            return
        try:
            await self._answer(number, request, response)
        except h2.exceptions.ProtocolError, ConnectionError:  # the client closed the stream, or its source broke off
            self._reset(number)
        except Exception as failure:
            report_failure("http-response", failure)
            self._reset(number)
        finally:
            self._resets = max(0, self._resets - 1)
            stream.task = None
            self._drop(number)
            self._flush()
            self._update_deadline()

    async def _answer(self, number: int, request: Request, response: Response) -> None:
        body = response.body
        headers = [(":status", str(response.status)), *response.headers, ("date", date_now())]
        if isinstance(body, bytes) and response.status not in (204, 304):
            headers.append(("content-length", str(len(body))))
        empty = request.method == "HEAD" or response.status in (204, 304) or body == b""
        self._http.send_headers(number, headers, end_stream=empty)
        if not empty:
            if isinstance(body, bytes):
                await self._send(number, body)
            else:
                self._flush()
                async with contextlib.aclosing(body):
                    async for piece in body:
                        await self._send(number, piece)
            self._http.end_stream(number)
        elif not isinstance(body, bytes):
            await body.aclose()
        if not request.body.complete:
            self._flush()
            self._http.reset_stream(number, h2.errors.ErrorCodes.NO_ERROR)

    async def _send(self, number: int, data: bytes) -> None:
        at = 0
        while at < len(data):
            size = min(self._http.local_flow_control_window(number), self._http.max_outbound_frame_size)
            if size <= 0:
                self._flush()
                self._window.clear()
                self.deadline = self._loop.time() + self._limits.stalled
                self._starved += 1
                try:
                    await self._window.wait()
                finally:
                    self._starved -= 1
                continue
            self._http.send_data(number, data[at : at + size])
            at += size
            if self._writable is not None:
                await self._writable
        self._flush()
        if self._writable is not None:
            await self._writable

    def _reset(self, number: int, code: h2.errors.ErrorCodes = h2.errors.ErrorCodes.INTERNAL_ERROR) -> None:
        with contextlib.suppress(h2.exceptions.ProtocolError):
            self._http.reset_stream(number, code)

    def _flush(self) -> None:
        data = self._http.data_to_send()
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def _update_deadline(self) -> None:
        """Set the idle or request-body deadline. While draining, close once no streams are left."""
        now = self._loop.time()
        if not self._streams:
            if self._draining:
                self._send_goaway()
            if self._goaway_delivered:
                self._transport.close()
            self.deadline = now + self._limits.idle
        elif self._writable is None and not self._starved:
            incomplete = any(not stream.request.body.complete for stream in self._streams.values())
            self.deadline = now + self._limits.stalled if incomplete else math.inf

    def _end(self, code: h2.errors.ErrorCodes) -> None:
        with contextlib.suppress(h2.exceptions.ProtocolError):
            self._http.close_connection(code)
        self._flush()
        self._transport.close()

    # ---- called by the listener --------------------------------------------------------------------------------------

    def overdue(self) -> None:
        """Handle an expired deadline."""
        incomplete = [stream for stream in self._streams.values() if not stream.request.body.complete]
        if self._writable is not None or (self._streams and not incomplete):
            self._transport.abort()
        elif incomplete:
            self.deadline = self._loop.time() + self._limits.stalled
            for stream in incomplete:
                stream.request.body.fail(
                    error(Code.REQUEST_TIMEOUT, f"no body data received for {self._limits.stalled} s")
                )
        else:
            self.drain()

    def drain(self) -> None:
        """Send GOAWAY and close once the pending requests are answered.

        GOAWAY names the last accepted stream (RFC 9113, 6.8); later ones are refused and safe to retry elsewhere. It is
        sent between requests if possible, because many clients also abort running requests on it.
        """
        if not self._draining:
            self._draining = True
            self._loop.call_later(self._listener.timing.round_trip, self._send_goaway)
            self._update_deadline()

    def _send_goaway(self) -> None:
        if self._last == _ANY and not self._transport.is_closing():
            self._last = self._http.highest_inbound_stream_id
            self._flush()
            # Encoded here because h2 would close all streams.
            frame = struct.pack(">III", 0, self._last, h2.errors.ErrorCodes.NO_ERROR)
            self._transport.write(b"\0\0\x08\x07\0" + frame)
            self._loop.call_later(self._listener.timing.round_trip, self._after_goaway)

    def _after_goaway(self) -> None:
        self._goaway_delivered = True
        self._update_deadline()
