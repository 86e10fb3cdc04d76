"""The source that receives HTTP requests."""

from __future__ import annotations

import asyncio
import errno
import hmac
import logging
from base64 import b64encode
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal
from uuid import uuid4

from aiohttp import web
from msgspec import Meta

from openmessaging.connectors.interface import Checkpoint, ConnectException, Context, RetriableException, Secret
from openmessaging.model.access_point import is_loopback
from openmessaging.records.record import Record
from openmessaging.records.typed_json import loads

logger = logging.getLogger("openmessaging.connect")

MAX_REQUESTS = 128
"""Requests that may be in progress. It bounds the memory while the queue is unavailable."""
READ_TIMEOUT = 30.0
_PARTITION = "requests"


async def listen(
    context: Context,
    *,
    port: Annotated[int, Meta(ge=1, le=65535)],
    host: str = "127.0.0.1",
    path: str = "/",
    format: Literal["json", "lines", "text", "bytes"] = "json",
    token: Secret | None = None,
    secret: Secret | None = None,
    signature_header: str = "X-Hub-Signature-256",
    keep_headers: tuple[str, ...] = (),
    max_bytes: Annotated[int, Meta(ge=1)] = 1 << 20,
) -> AsyncIterator[list[Record | Checkpoint]]:
    """Receives POST requests, and answers each with 204 once its records are stored.

    Args:
        port: The port to listen on.
        host: The address to listen on. An address that other machines can reach needs `token` or `secret`.
        path: The URL path that accepts requests.
        format: How a body becomes records. `json` gives one record for the body, or one for each item of an array.
            `lines` reads JSON Lines. `text` and `bytes` take the body unchanged.
        token: The bearer token that each request must carry.
        secret: The key with which each request must be signed. The signature is the HMAC-SHA256 of the body.
        signature_header: The header that carries the signature, in hexadecimal or Base64, with or without `sha256=`.
        keep_headers: The request headers to keep as extensions. Their names are changed to lower case.
        max_bytes: The largest body that is accepted, in bytes.
    """
    _validate(host=host, path=path, token=token, secret=secret)
    endpoint = _Endpoint(path, format, token, secret, signature_header, keep_headers, max_bytes)
    server = web.Server(endpoint.handle, access_log=None, auto_decompress=False, keepalive_timeout=75)
    runner = web.ServerRunner(server, shutdown_timeout=2)
    await runner.setup()
    try:
        await _bind(runner, host, port)
        logger.info("%s: listening on %s, port %d", context.pipeline, host, port)
        while True:
            await endpoint.arrived.wait()
            endpoint.arrived.clear()
            requests, batch = list(endpoint.waiting), uuid4().hex
            yield [*(record for each in requests for record in endpoint.waiting[each]), Checkpoint(_PARTITION, batch)]
            if not context.dry_run:
                await context.committed(lambda offsets: offsets.get(_PARTITION) == batch)  # noqa: B023
            endpoint.answer(requests, stored=not context.dry_run)
    finally:
        endpoint.closed = True
        endpoint.answer(list(endpoint.waiting), stored=False)
        await runner.cleanup()


def _validate(
    *, host: str = "127.0.0.1", path: str = "/", token: str | None = None, secret: str | None = None, **_: Any
) -> None:
    if "" in (token, secret):
        raise ValueError("`token` or `secret` is empty. Give it a value, or leave it out")
    if not (token or secret or (host and is_loopback(host))):
        raise ValueError(f"{host!r} can be reached from other machines. Set `token` or `secret`")
    if not path.startswith("/"):
        raise ValueError("`path` must begin with /")


listen.validate = _validate  # type: ignore[attr-defined]


async def _bind(runner: web.ServerRunner, host: str, port: int) -> None:
    try:
        await web.TCPSite(runner, host, port).start()
    except OSError as cause:
        if cause.errno == errno.EADDRINUSE:  # perhaps by this task on the worker that is handing it over
            raise RetriableException(f"port {port} is in use. Free it, or set another `port`") from None
        raise ConnectException(f"cannot listen on {host}: {cause.strerror}. Check `host` and `port`") from None


