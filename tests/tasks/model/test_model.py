"""Jobs with random options, alone and in workflows, behave as `model.py` says, whatever is done to them.

In each round, a user enqueues, cancels, retries and purges while no worker runs. Then a worker runs until nothing is
due, the user steps in again, and the worker is killed or shut down. After each phase, all that a user can see is
compared. The same seed always has the same story, which a failure prints.

`JOB_MODEL_SEEDS=100-120` chooses the seeds of the long test, which runs with `-m soak`.
"""

import asyncio
import os
import sys
import time

import pytest

from openmessaging.model.jobs.types import LOST
from openmessaging.tasks.store.interface import LEASE_SECONDS
from tests.tasks.model.draws import Draws
from tests.tasks.model.model import Model
from tests.tasks.model.product import Product
from tests.waiting import PATIENCE, until_async

ROUNDS = 3
SHORT_LEASE = 3.0
"""The lease of a worker that will be killed, and of the next one, which waits a third of its own for those jobs."""
WAIT = float(os.environ.get("JOB_MODEL_WAIT", PATIENCE))
"""The seconds after which a difference counts."""
FIRST, _, LAST = os.environ.get("JOB_MODEL_SEEDS", "3-30").partition("-")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "win32", reason="it sends signals")]


class Story:
    """Does the same to the model and to the product, and compares them."""

    def __init__(self, seed, product):
        self.draws = Draws(seed)
        self.random = self.draws.random
        self.model = Model()
        self.product = product

    async def tell(self):
        for name, options in self.draws.tasks.items():
            print(name, options)

        for number in range(ROUNDS):
            await self.without_worker()
            await self.with_worker(number)
        await self.wind_up()

    async def without_worker(self):
        actions = ["enqueue"] * 6 + ["cancel", "retry", "run_now"] * 3 + ["again"] * 3
        actions += ["purge"] * (self.random.random() < 0.5)
        self.random.shuffle(actions)
        for action in actions:
            await self.do(action)
        await self.compare("without a worker")

    async def with_worker(self, number):
        is_killed = self.random.random() < 0.5
        self.start_worker(will_be_killed=is_killed)
        await self.work(number)

        for action in ("cancel", "redrive", "run_now"):
            if await self.do(action):
                await self.work(number)

        if is_killed:
            self.product.kill_worker()
            self.model.kill_worker()
        else:
            await self.product.stop_worker()
            self.model.stop_worker()
        await self.compare("after a kill" if is_killed else "after a shutdown")

    async def wind_up(self):
        """End all jobs. Then the workers must leave nothing of the workflows' records behind."""
        self.start_worker(will_be_killed=False)
        await self.work(ROUNDS)
        while jobs := [job for job in self.known_jobs() if job.is_active and not job.is_group]:
            for job in jobs:
                await self.apply("cancel", job)
            await self.work(ROUNDS)

        await until_async(self.product.leftovers, lambda leftovers: not leftovers, seconds=WAIT)

    def start_worker(self, *, will_be_killed):
        has_lost_jobs = any(job.state == "retrying" and job.error == LOST for job in self.model.jobs)
        self.product.start_worker(SHORT_LEASE if will_be_killed or has_lost_jobs else LEASE_SECONDS)

    async def work(self, number):
        self.model.work(number)
        await self.compare(f"with worker {number}")
        await until_async(lambda: self.product.is_worker_settled(len(self.model.running())), seconds=WAIT)

    async def compare(self, phase):
        print(f"-- {phase}")
        deadline = time.monotonic() + WAIT
        while differences := await self.product.differences(self.model):
            assert time.monotonic() < deadline, "\n".join([phase, *differences])
            await asyncio.sleep(0.1)  # Comparing is costly, and would slow the worker down.

    async def do(self, action):
        """Do something to a job that is drawn for it. Returns False if there is none."""
        targets = self.targets_of(action)
        if action == "enqueue":
            await self.enqueue(self.draws.workflow())
        elif not targets:
            return False
        elif action == "again":
            await self.enqueue(self.draws.again(self.random.choice(targets)))
        else:
            await self.apply(action, self.random.choice(targets))

        if action == "purge":
            await self.compare("after a purge")
        return True

    async def enqueue(self, chain):
        print(f"enqueue {chain}")
        job_id = await self.product.enqueue(chain)
        job = self.model.enqueue(chain)
        is_new = job.chain is chain
        assert [each for each in self.model.jobs if each.id == job_id] == [job], f"is_new should be {is_new}"
        self.model.settle()

    async def apply(self, action, target):
        print(f"{action} {target}")
        assert await getattr(self.product, action)(target) == getattr(self.model, action)(target)
        self.model.settle()

    def known_jobs(self):
        """List the jobs whose ids the user has. Those of failure handlers are not among them."""
        return [job for job in self.model.jobs if job.id and job.is_kept]

    def targets_of(self, action):
        """List the jobs to which an action makes a difference, or now and then all jobs."""
        jobs = self.known_jobs()
        if action == "purge":
            return sorted({job.queue for job in self.model.jobs if job.is_active and not job.is_group})
        if action == "again":
            return [job for job in jobs if job.key]
        if action == "redrive":
            return [job for job in jobs if job.has_dead_letter and self.is_alone(job)]
        if self.random.random() < 0.15:
            return jobs

        if action == "cancel":
            unfinished = [job for job in jobs if job.is_unfinished]
            running = [job for job in unfinished if job.state == "running"]
            return unfinished + [job.workflow.jobs()[-1] for job in unfinished[::3]] + running * 3
        if action == "retry":
            failed = [job for job in jobs if job.has_dead_letter]
            return failed + [job.workflow.jobs()[-1] for job in failed]
        if action == "run_now":
            return [job for job in jobs if job.is_active and job.is_held]
        return jobs

    def is_alone(self, job):
        """Return whether no other job has a job's unique key. A redrive does not ask for that."""
        return not job.key or not any(other.is_active and other.key == job.key for other in self.model.jobs)


@pytest.fixture(
    params=["directory", *(pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis"))]
)
def url(request, tmp_path):
    if request.param == "directory":
        return str(tmp_path / "store")
    return request.getfixturevalue(f"{request.param}_server").url


async def check(url, seed, directory, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.workflows.control._YOUNG_MS", 0)
    product = Product(url, seed, directory)
    try:
        async with product.app.sending():
            await Story(seed, product).tell()
    finally:
        product.kill_worker()


@pytest.mark.parametrize("seed", range(3))
async def test_jobs_behave_as_the_model_says(url, seed, tmp_path, monkeypatch):
    await check(url, seed, tmp_path, monkeypatch)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(int(FIRST), int(LAST or FIRST) + 1))
async def test_with_more_seeds(url, seed, tmp_path, monkeypatch):
    await check(url, seed, tmp_path, monkeypatch)
