"""Compares the limits of the job table with a plain model, through random operations."""

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from openmessaging.model.jobs.types import TaskLimit
from tests.drivers.redis.jobs.tables import GROUP, connected, expire_lease, id_of, kinds_of_keys

HOUR = 3_600_000
TASKS = ("mail", "report")
KEYS = "abc"


@pytest.fixture(params=["redis_server", "small_cluster"])
def server(request, redis_server):
    return request.getfixturevalue(request.param)


@dataclass(eq=False)
class Job:
    number: int
    task: str
    key: str
    priority: int
    attempts: int = 0
    lease: object = None
    started_in: tuple | None = None
    """The lane that has counted its start, for as long as it stays in that lane."""


class Model:
    """Applies each operation to the table and to itself. No period and no delay ends within a test."""

    def __init__(self, jobs, client, stream, workers, seed):
        self.jobs = jobs
        self.client = client
        self.stream = stream
        self.workers = workers
        self.random = Random(seed)

        self.limits = dict.fromkeys(TASKS)
        self.starts = Counter()
        self.due = {}
        self.retrying = 0
        self.sent = 0

    def lane_of(self, job):
        limit = self.limits[job.task]
        return limit and (job.task, job.key if limit.by_key else "")

    def leased(self):
        return [job for job in self.due.values() if job.lease]

    def running(self, lane):
        return sum(self.lane_of(job) == lane for job in self.leased())

    def is_spent(self, lane):
        return 0 < self.limits[lane[0]].starts <= self.starts[lane]

    def may_start(self, job):
        lane = self.lane_of(job)
        if job.lease or not lane:
            return not job.lease

        waiting = [each for each in self.due.values() if not each.lease and self.lane_of(each) == lane]
        is_first = job is next(each for each in waiting if each.priority == job.priority)
        is_full = 0 < self.limits[job.task].concurrency <= self.running(lane)
        return is_first and not is_full and not self.is_spent(lane)

    async def send(self):
        choice = self.random.choice
        self.sent += 1
        job = Job(self.sent, choice(TASKS), choice(KEYS), choice([1, 5, 5, 5, 10]))
        self.due[f"{job.key}{job.number}"] = job
        await self.jobs.send(f"{job.key}{job.number}", task=job.task, priority=job.priority)

    async def claim(self):
        wanted = self.random.randint(1, 4)
        leases = await self.random.choice(self.workers).claim(wanted, "w")
        for lease in leases:
            job = self.due[id_of(lease)]
            assert self.may_start(job)
            job.lease = lease
            job.attempts += 1
            assert lease.attempt == job.attempts

            lane = self.lane_of(job)
            job.started_in = lane if lane and self.limits[job.task].starts else None
            self.starts[job.started_in] += 1

        assert len(leases) == wanted or not any(map(self.may_start, self.due.values()))

    async def end_lease(self):
        if not self.leased():
            return

        job = self.random.choice(self.leased())
        ending = self.random.choice([self.settle, self.settle, self.give_back, self.retry, self.kill])
        await ending(job)
        job.lease = None

    async def settle(self, job):
        del self.due[id_of(job.lease)]
        how = self.random.choice([self.jobs.finish, self.jobs.fail, self.jobs.commit, self.acknowledge, self.trim])
        await how(job.lease)

    async def acknowledge(self, lease):
        self.client.xack(self.stream, GROUP, lease.receipt.entry)

    async def trim(self, lease):
        self.client.xdel(self.stream, lease.receipt.entry)
        assert await self.jobs.renew(lease) == "lost"

    async def give_back(self, job):
        await self.jobs.finish(job.lease, "waiting", skipped=True)
        job.attempts -= 1
        if job.started_in and self.limits[job.task].starts:
            self.starts[job.started_in] -= 1

    async def retry(self, job):
        delay_ms = self.random.choice([0, HOUR])
        await self.jobs.finish(job.lease, "retrying", delay_ms=delay_ms)
        if delay_ms:
            del self.due[id_of(job.lease)]
            self.retrying += 1

    async def kill(self, job):
        expire_lease(self.client, self.stream, job.lease)
        await self.workers[0].claim(0, "w")
        assert await self.jobs.finish(job.lease, skipped=True) == "lost"

    async def declare(self):
        choice = self.random.choice
        task = choice(TASKS)
        starts = choice([0, self.starts[task, "a"] + 2, self.starts[task, ""] + 2])
        limit = TaskLimit(choice([True, True, False]), choice([0, 1, 2]), starts, starts and HOUR)
        self.limits[task] = choice([limit, limit, limit, None])
        await choice(self.workers).declare_limits({task: self.limits[task]})

        for job in self.leased():
            if job.started_in != self.lane_of(job):
                job.started_in = None

    async def clear(self):
        if self.random.random() < 0.5:
            await self.jobs.driver.purge_queue(self.jobs.queue)
        else:
            await self.jobs.driver.seek_group(self.jobs.queue, GROUP, "latest")
        self.due.clear()
        self.retrying = 0

    async def compare(self):
        info = await self.jobs.driver.describe_group(self.jobs.queue, GROUP)
        assert (info.in_flight, info.retrying) == (len(self.leased()), self.retrying)
        assert info.lag == len(self.due) + self.retrying

        job = Job(0, self.random.choice(TASKS), self.random.choice(KEYS), 5)
        usage = await self.jobs.usage(job.key, job.task)
        assert (usage and usage.limit) == self.limits[job.task]
        if lane := self.lane_of(job):
            assert (usage.running, usage.next_start_ms > 0) == (self.running(lane), self.is_spent(lane))

    async def drain(self):
        self.limits = dict.fromkeys(TASKS, TaskLimit(by_key=True, concurrency=1))
        await self.workers[0].declare_limits(self.limits)
        while self.due:
            await self.claim()
            for job in self.leased():
                await self.settle(job)
        await self.claim()


@pytest.mark.parametrize("seed", [0, 1, 2, *[pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 30)]])
@connected
async def test_no_limit_is_exceeded_and_no_lane_stays_closed(jobs, client, queue, seed):
    model = Model(jobs, client, queue, [await jobs.worker(), await jobs.worker()], seed)
    weights = {
        model.send: 60,
        model.claim: 50,
        model.end_lease: 60,
        model.compare: 20,
        model.declare: 8,
        model.clear: 1,
    }
    for operation in model.random.choices(list(weights), list(weights.values()), k=600):
        await operation()

    await model.drain()
    assert not kinds_of_keys(client) & {"lanes", "round", "lane-timers", "places", "running"}
