"""The cost of asking PostgreSQL and Redis about jobs, when they have few and when they have very many."""

import asyncio
import random
import statistics
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple

import openmessaging as oms
from measurements.common import Table, log_row, main, run, scaled
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.testing.servers import SYSTEMS

NAMES = {"postgresql": "PostgreSQL", "redis": "Redis"}
FEW = 1_000
AT_ONCE = 250
REPEATS = 50
CAPTION = (
    f"Milliseconds of an app's first call, as the median of {REPEATS} new apps. That includes opening the "
    "connection on which it runs. Half of the jobs are done, and half wait."
)


async def greet(user: int) -> dict[str, int]:
    return {"greeted": user}


class Urls(NamedTuple):
    """Where an app keeps its jobs."""

    broker: str
    state: str | None = None


class Cost(NamedTuple):
    """The time that a call takes, and the CPU time of the caller's process meanwhile."""

    ms: float
    cpu_ms: float


class Shop:
    """An app as a process has it that has just started."""

    def __init__(self, urls: Urls) -> None:
        self.app = oms.App(urls.broker, state_url=urls.state, concurrency=64)
        self.greet = self.app.task(name="greet")(greet)

    def catalog(self) -> Catalog:
        return Catalog(self.app._jobs.client())


QUESTIONS: dict[str, Callable[[Shop, str], Awaitable[object]]] = {
    "a lookup": lambda shop, job_id: shop.greet.handle(job_id).ajob(),
    "a unique enqueue": lambda shop, _: shop.greet.using(unique=uuid.uuid4().hex).aenqueue(0),
    "the first page of 50": lambda shop, _: shop.catalog().page(None, JobFilter()),
    "the counts": lambda shop, _: shop.catalog().count(None),
}


async def fill(urls: Urls, jobs: int) -> list[str]:
    """Run half of the jobs, and leave the others waiting. Returns one id of each batch."""
    shop = Shop(urls)
    samples = []
    for is_run in (True, False):
        async with shop.app if is_run else shop.app.sending():
            for _ in range(0, jobs // 2, AT_ONCE):
                handles = await asyncio.gather(*map(shop.greet.aenqueue, range(AT_ONCE)))
                samples.append(handles[0].id)
                if is_run:
                    await handles[-1].aresult(60)
    return samples


async def first_call(urls: Urls, question: str, job_id: str) -> Cost:
    """The cost of an app's first call after it has connected."""
    shop = Shop(urls)
    async with shop.app.sending():
        began, cpu_before = time.perf_counter(), time.process_time()
        await QUESTIONS[question](shop, job_id)
        return Cost((time.perf_counter() - began) * 1000, (time.process_time() - cpu_before) * 1000)


async def compare(few: Urls, many: Urls, jobs: int, questions: Iterable[str]) -> dict[str, list[Cost]]:
    """Return each question's median cost with few jobs and with many. They take turns, to meet the same load."""
    ids = {few: await fill(few, FEW), many: await fill(many, jobs)}

    chance = random.Random(0)
    medians = {}
    for question in questions:
        costs: dict[Urls, list[Cost]] = {urls: [] for urls in ids}
        for urls in list(ids) * REPEATS:
            costs[urls].append(await first_call(urls, question, chance.choice(ids[urls])))

        medians[question] = [_median(each) for each in costs.values()]
    return medians


def _median(costs: list[Cost]) -> Cost:
    return Cost(statistics.median(each.ms for each in costs), statistics.median(each.cpu_ms for each in costs))


def measure(scale: float) -> list[Table]:
    jobs = scaled(200_000, scale, 2 * AT_ONCE)
    rows = []
    for system, name in NAMES.items():
        with SYSTEMS[system]() as few, SYSTEMS[system]() as many:
            costs = run(compare(Urls(few.url), Urls(many.url), jobs, QUESTIONS))

        for question, (with_few, with_many) in costs.items():
            rows.append((f"{name}: {question}", with_few.ms, with_many.ms))
            log_row(rows[-1])

    return [Table(CAPTION, ("what", f"{FEW:,} jobs", f"{jobs:,} jobs"), rows)]


if __name__ == "__main__":
    main(measure)
