"""The worker pool of a service.

One task fetches requests while there is capacity. Idle workers take them, or take directly delivered ones (`offer`).
When no worker is idle, another is started, up to the service's concurrency.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from openmessaging.model.driver.rpc import DirectRequest
from openmessaging.model.spi import Delivery
from openmessaging.runtime.aio.consuming.reception import Reception
from openmessaging.runtime.aio.lifecycle import end
from openmessaging.runtime.aio.primitives import (
    IDLE_WAIT,
    Event,
    Interrupted,
    Interruptible,
    Subscription,
    SupervisedTask,
    Task,
    isolated,
    sleep,
)
from openmessaging.runtime.aio.waits import YIELD_EVERY, Worker
from openmessaging.runtime.calls import MAX_ABANDONED
from openmessaging.runtime.intervals import INTERVALS, Intervals
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.rpc import Arrived
from openmessaging.runtime.state import STOPPED_RECEIVING
from openmessaging.system.user_threads import ThreadCall, left_running

MAX_BYTES = 8 << 20
"""Maximum bytes per fetch."""
Job = Arrived | DirectRequest


class WorkerPool:
    """Fetches requests from a subscription and runs `serve` for each, in up to `concurrency` workers."""

    def __init__(
        self,
        subscription: Subscription,
        concurrency: int,
        serve: Callable[[Job, Interruptible], Any],
        intervals: Intervals = INTERVALS,
    ) -> None:
        self.ready: deque[Job] = deque()
        """Fetched requests that wait for a worker."""
        self._subscription = subscription
        self.capacity = self.hands = concurrency  # drivers written against 0.1.0 read `hands`
        self._serve = serve
        self._intervals = intervals
        self._idle: list[Worker] = []
        self._workers: list[Worker] = []
        self._mutex = threading.Lock()
        self._stopping = False
        self._parked = False
        """Whether the fetcher waits for capacity."""
        self._room = Event()
        self._fetching: Interruptible | None = None
        self._jobs_run = 0
        self._threads: list[ThreadCall] = []
        """The threads that cancelled coroutines were waiting for."""
        self._context = copy_context()
        """The workers' context variables. A requester in this process may start one, and must not pass on its own."""
        self._context.run(left_running.set, self._threads)
        self._reception: Reception

    def start(self, queue: str, group: str) -> None:
        """Start the fetcher and one worker. The names are for the log."""
        self._reception = Reception(self._subscription, queue, group, self._intervals)
        with self._mutex:  # workers read `_fetcher`, so they must not start before it is set
            self._fetcher = SupervisedTask("service-fetcher", self._receive)
        self._spawn()

    def is_ending(self) -> bool:
        """Whether the service or its event loop is stopping, so that cancelled workers should exit."""
        return self._stopping or self._fetcher.is_ending()

    def offer(self, *, sure: bool = False) -> Callable[[Job], object] | None:
        """Reserve an idle worker and return a function that must be called with a request. Thread-safe.

        If none is idle, return None, or with `sure` a function that queues the request.
        """
        with self._mutex:
            if self._idle:
                return self._idle.pop().give
        return self._put if sure else None

    def problems(self, *, outages: bool) -> list[str]:
        """Current problems with fetching and with threads."""
        found = []
        if self._fetcher.is_done() and not self._stopping:
            found.append(STOPPED_RECEIVING)
        found += self._reception.problems(outages=outages)
        if self._is_clogged():
            found.append(f"{MAX_ABANDONED} or more threads are still busy with cancelled requests")
        return found

    def stop(self) -> None:
        """Stop fetching and end the idle workers. Fetched requests stay in `ready`."""
        with self._mutex:
            self._stopping = True
            idle, self._idle = self._idle, []
        self._reception.stop()
        if self._fetching is not None:
            self._fetching.interrupt()
        self._room.set()
        for worker in idle:
            worker.give(None)

    def _tasks(self) -> list[Task | Worker]:
        return [self._fetcher, *self._workers]

    async def join(self, remaining: Callable[[], float]) -> None:
        """Wait until all tasks have ended or `remaining()` seconds reach zero."""
        for task in self._tasks():
            await task.join(max(remaining(), 0.0))

    async def cancel(self) -> None:
        """Cancel the tasks that are still running."""
        await end(self._tasks(), 0.0)

    def _spawn(self) -> None:
        """Start another worker if none is idle and the limit allows."""
        with self._mutex:
            if not self._idle and len(self._workers) < self.capacity and not self._stopping:
                self._workers.append(self._context.copy().run(Worker, self._work, self._run_job, self._on_idle))

    async def _work(self, worker: Worker) -> None:
        try:
            await self._take_jobs(worker)
        finally:
            with self._mutex:
                self._workers.remove(worker)
                if worker in self._idle:
                    self._idle.remove(worker)

            self._room.set()
            if self.ready and not self.is_ending():  # It has failed, and may have been the only one.
                self._spawn()

    async def _take_jobs(self, worker: Worker) -> None:
        running = True
        while running:
            with self._mutex:
                if self._stopping:
                    return
                job = self.ready.popleft() if self.ready else None
                if job is None:
                    worker.become_idle()
                    self._idle.append(worker)
            if self._parked:
                self._room.set()
            if job is None:
                running = await worker.run_next_job()
                continue
            await self._run_job(job, worker)
            self._jobs_run += 1
            if not self._jobs_run % YIELD_EVERY:
                await sleep(0)

    async def _run_job(self, job: Job, worker: Worker) -> None:
        if not self._idle and len(self._workers) < self.capacity:
            self._spawn()
        await isolated(self._serve, job, worker.waits)
        while len(self._threads) >= MAX_ABANDONED and self._is_clogged() and not self._stopping:
            await sleep(self._intervals.retry)

    def _is_clogged(self) -> bool:
        return sum(each.running for each in self._threads) >= MAX_ABANDONED

    def _on_idle(self, worker: Worker) -> None:
        with self._mutex:
            if not self._stopping:
                self._idle.append(worker)
                return
        worker.give(None)

    async def _receive(self) -> None:
        waits = self._fetching = Interruptible()
        wait = min(IDLE_WAIT, self._intervals.fetch)
        while not self._stopping:
            room = self._free_places()
            if room < 1:
                await self._wait_for_room()
                continue
            try:
                for delivery in await waits.run(self._subscription.fetch(room, MAX_BYTES, wait)):
                    self._assign(delivery)
            except Interrupted:
                return
            except Exception as failure:
                if not self._stopping:
                    self._reception.fetch_failed(failure)
                    await sleep(self._intervals.retry)

    def _free_places(self) -> int:
        with self._mutex:
            return self.capacity - (len(self._workers) - len(self._idle)) - len(self.ready)

    async def _wait_for_room(self) -> None:
        self._room.clear()
        self._parked = True
        if self._free_places() < 1 and not self._stopping:  # a worker may have finished before the flag was set
            await self._room.wait()
        self._parked = False

    def _assign(self, delivery: Delivery) -> None:
        origin = DeliveryOrigin(delivery)
        for place, record in enumerate(origin.members, delivery.first):
            self._put(Arrived(record, delivery, origin, place))

    def _put(self, job: Job) -> None:
        """Give a request to an idle worker, or queue it."""
        with self._mutex:
            worker = self._idle.pop() if self._idle else None
            if worker is None:
                self.ready.append(job)
        if worker is not None:
            worker.give(job)
        else:
            self._spawn()
