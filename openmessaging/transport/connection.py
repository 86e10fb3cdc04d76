"""The base class of client and server connections: write batching, frame parsing and heartbeats."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from os import write
from time import monotonic
from typing import cast

from openmessaging.system.fork import Described, keep_private
from openmessaging.system.heap import keep_buffers_on_heap
from openmessaging.wire import Frame, FrameReader, Kind, ProtocolError, encode_frame, encode_head

MOMENT = 0.02
"""Seconds that a non-urgent frame waits to share a write with others."""
FLUSH_BYTES = 128 << 10
"""A frame of this size gains nothing from sharing a write, and would drop out of the processor's cache meanwhile."""
_SOON = 0.0001
"""Urgent frames within this many seconds of an immediate write are batched."""
_PAUSES = (0, 0, 0, 0.001, 0.002, 0.005, 0.01)
"""Seconds between checks that the write buffer has drained."""
SILENT_HEARTBEATS = 3
"""Number of heartbeat intervals without input after which the peer is considered dead."""


class FramedConnection(asyncio.Protocol, ABC):
    """One end of a connection.

    Args:
        max_bytes: the maximum length of an incoming frame.
        logger: logs heartbeat timeouts.
    """

    def __init__(self, max_bytes: int, logger: logging.Logger, burst: float = _SOON) -> None:
        keep_buffers_on_heap()
        self._burst = burst
        self._loop = asyncio.get_running_loop()
        self._reader = FrameReader(max_bytes)
        self._transport: asyncio.Transport = None  # type: ignore[assignment] # set by connection_made()
        self._socket: Described | None = None
        """Kept because a TLS transport cannot be asked for it once it is closed."""
        self._logger = logger
        self._out: list[bytes] = []
        self._later: list[bytes] = []
        self._later_scheduled = False
        """Whether a timer will flush `_later`."""
        self._in_pieces = False
        """Whether the output includes buffers that are too large to copy."""
        self.batching = False
        """Set while a caller will `flush` itself. Otherwise frames are flushed at the end of the iteration."""
        self._descriptor = -1
        """The file descriptor for writing urgent frames directly, or -1."""
        self._last_urgent = 0.0
        """Monotonic time of the last immediate write."""
        self._reading = True
        """False while reading is paused."""
        self._received_data = self._sent_data = False
        """Whether data was received, and sent, since the last heartbeat."""
        self._silent = 0
        """Consecutive heartbeat intervals without input."""
        self._heartbeat = 0.0
        self._timer: asyncio.TimerHandle | None = None

    @property
    @abstractmethod
    def _peer(self) -> str:
        """The peer's name, for logging."""

    @abstractmethod
    def _take(self, frames: list[Frame]) -> None:
        """Handle incoming frames in order. Raises ProtocolError."""

    @abstractmethod
    def _broken(self, cause: ProtocolError) -> None:
        """Handle a protocol violation by the peer."""

    # ---- asyncio.Protocol --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Attach the transport."""
        self._transport = cast(asyncio.Transport, transport)
        self._socket = transport.get_extra_info("socket")
        keep_private(self)
        self._descriptor = self.fileno() if _writes_late(transport) else -1

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 if there is none."""
        return -1 if self._socket is None else int(self._socket.fileno())

    def data_received(self, data: bytes) -> None:
        """Handle all complete frames, then flush the responses in one write."""
        self._received_data = self.batching = True
        try:
            self._take(self._reader.feed(data))
        except ProtocolError as cause:
            self._broken(cause)
        finally:
            self.batching = False
            if self._out:
                self.flush()

    def connection_lost(self, failure: Exception | None) -> None:  # noqa: ARG002 - used by subclasses
        """Stop the heartbeat."""
        if self._timer is not None:
            self._timer.cancel()

    # ---- frames ------------------------------------------------------------------------------------------------------

    def send_frame(self, kind: int, request: int, *pieces: bytes) -> None:
        """Queue a frame until the end of this event-loop iteration. A body in several pieces is not copied, and from
        `FLUSH_BYTES` on it is written at once."""
        if not self._out and not self.batching:
            self._loop.call_soon(self.flush)
        if len(pieces) > 1:
            size = sum(map(len, pieces))
            self._out.append(encode_head(kind, request, size))
            self._out += pieces
            self._in_pieces = True
            if size >= FLUSH_BYTES:
                self.flush()
        else:
            self._out.append(encode_frame(kind, request, *pieces))

    def send_urgent(self, kind: int, request: int, body: bytes = b"") -> None:
        """Write a latency-sensitive frame immediately. Frames that follow in a burst are batched as by `send_frame`."""
        now = monotonic()
        if now - self._last_urgent < self._burst:
            self.send_frame(kind, request, body)
            return
        self._last_urgent = now
        data = encode_frame(kind, request, body)
        transport = self._transport
        if self._out or self._later:
            self._out.append(data)
            self.flush()
        elif not transport.is_closing():
            if self._descriptor >= 0 and not transport.get_write_buffer_size():
                try:  # noqa: SIM105 - `suppress` would add three calls to each frame
                    data = data[write(self._descriptor, data) :]
                except OSError:  # buffer full or peer gone: the transport handles both
                    pass
            if data:
                transport.write(data)
            self._sent_data = True

    def send_deferred(self, kind: int, request: int, *body: bytes) -> None:
        """Queue a non-urgent frame. It is written after the next frame, or after `MOMENT` seconds."""
        if not self._later_scheduled:
            self._later_scheduled = True
            self._loop.call_later(MOMENT, self._send_later)
        self._later.append(encode_frame(kind, request, *body))

    def put_first(self) -> None:
        """Move the frames queued by `send_deferred` to the front of the output."""
        self._out[:0] = self._later
        self._later.clear()

    def _send_later(self) -> None:
        self._later_scheduled = False
        self.put_first()
        self.flush()

    def close(self) -> None:
        """Flush all frames and close."""
        self.put_first()
        self.flush()
        self._transport.close()

    def flush(self) -> None:
        """Write the queued frames now."""
        out = self._out
        if not out:
            return
        self._out = []
        if self._later:
            out += self._later
            self._later.clear()
        in_pieces, self._in_pieces = self._in_pieces, False
        if not self._transport.is_closing():
            if in_pieces:
                self._transport.writelines(out)
            else:
                self._transport.write(out[0] if len(out) == 1 else b"".join(out))
            self._sent_data = True

    async def sent(self) -> None:
        """Wait until all frames have left this process. Gives up after a moment if the peer is not reading."""
        self.put_first()
        self.flush()
        for pause in _PAUSES:
            await asyncio.sleep(pause)  # uvloop and tunnels write after the iteration ends
            if self._transport.is_closing() or not self._transport.get_write_buffer_size():
                return

    # ---- heartbeat ---------------------------------------------------------------------------------------------------

    def _beat_every(self, seconds: float) -> None:
        """Start sending and expecting heartbeats at this interval."""
        if self._timer is not None:
            self._timer.cancel()
        self._heartbeat = seconds
        self._timer = self._loop.call_later(seconds, self._beat)

    def _beat(self) -> None:
        self._silent = 0 if self._received_data or not self._reading else self._silent + 1
        if self._silent == SILENT_HEARTBEATS:
            self._logger.info("%s has sent nothing for %g s", self._peer, SILENT_HEARTBEATS * self._heartbeat)
            self._transport.abort()
            return
        self._timer = self._loop.call_later(self._heartbeat, self._beat)  # Now, in case the PING fails.
        if not self._sent_data:
            self.send_frame(Kind.PING, 0)
        self._received_data = self._sent_data = False


def _writes_late(transport: asyncio.BaseTransport) -> bool:
    """Whether a transport defers writes until all input is handled and passes bytes to the socket unchanged. This is
    true of uvloop without TLS; uvloop does not run on Windows."""
    return type(transport).__module__.startswith("uvloop") and transport.get_extra_info("ssl_object") is None
