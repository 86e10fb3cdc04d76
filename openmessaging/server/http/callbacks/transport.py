"""The HTTP client for callbacks: checked addresses only, no redirects or proxies, bounded time and response size."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import httpcore
import msgspec

from openmessaging.endpoint.exposition import Histogram
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.server.http.callbacks.addresses import Rules

Resolve = Callable[[str, int], Awaitable[list[str]]]
"""Resolves a host and port to addresses."""
MAX_ANSWER = 1024
"""Maximum response bytes read."""


class Answer(msgspec.Struct, frozen=True):
    """A receiver's response."""

    status: int
    body: bytes
    """The first `MAX_ANSWER` bytes at most."""
    retry_after: float | None = None

    @property
    def good(self) -> bool:
        """Whether the status is 2xx."""
        return 200 <= self.status < 300


async def resolve(host: str, port: int) -> list[str]:
    """Resolve a host with the system resolver. Raises OSError."""
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


class CheckedNetwork(httpcore.AsyncNetworkBackend):
    """A network backend that resolves once and connects only to the checked addresses, to prevent DNS rebinding."""

    def __init__(self, rules: Rules, resolve: Resolve) -> None:
        self._rules = rules
        self._resolve = resolve
        self._network = httpcore.AnyIOBackend()

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[Any] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        """Connect. Raises OMSSecurityException (`Code.FORBIDDEN`), httpcore.ConnectError."""
        try:
            addresses = self._rules.check(await self._resolve(host, port))
        except OSError as cause:
            raise httpcore.ConnectError(f"{host} has no address") from cause
        failure: Exception = httpcore.ConnectError("no address")
        for address in addresses:
            try:
                return await self._network.connect_tcp(str(address), port, timeout, local_address, socket_options)
            except (httpcore.ConnectError, httpcore.ConnectTimeout) as cause:
                failure = cause
        raise failure

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await asyncio.sleep(seconds)


class CallbackClient:
    """Sends callback requests.

    Args:
        rules: the allowlist.
        timeout: seconds per post, from name resolution to response.
        connections: maximum concurrent connections.
        resolve: resolves a host name.
    """

    def __init__(self, rules: Rules, timeout: float, connections: int, resolve: Resolve = resolve) -> None:
        self.rules = rules
        self.seconds = Histogram()
        """Duration of posts, including failed ones."""
        self._timeout = timeout
        self._pool = httpcore.AsyncConnectionPool(
            max_connections=connections,
            keepalive_expiry=30.0,
            http1=True,
            http2=False,
            retries=0,
            network_backend=CheckedNetwork(rules, resolve),
        )

    async def post(self, url: str, fields: list[tuple[str, str]], body: bytes) -> Answer:
        """Post once.

        Raises OMSRuntimeException: `Code.FORBIDDEN` for a forbidden URL or address, `Code.REQUEST_TIMEOUT` on timeout,
        `Code.SERVICE_NOT_AVAILABLE` for a network or protocol error.
        """
        self.rules.target(url)
        began = time.perf_counter()
        try:
            async with (
                asyncio.timeout(self._timeout),
                self._pool.stream("POST", url, headers=fields, content=body) as response,
            ):
                return await _answer(response)
        except TimeoutError as cause:
            raise error(Code.REQUEST_TIMEOUT, f"no answer within {self._timeout:g} s") from cause
        except OMSRuntimeException:
            raise
        except (httpcore.NetworkError, httpcore.ProtocolError, httpcore.TimeoutException, OSError) as cause:
            raise error(Code.SERVICE_NOT_AVAILABLE, f"no answer: {type(cause).__name__}") from cause
        finally:
            self.seconds.observe(time.perf_counter() - began)

    async def close(self) -> None:
        """Close all connections."""
        await self._pool.aclose()


async def _answer(response: httpcore.Response) -> Answer:
    found = b""
    async for piece in response.aiter_stream():
        found += piece
        if len(found) >= MAX_ANSWER:
            break
    text = next((value for name, value in response.headers if name.lower() == b"retry-after"), b"")
    retry_after = float(text) if text.isdigit() and len(text) < 6 else None
    return Answer(response.status, found[:MAX_ANSWER], retry_after)
