"""An asyncio transport over WebSocket messages or HTTP request bodies."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.model.errors import OMSRuntimeException

logger = logging.getLogger("openmessaging.transport")
PIECE_BYTES = 256 << 10
"""Maximum size of one chunk."""
LINGER = 5.0
"""Seconds that `close` allows for buffered data to be sent."""


class Tunnel(asyncio.Transport):
    """A transport built on a pair of receive and send functions; see `run`.

    Args:
        protocol: the protocol, which is called in the running event loop.
        extra: the values for `get_extra_info`.
    """

    def __init__(self, protocol: asyncio.Protocol, extra: dict[str, Any] | None = None, linger: float = LINGER) -> None:
        super().__init__(extra)
        self._linger = linger
        self._loop = asyncio.get_running_loop()
        self._protocol = protocol
        self._out = bytearray()
        self._sending = 0
        """Size of the chunk being sent."""
        self._high, self._low = 64 << 10, 16 << 10
        self._full = False
        self._written = asyncio.Event()
        """Set when there is data to send or the tunnel is closing."""
        self._reading = asyncio.Event()
        self._reading.set()
        self._closing = self._aborted = False
        self._pumps: list[asyncio.Task[None]] = []

    async def run(self, receive: Callable[[], Awaitable[bytes]], send: Callable[[bytes], Awaitable[object]]) -> None:
        """Transfer bytes both ways until either side closes, then pass the reason to `connection_lost`.

        Args:
            receive: waits for bytes from the peer; returns empty bytes once it has closed. Raises OSError.
            send: sends bytes and returns when more can be sent. Raises OSError.
        """
        self._protocol.connection_made(self)
        self._pumps = [
            self._loop.create_task(self._receive_loop(receive)),
            self._loop.create_task(self._send_loop(send)),
        ]
        if self._aborted:
            self.abort()
        try:
            await asyncio.wait(self._pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._closing = True
            for pump in self._pumps:
                pump.cancel()
            ended = await asyncio.gather(*self._pumps, return_exceptions=True)
            failures = [each for each in ended if isinstance(each, Exception)]
            for each in failures:
                if not isinstance(each, OSError | OMSRuntimeException):
                    logger.error("a connection failed", exc_info=each)
            self._protocol.connection_lost(failures[0] if failures else None)

    async def _receive_loop(self, receive: Callable[[], Awaitable[bytes]]) -> None:
        while True:
            data = await receive()
            if not data:
                return
            await self._reading.wait()
            if not self._closing:
                self._protocol.data_received(data)

    async def _send_loop(self, send: Callable[[bytes], Awaitable[object]]) -> None:
        while self._out or not self._closing:
            if not self._out:
                self._written.clear()
                await self._written.wait()
                continue
            piece = bytes(self._out[:PIECE_BYTES])
            del self._out[:PIECE_BYTES]
            self._sending = len(piece)
            await send(piece)
            self._sending = 0
            if self._full and len(self._out) <= self._low:
                self._full = False
                self._protocol.resume_writing()

    # ---- asyncio.Transport -------------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer bytes for sending."""
        if self._aborted:
            return
        self._out += data
        self._written.set()
        if not self._full and len(self._out) > self._high:
            self._full = True
            self._protocol.pause_writing()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high and low water marks for flow control, in bytes."""
        self._high = 64 << 10 if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes."""
        return self._sending + len(self._out)

    def is_closing(self) -> bool:
        """Whether the tunnel is closing or closed."""
        return self._closing

    def pause_reading(self) -> None:
        """Stop passing data to the protocol."""
        self._reading.clear()

    def resume_reading(self) -> None:
        """Resume passing data to the protocol."""
        self._reading.set()

    def close(self) -> None:
        """Close once buffered data is sent, or after `linger` seconds."""
        if not self._closing:
            self._closing = True
            self._written.set()
            self._loop.call_later(self._linger, self.abort)

    def abort(self) -> None:
        """Close at once, discarding buffered data."""
        self._closing = self._aborted = True
        self._out.clear()
        self._written.set()
        for pump in self._pumps:
            pump.cancel()
