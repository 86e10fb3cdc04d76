"""The senders and workers that `measurements.postgresql` starts, with the arguments `LIBRARY ROLE URL`."""

import asyncio
import mmap
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import uvloop

CONCURRENCY = 64
"""The most jobs that a worker holds. PgQueuer may fetch half of its limit at once."""
BATCH = 100
SENT, DONE, BATCH_SIZE, BACKLOG = range(4)
"""Indexes of the shared counters. The last two are the sender's settings."""


class Library(NamedTuple):
    """The operations that are measured."""

    enqueue: Callable[[int], Awaitable[object]]
    work: Callable[[], Awaitable[object]]


def shared_counts(folder: Path) -> memoryview:
    """Counters in shared memory, so that counting a job costs no system call."""
    with (folder / "counts").open("a+b") as file:
        file.truncate(32)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


@asynccontextmanager
async def openmessaging(url: str, role: str, counts: memoryview, keep: int | None = None) -> AsyncIterator[Library]:
    import openmessaging as oms

    app = oms.App(url, concurrency=CONCURRENCY)

    @app.task(name="job", keep_results=keep)
    async def job(number: int) -> int:
        counts[DONE] += 1
        return number

    def enqueue(count: int) -> Awaitable[object]:
        return job.aenqueue(0) if count == 1 else oms.jobs.aenqueue_many(map(job.step, range(count)))

    async with app.sending() if role == "sender" else app:
        yield Library(enqueue, asyncio.Event().wait)


@asynccontextmanager
async def pgqueuer(url: str, role: str, counts: memoryview) -> AsyncIterator[Library]:
    """As in its guide to performance: `pgq autovac`, durable tables, and one connection for the worker."""
    import asyncpg
    from pgqueuer import AsyncpgDriver, Job, PgQueuer, Queries

    driver = AsyncpgDriver(await asyncpg.connect(url))
    app, queries = PgQueuer(driver), Queries(driver)
    if role == "sender":
        await queries.install()
        await queries.optimize_autovacuum()

    @app.entrypoint("job")
    async def job(_: Job) -> None:
        counts[DONE] += 1

    yield Library(
        lambda count: queries.enqueue(["job"] * count, [b"%d" % number for number in range(count)], [0] * count),
        partial(app.run, batch_size=CONCURRENCY // 2, max_concurrent_tasks=CONCURRENCY),
    )


@asynccontextmanager
async def procrastinate(url: str, role: str, counts: memoryview) -> AsyncIterator[Library]:
    """As its manual advises for short jobs: a pool as large as the concurrency, plus one."""
    from procrastinate import App, PsycopgConnector

    app = App(connector=PsycopgConnector(conninfo=url, max_size=CONCURRENCY + 1))

    @app.task(name="job")
    async def job(number: int) -> int:
        counts[DONE] += 1
        return number

    async with app.open_async():
        if role == "sender":
            await app.schema_manager.apply_schema_async()
        yield Library(
            lambda count: job.batch_defer_async(*({"number": number} for number in range(count))),
            partial(app.run_worker_async, concurrency=CONCURRENCY),
        )


LIBRARIES = {
    "openmessaging": openmessaging,
    "openmessaging_results": partial(openmessaging, keep=3600),
    "pgqueuer": pgqueuer,
    "procrastinate": procrastinate,
}


async def run(name: str, role: str, url: str) -> None:
    """Work, or create the tables and enqueue, until this process is killed."""
    counts = shared_counts(Path())
    async with LIBRARIES[name](url, role, counts) as library:
        if role == "worker":
            await library.work()
        while role == "sender":
            if counts[SENT] - counts[DONE] < counts[BACKLOG]:
                await library.enqueue(size := counts[BATCH_SIZE])
                counts[SENT] += size
            else:
                await asyncio.sleep(0.01)


if __name__ == "__main__":
    uvloop.run(run(*sys.argv[1:]))
