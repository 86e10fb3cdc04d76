"""What is particular to the job table of Redis, on one server and across the slots of a cluster."""

import asyncio
import itertools

import pytest

import openmessaging as oms
from openmessaging.drivers.redis.blocking import BlockingNode
from openmessaging.drivers.redis.jobs.importer import Importer
from openmessaging.drivers.redis.node import ConnectionLost, Node
from openmessaging.jobs import group
from tests.drivers.redis.jobs.tables import kinds_of_keys
from tests.drivers.redis.test_plain import ALL_FEATURES
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_job_table import catalog_of, counts_of, reaches
from tests.tasks.test_systems import has_job_table
from tests.waiting import ENDLESS, PATIENCE, until_async

DOUBLE = {"task.name": "double"}


@pytest.fixture(params=["redis_server", "small_cluster"])
def server(request, redis_server):
    return request.getfixturevalue(request.param)


@pytest.fixture
def shop(server, queue):
    return shop_on(server.url, queue)


async def test_an_entry_of_any_program_is_a_job(shop, client, queue):
    client.xadd(queue, {"body": '{"args":[1]}', **DOUBLE})
    client.xadd(queue, {"body": '{"args":[2]}', "task.id": "mine", "oms-priority": 9, **DOUBLE})
    client.xadd(queue, {"body": '{"args":[3]}', "oms-delayTime": 3_600_000, **DOUBLE})
    client.xadd(queue, {"body": "[", "oms-priority": "nan", "oms-delayTime": "1e400", "oms": "x", **DOUBLE})
    client.xadd(queue, {"no": "job"})

    shop.app.concurrency = 1
    async with shop.app:
        first, *_ = [each async for each in shop.app.access_point.resource_manager().browse(queue)]
        assert await shop.app.job_result(first.message_id, timeout=PATIENCE) == 2
        assert await shop.app.job_result("mine", timeout=PATIENCE) == 4
        expected = {"done": 2, "waiting": 1, "failed": 1}
        await until_async(lambda: counts_of(shop.app, queue), lambda counts: counts == expected)
    assert shop.calls == [2, 1]


async def test_a_priority_overtakes_a_backlog_and_starves_no_other(shop, queue):
    shop.app.concurrency = 1
    async with shop.app.sending():
        for priority, count in ((5, 450), (9, 100), (1, 10)):
            await asyncio.gather(*[shop.double.using(priority=priority).aenqueue(priority) for _ in range(count)])
        await shop.held.using(priority=10).aenqueue(10)

    async with shop.app:
        await until_async(lambda: shop.calls)
        info = await shop.app.access_point.resource_manager().describe_group(queue, queue)
        assert (info.lag, info.in_flight, info.retrying) == (561, 1, 0)
        shop.gate.set()
        await until_async(lambda: len(shop.calls) == 561)

    assert shop.calls[:20] == [10] + [9] * 19
    assert [shop.calls[:100].count(priority) for priority in (1, 5)] == [4, 4]


async def test_jobs_in_side_queues_are_seen_and_run_in_time(shop, server, client, queue):
    shop.app.concurrency = 1
    async with oms.connect(server.url, emulate="all") as mq:

        async def send(n, **options):
            return (await mq.send(queue, {"args": [n]}, properties=DOUBLE, **options)).message_id

        ids = [await send(0, delay=ENDLESS), await send(5), await send(9, priority=9)]
        async with shop.app.sending():
            assert [(await shop.app.job(each)).state for each in ids] == ["waiting"] * 3

        async with shop.app:
            job = await shop.app.job(await send(2, priority=2, delay=1), wait=PATIENCE)
            assert (job.attempts[0].started_at - job.enqueued_at).total_seconds() >= 1
            assert await counts_of(shop.app, queue) == {"done": 3, "waiting": 1}
            await until_async(lambda: client.xlen(f"{queue}.oms-wait"), lambda length: length == 0)
        assert (await mq.resource_manager().describe_queue(queue)).delayed == 1
    assert shop.calls == [9, 5, 2]


async def test_a_rate_limit_holds_until_it_is_lifted(shop, queue):
    async with shop.app:
        driver = await shop.app.access_point.get_driver()
        await driver.limit_group(f"default://{queue}", queue, 5)
        handles = [await shop.double.using(priority=n).aenqueue(n) for n in range(3, 9)]
        starts = sorted([(await each.ajob(PATIENCE)).attempts[0].started_at for each in handles])
        assert (starts[-1] - starts[0]).total_seconds() >= 0.8

        await driver.limit_group(f"default://{queue}", queue, 1 / ENDLESS)
        handle = await shop.double.aenqueue(1)
        assert (await handle.ajob(0.3)).state == "waiting"
        await driver.limit_group(f"default://{queue}", queue, None)
        assert await handle.aresult(PATIENCE) == 2


