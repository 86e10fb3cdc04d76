"""Requests and responses, independent of the HTTP version."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import parse_qsl

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, bad_format, error
from openmessaging.server.http.protocol.compression import decoded

if TYPE_CHECKING:
    from openmessaging.endpoint.admission import Seat
    from openmessaging.endpoint.spi import Driver
    from openmessaging.server.http.app import Application

JSON = "application/json"
MSGPACK = "application/msgpack"
MAX_QUERY_FIELDS = 100


class Body:
    """An incoming request body, fed by a connection and read by one handler.

    Args:
        resume: called when the handler waits for more data.
    """

    __slots__ = ("_chunks", "_complete", "_failure", "_more", "_resume", "limit", "size", "started")

    def __init__(self, limit: int, resume: Callable[[], object]) -> None:
        self.limit = limit
        self.size = 0
        """Bytes so far."""
        self.started = False
        """Whether a handler has started reading."""
        self._chunks: list[bytes] = []
        self._complete = False
        self._failure: OMSRuntimeException | None = None
        self._more: asyncio.Future[None] | None = None
        self._resume = resume

    @property
    def complete(self) -> bool:
        """Whether the whole body has arrived."""
        return self._complete

    def feed(self, data: bytes) -> None:
        """Append received data."""
        self.size += len(data)
        if self.size > self.limit:
            self.fail(too_large(self.limit))
        elif self._failure is None:
            self._chunks.append(data)
            self._wake()

    def end(self) -> None:
        """Mark the body as complete."""
        self._complete = True
        self._wake()

    def fail(self, failure: OMSRuntimeException) -> None:
        """Make `read` raise `failure`."""
        self._chunks.clear()
        self._failure = failure
        self._wake()

    def _wake(self) -> None:
        if self._more is not None and not self._more.done():
            self._more.set_result(None)

    def check(self) -> None:
        """Raise the error that has ended the body, if there is one."""
        if self._failure is not None:
            raise self._failure

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yield the body from its start, as it arrives. Raises as `read`."""
        self.started, taken = True, 0
        while True:
            self.check()
            if taken < len(self._chunks):
                taken += 1
                yield self._chunks[taken - 1]
            elif self._complete:
                return
            else:
                await self._arrival()

    def _arrival(self) -> asyncio.Future[None]:
        self._resume()
        self._more = asyncio.get_running_loop().create_future()
        return self._more

    async def read(self, limit: int) -> bytes:
        """Read the whole body.

        Raises OMSMessageFormatException (`Code.MESSAGE_BODY_TOO_LARGE`) beyond `limit` bytes, OMSTimeOutException
        (`Code.REQUEST_TIMEOUT`).
        """
        if limit < self.limit:
            self.limit = limit
            if self.size > limit:
                self.fail(too_large(limit))
        self.started = True
        while self._failure is None and not self._complete:
            await self._arrival()
        if self._failure is not None:
            raise self._failure
        chunks = self._chunks
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)


@lru_cache(maxsize=1024)
def preferred(accept: str) -> str | None:
    """JSON or MessagePack, by a request's Accept; None when neither is acceptable."""
    if not accept:
        return JSON
    weights: dict[str, float] = {}
    for part in accept.lower().split(","):
        name, *parameters = (each.strip() for each in part.split(";"))
        weight = next((each[2:] for each in parameters if each.startswith("q=")), "1")
        try:
            weights[name] = float(weight)
        except ValueError:
            weights[name] = 0.0
    general = weights.get("application/*", weights.get("*/*", 0.0))
    json, binary = weights.get(JSON, general), weights.get(MSGPACK, 0.0)
    if max(json, binary) <= 0:
        return None
    return MSGPACK if binary > json or (binary == json and JSON not in weights) else JSON


