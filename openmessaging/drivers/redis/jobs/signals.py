"""Wakes those who wait for a job's end or cancellation, by a blocking read of streams.

Pub/Sub would be simpler, but an ACL user has no channels unless someone grants them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from redis.exceptions import ResponseError

from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.jobs.runner import Runner
from openmessaging.drivers.redis.node import ConnectionLost, as_dict
from openmessaging.drivers.redis.topology import Topology
from openmessaging.model.errors import OMSRuntimeException

POLL_INTERVAL = 0.25
"""Seconds between looks at what clients which emulate write to other slots, where no read can follow them."""
_AFTER_FAILURE = 0.5
_BATCH = 200
_WAITERS_BLOCK = 10.0
"""Seconds of one read for waiters. Their connection is closed after a read that has left none."""

Listener = Callable[[str | None, str], None]
"""Gets the stream and the key of each entry. Without a stream, any entry may have been missed."""


class StreamReader:
    """Follows streams of one slot from a time on. All but the first are left out if the server refuses them."""

    def __init__(self, topology: Topology, streams: Sequence[str], since_ms: int, listener: Listener) -> None:
        self.connection = Connection(topology)
        self._cursors: dict[str, str | bytes] = dict.fromkeys(streams, f"{since_ms - 1}-0")
        self._listener = listener

    async def read(self, seconds: float) -> None:
        """Wait for entries, and give them to the listener. A failure is left to the calls that it then makes."""
        cursors = self._cursors
        command = ("XREAD", "COUNT", _BATCH, "BLOCK", int(seconds * 1000), "STREAMS", *cursors, *cursors.values())
        try:
            (reply,) = await self.connection.ask(command, wait=seconds)
        except (ConnectionLost, OMSRuntimeException) as failure:
            reply = failure

        if isinstance(reply, Exception):
            await self._recover(reply)
            return

        for stream, entries in reply or ():
            cursors[stream.decode()] = entries[-1][0]
            for _, fields in entries:
                self._listener(stream.decode(), as_dict(fields).get(b"key", b"").decode(errors="replace"))

    async def _recover(self, failure: Exception) -> None:
        first = next(iter(self._cursors))
        if isinstance(failure, ResponseError) and len(self._cursors) > 1:
            self._cursors = {first: self._cursors[first]}
            return

        self._cursors[first] = "0-0"  # The clock of the next master may be behind.
        await asyncio.sleep(_AFTER_FAILURE)
        self._listener(None, "")


class Endings:
    """Lets any number of tasks wait for the jobs of one queue, over one connection."""

    def __init__(self, runner: Runner, queue: str) -> None:
        self._runner = runner
        self._queue = queue
        self._waiters: dict[str, set[asyncio.Event]] = {}
        self._starting = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    @contextmanager
    def waiter(self, job_id: str) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever a job may have ended, once `listen` has returned."""
        event = asyncio.Event()
        events = self._waiters.setdefault(job_id, set())
        events.add(event)
        try:
            yield event
        finally:
            events.remove(event)
            if not events:
                del self._waiters[job_id]

    async def listen(self) -> None:
        """Make sure that no signal is missed from now on."""
        async with self._starting:
            if self._task is not None:
                return

            layout = await self._runner.layout(self._queue)
            status = await self._runner.status(self._queue)
            streams = [layout.keys.of("job-endings")]
            if not layout.is_spread and (records := status.of("record")):
                streams.append(records.stream)

            reader = StreamReader(self._runner.connection.topology, streams, status.now_ms, self._wake)
            self._task = asyncio.create_task(self._follow(reader))

    async def _follow(self, reader: StreamReader) -> None:
        now = asyncio.get_running_loop().time
        needed_at = now()
        try:
            while self._waiters or now() - needed_at < _WAITERS_BLOCK:
                await reader.read(_WAITERS_BLOCK)
                if self._waiters:
                    needed_at = now()
        finally:
            self._task = None
            await reader.connection.close()

    def _wake(self, stream: str | None, job_id: str) -> None:
        for each in self._waiters if stream is None else (job_id,):
            for event in self._waiters.get(each, ()):
                event.set()

    async def close(self) -> None:
        """Wake all waiters, and disconnect."""
        self._wake(None, "")
        await stop(self._task)


async def wait_for_event(event: asyncio.Event, timeout: float | None) -> bool:
    """Wait for an event and clear it. Returns False if it was not set within `timeout` seconds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()

    was_set = event.is_set()
    event.clear()
    return was_set


async def stop(*tasks: asyncio.Task[None] | None) -> None:
    """Cancel tasks, and wait for their end."""
    running = [task for task in tasks if task is not None]
    for task in running:
        task.cancel()
    if running:
        await asyncio.wait(running)
