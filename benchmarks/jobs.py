"""What asking for a job costs when many are kept: `python -m benchmarks.jobs [JOBS]`.

A worker runs the jobs on `oms serve`. Then a second app, as a web process would, asks for the newest job, for enough
others to read every partition, and for random ones again.
"""

import asyncio
import random
import statistics
import sys
import tempfile
import time
import tracemalloc
from pathlib import Path

import openmessaging as oms
from openmessaging.testing.servers.oms import OmsServer


def application(url: str) -> oms.App:
    """The app of the worker and of the web process."""
    app = oms.App(url)

    @app.listener("jobs", keep_results=86_400, concurrency=64)
    async def work(number: int) -> dict[str, int]:
        return {"number": number}

    return app


async def timed(app: oms.App, ids: list[str]) -> list[float]:
    """The milliseconds of each lookup."""
    times = []
    for job_id in ids:
        began = time.perf_counter()
        await app.job(job_id)
        times.append((time.perf_counter() - began) * 1000)
    return times


async def measure(url: str, count: int) -> None:
    """Run the jobs and print the figures."""
    ids: list[str] = []
    async with application(url) as worker:
        for first in range(0, count, 1000):
            sent = await worker.send([worker.message("jobs", number) for number in range(first, first + 1000)])
            ids += [each.message_id for each in sent]
        while (await worker.access_point.resource_manager().describe_group("jobs", "default")).lag:  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    some = random.Random(0).sample(ids, 300)
    web = application(url)
    async with web.sending():
        [first_ms] = await timed(web, ids[-1:])
        await timed(web, some)
        print(f"first lookup {first_ms:.0f} ms, later {statistics.median(await timed(web, some)):.2f} ms")
        waiting = (await web.send("jobs", 0)).message_id
        print(f"a waiting job {statistics.median(await timed(web, [waiting] * 300)):.2f} ms")
    async with web.sending():
        tracemalloc.start()
        await timed(web, some)
        print(f"memory {tracemalloc.get_traced_memory()[0] / 1e6:.0f} MB for {len(ids):,} jobs")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, OmsServer(Path(folder)) as server:
        asyncio.run(measure(server.url, int(sys.argv[1]) if len(sys.argv) > 1 else 100_000))
