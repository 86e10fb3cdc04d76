"""The base of a `Source` whose broker pushes messages. Drivers import it from `consuming`."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from openmessaging.drivers.connecting import RECONNECT_TIMEOUT
from openmessaging.drivers.mapping import is_expired
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.system.supervisor import supervise

if TYPE_CHECKING:
    from openmessaging.drivers.consuming import Gone, Received

_REQUEST_AGAIN_AFTER = 1.0
"""Seconds until a pull tries again to reach a broker that pushes messages."""
PAUSE_AFTER = 0.02
"""Seconds without a pull after which a `PushedSource` stops the broker from pushing."""
RELEASE_AFTER = 1.0
"""Seconds without a pull after which it releases its buffered messages."""


class PushedSource:
    """The pull loop of a `Source` whose broker pushes messages and holds them for the connection until settled.

    A subclass passes incoming messages to `_deliver`, and defines `acknowledge`, `nack` and the methods that raise
    NotImplementedError. `on_close` deletes the queues of a broadcast consumer.
    """

    def __init__(self, on_close: Callable[[], Awaitable[object]] | None) -> None:
        self._on_close = on_close
        self._loop = asyncio.get_running_loop()
        self._ready: deque[Received] = deque()
        self._wake = asyncio.Event()
        self._pulling = asyncio.Event()
        self._flow_lock = asyncio.Lock()
        self._idle_task: asyncio.Task[None] | None = None
        self._down_since: float | None = None
        self._closed = False
        self._report_lost: Callable[[Gone], None] = lambda _: None

    def report_losses_to(self, callback: Callable[[Gone], None]) -> None:
        """Have `callback` told which messages the broker has taken back. A subclass calls it as `_report_lost`."""
        self._report_lost = callback

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is available. Expired messages are dropped.

        Raises:
            OMSDestinationException: The queue was deleted (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The broker stays unreachable (`ErrorKind.UNAVAILABLE`).
        """
        deadline = self._loop.time() + wait
        self._pulling.set()
        if self._idle_task is not None:
            self._idle_task.cancel()
        try:
            while not self._ready and not self._closed:
                self._wake.clear()
                await self._request(maximum, max(deadline - self._loop.time(), 0.1), no_wait=wait <= 0)
                left = deadline - self._loop.time()
                if self._ready or left <= 0:
                    break
                with suppress(TimeoutError):
                    async with asyncio.timeout(left if left < 1e8 else None):
                        await self._wake.wait()
            now_ms = time.time_ns() // 1_000_000
            taken: list[Received] = []
            while self._ready and len(taken) < maximum:
                message = self._ready.popleft()
                if "expireTime" in (message.record.headers or ()) and is_expired(message.record, now_ms):
                    self._discard(message)
                else:
                    taken.append(message)
            return taken
        finally:
            self._pulling.clear()
            if not self._closed:
                self._idle_task = supervise("idle-release", self._on_idle)

    async def _request(self, maximum: int, within: float = RECONNECT_TIMEOUT, no_wait: bool = False) -> None:
        """Call `_grant`, tolerating an unreachable broker for `RECONNECT_TIMEOUT` seconds."""
        try:
            if await self._grant(maximum, within, no_wait):
                self._down_since = None
            else:
                self._wake.set()  # try again
        except OMSRuntimeException as failure:
            self._down_since = self._down_since or self._loop.time()
            if failure.code != Code.SERVICE_NOT_AVAILABLE or self._loop.time() - self._down_since > RECONNECT_TIMEOUT:
                raise
            self._loop.call_later(_REQUEST_AGAIN_AFTER, self._wake.set)  # Nothing else would end a long pull's wait.

    def _deliver(self, message: Received) -> None:
        self._ready.append(message)
        self._wake.set()

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Do nothing: the broker holds the messages for this connection."""

    async def close(self) -> None:
        """End a waiting pull and detach; the broker requeues unsettled messages."""
        self._closed = True
        self._wake.set()
        if self._idle_task is not None:
            self._idle_task.cancel()
        await self._detach()
        if self._on_close is not None:
            with suppress(OMSRuntimeException):
                await self._on_close()

    async def _grant(self, maximum: int, within: float, no_wait: bool) -> bool:
        """Let the broker push `maximum` messages, reconnecting for up to `within` seconds; False if the connection
        broke meanwhile. With `no_wait`, return only once the messages that are available now have arrived."""
        raise NotImplementedError

    def _discard(self, message: Received) -> None:
        """Ack an expired message."""
        raise NotImplementedError

    async def _on_idle(self) -> None:
        """Stop the flow and release buffered messages. Started after each pull, and cancelled by the next."""
        raise NotImplementedError

    async def _detach(self) -> None:
        """Close the channel or the links."""
        raise NotImplementedError
