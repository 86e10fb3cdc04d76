"""Simulation of jobs, on one node for even seeds and on a cluster of three for odd ones.

Senders and workers act at random, between crashes, restarts, changes of leader, expiring leases and drops. Lookups,
lists, counts and every answer must agree with a small model. The log is on a simulated disk, and the index in real
files, so that a checkpoint can outlive entries that the log loses.

Half of the runs also declare limits. None may be exceeded, and no key may stay blocked.
"""

from __future__ import annotations

import asyncio
import random
import sys
from contextlib import suppress
from dataclasses import dataclass
from tempfile import TemporaryDirectory
from unittest import mock

import msgspec
import pytest

from openmessaging.broker.jobs import dropping, index, indexer
from openmessaging.broker.kafka import trimming
from openmessaging.broker.limits import lanes
from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import TaskCall
from openmessaging.model.jobs.drops import dropped_job
from openmessaging.model.jobs.records import waiting_key
from openmessaging.model.jobs.types import JobClaim, JobOutcome, JobState, TaskLimit
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.simulation.seeds import main
from tests.broker.cluster import Cluster
from tests.broker.jobs import client
from tests.broker.jobs.client import ATTEMPTS, GROUP, KEEP, QUEUE, STATES, Jobs, call, driver_of

JUMP = 1_000
"""Seconds by which time passes at once. All leases and delays end in it."""
PERIOD_MS = 1_500_000
"""A start still counts after one jump, but not after two."""
SKIPPED = JobOutcome(JobState.CANCELLED, skipped=True)
LIVE = ("waiting", "running", "retrying")


@dataclass
class Job:
    """The model of a job."""

    id: str
    state: str = "waiting"
    key: str | None = None
    then: str | None = None
    customer: str | None = None
    """The key of its limit."""
    is_delayed: bool = False
    is_pending: bool = False
    """Whether it is a step that has only a note."""
    claim: JobClaim | None = None
    attempts: int = 0
    is_cancelled: bool = False
    age: int = 0
    """Seconds since its last attempt ended."""
    drop: str | None = None
    """Why its message was taken away."""

    @property
    def shown(self) -> str:
        if self.is_cancelled and self.state not in ("running", "done"):
            return "cancelled"
        return "unknown" if self.state in ("done", "cancelled") and self.age > KEEP else self.state


