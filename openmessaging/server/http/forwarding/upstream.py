"""A follower's requests to the leader of one term."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Self
from urllib.parse import urlsplit

import aiohttp

from openmessaging.model.errors import Code, error
from openmessaging.server.http.forwarding import envelope
from openmessaging.server.http.forwarding.envelope import Addressee, Envelope
from openmessaging.server.http.problem import PROBLEM
from openmessaging.server.http.protocol.request import Request, Response

CONNECT_TIMEOUT = 5.0
"""Seconds for a connection to the leader, and for its answer to the first request."""
_WHOLE_BYTES = 64 << 10
"""A body up to this size is passed on in one piece. A larger one is read only once the leader asks for it."""
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class NotTaken(Exception):
    """The leader has not run the request, or running it again does no harm."""


class Unreachable(NotTaken):
    """This node cannot reach the leader's HTTP address. The client may be able to."""


class EarlierRelease(Unreachable):
    """The leader takes no forwarded requests."""


@dataclass(eq=False, repr=False)
class Upstream:
    """The leader of one term, at the base URL `url`. `_tls` gives the context for each connection."""

    to: Addressee
    url: str
    _secret: bytes
    _tls: Callable[[], ssl.SSLContext] | None
    _session: aiohttp.ClientSession

    def __post_init__(self) -> None:
        self._checked = False
        self._waits = Waits()

    def give_up(self) -> None:
        """End what still waits for this leader, which has been replaced and may never answer."""
        self._waits.end()

    def while_leading(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that ends with TimeoutError on `give_up`."""
        return self._waits.bounded()

    async def check(self) -> None:
        """Find out, once, that the address leads to this leader. Raises NotTaken.

        A refused TLS handshake or an early refusal can look like a connection that broke after a request had run. This
        request has no credentials and no effect.
        """
        if self._checked:
            return
        sealed = envelope.seal(self._secret, Envelope(self.to, "OPTIONS", "/healthz", {}, "unknown", "http", None))
        try:
            async with self.while_leading(), asyncio.timeout(CONNECT_TIMEOUT), await self._post(sealed, b"") as answer:
                await answer.read()
        except (aiohttp.ClientError, OSError) as cause:
            raise Unreachable(_described(cause)) from cause
        if envelope.HEADER in answer.headers:
            self._checked = True
        elif answer.status == 404:
            raise EarlierRelease("it runs an earlier release")
        else:
            raise _refusal(answer.status)

    async def exchange(self, request: Request) -> Response:
        """Pass a request on.

        Raises NotTaken; the body's error; OMSTimeOutException (`Code.FLUSH_TO_DISK_TIMED_OUT`) if the outcome is
        unknown.
        """
        body, length = request.body, request.headers.get("content-length", "")
        whole = body.complete or (length.isdecimal() and int(length) <= _WHOLE_BYTES)
        body.check()
        data = await body.read(body.limit) if whole else body.pieces()
        try:
            async with self.while_leading():
                return await self._response(await self._post(self._sealed(request), data))
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as cause:
            raise Unreachable(_described(cause)) from cause
        except (aiohttp.ClientError, OSError) as cause:
            body.check()
            self._checked = False
            if request.method in ("GET", "HEAD"):
                raise Unreachable(_described(cause)) from cause
            reason = f"node {self.to.node}, the leader, was lost before it answered; the request may have taken effect"
            step = (
                "Check whether it did. A queue with a deduplication window stores a send with an Idempotency-Key once"
            )
            raise error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step=step) from cause

    async def _response(self, answer: aiohttp.ClientResponse) -> Response:
        packed = answer.headers.get(envelope.HEADER)
        if packed is not None and answer.content_length is None and answer.status not in (204, 304):
            stream = ForwardedStream(self, answer)
            return Response(answer.status, envelope.unpack_headers(packed), stream, stream.close)
        async with answer:
            content = await answer.read()
        if packed is not None:
            return Response(answer.status, envelope.unpack_headers(packed), content)
        if answer.status in (envelope.MISDIRECTED, 403, 404):
            raise _refusal(answer.status)
        if answer.content_type == PROBLEM:  # of the leader's listener: it is full, or the head is too large
            return Response(answer.status, [("content-type", PROBLEM)], content)
        raise ConnectionError(f"a proxy answers {answer.status}")

    async def _post(self, sealed: str, data: bytes | AsyncIterator[bytes]) -> aiohttp.ClientResponse:
        """Always POST, which aiohttp never repeats by itself."""
        return await self._session.post(
            self.url + envelope.PATH,
            headers={envelope.HEADER: sealed},
            data=data,
            expect100=not isinstance(data, bytes),
            allow_redirects=False,
            ssl=self._tls() if self._tls else True,
        )

    async def upgrade(self, request: Request) -> tuple[bytes, Streams]:
        """Pass a WebSocket's handshake on. Returns the head of the response, and the connection. Raises NotTaken."""
        url = urlsplit(self.url)
        lines = f"GET {envelope.PATH} HTTP/1.1", f"host: {url.netloc}", "connection: upgrade", "upgrade: websocket"
        with contextlib.ExitStack() as undo:
            try:
                async with self.while_leading():
                    async with asyncio.timeout(CONNECT_TIMEOUT):
                        tls = self._tls() if self._tls else None
                        reader, writer = await asyncio.open_connection(url.hostname, url.port, ssl=tls)
                    undo.callback(writer.transport.abort)
                    writer.write("\r\n".join((*lines, f"{envelope.HEADER}: {self._sealed(request)}", "", "")).encode())
                    head = await reader.readuntil(b"\r\n\r\n")
            except (OSError, EOFError, asyncio.LimitOverrunError) as cause:
                raise Unreachable(_described(cause)) from cause
            if head.startswith(b"HTTP/1.1 %d" % envelope.MISDIRECTED):
                raise _refusal(envelope.MISDIRECTED)
            undo.pop_all()
        return head, (reader, writer)

    def _sealed(self, request: Request) -> str:
        target = f"{request.path}?{request.query_string}" if request.query_string else request.path
        peer = {"subject": request.peer.get("subject", ())} if request.peer else None
        wrapped = Envelope(self.to, request.method, target, request.headers, request.client, request.scheme, peer)
        return envelope.seal(self._secret, wrapped)


class Waits:
    """Waits that can be ended together."""

    def __init__(self) -> None:
        self.ended = False
        self._timeouts: set[asyncio.Timeout] = set()

    def end(self) -> None:
        """End all waits, and those to come."""
        self.ended = True
        for each in self._timeouts:
            if not each.expired():
                each.reschedule(0)

    @contextlib.asynccontextmanager
    async def bounded(self) -> AsyncIterator[None]:
        """A context that `end` ends with TimeoutError."""
        async with asyncio.timeout(0 if self.ended else None) as timeout:
            self._timeouts.add(timeout)
            try:
                yield
            finally:
                self._timeouts.discard(timeout)


class ForwardedStream:
    """The leader's streamed body. If that breaks off, an event stream ends, and any other raises ConnectionError."""

    def __init__(self, upstream: Upstream, answer: aiohttp.ClientResponse) -> None:
        self._upstream = upstream
        self._answer = answer
        self._waits = Waits()
        self.on_close: Callable[[], object] = lambda: None
        """Called once."""
        self.of_events = False

    def end(self) -> None:
        """Stop waiting for the leader."""
        self._waits.end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if self._waits.ended:
            raise StopAsyncIteration
        try:
            async with self._upstream.while_leading(), self._waits.bounded():
                piece = await self._answer.content.readany()
        except (aiohttp.ClientError, OSError) as cause:
            if not self.of_events:
                raise ConnectionError(f"the leader's response broke off: {_described(cause)}") from cause
            piece = b""
        if not piece:
            raise StopAsyncIteration
        return piece

    def close(self) -> None:
        """Disconnect from the leader, unless the stream has ended. Idempotent."""
        self._answer.close()
        on_close, self.on_close = self.on_close, lambda: None
        on_close()

    async def aclose(self) -> None:
        """See `close`."""
        self.close()


def _refusal(status: int) -> NotTaken:
    if status == envelope.MISDIRECTED:
        return NotTaken("it does not serve")
    return NotTaken(f"the server there answers {status}" + (" and is not of this cluster" if status < 500 else ""))


def _described(cause: BaseException) -> str:
    return str(cause) or "no answer"
