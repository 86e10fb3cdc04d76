"""Jobs that wait for other jobs."""

import asyncio
from types import SimpleNamespace

import pytest

import openmessaging as oms
from openmessaging.jobs import Limit
from tests.tasks.portable_shop import ONCE
from tests.tasks.test_checkpoints import IN_CHILD
from tests.tasks.test_checkpoints import url as url
from tests.tasks.test_systems import queue as queue
from tests.waiting import ENDLESS, PATIENCE, until_async

pytestmark = pytest.mark.slow


def shop_on(url, queue, concurrency, run_in="thread", inner_queue=None):
    app = oms.App(url, concurrency=concurrency, tasks={"queue": queue, "retry": ONCE, "run_in": run_in})
    gate = asyncio.Event()

    @app.task(name="inner", queue=inner_queue or queue)
    def inner():
        return 7

    @app.task(name="outer")
    def outer(delay=None, timeout=ENDLESS):
        return inner.using(delay=delay).enqueue().result(timeout)

    @app.task(name="outermost")
    async def outermost():
        return await (await outer.aenqueue()).aresult(ENDLESS)

    @app.task(name="busy")
    async def busy():
        await gate.wait()

    return SimpleNamespace(**locals())


async def start(task, **arguments):
    handle = await task.aenqueue(**arguments)
    await until_async(handle.ajob, lambda job: job.state == "running")
    return handle


@pytest.mark.parametrize("run_in", ["thread", IN_CHILD[0]])
async def test_one_job_times_out_with_the_cure_and_the_other_gets_its_result(url, queue, run_in, caplog):
    shop = shop_on(url, queue, 2, run_in)
    async with shop.app.sending():
        handles = [await shop.outer.aenqueue(timeout=timeout) for timeout in (ENDLESS, 8)]
    async with shop.app:
        done, failed = sorted([await handle.ajob(PATIENCE) for handle in handles], key=lambda job: job.state)
        assert shop.app.health().ready

    assert done.result == 7
    assert "holds a slot" in failed.error
    assert "as steps" in failed.error
    assert caplog.text.count("all 2 slot(s) of this worker are held by jobs of outer") == 1


async def test_nested_waits_across_queues_that_share_the_slots_are_detected(url, queue):
    shop = shop_on(url, queue, 2, inner_queue=f"{queue}-inner")
    async with shop.app:
        handle = await shop.outermost.aenqueue()
        health = await until_async(shop.app.health, lambda health: not health.ready)
        assert "jobs of outer, outermost" in health.reasons[0]

        async with shop_on(url, queue, 1, inner_queue=f"{queue}-inner").app:
            assert await handle.aresult(PATIENCE) == 7


async def test_beside_a_busy_worker_the_job_goes_on_waiting_and_health_says_why(url, queue):
    other = shop_on(url, queue, 1)
    shop = shop_on(url, queue, 1)
    async with other.app:
        await start(other.busy)
        async with shop.app:
            handle = await start(shop.outer)
            health = await until_async(shop.app.health, lambda health: not health.ready)
            assert health.live
            assert "as steps" in health.reasons[0]
            assert (await handle.ajob(wait=2)).state == "running"

            other.gate.set()
            assert await handle.aresult(PATIENCE) == 7
            assert shop.app.health().ready


async def test_a_job_may_wait_for_a_delayed_one_that_an_idle_worker_will_run(url, queue, caplog):
    url += "?emulate=all" if url.startswith("redis") else ""
    shop = shop_on(url, queue, 1)
    async with shop.app, shop_on(url, queue, 1).app:
        assert await (await shop.outer.aenqueue(delay=6)).aresult(PATIENCE) == 7
    assert "slot(s)" not in caplog.text


@pytest.mark.parametrize(
    ("limit", "customers", "cause"),
    [
        (Limit(key="customer", concurrency=1), ["ann", "ann"], "same key 'ann'"),
        (Limit(concurrency=2), ["ann", "bob", "eve"], "same task"),
        (Limit(key="customer", concurrency=1), ["ann", "bob"], None),
        (Limit(key="customer", concurrency=2), ["ann", "ann"], None),
    ],
)
async def test_waiting_jobs_that_fill_their_own_limit_are_warned_of_once(url, queue, caplog, limit, customers, cause):
    app = oms.App(url, concurrency=4, grace=0, tasks={"queue": queue, "retry": ONCE})

    @app.task(limit=limit)
    async def visit(customer, others):
        if not others:
            await asyncio.Event().wait()
        await (await visit.aenqueue(others[0], others[1:])).aresult(ENDLESS)

    async with app:
        handle = await start(visit, customer=customers[0], others=customers[1:])
        if cause:
            await until_async(lambda: cause in caplog.text)
        assert (await handle.ajob(wait=2)).state == "running"

    assert caplog.text.count("Limit(concurrency=") == (1 if cause else 0)
