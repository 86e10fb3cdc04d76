"""Memory and disk alarms, during which RabbitMQ reads nothing from a connection that has published.

RabbitMQ announces an alarm only in answer to a message, and stores that message when the alarm ends. So nothing more is
written until then: each repetition of a send would be stored too.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from openmessaging.drivers.rabbitmq.client import Connection
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Done, OutgoingBatch

_NEXT_STEP = "Let consumers empty the queues, or give RabbitMQ more memory or disk (rabbitmq-diagnostics alarms)"


class Blocked(OMSRuntimeException):
    """A message that a consumer has to publish cannot be stored until an alarm ends."""


class Alarm:
    """Whether RabbitMQ blocks the publishing connection."""

    def __init__(self) -> None:
        self.is_on = False
        self.changed_at = 0.0
        """The event loop's time at which the last alarm began or ended."""
        self._reason = ""
        self._loop = asyncio.get_running_loop()
        self._connection: Connection | None = None
        self._next_begin: asyncio.Future[None] = self._loop.create_future()
        self._next_end: asyncio.Future[None] = self._loop.create_future()

    def watch(self, connection: Connection) -> None:
        """Follow what RabbitMQ tells this connection, in place of an earlier one."""
        if connection is self._connection:
            return

        self._end()
        self._connection = connection
        connection.on_blocked = self._begin
        connection.on_unblocked = self._end

        def on_closed(closing: asyncio.Future[Any]) -> None:
            if not closing.cancelled():
                closing.exception()
            if connection is self._connection:  # The next connection finds out whether the alarm goes on.
                self._end()

        connection.closing.add_done_callback(on_closed)

    def _begin(self, reason: str) -> None:
        self._reason = reason
        if not self.is_on:
            self.is_on, self.changed_at = True, self._loop.time()
            self._next_begin.set_result(None)
            self._next_begin = self._loop.create_future()

    def _end(self) -> None:
        if self.is_on:
            self.is_on, self.changed_at = False, self._loop.time()
            self._next_end.set_result(None)
            self._next_end = self._loop.create_future()

    def at_end(self, callback: Callable[[], object]) -> None:
        """Have `callback` called once, when the present alarm ends; soon if it has ended already."""
        if self.is_on:
            self._next_end.add_done_callback(lambda _: callback())
        else:
            self._loop.call_soon(callback)

    async def wait_for_end(self, longest: float) -> None:
        """Wait until the present alarm has ended, or has lasted `longest` seconds."""
        await asyncio.wait([self._next_end], timeout=max(self.changed_at + longest - self._loop.time(), 0.0))

    async def wait_unless_raised(self, work: asyncio.Future[Any]) -> bool:
        """Wait until work has ended or an alarm begins, and return whether it has ended. It is never cancelled."""
        await asyncio.wait([work, self._next_begin], return_when=asyncio.FIRST_COMPLETED)
        return work.done()

    def blocked(self) -> Blocked:
        """Return the error for a consumer's copy or dead letter that has to wait."""
        return Blocked(Code.STORAGE_SERVICE_BUSY, f"RabbitMQ takes no messages: {self._reason}", next_step=_NEXT_STEP)

    def timed_out(self) -> OMSRuntimeException:
        """Return the error for a message that has waited in vain, and was never written."""
        reason = f"the message was not sent, because RabbitMQ takes none: {self._reason}"
        return error(Code.REQUEST_TIMEOUT, reason, next_step=_NEXT_STEP)


class WaitingSends:
    """The batches that were submitted during an alarm. Each goes to `submit` when that ends, or fails after `timeout`
    seconds, so that no batch is sent after its sender has given up and repeated it."""

    def __init__(self, alarm: Alarm, timeout: float, submit: Callable[[OutgoingBatch, Done], None]) -> None:
        self._alarm = alarm
        self._timeout = timeout
        self._submit = submit
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[tuple[OutgoingBatch, Done, float]] = deque()
        """Each with the time at which it fails."""
        self._timer: asyncio.TimerHandle | None = None

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Pass a batch on, unless it has to wait for the end of an alarm or behind others that do."""
        if not self._waiting:
            if not self._alarm.is_on:
                self._submit(batch, done)
                return
            self._alarm.at_end(self._submit_all)
            self._timer = self._loop.call_later(self._timeout, self._fail_due)

        self._waiting.append((batch, done, self._loop.time() + self._timeout))

    def fail_all(self) -> None:
        """Fail the waiting batches now."""
        self._stop_timer()
        while self._waiting:
            self._fail_oldest()

    def _fail_due(self) -> None:
        now = self._loop.time()
        self._fail_oldest()
        while self._waiting and self._waiting[0][2] <= now:
            self._fail_oldest()

        self._timer = self._loop.call_at(self._waiting[0][2], self._fail_due) if self._waiting else None

    def _fail_oldest(self) -> None:
        _, done, _ = self._waiting.popleft()
        self._loop.call_soon(done, None, self._alarm.timed_out())

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _submit_all(self) -> None:
        self._stop_timer()
        while self._waiting:
            batch, done, _ = self._waiting.popleft()
            self._submit(batch, done)
