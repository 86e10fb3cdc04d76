"""HTTP transports for the native protocol: a WebSocket, or long polling where WebSockets are blocked."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Protocol

import aiohttp

from openmessaging.model.errors import Code, error
from openmessaging.system.attempts import Attempts

POLL_WAIT = 20
"""Seconds that the server may hold a poll. Proxies close connections that are idle for longer."""
REQUEST_TIMEOUT = 30.0
"""Seconds for a request, the wait included."""
ATTEMPTS = 4
"""How often a request is sent. They are counted, because a proxy may cut a poll after any time."""


class Carrier(Protocol):
    """A two-way byte stream for `openmessaging.transport.tunnel`."""

    def receive(self) -> Awaitable[bytes]:
        """Receive bytes; empty once the server has closed. Raises OSError."""
        ...

    def send(self, data: bytes) -> Awaitable[None]:
        """Send bytes. Raises OSError, or `Code.UNAUTHORIZED` if authentication fails."""
        ...

    def close(self) -> Awaitable[None]:
        """Close the stream."""
        ...


class WebSocket:
    """A carrier over binary WebSocket messages."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket

    async def receive(self) -> bytes:
        """See `Carrier`."""
        while True:
            message = await self._socket.receive()
            match message.type:
                case aiohttp.WSMsgType.BINARY:
                    if message.data:
                        data: bytes = message.data
                        return data
                case aiohttp.WSMsgType.CLOSE | aiohttp.WSMsgType.CLOSING | aiohttp.WSMsgType.CLOSED:
                    return b""
                case _:
                    raise ConnectionError(f"the server sent {message.type.name}: {message.data}")

    async def send(self, data: bytes) -> None:
        """See `Carrier`."""
        await self._socket.send_bytes(data)

    async def close(self) -> None:
        """See `Carrier`."""
        await self._socket.close()


class LongPolling:
    """A long-polling carrier, with one request per direction. Each has a byte offset, so it can be retried."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self._url = url
        self._up = self._down = 0
        self._begun = asyncio.Event()
        """Set once the session exists on the server."""

    async def receive(self) -> bytes:
        """See `Carrier`."""
        await self._begun.wait()
        while True:
            data = await self._post(f"{self._url}/down?at={self._down}&wait={POLL_WAIT}", b"")
            if data is None:
                return b""
            if data:
                self._down += len(data)
                return data

    async def send(self, data: bytes) -> None:
        """See `Carrier`."""
        if await self._post(f"{self._url}/up?at={self._up}", data) is None:
            raise ConnectionResetError("the server does not know this session any more")
        self._up += len(data)
        self._begun.set()

    async def _post(self, url: str, data: bytes) -> bytes | None:
        """POST with retries and return the response body, or None if the session has ended."""
        problem: object = None
        attempts = Attempts(first=0.15)
        for number in range(ATTEMPTS):
            if number:
                await attempts.pause()
            try:
                async with (
                    asyncio.timeout(REQUEST_TIMEOUT),
                    self._session.post(url, data=data, allow_redirects=False) as response,
                ):
                    if response.status in (200, 204):
                        return await response.read()
                    if response.status == 401:
                        raise unknown_account()
                    if response.status == 404:
                        return None
                    problem = f"status {response.status}: {(await response.text())[:200]}"
            except (aiohttp.ClientError, TimeoutError) as cause:
                problem = cause
        raise ConnectionError(f"{url}: {problem or 'no answer'}")

    async def close(self) -> None:
        """See `Carrier`."""
        if self._begun.is_set():
            await self._post(f"{self._url}/end", b"")


def unknown_account() -> Exception:
    """Build the error for HTTP status 401."""
    return error(
        Code.UNAUTHORIZED,
        "the server rejected the credentials",
        next_step="Check the account and the attribute ACCOUNT_KEY",
    )
