"""The workers and jobs of a case on incidents, and the checks of what those workers have run."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from itertools import count, pairwise
from typing import Any

import msgspec

from openmessaging.conformance.case import Broken, Skip, equal, that
from openmessaging.conformance.kit import QUIET, Kit
from openmessaging.conformance.protocol import Refusal

RECOVERY = 75.0
"""Seconds to wait for a job after an incident. A delivery that has reached nobody comes again only after its lease."""
HELD = ("plain", "unique", "chained")
"""The labels of the jobs that run while an incident happens."""
NEXT_STEP = "next step"
FAILURE_HANDLER = "failure handler"

_POLL = 0.05
_PROBE_INTERVAL = 0.5


class Run(msgspec.Struct, frozen=True):
    """One call of a task. Its times are seconds on the adapter's clock."""

    label: str
    id: str
    worker: str
    attempt: int
    began: float
    ended: float = math.inf
    outcome: str = "running"
    """Once the call has ended, this is `returned`, `raised` or `stopped`."""


class Deployment:
    """The scripted tasks on the queue of a case. Create it with `deploy`."""

    def __init__(self, kit: Kit, point: str, handle: str) -> None:
        self._kit = kit
        self._point = point
        self._handle = handle
        self._probes = count(1)

    async def _do(self, operation: str, **arguments: Any) -> Any:
        return await self._kit.call(operation, tasks=self._handle, **arguments)

    # ---- acting ------------------------------------------------------------------------------------------------------

    async def start_worker(self, name: str, *, slots: int = 16, grace: float = 0.1, point: str | None = None) -> str:
        """Start a worker, and return its handle. By default, it has room to run every job twice."""
        options = {"name": name, "concurrency": slots, "grace": grace}
        return await self._kit.handle("startWorker", tasks=self._handle, point=point or self._point, **options)

    async def stop_worker(self, worker: str) -> None:
        """Stop a worker gracefully, and wait until it has left."""
        await self._kit.call("release", handle=worker)

    async def enqueue(self, label: str, **script: Any) -> None:
        """Enqueue a job that behaves as the script says."""
        await self._do("enqueueTask", label=label, **script)

    async def start_held_jobs(self) -> None:
        """Start the jobs of `HELD`, which run until `expect_one_end`.

        The chained one has a single attempt, so that its failure handler runs if an incident costs it an attempt.
        """
        await self.enqueue("plain", hold=True)
        await self.enqueue("unique", hold=True, unique=True)
        await self.enqueue("chained", hold=True, max_delivery=1, then=NEXT_STEP, on_failure=FAILURE_HANDLER)

        for label in HELD:
            await self.wait_for_run(label)

    async def wait_until_working(self, worker: str) -> None:
        """Check that the named worker takes new jobs, by enqueueing jobs until it has started one of them.

        A broker may give every job to the same idle worker. These jobs therefore keep running until the check is over,
        so that the other workers run out of slots. Any redelivered messages are ahead of them in the queue.
        """
        labels = set()
        deadline = _now() + RECOVERY
        while not any(run.label in labels and run.worker == worker for run in await self.runs()):
            that(_now() < deadline, f"the worker {worker!r} ran no new job within {RECOVERY:g} s")

            label = f"probe {next(self._probes)}"
            labels.add(label)
            await self.enqueue(label, hold=True)
            await asyncio.sleep(_PROBE_INTERVAL)

        await self._do("endRuns", labels=sorted(labels))

    # ---- checking ----------------------------------------------------------------------------------------------------

    async def runs(self, label: str | None = None) -> list[Run]:
        """Return the runs so far, of one job or of all."""
        runs = msgspec.convert(await self._do("taskRuns"), list[Run])
        return [run for run in runs if label in (None, run.label)]

    async def wait_for_run(self, label: str, matches: Callable[[Run], bool] = lambda _: True) -> Run:
        """Return the first run of a job that matches, or fail the case if none comes."""
        deadline = _now() + RECOVERY
        while _now() < deadline:
            await self._expect_no_failure_handler()
            for run in await self.runs(label):
                if matches(run):
                    return run
            await asyncio.sleep(_POLL)

        seen = [f"attempt {run.attempt} on {run.worker!r}, {run.outcome}" for run in await self.runs(label)]
        raise Broken(f"the job {label!r} did not get further within {RECOVERY:g} s; its runs were {seen}")

    async def expect_done(self, label: str, attempt: int) -> None:
        """Fail the case unless a job's task returns, and its record then says that it is done in this attempt."""
        run = await self.wait_for_run(label, lambda run: run.outcome == "returned")
        job = await self._do("taskJob", job_id=run.id, wait=RECOVERY)
        equal((job["state"], job["attempt"]), ("done", attempt), f"state and attempt of the job {label!r}")

    async def expect_one_end(self, worker: str, outcomes: tuple[str, ...] = ("returned",)) -> None:
        """Let the held jobs end, and fail the case if the incident has harmed one.

        `worker` names a worker that still runs, and `outcomes` says how each of a job's runs must have ended.
        """
        await asyncio.sleep(QUIET)
        await self._do("endRuns", labels=list(HELD))
        for label in (*HELD, NEXT_STEP):
            await self.expect_done(label, attempt=1)

        # A delivery that was held back meanwhile must not start its job now.
        await self.wait_until_working(worker)
        await asyncio.sleep(QUIET)

        await self._expect_no_failure_handler()
        equal(len(await self.runs(NEXT_STEP)), 1, "runs of the next step")
        for label in HELD:
            runs = await self.runs(label)
            overlap = any(later.began < earlier.ended for earlier, later in pairwise(runs))
            that(not overlap, f"two runs of the job {label!r} overlapped")
            equal(tuple(run.outcome for run in runs), outcomes, f"runs of the job {label!r}")
            equal({run.attempt for run in runs}, {1}, f"attempts of the job {label!r}")

    async def _expect_no_failure_handler(self) -> None:
        that(not await self.runs(FAILURE_HANDLER), "the failure handler ran, although its job has not failed")


async def deploy(kit: Kit, **connection: Any) -> Deployment:
    """Declare the scripted tasks on the queue of a case. Raises Skip for an implementation without a worker.

    The keywords are those of the operation `connect`.
    """
    point = await kit.connect_for_jobs(**connection)
    try:
        handle = await kit.handle("openTasks", point=point, queue=kit.queue(), group=kit.group())
    except Refusal as refusal:
        if refusal.unsupported:
            raise Skip(f"there is no worker: {refusal.reason}") from None
        raise

    return Deployment(kit, point, handle)


def _now() -> float:
    return asyncio.get_running_loop().time()
