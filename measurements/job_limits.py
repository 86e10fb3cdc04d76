"""The cost of a claim under a limit by key, with few keys and with very many."""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from typing import Any

import openmessaging as oms
from measurements.common import Table, log_row, main, run, scaled
from openmessaging.jobs import Limit
from openmessaging.model.jobs.types import JobOutcome, JobState
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.oms import OmsServer

SERVERS = {"`oms serve`": OmsServer, "PostgreSQL": SYSTEMS["postgresql"], "Redis": SYSTEMS["redis"]}
LIMIT = Limit(key="customer", concurrency=2, rate="10000/h")
FEW_KEYS = 10
AT_ONCE = 250


async def export(customer: int) -> None: ...


@asynccontextmanager
async def backlog(url: str, jobs: int, keys: int, limit: Limit | None) -> AsyncIterator[Callable[[], Awaitable[float]]]:
    """Enqueue jobs, and yield a function that ends one of them and returns the milliseconds of its claim."""
    app = oms.App(url)
    task = app.task(name="export", limit=limit)(export)
    async with app.sending():
        for first in range(0, jobs, AT_ONCE):
            await asyncio.gather(*(task.aenqueue(number % keys) for number in range(first, first + AT_ONCE)))

        client = app._jobs.client()
        store = await client.store()
        queue = client.queue(app._jobs.registry(), "tasks")
        await store.prepare(queue, update=True)

        config = GroupConfig(order="none", start="earliest")
        subscription = await store.subscribe(queue, SubscriptionSpec(queue.name, queue.group_name, config))
        await subscription.declare_limits(app._jobs.registry().limits_in(queue.name, client.full_name))

        async def claim_one() -> float:
            began = time.perf_counter()
            while not (messages := await subscription.claim(1)):
                pass
            elapsed = time.perf_counter() - began

            claim = ClaimedJob.of(messages[0], "export", 600.0).claim()
            await store.finish(queue, messages[0], claim, JobOutcome(JobState.DONE), Changes())
            return elapsed * 1000

        try:
            yield claim_one
        finally:
            await subscription.close()


async def compare(urls: list[str], jobs: int) -> tuple[float, ...]:
    """Claim from three servers in turn, so that all meet the same load of the machine."""
    cases = [(FEW_KEYS, None), (FEW_KEYS, LIMIT), (jobs, LIMIT)]
    async with AsyncExitStack() as stack:
        claims = []
        for url, (keys, limit) in zip(urls, cases, strict=True):
            claims.append(await stack.enter_async_context(backlog(url, jobs, keys, limit)))

        rounds = [[await claim_one() for claim_one in claims] for _ in range(jobs // 100)]

    medians = map(statistics.median, zip(*rounds, strict=True))
    return (*medians, rounds[0][-1])


def measure(scale: float) -> list[Table]:
    jobs = scaled(100_000, scale, 2 * AT_ONCE)
    rows: list[tuple[Any, ...]] = []
    for name, server in SERVERS.items():
        with ExitStack() as stack:
            urls = [stack.enter_context(server()).url for _ in range(3)]
            rows.append((name, *run(compare(urls, jobs))))
        log_row(rows[-1])

    caption = (
        f"Milliseconds of a claim for one job, as the median of {jobs // 100:,}, while {jobs:,} jobs wait. "
        "The first claim after the limit is declared sorts that backlog by key."
    )
    return [Table(caption, ("store", "no limit", f"{FEW_KEYS} keys", f"{jobs:,} keys", "their first claim"), rows)]


if __name__ == "__main__":
    main(measure)
