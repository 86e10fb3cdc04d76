"""The job store, which is no part of the standard. These cases are skipped for an implementation without one.

A system that cannot keep the records of jobs gets a state URL. `job_incidents.py` has the rest of this section.
"""

from __future__ import annotations

import asyncio
from typing import Any

from openmessaging.conformance.case import Skip, case, equal, that
from openmessaging.conformance.kit import QUIET, SOON, Kit
from openmessaging.conformance.protocol import Refusal
from openmessaging.model.errors import Code

RULE = "spec/tasks.md, the job store"
WORKER = "kit:1"
KEY = "0123456789abcdef" * 2
"""The digest of a unique key."""
_POLL = 0.05


class Jobs:
    """The jobs in the queue of a case."""

    def __init__(self, kit: Kit, handle: str) -> None:
        self._kit = kit
        self._handle = handle

    async def do(self, operation: str, **arguments: Any) -> Any:
        """Perform an operation of the job store."""
        return await self._kit.call(operation, jobs=self._handle, **arguments)

    async def enqueue(self, task: str = "mail", **options: Any) -> str:
        """Enqueue a job with the argument 7, and return its id."""
        return str(await self.do("enqueueJob", task=task, args=[7], **options))

    async def start(self, job_id: str, attempt: int = 1) -> str:
        """Claim the next job, which must be this one, and report its start. Returns the claim."""
        claimed = await self.do("claimJob", timeout=SOON)
        that(claimed, f"no job came within {SOON:g} s")
        equal((claimed["id"], claimed["attempt"]), (job_id, attempt), "claimed job and its attempt")
        equal(await self.do("heartbeatJob", claim=claimed["claim"], worker=WORKER), "held", "answer to the start")
        return str(claimed["claim"])

    async def finish(self, claim: str, state: str, **outcome: Any) -> None:
        """End an attempt whose claim must hold."""
        equal(await self.do("finishJob", claim=claim, state=state, **outcome), "held", "answer to the outcome")

    async def expect(self, job_id: str, within: float = 0.0, **wanted: Any) -> None:
        """Fail the case unless a job has these fields, at the latest after `within` seconds."""
        now = asyncio.get_running_loop().time
        deadline = now() + within
        while True:
            job = await self.do("getJob", job_id=job_id)
            found = {name: job.get(name) for name in wanted}
            if found == wanted or now() >= deadline:
                break
            await asyncio.sleep(_POLL)

        equal(found, wanted, "job")


async def open_jobs(kit: Kit, *, keep: float = 600.0, native: bool = False) -> Jobs:
    """Open the queue of a case. Raises Skip without a job store, and with `native` also for an emulated one."""
    point = await kit.connect_for_jobs()
    try:
        handle = await kit.handle("openJobs", point=point, queue=kit.queue(), group=kit.group(), keep=keep)
    except Refusal as refusal:
        if refusal.unsupported:
            raise Skip(f"there is no job store: {refusal.reason}") from None
        raise

    if native and not await kit.do("hasNativeJobs", jobs=handle):
        raise Skip("an emulated job store does not promise this")
    return Jobs(kit, handle)


