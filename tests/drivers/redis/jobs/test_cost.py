"""The round trips, commands and connections that jobs cost."""

import asyncio
from collections import Counter

import pytest

import openmessaging as oms
from openmessaging.app.run.polling import QueuePoller
from openmessaging.drivers.redis.node import Node
from openmessaging.tasks.worker.upkeep import Upkeep
from tests.drivers.redis.jobs.tables import commands_since_reset
from tests.drivers.redis.test_plain import ALL_FEATURES
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_job_table import catalog_of, reaches
from tests.tasks.test_workflows import Press
from tests.waiting import ENDLESS, PATIENCE, until_async


@pytest.fixture
def round_trips(monkeypatch):
    """Count the requests to the server, by their first command."""
    counts, ask = Counter(), Node.ask

    def counted(node, *commands, **options):
        counts[commands[0][0]] += 1
        return ask(node, *commands, **options)

    monkeypatch.setattr(Node, "ask", counted)
    return counts


@pytest.mark.parametrize("options", [{}, {"unique": True}, {"delay": 60}, {"priority": 9}, {"job_id": "mine"}], ids=str)
async def test_an_enqueue_takes_one_round_trip(server, queue, round_trips, options, monkeypatch):
    monkeypatch.setattr("openmessaging.drivers.redis.replication._COUNT_INTERVAL", 0)  # as for a sender that is rare
    shop = shop_on(server.url, queue)
    async with shop.app.sending():
        await shop.double.using(unique=True).aenqueue(0)
        await shop.double.aenqueue(0)
        round_trips.clear()
        await shop.double.using(**options).aenqueue(1)
        assert round_trips == {"EVALSHA": 1}


async def test_a_job_takes_two_round_trips_to_claim_and_finish(server, queue, round_trips):
    shop = shop_on(server.url, queue)
    shop.app.concurrency = 1
    async with shop.app:
        await reaches(await shop.held.aenqueue(0), "running")
        await asyncio.gather(*map(shop.double.aenqueue, range(200)))
        round_trips.clear()
        shop.gate.set()
        await until_async(lambda: len(shop.calls) == 201)
        assert round_trips.total() <= 2 * 200 + 20, "beside trimming, once a second"


async def test_waiters_share_a_connection_and_are_woken(server, client, queue):
    worker, web = shop_on(server.url, queue), shop_on(server.url, queue)
    async with web.app.sending():
        handles = [await web.double.aenqueue(n) for n in range(50)]
        waiting = asyncio.gather(*[each.aresult(ENDLESS) for each in handles])

        async def is_silent():
            client.config_resetstat()
            await asyncio.sleep(1.2)  # The silence is what is measured.
            return commands_since_reset(client) == 0

        await until_async(is_silent)
        assert len(client.client_list()) <= 4
        async with worker.app, asyncio.timeout(PATIENCE / 2):  # A wait is renewed after a minute.
            assert await waiting == list(range(0, 100, 2))


@pytest.mark.soak
async def test_an_idle_worker_costs_what_the_manual_says(server, client, queue):
    """An idle worker sends Redis 34 commands a minute, and its heartbeat script runs 10 more on the server."""
    shop = shop_on(server.url, queue)
    async with shop.app:
        await shop.double.using(delay=ENDLESS).aenqueue(0)
        await (await shop.double.aenqueue(1)).aresult(PATIENCE)
        await asyncio.sleep(46)  # The worker looks once more when that job's lease would end, and so does its upkeep.

        client.config_resetstat()
        await asyncio.sleep(58)  # The idle time is what is measured. A whole minute could hold one round more.
        assert commands_since_reset(client) <= 34 + 10 + 4, "the pauses of the upkeep vary, and may be half as long"


async def test_the_upkeep_of_a_queue_takes_two_commands_until_there_is_work(server, client, queue):
    press = Press(oms.App(server.url, tasks={"queue": queue}), queue)

    async def commands_of_a_round():
        client.config_resetstat()
        await press.on_control(queue, lambda control: Upkeep(control, 0).do_round())
        return commands_since_reset(client)

    async with press.app.sending():
        await press.page.aenqueue(1)
        await commands_of_a_round()
        assert await commands_of_a_round() == 2

        await press.app.send(queue, {"args": [2], "ttl": 0.001}, properties={"task.name": "page", "task.id": "late"})
        await until_async(commands_of_a_round, lambda commands: commands == 2)
        assert client.keys(f"*job-index/*{queue}/failed:*") != []

        await (await press.pages(2, delay=ENDLESS).aenqueue()).acancel()
        await commands_of_a_round()
        assert await commands_of_a_round() > 2


@pytest.mark.parametrize("options", ["", "?emulate=all"])
async def test_polling_an_unchanged_queue_takes_one_command(server, client, queue, round_trips, options):
    async with oms.connect(server.url + options) as mq:
        poller = QueuePoller(await mq.get_driver(), mq.full(queue))

        async def polls():
            round_trips.clear()
            await poller.wait_for_change(0)
            return round_trips["XREVRANGE"]

        assert [await polls(), await polls()] == [1, 12]
        client.xadd(queue, {"body": "new"})
        assert [await polls(), await polls()] == [1, 12]
        client.flushall()
        assert await polls() == 1


def test_a_thread_enqueues_without_the_event_loop_under_its_own_account(server, client, queue, round_trips):
    client.execute_command("ACL", "SETUSER", queue, "on", ">secret", f"~{queue}*", *ALL_FEATURES.split())
    app = oms.App(f"redis://{queue}@127.0.0.1:{server.port}/3", attributes={"ACCOUNT_KEY": "secret"})
    echo = app.task(name="echo", queue=queue, run_in="thread")(lambda n: n)

    handles = [echo.enqueue(n) for n in range(200)]
    assert round_trips["EVALSHA"] < 100
    assert {each["user"] for each in client.client_list() if each["db"] == "3"} == {queue}
    assert handles[-1].job().args == (199,)


@pytest.mark.parametrize(("server_name", "is_named"), [("server", False), ("server", True), ("small_cluster", True)])
async def test_a_list_of_jobs_does_not_scan_their_keys(request, server, queue, round_trips, server_name, is_named):
    shop = shop_on(request.getfixturevalue(server_name).url, queue)

    @shop.app.listener(queue, group="audit", keep_results=60)
    async def audit(message: oms.Message) -> None: ...

    async with shop.app:
        round_trips.clear()
        found = await catalog_of(shop.app).queues(queue if is_named else None)

    assert {each.group for each in found if each.name.endswith(queue)} == {queue, "audit"}
    assert not round_trips["SCAN"]
