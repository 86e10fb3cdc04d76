"""Wakes those who wait for the end of a job."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from openmessaging.drivers.redis.jobs.runner import Runner
from openmessaging.drivers.redis.jobs.signals import Signals
from openmessaging.drivers.redis.node import as_dict

_LINGER = 10.0
"""Seconds for which signals are followed after the last waiter has left, since another often comes."""


class Endings:
    """The waiters for the jobs of one queue."""

    def __init__(self, runner: Runner, queue: str) -> None:
        self._runner = runner
        self._queue = queue
        self._waiters: dict[bytes, set[asyncio.Event]] = {}
        self._starting = asyncio.Lock()
        self._signals: Signals | None = None
        self._leaving: asyncio.TimerHandle | None = None

    @contextmanager
    def waiter(self, job_id: str) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever a job may have ended, once `listen` has returned."""
        if self._leaving is not None:
            self._leaving.cancel()

        key = job_id.encode()
        event = asyncio.Event()
        self._waiters.setdefault(key, set()).add(event)
        try:
            yield event
        finally:
            self._waiters[key].remove(event)
            if not self._waiters[key]:
                del self._waiters[key]
            if not self._waiters:
                self._leaving = asyncio.get_running_loop().call_later(_LINGER, self._leave)

    async def listen(self) -> None:
        """Make sure that no signal is missed from now on."""
        async with self._starting:
            if self._signals is not None:
                return

            layout = await self._runner.layout(self._queue)
            status = await self._runner.status(self._queue)
            streams = [layout.keys.of("job-endings")]
            if not layout.is_spread and (records := status.of("record")):
                streams.append(records.stream)

            signals = self._runner.signals(layout)
            await signals.follow_since(self._wake, streams, status.now_ms)
            self._signals = signals

    def _leave(self) -> None:
        if self._signals is not None:
            self._signals.unfollow(self._wake)
            self._signals = None

    def _wake(self, stream: str | None, entries: Sequence[Any]) -> None:
        keys = self._waiters if stream is None else [as_dict(fields).get(b"key", b"") for _, fields in entries]
        for key in keys:
            for event in self._waiters.get(key, ()):
                event.set()
