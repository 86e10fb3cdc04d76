"""The index beside 0.4.0, which knows nothing of it, and beside 0.5.0, which knows no deadlines."""

import json

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging.model.jobs.operations import WithdrawnJob
from openmessaging.model.jobs.types import JobState
from tests import released
from tests.broker.jobs.client import GROUP, KEEP, QUEUE, RETRYING, Jobs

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


FIFTH_PROGRAM = """
import json, sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.task(name="add")
async def add():
    return 7

states = {each: add.handle(each).job().state for each in ("withdrawn", "hastened", "ends", "expires")}
add.handle("ends").cancel()
print(json.dumps(states))
"""


async def test_0_5_uses_a_store_with_withdrawn_jobs_and_deadlines_and_hands_it_back(tmp_path):
    sources, store = released.released(released.FIFTH), str(tmp_path / "store")
    (tmp_path / "shop.py").write_text(FIFTH_PROGRAM)
    async with oms.connect(store) as access_point:
        jobs = await Jobs(await access_point.get_driver()).create()
        await jobs.send("hastened")
        await jobs.finish(await jobs.start(), replace(RETRYING, delay=600.0))
        assert await jobs.driver.run_job_now(QUEUE, GROUP, "hastened")
        await jobs.send("ends", "expires", "withdrawn", body=b'{"ttl":0.001}')
        await jobs.driver.withdraw_jobs(QUEUE, GROUP, [WithdrawnJob("withdrawn", JobState.CANCELLED, KEEP)])
        await jobs.counts()

    seen = json.loads(released.run(sources, "shop.py", store, directory=tmp_path))
    assert seen == {"withdrawn": "cancelled", "hastened": "retrying", "ends": "waiting", "expires": "waiting"}

    async with oms.connect(store) as access_point:
        jobs = await Jobs(await access_point.get_driver()).join()
        assert await jobs.driver.list_expired_jobs(QUEUE, GROUP, 10) == ["expires"]
        assert [claim.job_id for claim in await jobs.claim(10)] == ["hastened", "ends", "expires"]
