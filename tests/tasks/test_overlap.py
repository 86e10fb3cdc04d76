"""A worker on a job table runs some jobs while the store serves the others, and still holds no more than its slots."""

import asyncio

import pytest

from openmessaging.drivers.redis.jobs.source import RedisJobSource
from openmessaging.model.jobs.table import LeaseAction
from openmessaging.tasks.store.native.subscription import TableSubscription
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_job_table import ManualWorker, counts_of
from tests.tasks.test_systems import on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url
from tests.waiting import PATIENCE, until_async

SLOTS = 32
TABLES = [("postgresql", {}), ("redis", {})]


async def backlog(url, queue, jobs, slots=SLOTS):
    shop = shop_on(url, queue)
    shop.app.concurrency = slots
    async with shop.app.sending():
        shop.handles = await asyncio.gather(*[shop.held.aenqueue(n) for n in range(jobs)])
    return shop


@pytest.fixture
def claims(monkeypatch):
    """The limit of each claim that was answered, how many jobs it was to replace, and how many it brought."""
    made = []
    claim = TableSubscription.claim

    async def record(subscription, limit, replaced=()):
        messages = await claim(subscription, limit, replaced)
        made.append((limit, len(replaced), len(messages)))
        return messages

    monkeypatch.setattr(TableSubscription, "claim", record)
    return made


@on(TABLES)
async def test_two_claims_fill_all_slots_and_every_job_runs_once(url, queue, claims):
    shop = await backlog(url, queue, 500)
    async with shop.app:
        await until_async(lambda: len(shop.calls) == SLOTS)
        assert await counts_of(shop.app, queue) == {"running": SLOTS, "waiting": 500 - SLOTS}
        assert claims == [(SLOTS // 2, 0, SLOTS // 2)] * 2

        shop.gate.set()
        await until_async(lambda: counts_of(shop.app, queue), lambda counts: counts == {"done": 500})

    assert sorted(shop.calls) == list(range(500))


@on([("redis", {})])
@pytest.mark.parametrize("slots", [1, SLOTS])
async def test_a_claim_that_overtakes_the_outcomes_gets_nothing_and_is_not_repeated(
    url, queue, slots, claims, monkeypatch
):
    may_store = asyncio.Event()
    update = RedisJobSource.update

    async def hold_up_outcomes(source, updates):
        if any(each.action is LeaseAction.ACKNOWLEDGE for each in updates):
            await may_store.wait()
        return await update(source, updates)

    monkeypatch.setattr(RedisJobSource, "update", hold_up_outcomes)
    shop = await backlog(url, queue, 100, slots)
    async with shop.app:
        await until_async(lambda: len(shop.calls) == slots)
        claims.clear()
        shop.gate.set()

        await until_async(lambda: claims)
        assert await counts_of(shop.app, queue) == {"running": slots, "waiting": 100 - slots}
        [(_, replaced, brought)] = claims
        assert (replaced, brought) == (slots, 0)

        may_store.set()
        await asyncio.gather(*[handle.aresult(PATIENCE) for handle in shop.handles])

    assert sorted(shop.calls) == list(range(100))


@on([("redis", {})])
async def test_a_claim_replaces_only_the_jobs_whose_leases_have_ended(url, queue):
    shop = await backlog(url, queue, 10)
    async with shop.app.sending(), ManualWorker(shop, lease=30.0) as worker:
        first, second, third = await worker.subscription.claim(3)
        await worker.finish(first)

        assert len(await worker.subscription.claim(4, [first, second, third])) == 2
