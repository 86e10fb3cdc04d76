"""The app of each library that `measurements.async_jobs` compares, and the commands of its sender.

The sender and the worker import this module, with the library's name and its store's URL in the environment.
"""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from itertools import batched
from pathlib import Path
from typing import Any, NamedTuple

from measurements.postgresql_peers import DONE, shared_counts

CONCURRENCY = 32
PEER_BATCH = 1_000
"""The jobs in one call of a peer, whose bulk enqueue takes a list. Ours cuts its iterable into pieces of this size."""

counts = shared_counts(Path())


class Library(NamedTuple):
    """An app, and the operations that are measured."""

    app: Any
    enqueue: Callable[[int], Awaitable[object]]
    enqueue_many: Callable[[range], Awaitable[object]]
    prepare: Callable[[], Awaitable[object]] | None = None
    work: Callable[[], Awaitable[object]] | None = None
    """Runs the worker of a library that has no command for it."""


async def job(number: int) -> int:
    counts[DONE] += 1
    return number


def openmessaging(url: str) -> Library:
    import openmessaging as oms

    app = oms.App(url, concurrency=CONCURRENCY)
    task = app.task(name="job")(job)
    return Library(app, task.aenqueue, lambda numbers: oms.jobs.aenqueue_many(map(task.step, numbers)))


def ardiq(url: str) -> Library:
    from ardiq import Ardiq

    app = Ardiq(redis_url=url, concurrency=CONCURRENCY)
    task = app.task(name="job")(job)

    async def enqueue_many(numbers: range) -> None:
        for batch in batched(numbers, PEER_BATCH, strict=False):
            await app.enqueue_many(map(task.prepare, batch))

    return Library(app, task.enqueue, enqueue_many)


def pgqueuer(url: str) -> Library:
    import asyncpg
    from pgqueuer import AsyncpgDriver, Queries, QueueManager

    queries: Any = None

    async def prepare() -> None:
        nonlocal queries
        queries = Queries(AsyncpgDriver(await asyncpg.connect(url)))
        await queries.install()

    async def enqueue_many(numbers: range) -> None:
        for batch in batched(numbers, PEER_BATCH, strict=False):
            await queries.enqueue(["job"] * len(batch), [b"%d" % number for number in batch], [0] * len(batch))

    async def work() -> None:
        manager = QueueManager(Queries(AsyncpgDriver(await asyncpg.connect(url))))

        @manager.entrypoint("job")
        async def run_job(_: object) -> None:
            counts[DONE] += 1

        await manager.run(batch_size=CONCURRENCY // 2, max_concurrent_tasks=CONCURRENCY)

    return Library(None, lambda number: queries.enqueue("job", b"%d" % number), enqueue_many, prepare, work)


LIBRARIES = {each.__name__: each for each in (openmessaging, ardiq, pgqueuer)}
library = LIBRARIES[os.environ["JOBS_LIBRARY"]](os.environ["JOBS_URL"])
app = library.app


async def send() -> None:
    """Run each command on the standard input, which is a line of JSON, and answer it with an empty line."""
    if library.prepare is not None:
        await library.prepare()

    while line := await asyncio.to_thread(sys.stdin.readline):
        is_bulk, count = json.loads(line)
        if is_bulk:
            await library.enqueue_many(range(count))
        else:
            for number in range(count):
                await library.enqueue(number)
        print(flush=True)


if __name__ == "__main__":
    import uvloop

    uvloop.run(send() if sys.argv[1] == "sender" else library.work())
