"""Job states and schedules at a second URL."""

import asyncio
import json
import subprocess
import sys
from functools import partial

import pytest
from sqlalchemy import MetaData, create_engine

import openmessaging as oms
from openmessaging.app.outbox.sqlalchemy import SqlOutbox
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.errors import Code, error
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.intervals import Intervals
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.external.store import ExternalJobStore
from openmessaging.tasks.store.external.sweeper import Sweeper
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.testing.servers.oms import child_environment
from openmessaging.testing.servers.redis import Redis
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import check_results_retries_failures_unique_jobs_and_steps, notes_of
from tests.tasks.test_systems import queue as queue
from tests.waiting import PATIENCE, until_async

BROKERS = ("sqs", "rabbitmq", "rocketmq", "nats")


def on(*names):
    cases = [pytest.param(name, marks=pytest.mark.system(name)) for name in names]
    return pytest.mark.parametrize("url", cases, indirect=True)


@pytest.fixture
def url(request):
    server = request.getfixturevalue(f"{request.param.replace('-', '_')}_server")
    return with_options(server.url, server.attributes if request.param == "rocketmq" else {})


@pytest.fixture
def new_shop(url, queue, tmp_path):
    return partial(shop_on, url, queue, {"STATE_URL": tmp_path / "state"})


async def state_of(handle):
    return (await handle.ajob()).state


@on(*BROKERS, "artemis")
async def test_results_retries_failures_unique_jobs_and_steps(new_shop, queue):
    await check_results_retries_failures_unique_jobs_and_steps(new_shop(), new_shop(), queue)


@on("nats")
@pytest.mark.parametrize(
    "name", ["oms", *(pytest.param(name, marks=pytest.mark.system(name)) for name in ("redis", "postgresql"))]
)
async def test_each_store_keeps_the_state_apart_from_its_own_jobs(url, queue, name, request):
    state_url = request.getfixturevalue(f"{name}_server").url
    worker, web = (shop_on(url, queue, {"STATE_URL": state_url}) for _ in range(2))
    neighbour = shop_on(state_url, queue)

    async with neighbour.app:
        await check_results_retries_failures_unique_jobs_and_steps(worker, web, queue)

        async with web.app.sending():
            await web.app.access_point.resource_manager().create_schedule(queue, queue, b"", every=3600)

        schedules = await neighbour.app.access_point.resource_manager().list_schedules()
        assert queue not in [each.name for each in schedules]
        assert await (await neighbour.double.aenqueue(1)).aresult(PATIENCE) == 2
        assert len((await Catalog(neighbour.app.running.jobs).page(queue, JobFilter())).jobs) == 1


@on(*BROKERS)
async def test_jobs_are_listed_cancelled_retried_and_deleted(new_shop, queue):
    worker, web = new_shop(), new_shop()
    async with web.app.sending():
        catalog = Catalog(web.app.running.jobs)

        async def listed():
            return {job.id: job.state for job in (await catalog.page(queue, JobFilter())).jobs}

        cancelled = await web.double.aenqueue(1)
        running = await web.held.aenqueue(2)
        retried = await web.flaky.aenqueue(4)
        deleted = await web.flaky.aenqueue(5)
        assert list((await listed()).values()) == ["waiting"] * 4
        assert await cancelled.acancel()

        async with worker.app:
            expected = {cancelled.id: "cancelled", running.id: "running", retried.id: "failed", deleted.id: "failed"}
            await until_async(listed, lambda states: states == expected)
            assert await running.acancel()
            assert (await running.ajob(PATIENCE)).state == "cancelled"

        [job_queue] = await catalog.queues(queue)
        await catalog.delete(job_queue, deleted.id)
        assert await catalog.retry(job_queue, retried.id)
        assert await listed() == {cancelled.id: "cancelled", running.id: "cancelled", retried.id: "waiting"}

        async with worker.app:
            assert (await retried.ajob(PATIENCE)).state == "failed"
            await until_async(lambda: notes_of(web.app, queue), lambda keys: not keys)

    assert (worker.calls.count(1), worker.calls.count((4, 3)), worker.calls.count((5, 3))) == (0, 2, 1)


PROGRAM = """
import openmessaging as oms

app = oms.App({url!r}, state_url="./state", group={queue!r}, tasks={{"queue": {queue!r}}})


@app.task(retry=oms.Backoff(max_delivery=5))
def welcome(name: str):
    return f"Welcome, {{name}}"


@app.cron(every=1, name={queue!r})
def tick():
    print("tick", flush=True)


if __name__ == "__main__":
    print(welcome.enqueue("Alice").result(timeout={patience}))
"""


