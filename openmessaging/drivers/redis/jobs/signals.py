"""Wakes a client's idle workers and callers of `result()`. They share one long poll, or one for each cluster slot.

Pub/Sub would be simpler, but an ACL user has no channels by default, and a plain XADD publishes nothing.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from openmessaging.drivers.redis.connection import Connection, script
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.node import ConnectionLost
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import detach, supervise

POLL_INTERVAL = 0.25
"""Seconds between looks at what clients which emulate write to other slots, where no read can follow them."""
_BLOCK = 20.0
"""Seconds of one read."""
_AFTER_FAILURE = 0.5
_BATCH = 16

Position = tuple[int, int]
"""The two numbers of an entry's id."""
Listener = Callable[[str | None, Sequence[Any]], None]
"""Gets a stream and its new entries. Without a stream, the read has failed, and anything may have happened."""


def position_of(entry: bytes) -> Position:
    """Parse the id of an entry."""
    ms, _, sequence = entry.partition(b"-")
    return int(ms), int(sequence)


class Signals:
    """Follows streams whose keys have one prefix. `commands` is a connection that does not block."""

    def __init__(self, commands: Connection, prefix: str) -> None:
        self._commands = commands
        self._connection = Connection(commands.topology)
        self._cursors: dict[Listener, dict[str, Position]] = {}
        self._reading: dict[str, Position] | None = None
        """The cursors of the read that is under way, unless it is being interrupted."""

        self._own_stream = f"{prefix}sent/{secrets.token_hex(8)}"
        """An entry in it interrupts the read, which keeps the connection open."""
        self._own_cursor = (0, 0)
        self._reader: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def follow(self, listener: Listener, cursors: dict[str, Position]) -> None:
        """Give a listener all entries after these positions, in place of those that it has followed so far."""
        self._cursors[listener] = cursors
        reading = self._reading
        if self._reader is None:
            self.reconnect()
        elif reading and any(stream not in reading or reading[stream] > at for stream, at in cursors.items()):
            self._reading = None
            self._keep(detach("redis-signal-interrupt", self._interrupt()))

    async def follow_since(self, listener: Listener, streams: Sequence[str], since_ms: int) -> None:
        """Follow streams from a time on. Those that the server refuses are left out, or they would fail every read."""
        lengths = await self._commands.replies(*[("XLEN", stream) for stream in streams])
        readable = [stream for stream, length in zip(streams, lengths, strict=True) if isinstance(length, int)]
        self.follow(listener, dict.fromkeys(readable, (since_ms - 1, 0)))

    def unfollow(self, listener: Listener) -> None:
        """Stop calling a listener. The connection is closed after a read that has left none."""
        self._cursors.pop(listener, None)

    def reconnect(self) -> None:
        """Begin a new read, because the master of the current one may be frozen."""
        if self._reader is not None:
            self._reader.cancel()

        self._reading = None
        if not self._is_closed:
            self._reader = self._keep(supervise("redis-job-signals", self._read_all))

    def _keep(self, task: asyncio.Task[None]) -> asyncio.Task[None]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _interrupt(self) -> None:
        with suppress(ConnectionLost, OMSRuntimeException):
            if await self._commands.ask(script(scripts.text_of(scripts.INTERRUPT), [self._own_stream])) == [1]:
                return
        self.reconnect()

    async def _read_all(self) -> None:
        if self._reader is not asyncio.current_task():  # It has failed while it disconnected.
            return

        try:
            while self._cursors:
                await self._read_and_dispatch()
        except Exception:
            self._wake_all()  # A listener may have missed entries that its cursor has passed.
            raise

        self._reader = None
        await self._connection.close()

    async def _read_and_dispatch(self) -> None:
        reply = await self._read()
        self._reading = None

        if isinstance(reply, Exception):
            self._own_cursor = (0, 0)
            self._wake_all()
            await asyncio.sleep(_AFTER_FAILURE)
            return

        for stream, entries in reply or ():
            self._dispatch(stream.decode(), entries)

    async def _read(self) -> Any:
        earliest = self._reading = {self._own_stream: self._own_cursor}
        for cursors in self._cursors.values():
            for stream, at in cursors.items():
                earliest[stream] = min(at, earliest.get(stream, at))

        ids = [f"{ms}-{sequence}" for ms, sequence in earliest.values()]
        command = ("XREAD", "COUNT", _BATCH, "BLOCK", int(_BLOCK * 1000), "STREAMS", *earliest, *ids)
        try:
            return (await self._connection.ask(command, wait=_BLOCK))[0]
        except (ConnectionLost, OMSRuntimeException) as failure:  # The listeners meet it too, and retry or report it.
            return failure

    def _dispatch(self, stream: str, entries: Sequence[Any]) -> None:
        newest = position_of(entries[-1][0])
        if stream == self._own_stream:
            self._own_cursor = newest

        for listener, cursors in list(self._cursors.items()):
            if cursors.get(stream, newest) < newest:
                cursors[stream] = newest
                listener(stream, entries)

    def _wake_all(self) -> None:
        self._reading = None
        for listener in list(self._cursors):
            listener(None, ())

    async def close(self) -> None:
        """Wake all listeners, and disconnect."""
        self._is_closed = True
        self._wake_all()

        await stop(*self._tasks)
        await self._connection.close()


async def wait_for_event(event: asyncio.Event, timeout: float | None) -> bool:
    """Wait for an event and clear it. Returns False if it was not set within `timeout` seconds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()

    was_set = event.is_set()
    event.clear()
    return was_set


async def stop(*tasks: asyncio.Task[None]) -> None:
    """Cancel tasks, and wait for their end."""
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks)
