"""Random histories of a queue with limits, checked against a model, and with clients that run at once."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass
from itertools import count

import pytest

from openmessaging.drivers.postgresql.codec import to_runs
from openmessaging.model.jobs.types import TaskLimit
from tests.drivers.postgresql.jobs import GROUP, QUEUE, message, open_jobs, update_of
from tests.drivers.postgresql.test_limits import TABLES, tables_with_rows
from tests.waiting import until_async

HOUR_MS = 3_600_000
TASKS = ["sync", "export", "mail"]


@dataclass
class Job:
    task: str
    key: str | None
    priority: int
    state: str = "due"
    attempt: int = 0
    counted_in: tuple | None = None


class History:
    """Each step changes the table and the model alike. Time passes only where a step says so."""

    def __init__(self, jobs, seed):
        self.jobs = jobs
        self.pool = jobs.driver._pool
        self.random = random.Random(seed)
        self.ids = map(str, count())
        self.model = {}
        self.limits = {}
        self.starts = Counter()

    def lane_of(self, job):
        limit = self.limits.get(job.task)
        if limit is None or (limit.by_key and job.key is None):
            return None
        return job.task, job.key if limit.by_key else None

    def those(self, state):
        return {job_id: job for job_id, job in self.model.items() if job.state == state}

    def running_in(self, lane):
        return sum(self.lane_of(job) == lane for job in self.those("leased").values())

    def may_start(self, job):
        lane = self.lane_of(job)
        if lane is None:
            return True

        limit = self.limits[job.task]
        return not (0 < limit.concurrency <= self.running_in(lane) or 0 < limit.starts <= self.starts[lane])

    async def send(self):
        choice = self.random.choice
        for _ in range(self.random.randint(1, 5)):
            job_id = next(self.ids)
            job = self.model[job_id] = Job(choice(TASKS), choice([*"aabbc", None]), choice([5, 5, 9]))
            await self.jobs.send(message(job_id, job.key, job.task, job.priority))

    async def declare(self):
        choice = self.random.choice
        limit = TaskLimit(choice([True, True, False]), choice([0, 1, 2]), choice([0, 0, 3, 12]), HOUR_MS)
        declared = {choice(TASKS): choice([limit, limit, None])}
        await self.jobs.source.declare_limits(declared)

        self.limits |= declared
        for job in self.model.values():
            if job.counted_in != self.lane_of(job):
                job.counted_in = None

    async def claim(self, limit=None):
        limit = limit or self.random.randint(1, 6)
        claimed = await self.jobs.claim(limit)
        for job_id in claimed:
            self.start(job_id)

        if len(claimed) < limit:
            assert not any(map(self.may_start, self.those("due").values()))
            assert await self.pool.value("ready_in", QUEUE, GROUP) != 0
        return claimed

    def start(self, job_id):
        job = self.those("due")[job_id]
        lane = self.lane_of(job)
        assert self.may_start(job)

        peers = [each for each in self.those("due").values() if self.lane_of(each) == lane]
        assert lane is None or job is next(each for each in peers if each.priority == job.priority)

        job.state = "leased"
        job.attempt += 1
        assert self.jobs.claimed[job_id].attempt == job.attempt

        job.counted_in = lane if lane and self.limits[job.task].starts else None
        self.starts[job.counted_in] += 1

    async def lose_an_answer(self):
        for job_id in await self.claim():
            await self.pool.call("release_claim", QUEUE, GROUP, self.jobs.claimed[job_id].receipt.token)
            job = self.model[job_id]
            job.state = "due"
            job.attempt -= 1
            self.starts[job.counted_in] -= 1

    async def report(self):
        for job_id, job in list(self.those("leased").items())[:: self.random.choice([-2, 3])]:
            outcomes = [("done", "gone"), ("cancelled", "gone"), ("retrying", "due"), ("retrying", "delayed")]
            state, job.state = self.random.choice(outcomes)
            options = {"skipped": self.random.random() < 0.3, "delay_ms": HOUR_MS * (job.state == "delayed")}
            self.starts[job.counted_in] -= options["skipped"]

            assert await self.jobs.report(job_id, state, **options) == "held"
            assert await self.jobs.report(job_id, state, **options) == "lost"

    async def commit_a_transaction(self):
        for job_id, job in list(self.those("leased").items())[:1]:
            partition, offset, token = self.jobs.claimed[job_id].receipt
            await self.pool.call("acknowledge", to_runs([(QUEUE, GROUP, partition, token, offset)]), True)
            job.state = "gone"

    async def let_leases_and_delays_end(self):
        await self.pool.query("""
            WITH due AS (
                UPDATE {schema}.deliveries SET visible_ms = {schema}.now_ms() WHERE visible_ms > 0 RETURNING *
            ), announced AS (UPDATE {schema}.cursors SET due_ms = 0)
            INSERT INTO {schema}.job_graces SELECT group_id, partition, message_offset, visible_ms FROM due
            ON CONFLICT DO NOTHING
        """)
        for job in (self.those("leased") | self.those("delayed")).values():
            job.state = "due"
        await self.claim(1000)

    async def drop_all(self):
        if self.random.random() < 0.5:
            await self.jobs.driver.purge_queue(QUEUE)
        else:
            await self.jobs.driver.seek_group(QUEUE, GROUP, "latest")
        self.model.clear()

    async def check(self):
        group = await self.jobs.driver.describe_group(QUEUE, GROUP)
        waiting = self.those("due") | self.those("delayed")
        assert group.in_flight == len(self.those("leased"))
        assert group.lag == group.in_flight + len(waiting)
        assert group.retrying == sum(job.attempt > 0 for job in waiting.values())

        if any(map(self.may_start, self.those("due").values())):
            assert await self.pool.value("ready_in", QUEUE, GROUP) == 0

        for task, key in set(filter(None, map(self.lane_of, self.model.values()))):
            usage = await self.jobs.table.limit_usage(QUEUE, task, key or "")
            assert usage.running == self.running_in((task, key))
            assert bool(usage.next_start_ms) == (0 < usage.limit.starts <= self.starts[task, key])


STEPS = {
    History.send: 10,
    History.claim: 14,
    History.report: 10,
    History.declare: 5,
    History.lose_an_answer: 2,
    History.commit_a_transaction: 2,
    History.let_leases_and_delays_end: 2,
    History.drop_all: 1,
}


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
async def test_claims_get_exactly_what_the_limits_allow(url, sql, seed):
    async with open_jobs(url) as jobs:
        history = History(jobs, seed)
        for step in history.random.choices(list(STEPS), STEPS.values(), k=200):
            await step(history)
            await history.check()

        await history.drop_all()
    assert set(tables_with_rows(sql, TABLES)) <= {"job_starts"}


async def test_workers_and_declarations_at_once_exceed_no_limit_and_do_not_deadlock(url, sql):
    rng = random.Random(1)
    left = {str(n) for n in range(400)}
    running = Counter()
    deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()"
    deadlocks_before = sql(deadlocks)

    async def work(jobs):
        while left:
            ids = await jobs.claim(5)
            keys = [int(job_id) % 7 for job_id in ids if int(job_id) % 3 == 0]
            running.update(keys)
            assert max(running.values(), default=0) <= 2

            rng.shuffle(ids)
            await jobs.source.update([update_of(jobs.claimed[job_id], "running") for job_id in ids])
            running.subtract(keys)

            states = {job_id: rng.choice(["done", "done", "retrying"]) for job_id in ids}
            updates = [update_of(jobs.claimed[each], states[each], skipped=rng.random() < 0.1) for each in ids]
            assert set(await jobs.source.update(updates)) <= {"held"}
            left.difference_update(job_id for job_id in ids if states[job_id] == "done")

    async def keep_declaring(jobs):
        while left:
            await jobs.source.declare_limits({"export": rng.choice([None, TaskLimit(rng.random() < 0.5, 3)])})
            await jobs.driver._pool.call("clean_jobs")

    async with AsyncExitStack() as stack:
        first, *others = [await stack.enter_async_context(open_jobs(url)) for _ in range(5)]
        await first.source.declare_limits({"sync": TaskLimit(True, 2, 1000, 100)})
        await first.send(*[message(str(n), str(n % 7), TASKS[n % 3]) for n in range(len(left))])
        await asyncio.gather(keep_declaring(first), *map(work, others))

    await until_async(lambda: not tables_with_rows(sql, TABLES))
    assert sql(deadlocks) == deadlocks_before
