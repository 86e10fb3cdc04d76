"""Lets an idle worker wait for jobs without polling."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.jobs.layout import Layout
from openmessaging.drivers.redis.jobs.signals import stop
from openmessaging.drivers.redis.node import ConnectionLost, as_dict
from openmessaging.model.errors import OMSRuntimeException

_BLOCK = 20.0
"""Seconds of one read. After it the group is looked at, since other programs give no signal when they change it."""


class Arrivals:
    """Waits for what a claim has said to wait for: a time, a new entry or a signal. Its reads take nothing."""

    def __init__(self, connection: Connection, group: str) -> None:
        self._connection = connection
        self._group = group
        self._now = asyncio.get_running_loop().time
        self._due_at = 0.0
        self._cursors: dict[str, bytes] = {}
        self._paused_in: str | None = None
        """While the group is paused, the hash that says so."""
        self._reading: asyncio.Task[None] | None = None
        """It outlives a cancelled wait, which would otherwise cost a connection."""

    def expect(self, layout: Layout, wait_ms: int, cursors: Sequence[bytes], is_paused: bool) -> None:
        """Take note of the answer to a claim."""
        self._due_at = math.inf if wait_ms < 0 else self._now() + wait_ms / 1000
        if not wait_ms:
            return

        # A read that began earlier can go on, unless it leaves out a stream.
        reading = self._reading
        if reading is not None and (reading.done() or len(cursors) > len(self._cursors)):
            reading.cancel()
            self._reading = None

        self._cursors = dict(zip([layout.keys.of("job-wakeups"), *layout.streams], cursors, strict=False))
        self._paused_in = layout.keys.groups if is_paused else None

    def reset(self) -> None:
        """End the wait, because the server may have failed."""
        self._due_at = 0.0
        if self._reading is not None:
            self._reading.cancel()

    async def wait(self) -> None:
        """See `JobSource.wait_for_jobs`."""
        left = self._due_at - self._now()
        if left <= 0:
            return

        if self._reading is None:
            self._reading = asyncio.create_task(self._read())
        await asyncio.wait([self._reading], timeout=None if left == math.inf else left)

    async def _read(self) -> None:
        with suppress(ConnectionLost, OMSRuntimeException):  # The claim meets it too, and retries or reports it.
            while True:
                cursors = self._cursors
                command = ("XREAD", "COUNT", 1, "BLOCK", int(_BLOCK * 1000), "STREAMS", *cursors, *cursors.values())
                (reply,) = await self._connection.ask(command, wait=_BLOCK)
                if reply is not None or await self._has_group_changed():
                    return

    async def _has_group_changed(self) -> bool:
        if self._paused_in is not None:
            paused, _, _ = names.throttle(self._group)
            return await self._connection.ask(("HEXISTS", self._paused_in, paused)) != [1]

        _, *entries = self._cursors.items()
        if not entries:  # It waits for its turn under a rate limit, which may have been lifted.
            return True

        stream, delivered = entries[0]
        (groups,) = await self._connection.ask(("XINFO", "GROUPS", stream))
        if not isinstance(groups, list):
            return True

        positions = {each[b"name"]: each[b"last-delivered-id"] for each in map(as_dict, groups)}
        return positions.get(self._group.encode()) != delivered

    async def close(self) -> None:
        """End the wait, and disconnect."""
        self._due_at = 0.0
        await stop(self._reading)
        await self._connection.close()