class Request:
    """One request.

    Handlers get it from the routing table, which sets `params`, `query` and `input` as the route declares them.
    """

    __slots__ = (
        "app",
        "body",
        "client",
        "driver",
        "forwarded",
        "headers",
        "identity",
        "input",
        "method",
        "params",
        "path",
        "peer",
        "query",
        "query_string",
        "scheme",
        "seat",
    )

    def __init__(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        body: Body,
        client: str,
        scheme: str,
        peer: Mapping[str, Any] | None = None,
    ) -> None:
        self.method = method
        """Upper case."""
        path, _, self.query_string = target.partition("?")
        self.path = path
        """As it was sent, percent-encoded."""
        self.headers = headers
        """Keyed by lower-case name; repeated headers are joined with commas."""
        self.body = body
        self.client = client
        """Address of the client, empty for a Unix socket."""
        self.scheme = scheme
        """`http` or `https`."""
        self.peer = peer
        """The client's certificate, as the ssl module gives it."""
        self.forwarded = False
        """Whether a follower has passed it on. It is not passed on again."""
        self.seat: Seat | None = None
        """The place of its connection in the listener; None in a mounted dashboard."""
        self.params: dict[str, str] = {}
        """Decoded path parameters."""
        self.query: Any = None
        """The query as the type that the route declares."""
        self.input: Any = None
        """The body as the type that the route declares."""
        self.app: Application
        self.driver: Driver
        """Enforces the client's permissions."""
        self.identity: Any = None
        """The authenticated client."""

    @property
    def content_type(self) -> str:
        """The media type of the body, in lower case, without parameters."""
        return self.headers.get("content-type", "").partition(";")[0].strip().lower()

    def accepts(self, media_type: str) -> bool:
        """Whether the client names a media type as acceptable, other than by a wildcard."""
        return any(
            part.partition(";")[0].strip().lower() == media_type for part in self.headers.get("accept", "").split(",")
        )

    @property
    def binary(self) -> bool:
        """Whether to respond in MessagePack."""
        return preferred(self.headers.get("accept", "")) == MSGPACK

    def query_pairs(self) -> list[tuple[str, str]]:
        """The names and values of the query, decoded. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
        try:
            return parse_qsl(
                self.query_string, keep_blank_values=True, errors="strict", max_num_fields=MAX_QUERY_FIELDS
            )
        except ValueError as cause:
            raise bad_argument(f"the query cannot be read: {cause}", field="query") from cause

    def query_fields(self) -> dict[str, str]:
        """The fields of the query, decoded.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for one that is given twice.
        """
        fields: dict[str, str] = {}
        if self.query_string:
            for name, value in self.query_pairs():
                if name in fields:
                    raise bad_argument(f"{name} is given twice", next_step="Give it once", field=name)
                fields[name] = value
        return fields

    async def read_body(self, limit: int | None = None) -> bytes:
        """The body, decompressed as its Content-Encoding says, at most `limit` bytes before and after.

        Raises OMSMessageFormatException (`Code.MESSAGE_BODY_TOO_LARGE`) over the limit; OMSRuntimeException
        (`Code.BAD_PARAMETER`) for damaged bytes, `Code.REQUEST_TIMEOUT`; UnsupportedMedia for an unknown encoding.
        """
        limit = self.app.limits.max_body_bytes if limit is None else limit
        data = await self.body.read(limit)
        encoding = self.headers.get("content-encoding")
        if not encoding:
            return data
        return await asyncio.to_thread(decoded, encoding, data, limit)


class Stream(Protocol):
    """A streamed response body. It raises ConnectionError if its source breaks off."""

    def __aiter__(self) -> AsyncIterator[bytes]: ...

    async def aclose(self) -> None:
        """Release what it holds."""
        ...


class Response(msgspec.Struct):
    """A response. `body` is bytes or a stream of chunks (server-sent events, large listings)."""

    status: int = 200
    headers: list[tuple[str, str]] = []
    """Names in lower case. Length and date are added."""
    body: bytes | Stream = b""
    undelivered: Callable[[], object] | None = None
    """Called if the client disconnects before the response is sent."""


def respond(request: Request, value: Any, status: int = 200, headers: list[tuple[str, str]] | None = None) -> Response:
    """Build a JSON response, or MessagePack if the client prefers it."""
    if request.binary:
        return Response(status, [("content-type", MSGPACK), *(headers or ())], msgspec.msgpack.encode(value))
    return Response(status, [("content-type", JSON), *(headers or ())], msgspec.json.encode(value))


def too_large(limit: int) -> OMSRuntimeException:
    """The error for a body over a limit in bytes."""
    step = "Send less at once"
    reason = f"the body of the request has more than {limit:,} bytes"
    return error(Code.MESSAGE_BODY_TOO_LARGE, reason, next_step=step, field="body")


def invalid_body(reason: str) -> OMSRuntimeException:
    """Build the error for a malformed body."""
    return bad_format("body", reason, next_step="See /v1/openapi.json")
