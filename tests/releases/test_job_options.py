"""Limits, debounced jobs and checkpoints survive an upgrade and a rollback.

Each function of a test runs in a process of its own: with `old` before the deploy, and with `new` after it.
"""

import asyncio

import pytest

from tests.released import FIFTH, oms
from tests.releases.shop import HOUR
from tests.releases.upgrading import Release, deploys, on

pytestmark = [pytest.mark.slow, deploys(FIFTH), on("directory", "redis", "postgresql")]


@pytest.fixture
def old(deploy, url):
    return Release(deploy.before, url)


@pytest.fixture
def new(deploy, url):
    return Release(deploy.after, url, upgraded=True)


def test_a_rate_remembers_the_starts_of_each_key(old, new):
    async def start_once(shop):
        export = shop.export_with_limit(rate="2/h")
        async with shop.app:
            await shop.result((await export.aenqueue("acme", 1)).id)

    async def use_up_the_rate(shop):
        export = shop.export_with_limit(rate="2/h")
        async with shop.app:
            await shop.result((await export.aenqueue("acme", 2)).id)
            await export.using(job_id="held").aenqueue("acme", 3)
            print("ready")
            await asyncio.Event().wait()

    async def serve_another_customer(shop):
        export = shop.export_with_limit(rate="2/h")
        async with shop.app:
            # Keys take turns, so a job of Acme that was free to start would come before the second of these.
            for month in (1, 2):
                await shop.result((await export.aenqueue("bakery", month)).id)
            return (await shop.app.job("held")).state, shop.calls

    async def raise_the_rate(shop):
        shop.export_with_limit(rate="3/h")
        async with shop.app:
            await shop.result("held")
        return shop.calls

    # A directory then has one start in its snapshot, and the other only in its log.
    old.run(start_once)
    with old.killed_afterwards(use_up_the_rate):
        pass

    assert new.run(serve_another_customer) == ["waiting", ["bakery 1", "bakery 2"]]
    assert new.run(raise_the_rate) == ["acme 3"]


def test_waiting_jobs_keep_their_keys_and_run_one_at_a_time(old, new):
    async def enqueue(shop):
        export = shop.export_with_limit(concurrency=1)
        async with shop.app:
            pass  # A worker stores the limit.
        async with shop.app.sending():
            for customer, month in (("acme", 1), ("acme", 2), ("bakery", 1)):
                await export.using(job_id=f"{customer}-{month}").aenqueue(customer, month)

    async def work(shop):
        shop.export_with_limit(concurrency=1)
        shop.exports_may_end.clear()
        async with shop.app:
            await shop.wait_for("acme-1", "running")
            await shop.wait_for("bakery-1", "running")
            held = await shop.app.job("acme-2")

            shop.exports_may_end.set()
            await shop.result("acme-2")
        return held.state, sorted(shop.calls)

    old.run(enqueue)
    assert new.run(work) == ["waiting", ["acme 1", "acme 2", "bakery 1"]]


def test_a_burst_goes_on_and_runs_once_with_its_newest_arguments(old, new):
    async def begin_bursts(shop):
        from openmessaging.jobs import Debounce

        index = shop.debounced_index()
        slowly = index.using(debounce=Debounce(HOUR, key="page"))
        async with shop.app.sending():
            for title in ("first", "second"):
                ids = {page: (await index.aenqueue(page, title)).id for page in ("ended", "continued")}
                ids["later"] = (await slowly.aenqueue("later", title)).id
        return ids

    async def continue_bursts(shop, ended):
        from openmessaging.jobs import Debounce

        index = shop.debounced_index()
        slowly = index.using(debounce=Debounce(HOUR, key="page"))
        async with shop.app.sending():
            continued = await index.aenqueue("continued", "third")
            later = await slowly.aenqueue("later", "third")

        async with shop.app:
            await shop.result(continued.id)
            await shop.result(ended)
            waiting = await shop.app.job(later.id)
        return continued.id, later.id, waiting.state, sorted(shop.calls)

    ids = old.run(begin_bursts)
    calls = ["continued third", "ended second"]
    assert new.run(continue_bursts, ids["ended"]) == [ids["continued"], ids["later"], "waiting", calls]


def test_jobs_resume_from_their_checkpoints(old, new, url):
    async def begin(shop):
        report = shop.resumable_report()
        async with shop.app:
            for end, state in (("suspended", "running"), ("retrying", "retrying"), ("failed", "failed")):
                await report.using(job_id=end).aenqueue(end)
                await shop.wait_for(end, state, "saved" if state == "running" else None)

    async def resume(shop):
        shop.resumable_report()
        async with shop.app:
            results = [await shop.result(job_id) for job_id in ("suspended", "retrying", "failed")]
            return results, (await shop.app.job("suspended")).attempt

    old.run(begin)
    oms(new.sources, "job", "retry", "tasks", "failed", "--url", url)

    results, attempt_after_suspending = new.run(resume)
    assert results == ["{'page': 3, 'total': Decimal('0.10')}"] * 3
    assert attempt_after_suspending == 1
