"""Long polling. A poll outlives the pull that began it, so an idle consumer makes one request every 20 seconds."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import Future
from contextlib import suppress

from openmessaging.drivers.consuming import RELEASE_AFTER, Prefetched
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.client import in_thread, start_thread
from openmessaging.drivers.sqs.receiver import Receiver
from openmessaging.system.supervisor import detach

_BRIEF_WAIT = 1
"""Seconds that a poll waits while messages keep coming. It takes the whole lease at once, which saves a request.

No poll waits less: without a wait, SQS asks only some of its servers, and may miss the messages.
"""
_ROUND_TRIP = 0.25
"""Seconds that are allowed for a request that does not wait."""
_FIRST_ANSWER = 0.45
"""The least time for which a pull awaits a poll that it has begun. The runtime allows half a second."""


class Poller:
    """Keeps at most one poll under way, and releases the messages that no pull comes for."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._loop = asyncio.get_running_loop()
        self._poll: Future[list[Prefetched]] | None = None
        self._poll_wait = 0
        self._poll_began = 0.0
        self._is_busy = True
        self._arrived: list[Prefetched] = []
        self._failure: BaseException | None = None
        self._changed = asyncio.Event()
        self._unclaimed: asyncio.TimerHandle | None = None
        self._releases: set[asyncio.Task[None]] = set()
        self._fetches = 0
        self._is_closed = False

    def count_fetch(self, change: int) -> None:
        """Note that a fetch has begun (1) or ended (-1). A pull ends when no fetch waits for it."""
        self._fetches += change
        self._changed.set()

    async def pull(self, maximum: int, wait: float) -> list[Prefetched]:
        """Return messages as soon as there are any, or none after `wait` seconds."""
        deadline = self._loop.time() + wait
        is_first_round = True

        while self._fetches and not self._is_closed:
            if self._arrived or self._failure is not None:
                return self._take(maximum)

            left = deadline - self._loop.time()
            if left <= 0 and not is_first_round:
                break
            is_first_round = False

            if self._poll is None:
                self._start_poll(maximum)
                left = max(left, _FIRST_ANSWER)

            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(left):
                    await self._changed.wait()
        return []

    async def close(self, has_just_released: bool) -> None:
        """Stop polling, and release what has arrived. A poll that is under way releases what it brings."""
        self._is_closed = True
        self._changed.set()

        # The process may end next, so wait a moment for a poll that is likely to bring messages.
        patience = _ROUND_TRIP if has_just_released else 0.0
        if self._poll_wait <= _BRIEF_WAIT:
            patience = self._poll_wait + _ROUND_TRIP

        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(patience):
                    while self._poll is not None:
                        self._changed.clear()
                        await self._changed.wait()
        finally:
            self._abandon_poll()
            self._release_arrived()

        if self._releases:
            await asyncio.wait(self._releases)

    def _start_poll(self, maximum: int) -> None:
        is_brief = self._is_busy or self._receiver.is_passing_by
        self._poll_wait = _BRIEF_WAIT if is_brief else limits.MAX_WAIT
        self._poll_began = self._loop.time()
        self._poll = start_thread(self._receiver.receive, maximum, self._poll_wait)
        self._poll.add_done_callback(self._notify_loop)

    def _notify_loop(self, poll: Future[list[Prefetched]]) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._finish_poll, poll)

    def _finish_poll(self, poll: Future[list[Prefetched]]) -> None:
        if poll is not self._poll:
            return

        self._poll = None
        self._changed.set()
        self._failure = poll.exception()
        if self._failure is None:
            self._arrived = poll.result()

        came_at_once = bool(self._arrived) and self._loop.time() - self._poll_began < _BRIEF_WAIT
        self._is_busy = came_at_once or len(self._arrived) == limits.BATCH_ENTRIES

        if self._unclaimed is not None:
            self._unclaimed.cancel()
        self._unclaimed = self._loop.call_later(RELEASE_AFTER, self._release_arrived)

    def _take(self, maximum: int) -> list[Prefetched]:
        if (failure := self._failure) is not None:
            self._failure = None
            raise failure

        taken = self._arrived[:maximum]
        del self._arrived[:maximum]

        now = time.monotonic()
        for message in taken:
            message.waited = max(self._receiver.lease - (message.receipt.hidden_until - now), 0.0)
        return taken

    def _release_arrived(self) -> None:
        if not self._arrived:
            return

        release = detach("sqs-release", in_thread(self._receiver.release_quietly, self._arrived))
        self._releases.add(release)
        release.add_done_callback(self._releases.discard)
        self._arrived = []
        self._is_busy = True

    def _abandon_poll(self) -> None:
        if self._poll is not None:
            self._poll.add_done_callback(self._release_result)
            self._poll = None

    def _release_result(self, poll: Future[list[Prefetched]]) -> None:
        if poll.exception() is None and poll.result():
            start_thread(self._receiver.release_quietly, poll.result())
