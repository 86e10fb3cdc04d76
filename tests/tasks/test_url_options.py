"""Clients of one queue of tasks whose URLs have different options."""

import asyncio
import re
import time
from functools import partial

import pytest

import openmessaging as oms
from openmessaging.drivers.emulation.waiting import WaitingLayer
from openmessaging.model.arguments.url_options import with_options
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.store.interface import JobFilter, JobQueue
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import ALL, STREAMS, on
from tests.tasks.test_systems import queue as queue
from tests.waiting import PATIENCE, until_async

LOGS = [("nats", {}), ("kafka", {}), ("pulsar", {})]
PARTLY_EMULATING = [
    ("nats", {"native_delays": False, "emulate": name}) for name in ("delay", "priority", "transactions")
]
EMULATED_DELAYS = [("nats", {}), ("kafka", {}), ("rabbitmq", STREAMS), *PARTLY_EMULATING]
PLAIN_RABBITMQ = [("rabbitmq", {})]


@pytest.fixture
def url(request):
    """The URL with the options of a case. On Redis, its account may not run scripts, and so has no job table."""
    name, options = request.param
    server = request.getfixturevalue("unscripted_redis" if name == "redis" else f"{name}_server")
    return with_options(server.url, options)


@pytest.fixture(scope="module")
def unscripted_redis(redis_server):
    with type(redis_server)() as server, pytest.importorskip("redis").Redis(port=server.port) as client:
        client.execute_command("ACL", "SETUSER", "default", "-@scripting")
        yield server


def emulating(url):
    """Return a URL with which the client emulates every feature that its broker lacks, where possible."""
    if "nats:" in url:
        return with_options(url.partition("?")[0], ALL | {"native_delays": False})
    return with_options(url, ALL)


def advised(url, advice):
    """Return a URL with the option that an error names."""
    option = re.search(r"[Aa]dd (\S+) to the URL", advice.next_step)[1]
    return f"{url}{'&' if '?' in url else '?'}{option}"


def with_clock(shop):
    shop.clock = shop.app.task(name="clock", run_in="thread")(lambda before=None: (before, time.time()))
    return shop


async def listed(url, queue):
    """Return the ids that a client without the app lists, as `oms job list` does."""
    async with oms.connect(url) as mq, mq.create_producer() as producer:
        client = JobClient(mq, producer)
        if mq.system == "rabbitmq":  # It would need the management API to find the group.
            page = await (await client.store()).page(JobQueue(mq.full(queue), queue), JobFilter(limit=500))
        else:
            page = await Catalog(client).page(queue, JobFilter())
    return {job.id for job in page.jobs}


@on(LOGS + PARTLY_EMULATING)
async def test_a_job_with_an_emulated_priority_is_listed_unique_and_run_first(url, queue):
    plain, sender = shop_on(url, queue), shop_on(emulating(url), queue)
    worker = shop_on(url, queue)
    worker.app.concurrency = 1
    async with sender.app.sending(), plain.app.sending():
        usual = await plain.double.aenqueue(1)
        urgent = await sender.double.using(priority=9, unique=True).aenqueue(2)
        unwanted = await sender.double.using(priority=9).aenqueue(3)

        assert (await plain.double.using(unique=True).aenqueue(2)).id == urgent.id
        assert await listed(url, queue) == {usual.id, urgent.id, unwanted.id}
        assert await plain.app.cancel_job(unwanted.id)

        async with worker.app:
            await usual.aresult(PATIENCE)
            await urgent.aresult(PATIENCE)
    assert worker.calls == [2, 1]


@on([*LOGS, ("rabbitmq", STREAMS)])
async def test_a_running_worker_takes_the_first_job_with_a_priority_and_sends_its_steps(url, queue):
    sending = with_options(url, {"priorities": True}) if "rabbitmq:" in url else emulating(url)
    worker, sender = shop_on(url, queue), shop_on(sending, queue)
    async with worker.app, sender.app.sending():
        await (await worker.double.aenqueue(0)).aresult(PATIENCE)

        steps = sender.double.using(priority=9).step(1).then(sender.double.using(priority=2))
        assert await (await steps.aenqueue()).aresult(PATIENCE) == 4
    assert worker.calls == [0, 1, 2]


@on(EMULATED_DELAYS)
@pytest.mark.parametrize("periods", [(20.0,), (0.4,)], ids=["held", "in-a-side-queue"])
async def test_a_running_worker_starts_no_delayed_job_or_step_early(url, queue, periods, monkeypatch):
    monkeypatch.setattr(WaitingLayer.__init__, "__defaults__", (periods,))
    worker, sender = with_clock(shop_on(url, queue)), with_clock(shop_on(emulating(url), queue))
    async with worker.app, sender.app.sending():
        await (await worker.double.aenqueue(0)).aresult(PATIENCE)

        sent = time.time()
        later = sender.clock.using(delay=2)
        last = later if "rabbitmq:" in url else later.using(priority=9)
        (_, first), second = await (await later.step().then(last).aenqueue()).aresult(PATIENCE)

    assert first - sent > 1.99
    assert second - first > 1.99


@on(EMULATED_DELAYS)
async def test_a_job_in_a_side_queue_keeps_its_unique_key(url, queue):
    plain, sender = shop_on(url, queue), shop_on(emulating(url), queue)
    async with sender.app.sending(), plain.app.sending():
        first = await sender.double.using(delay=3600, unique=True).aenqueue(1)

        assert (await plain.double.using(unique=True).aenqueue(1)).id == first.id
        assert await listed(url, queue) == {first.id}


