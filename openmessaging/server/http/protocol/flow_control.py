"""Backpressure in both directions, shared by all HTTP connection types."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from openmessaging.endpoint.admission import Seat
    from openmessaging.server.http.listener import HttpListener
    from openmessaging.server.http.settings import HttpLimits


class FlowControl(asyncio.Protocol):
    """A connection that tracks whether it may write, and can pause reading."""

    _transport: asyncio.Transport
    _writable: asyncio.Future[None] | None = None
    """Set while the client does not read."""
    seat: Seat
    """Given by the listener."""
    deadline = 0.0
    """Loop time after which `overdue` is called."""

    def __init__(self, listener: HttpListener) -> None:
        self._listener: HttpListener = listener
        self._limits: HttpLimits = listener.app.limits
        self._loop: asyncio.AbstractEventLoop = asyncio.get_running_loop()
        self._paused = False

    def abort(self) -> None:
        """Close immediately."""
        self._transport.abort()

    def _pause(self) -> None:
        if not self._paused and not self._transport.is_closing():
            self._paused = True
            self._transport.pause_reading()

    def _resume(self) -> None:
        if self._paused and not self._transport.is_closing():
            self._paused = False
            self._transport.resume_reading()

    def pause_writing(self) -> None:
        """Block writers and start the stall timeout."""
        self._writable = self._loop.create_future()
        self.deadline = self._loop.time() + self._limits.stalled

    def resume_writing(self) -> None:
        """Unblock writers."""
        if self._writable is not None:
            self._writable.set_result(None)
            self._writable = None
            self._reads_again()

    @abstractmethod
    def _reads_again(self) -> None:
        """Reset the deadline after the client resumes reading."""
