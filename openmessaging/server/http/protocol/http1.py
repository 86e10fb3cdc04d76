"""HTTP/1.1 connections."""

from __future__ import annotations

import asyncio
import contextlib
import http
import math
import time
from collections import deque
from collections.abc import Mapping
from email.utils import formatdate
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import httptools

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.server.http.problem import HttpError, problem
from openmessaging.server.http.protocol.flow_control import FlowControl
from openmessaging.server.http.protocol.request import Body, Request, Response
from openmessaging.system.supervisor import report_failure

if TYPE_CHECKING:
    from openmessaging.server.http.listener import HttpListener

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_UNREAD_BYTES = 256 << 10
"""Body bytes buffered before a handler starts reading."""
_PIPELINED = 16
"""Pipelined requests at which reading pauses."""
MAX_FIELDS = 500
"""Maximum headers per request."""
_LINGER = 2.0
"""Seconds for which the rest of a refused body is discarded, so that the client can read the error."""


class _Waiting(NamedTuple):
    request: Request
    keep_alive: bool
    http10: bool
    """HTTP/1.0 has no chunked encoding and needs an explicit keep-alive header."""


class Http1(FlowControl):
    """One HTTP/1.1 connection."""

    def __init__(self, listener: HttpListener) -> None:
        super().__init__(listener)
        self._parser = httptools.HttpRequestParser(self)
        self._transport: asyncio.Transport = None  # type: ignore[assignment] # set once connected
        self._client = ""
        self._scheme = "http"
        self._peer: Mapping[str, Any] | None = None
        self._first: bytes | None = b""
        """Bytes buffered until the HTTP version is known."""
        self._url = b""
        self._headers: dict[str, str] = {}
        self._head_bytes = self._fields = 0
        self._in_head = False
        self._more_bytes = 0
        """Bytes of an incomplete head received after its first packet."""
        self._receiving: Request | None = None
        """The request whose body is being received."""
        self._body_bytes = 0
        """This connection's share of the listener's `body_bytes`."""
        self._continue = False
        """Whether the client is waiting for `100 Continue`."""
        self._upgrade: Request | None = None
        self._queue: deque[_Waiting] = deque()
        self._task: asyncio.Task[None] | None = None
        self._refused: OMSRuntimeException | None = None
        """A parse error to report after the queued requests."""
        self._ending = False
        """Whether to close after the queued requests."""
        self._lingering = False
        self._streaming = False

    # ---- transport callbacks -----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client. A full server refuses it once it has sent a request that is not an operator's."""
        self._transport = cast(asyncio.Transport, transport)
        self._client, self._scheme, self._peer = self._listener.about(self._transport)
        self.deadline = self._loop.time() + self._limits.head
        if self._listener.closing:
            stopping = error(Code.SERVICE_NOT_AVAILABLE, "the server is stopping", next_step="Try another host")
            self._transport.write(closing_problem(stopping))
            self._transport.close()
        else:
            self._listener.admit(self, self._client, self._evict)

    def _evict(self, refusal: OMSRuntimeException) -> None:
        is_between_responses = self._task is None and self._transport.get_protocol() is self
        if is_between_responses and not self._transport.is_closing():
            self._transport.write(closing_problem(refusal))
        self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Parse incoming bytes."""
        if self._lingering or self._refused is not None or self._transport.is_closing():
            return
        if self._first is not None:
            data = self._first + data
            if _PREFACE.startswith(data[: len(_PREFACE)]):
                self._first = data
                if len(data) >= len(_PREFACE):
                    self._listener.upgrade_to_http2(self, self._transport, data)
                return
            self._first = None
        before = self._headers
        try:
            if self._parse(data):
                return
        except httptools.HttpParserCallbackError as cause:
            failure = cause.__context__
            self._refuse(failure if isinstance(failure, OMSRuntimeException) else error(Code.BAD_REQUEST, "not HTTP"))
            return
        except httptools.HttpParserError as cause:
            self._refuse(
                error(Code.BAD_REQUEST, f"this is not HTTP/1.1: {cause}", next_step="Speak HTTP/1.1 or HTTP/2")
            )
            return
        if self._in_head:
            self._more_bytes = self._more_bytes + len(data) if self._headers is before else 0
            if self._more_bytes > self._limits.max_head_bytes:
                self._refuse(_head_too_large(self._limits.max_head_bytes))
        elif self._receiving is not None:
            self.deadline = self._loop.time() + self._limits.stalled
            body = self._receiving.body
            if body.size > _UNREAD_BYTES and not body.started:
                self._pause()

    def _parse(self, data: bytes) -> bool:
        """Parse requests; return True if the connection became a WebSocket.

        httptools treats every request with Upgrade as having no body. Upgrades other than WebSocket are ignored (RFC
        9110, 7.8), so their head is parsed again without that header.
        """
        rest: bytes | memoryview = data
        while True:
            try:
                self._parser.feed_data(rest)
                return False
            except httptools.HttpParserUpgrade as stop:
                rest = memoryview(rest)[stop.args[0] :]
                if self._upgrade is not None:
                    self._upgraded(self._upgrade, bytes(rest))
                    return True
                head = self._head_without_upgrade()
                self._parser = httptools.HttpRequestParser(self)
                self._parser.feed_data(head)

    def eof_received(self) -> bool:
        """Handle a half-close: answer complete requests, but end long polls and streams."""
        if self._task is not None and (self._streaming or self._listener.is_waiting(self._task)):
            return False
        if self._receiving is not None:
            self._receiving.body.fail(error(Code.BAD_REQUEST, "the connection ended within the body", field="body"))
        self._ending = True
        return self._task is not None

    def _reads_again(self) -> None:
        self.deadline = math.inf if self._task is not None else self._loop.time() + self._limits.idle

    def connection_lost(self, failure: Exception | None) -> None:  # noqa: ARG002 - the interface's
        """Cancel the running request and release its buffers."""
        self._listener.discard(self)
        if self._writable is not None:
            self._writable.cancel()
        self._receiving = None
        self._release(self._body_bytes)
        if self._task is not None:
            self._task.cancel()

    def _release(self, size: int) -> None:
        """Stop counting bytes of bodies, unless the end of the connection has released them."""
        size = min(size, self._body_bytes)
        self._body_bytes -= size
        self._listener.body_bytes -= size

    # ---- parser callbacks --------------------------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Start a request."""
        self._url = b""
        self._headers = {}
        self._head_bytes = self._fields = 0
        self._in_head = True
        if self._task is None:
            self.deadline = self._loop.time() + self._limits.head

    def on_url(self, url: bytes) -> None:
        """Collect a piece of the request target."""
        self._url += url
        if len(self._url) > self._limits.max_head_bytes:
            raise _head_too_large(self._limits.max_head_bytes)

    def on_header(self, name: bytes, value: bytes) -> None:
        """Collect a header."""
        self._head_bytes += len(name) + len(value)
        self._fields += 1
        if self._head_bytes > self._limits.max_head_bytes or self._fields > MAX_FIELDS:
            raise _head_too_large(self._limits.max_head_bytes)
        if not self._in_head:
            return  # trailers are ignored
        key, text = name.decode("latin-1").lower(), value.decode("latin-1")
        before = self._headers.get(key)
        self._headers[key] = text if before is None else f"{before}, {text}"

    def on_headers_complete(self) -> None:
        """Validate the head and queue the request."""
        self._in_head = False
        headers, parser = self._headers, self._parser
        method, http10 = parser.get_method().decode("latin-1"), parser.get_http_version() == "1.0"
        upgrade = parser.should_upgrade()
        if upgrade and method == "CONNECT":
            raise error(Code.BAD_REQUEST, "CONNECT is not supported: this is not a proxy")
        if upgrade and not (method == "GET" and not http10 and _is_for_websocket(headers)):
            return  # read again, see `_parse`
        if headers.get("transfer-encoding", "chunked").lower() != "chunked":
            step = "Use Content-Encoding for a compressed body"
            reason = "only the chunked transfer coding is supported"
            raise HttpError(501, Code.BAD_REQUEST, reason, next_step=step, kind=ErrorKind.UNSUPPORTED)
        host = headers.get("host")
        if (host is None and not http10) or (host is not None and "," in host):
            raise error(
                Code.BAD_REQUEST, "exactly one Host header is required", next_step="Send one Host header", field="host"
            )
        target = self._url.decode("latin-1")
        if not target.startswith("/"):
            target = self._absolute(target)
        body = Body(self._limits.max_body_bytes, self._request_body)
        request = Request(method, target, headers, body, self._client, self._scheme, self._peer)
        request.seat = self.seat
        if headers.get("content-length", "0").isdigit() and int(headers.get("content-length", 0)) > body.limit:
            reason = f"the body has more than {body.limit:,} bytes"
            body.fail(error(Code.MESSAGE_BODY_TOO_LARGE, reason, next_step="Send less at once"))
        if upgrade:
            self._upgrade = request
            return
        self._continue = not http10 and headers.get("expect", "").lower() == "100-continue"
        self._receiving = request
        self._queue.append(_Waiting(request, parser.should_keep_alive(), http10))
        if self._task is None:
            self._task = self._loop.create_task(self._work())
        elif len(self._queue) >= _PIPELINED:
            self._pause()

    def _absolute(self, target: str) -> str:
        """Return the path of an absolute target. Its host replaces the Host header (RFC 9112, 3.2.2)."""
        _, mark, place = target.partition("://")
        if not mark:
            return "/" + target
        host, _, path = place.partition("/")
        self._headers["host"] = host.partition("?")[0]
        return "/" + (path or host[len(self._headers["host"]) :])

    def _head_without_upgrade(self) -> bytes:
        """Rebuild the last request head without its Upgrade header."""
        lines = [b"%b %b HTTP/%b" % (self._parser.get_method(), self._url, self._parser.get_http_version().encode())]
        lines += [f"{name}: {value}".encode("latin-1") for name, value in self._headers.items() if name != "upgrade"]
        return b"\r\n".join(lines) + b"\r\n\r\n"

    def on_body(self, data: bytes) -> None:
        """Collect a piece of the body."""
        if self._receiving is not None:
            self._continue = False
            listener = self._listener
            listener.body_bytes += len(data)
            self._body_bytes += len(data)
            body = self._receiving.body
            body.feed(data)
            if listener.body_bytes > self._limits.max_bodies_bytes:
                body.fail(error(Code.STORAGE_SERVICE_BUSY, "too many bodies at once", next_step="Try again later"))

    def on_message_complete(self) -> None:
        """Mark the body as complete."""
        if self._receiving is not None:
            self._receiving.body.end()
            self._receiving = None
            self._continue = False
            self.deadline = math.inf

    # ---- responses ---------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        while self._queue:
            request, keep_alive, http10 = self._queue.popleft()
            try:
                response = await self._listener.app.respond(request)
                if self._transport.is_closing():
                    if response.undelivered is not None:
                        response.undelivered()
                    return
                last = not keep_alive or not request.body.complete or self._listener.closing
                last = last or (self.seat.is_spare and not self.seat.is_kept)
                if http10:
                    last = last or not isinstance(response.body, bytes)
                    if not last:
                        response.headers = [*response.headers, ("connection", "keep-alive")]
                await self._write(request.method, response, last, chunked=not http10)
            except Exception as failure:
                if not isinstance(failure, ConnectionError):
                    report_failure("http-response", failure)
                self._transport.abort()
                return
            finally:
                if request is not self._receiving:
                    self._release(request.body.size)
            if last:
                self._close(linger=not request.body.complete)
                return
            self._resume()
        self._task = None
        self.deadline = self._loop.time() + self._limits.idle
        if self._refused is not None:
            self._refuse(self._refused)
        elif self._ending:
            self._close()

    async def _write(self, method: str, response: Response, last: bool, *, chunked: bool) -> None:
        """Send a response. An unchunked stream is ended by closing the connection."""
        body = response.body
        without = response.status in (204, 304)
        bare = method == "HEAD" or without
        if isinstance(body, bytes):
            head = head_of(response, None if without else len(body), last)
            self._transport.write(head if bare else head + body)
            if self._writable is not None:
                await self._writable
            return
        self._transport.write(head_of(response, -1 if chunked else None, last))
        if bare:
            await body.aclose()
            return
        self._streaming = True
        async with contextlib.aclosing(body):
            async for piece in body:
                if piece:
                    self._transport.write(b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece)
                    if self._writable is not None:
                        await self._writable
        if chunked:
            self._transport.write(b"0\r\n\r\n")
        self._streaming = False

    def _refuse(self, failure: OMSRuntimeException) -> None:
        """Report a parse error after the pending responses, then close."""
        if self._receiving is not None:
            self._receiving.body.fail(failure)  # the handler reports it
        elif self._task is not None:
            self._refused = failure
        if self._task is None:
            self._transport.write(closing_problem(failure))
            self._close(linger=True)

    def _close(self, *, linger: bool = False) -> None:
        if not linger:
            self._transport.close()
        elif not self._transport.is_closing():
            self._lingering = True
            self._resume()
            self._loop.call_later(_LINGER, self._transport.close)
            if self._transport.can_write_eof():
                try:
                    self._transport.write_eof()
                except OSError:  # the client has left
                    self._transport.abort()

    def _request_body(self) -> None:
        """Request more of the body for a waiting handler."""
        if self._continue:
            self._continue = False
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        self._resume()

    def _upgraded(self, request: Request, rest: bytes) -> None:
        self._upgrade = None
        if self._task is not None:
            self._refuse(error(Code.BAD_REQUEST, "cannot upgrade to WebSocket while earlier requests are pending"))
            return
        if not self.seat.make_regular():
            self._refuse(self.seat.seating.refusal())
            return
        self._listener.upgrade_to_websocket(self, self._transport, request, rest)

    # ---- called by the listener --------------------------------------------------------------------------------------

    def overdue(self) -> None:
        """Handle an expired deadline."""
        now = self._loop.time()
        if self._writable is not None:
            self._transport.abort()
        elif self._receiving is not None and self._task is not None:
            self.deadline = now + self._limits.stalled
            self._receiving.body.fail(
                error(Code.REQUEST_TIMEOUT, f"no body data received for {self._limits.stalled} s")
            )
        elif self._in_head:
            self._refuse(error(Code.REQUEST_TIMEOUT, f"no complete request within {self._limits.head} s"))
        else:
            self._transport.close()

    def drain(self) -> None:
        """Close once the pending requests are answered."""
        if self._task is None and not self._in_head:
            self._transport.close()


_STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in http.HTTPStatus}
_date: tuple[int, str] = (0, "")


def date_now() -> str:
    """Return the current value of the Date header."""
    global _date
    now = int(time.time())
    if _date[0] != now:
        _date = now, formatdate(now, usegmt=True)
    return _date[1]


def head_of(response: Response, length: int | None, closing: bool) -> bytes:
    """Encode a response head. A `length` of -1 means chunked; None omits the length."""
    lines = [_STATUS_LINES.get(response.status) or f"HTTP/1.1 {response.status} \r\n"]
    lines += [f"{name}: {value}\r\n" for name, value in response.headers]
    if length == -1:
        lines.append("transfer-encoding: chunked\r\n")
    elif length is not None:
        lines.append(f"content-length: {length}\r\n")
    lines.append(f"date: {date_now()}\r\nconnection: close\r\n\r\n" if closing else f"date: {date_now()}\r\n\r\n")
    return "".join(lines).encode("latin-1", "replace")


def closing_problem(failure: BaseException) -> bytes:
    """Encode the whole response for an error after which the connection closes."""
    response = problem(failure)
    assert isinstance(response.body, bytes)
    return head_of(response, len(response.body), True) + response.body


def _is_for_websocket(headers: Mapping[str, str]) -> bool:
    """Whether an upgrade request is a WebSocket handshake, which has no body."""
    bare = "transfer-encoding" not in headers and headers.get("content-length", "0").strip("0") == ""
    return bare and "websocket" in (name.strip().lower() for name in headers["upgrade"].split(","))


def _head_too_large(limit: int) -> OMSRuntimeException:
    reason = f"the request line and headers have more than {limit:,} bytes, or {MAX_FIELDS} fields"
    return error(Code.MESSAGE_HEADER_TOO_LARGE, reason)