@on([("nats", {"emulate": "transactions"}), ("kafka", {})])
async def test_middleware_may_acknowledge_a_job_in_a_transaction_of_its_own(url, queue):
    worker, sender = shop_on(url, queue), shop_on(emulating(url), queue)

    async def settle(handle, message, context):
        async with worker.app.producer.transaction() as transaction:
            await transaction.ack(message)
        return await handle(message, context)

    worker.app.middleware(lambda handle: partial(settle, handle))
    async with sender.app.sending():
        jobs = [await sender.double.using(priority=priority).aenqueue(1) for priority in (5, 9)]
        async with worker.app:
            assert [await job.aresult(PATIENCE) for job in jobs] == [2, 2]


@on([("nats", {})])
async def test_a_single_run_waits_for_the_jobs_of_all_priorities(url, queue):
    worker, sender = shop_on(url, queue), shop_on(emulating(url), queue)
    worker.app.concurrency = 1

    async def slow(n):
        await asyncio.sleep(0.5)  # The fault needs jobs that outlast two looks at the backlog.
        worker.calls.append(n)

    worker.app.task(name="slow")(slow)
    urgent = sender.app.task(name="slow", priority=9)(slow)
    async with sender.app.sending():
        for n in range(4):
            await urgent.aenqueue(n)

    await worker.app.run(once=True)
    assert sorted(worker.calls) == [0, 1, 2, 3]


@on([("redis", {}), ("nats", {}), ("mosquitto", {})])
async def test_a_worker_without_results_adapts_too(url, queue):
    worker, sender = (shop_on(each, queue, keep_results=None) for each in (url, emulating(url)))
    async with worker.app, sender.app.sending():
        sent = time.time()
        await sender.double.using(delay=1).aenqueue(1)
        await until_async(lambda: worker.calls == [1])
        assert time.time() - sent > 0.99

        if "priority" in sender.app.access_point.capabilities:
            await sender.double.using(priority=9).aenqueue(2)
            await until_async(lambda: worker.calls == [1, 2])


@on([("redis", {}), ("nats", {}), ("kafka", {})])
async def test_a_listener_is_told_what_its_senders_emulate(url, queue):
    async def warnings(url):
        app = oms.App(url)

        @app.listener(queue)
        async def listen(n: int) -> None: ...

        return [problem for problem in await app.check() if "has emulated" in problem.reason]

    async with oms.connect(emulating(url)) as mq:
        await mq.send(queue, 1)
        assert not await warnings(url)
        await mq.send(queue, 1, priority=9)
        await mq.send(queue, 1, delay=3600)

    of_delay, of_priority = await warnings(url)
    assert await warnings(advised(url, of_delay)) == [of_priority]
    assert not await warnings(advised(advised(url, of_delay), of_priority))


@on([("nats", {}), ("kafka", {}), *PLAIN_RABBITMQ])
async def test_the_advice_of_each_refused_enqueue_works(url, queue):
    for _ in range(4):
        shop = shop_on(url, queue)
        try:
            async with shop.app.sending():
                await shop.double.using(delay=60, priority=9, unique=True).aenqueue(1)
                return
        except oms.OMSUnsupportException as refusal:
            url = advised(url, refusal)
    pytest.fail(f"{url} is still refused")


@on(PLAIN_RABBITMQ)
async def test_jobs_from_before_the_stream_are_found_and_run_once(url, queue):
    plain = shop_on(url, queue)
    async with plain.app.sending():
        ids = [(await plain.double.aenqueue(n)).id for n in range(130)]
    with pytest.raises(oms.OMSUnsupportException) as refused:
        await listed(url, queue)

    url = advised(url, refused.value)
    web, other, worker = (shop_on(url, queue) for _ in range(3))
    assert any("has no stream" in problem.reason for problem in await web.app.check())

    async with web.app.sending(), other.app.sending():
        first, second = await asyncio.gather(*[each.double.using(unique=True).aenqueue(130) for each in (web, other)])
        assert first.id == second.id
        assert await listed(url, queue) == {*ids, first.id}
        assert await web.app.cancel_job(ids[0])

        async with worker.app:
            await first.aresult(PATIENCE)
            await until_async(lambda: len(worker.calls) >= 130)
        assert (await web.app.job(ids[1])).attempt == 1

    assert sorted(worker.calls) == list(range(1, 131))
    assert not any("has no stream" in problem.reason for problem in await web.app.check())


@on(PLAIN_RABBITMQ)
async def test_the_next_client_finishes_an_interrupted_copy_to_the_stream(url, queue, monkeypatch):
    plain, web = shop_on(url, queue), shop_on(with_options(url, STREAMS), queue)
    async with plain.app.sending(), web.app.sending():
        job = await plain.double.aenqueue(1)
        with monkeypatch.context() as patch:
            patch.setattr("openmessaging.drivers.rabbitmq.backfill.Backfill._copy_backlog", lambda *_: 1 / 0)
            with pytest.raises(ZeroDivisionError):
                await web.app.job(job.id)

        assert (await web.app.job(job.id)).state == "waiting"


@on([("rabbitmq", STREAMS)])
async def test_a_queue_that_can_get_no_stream_refuses_to_guess_and_still_runs_jobs(url, queue, rabbitmq_server):
    connection = await pytest.importorskip("aiormq").connect(f"amqp://127.0.0.1:{rabbitmq_server.port}/")
    await (await connection.channel()).queue_declare(queue, durable=True)
    await connection.close()

    shop = shop_on(url, queue)
    async with shop.app.sending():
        await shop.double.using(unique=True).aenqueue(1)
        with pytest.raises(oms.OMSUnsupportException, match="has no stream"):
            await shop.double.using(unique=True).aenqueue(1)
    with pytest.raises(oms.OMSUnsupportException, match="has no stream"):
        await listed(url, queue)

    async with shop.app:
        await until_async(lambda: shop.calls == [1])
