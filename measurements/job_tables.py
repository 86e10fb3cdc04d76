"""The cost of asking PostgreSQL and Redis about jobs, when they have few and when they have very many."""

import asyncio
import random
import statistics
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import openmessaging as oms
from measurements.common import Table, log_row, main, run, scaled
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.testing.servers import SYSTEMS

NAMES = {"postgresql": "PostgreSQL", "redis": "Redis"}
FEW = 1_000
AT_ONCE = 250
REPEATS = 50


async def greet(user: int) -> dict[str, int]:
    return {"greeted": user}


class Shop:
    """An app as a process has it that has just started."""

    def __init__(self, url: str) -> None:
        self.app = oms.App(url, concurrency=64)
        self.greet = self.app.task(name="greet")(greet)

    def catalog(self) -> Catalog:
        return Catalog(self.app._job_client())


QUESTIONS: dict[str, Callable[[Shop, str], Awaitable[object]]] = {
    "a lookup": lambda shop, job_id: shop.greet.handle(job_id).ajob(),
    "a unique enqueue": lambda shop, _: shop.greet.using(unique=uuid.uuid4().hex).aenqueue(0),
    "the first page of 50": lambda shop, _: shop.catalog().page(None, JobFilter()),
    "the counts": lambda shop, _: shop.catalog().count(None),
}


async def fill(url: str, jobs: int) -> list[str]:
    """Run half of the jobs, and leave the others waiting. Returns one id of each batch."""
    shop = Shop(url)
    samples = []
    for is_run in (True, False):
        async with shop.app if is_run else shop.app.sending():
            for _ in range(0, jobs // 2, AT_ONCE):
                handles = await asyncio.gather(*map(shop.greet.aenqueue, range(AT_ONCE)))
                samples.append(handles[0].id)
                if is_run:
                    await handles[-1].aresult(60)
    return samples


async def first_call_ms(url: str, question: str, job_id: str) -> float:
    """The time of an app's first call after it has connected."""
    shop = Shop(url)
    async with shop.app.sending():
        began = time.perf_counter()
        await QUESTIONS[question](shop, job_id)
        return (time.perf_counter() - began) * 1000


async def compare(name: str, few_url: str, many_url: str, jobs: int) -> list[tuple[Any, ...]]:
    """Ask both servers in turn, so that both meet the same load of the machine."""
    ids = {few_url: await fill(few_url, FEW), many_url: await fill(many_url, jobs)}

    chance = random.Random(0)
    rows = []
    for question in QUESTIONS:
        times: dict[str, list[float]] = {url: [] for url in ids}
        for url in list(ids) * REPEATS:
            times[url].append(await first_call_ms(url, question, chance.choice(ids[url])))

        rows.append((f"{name}: {question}", *map(statistics.median, times.values())))
        log_row(rows[-1])
    return rows


def measure(scale: float) -> list[Table]:
    jobs = scaled(200_000, scale, 2 * AT_ONCE)
    rows = []
    for system, name in NAMES.items():
        with SYSTEMS[system]() as few, SYSTEMS[system]() as many:
            rows += run(compare(name, few.url, many.url, jobs))

    caption = (
        f"Milliseconds of an app's first call, as the median of {REPEATS} new apps. That includes opening the "
        "connection on which it runs. Half of the jobs are done, and half wait."
    )
    return [Table(caption, ("what", f"{FEW:,} jobs", f"{jobs:,} jobs"), rows)]


if __name__ == "__main__":
    main(measure)
