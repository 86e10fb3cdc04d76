"""Waiting for messages on a system that has to be asked, with one request for all idle consumers of a client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import supervise

INTERVAL = 1.0
"""Seconds between the polls of an idle client."""
_SHORTEST = 0.02
Poll = Callable[[list[Any]], Awaitable[Sequence[float | None]]]
"""Takes the subjects of watches. Returns for each the seconds until it may have a message, or None."""


class Poller:
    """Wakes a driver's idle consumers when their queues may have messages.

    A driver creates one poller, and each consumer waits on a `Watch` of it. An idle client polls once a second, and
    more often just after a message.

    Args:
        poll: Asks the system about all watches in one request. It takes their subjects, and returns for each the
            seconds until it may have a message, or None. Default: no request is made, and each poll wakes every watch.
    """

    def __init__(self, poll: Poll | None = None) -> None:
        self.is_notified = False
        """Set this if the driver calls `wake` for other clients' messages too. A busy client then polls less."""
        self._poll = poll
        self._loop = asyncio.get_running_loop()
        self._watches: dict[str, set[Watch]] = {}
        self._task: asyncio.Task[None] | None = None
        self._active = asyncio.Event()
        self._answered_at = self._loop.time()

    def watch(self, queue: str, subject: Any = None) -> Watch:
        """Begin to watch a queue.

        Args:
            queue: The queue's name, as `wake` will be given it.
            subject: Tells `poll` what the watch waits for, such as a group or an offset. Default: None.

        Returns:
            The watch. Close it when the consumer ends.
        """
        watch = Watch(self, queue, subject)
        self._watches.setdefault(queue, set()).add(watch)
        if self._task is None or self._task.done():
            self._task = supervise("queue-poller", self._run)
        return watch

    def wake(self, queue: str) -> None:
        """Wake the watches of a queue without waiting for the next poll, for example after a send to that queue."""
        for watch in self._watches.get(queue, ()):
            watch.wake()

        if queue in self._watches or not self.is_notified:
            self._note_activity()

    async def probe(self) -> None:
        """Check that the system answers, for `Source.probe`. It makes no request while the polls are being answered."""
        if self._poll is not None and self._loop.time() - self._answered_at > 2 * INTERVAL:
            await self._poll([])

    def close(self) -> None:
        """Stop polling, and end all waits."""
        if self._task is not None:
            self._task.cancel()
        for watch in self._all():
            watch.close()

    def _all(self) -> list[Watch]:
        return [watch for watches in self._watches.values() for watch in watches]

    def _note_activity(self) -> None:
        self._active.set()

    async def _run(self) -> None:
        shortest = _SHORTEST
        growth = 1.5
        if self.is_notified:  # Of several concurrent senders only one may notify, so a few early polls remain.
            shortest = INTERVAL / 20
            growth = 5.0

        pause = INTERVAL if self.is_notified else shortest
        while watches := self._all():
            delays: Sequence[float | None] = [0.0] * len(watches)
            if self._poll is not None:
                with suppress(OMSRuntimeException):  # each watch then looks, and raises its own error
                    delays = await self._poll([watch.subject for watch in watches])
                    self._answered_at = self._loop.time()
            for watch, delay in zip(watches, delays, strict=True):
                watch.wake(delay)

            pause = min(growth * pause, INTERVAL)
            if await _is_set(self._active, pause):
                pause = shortest
                await asyncio.sleep(pause)
                self._active.clear()


class Watch:
    """One consumer's or reader's wait for a queue. Close it when it is no longer needed."""

    def __init__(self, poller: Poller, queue: str, subject: Any) -> None:
        self.subject = subject
        self.is_closed = False
        self._poller = poller
        self._queue = queue
        self._loop = asyncio.get_running_loop()
        self._woken = asyncio.Event()
        self._woken.set()
        self._timer: asyncio.TimerHandle | None = None

    async def until[T](self, look: Callable[[], Awaitable[list[T]]], wait: float) -> list[T]:
        """Call `look` whenever the queue may have new messages, until it finds some.

        Args:
            look: Asks the system for messages, without waiting for new ones.
            wait: The longest time to wait, in seconds.

        Returns:
            What `look` found, or an empty list if the time has passed or the watch was closed.
        """
        deadline = self._loop.time() + wait
        if wait < INTERVAL:  # it may end before the next poll
            self._woken.set()
        while not self.is_closed and await _is_set(self._woken, deadline - self._loop.time()) and not self.is_closed:
            self._woken.clear()
            try:
                found = await look()
            except BaseException:
                self._woken.set()
                raise
            if found:
                self._woken.set()
                self._poller._note_activity()
                return found
            if self._loop.time() >= deadline:
                break
        return []

    async def wait(self, timeout: float) -> bool:
        """Return True as soon as the queue may have changed since the last call, or False after `timeout` seconds."""
        has_news = await _is_set(self._woken, timeout)
        self._woken.clear()
        return has_news

    def wake(self, delay: float | None = 0.0) -> None:
        """Wake the watch after `delay` seconds. None does nothing, and a long delay is left to a later poll."""
        if delay is None or delay > 2 * INTERVAL:
            return
        if delay <= 0:
            self._woken.set()
        elif self._timer is None or not 0 < self._timer.when() - self._loop.time() <= delay:
            self._timer = self._loop.call_later(delay, self._ring)

    def _ring(self) -> None:
        self._timer = None
        self._woken.set()

    def close(self) -> None:
        """End a wait, and stop watching."""
        if not self.is_closed:
            self.is_closed = True
            self._woken.set()
            self._poller._watches[self._queue].remove(self)
            if not self._poller._watches[self._queue]:
                del self._poller._watches[self._queue]


async def _is_set(event: asyncio.Event, within: float) -> bool:
    if not event.is_set():
        with suppress(TimeoutError):
            async with asyncio.timeout(within if within < 1e8 else None):
                await event.wait()
    return event.is_set()
