"""The native protocol over HTTP long polling, for networks that block persistent connections."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from openmessaging.model.errors import bad_argument
from openmessaging.system.supervisor import supervise
from openmessaging.transport.tunnel import Tunnel

MAX_WAIT = 30.0
"""Maximum duration of a long poll, seconds."""


class Session:
    """A long-polling client. Both directions are addressed by byte position, so a retried request is idempotent and
    gets the same response."""

    def __init__(self, protocol: asyncio.Protocol, extra: dict[str, Any] | None, ended: Callable[[], object]) -> None:
        self._incoming: asyncio.Queue[bytes] = asyncio.Queue(1)
        self._putting = asyncio.Lock()
        self._up = self._down = 0
        self._outgoing = b""
        """The last bytes sent, kept until the client asks for the next."""
        self._readable = asyncio.Event()
        """Set while there are bytes to send, and after closing."""
        self._taken = asyncio.Event()
        self._closed = False
        tunnel = Tunnel(protocol, extra)
        transfer = partial(tunnel.run, self._incoming.get, self._send)
        self.task = supervise("polling-session", transfer, on_failure=lambda _: tunnel.abort())
        self.task.add_done_callback(lambda _: self._end(ended))

    def _end(self, ended: Callable[[], object]) -> None:
        self._closed = True
        self._readable.set()
        if not self._incoming.empty():
            self._incoming.get_nowait()  # unblocks a waiting `put`
        ended()

    async def _send(self, data: bytes) -> None:
        self._outgoing = data
        self._taken.clear()
        self._readable.set()
        await self._taken.wait()

    async def put(self, at: int, data: bytes) -> None:
        """Accept the client's bytes from position `at`, waiting for buffer space.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if
        the position leaves a gap.
        """
        async with self._putting:
            new = data[max(0, self._up - at) :]
            if at > self._up:
                raise bad_argument(f"position {at} where {self._up} follows", field="at")
            if new and not self._closed:
                await self._incoming.put(new)
                self._up += len(new)

    async def get(self, at: int, wait: float, max_wait: float = MAX_WAIT) -> bytes | None:
        """Return bytes for the client from position `at`: empty after `wait` seconds, None once closed. Raises
        OMSRuntimeException (`Code.BAD_PARAMETER`) unless `at` is the start or the end of the previous response."""
        if self._outgoing and at == self._down + len(self._outgoing):
            self._down = at
            self._outgoing = b""
            self._readable.clear()
            self._taken.set()
        elif at != self._down:
            raise bad_argument(f"position {at} where {self._down} follows", field="at")
        try:
            async with asyncio.timeout(min(wait, max_wait)):
                await self._readable.wait()
        except TimeoutError:
            return b""
        if at != self._down:  # a concurrent request has moved on
            return b""
        return self._outgoing or None

    async def hang_up(self) -> None:
        """Close the session from the client's side."""
        async with self._putting:
            if not self._closed:
                await self._incoming.put(b"")


class Sessions:
    """Long-polling sessions by their client-chosen names."""

    def __init__(self, new_connection: Callable[[], asyncio.Protocol]) -> None:
        self._new_connection = new_connection
        self._open: dict[str, Session] = {}

    def begin(self, name: str, extra: dict[str, Any] | None = None) -> Session:
        """Get or create a session. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an invalid name."""
        if len(name) != 32 or not set(name) <= set("0123456789abcdef"):
            raise bad_argument("the name of a session is 32 random hexadecimal digits", field="session")
        found = self._open.get(name)
        if found is None:
            connection = self._new_connection()
            found = self._open[name] = Session(connection, extra, lambda: self._open.pop(name, None))
        return found

    async def close(self, grace: float = 1.0) -> None:
        """Give clients up to `grace` seconds to fetch pending responses, then close."""
        tasks = [session.task for session in self._open.values()]
        if tasks:
            _, late = await asyncio.wait(tasks, timeout=grace)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    def find(self, name: str) -> Session | None:
        """Return an open session, or None."""
        return self._open.get(name)