@case("jobs.enqueue", RULE)
async def _(kit: Kit) -> None:
    """An enqueued job waits with its task and arguments, and any other id is unknown."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()

    await jobs.expect(job_id, state="waiting", task="mail", args=[7], attempts=[])
    await jobs.expect("never-sent", state="unknown")


@case("jobs.chosen-id", RULE)
async def _(kit: Kit) -> None:
    """A chosen id is refused while a job has it, also after that job has ended."""
    jobs = await open_jobs(kit)
    await jobs.enqueue(job_id="order-1")
    async with kit.refused(Code.DESTINATION_ALREADY_EXISTS, what="the id of a waiting job"):
        await jobs.enqueue(job_id="order-1")

    await jobs.finish(await jobs.start("order-1"), "done")
    await jobs.expect("order-1", SOON, state="done")
    async with kit.refused(Code.DESTINATION_ALREADY_EXISTS, what="the id of a finished job"):
        await jobs.enqueue(job_id="order-1")


@case("jobs.unique", RULE)
async def _(kit: Kit) -> None:
    """One job holds a unique key while it waits or runs, and its end frees the key."""
    jobs = await open_jobs(kit)
    first, rival = await asyncio.gather(jobs.enqueue(unique=KEY), jobs.enqueue(unique=KEY))
    equal(rival, first, "holder of the key while it waits")

    claim = await jobs.start(first)
    equal(await jobs.enqueue(unique=KEY), first, "holder of the key while it runs")

    await jobs.finish(claim, "done")
    await jobs.expect(first, SOON, state="done")
    second = await jobs.enqueue(unique=KEY)
    that(second != first, "a finished job still holds its key")
    await jobs.start(second)


@case("jobs.progress", RULE)
async def _(kit: Kit) -> None:
    """A running job shows its attempt, its worker and its latest progress."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    claim = await jobs.start(job_id)

    for page in (1, 2):
        equal(await jobs.do("heartbeatJob", claim=claim, progress=page), "held", "answer to a heartbeat")
    await jobs.expect(job_id, SOON, state="running", attempt=1, value=2, attempts=[[1, WORKER, None]])


@case("jobs.next-steps", RULE)
async def _(kit: Kit) -> None:
    """Finishing a job stores its result and enqueues its next steps."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    await jobs.finish(await jobs.start(job_id), "done", result={"sent": 1}, then=["next"])

    await jobs.expect(job_id, SOON, state="done", args=[7], value={"sent": 1})
    await jobs.start("next")


@case("jobs.retry", RULE)
async def _(kit: Kit) -> None:
    """After a failed attempt a job comes again, and keeps the history of both attempts."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    await jobs.finish(await jobs.start(job_id), "retrying", error="busy", delay=0.05)
    await jobs.expect(job_id, state="retrying", error="busy")

    await jobs.finish(await jobs.start(job_id, attempt=2), "done")
    await jobs.expect(job_id, SOON, state="done", attempts=[[1, WORKER, "busy"], [2, WORKER, None]])


@case("jobs.given-back", RULE, "count")
async def _(kit: Kit) -> None:
    """A job that its worker gives back waits again, and has used up no attempt."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    await jobs.finish(await jobs.start(job_id), "waiting")

    await jobs.expect(job_id, state="waiting")
    await jobs.start(job_id, attempt=1)


@case("jobs.dead-letter", RULE, "dead-letter", "redrive")
async def _(kit: Kit) -> None:
    """A failed job leaves a dead letter, and a retry by hand runs it anew under the same id."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    await jobs.finish(await jobs.start(job_id), "failed", error="declined")
    while not await kit.do("deadLetters", queue=kit.queue(), group=kit.group()):  # noqa: ASYNC110 - no event tells
        await asyncio.sleep(_POLL)
    await jobs.expect(job_id, state="failed", error="declined")

    equal(await jobs.do("retryJob", job_id=job_id), True, "retry of a failed job")
    await jobs.finish(await jobs.start(job_id, attempt=1), "done")
    await jobs.expect(job_id, SOON, state="done")
    equal(await jobs.do("retryJob", job_id=job_id), False, "retry of a finished job")


@case("jobs.cancel-waiting", RULE)
async def _(kit: Kit) -> None:
    """A waiting job is cancelled at once, and no worker may start it."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    equal(await jobs.do("cancelJob", job_id=job_id), True, "cancellation")
    equal(await jobs.do("cancelJob", job_id="never-sent"), False, "cancellation of an unknown job")
    await jobs.expect(job_id, state="cancelled")

    if claimed := await jobs.do("claimJob", timeout=QUIET):
        equal(await jobs.do("heartbeatJob", claim=claimed["claim"], worker=WORKER), "cancelled", "answer to the start")
    await jobs.expect(job_id, state="cancelled")


@case("jobs.cancel-running", RULE)
async def _(kit: Kit) -> None:
    """The worker of a running job hears of its cancellation, and the job runs until the worker has ended it."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()
    claim = await jobs.start(job_id)

    equal(await jobs.do("cancelJob", job_id=job_id), True, "cancellation")
    equal(await jobs.do("heartbeatJob", claim=claim), "cancelled", "answer to a heartbeat")
    await jobs.expect(job_id, state="running")

    await jobs.finish(claim, "cancelled")
    await jobs.expect(job_id, SOON, state="cancelled")


