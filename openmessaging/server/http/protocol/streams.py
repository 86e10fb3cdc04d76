"""Helpers for streaming over server-sent events and WebSockets."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Self

from openmessaging.endpoint.security import Identity, Security
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.http.protocol.request import Response

if TYPE_CHECKING:
    from openmessaging.server.http.protocol.websocket import WebSocket

EVENT_STREAM = "text/event-stream"
KEEP_ALIVE = b":\n\n"
"""An SSE comment that keeps an idle connection open."""

PIECE_BYTES = 64 << 10


def event(data: str, name: str = "", identity: str = "") -> bytes:
    """A server-sent event."""
    head = f"id: {identity}\n" if identity else ""
    head += f"event: {name}\n" if name else ""
    return (head + "".join(f"data: {line}\n" for line in data.split("\n")) + "\n").encode()


def pieces(events: Iterable[bytes]) -> Iterator[bytes]:
    """Join events lazily into chunks of about `PIECE_BYTES`."""
    waiting: list[bytes] = []
    size = 0
    for each in events:
        waiting.append(each)
        size += len(each)
        if size >= PIECE_BYTES:
            yield b"".join(waiting)
            waiting, size = [], 0
    if waiting:
        yield b"".join(waiting)


def event_stream(pieces: AsyncGenerator[bytes]) -> Response:
    """Build an SSE response that proxies must not cache or buffer."""
    headers = [("content-type", EVENT_STREAM), ("cache-control", "no-store"), ("x-accel-buffering", "no")]
    return Response(200, headers, pieces)


async def run_duplex(
    socket: WebSocket, sending: Coroutine[Any, Any, None], take: Callable[[str | bytes], None] | None = None
) -> None:
    """Run `sending` and pass incoming messages to `take` until either side ends. Propagates their errors."""

    async def receiving() -> None:
        while (text := await socket.receive()) is not None:
            if take is not None:
                take(text)
                await socket.ready()

    tasks = asyncio.ensure_future(sending), asyncio.ensure_future(receiving())
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task.done():
                task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class UserStream:
    """A streamed body that counts as one of its user's connections and ends when access is revoked.

    The constructor raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) if the user's connection quota is
    exceeded.
    """

    def __init__(self, security: Security, identity: Identity, pieces: AsyncGenerator[bytes]) -> None:
        security.enter(identity, self._end)
        self._security = security
        self._identity = identity
        self._pieces = pieces
        self._revoked = False
        self._waiting: asyncio.Task[object] | None = None

    def _end(self, _: OMSRuntimeException) -> None:
        self._revoked = True
        if self._waiting is not None:
            self._waiting.cancel()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if self._revoked:
            raise StopAsyncIteration
        self._waiting = task = asyncio.current_task()
        assert task is not None
        try:
            return await anext(self._pieces)
        except asyncio.CancelledError:
            if not self._revoked or task.uncancel():
                raise
            raise StopAsyncIteration from None
        finally:
            self._waiting = None

    async def aclose(self) -> None:
        """Close the stream. Idempotent."""
        self.leave()
        await self._pieces.aclose()

    def leave(self) -> None:
        """Stop counting against the quota."""
        self._security.leave(self._identity, self._end)
