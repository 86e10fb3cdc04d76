"""The job table behind Sentinels and on a cluster of Valkey, for an account with only the documented commands."""

import asyncio

import pytest

from openmessaging.testing.servers.plugin import serve
from tests.drivers.redis.test_plain import ALL_FEATURES
from tests.drivers.redis.test_topology import move_slot
from tests.tasks import test_job_table
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import has_job_table
from tests.waiting import PATIENCE, until_async

pytestmark = [pytest.mark.soak, pytest.mark.system("redis")]

globals().update({name: test for name, test in vars(test_job_table).items() if name.startswith("test_")})


@pytest.fixture(scope="module", params=["redis-sentinel", "valkey-cluster"])
def nodes(request):
    yield from serve(request, request.param)


@pytest.fixture
def url(nodes, queue, request):
    guest = nodes.guest("", ALL_FEATURES.split()[1:])
    url = guest.url.removeprefix("oms:").removesuffix("/local").replace("@", f":{guest.attributes['ACCOUNT_KEY']}@")
    needs_transactions = request.node.callspec.params.get("how") == "commit"
    return f"{url}?emulate=transactions" if needs_transactions else url


async def test_jobs_run_once_while_their_slot_moves_and_their_master_dies(nodes, url, queue):
    shop = shop_on(url, queue)
    elsewhere = shop.app.task(name="elsewhere", queue=f"{queue}-b", run_in="thread")(lambda n: n + 1)
    handles = []

    async def work_during(fault, *arguments):
        happening = asyncio.ensure_future(asyncio.to_thread(fault, *arguments))
        while not happening.done():
            handles.append(await shop.double.step(len(handles)).then(elsewhere).aenqueue())
            await handles[-1].aresult(PATIENCE)
        await happening

    async with shop.app:
        assert await has_job_table(shop.app)
        long = await shop.held.aenqueue(-1)
        await until_async(lambda: shop.calls)

        if nodes.sharded:
            await work_during(move_slot, nodes, queue)
        await work_during(nodes.leader_of(queue).kill)
        await work_during(nodes.start)

        shop.gate.set()
        assert (await long.ajob(PATIENCE)).attempt == 1
        assert [await each.aresult(PATIENCE) for each in handles] == [2 * n + 1 for n in range(len(handles))]
    assert shop.calls == list(range(-1, len(handles)))


def test_a_thread_leaves_no_job_unconfirmed_by_the_replica(nodes, url, queue):
    shop, master = shop_on(url, queue), nodes.leader_of(queue)
    shop.double.enqueue(0)

    nodes.ask(master, "CONFIG", "RESETSTAT")
    for n in range(20):
        shop.double.enqueue(n)
    assert b"cmdstat_wait:calls=20," in nodes.ask(master, "INFO", "commandstats")
