"""The index beside 0.4.0, which knows nothing of it."""

import json

import pytest

import openmessaging as oms
from tests import released
from tests.broker.jobs.client import GROUP, QUEUE, Jobs

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, json, sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.task
async def add():
    return 7

@app.task(retry=oms.Backoff(max_delivery=1))
async def fail():
    raise ValueError("no")

async def main():
    async with app:
        ids = ["earlier", (await add.aenqueue()).id, (await fail.aenqueue()).id]
        for each in ids:
            await app.job(each, wait=60)
        ids += [(await add.using(delay=3600).aenqueue()).id for _ in range(2)]
        await app.cancel_job(ids[-1])
        jobs = [await app.job(each) for each in ["finished", *ids]]
        print(json.dumps({job.id: [job.state, job.attempt, job.error] for job in jobs}))

asyncio.run(main())
"""


async def test_both_see_the_same_jobs_when_they_own_a_store_in_turn(tmp_path):
    sources, store = released.released(released.FOURTH), str(tmp_path / "store")
    (tmp_path / "shop.py").write_text(PROGRAM)
    async with oms.connect(store) as access_point:
        jobs = await Jobs(await access_point.get_driver()).create()
        await jobs.send("finished", "earlier", task="shop.add")
        await jobs.work_off(1)
        await jobs.counts()

    seen = json.loads(released.run(sources, "shop.py", store, directory=tmp_path))
    assert [state for state, _, _ in seen.values()] == ["done", "done", "done", "failed", "waiting", "cancelled"]
    for each in (sources, released.ROOT):
        released.oms(each, "store", "verify", store)

    async with oms.connect(store) as access_point:
        jobs = Jobs(await access_point.get_driver())
        found = [await jobs.get(each) for each in await jobs.states()]
        assert {job.id: [job.state, job.attempt, job.error] for job in found} == seen


async def test_its_server_refuses_the_operations_by_name(tmp_path):
    with released.server(released.released(released.FOURTH), tmp_path) as server:
        async with oms.connect(server.url) as access_point:
            with pytest.raises(oms.OMSRuntimeException) as refusal:
                await (await access_point.get_driver()).count_jobs(QUEUE, GROUP)
    assert (refusal.value.code, refusal.value.field) == (1418, "operation")