@on(*BROKERS, "sqs-moto", "mosquitto", "artemis")
def test_a_worker_process_runs_a_task_and_a_cron_job(url, queue, tmp_path):
    (tmp_path / "jobs.py").write_text(PROGRAM.format(url=url, queue=queue, patience=PATIENCE))
    options = {"cwd": tmp_path, "text": True, "env": child_environment()}
    command = [sys.executable, "-m", "openmessaging"]

    with subprocess.Popen([*command, "run", "jobs:app"], stdout=subprocess.PIPE, **options) as worker:
        try:
            assert worker.stdout.readline() == "tick\n"
            assert subprocess.check_output([sys.executable, "jobs.py"], **options) == "Welcome, Alice\n"
        finally:
            worker.terminate()
            worker.communicate()
    assert worker.returncode == 0

    options["env"] |= {"OMS_URL": url, "OMS_STATE_URL": "./state"}
    jobs = subprocess.check_output([*command, "job", "list", "--state", "done", "--json"], **options)
    assert "welcome" in jobs
    assert f"cron.{queue}" in jobs
    assert len(json.loads(subprocess.check_output([*command, "schedule", "list", "--json"], **options))) == 1


@on("nats")
async def test_two_workers_send_each_occurrence_once(new_shop, queue):
    times = []

    async def tick(message: oms.Message):
        times.append(message.properties["schedule.time"])

    first, second = new_shop().app, new_shop().app
    for app in (first, second):
        app.cron(every=0.2, name=queue)(tick)

    async with first, second:
        await until_async(lambda: len(times) >= 5)
    assert len(set(times)) == len(times)


@on("sqs", "rabbitmq", "nats")
async def test_a_purged_job_is_forgotten_and_frees_its_unique_key(new_shop, queue, monkeypatch):
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.2))
    shop = new_shop()
    unique = shop.double.using(unique=True)
    async with shop.app.sending():
        purged = await unique.aenqueue(1)
        await shop.app.access_point.resource_manager().purge_queue(queue)

    async with shop.app:
        await until_async(lambda: state_of(purged), lambda state: state == "unknown")
        assert await (await unique.aenqueue(1)).aresult(PATIENCE) == 2


@on("sqs", "rabbitmq", "nats")
async def test_jobs_behind_a_busy_worker_are_not_forgotten(new_shop, monkeypatch):
    looks = []
    look = Sweeper._look
    monkeypatch.setattr(Sweeper, "_look", lambda sweeper: looks.append(1) or look(sweeper))
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.2))
    shop = new_shop()
    shop.app.concurrency = 1

    async with shop.app:
        await shop.held.aenqueue(1)
        await until_async(lambda: shop.calls)
        waiting = await shop.double.aenqueue(2)

        looks.clear()
        await until_async(lambda: len(looks) > 5)
        assert await state_of(waiting) == "waiting"
        shop.gate.set()


@on("nats")
async def test_a_job_from_an_outbox(url, queue, tmp_path):
    engine, metadata = create_engine(f"sqlite:///{tmp_path}/shop.db"), MetaData()
    outbox = SqlOutbox(engine, metadata)
    metadata.create_all(engine)
    shop = shop_on(with_options(url, {"emulate": "all"}), queue, {"STATE_URL": tmp_path / "state"})
    shop.app.relay(outbox, name=queue)

    with engine.begin() as connection:
        handle = outbox.enqueue(connection, shop.double.step(1).then(shop.double))

    async with shop.app:
        await until_async(lambda: state_of(handle), lambda state: state == "done")
        await until_async(lambda: notes_of(shop.app, queue), lambda keys: not keys)
    engine.dispose()
    assert shop.calls == [1, 2]


@on("nats")
async def test_a_worker_sends_a_schedule_that_another_process_has_added(new_shop, queue):
    worker, web = new_shop(), new_shop()
    async with web.app.sending():
        manager = web.app.access_point.resource_manager()
        await manager.create_schedule(queue, queue, {"args": [1]}, every=1, properties={"task.name": "double"})

    async with worker.app:
        await until_async(lambda: len(worker.calls) > 2)


@on("nats")
async def test_keep_results_can_be_shortened(new_shop):
    for seconds in (86_400, 3600):
        shop = new_shop(keep_results=seconds)
        async with shop.app:
            assert await (await shop.double.aenqueue(1)).aresult(PATIENCE) == 2


