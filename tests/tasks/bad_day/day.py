"""Lives through the plan of a bad day, and records its history. This judges nothing."""

import asyncio
import time
from itertools import count

import openmessaging as oms
from openmessaging.tasks.store.interface import LEASE_SECONDS
from tests.tasks.bad_day.history import History, Incident, Send
from tests.tasks.bad_day.plan import Event, Kind
from tests.tasks.bad_day.shop import Journal, Shop
from tests.waiting import PATIENCE, until_async

SENDERS = 8
"""How many enqueues, or lookups, are under way at once."""
RECOVERY = 2.0
"""Seconds between an event and the next phase."""
ISOLATION = LEASE_SECONDS + 20
LINGER = LEASE_SECONDS + 15
"""Seconds for which a worker stays after the last job has ended. A late duplicate would come in that time."""
STALL = 3 * PATIENCE
"""Seconds after which a job that is expected to begin, or to end, is given up."""


class Day:
    def __init__(self, site, workers, directory):
        self._site = site
        self._workers = workers
        self._journal = Journal(directory)
        self._shop = Shop(**site.connection_of("sender"))
        self._history = History()
        self._handles = {}

    async def live(self, phases) -> History:
        await self._workers.add()

        async with self._shop.app.sending():
            for phase in phases:
                await self._go_through(phase)
            await self._look_up_states()

        await asyncio.sleep(LINGER)
        self._remove(*self._workers.serving)
        await self._workers.wait_for_exits()

        self._history.runs = self._journal.runs()
        return self._history

    async def _go_through(self, phase):
        await self._send_all(phase.before)
        exposed = await self._send_all(phase.exposed)

        # This also keeps the events from running ahead of the workers.
        await until_async(lambda: self._journal.have_begun(exposed) > len(exposed) // 2, seconds=STALL)

        async with asyncio.TaskGroup() as tasks:
            sent_before = len(self._history.sends)
            sending = tasks.create_task(self._send_all(phase.during))
            await until_async(lambda: len(self._history.sends) > sent_before or sending.done(), seconds=STALL)
            await self._cause(phase.event)

        await asyncio.sleep(RECOVERY)
        self._workers.check_alive()

    # ---- events ------------------------------------------------------------------------------------------------------

    async def _cause(self, event):
        began = time.time()
        oldest = self._workers.serving[0]

        match event:
            case Event.ADD_WORKER:
                await self._workers.add()
            case Event.REMOVE_WORKER:
                self._remove(oldest)
            case Event.DEPLOY:
                for name in list(self._workers.serving):
                    await self._workers.add()
                    self._remove(name)
            case Event.CUT:
                self._site.cut()
                self._record(event, began)
            case Event.RESTART:
                await self._site.restart()
                self._record(event, began)
            case Event.ISOLATE if self._site.has_state_url:
                busiest = self._busiest_worker()
                await self._site.isolate(busiest, ISOLATION)
                self._record(event, began, busiest)

    def _busiest_worker(self):
        """Return the serving worker that has shown the latest sign of life in a run."""
        runs = [run for run in self._journal.runs() if run.worker in self._workers.serving]
        return max(runs, key=lambda run: run.ended).worker if runs else self._workers.serving[0]

    def _remove(self, *names):
        for name in names:
            began = time.time()
            self._workers.remove(name)
            self._record(Event.REMOVE_WORKER, began, name)

    def _record(self, event, began, worker=""):
        self._history.incidents.append(Incident(event, began, time.time(), worker))

    # ---- jobs --------------------------------------------------------------------------------------------------------

    async def _send_all(self, jobs):
        """Enqueue jobs, and return them with the names under which they were accepted."""
        return await _for_each(jobs, self._send_until_accepted)

    async def _send_until_accepted(self, job):
        """Enqueue a job. After an error it may run or not, so the next try is a job with another name."""
        deadline = time.time() + STALL
        for number in count(1):
            named = job._replace(name=f"{job.name}.{number}")
            if await self._send(named):
                break

            assert time.time() < deadline, f"no enqueue has succeeded for {STALL:g} s"
            await asyncio.sleep(1.0)

        if job.kind is Kind.UNIQUE:
            await self._send(named)
        return named

    async def _send(self, job):
        began = time.time()
        try:
            handle = await self._shop.enqueue(job)
        except oms.OMSRuntimeException:
            self._history.sends.append(Send(job, began, time.time(), None))
            return False

        self._history.sends.append(Send(job, began, time.time(), handle.id))
        self._handles[handle.id] = handle
        return True

    async def _look_up_states(self):
        """Wait for the end of each job. Once one has not ended in time, the others are taken as they are."""
        wait = STALL

        async def look_up(handle):
            nonlocal wait
            job = await handle.ajob(wait)
            self._history.states[handle.id] = str(job.state)
            if not job.ended:
                wait = 0.0

        await _for_each(self._handles.values(), look_up)


async def _for_each(items, function):
    """Call a coroutine function for each item, `SENDERS` at once, and return the results in any order."""
    remaining = iter(items)
    results = []

    async def work():
        results.extend([await function(item) for item in remaining])

    async with asyncio.TaskGroup() as tasks:
        for _ in range(SENDERS):
            tasks.create_task(work())
    return results