@case("jobs.wait", RULE)
async def _(kit: Kit) -> None:
    """A wait for a job ends with the job, or gives its present state when the time is over."""
    jobs = await open_jobs(kit)
    job_id = await jobs.enqueue()

    async def work() -> None:
        equal((await jobs.do("getJob", job_id=job_id, wait=0.1))["state"], "waiting", "state after a short wait")
        await jobs.finish(await jobs.start(job_id), "done", result=42)

    job, _ = await asyncio.gather(jobs.do("getJob", job_id=job_id, wait=60), work())
    equal((job["state"], job["value"]), ("done", 42), "awaited job")


@case("jobs.pages", RULE)
async def _(kit: Kit) -> None:
    """Pages list every job once, the newest first."""
    jobs = await open_jobs(kit)
    sent = []
    for _ in range(5):
        sent.append(await jobs.enqueue())
        await asyncio.sleep(0.02)  # Jobs with the same timestamp may be listed in any order.

    first = await jobs.do("listJobs", limit=3)
    second = await jobs.do("listJobs", limit=3, before=first["jobs"][-1]["cursor"])
    equal([job["id"] for job in first["jobs"] + second["jobs"]], sent[::-1], "listed jobs")
    equal([first["more"], second["more"]], [True, False], "whether there are more")


@case("jobs.counts", RULE)
async def _(kit: Kit) -> None:
    """Jobs are counted and listed by task and state."""
    jobs = await open_jobs(kit)
    done = await jobs.enqueue()
    await jobs.finish(await jobs.start(done), "done")
    await jobs.expect(done, SOON, state="done")
    mail = await jobs.enqueue()
    await jobs.enqueue("report")
    await jobs.enqueue("report")

    counts = sorted(await jobs.do("countJobs"))
    equal(counts, [["mail", "done", 1], ["mail", "waiting", 1], ["report", "waiting", 2]], "counts")
    page = await jobs.do("listJobs", limit=10, state="waiting", task="mail")
    equal([job["id"] for job in page["jobs"]], [mail], "waiting jobs of one task")


@case("jobs.stale-claim", RULE)
async def _(kit: Kit) -> None:
    """A claim that has ended stores no progress, no outcome and no next step."""
    jobs = await open_jobs(kit, native=True)
    job_id = await jobs.enqueue()
    stale = await jobs.start(job_id)
    await jobs.finish(stale, "waiting")
    current = await jobs.start(job_id)

    equal(await jobs.do("heartbeatJob", claim=stale, progress=1), "lost", "answer to a stale heartbeat")
    status = await jobs.do("finishJob", claim=stale, state="done", result="stale", then=["next"])
    equal(status, "lost", "answer to a stale outcome")
    await jobs.expect(job_id, SOON, state="running", value=None)

    await jobs.finish(current, "done", result="current")
    await jobs.expect(job_id, state="done", value="current")
    await jobs.expect("next", state="unknown")


@case("jobs.failed-stays", RULE)
async def _(kit: Kit) -> None:
    """A failed job stays with its dead letter when results of its age are forgotten."""
    jobs = await open_jobs(kit, keep=0.2, native=True)
    failed = await jobs.enqueue()
    await jobs.finish(await jobs.start(failed), "failed", error="declined")
    done = await jobs.enqueue()
    await jobs.finish(await jobs.start(done), "done")

    await jobs.expect(done, SOON, state="unknown")
    await jobs.expect(failed, state="failed", error="declined")
    equal(await jobs.do("retryJob", job_id=failed), True, "retry of an old failed job")


@case("jobs.purge", RULE)
async def _(kit: Kit) -> None:
    """A purge forgets the waiting jobs, and frees their unique keys at once."""
    jobs = await open_jobs(kit, native=True)
    purged = await jobs.enqueue(unique=KEY)
    await kit.do("purgeQueue", queue=kit.queue())

    await jobs.expect(purged, state="unknown")
    equal(await jobs.do("countJobs"), [], "counts")
    that(await jobs.enqueue(unique=KEY) != purged, "a purged job still holds its key")