@on("nats")
async def test_a_queue_and_a_group_with_dots_are_found(url, queue, tmp_path):
    name = f"{queue}.eu"
    shop = shop_on(url, name, {"STATE_URL": tmp_path})
    async with shop.app.sending():
        handle = await shop.double.aenqueue(1)
        found_in, job = await Catalog(shop.app.running.jobs).find(handle.id, None, None)
    assert (found_in.name, found_in.group, job.state) == (f"default://{name}", name, "waiting")


class Killed(BaseException):
    pass


@on("nats")
@pytest.mark.parametrize("option", [{"unique": True}, {"job_id": "chosen"}], ids=str)
async def test_a_sender_that_dies_before_its_job_is_sent_can_try_again(new_shop, option, monkeypatch):
    def die(_store):
        raise Killed

    monkeypatch.setattr("openmessaging.tasks.store.emulated.locks.LOCK_SECONDS", 0.2)
    shop = new_shop()
    async with shop.app:
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(ExternalJobStore, "_job_producer", die)
            await shop.double.using(**option).aenqueue(1)

        assert await (await shop.double.using(**option).aenqueue(1)).aresult(PATIENCE) == 2


@on("nats")
async def test_a_job_that_the_broker_refuses_does_not_seem_to_wait(new_shop, queue, monkeypatch):
    def refuse(_store):
        raise error(Code.FORBIDDEN, "not allowed")

    monkeypatch.setattr(ExternalJobStore, "_job_producer", refuse)
    shop = new_shop()
    async with shop.app.sending():
        with pytest.raises(oms.OMSSecurityException):
            await shop.double.aenqueue(1)
        assert await notes_of(shop.app, queue) == []


@on("nats")
@pytest.mark.system("redis")
async def test_an_outage_of_the_second_system_costs_no_attempt(url, queue):
    with Redis() as redis:
        shop = shop_on(url, queue, {"STATE_URL": redis.url, "OPERATION_TIMEOUT": 3000})
        async with shop.app:
            handle = await shop.held.aenqueue(1)
            await until_async(lambda: shop.calls)

            await asyncio.to_thread(redis.kill)
            shop.gate.set()
            with pytest.raises(oms.OMSRuntimeException):
                await shop.double.aenqueue(2)

            await asyncio.to_thread(redis.start)
            job = await handle.ajob(PATIENCE)
            assert (job.state, job.attempt, shop.calls) == ("done", 1, [1])


@on("nats")
async def test_a_namespace_and_a_listeners_results(url, queue, tmp_path):
    async with oms.connect(url) as mq:
        await mq.resource_manager().create_namespace(queue)
    app = oms.App(url, state_url=tmp_path, namespace=queue)

    @app.listener("numbers", keep_results=600)
    async def double(n: int) -> int:
        return 2 * n

    assert not [each for each in await app.check() if each.fatal]
    async with app.sending():
        sent = await app.send("numbers", 2)
        assert (await app.job(sent.message_id)).state == "waiting"
    async with app:
        assert await app.job_result(sent.message_id, timeout=PATIENCE) == 4


@on("nats")
@pytest.mark.system("redis")
async def test_a_wrong_state_url_is_named_without_its_password(url, redis_server):
    app = oms.App(url, state_url=f"redis://nobody:hunter2@127.0.0.1:{redis_server.port}")
    with pytest.raises(oms.OMSRuntimeException, match="the state URL") as refusal:
        await app.start()
    assert "hunter2" not in str(refusal.value)


@on("sqs", "rabbitmq")
async def test_a_system_that_cannot_keep_state_is_refused(url):
    with pytest.raises(oms.OMSUnsupportException, match="Use PostgreSQL, Redis"):
        await oms.App(url, state_url=url).start()


async def test_a_store_that_knows_jobs_needs_no_second_system(queue, tmp_path):
    shop = shop_on(tmp_path / "queues", queue, {"STATE_URL": tmp_path / "state"})
    async with shop.app:
        assert await (await shop.double.aenqueue(1)).aresult(PATIENCE) == 2
    assert not (tmp_path / "state").exists()


@pytest.mark.parametrize("state_url", ["", "None", "REDIS_URL", "${REDIS_URL}", "redis://"])
def test_a_mistaken_state_url_does_not_become_a_directory(state_url):
    with pytest.raises(oms.OMSRuntimeException, match="the state URL"):
        oms.App("memory://", state_url=state_url)
