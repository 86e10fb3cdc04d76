"""The demo on any system: this process sends and counts, another consumes and is killed halfway."""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import msgspec

import openmessaging as oms
from openmessaging.demo import members
from openmessaging.demo.data import Flight, read
from openmessaging.demo.job import FLIGHTS, LATE, PARTITIONS, Outcome
from openmessaging.demo.report import Begun, Failed, Finished, Killed, Opened, Plan, Received, Report, Sent, Step
from openmessaging.demo.table import FlightCounts
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.runtime.drivers import resolve, split_password
from openmessaging.system.processes import OWN_GROUP

BATCH = 200
"""Flights that are sent together."""
AHEAD = 800
"""The sender's maximum lead over the consumers. Mosquitto drops a backlog of over 1,000."""
PATIENCE = 90.0
"""Seconds without any new flight after which the rest counts as lost."""


def run_on(url: str, data: str | None, watch: Callable[[Step], None]) -> Outcome:
    """Run the demo on the system behind a URL, in two new queues that are deleted at the end where that is possible.

    Raises OMSRuntimeException: that of the system, or `Code.BAD_PARAMETER` for a store in memory.
    """
    if resolve(url).driver == "memory":
        raise bad_argument("a store in memory belongs to one process", next_step="Give a directory or a server")
    return asyncio.run(_Journey(url, read(data), watch).run())


class _Journey:
    def __init__(self, url: str, flights: list[Flight], watch: Callable[[Step], None]) -> None:
        token = secrets.token_hex(3)
        self._plan = Plan("", f"{FLIGHTS}-{token}", f"{LATE}-{token}", len(flights), 0, None, url)
        self._flights = flights
        self._watch = watch
        self._outcome = Outcome(self._plan, FlightCounts.of(flights), FlightCounts())
        self._seen: set[str] = set()
        self._joined = asyncio.Event()
        self._moved = asyncio.Event()
        self._counted = asyncio.Event()

    async def run(self) -> Outcome:
        plan = self._plan
        async with (
            members.connect(plan, "sender") as access_point,
            self._queues(access_point),
            access_point.create_pull_consumer(plan.late, "report") as late,
        ):
            self._watch(Begun(plan.total, plan.flights, plan.late, split_password(plan.url or "")[0]))
            jobs = self._consume(), self._send(access_point), self._count(late), self._wait_for_all()
            tasks = [asyncio.ensure_future(job) for job in jobs]
            try:
                waiting = set(tasks)
                while not tasks[-1].done():
                    done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                    for task in done:
                        task.result()
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
        return self._outcome

    @asynccontextmanager
    async def _queues(self, access_point: oms.AccessPoint) -> AsyncIterator[None]:
        manager, plan = access_point.resource_manager(), self._plan
        if oms.Capability.ADMIN not in access_point.capabilities:
            yield
            return
        await manager.create_queue(plan.flights, PARTITIONS if access_point.traits.has_partitions else 1)
        await manager.create_queue(plan.late)
        try:
            yield
        finally:
            for queue in (plan.flights, plan.late):
                with suppress(oms.OMSRuntimeException):  # the result matters more
                    await manager.delete_queue(queue)

    async def _wait_for_all(self) -> None:
        outcome = self._outcome
        with suppress(TimeoutError):
            while not outcome.matches_input:
                self._counted.clear()
                await asyncio.wait_for(self._counted.wait(), PATIENCE)
            self._watch(Finished())

    async def _send(self, access_point: oms.AccessPoint) -> None:
        await self._joined.wait()  # MQTT keeps nothing for a group that does not exist yet
        for start in range(0, len(self._flights), BATCH):
            while start + BATCH - len(self._seen) > AHEAD:
                self._moved.clear()
                await self._moved.wait()
            batch = list(enumerate(self._flights[start : start + BATCH], start))
            queue = self._plan.flights
            await asyncio.gather(*[members.send(access_point, queue, flight, str(at)) for at, flight in batch])
            self._outcome.sent += len(batch)
            self._watch(Sent(len(batch)))
            self._counted.set()

    async def _count(self, late: oms.PullConsumer) -> None:
        known: set[str] = set()
        while True:
            messages = await late.batch_receive(BATCH)
            for message in messages:
                if (number := message.get_header("correlationId")) not in known:
                    known.add(number)
                    self._outcome.consumed.add_late(message.json(Flight))
                    self._outcome.late += 1
                    self._counted.set()
            await members.acknowledge(late, messages)

    async def _consume(self) -> None:
        await self._members(kill_at=self._plan.total // 2)
        await self._members(kill_at=None)

    async def _members(self, kill_at: int | None) -> None:
        plan = msgspec.json.encode(self._plan).decode()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", members.__name__),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=None if os.environ.get("OMS_DEBUG") else asyncio.subprocess.DEVNULL,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path)), members.PLAN: plan},
            **OWN_GROUP,  # Ctrl-C is for this process, which then stops the other
        )
        assert process.stdin is not None
        assert process.stdout is not None
        killed = False
        try:
            async for line in process.stdout:
                if line.endswith(b"\n"):  # or the kill cut it, and it was not acted on
                    self._take(msgspec.json.decode(line, type=Report))
                if kill_at is not None and len(self._seen) >= kill_at and self._joined.is_set() and not killed:
                    process.kill()
                    killed = True
                    self._watch(Killed(process.pid, len(self._seen)))
        finally:
            process.stdin.close()
            try:
                await asyncio.wait_for(process.communicate(), 10)
            except TimeoutError:
                process.kill()
                await process.wait()
        if not killed:
            text = f"the consumers' process ended with {process.returncode}"
            raise error(Code.SERVER_ERROR, text, next_step="Set OMS_DEBUG=1 to see why")

    def _take(self, report: Report) -> None:
        outcome = self._outcome
        if isinstance(report, Failed):
            raise report.exception()
        if isinstance(report, Opened):
            self._joined.set()
            report = Opened(report.pid, outcome.sent, outcome.sent - outcome.received)
        elif isinstance(report, Received):
            report = outcome.count(report, self._seen)
            if not report.again:
                self._moved.set()
                self._counted.set()
        self._watch(report)