@pytest.mark.parametrize("how", ["seek", "trim"])
async def test_a_job_whose_message_is_taken_away_is_unknown_and_frees_its_key(shop, client, queue, how):
    async with shop.app:
        pass

    async with shop.app.sending():
        await asyncio.gather(*map(shop.double.aenqueue, range(450)))
        handle = await shop.double.using(unique=True).aenqueue(1)
        if how == "seek":
            await (await shop.app.access_point.get_driver()).seek_group(f"default://{queue}", queue, "latest")
        else:
            client.xtrim(queue, 0, approximate=False)

        assert (await shop.double.using(unique=True).aenqueue(1)).id != handle.id
        assert await counts_of(shop.app, queue) == {"waiting": 1}
    assert len(client.keys("*job-row/*")) == 1


async def test_results_and_indexes_expire_without_a_worker(server, client, queue):
    shop = shop_on(server.url, queue, keep_results=2)
    async with shop.app:
        await (await group(shop.double.step(n) for n in range(20)).aenqueue()).aresult(PATIENCE)
        await (await shop.double.using(unique=True, delay=0.01).aenqueue(1)).aresult(PATIENCE)

    await until_async(lambda: kinds_of_keys(client), lambda kinds: kinds == {"table", "indexes", "queues"})
    assert client.xlen(queue) <= 1


async def test_a_long_delay_and_a_late_retry_keep_no_finished_entry(shop, client, queue):
    async with shop.app:
        await shop.double.using(delay=ENDLESS).aenqueue(0)
        await reaches(await shop.flaky.using(retry=oms.Backoff(3600, maximum=3600)).aenqueue(2), "retrying")
        assert {client.ttl(key) for key in client.keys("*job-[ridt]*")} == {-1}, "they cannot be evicted"

        await asyncio.gather(*map(shop.double.aenqueue, range(300)))
        await until_async(lambda: client.xlen(queue), lambda length: length <= 2)


async def test_deleting_the_queues_leaves_no_key(server, client, queue):
    shop = shop_on(server.url, queue, keep_results=0.01)
    async with shop.app:
        await reaches(await shop.flaky.aenqueue(4), "failed")

    async with shop.app.sending():
        await shop.double.using(delay=ENDLESS, unique=True).aenqueue(0)
        await group(shop.double.step(n) for n in range(300)).then(shop.double).aenqueue()
        for name in (queue, f"{queue}.{queue}.dead-letter"):
            await shop.app.access_point.resource_manager().delete_queue(name)

    await until_async(lambda: kinds_of_keys(client), lambda kinds: not kinds)


async def test_a_full_server_refuses_jobs_but_lets_its_first_worker_drain_them(shop, client, queue):
    elsewhere = shop.app.task(name="elsewhere", queue=f"{queue}-b", run_in="thread")(lambda n: n + 1)
    async with shop.app.sending():
        chain = await shop.double.using(priority=9).step(1).then(elsewhere).aenqueue()
        failing = await shop.flaky.aenqueue(4)

    client.config_set("maxmemory", 1)
    try:
        async with shop.app:
            assert await chain.aresult(PATIENCE) == 3
            assert (await failing.ajob(PATIENCE)).state == "failed"
            with pytest.raises(oms.OMSRuntimeException, match="maxmemory"):
                await shop.double.aenqueue(1)
    finally:
        client.config_set("maxmemory", 0)


async def test_jobs_go_on_after_the_server_has_lost_its_data(shop, client, queue):
    shop.app.queue(queue, partitions=3)
    async with shop.app:
        for _ in range(2):
            handles = [await shop.double.using(unique=True).aenqueue(n) for n in range(9)]
            assert [await each.aresult(PATIENCE) for each in handles] == list(range(0, 18, 2))
            assert [each.group for each in await catalog_of(shop.app).queues(queue)] == [queue]
            client.flushall()
            client.script_flush()


async def test_lost_answers_double_no_job_and_cost_no_attempt(shop, queue, monkeypatch):
    elsewhere = shop.app.task(name="elsewhere", queue=f"{queue}-b", run_in="thread")(lambda n: shop.calls.append(-n))
    ask, numbers = Node.ask, itertools.count()

    async def lose_answers(node, *commands, **options):
        answers = await ask(node, *commands, **options)
        if commands[0][0] == "EVALSHA" and next(numbers) % 7 == 0:
            raise ConnectionLost("the answer was lost", sent=True)
        return answers

    async with shop.app:
        await (await shop.double.step(0).then(elsewhere).aenqueue()).aresult(PATIENCE)
        monkeypatch.setattr(Node, "ask", lose_answers)
        for n in range(1, 20):
            job = await (await shop.double.using(job_id=f"j{n}").step(n).then(elsewhere).aenqueue()).ajob(PATIENCE)
            assert (job.state, job.attempt, len(job.attempts)) == ("done", 1, 1)
    assert shop.calls == [each for n in range(20) for each in (n, -2 * n)]


