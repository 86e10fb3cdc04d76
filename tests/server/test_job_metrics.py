"""The metrics of jobs mean the same on `oms serve`, and on a dashboard of PostgreSQL or Redis."""

import asyncio
import json
import subprocess
import sys
import uuid
from pathlib import Path
from typing import NamedTuple

import pytest
from prometheus_client.parser import text_string_to_metric_families as parse

import openmessaging as oms
from openmessaging.jobs import Limit
from openmessaging.testing.servers.oms import child_environment
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.tasks.portable_shop import shop_on
from tests.waiting import ENDLESS, until_async

AGE = "oms_group_oldest_ready_age_seconds"
CONSUMERS = "oms_group_consumers"
SYSTEMS = ["oms", *[pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]]
ROOT = Path(__file__).parents[2]
CLAIM = """
import asyncio, sys
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_job_table import ManualWorker

async def main():
    shop = shop_on(*sys.argv[1:])
    async with shop.app.sending():
        client = shop.app._jobs.client()
        await (await client.store()).prepare(client.queue(shop.app._jobs.registry(), shop.queue), update=True)
        async with ManualWorker(shop, lease=3) as worker:
            await worker.claim()
            await asyncio.Event().wait()

asyncio.run(main())
"""


class Site(NamedTuple):
    url: str
    http: str
    queue: str

    def shop(self):
        return shop_on(self.url, self.queue)

    async def get(self, path):
        return (await asyncio.to_thread(CLIENT.get, self.http + path)).raise_for_status()

    async def scrape(self):
        """Return the queue's figures by name, its jobs by state, and the label `group` that they have."""
        response = await self.get("/metrics")
        found = {}
        for family in parse(response.text):
            for sample in family.samples:
                is_wanted = family.name in (AGE, CONSUMERS, "oms_group_jobs")
                if is_wanted and sample.labels["queue"] == f"default://{self.queue}":
                    found[sample.labels.get("state", sample.name)] = sample.value
                    found["group"] = sample.labels["group"]
        return found

    async def shows(self, **wanted):
        wanted = {CONSUMERS if name == "consumers" else name: value for name, value in wanted.items()}
        return await until_async(self.scrape, lambda found: wanted.items() <= found.items())

    async def ages(self):
        await until_async(self.scrape, lambda found: found.get(AGE, 0) > 0.2)


@pytest.fixture(params=SYSTEMS)
def site(request):
    queue = f"work-{uuid.uuid4().hex[:8]}"
    if request.param == "oms":
        with serving(memory(), http={"listen": "127.0.0.1:0"}) as server:
            yield Site(server.url, server.http, queue)
        return

    url = request.getfixturevalue(f"{request.param}_server").url
    command = [sys.executable, "-m", "openmessaging", "dashboard", "--url", url, "--listen", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=child_environment()) as process:
        try:
            yield Site(url, json.loads(process.stdout.readline())["http"], queue)
        finally:
            process.terminate()


async def test_a_queue_that_never_had_a_worker(site):
    shop = site.shop()
    async with shop.app.sending():
        ids = {(await shop.double.aenqueue(number)).id for number in range(3)}

    await site.shows(waiting=3, running=0, consumers=0, group="(none)")
    await site.ages()

    counts = (await site.get("/v1/job-counts")).json()["counts"]
    assert [each["count"] for each in counts if each["queue"].endswith(site.queue)] == [3]
    assert ids <= {each["id"] for each in (await site.get("/v1/jobs")).json()["jobs"]}

    async with shop.app:
        found = await site.shows(waiting=0, done=3, consumers=1, group=site.queue)
    assert found[AGE] == 0
    await site.shows(consumers=0)


async def test_nothing_is_ready_while_jobs_run_or_wait_for_a_time_or_a_limit(site):
    shop = site.shop()

    @shop.app.task(name="later", retry=oms.Backoff(initial=3000, maximum=3000))
    async def later():
        raise TimeoutError

    @shop.app.task(name="single", limit=Limit(concurrency=1))
    async def single():
        await shop.gate.wait()

    async with shop.app:
        await shop.double.using(delay=ENDLESS).aenqueue(1)
        await later.aenqueue()
        await shop.flaky.aenqueue(9)
        for _ in range(3):
            await single.aenqueue()

        await site.shows(waiting=3, running=1, retrying=1, failed=1, consumers=1, **{AGE: 0})
        shop.gate.set()
        await site.shows(done=3, **{AGE: 0})


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["new", "priority", "delayed", "retry", "limited", "rate"])
async def test_a_job_that_could_start_ages_once_its_worker_has_gone(site, kind):
    shop = site.shop()
    has_begun = asyncio.Event()

    @shop.app.task(name="again", retry=oms.Backoff(initial=0.3))
    async def again():
        has_begun.set()
        await stopping(shop)
        raise TimeoutError

    limit = Limit(rate="1/s") if kind == "rate" else Limit(concurrency=1)

    @shop.app.task(name="single", limit=limit)
    async def single():
        has_begun.set()
        await stopping(shop)

    async with shop.app:
        if kind == "retry":
            await again.aenqueue()
        else:
            await single.aenqueue()
        await has_begun.wait()

        if kind in ("limited", "rate"):
            await single.aenqueue()
            await (await shop.double.aenqueue(0)).aresult()  # So the worker has seen the job before it.
        asyncio.get_running_loop().call_soon(shop.gate.set)

    options = {"new": {}, "priority": {"priority": 9}, "delayed": {"delay": 0.1}}.get(kind)
    if options is not None:
        async with shop.app.sending():
            await shop.double.using(**options).aenqueue(1)
    await site.ages()

    async with oms.connect(site.url) as access_point:
        await access_point.resource_manager().pause_group(site.queue, site.queue)
    assert (await site.scrape())[AGE] == 0


@pytest.mark.slow
async def test_the_job_of_a_killed_worker_ages_and_a_purge_leaves_no_stale_figure(site):
    shop = site.shop()
    async with shop.app.sending():
        await shop.held.aenqueue(1)

    worker = await asyncio.create_subprocess_exec(sys.executable, "-c", CLAIM, site.url, site.queue, cwd=ROOT)
    try:
        await site.shows(group=site.queue, **{AGE: 0})
    finally:
        worker.kill()
        await worker.wait()

    await site.ages()
    await site.shows(consumers=0)

    async with oms.connect(site.url) as access_point:
        await access_point.resource_manager().purge_queue(site.queue)
    await site.shows(waiting=0, running=0, retrying=0, **{AGE: 0})


async def stopping(shop):
    await shop.gate.wait()
    await asyncio.sleep(0.2)  # The worker must have stopped claiming when this job ends, which has no event.
