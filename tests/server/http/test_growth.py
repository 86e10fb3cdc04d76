"""What the dashboard and Prometheus poll takes the event loop no longer behind a large backlog."""

import sys
from urllib.request import ProxyHandler, build_opener

import pytest
from msgspec.structs import replace

from tests.broker.jobs.client import DONE, FAILED, RETRYING, Jobs
from tests.broker.lock_work import GROWTH
from tests.servers import memory, patient, serving
from tests.waiting import ENDLESS, PATIENCE

pytestmark = pytest.mark.slow

QUEUE = "/v1/queues/tasks"
GROUP = f"{QUEUE}/groups/default"
PATHS = [
    "/metrics",
    *(f"/v1/{name}" for name in ("overview", "disk", "rates", "queues", "groups", "routes", "schedules", "windows")),
    *(f"/v1/{name}" for name in ("transactions", "services", "job-workers", "jobs", "jobs?state=failed", "jobs/0-0")),
    *(QUEUE + rest for rest in ("", "/delayed", "/messages", "/search")),
    *(GROUP + rest for rest in ("", "/peek", "/dead-letters")),
]
SPARE_LINES = 2_000


async def pile_up(driver, count):
    """Store `count` jobs in each state."""
    jobs = await Jobs(driver).create()
    for kind, outcome in enumerate([replace(RETRYING, delay=ENDLESS), DONE, FAILED, None]):
        for first in range(0, count, 50):
            await jobs.send(*[f"{kind}-{number}" for number in range(first, first + 50)])
            if outcome is not None:
                await jobs.work_off(50, outcome)

    for number in range(count):
        await jobs.send(f"delayed-{number}", delayTime=86_400_000)
    await jobs.counts()


def lines_on_the_loop(server, path):
    lines = 0

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    async def trace(tracer):
        sys.settrace(tracer)

    server.run(trace(count))
    try:
        with build_opener(ProxyHandler({})).open(server.http + path, timeout=PATIENCE) as response:
            response.read()
    finally:
        server.run(trace(None))
    return lines


def measure(count):
    with serving(memory(), timing=patient(sample=ENDLESS), http={"listen": "127.0.0.1:0"}) as server:
        server.run(pile_up(server.node.driver, count))
        # The first request fills caches, and any may meet one of the server's periodic tasks.
        return {path: min(lines_on_the_loop(server, path) for _ in range(3)) for path in PATHS}


def test_the_work_on_the_event_loop_does_not_grow():
    small = measure(600)
    large = measure(3_000)
    grown = [path for path in PATHS if large[path] > GROWTH * small[path] + SPARE_LINES]
    assert {path: (small[path], large[path]) for path in grown} == {}
