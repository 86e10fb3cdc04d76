"""`OtherLoops`: enqueues plain jobs from event loops other than that of their table, such as a web server's."""

from __future__ import annotations

import asyncio
from functools import partial

from openmessaging.model.jobs.table import JobTable, JobWrites
from openmessaging.system.batching import Batcher
from openmessaging.tasks.store.interface import JobQueue


class OtherLoops:
    """Has a batcher for each loop and queue. So a loop's jobs stay in order, whichever way each batch takes."""

    def __init__(self, table: JobTable, own_loop: asyncio.AbstractEventLoop) -> None:
        self._table = table
        self._own_loop = own_loop
        self._batchers: dict[tuple[asyncio.AbstractEventLoop, JobQueue], Batcher[JobWrites, None]] = {}

    def batcher(self, queue: JobQueue) -> Batcher[JobWrites, None]:
        """Return the batcher of the running loop for a queue."""
        key = asyncio.get_running_loop(), queue
        if key not in self._batchers:
            self._forget_closed_loops()
            self._batchers[key] = Batcher(partial(self._enqueue, queue))
        return self._batchers[key]

    def _forget_closed_loops(self) -> None:
        for loop, queue in self._batchers.copy():  # Other threads change it too.
            if loop.is_closed():
                self._batchers.pop((loop, queue), None)

    async def _enqueue(self, queue: JobQueue, batch: list[JobWrites]) -> list[None]:
        rest = await self._table.aenqueue_directly(queue.name, queue.group_name, batch)
        if rest is not None:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(rest(), self._own_loop))
        return [None] * len(batch)