class JobsRun:
    """One seeded run."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.disk = SimulatedDisk(self.random)
        self.clock = SimulatedClock()
        self.cluster = Cluster() if seed % 2 else None
        self.model: dict[str, Job] = {}
        self.claims: list[JobClaim] = []
        """Those that workers believe they hold."""
        self.jobs = Jobs(None)
        self.crashes = 0
        self.has_limits = seed % 4 >= 2
        self.limit = TaskLimit()
        self.starts: list[str | None] = []
        self.earlier_starts: list[str | None] = []
        """The customers of the starts since the last jump, and of those between it and the one before."""

    def run(self) -> str:
        with (
            TemporaryDirectory() as root,
            mock.patch.object(index, "_directory_of", lambda log: f"{root}/{id(log.disk)}"),
            mock.patch.object(indexer, "STEP", self.random.choice((7, 250))),
            mock.patch.object(dropping, "STEP", self.random.choice((5, 500))),
            mock.patch.object(lanes, "STEP", self.random.choice((3, 1_000))),
        ):
            try:
                asyncio.run(self._run())
            finally:
                (self.cluster or self.store).close()

        self.disk.note(repr(self.model))
        return self.disk.trace_hash()

    async def _run(self) -> None:
        await self._use(self.cluster.start().store if self.cluster else self._open())
        await self.jobs.create()
        await self.jobs.driver.update_queue(STATES, {"retention_age": 1e9})

        actions = [self._send, self._start, self._finish] * 8 + [self._send_unique, self._look_up, self._maintain] * 3
        actions += [self._send_steps, self._cancel, self._retry_or_delete, self._check_all] * 2
        actions += [self._pass_time, self._crash, self._restart, self._purge, self._trim, self._seek]
        if self.has_limits:
            actions += [self._declare_limit, self._check_usage, self._skip] * 2 + [self._wait_for_starts]
        for _ in range(250):
            action = self.random.choice(actions)
            self.disk.note(action.__name__)
            await action()
        await self._check_all()

    # ---- senders and workers -----------------------------------------------------------------------------------------

    def _new(self, **fields) -> Job:
        job = Job(f"job-{len(self.model)}", **fields)
        self.model[job.id] = job
        return job

    def _recent(self) -> Job:
        return self.random.choice([*list(self.model.values())[-15:], Job("never", "unknown")])

    async def _send(self) -> None:
        headers = self.random.choice(({}, {}, {"priority": 9}, {"delayTime": 500_000}))
        job = self._new(customer=self.random.choice("aaab"), is_delayed="delayTime" in headers)
        await self.jobs.send(job.id, key=job.customer, **headers)

    async def _send_steps(self) -> None:
        job = self._new(then=self._new(is_pending=True).id)
        await self.jobs.driver.send([self.jobs.note(waiting_key(job.then)), self.jobs.batch(call(job.id))])

    async def _send_unique(self) -> None:
        key = self.random.choice("xy")
        holder = self._holder_of(key)
        assert await self.jobs.send_unique(f"job-{len(self.model)}", key) == holder, "a key has the wrong holder"

        if holder is None:
            self._new(key=key)

    def _holder_of(self, key: str) -> str | None:
        live = [job for job in self.model.values() if job.state in LIVE and not job.is_cancelled]
        return next((job.id for job in live if job.key == key), None)

    async def _start(self) -> None:
        claims = await self.jobs.claim(self.random.randint(1, 3))
        if not claims:
            self._check_nothing_is_blocked()

        for claim in claims:
            job = self.model[claim.job_id]
            assert self._may_start(job.customer), f"{job} exceeds {self.limit}"
            job.attempts += 1
            job.age = 0
            assert job.state in ("waiting", "retrying"), f"{job} is delivered"
            assert claim.attempt == job.attempts

            assert await self.jobs.begin(claim) == ["cancelled" if job.is_cancelled else "held"]
            if job.is_cancelled:
                await self.jobs.finish(claim, SKIPPED, self.jobs.note(waiting_key(job.id), b""))
                job.state = "cancelled"
                job.is_cancelled = False
            else:
                job.state = "running"
                job.claim = claim
                self.claims.append(claim)
                if self.limit.starts:
                    self.starts.append(job.customer)

    async def _finish(self) -> None:
        if not self.claims:
            return

        claim = self.claims.pop(self.random.randrange(len(self.claims)))
        job = self.model[claim.job_id]
        outcome = self.random.choice((client.DONE, client.DONE, client.FAILED, client.RETRYING, client.GIVEN_BACK))
        batches = []
        if outcome is client.DONE:
            batches.append(self.jobs.note(waiting_key(job.id), b""))
            if job.then:
                body = msgspec.json.encode(TaskCall(notes=[waiting_key(job.then)]))
                batches.append(self.jobs.batch(call(job.then, body=body)))

        status = await self.jobs.finish(claim, outcome, *batches)
        assert status == ("held" if claim == job.claim else "lost"), "a claim is misjudged"
        if status == "held":
            job.state = outcome.state.value
            job.claim = None
            if outcome is client.DONE and job.then:
                self.model[job.then].is_pending = False
            if outcome is client.GIVEN_BACK:
                job.attempts -= 1

    async def _cancel(self) -> None:
        job = self._recent()
        assert await self.jobs.driver.revoke_job(QUEUE, GROUP, job.id) == (job.shown in (*LIVE, "cancelled"))
        job.is_cancelled |= job.state in LIVE

    async def _retry_or_delete(self) -> None:
        job = self.random.choice([self._recent(), *(each for each in self.model.values() if each.shown == "failed")])
        has_letter = job.shown == job.state == "failed"
        retries = self.random.random() < 0.6
        if retries and has_letter and job.key and self._holder_of(job.key):
            with pytest.raises(OMSRuntimeException, match="is unique"):
                await self.jobs.driver.retry_job(QUEUE, GROUP, job.id)
            return

        if retries:
            assert await self.jobs.driver.retry_job(QUEUE, GROUP, job.id) == has_letter
        else:
            await self.jobs.driver.delete_job(QUEUE, GROUP, job.id)

        if has_letter:
            job.state = "waiting" if retries else "unknown"
            job.attempts = 0

    async def _purge(self) -> None:
        self.store.flush()
        await self.jobs.driver.purge_queue(QUEUE)
        for job in self.model.values():
            job.claim = job.then = None
            if job.state in LIVE:
                job.state = "unknown"
                job.drop = DropReason.PURGED

    async def _trim(self) -> None:
        """Delete the messages that are due, as retention does."""
        self.store.flush()
        partitions = self.store.runner.engine.queue(QUEUE).partitions
        trimming.trim(self.store.runner, {each: each.visible for each in partitions}, DropReason.RETENTION)
        self._drop_queued(DropReason.RETENTION)

    async def _seek(self) -> None:
        await self._pass_time()  # A running job would read as such until its record lapses.
        await self.jobs.driver.seek_group(QUEUE, GROUP, "latest")
        self._drop_queued(DropReason.SKIPPED)

    def _drop_queued(self, reason: str) -> None:
        for job in self.model.values():
            if job.state in LIVE and not job.is_delayed and not job.is_pending:
                job.claim = None
                job.state = "unknown"
                job.drop = reason

    async def _look_up(self) -> None:
        await self._check(self._recent())

    async def _check(self, job: Job) -> None:
        found = await self.jobs.get(job.id)
        assert found.state == job.shown, f"{job} is {found.state}"
        if job.shown == "unknown":
            error = job.drop and dropped_job(job.id, None, job.drop, 0).error
            assert found.error == error, f"{job} has the error {found.error}"

    async def _check_all(self) -> None:
        found = await self.jobs.states()
        for job in self.model.values():
            assert found.pop(job.id, "unknown") == job.shown, f"{job} is listed otherwise"
            if job.shown == "unknown":
                await self._check(job)
        assert not found

    # ---- limits ------------------------------------------------------------------------------------------------------

    async def _declare_limit(self) -> None:
        starts = self.random.choice((0, 2, 4))
        self.limit = TaskLimit(True, self.random.randint(0, 2), starts, PERIOD_MS if starts else 0)
        declared = self.limit if starts or self.limit.concurrency else None
        await self.jobs.driver.declare_job_limits(QUEUE, GROUP, {"add": declared})

        if not starts:
            self.starts.clear()
            self.earlier_starts.clear()

    async def _skip(self) -> None:
        """Give a job back without a call of its task, which must leave its customer's starts as they were."""
        for claim in await self.jobs.claim(keep=None):
            assert await self.jobs.finish(claim, JobOutcome(JobState.WAITING, skipped=True)) == "held"

    async def _wait_for_starts(self) -> None:
        """Start jobs up to the rate limit, and let time pass. Jobs that were held back must then start."""
        for _ in range(self.limit.starts):
            await self._start()
            await self._finish()

        await self._pass_time()
        await self._pass_time()
        await self._start()

    def _running(self, customer: str) -> int:
        return sum(job.customer == customer and job.state == "running" for job in self.model.values())

    def _lacks_start(self, customer: str) -> bool:
        return 0 < self.limit.starts <= (self.earlier_starts + self.starts).count(customer)

    def _may_start(self, customer: str | None) -> bool:
        if customer is None:
            return True

        lacks_place = 0 < self.limit.concurrency <= self._running(customer)
        return not (lacks_place or self._lacks_start(customer))

    def _check_nothing_is_blocked(self) -> None:
        for job in self.model.values():
            if job.customer and job.state in ("waiting", "retrying") and not job.is_delayed:
                assert not self._may_start(job.customer), f"{job} stays blocked under {self.limit}"

    async def _check_usage(self) -> None:
        usage = await self.jobs.usage("a")
        if not (self.limit.starts or self.limit.concurrency):
            assert usage is None
            return

        assert (usage.limit, usage.running) == (self.limit, self._running("a"))
        assert bool(usage.next_start_ms) == self._lacks_start("a")

    # ---- time and faults ---------------------------------------------------------------------------------------------

    async def _pass_time(self) -> None:
        if self.cluster:
            self.cluster.jump(JUMP)
        self.clock.advance(JUMP)
        self.store.runner.read(lambda _: None)
        self.store.flush()  # Delayed jobs become visible with it.
        self.earlier_starts = self.starts
        self.starts = []

        for job in self.model.values():
            if job.state == "running":
                job.state = "failed" if job.attempts >= ATTEMPTS else "retrying"
                job.claim = None
            job.age += JUMP
            job.is_delayed = False

    async def _maintain(self) -> None:
        self.store.maintenance.work(full_round=True)
        if self.cluster:
            self.cluster.settle(1)

    async def _restart(self) -> None:
        self.store.flush()
        if self.cluster:
            self.cluster.settle(1)
            await self._use(self.cluster.lead(self.random.choice("abc")).store)
        else:
            self.store.close()
            await self._use(self._open())

    async def _crash(self) -> None:
        """Lose the store after the index has read a send that is not durable, and has perhaps tried to save it."""
        self.crashes += 1
        self.store.flush()
        runner = self.store.runner
        if self.cluster:
            self.cluster.isolate(self.cluster.leader.name)

        job = self._new()
        with runner.lock:
            [placed] = runner.stage_send_locked([self.jobs.batch(call(job.id))])
        with suppress(OMSRuntimeException):
            runner.job_index.maintain(runner.clock.now_ms())

        if self.cluster:
            await self._use(self.cluster.fail_over().store)
            self.cluster.settle()
        else:
            runner.job_index.close()
            runner.stop()
            self.disk.crash()
            await self._use(self._open())

        if self.store.runner.engine.queue(QUEUE).partitions[0].end == placed.base_offset:
            job.state = "unknown"

    def _open(self):
        options = StoreOptions(segment_bytes=64 << 10)
        return open_store("/store", options, disk=self.disk, clock=self.clock, chance=self.random, background=False)

    async def _use(self, store) -> None:
        self.store = store
        self.jobs.driver = driver_of(store)
        self.jobs.clock = store.runner.clock
        await self.jobs.join()


if __name__ == "__main__":
    sys.exit(main(JobsRun))
