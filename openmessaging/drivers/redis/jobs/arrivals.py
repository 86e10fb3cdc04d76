"""Lets an idle worker wait for jobs without polling."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.idle import progress_of
from openmessaging.drivers.redis.jobs.layout import Layout
from openmessaging.drivers.redis.jobs.signals import Position, Signals, position_of
from openmessaging.system.alarm import Alarm

_MAX_UNHEEDED = 3
"""The number of reads without a claim after which a worker counts as busy, and is told no more."""


class Arrivals:
    """Waits for what the last claim has said to wait for: a time, a new entry or a signal. It takes no job."""

    def __init__(self, signals: Signals, layout: Layout, group: str) -> None:
        self._signals = signals
        self._layout = layout
        self._group = group
        self._now = asyncio.get_running_loop().time

        self._may_have_jobs = asyncio.Event()
        self._may_have_jobs.set()
        self._due_at: float | None = None
        self._alarm = Alarm(self._check_time)
        self._cursors: Sequence[bytes] = ()
        self._is_paused = False

        self._seen: dict[str, Position] = {}
        """The newest entries that were read since the last claim."""
        self._unheeded = 0

    async def wait(self) -> None:
        """See `JobSource.wait_for_jobs`."""
        await self._may_have_jobs.wait()

    def expect(self, layout: Layout, wait_ms: int, cursors: Sequence[bytes], is_paused: bool) -> None:
        """Take note of the answer to a claim. See `claim.lua`."""
        seen = self._seen
        self._seen = {}

        streams = [layout.keys.of("job-wakeups"), *layout.streams]
        positions = dict(zip(streams, map(position_of, cursors), strict=False))
        has_more = not wait_ms or any(seen.get(stream, at) > at for stream, at in positions.items())
        if has_more:
            self.wake()
            return

        self._layout = layout
        self._cursors = cursors
        self._is_paused = is_paused
        self._unheeded = 0
        self._due_at = None if wait_ms < 0 else self._now() + wait_ms / 1000

        self._may_have_jobs.clear()
        self._signals.follow(self._on_entries, positions)
        self._check_time()

    def wake(self) -> None:
        """End the wait."""
        self._may_have_jobs.set()

    def _check_time(self) -> None:
        if self._due_at is None:
            return

        if self._now() >= self._due_at:
            self.wake()
        else:
            self._alarm.set(self._due_at)

    def _on_entries(self, stream: str | None, entries: Sequence[Any]) -> None:
        self.wake()
        if stream is not None:
            self._seen[stream] = position_of(entries[-1][0])

        self._unheeded += 1
        if self._unheeded >= _MAX_UNHEEDED:
            self._signals.unfollow(self._on_entries)

    async def check_group(self, connection: Connection) -> None:
        """End the wait if another program has changed the group, which gives no signal. Raises ConnectionLost."""
        cursors = self._cursors
        if self._is_paused:
            paused, _, _ = names.throttle(self._group)
            is_unchanged = await connection.ask(("HEXISTS", self._layout.keys.groups, paused)) == [1]
        else:
            (groups,) = await connection.ask(("XINFO", "GROUPS", self._layout.streams[0]))
            progress = progress_of(groups, self._group)
            is_unchanged = progress is not None and progress[0] in cursors[1:2]

        if not is_unchanged:
            self.wake()

    def close(self) -> None:
        """End the wait for good."""
        self._signals.unfollow(self._on_entries)
        self._alarm.cancel()
        self.wake()
