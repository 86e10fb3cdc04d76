"""The state of jobs on real stores and systems, with workers that stop or are killed."""

import asyncio
import subprocess
import sys
import uuid

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.jobs import JobContext
from openmessaging.model.arguments.url_options import with_options
from openmessaging.testing.servers.oms import child_environment
from openmessaging.testing.servers.redis import Redis
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until_async

WORKER = """
import os, sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.listener("jobs", keep_results=3600, invisible_time=1, prefetch=0, retry=oms.Backoff(0.01, max_delivery=2))
def work():
    os.kill(os.getpid(), 9)

app.run()
"""


async def reaches(app, job_id, state):
    return await until_async(lambda: app.job(job_id, queue="jobs"), lambda job: job.state == state)


@pytest.mark.slow
async def test_a_job_that_kills_its_workers_is_retried_and_fails_without_one():
    with serving(memory()) as server:
        web = oms.App(server.url)
        async with web.sending():
            job_id = (await web.send("jobs", 1)).message_id
            for attempt, state in ((1, "retrying"), (2, "failed")):
                command = [sys.executable, "-c", WORKER, server.url]
                await asyncio.to_thread(subprocess.run, command, env=child_environment(), timeout=PATIENCE, check=False)
                job = await reaches(web, job_id, state)
                assert job.attempt == attempt
                assert job.error


async def test_a_job_waits_again_when_its_worker_stops(tmp_path):
    app = oms.App(tmp_path, grace=0)

    @app.listener("jobs", keep_results=3600)
    async def hang(job: JobContext) -> None:
        job.progress(1)
        await asyncio.Event().wait()

    async with app:
        job_id = (await app.send("jobs", 1)).message_id
        await until_async(lambda: app.job(job_id), lambda job: job.progress)
    async with app.sending():
        assert (await app.job(job_id)).state == "waiting"


async def test_a_lookup_notices_that_the_queues_were_made_anew():
    async with oms.connect(url := memory()) as mq:
        app, manager = oms.App(url), mq.resource_manager()
        app.listener("jobs", keep_results=3600)(lambda: None)
        async with app.sending():
            for count in (3, 1):
                sent = await app.send([app.message("jobs", each) for each in range(count)])
                assert (await app.job(sent[-1].message_id)).state == "waiting"
                await manager.delete_queue("jobs")


async def all_states(url):
    queue = f"jobs-{uuid.uuid4().hex}"
    worker, web, handled = oms.App(url), oms.App(url), []

    async def work(what: str, job: JobContext) -> str:
        handled.append(what)
        if what == "fail":
            raise ValueError("no luck")
        if what == "hang":
            job.progress(0.5)
            await asyncio.Event().wait()
        return what.upper()

    for app in (worker, web):
        app.queue(queue)
        app.listener(queue, keep_results=3600, retry=oms.Backoff(initial=0.01, max_delivery=2))(work)
    async with web.sending():
        ids = [(await web.send(queue, each)).message_id for each in ("skip", "ok", "fail", "hang")]
        assert {(await web.job(each)).state for each in ids} == {"waiting"}
        assert await web.cancel_job(ids[0])
        async with worker:
            await until_async(lambda: web.job(ids[3]), lambda job: job.progress == 0.5)
            assert await web.cancel_job(ids[3])
            jobs = [await web.job(each, wait=PATIENCE) for each in (*ids, "0" * 32)]
    assert [job.state for job in jobs] == ["cancelled", "done", "failed", "cancelled", "unknown"]
    assert (jobs[1].result, jobs[2].attempt) == ("OK", 2)
    assert "no luck" in jobs[2].error
    assert sorted(handled) == ["fail", "fail", "hang", "ok"]


async def test_all_states_on_a_server():
    with serving(memory()) as server:
        await all_states(server.url)


async def test_all_states_on_redis(redis_server):
    await all_states(redis_server.url)


@pytest.mark.system("redis")
async def test_jobs_go_on_when_redis_comes_back_empty(caplog):
    async def double(number: int) -> int:
        return 2 * number

    with Redis() as server:
        worker, web = oms.App(server.url), oms.App(server.url)
        for app in (worker, web):
            app.queue("jobs", partitions=2, retention_age=999)
            app.listener("jobs", keep_results=3600, rate_limit=500, start="latest")(double)
        async with worker, web.sending():
            for number in range(3):
                if number:
                    async with redis.Redis(port=server.port) as client:
                        await client.flushall()
                    await asyncio.to_thread(server.restart)
                job_id = (await web.send("jobs", number)).message_id
                assert await web.job_result(job_id, timeout=PATIENCE) == 2 * number
                manager = web.access_point.resource_manager()
                queue = await manager.describe_queue("jobs")
                assert (queue.partitions, queue.config["retention_age"]) == (2, 999)
                assert (await manager.describe_group("jobs", "default")).rate_limit == 500
    assert "the group default of default://jobs is created again" in caplog.text


async def test_all_states_on_nats(nats_server):
    await all_states(nats_server.url)


async def test_all_states_on_postgresql(postgresql_server):
    await all_states(f"{postgresql_server.url}?schema=all_states")


OTHERS = {"kafka": {}, "pulsar": {}, "rabbitmq": {"streams": True}}


@pytest.mark.soak
@pytest.mark.parametrize("name", [pytest.param(name, marks=pytest.mark.system(name)) for name in OTHERS])
def test_all_states_on_other_systems(request, name):
    server = request.getfixturevalue(f"{name}_server")
    asyncio.run(all_states(with_options(server.url, OTHERS[name])))


async def test_a_system_that_cannot_be_browsed_is_refused_at_the_start(mosquitto_server):
    app = oms.App(mosquitto_server.url)
    app.listener("jobs", keep_results=60)(lambda: None)
    with pytest.raises(oms.OMSUnsupportException, match="keep_results"):
        await app.start()