@pytest.mark.parametrize("steps_taken", [0, 1, 2])
async def test_the_next_worker_completes_writes_across_slots(small_cluster, queue, monkeypatch, steps_taken):
    shop = shop_on(small_cluster.url, queue)
    alarm = shop.app.task(name="elsewhere", queue=f"{queue}-b", run_in="thread")(lambda *_: shop.calls.append("alarm"))
    run, steps, has_died = Importer.run, itertools.count(), asyncio.Event()

    async def die_in_a_plan(importer, call, **options):
        is_step = any("once" in change for change in call.request.get("changes", ()))
        if is_step and next(steps) >= steps_taken:
            has_died.set()
            raise oms.OMSRuntimeException(1503, "this worker gets no further")
        return await run(importer, call, **options)

    async with shop.app.sending():
        await shop.flaky.using(job_id="doomed").step(4).on_failure(alarm).aenqueue()

    with monkeypatch.context() as patches:
        patches.setattr(Importer, "run", die_in_a_plan)
        async with shop.app:
            await until_async(has_died.is_set)

    async with shop.app:
        assert (await shop.app.job("doomed", wait=PATIENCE)).state == "failed"
        manager = shop.app.access_point.resource_manager()
        for name in (queue, f"{queue}-b"):
            await until_async(lambda name=name: manager.describe_group(name, queue), lambda info: info.lag == 0)
        assert (await manager.describe_queue(f"{queue}.{queue}.dead-letter")).messages == 1
    assert shop.calls == [(4, 1), (4, 2), (4, 3), "alarm"]


async def test_an_account_that_lacks_a_command_emulates_and_is_told(server, client, queue):
    client.execute_command("ACL", "SETUSER", queue, "on", ">secret", "~*", *ALL_FEATURES.split()[1:], "-zlexcount")
    shop = shop_on(server.url.replace("://", f"://{queue}@", 1), queue, {"ACCOUNT_KEY": "secret"})

    assert any("ZLEXCOUNT" in each.reason for each in await shop.app.check())
    async with shop.app:
        assert not await has_job_table(shop.app)
        assert await (await shop.double.aenqueue(1)).aresult(PATIENCE) == 2


@pytest.mark.parametrize("fault", ["none", "lost answer", "closed connection", "lost data"])
def test_a_thread_appends_each_job_once(shop, client, queue, monkeypatch, fault):
    ask, asked = BlockingNode.ask, itertools.count()

    def ask_with_fault(node, *arguments):
        strikes = fault if next(asked) == 3 else "none"
        if strikes == "closed connection":
            client.client_kill_filter(_type="normal")
        elif strikes == "lost data":
            client.flushall()
            handles.clear()

        reply = ask(node, *arguments)
        return None if strikes == "lost answer" else reply

    monkeypatch.setattr(BlockingNode, "ask", ask_with_fault)
    handles = []
    for n in range(250):
        handles.append(shop.double.enqueue(n))  # noqa: PERF401 - the fault may clear it

    assert next(asked) > 3
    assert client.xlen(queue) == len(handles)
    assert len(client.keys("*job-row/*")) >= len(handles) - 100, "no lookup has much to index"
    assert {each.job().state for each in handles} == {"waiting"}


async def test_what_an_emulating_client_wrote_outlasts_its_queues(shop, client, queue):
    async with shop.app.sending():
        handle = await shop.double.using(unique=True).aenqueue(1)
        report = '{"state":"done","lasts":600,"attempt":1,"body":"tagged"}'
        for text in ("[", '{"state":"running","attempt":"x","task":{}}', report):
            client.xadd(f"{queue}.{queue}.job-states", {"body": "7", "key": handle.id, "job": text})

        await shop.app.access_point.resource_manager().delete_queue(f"{queue}.{queue}.job-states")
        assert await handle.aresult(0) == 7


async def test_many_jobs_for_the_queues_of_several_slots_are_all_stored(small_cluster, queue):
    shop = shop_on(small_cluster.url, queue)
    tasks = [shop.double, shop.app.task(name="other", queue=f"other-{queue}")(lambda number: number)]

    handles = []
    async with shop.app.sending():
        await oms.jobs.aenqueue_many((tasks[n % 2].step(n) for n in range(1200)), on_stored=handles.append)
        assert [(await each.ajob()).args for each in handles[::99]] == [(n,) for n in range(0, 1200, 99)]
