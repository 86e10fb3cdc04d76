"""Steps and unique jobs under the kit's faults, while their consumers are stopped at any moment."""

import asyncio
import re
from collections import Counter
from random import Random

import pytest

import openmessaging as oms
from openmessaging.jobs import current_job, group
from openmessaging.testing import TestApp

seeds = pytest.mark.parametrize("seed", [*range(3), *(pytest.param(n, marks=pytest.mark.slow) for n in range(3, 30))])


async def restart_consumers(app, seed):
    """Restart consumers at random moments, which interrupts the library's code as `chaos=` does the tasks'."""
    chance = Random(seed)
    for _ in range(12):
        for _ in range(chance.randrange(200)):
            await asyncio.sleep(0)
        consumer = chance.choice(list(app.running.consumers.values()))
        await consumer.stop()
        await consumer.start()


async def notes(app):
    return [row.key for queue in app.tasks.queues async for row in app.access_point.table(f"{queue}.default.job-notes")]


@seeds
async def test_each_step_is_enqueued_once(app, seed):
    @app.task
    async def double(n):
        await asyncio.sleep(0)
        if n < 0:
            raise oms.Reject("negative")
        return int(2 * n)

    total = app.task(name="total", queue="sums")(lambda numbers: sum(numbers))
    alarm = app.task(name="alarm", queue="sums")(lambda job_id, error: None)
    app.grace = 0
    async with TestApp(app, chaos=seed) as test:
        inner = group([double.step(1), double.step(2).then(double)]).then(total)
        good = await group([inner, double.using(delay=5).step(3)]).then(total).on_failure(alarm).aenqueue()
        bad = await group(map(double.step, [-1, 1, -2])).then(total).on_failure(alarm).aenqueue()
        await restart_consumers(app, seed)
        await test.advance(6)
        assert (await good.aresult(0), (await bad.ajob()).state) == (16, "failed")
        assert test.enqueued(total) == [(([2, 8],), {}), (([10, 6],), {})]
        assert sorted(each.properties["task.name"] for each in test.messages("sums")) == ["alarm", "total", "total"]

        # Only the failed workflow keeps a record, with which it can be repaired.
        lists = Counter(re.sub(r":\w{24,}|/.*", "", key) for key in await notes(app))
        assert lists == {
            "group": 4,
            "workflow.repairs": 3,
            "workflow.failed-jobs": 3,
            "workflow.failed-groups": 1,
            "workflow:watched": 2,
        }


@seeds
async def test_a_unique_job_is_enqueued_once_however_often_its_senders_run(app, seed):
    @app.task(unique=True, delay=60)
    async def index(shop):
        assert (await index.aenqueue(shop)).id == current_job().id

    @app.task
    async def changed(shop):
        handle = await index.aenqueue(shop)
        return str(handle.id)

    app.grace = 0
    async with TestApp(app, chaos=seed) as test:
        handle = await group(map(changed.step, "abab")).aenqueue()
        await restart_consumers(app, seed)
        await test.advance(100)
        ids = await handle.aresult(0)
        assert ids[:2] == ids[2:]
        assert [(await app.job(each)).state for each in ids] == ["done"] * 4
        assert sorted(args for args, _ in test.enqueued(index)) == [("a",), ("b",)]
        assert await notes(app) == []