@dataclass
class _Endpoint:
    """Checks requests, and holds their answers back until their records are stored."""

    path: str
    format: str
    token: str | None = field(repr=False)
    secret: str | None = field(repr=False)
    signature_header: str
    keep_headers: tuple[str, ...]
    max_bytes: int
    waiting: dict[asyncio.Future[bool], list[Record]] = field(default_factory=dict)
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(MAX_REQUESTS))
    closed: bool = False

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self._check_head(request)
        if not self.slots.locked():
            async with self.slots:
                body = await self._read(request)
                self._check_signature(request, body)
                if await self._store(self._records(request, body)):
                    return web.Response(status=204)
        raise web.HTTPServiceUnavailable(
            text="The request cannot be stored now. Send it again\n", headers={"Retry-After": "1"}
        )

    def answer(self, requests: list[asyncio.Future[bool]], *, stored: bool) -> None:
        for each in requests:
            del self.waiting[each]
            if not each.done():
                each.set_result(stored)

    async def _store(self, records: list[Record]) -> bool:
        if self.closed:
            return False
        stored: asyncio.Future[bool] = asyncio.Future()
        self.waiting[stored] = records
        self.arrived.set()
        return await stored

    def _check_head(self, request: web.BaseRequest) -> None:
        if request.path != self.path:
            raise web.HTTPNotFound
        if request.method != "POST":
            raise web.HTTPMethodNotAllowed(request.method, ["POST"])
        if "origin" in request.headers and not (self.token or self.secret):
            raise web.HTTPForbidden(text="Web pages may not send to a webhook that has no token or secret\n")
        scheme, _, given = _header(request, "authorization").partition(b" ")
        if self.token and not (scheme.lower() == b"bearer" and hmac.compare_digest(given, self.token.encode())):
            raise web.HTTPUnauthorized(text="The token is missing or wrong\n", headers={"WWW-Authenticate": "Bearer"})
        if request.headers.get("content-encoding", "identity") != "identity":
            raise web.HTTPUnsupportedMediaType(text="Send the body uncompressed\n")

    async def _read(self, request: web.BaseRequest) -> bytes:
        body = bytearray()
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                if request.headers.get("expect", "").lower() == "100-continue" and request.transport:
                    request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                async for chunk in request.content.iter_any():
                    body += chunk
                    if len(body) > self.max_bytes:
                        raise web.HTTPRequestEntityTooLarge(self.max_bytes, request.content_length or len(body))
        except OSError, web.RequestPayloadError:
            raise web.HTTPRequestTimeout(text="The body did not arrive completely\n") from None
        return bytes(body)

    def _check_signature(self, request: web.BaseRequest, body: bytes) -> None:
        if self.secret:
            digest = hmac.digest(self.secret.encode(), body, "sha256")
            given = _header(request, self.signature_header).removeprefix(b"sha256=")
            if not any(hmac.compare_digest(given, form) for form in (digest.hex().encode(), b64encode(digest))):
                raise web.HTTPUnauthorized(text=f"The signature in {self.signature_header} is missing or wrong\n")

    def _records(self, request: web.BaseRequest, body: bytes) -> list[Record]:
        try:
            if self.format == "json":
                value = loads(body)
            elif self.format == "lines":
                value = [loads(line) for line in body.splitlines() if line.strip()]
            else:
                value = body.decode() if self.format == "text" else body
        except ValueError as cause:
            raise web.HTTPBadRequest(text=f"The body cannot be read as {self.format}: {cause}\n") from None
        names = [name.lower() for name in self.keep_headers if name in request.headers]
        kept = {name: _header(request, name).decode(errors="replace") for name in names}
        return [Record(each, extensions=dict(kept) or None) for each in (value if isinstance(value, list) else [value])]


def _header(request: web.BaseRequest, name: str) -> bytes:
    return request.headers.get(name, "").encode(errors="surrogateescape")
